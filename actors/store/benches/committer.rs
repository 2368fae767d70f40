//! Benchmarks the committer's throughput: durable puts per second, by the number of writes in
//! flight.
//!
//! The committer commits all writes in flight as one group.
//!
//! ```text
//! cargo bench -p troupe-store --bench committer [-- FOLDER]
//! cargo bench -p troupe-store --bench committer -- --sizes 10000,100000,1000000,10000000 [FOLDER]
//! cargo bench -p troupe-store --bench committer -- --partitions 1000000 [FOLDER]
//! ```
//!
//! `--partitions` measures how long it takes to open a store with this many partitions of one item
//! each.
//!
//! `--sizes` measures how cost grows with size. One store grows to each of these numbers of items
//! and then runs groups of 64 random puts for ten seconds. Checkpoints run as in a node, and the
//! CPU time includes the final checkpoint.
//!
//! Values have 256 bytes, and every commit is synced. Each line of output is measured for about a
//! second in a new environment below FOLDER (default: the system's temporary directory), which
//! should be on the disk that is to be measured. `--milliseconds` sets a different duration for
//! each line, also with `--sizes`.

#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on stops")]

use std::path::Path;
use std::time::{Duration, Instant};
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, SortKey, WriterId};
use troupe_base::limits::JOURNAL_BYTES_MAX;
use troupe_causality::{Context, Dot, Item, Value};
use troupe_store::journalled::{Durability, NodeStore, StoreOptions};
use troupe_store::range::KeyRange;
use troupe_store::{Epoch, SequenceNumber, Snapshot, Store, StoredItem, Write};

const VALUE_BYTES: usize = 256;
const BUCKET: BucketId = BucketId([7; 32]);

/// Where the items of a group go.
#[derive(Clone, Copy, Debug)]
enum Spread {
    /// Each into another of 10,000 partitions, in no order.
    Partitions,
    /// All into one partition, in the order of their keys.
    OnePartition,
}

#[expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]
fn now() -> Instant {
    Instant::now()
}

fn open(dir: &Path) -> NodeStore {
    let options = StoreOptions {
        map_size: 8 << 30,
        durability: Durability::Strict,
        journal_bytes_max: JOURNAL_BYTES_MAX,
        fresh_epoch: Epoch(1),
        may_resume_epoch: true,
    };
    NodeStore::open_in(dir, &options).unwrap()
}

/// The `number`th item.
fn put(number: u64, spread: Spread) -> Write {
    let name = match spread {
        Spread::Partitions => format!(
            "partition-{}-0",
            number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 10_000
        ),
        Spread::OnePartition => "partition-0".to_owned(),
    };
    let partition = Partition::new(BUCKET, PartitionKey::new(&name).unwrap());
    let mut item = Item::empty();
    let value = Value::Bytes(vec![number as u8; VALUE_BYTES].into());
    item.write(
        Dot {
            writer: WriterId(0x1234_5678_9abc_def0),
            time: 1_700_000_000_000 + number,
        },
        &Context::empty(),
        value,
    );
    let sort_key = SortKey::new(&format!("{number:012}")).unwrap();
    Write::put_item(
        partition,
        sort_key,
        SequenceNumber(number),
        &Item::empty(),
        &item,
    )
}

/// Returns the CPU time that this process has used so far, in seconds, as Linux reports it. Returns
/// 0 on other systems.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Fields 14 and 15 of proc(5), counted behind the parenthesised name, in hundredths of a
    // second.
    let fields = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace();
    fields
        .skip(11)
        .take(2)
        .filter_map(|ticks| ticks.parse::<f64>().ok())
        .sum::<f64>()
        / 100.0
}

/// Returns puts per second, microseconds per commit, and CPU microseconds per put.
fn measure(dir: &Path, group: u64, spread: Spread, time: Duration) -> [f64; 3] {
    let dir = tempfile::tempdir_in(dir).unwrap();
    let store = open(dir.path());
    let started = now();
    let cpu_before = cpu_seconds();
    let groups = std::thread::scope(|scope| {
        scope.spawn(|| store.run_checkpoints().unwrap());
        let mut groups = 0;
        while groups == 0 || started.elapsed() < time {
            let numbers = groups * group..(groups + 1) * group;
            let writes: Vec<_> = numbers.map(|number| put(number, spread)).collect();
            store.commit(&mut writes.iter()).unwrap();
            groups += 1;
        }
        store.stop_background();
        groups
    });
    let seconds = started.elapsed().as_secs_f64();
    store.checkpoint().unwrap();
    let cpu_us = (cpu_seconds() - cpu_before) * 1e6;
    let puts = (groups * group) as f64;
    [puts / seconds, seconds * 1e6 / groups as f64, cpu_us / puts]
}

/// Returns the MiB of journal replayed after a kill, and the milliseconds that opening takes.
fn measure_recovery(dir: &Path) -> (u64, f64) {
    let dir = tempfile::tempdir_in(dir).unwrap();
    let store = open(dir.path());
    let mut groups = 0;
    let left = loop {
        let writes: Vec<_> = (groups * 1024..(groups + 1) * 1024)
            .map(|n| put(n, Spread::Partitions))
            .collect();
        store.commit(&mut writes.iter()).unwrap();
        groups += 1;
        let stats = store.journal_stats();
        if stats.journal_bytes * 10 >= stats.journal_bytes_max * 9 {
            break stats.journal_bytes >> 20;
        }
    };
    drop(store);
    let started = now();
    let store = open(dir.path());
    let took_ms = started.elapsed().as_secs_f64() * 1e3;
    assert_eq!(store.last_commit().sequence, groups);
    (left, took_ms)
}

/// Grows one store to each of `sizes`, and prints what puts without order cost there.
fn measure_sizes(dir: &Path, sizes: &[u64], time: Duration) {
    let dir = tempfile::tempdir_in(dir).unwrap();
    let store = open(dir.path());
    println!(
        "{:>10} {:>10} {:>12} {:>12} {:>12} {:>10}",
        "items", "puts/s", "p99.9 ms", "µs cpu/put", "file MiB", "plot"
    );
    let mut stored = 0;
    let mut commit = |group: u64| {
        // Multiplying by an odd number scrambles the numbers without collisions.
        let numbers = (stored..stored + group).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16);
        let writes: Vec<_> = numbers
            .map(|number| put(number, Spread::Partitions))
            .collect();
        let began = now();
        store.commit(&mut writes.iter()).unwrap();
        stored += group;
        (stored, began.elapsed())
    };
    std::thread::scope(|scope| {
        scope.spawn(|| store.run_checkpoints().unwrap());
        for size in sizes {
            while commit(1024).0 < *size {}
            let started = now();
            let cpu_before = cpu_seconds();
            let mut took = Vec::new();
            while took.is_empty() || started.elapsed() < time {
                took.push(commit(64).1);
            }
            let per_second = (took.len() * 64) as f64 / started.elapsed().as_secs_f64();
            store.checkpoint().unwrap();
            let cpu_us = (cpu_seconds() - cpu_before) * 1e6 / (took.len() * 64) as f64;
            took.sort_unstable();
            let p999_ms = took[took.len() * 999 / 1000].as_secs_f64() * 1e3;
            let file_mib = store.stats().unwrap().tree.file_bytes >> 20;
            let plot = "#".repeat((per_second / 2000.0) as usize);
            println!(
                "{size:>10} {per_second:>10.0} {p999_ms:>12.1} {cpu_us:>12.2} {file_mib:>12} {plot}"
            );
        }
        store.stop_background();
    });
}

/// Makes a store of so many partitions, and prints how long it takes to open.
fn measure_opening(dir: &Path, partitions: u64) {
    let dir = tempfile::tempdir_in(dir).unwrap();
    let store = open(dir.path());
    for group in 0..partitions.div_ceil(1024) {
        let writes: Vec<_> = (group * 1024..((group + 1) * 1024).min(partitions))
            .map(|number| {
                let key = PartitionKey::new(&format!("partition-{number}")).unwrap();
                let mut item = Item::empty();
                let value = Value::Bytes(b"value".as_slice().into());
                item.write(
                    Dot {
                        writer: WriterId(1),
                        time: number + 1,
                    },
                    &Context::empty(),
                    value,
                );
                let partition = Partition::new(BUCKET, key);
                let sort_key = SortKey::new("k").unwrap();
                Write::put_item(
                    partition,
                    sort_key,
                    SequenceNumber(number),
                    &Item::empty(),
                    &item,
                )
            })
            .collect();
        store.commit(&mut writes.iter()).unwrap();
    }
    store.close_clean().unwrap();
    drop(store);
    let started = now();
    let store = open(dir.path());
    let took_ms = started.elapsed().as_secs_f64() * 1e3;
    assert_eq!(store.stats().unwrap().tree.partitions, partitions);
    println!("opening with {partitions} partitions: {took_ms:.0} ms");
}

/// Nanoseconds of taking a snapshot, of reading an item in it, and of one item of a range of 100.
fn measure_reads(dir: &Path) -> (f64, f64, f64) {
    let dir = tempfile::tempdir_in(dir).unwrap();
    let store = open(dir.path());
    let writes: Vec<_> = (0..10_000)
        .map(|number| put(number, Spread::OnePartition))
        .collect();
    store.commit(&mut writes.iter()).unwrap();
    let keys: Vec<_> = writes
        .iter()
        .filter_map(|write| match write {
            Write::PutItem {
                partition,
                sort_key,
                ..
            } => Some(ItemKey {
                partition: partition.hash,
                sort_key: sort_key.clone(),
            }),
            Write::RemoveItem { .. }
            | Write::PutShardMeta { .. }
            | Write::PutRegister { .. }
            | Write::IdempotencyRecords { .. }
            | Write::PutControl { .. }
            | Write::PutAdoptedHistory(_)
            | Write::EmptyChange
            | Write::RaiseFormat(_)
            | Write::Recount { .. } => None,
        })
        .collect();
    let per = |started: Instant, count: usize| started.elapsed().as_nanos() as f64 / count as f64;
    let started = now();
    for _ in 0..100_000 {
        drop(store.snapshot().unwrap());
    }
    let snapshot_ns = per(started, 100_000);
    let snapshot = store.snapshot().unwrap();
    let started = now();
    for _ in 0..10 {
        for key in &keys {
            assert!(snapshot.item(key).unwrap().is_some());
        }
    }
    let item_ns = per(started, 10 * keys.len());
    let started = now();
    let mut scanned = 0;
    for key in keys.iter().take(9_900) {
        let mut range = KeyRange::all();
        range.pass(key.sort_key.as_str());
        let mut left = 100;
        let mut visit = |_: &str, scanned: StoredItem<'_>| {
            assert!(!scanned.item.is_tombstone());
            left -= 1;
            if left == 0 {
                std::ops::ControlFlow::Break(())
            } else {
                std::ops::ControlFlow::Continue(())
            }
        };
        snapshot
            .scan_items(key.partition, &range, &mut visit)
            .unwrap();
        scanned += 100;
    }
    (snapshot_ns, item_ns, per(started, scanned))
}

fn main() {
    // Cargo passes `--bench` itself.
    let mut arguments: Vec<String> = std::env::args()
        .skip(1)
        .filter(|argument| argument != "--bench")
        .collect();
    let mut numbers = |option: &str| {
        let at = arguments.iter().position(|argument| argument == option)?;
        let numbers = arguments.remove(at + 1);
        arguments.remove(at);
        Some(
            numbers
                .split(',')
                .map(|number| number.parse().unwrap())
                .collect::<Vec<u64>>(),
        )
    };
    let sizes = numbers("--sizes");
    let partitions = numbers("--partitions");
    let milliseconds = numbers("--milliseconds").map(|numbers| numbers[0]);
    let time_or = |default_ms| Duration::from_millis(milliseconds.unwrap_or(default_ms));
    let folder = arguments.pop().map_or_else(std::env::temp_dir, Into::into);
    if let Some(sizes) = sizes {
        return measure_sizes(&folder, &sizes, time_or(10_000));
    }
    if let Some(partitions) = partitions {
        return partitions
            .into_iter()
            .for_each(|partitions| measure_opening(&folder, partitions));
    }
    let heads = ["in flight", "spread", "puts/s", "µs/commit", "µs cpu/put"];
    let [in_flight, spread, per_second, commit, cpu] = heads;
    println!("{in_flight:>9} {spread:>14} {per_second:>12} {commit:>12} {cpu:>12}");
    for spread in [Spread::Partitions, Spread::OnePartition] {
        for in_flight in [1, 16, 64, 256, 1024] {
            let [per_second, commit_us, cpu_us] =
                measure(&folder, in_flight, spread, time_or(1000));
            let spread = format!("{spread:?}");
            println!(
                "{in_flight:>9} {spread:>14} {per_second:>12.0} {commit_us:>12.0} {cpu_us:>12.2}"
            );
        }
    }
    let (snapshot_ns, item_ns, row_ns) = measure_reads(&folder);
    let (left_mib, took_ms) = measure_recovery(&folder);
    println!("opening with {left_mib} MiB in the journal: {took_ms:.0} ms");
    println!(
        "snapshot {snapshot_ns:.0} ns, item {item_ns:.0} ns, item of a range of 100 {row_ns:.0} ns"
    );
}
