//! The Rust API for a copy of a prefix, for the change feed, and for encryption.

use std::process::Stdio;
use std::time::Duration;

use k2v_client::{AsJson, BatchInsert, Bucket, K2vClient};
use serde_json::{Value, json};
use tempfile::TempDir;
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{Node, Process, dev_command, troupe};
use troupe_local_copy::{
    ChangeFeed, ErrorKind, IndexKey, ItemKey, KeyRing, LocalCopy, Options, Range, Scope,
    merge_fields,
};

use crate::{TIMEOUT, World, client};

fn open(world: &World, file: &str, options: Options) -> LocalCopy {
    let file = world.directory.path().join(file);
    LocalCopy::open(&world.bucket(), Scope::Prefix("u/".into()), file, options).unwrap()
}

#[tokio::test]
async fn an_encrypted_copy_of_a_prefix_indexes_merges_and_moves() {
    let world = World::new().await;
    let secret = KeyRing::new_secret();
    let ring = |secret: &str| KeyRing::new(&world.bucket(), "u/", secret, None).unwrap();
    assert!(KeyRing::new(&world.bucket(), "u/ann", &secret, None).is_err());
    assert_eq!(ring(&secret).refresh().await.unwrap_err().code, "NoKeyRing");
    ring(&secret).create().await.unwrap();
    assert_eq!(
        ring(&KeyRing::new_secret())
            .refresh()
            .await
            .unwrap_err()
            .code,
        "WrongSecret"
    );

    let [phone, laptop] = ["phone", "laptop"].map(|file| {
        let options = Options::default()
            .merge(merge_fields)
            .encryption(&ring(&secret))
            .index("byTag", 1, |_, value| {
                let photo: Value = serde_json::from_slice(value)?;
                Ok(vec![IndexKey(vec![
                    photo["tag"].as_str().ok_or("no tag")?.into(),
                ])])
            });
        open(
            &world,
            file,
            Options {
                background: false,
                ..options
            },
        )
    });
    let photo = |tag: &str, stars: u32| AsJson(json!({"stars": stars, "tag": tag}));
    phone
        .partition("u/2026")
        .set("a", photo("kids", 1))
        .unwrap();
    phone
        .partition("u/2027")
        .set("b", photo("kids", 1))
        .unwrap();
    phone.sync(TIMEOUT).await.unwrap();
    laptop.sync(TIMEOUT).await.unwrap();

    ring(&secret).rotate().await.unwrap();
    phone
        .partition("u/2026")
        .set("a", photo("kids", 5))
        .unwrap();
    laptop
        .partition("u/2026")
        .set("a", photo("cats", 1))
        .unwrap();
    laptop
        .move_item(&ItemKey::new("u/2027", "b"), &ItemKey::new("u/album", "b"))
        .unwrap();
    for copy in [&phone, &laptop, &phone] {
        copy.sync(TIMEOUT).await.unwrap();
    }

    assert_eq!(phone.partitions().unwrap(), ["u/2026", "u/album"]);
    let first = phone
        .index("byTag")
        .entries(&Range::all().limit(1), None)
        .unwrap();
    assert_eq!(first[0].item.json().unwrap(), Some(photo("cats", 5).0));
    let rest = phone
        .index("byTag")
        .entries(&Range::all(), Some(&first[0].position()))
        .unwrap();
    assert_eq!(&*rest[0].item.partition_key, "u/album");

    let stored = world.server.partition("u/album").get("b").await.unwrap();
    let stored = stored.value().unwrap().unwrap();
    assert!(!String::from_utf8_lossy(stored).contains("kids"));
    let plaintext = ring(&secret).unseal("u/album", "b", stored).await.unwrap();
    assert_eq!(plaintext, rest[0].item.values[0]);
}

/// Syncs a feed, and acknowledges and returns its changes as `KEY/KEY=VALUE`.
async fn drain(bucket: &Bucket, directory: &TempDir) -> Vec<String> {
    let options = Options::default().include(|key| !key.ends_with("/thumbnails"));
    let feed = ChangeFeed::open(
        bucket,
        Scope::Prefix("u/".into()),
        directory.path().join("feed"),
        options,
    )
    .unwrap();
    feed.local_copy().sync(TIMEOUT).await.unwrap();
    let changes = feed.read(usize::MAX).await.unwrap();
    assert_eq!(
        feed.read(1).await.unwrap()[0],
        changes[0],
        "an unacknowledged change comes again"
    );
    feed.acknowledge(changes.last().unwrap()).unwrap();
    assert!(
        tokio::time::timeout(Duration::from_millis(20), feed.read(1))
            .await
            .is_err()
    );
    feed.local_copy().close().await.unwrap();

    let items = changes.into_iter().map(|change| change.item);
    let mut lines = Vec::from_iter(items.map(|item| {
        let value = String::from_utf8(item.values.concat()).unwrap();
        format!("{}/{}={value}", item.partition_key, item.sort_key)
    }));
    lines.sort();
    lines
}

#[tokio::test]
async fn a_feed_delivers_only_the_changes_after_a_restart_of_the_node() {
    let node = Node::dev();
    let id = node.admin().create_bucket("feed");
    node.admin().allow(&id, &node.credentials, &[READ, WRITE]);
    let address = node.addr.to_string();
    let bucket = client(&node, &format!("http://{address}")).bucket("feed");
    let items = (0..200).map(|n| BatchInsert::new(format!("u/{}", n % 10), n.to_string(), "x"));
    bucket.insert_batch(&Vec::from_iter(items)).await.unwrap();
    bucket
        .partition("u/1/thumbnails")
        .set("1", "x")
        .await
        .unwrap();
    let directory = TempDir::new().unwrap();
    assert_eq!(drain(&bucket, &directory).await.len(), 200);

    let home = node.stop();
    let mut command = dev_command(troupe(), &home, &address);
    command.stdout(Stdio::null());
    let _again = Process::start(command, &home.path().join("again.log"));
    bucket.partition("u/1").set("1", "changed").await.unwrap();
    bucket.partition("u/2").delete("2").await.unwrap();
    bucket.partition("u/new").set("n", "new").await.unwrap();
    assert_eq!(
        drain(&bucket, &directory).await,
        ["u/1/1=changed", "u/2/2=", "u/new/n=new"]
    );
}

#[tokio::test]
async fn a_feed_reports_wrong_credentials_instead_of_waiting() {
    let world = World::new().await;
    let key = &world.node.credentials;
    let client = K2vClient::new(&key.region, world.relay.endpoint(), &key.key_id, "wrong").unwrap();
    let file = world.directory.path().join("feed");
    let bucket = client.bucket(world.server.name());
    let feed = ChangeFeed::open(
        &bucket,
        Scope::Prefix("u/".into()),
        file,
        Options::default(),
    )
    .unwrap();
    assert_eq!(feed.read(1).await.unwrap_err().kind, ErrorKind::Denied);
}
