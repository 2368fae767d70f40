//! Tests a full LMDB map and a full disk: writes are rejected, no acknowledged write is lost, reads
//! and deletions still work, and deletions free space.

use crate::transact::{transact, transaction};
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use troupe_harness::{Client, Home, Node, check_error, unique, wait_for_status, wait_until};

const VALUE_BYTES: usize = 20_000;

/// Writes until the store is full, and returns how many values were acknowledged.
pub(crate) fn fill_up(client: &Client, pk: &str) -> usize {
    let value = vec![b'v'; VALUE_BYTES];
    for i in 0..100_000 {
        let answer = client.put(pk, &format!("{i:06}"), None, &value).settled();
        if answer.status != 204 {
            let message = check_error(&answer, 507, "InsufficientStorage");
            assert!(!message.is_empty());
            return i;
        }
    }
    panic!(
        "{} MB fit into a small place",
        100_000 * VALUE_BYTES / 1_000_000
    );
}

fn check_everything_is_there(client: &Client, pk: &str, count: usize) {
    let items = client.list(&json!({ "partitionKey": pk }));
    assert_eq!(items.len(), count);
    for (i, (sk, item)) in items.iter().enumerate() {
        assert_eq!(sk, &format!("{i:06}"));
        assert_eq!(item.values, [Some(vec![b'v'; VALUE_BYTES])]);
    }
}

/// Runs the checks on a node whose store is small.
fn check_a_full_store(node: Node, start_again: impl Fn(Home) -> Node) {
    let client = node.client();
    let count = fill_up(&client, "first");
    assert!(count > 50, "only {count} values fit");
    for _ in 0..20 {
        check_error(
            &client.put("first", "more", None, vec![b'v'; VALUE_BYTES]),
            507,
            "InsufficientStorage",
        );
    }
    check_everything_is_there(&client, "first", count);
    client.get("first", "more").expect(404);
    let batch: Vec<_> = (0..50)
        .map(|i| json!({ "pk": "batch", "sk": format!("{i}"), "v": troupe_harness::base64([b'v'; VALUE_BYTES]) }))
        .collect();
    check_error(
        &client.insert_batch(&Value::Array(batch)),
        507,
        "InsufficientStorage",
    );
    assert!(
        client.list(&json!({ "partitionKey": "batch" })).is_empty(),
        "refused as a whole"
    );

    // A crash at the worst time loses nothing either.
    let node = start_again(node.kill());
    let client = node.client();
    check_everything_is_there(&client, "first", count);

    let one = client.get("first", "000000").expect(200);
    client
        .delete("first", "000000", Some(&one.token()))
        .expect(204);
    let rest = client
        .delete_batch(&json!([{ "partitionKey": "first" }]))
        .expect(200)
        .json();
    assert_eq!(rest[0]["deletedItems"], count - 1);
    assert!(client.list(&json!({ "partitionKey": "first" })).is_empty());
    let again = fill_up(&client, "second");
    assert!(
        again * 10 >= count * 8,
        "{count} values fitted at first, {again} after everything was deleted"
    );
    check_everything_is_there(&client, "second", again);
}

/// Regression: each such tombstone adds a row but did not count as growth, so they used up the
/// reserve for deletions.
#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn tombstones_for_missing_keys_do_not_use_the_reserve_for_deletions() {
    let environment = [("TROUPE_LMDB_MAP_SIZE", "8MiB")];
    let node = Node::dev_in(Home::new(), &environment);
    let client = node.client();
    client
        .put("kept", "large", None, vec![b'v'; VALUE_BYTES])
        .expect(204);
    client.put("kept", "small", None, "v").expect(204);
    let tombstones = |round: usize| {
        let of_round =
            (0..1000).map(|i| json!({ "pk": "never", "sk": format!("{round}/{i}"), "v": null }));
        Value::Array(of_round.collect())
    };
    let refused = (0..200)
        .map(|round| client.insert_batch(&tombstones(round)))
        .find(|answer| answer.status != 204);
    check_error(
        &refused.expect("the map is full at some time"),
        507,
        "InsufficientStorage",
    );
    check_error(
        &client.put("kept", "more", None, "v"),
        507,
        "InsufficientStorage",
    );
    for sk in ["small", "large"] {
        let token = client.get("kept", sk).expect(200).token();
        client.delete("kept", sk, Some(&token)).expect(204);
    }
}

/// Clients send every deletion with an id, whose outcome is a new row.
#[test]
fn on_a_full_store_a_transaction_can_read_and_delete_and_a_refused_one_can_be_repeated() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_LMDB_MAP_SIZE", "8MiB")]);
    let client = node.client();
    let count = fill_up(&client, "pk");
    let ops = json!([{ "sk": "n", "add": 1 }, { "sk": "k", "set": troupe_harness::base64([0; VALUE_BYTES]) }]);
    let growing = transaction(&client, "pk", &ops);
    check_error(&client.call(growing.clone()), 507, "InsufficientStorage");
    transact(&client, "pk", &json!([{ "sk": "n", "if": "absent" }])).expect(200);
    transact(
        &client,
        "pk",
        &json!([{ "sk": "000000", "get": true, "delete": true }]),
    )
    .expect(200);
    let rest = (1..count)
        .map(|at| json!({ "sk": format!("{at:06}"), "delete": true }))
        .collect();
    transact(&client, "pk", &rest).expect(200);
    // A full store looks for space once a second.
    let repeated = wait_for_status("the store has space", 200, || client.call(growing.clone()));
    assert_eq!(repeated.json()["results"][0]["sum"], 1);
}

/// The holder of a leaked key must not be able to keep it by filling the store.
#[test]
fn on_a_full_store_a_key_can_be_revoked() {
    let environment = [("TROUPE_LMDB_MAP_SIZE", "8MiB")];
    let node = Node::dev_in(Home::new(), &environment);
    let admin = node.admin();
    let bucket = admin.create_bucket("leaky");
    let key = admin.create_key("leaked", "garage");
    admin.allow(&bucket, &key, &["read", "write"]);
    let client = node.client().with_key(&key).in_bucket("leaky");
    fill_up(&client, "pk");
    admin.deny(&bucket, &key, &["write"]);
    check_error(&client.put("pk", "sk", None, "v"), 403, "AccessDenied");
    admin
        .post("/v2/DeleteKey", &[("id", &key.key_id)], &json!({}))
        .expect(200);
    check_error(&client.get("pk", "000000"), 403, "AccessDenied");
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_full_map_refuses_writes_and_nothing_else() {
    let environment = [("TROUPE_LMDB_MAP_SIZE", "8MiB")];
    check_a_full_store(Node::dev_in(Home::new(), &environment), |home| {
        Node::dev_in(home, &environment)
    });
}

/// A file system on a loop device. Unlike on tmpfs, a folder needs a block there.
pub(crate) struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Mounts a small ext4 at `name` in `home`, and creates it first if it is new.
    pub(crate) fn mount(home: &Home, name: &str) -> SmallDisk {
        SmallDisk::mount_as(home, name, "ext4", 20)
    }

    /// Like [`SmallDisk::mount`], for a file system of any `kind` and size.
    pub(crate) fn mount_as(home: &Home, name: &str, kind: &str, mib: u64) -> SmallDisk {
        let options = if kind == "ext4" { "-m 0 -b 4096" } else { "" };
        let script = format!(
            r#"[ -e image ] || {{ truncate -s {mib}M image; mkfs.{kind} -q {options} image; }}
            mkdir -p "$0"
            mount -o loop image "$0""#
        );
        let status = Command::new("sh")
            .args(["-ec", &script, name])
            .current_dir(home.path())
            .status();
        assert!(status.unwrap().success(), "only root can mount");
        SmallDisk::mounted_at(home.path().join(name))
    }

    /// Takes over an existing mount, in order to unmount it.
    pub(crate) fn mounted_at(at: PathBuf) -> SmallDisk {
        SmallDisk { at }
    }

    /// Takes every free block, as another program might.
    pub(crate) fn fill(&self) {
        let mut file = File::options()
            .append(true)
            .create(true)
            .open(self.at.join("other"))
            .unwrap();

        // A running node frees a block whenever it replaces one of its small files.
        wait_until("no block is left", || {
            // A sync releases blocks that ext4 had set aside for the file's metadata.
            for bytes in [1 << 20, 4096, 4096, 4096] {
                while file.write_all(&vec![1; bytes]).is_ok() {}
                file.sync_all().unwrap();
            }
            // Btrfs keeps folders and tiny files apart from the blocks of other files.
            let folder = self.at.join(unique("folder"));
            let write = |()| std::fs::write(folder.join("file"), [1; 4096]);
            match std::fs::create_dir(&folder).and_then(write) {
                Ok(()) => Err("a block fits".to_owned()),
                Err(_) => Ok(()),
            }
        });
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a process that was just killed may hold it for a moment longer.
        let _ = Command::new("umount").arg("-l").arg(&self.at).status();
    }
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_writes_and_nothing_else() {
    let home = Home::new();
    let _disk = SmallDisk::mount(&home, "node");
    let environment = [("TROUPE_LMDB_MAP_SIZE", "1GiB")];
    check_a_full_store(Node::dev_in(home, &environment), |home| {
        Node::dev_in(home, &environment)
    });
}

/// Regression: the admin socket was made in a new folder, for which ext4 had no block.
#[test]
#[ignore = "needs root"]
fn a_node_starts_and_stops_on_a_disk_that_another_application_has_filled() {
    let home = Home::new();
    let disk = SmallDisk::mount(&home, "node");
    check_starts_on_a_filled_disk(home, &disk);
}

/// Checks that a node starts and deletes items, although another application takes all free space
/// of `disk` before each stop and each start.
pub(crate) fn check_starts_on_a_filled_disk(home: Home, disk: &SmallDisk) {
    let mut node = Node::dev_in(home, &[]);
    node.client().fill("pk", &["0", "1", "2"]);
    for (round, end) in [Node::kill, Node::stop, Node::kill].into_iter().enumerate() {
        disk.fill();
        let home = end(node);
        disk.fill();
        node = Node::dev_in(home, &[]);
        let client = node.client();
        let sort_key = round.to_string();
        let token = client.get("pk", &sort_key).expect(200).token();
        client.delete("pk", &sort_key, Some(&token)).expect(204);
        assert!(node.cli.run(&["bucket", "list"]).contains(&node.bucket));
    }
    assert!(
        node.client()
            .list(&json!({ "partitionKey": "pk" }))
            .is_empty()
    );
}
