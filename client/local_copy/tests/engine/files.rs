//! What the file keeps, and how the files of earlier libraries are upgraded.

use std::path::{Path, PathBuf};

use rusqlite::Connection;
use serde_json::{Value, json};
use troupe_local_copy::{
    Bytes, Error, Options, Range, Scope, StoredCopy, code, erase_all, list_all,
};

use crate::device::{Device, describe, item, ready, reset, tempdir};

const NOTES: &str = "u/ann/notes";

fn file_of_version_2(directory: &Path) -> PathBuf {
    let path = directory.join("notes");
    let database = Connection::open(&path).expect("the directory is writable");
    database
        .execute_batch(include_str!("version_2.sql"))
        .expect("the dump is valid");
    path
}

#[test]
fn an_upgraded_file_keeps_its_edits_groups_refusals_and_receipt() {
    let directory = tempdir().unwrap();
    let mut device = Device::open(
        &file_of_version_2(directory.path()),
        NOTES,
        Options::default(),
    );
    let items = [
        "deferred=mine",
        "expiring=old",
        "kept=old",
        "large=x",
        "replaced=new",
        "siblings=old",
        "to=old",
    ];
    assert_eq!(device.items(NOTES), items);
    assert_eq!(
        device.copy.get(NOTES, "expiring").unwrap().expires,
        [Some(4_000_000_000.5)]
    );
    assert_eq!(
        device.refused(),
        ["deferred: NeedsMerge", "large: EntityTooLarge"]
    );
    assert_eq!(device.copy.status().unsent, 4);

    device.copy.revert(NOTES, "large").unwrap();
    let receipt = json!({"batch": "id", "number": 1, "time": 1, "instances": [], "left": []});
    device.answer_receipt(&item(NOTES, "", Some(&receipt.to_string())).1["v"][0]);
    assert_eq!(device.watch(NOTES).unwrap().1["lastEventId"], "second");
    device.deliver(NOTES, &[ready()]);
    assert_eq!(device.batch().unwrap().1[2]["if"], "\"r\"");
    assert_eq!(device.accept_batch(), ["to", "from"]);
}

#[test]
fn an_upgraded_file_recognises_what_a_rollback_has_undone() {
    let directory = tempdir().unwrap();
    let mut device = Device::open(
        &file_of_version_2(directory.path()),
        NOTES,
        Options::default(),
    );
    device.answer_receipt(&Value::Null);

    // The binary search finds that the server has the first checkpoint, but not the second.
    device.deliver(NOTES, &[reset("lost")]);
    for (checkpoint, response) in [("second", reset("lost")), ("first", ready())] {
        let (id, request) = device
            .requests
            .last_key_value()
            .map(|(id, request)| (*id, request.clone()))
            .unwrap();
        assert_eq!(
            serde_json::from_slice::<Value>(&request.body).unwrap()["lastEventId"],
            checkpoint
        );
        device.deliver_to(id, &[response]);
    }
    device.wait(1.0);
    device.deliver(NOTES, &[item(NOTES, "replaced", Some("old"))]);
    device.answer_receipt_if_read();

    let replaced = device.copy.get(NOTES, "replaced").unwrap();
    assert_eq!(
        (describe(&replaced).as_str(), replaced.is_unsent),
        ("replaced=new", true)
    );
}

#[test]
fn an_old_file_is_listed_and_erased_without_an_upgrade() {
    let directory = tempdir().unwrap();
    let path = file_of_version_2(directory.path());
    let before = std::fs::read(&path).unwrap();

    let scope = Scope::Partition(NOTES.to_owned());
    assert_eq!(
        list_all(directory.path()).unwrap(),
        [StoredCopy {
            path: path.clone(),
            scope,
            unsent: 4
        }]
    );
    assert_eq!(
        erase_all(directory.path(), false).unwrap_err().code,
        code::UNSENT
    );
    assert!(Device::try_open(&path, Scope::Prefix("u/ann/".into()), Options::default()).is_err());
    assert_eq!(std::fs::read(&path).unwrap(), before);

    erase_all(directory.path(), true).unwrap();
    assert!(!path.exists());
}

#[test]
fn an_upgrade_that_fails_leaves_the_old_file_unchanged() {
    let directory = tempdir().unwrap();
    let path = file_of_version_2(directory.path());
    Connection::open(&path)
        .unwrap()
        .execute("UPDATE items SET json = '{' WHERE key = 'to'", [])
        .unwrap();
    let before = std::fs::read(&path).unwrap();

    let error = Device::try_open(
        &path,
        Scope::Partition(NOTES.to_owned()),
        Options::default(),
    )
    .err()
    .unwrap();
    assert!(error.message.contains("damaged"), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), before);
}

#[test]
fn empty_values_and_unusual_keys_survive_sync_and_reopening() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("notes");
    let keys = ["a", "a\0", "a/1", "a\u{ffff}", "a\u{10ffff}", "b"];
    let mut device = Device::open(&path, NOTES, Options::default());
    device.list(NOTES, &keys.map(|key| (key, "")));
    device.set(NOTES, "c", Some(""));
    device.copy.close().unwrap();

    let device = Device::open(&path, NOTES, Options::default());
    assert_eq!(device.copy.get(NOTES, "c").unwrap().values, [Bytes::new()]);
    let range = Range {
        prefix: Some("a".to_owned()),
        end: Some("a".to_owned()),
        reverse: true,
        ..Range::default()
    };
    let listed: Vec<_> = device
        .copy
        .entries(NOTES, &range)
        .unwrap()
        .into_iter()
        .map(|item| item.sort_key)
        .collect();
    assert_eq!(listed, ["a\u{10ffff}", "a\u{ffff}", "a/1", "a\0"]);
}

#[test]
fn the_function_of_update_cannot_use_the_copy_and_its_panic_changes_nothing() {
    let directory = tempdir().unwrap();
    let mut device = Device::open(&directory.path().join("notes"), NOTES, Options::default());
    let copy = device.copy.clone();

    let error = copy
        .update(NOTES, "a", |_| copy.get(NOTES, "b").map(|_| None))
        .unwrap_err();
    assert!(error.message.contains("must not use the copy"), "{error}");
    std::thread::scope(|scope| {
        let panicking = scope.spawn(|| copy.update::<Error>(NOTES, "a", |_| panic!("on purpose")));
        assert!(panicking.join().is_err());
    });

    device.set(NOTES, "b", Some("x"));
    assert_eq!(device.items(NOTES), ["b=x"]);
}
