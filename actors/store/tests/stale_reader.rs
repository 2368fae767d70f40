//! Tests that a store recovers when another process, such as `mdb_copy`, is killed while it reads
//! the LMDB environment.
//!
//! This is a separate test binary because the child process would inherit the open files of other
//! tests.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey, WriterId};
use troupe_causality::{Dot, Item, Value};
use troupe_store::journalled::{Durability, JournalOptions, NodeStore};
use troupe_store::lmdb::LmdbOptions;
use troupe_store::{CommitError, Epoch, SequenceNumber, Store, Write};

const DIR: &str = "TO_BE_READ";
const READING: &str = "reading";
const MAP_BYTES: usize = 4 << 20;
static VALUE: [u8; 50_000] = [1; 50_000];

/// Holds a read transaction until this process is killed.
#[expect(
    unsafe_code,
    reason = "it opens the store's file as another program would"
)]
fn read_until_killed(dir: &Path) {
    // SAFETY: The transaction reads no page.
    let env = unsafe { heed::EnvOpenOptions::new().map_size(MAP_BYTES).open(dir) }.unwrap();
    let _txn = env.read_txn().unwrap();
    println!("{READING}");
    std::io::stdin().read_exact(&mut [0]).unwrap();
}

fn options() -> LmdbOptions {
    LmdbOptions {
        map_size: MAP_BYTES,
        fresh_epoch: Epoch(1),
    }
}

/// Replaces an item with one of the same size, and writes it to the tree.
fn replace(store: &NodeStore, before: &mut Item<'static>) -> Result<(), CommitError> {
    let mut after = before.clone();
    let time = before.newest_time_of(WriterId(1)) + 1;
    after.write(
        Dot {
            writer: WriterId(1),
            time,
        },
        &before.token_context(),
        Value::Bytes(VALUE.to_vec().into()),
    );
    let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap());
    let write = Write::put_item(
        partition,
        SortKey::new("k").unwrap(),
        SequenceNumber(time),
        before,
        &after,
    );
    store.commit(&mut std::iter::once(&write))?;
    *before = after;
    store.checkpoint()
}

#[test]
fn a_reader_that_was_killed_does_not_fill_the_map() {
    if let Some(dir) = std::env::var_os(DIR) {
        return read_until_killed(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let journal = JournalOptions {
        bytes_max: 256 << 10,
        durability: Durability::Strict,
    };
    let store = NodeStore::open(dir.path(), &options(), journal).unwrap();
    let mut item = Item::empty();
    replace(&store, &mut item).unwrap();

    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([
        "--exact",
        "a_reader_that_was_killed_does_not_fill_the_map",
        "--nocapture",
    ]);
    command
        .env(DIR, dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut reader = command.spawn().unwrap();
    let mut lines = BufReader::new(reader.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    assert!(lines.any(|line| line.contains(READING)));
    let rounds_max = 3 * MAP_BYTES / VALUE.len();
    let full = (0..rounds_max).find_map(|_| replace(&store, &mut item).err());
    assert_eq!(
        full,
        Some(CommitError::MapFull),
        "a reader that lives keeps its snapshot"
    );

    reader.kill().unwrap();
    reader.wait().unwrap();
    for _ in 0..rounds_max {
        replace(&store, &mut item).unwrap();
    }
}
