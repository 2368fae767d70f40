//! Tests of read-ahead on a real store whose file is not in the page cache. They use the kernel's
//! counters of what the test's thread reads from the disk.

use crate::Epoch;
use crate::lmdb::{LmdbOptions, LmdbTree};
use crate::rows::{Keyspace, RowChange, RowView};
use crate::tree::Tree;
use rustix::fs::{Advice, fadvise};
use std::fs::{self, File};
use std::ops::Bound;
use std::sync::atomic::AtomicBool;
use tempfile::TempDir;
use troupe_base::limits::{CHECKED_READS_AFTER_MISS, CHECKED_READS_ONE_IN};

const ROWS: u32 = 12_000;
const PAGE_BYTES: u64 = 4096;
const TRIALS: usize = 5;

/// Long, so that the tree has four levels.
fn key(row: u32) -> Vec<u8> {
    [&row.to_be_bytes()[..], &[0; 150]].concat()
}

/// Visits every row once, out of order.
fn scattered(turn: u32) -> u32 {
    turn * 7919 % ROWS
}

/// Rows written in random order, so that adjacent leaves lie apart.
fn cold_tree(value_bytes: fn(u32) -> usize) -> (LmdbTree, TempDir) {
    let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let options = LmdbOptions {
        map_size: 1 << 30,
        fresh_epoch: Epoch(1),
    };
    let tree = LmdbTree::open(dir.path(), &options).unwrap();
    let rows: Vec<_> = (0..ROWS)
        .map(scattered)
        .map(|row| (key(row), vec![7; value_bytes(row)]))
        .collect();
    let change = |(key, value)| RowChange {
        keyspace: Keyspace::Items,
        key,
        value: Some(value),
    };
    tree.apply(
        &mut rows
            .iter()
            .map(|(key, value)| change((&key[..], &value[..]))),
    )
    .unwrap();
    drop(tree);
    fadvise(
        File::open(dir.path().join("data.mdb")).unwrap(),
        0,
        None,
        Advice::DontNeed,
    )
    .unwrap();
    let before = pages_read();
    let tree = LmdbTree::open(dir.path(), &options).unwrap();
    let has_page_cache = pages_read() > before && tree.probe(&AtomicBool::new(false)).is_some();
    assert!(
        has_page_cache,
        "the file system cannot tell which pages are in memory"
    );
    (tree, dir)
}

fn pages_read() -> u64 {
    let io = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
    io.lines()
        .find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok())
        .unwrap_or(0)
        / PAGE_BYTES
}

fn major_faults() -> u64 {
    let stat = fs::read_to_string("/proc/thread-self/stat").unwrap();
    stat.rsplit_once(") ")
        .unwrap()
        .1
        .split(' ')
        .nth(9)
        .unwrap()
        .parse()
        .unwrap()
}

/// Runs `trial` until it passes, and fails if it has panicked [`TRIALS`] times.
///
/// The kernel may evict any page at any time, including the code of this binary, and proactive
/// reclaim (DAMON) does so even while memory is free. A trial then counts disk reads that the store
/// did not cause. A fault in the store's read-ahead makes every trial fail.
fn passes_in_one_trial(trial: fn()) {
    let has_passed = (0..TRIALS).any(|_| std::panic::catch_unwind(trial).is_ok());
    assert!(
        has_passed,
        "all {TRIALS} trials have failed, as shown above"
    );
}

/// Touches every page of a value.
fn check(value: &[u8]) {
    assert!(
        value
            .iter()
            .step_by(512)
            .chain(value.last())
            .all(|byte| *byte == 7)
    );
}

/// Reads up to `rows` rows from `low` to `high`. Returns how many it got.
fn scan(view: &impl RowView, (low, high): (u32, u32), is_descending: bool, rows: usize) -> usize {
    let bounds = (Bound::Included(key(low)), Bound::Excluded(key(high)));
    let Ok(found) = view.range(Keyspace::Items, bounds, is_descending) else {
        return 0;
    };
    found
        .take(rows)
        .flatten()
        .inspect(|(_, value)| check(value))
        .count()
}

#[test]
#[ignore = "needs ext4 or XFS"]
fn a_lookup_fetches_its_own_pages_and_a_short_range_few_more() {
    passes_in_one_trial(|| {
        let (tree, _dir) = cold_tree(|_| 200);
        let view = tree.view().unwrap();
        let before = pages_read();
        assert!(view.row(Keyspace::Items, &key(5000)).unwrap().is_some());
        let between = pages_read();
        assert_eq!(scan(&view, (9000, 9003), false, usize::MAX), 3);
        let lookup = between - before;
        let range = pages_read() - between;
        assert!(
            (1..=4).contains(&lookup) && range <= 6,
            "{lookup} and {range} pages"
        );
    });
}

#[test]
#[ignore = "needs ext4 or XFS"]
fn a_scan_has_fetched_the_rows_that_come_next_in_either_direction_and_with_large_values() {
    passes_in_one_trial(|| {
        for value_bytes in [(|_| 200) as fn(u32) -> usize, |_| 3000] {
            let (tree, _dir) = cold_tree(value_bytes);
            let view = tree.view().unwrap();
            for (is_descending, next) in [(false, 400..420), (true, ROWS - 420..ROWS - 400)] {
                assert_eq!(scan(&view, (0, ROWS), is_descending, 400), 400);
                let before = pages_read();
                next.for_each(|row| check(view.row(Keyspace::Items, &key(row)).unwrap().unwrap()));
                assert_eq!(pages_read() - before, 0, "descending: {is_descending}");
            }
        }
    });
}

#[test]
#[ignore = "needs ext4 or XFS"]
fn neither_a_probe_nor_the_read_after_a_clean_probe_faults() {
    passes_in_one_trial(|| {
        let faults = faults_of_probed_reads();
        assert!(faults <= 3, "{faults} faults");
    });
}

fn faults_of_probed_reads() -> u64 {
    let (tree, _dir) =
        cold_tree(|row| [200, 200, 900, 200, 200, 2100, 200, 9000][row as usize % 8]);
    let faults = major_faults();
    let mut misses = 0;
    for turn in 0..300 {
        let low = scattered(turn);
        let read = |view: &crate::lmdb::LmdbSnapshot<'_>| match turn % 3 {
            0 => view
                .row(Keyspace::Items, &key(low))
                .ok()
                .flatten()
                .map(check)
                .iter()
                .count(),
            kind => scan(
                view,
                (low, low + 1 + turn % 29),
                kind == 2,
                1 + turn as usize % 20,
            ),
        };
        loop {
            let has_missed = AtomicBool::new(false);
            let Some(probe) = tree.probe(&has_missed) else {
                continue;
            };
            let rows = read(&probe);
            drop(probe);
            if has_missed.into_inner() {
                misses += 1;
                std::thread::yield_now();
                continue;
            }
            assert_eq!((read(&tree.view().unwrap()), rows > 0), (rows, true));
            break;
        }
    }
    assert!(misses >= 200, "{misses}");
    major_faults() - faults
}

#[test]
#[ignore = "needs ext4 or XFS"]
fn a_store_in_memory_checks_a_sample_of_its_reads_until_one_of_them_misses() {
    passes_in_one_trial(|| {
        let (tree, _dir) = cold_tree(|_| 200);
        let has_missed = AtomicBool::new(false);
        let probes = |reads| (0..reads).filter_map(|_| tree.probe(&has_missed)).count();
        probes(CHECKED_READS_AFTER_MISS);
        assert_eq!(probes(10 * CHECKED_READS_ONE_IN), 10);
        // A disk may be quick enough to deliver a page at once.
        let sampled = (0..ROWS).filter_map(|turn| {
            Some(
                tree.probe(&has_missed)?
                    .row(Keyspace::Items, &key(scattered(turn)))
                    .is_err(),
            )
        });
        assert!(sampled.take(100).any(|has_missed| has_missed));
        assert_eq!(probes(1000), 1000);
    });
}

#[test]
#[ignore = "needs ext4 or XFS"]
fn probes_of_a_cold_store_leave_most_reads_to_the_readers_and_still_find_a_hot_row() {
    passes_in_one_trial(|| {
        let (tree, _dir) = cold_tree(|_| 200);
        let has_missed = AtomicBool::new(false);
        let finds = |row| {
            tree.probe(&has_missed)
                .unwrap()
                .row(Keyspace::Items, &key(row))
                .is_ok()
        };
        let read = |row| {
            check(
                tree.view()
                    .unwrap()
                    .row(Keyspace::Items, &key(row))
                    .unwrap()
                    .unwrap(),
            );
        };
        // These bring the branches into memory.
        (0..ROWS).step_by(60).for_each(read);
        assert!(finds(0));
        let before = pages_read();
        let misses = (30..ROWS).step_by(60).filter(|row| !finds(*row)).count() as u64;
        // A disk may be quick enough to deliver a page at once.
        let delivered = u64::from(ROWS / 60) - misses;
        assert!(
            pages_read() - before <= delivered + misses.div_ceil(2),
            "{} pages",
            pages_read() - before
        );
        assert!(finds(0));
    });
}
