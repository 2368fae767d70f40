//! The faults that users of other sync libraries have reported from phones.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use k2v_client::{ClientBuilder, Credentials};
use troupe_local_copy::{ItemKey, LocalCopy, Options, Range, Scope, Sharing, code};

use crate::{TIMEOUT, World, until};

/// Returns the inodes of this process's sockets that lead to the relay.
fn sockets(world: &World) -> Vec<String> {
    let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let open: Vec<_> = descriptors
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .collect();
    let port = format!(":{:04X}", world.relay.address.port());
    let table = fs::read_to_string("/proc/self/net/tcp").unwrap();
    let rows = table
        .lines()
        .map(|line| Vec::from_iter(line.split_whitespace()));
    rows.filter(|row| {
        row[2].ends_with(&port) && open.contains(&format!("socket:[{}]", row[9]).into())
    })
    .map(|row| row[9].to_owned())
    .collect()
}

/// Returns the number of files in `directory` that are locked.
fn locked_files(directory: &Path) -> usize {
    let locks = fs::read_to_string("/proc/locks").unwrap();
    let files = fs::read_dir(directory).unwrap().flatten();
    let inodes = files
        .filter_map(|file| file.metadata().ok())
        .map(|file| file.ino());
    inodes
        .filter(|inode| locks.contains(&format!(":{inode} ")))
        .count()
}

fn has(copy: &LocalCopy, sort_key: &str) -> bool {
    !copy.partition("p").get(sort_key).unwrap().values.is_empty()
}

/// iOS kills an application that holds a file lock while it is suspended.
#[tokio::test]
async fn a_suspended_copy_has_no_lock_and_no_socket_and_catches_up_afterwards() {
    for sharing in [Sharing::OneProcess, Sharing::Processes] {
        let world = World::new().await;
        let copy = world.open(Options {
            sharing,
            ..Options::default()
        });
        copy.partition("p").set("before", "1").unwrap();
        copy.sync(TIMEOUT).await.unwrap();
        assert!(!sockets(&world).is_empty());
        assert!(sharing == Sharing::OneProcess || locked_files(world.directory.path()) > 0);

        for round in 0..10 {
            // The edit puts a batch in flight in some rounds.
            copy.resume();
            copy.partition("p")
                .set(format!("round {round}"), "2")
                .unwrap();
            tokio::time::sleep(Duration::from_millis(round * 3)).await;
            copy.suspend().await;
            assert_eq!(sockets(&world), [""; 0]);
            assert_eq!(locked_files(world.directory.path()), 0);
        }

        // Neither an edit nor a change of network wakes a suspended copy.
        copy.partition("p").set("suspended", "3").unwrap();
        copy.network_changed();
        world
            .server
            .partition("p")
            .set("remote", "4")
            .await
            .unwrap();
        copy.suspend().await;
        assert_eq!(world.stored("suspended").await, None);
        assert_eq!(sockets(&world), [""; 0]);

        copy.resume();
        until(&copy, || has(&copy, "remote") && copy.status().unsent == 0).await;
        assert_eq!(world.stored("suspended").await.unwrap(), "3");
        copy.close().await.unwrap();
        assert_eq!(sockets(&world), [""; 0]);
    }
}

#[tokio::test]
async fn a_change_of_network_replaces_every_connection() {
    let world = World::new().await;
    let copy = world.open(Options::default());
    copy.partition("p").set("first", "1").unwrap();
    copy.sync(TIMEOUT).await.unwrap();
    let old = sockets(&world);

    world.relay.silence();
    copy.partition("p").set("second", "2").unwrap();
    world
        .server
        .partition("p")
        .set("remote", "3")
        .await
        .unwrap();
    let accepted = world.relay.accepted();
    copy.network_changed();
    world.relay.until_more_than(accepted).await;
    until(&copy, || has(&copy, "remote") && copy.status().unsent == 0).await;
    assert!(!sockets(&world).iter().any(|socket| old.contains(socket)));
}

/// If the backoffs were not ended, forty attempts would take longer than the timeout.
#[tokio::test]
async fn resuming_and_a_change_of_network_end_the_backoff() {
    let world = World::new().await;
    world.relay.set_down(true);
    let copy = world.open(Options::default());
    until(&copy, || copy.status().offline).await;

    let attempts = async {
        for signal in [LocalCopy::resume, LocalCopy::network_changed].repeat(20) {
            let accepted = world.relay.accepted();
            signal(&copy);
            world.relay.until_more_than(accepted).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, attempts).await.unwrap();
}

#[tokio::test]
async fn an_idle_copy_does_not_poll() {
    let world = World::new().await;
    // The credentials function runs on the driver's thread, and so reveals which thread that is.
    let thread = Arc::new(OnceLock::<PathBuf>::new());
    let found = Arc::clone(&thread);
    let key = &world.node.credentials;
    let credentials = Credentials::new(&key.key_id, &key.secret);
    let builder = ClientBuilder::with_credentials(&key.region, world.relay.endpoint(), move || {
        found.get_or_init(|| fs::canonicalize("/proc/thread-self").unwrap());
        std::future::ready(Ok(credentials.clone()))
    });
    let copy = world.open_with(
        &builder.build().unwrap().bucket(world.server.name()),
        Options::default(),
    );
    copy.sync(TIMEOUT).await.unwrap();

    let wakeups = || {
        let status = fs::read_to_string(thread.get().unwrap().join("status")).unwrap();
        assert!(status.contains("troupe-sync"));
        Vec::from_iter(
            status
                .lines()
                .filter(|line| line.contains("ctxt_switches"))
                .map(str::to_owned),
        )
    };
    // The end of the sync and the node's keep-alive comments wake the thread, so look for one quiet
    // second.
    for _ in 0..20 {
        let before = wakeups();
        tokio::time::sleep(Duration::from_secs(1)).await;
        if wakeups() == before {
            return assert!(copy.status().live);
        }
    }
    panic!("the driver's thread was never quiet");
}

#[tokio::test]
async fn a_panic_in_a_function_of_the_application_never_ends_the_sync() {
    let world = World::new().await;
    let calls = Arc::new(AtomicU32::new(0));
    let key = &world.node.credentials;
    let credentials = Credentials::new(&key.key_id, &key.secret);
    let builder = ClientBuilder::with_credentials(&key.region, world.relay.endpoint(), move || {
        assert!(
            calls.fetch_add(1, Ordering::Relaxed) > 0,
            "the first call panics"
        );
        std::future::ready(Ok(credentials.clone()))
    });
    let options = Options::default().merge(|_| panic!("merge panics"));
    world
        .server
        .partition("p")
        .set("both", "remote")
        .await
        .unwrap();
    world.relay.set_down(true);
    let copy = world.open_with(
        &builder.build().unwrap().bucket(world.server.name()),
        options,
    );
    let mut changes = copy.changes();
    let items = copy.partition("p");
    items.set("both", "local").unwrap();

    world.relay.set_down(false);
    copy.sync(TIMEOUT).await.unwrap();
    assert_eq!(items.get("both").unwrap().values.len(), 2);
    assert!(changes.recv().await.unwrap().failures[0].contains("panicked"));

    let update =
        std::panic::AssertUnwindSafe(|| items.update("after", |_| panic!("update panics")));
    assert!(!std::panic::catch_unwind(update).is_ok_and(|result| result.is_ok()));
    items.set("after", "1").unwrap();
    copy.sync(TIMEOUT).await.unwrap();
    assert_eq!(world.stored("after").await.unwrap(), "1");
}

/// A phone gives an application in the background only a short time.
#[tokio::test]
async fn a_sync_ends_at_its_timeout_or_when_it_is_dropped_and_keeps_the_edits() {
    let world = World::new().await;
    world.relay.set_down(true);
    let options = Options {
        background: false,
        ..Options::default()
    };
    let copy = world.open(options.clone());
    copy.partition("p").set("key", "1").unwrap();
    let error = copy.sync(Duration::from_millis(50)).await.unwrap_err();
    assert_eq!(error.code, code::TIMEOUT);
    assert!(copy.sync(Duration::MAX).now_or_never().is_none());

    let (waiting, closed) = tokio::join!(copy.sync(Duration::MAX), copy.close());
    closed.unwrap();
    assert_eq!(waiting.unwrap_err().code, code::CLOSED);
    assert_eq!(copy.sync(TIMEOUT).await.unwrap_err().code, code::CLOSED);
    assert_eq!(copy.changes().recv().await, None);

    world.relay.set_down(false);
    let copy = world.open(options);
    assert_eq!(copy.unsent().unwrap(), [ItemKey::new("p", "key")]);
    copy.sync(TIMEOUT).await.unwrap();
    assert_eq!(world.stored("key").await.unwrap(), "1");
}

#[tokio::test]
async fn dropping_the_last_handle_closes_the_copy() {
    let world = World::new().await;
    let copy = world.open(Options::default());
    let mut changes = copy.changes();
    let items = copy.partition("p");
    drop(copy);
    items.set("key", "1").unwrap();
    assert_eq!(items.entries(&Range::all()).unwrap().len(), 1);

    drop(items);
    let end = async { while changes.recv().await.is_some() {} };
    tokio::time::timeout(TIMEOUT, end).await.unwrap();
    assert_eq!(sockets(&world), [""; 0]);
}

/// Moving to a new phone copies the file, and the old phone may stay in use.
#[tokio::test]
async fn two_phones_with_one_file_do_not_send_an_edit_twice() {
    let world = World::new().await;
    let open = |phone: &str| {
        let options = Options {
            background: false,
            device_id: Some(phone.into()),
            ..Options::default()
        };
        let file = world.directory.path().join(phone);
        LocalCopy::open(&world.bucket(), Scope::Partition("p".into()), file, options).unwrap()
    };
    let old = open("old");
    old.partition("p").set("key", "unsent").unwrap();
    fs::copy(
        world.directory.path().join("old"),
        world.directory.path().join("new"),
    )
    .unwrap();
    old.sync(TIMEOUT).await.unwrap();
    old.partition("p").delete("key").unwrap();
    old.sync(TIMEOUT).await.unwrap();

    let new = open("new");
    new.partition("p").set("own", "1").unwrap();
    if let Err(error) = new.sync(TIMEOUT).await {
        assert_eq!(error.code, code::UNSENT);
    }
    assert_eq!(world.stored("key").await, None);
    assert_eq!(world.stored("own").await.unwrap(), "1");
}
