//! The requests of the local copy of a prefix, and the queue of a change feed.

use std::sync::Arc;

use troupe_local_copy::Options;
use troupe_local_copy::engine::Effect;

use crate::device::{Device, describe, item, ready, reset, tag, tempdir};

#[test]
fn after_a_restart_only_the_partitions_with_other_tags_are_resumed() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("copy");
    let mut device = Device::open(&path, "u/", Options::default());
    device.deliver(
        "u/",
        &[
            reset("new"),
            tag("u/a", Some("1")),
            tag("u/b", Some("1")),
            tag("u/c", Some("1")),
            ready(),
        ],
    );
    for key in ["u/a", "u/b", "u/c"] {
        device.list(key, &[("item", "x")]);
    }
    assert!(
        device.watch("u/").unwrap().1["lastEventId"].is_string(),
        "the tag watch is resumed as a barrier"
    );
    device.deliver("u/", &[ready()]);
    assert!(device.copy.status().live && device.copy.status().progress.is_none());

    let mut device = Device::open(&path, "u/", Options::default());
    device.deliver(
        "u/",
        &[
            reset("new"),
            tag("u/a", Some("1")),
            tag("u/b", Some("2")),
            ready(),
        ],
    );
    assert_eq!(
        ["u/a", "u/b", "u/c"].map(|key| device.watch(key).is_some()),
        [false, true, true]
    );
}

#[test]
fn an_excluded_partition_is_dropped_after_its_edit_is_sent() {
    let directory = tempdir().unwrap();
    let mut device = Device::open(&directory.path().join("copy"), "u/", Options::default());
    device.deliver("u/", &[reset("new"), tag("u/a", Some("1")), ready()]);
    device.list("u/a", &[("old", "x")]);
    device.copy.suspend();
    device.set("u/a", "new", Some("y"));
    device
        .copy
        .set_include(Some(Arc::new(|_| Ok(false))))
        .unwrap();
    device.copy.resume();
    let id = device.copy.sync().unwrap();
    device.run();

    device.deliver("u/", &[reset("new"), tag("u/a", Some("1")), ready()]);
    device.answer_receipt_if_read();
    device.deliver("u/a", &[ready()]);
    assert_eq!(device.items("u/a"), ["new=y", "old=x"]);
    assert_eq!(device.accept_batch(), ["new"]);
    assert!(device.copy.partitions().unwrap().is_empty());
    assert!(
        device
            .told
            .iter()
            .any(|effect| matches!(effect, Effect::Synced(ended, Ok(())) if *ended == id))
    );
}

#[test]
fn a_feed_queues_each_item_once_until_it_is_acknowledged_and_never_writes() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("feed");
    let open = || {
        Device::open(
            &path,
            "p",
            Options {
                is_feed: true,
                ..Options::default()
            },
        )
    };
    let queue = |device: &Device| {
        let changes = device.copy.queued_changes(0, 10).unwrap();
        changes
            .iter()
            .map(|change| describe(&change.item))
            .collect::<Vec<_>>()
    };

    let mut device = open();
    device.list("p", &[("a", "1"), ("b", "1"), ("c", "1")]);
    let delivered = device.copy.queued_changes(0, 10).unwrap();
    device.deliver("p", &[item("p", "a", Some("2"))]);
    device.copy.acknowledge(delivered[2].sequence).unwrap();

    // The server loses `c`, and lists `b` unchanged.
    let mut device = open();
    assert_eq!(queue(&device), ["a=2"]);
    device.deliver(
        "p",
        &[
            reset("lost"),
            item("p", "a", Some("3")),
            item("p", "b", Some("1")),
            ready(),
        ],
    );
    device.wait(1.0);
    assert_eq!(queue(&device), ["a=3", "c="]);
    assert!(device.batch().is_none() && device.copy.status().live);
    assert!(Device::try_open(&path, device.copy.scope().clone(), Options::default()).is_err());
}

#[test]
fn a_feed_is_woken_when_only_the_expiry_of_a_sibling_changes() {
    let directory = tempdir().unwrap();
    let options = Options {
        is_feed: true,
        ..Options::default()
    };
    let mut device = Device::open(&directory.path().join("feed"), "p", options);
    let siblings = |expires: u64| {
        let (name, mut data) = item("p", "a", None);
        data["v"] = serde_json::json!(["YQ==", "Yg=="]);
        data["expires"] = serde_json::json!([expires, null]);
        (name, data)
    };
    device.deliver("p", &[reset("new"), siblings(4_000_000_000), ready()]);
    device.told.clear();

    device.deliver("p", &[siblings(4_100_000_000)]);
    device.wait(1.0);
    assert!(
        device
            .told
            .iter()
            .any(|effect| matches!(effect, Effect::Changed(_)))
    );
}
