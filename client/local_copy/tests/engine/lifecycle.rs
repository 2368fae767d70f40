//! What an application on a phone needs: suspension, changes of the network, and files that move to another device.

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;
use troupe_local_copy::engine::Effect;
use troupe_local_copy::{Error, ErrorKind, Options, Sharing, code};

use crate::device::{Device, item, ready, tempdir};

const NOTES: &str = "notes";

fn shared() -> Options {
    Options {
        sharing: Sharing::Processes,
        ..Options::default()
    }
}

fn open_on(device_id: &str, path: &Path) -> Device {
    let options = Options {
        device_id: Some(device_id.to_owned()),
        ..Options::default()
    };
    Device::open(path, NOTES, options)
}

#[test]
fn a_suspended_copy_has_no_request_no_timer_and_no_lock() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("notes");
    let mut device = Device::open(&path, NOTES, shared());
    device.list(NOTES, &[]);
    device.set(NOTES, "a", Some("x"));
    let mut other = Device::open(&path, NOTES, shared());
    assert!(device.batch().is_some() && other.requests.is_empty());

    device.copy.suspend();
    device.set(NOTES, "b", Some("y"));
    assert!(
        device
            .told
            .iter()
            .any(|effect| matches!(effect, Effect::Suspended))
    );
    assert!(device.requests.is_empty() && device.wake_at.is_none() && !device.copy.status().live);

    other.wait(1.0);
    assert!(
        !other.requests.is_empty(),
        "the other process has taken the lock"
    );
}

#[test]
fn resuming_and_a_change_of_network_end_the_backoff() {
    let directory = tempdir().unwrap();
    let mut device = Device::open(&directory.path().join("notes"), NOTES, Options::default());
    for interrupt in [
        troupe_local_copy::engine::Handle::resume,
        troupe_local_copy::engine::Handle::network_changed,
    ] {
        let mut limited = Error::new(ErrorKind::SlowDown, "SlowDown", "wait");
        limited.retry_after = std::time::Duration::from_hours(1);
        device.complete(device.watch(NOTES).unwrap().0, Err(limited));
        device.wait(60.0);
        assert!(device.requests.is_empty());

        interrupt(&device.copy);
        device.run();
        assert!(device.watch(NOTES).is_some());
    }
}

#[test]
fn the_copy_of_one_process_has_no_lock_file_and_sets_no_timer_while_it_does_not_sync() {
    let directory = tempdir().unwrap();
    let options = Options {
        background: false,
        ..Options::default()
    };
    let mut device = Device::open(&directory.path().join("notes"), NOTES, options);
    device.set(NOTES, "a", Some("x"));
    assert_eq!((device.wake_at, device.requests.len()), (None, 0));
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);
}

#[test]
fn opening_the_file_of_one_process_again_closes_the_copy_that_was_syncing() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("notes");
    let mut first = Device::open(&path, NOTES, Options::default());
    first.list(NOTES, &[("a", "old")]);

    let second = Device::open(&path, NOTES, Options::default());
    first.deliver(NOTES, &[item(NOTES, "a", Some("new"))]);
    assert!(first.is_finished && first.requests.is_empty());
    assert_eq!(first.copy.status().error.unwrap().code, code::CLOSED);
    assert_eq!(second.items(NOTES), ["a=old"]);
}

#[test]
fn a_merge_function_that_panics_keeps_both_values_and_is_reported() {
    let directory = tempdir().unwrap();
    let options = Options {
        merge: Some(Arc::new(|_| panic!("on purpose"))),
        ..Options::default()
    };
    let mut device = Device::open(&directory.path().join("notes"), NOTES, options);
    device.set(NOTES, "a", Some("mine"));
    device.list(NOTES, &[("a", "theirs")]);
    device.answer_receipt(&Value::Null);

    assert_eq!(device.items(NOTES), ["a=mine|theirs"]);
    assert!(
        device
            .told
            .iter()
            .any(|effect| matches!(effect, Effect::CallbackFailed(_)))
    );
    assert_eq!(device.accept_batch(), ["a"]);
}

/// Without the device ids, both copies would switch to new receipts, and both would send the edit that only they share.
#[test]
fn an_edit_that_is_copied_to_another_device_is_sent_only_by_the_device_that_made_it() {
    let directory = tempdir().unwrap();
    let [first, second, third] =
        ["first", "second", "third"].map(|name| directory.path().join(name));
    open_on("first", &first).list(NOTES, &[("count", "100")]);
    std::fs::copy(&first, &second).unwrap();
    open_on("second", &second).set(NOTES, "count", Some("110"));
    std::fs::copy(&second, &third).unwrap();

    let mut author = open_on("second", &second);
    let authors_receipt = author.answer_receipt(&Value::Null);
    author.deliver(NOTES, &[ready()]);
    assert_eq!(author.accept_batch(), ["count"]);

    let mut heir = open_on("third", &third);
    heir.set(NOTES, "own", Some("x"));
    assert_eq!(heir.answer_receipt(&Value::Null), authors_receipt);
    heir.deliver(NOTES, &[ready()]);
    assert_eq!(heir.refused(), ["count: MaybeSent"]);
    assert_ne!(heir.batch().unwrap().1[1]["sk"], authors_receipt);
    assert_eq!(heir.accept_batch(), ["own"]);
}
