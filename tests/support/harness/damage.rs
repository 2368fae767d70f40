//! Damages the files of a store, and observes how a node reacts. Each `meta` is a `metadata_dir`.

use crate::{Admin, Request, wait_until};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The series that is 1 until a node has recovered from damage.
pub const ALARM: &str = r#"troupe_alarms{alarm="store_damaged",severity="critical"}"#;

/// Returns the path of a file of the current store, such as `data.mdb`.
pub fn store_file(meta: &Path, name: &str) -> PathBuf {
    meta.join("store/db").join(name)
}

/// Flips the lowest bit of the last byte of each occurrence of `bytes` in a file.
///
/// `data.mdb` contains a write only after a checkpoint, which a clean stop makes.
#[track_caller]
pub fn flip(file: &Path, bytes: &[u8]) {
    let data = fs::read(file).expect("the file is readable");
    let places: Vec<usize> = memchr::memmem::find_iter(&data, bytes).collect();
    assert!(!places.is_empty(), "{} lacks the bytes", file.display());
    for place in places {
        flip_at(file, (place + bytes.len() - 1) as u64, 0);
    }
}

/// Flips one bit of the byte at `offset`. The file is changed in place, because a running node may
/// have mapped it.
pub fn flip_at(file: &Path, offset: u64, bit: u8) {
    let file = File::options().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ (1 << bit)], offset).unwrap();
}

/// Returns the directories `store/damaged-*`.
pub fn salvage_directories(meta: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(meta.join("store")).into_iter().flatten();
    entries
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("damaged-"))
        .map(|entry| entry.path())
        .collect()
}

/// Checks that a node has never reported damage to its store, in its `log` or on its disk.
///
/// # Errors
/// The report.
pub fn check_no_report(meta: &Path, log: &str) -> Result<(), String> {
    let is_report = |line: &&str| line.contains("is damaged") || line.contains("was damaged");
    if let Some(line) = log.lines().find(is_report) {
        return Err(format!("it reports damage that was not injected: {line}"));
    }
    match salvage_directories(meta).first() {
        Some(dir) => Err(format!("it has salvaged an intact store: {dir:?}")),
        None => Ok(()),
    }
}

/// Waits until the node has all of these metrics with these values. The node may restart meanwhile.
#[track_caller]
pub fn wait_for_metrics(meta: &Path, expected: &[(&str, u64)]) {
    let admin = Admin::at(meta.join("admin.sock"));
    wait_until(&format!("{meta:?} has the metrics {expected:?}"), || {
        let response = admin.try_call(Request::new("GET", "/metrics", ""));
        let metrics = response.map_err(|error| error.to_string())?;
        let metrics = metrics.with_status(200)?;
        let differs = |(name, value): &&(&str, u64)| metrics.metric(name) != *value;
        match expected.iter().find(differs) {
            Some((name, _)) => Err(format!("{name} is {}", metrics.metric(name))),
            None => Ok(()),
        }
    });
}

/// Waits until the node has salvaged or replaced its store `salvages` times, has recovered, and has
/// cleared its alarm. Checks that only the reports are left of the old files.
#[track_caller]
pub fn wait_until_repaired(meta: &Path, salvages: u64) {
    let expected = [
        ("troupe_store_salvages", salvages),
        ("troupe_shards_recovering", 0),
        (ALARM, 0),
    ];
    wait_for_metrics(meta, &expected);
    for dir in salvage_directories(meta) {
        let entries = fs::read_dir(&dir).unwrap().flatten();
        let names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        assert_eq!(names, ["report.txt"], "{dir:?}");
    }
}
