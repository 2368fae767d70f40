//! Damage tests of the tree alone, with arbitrary rows: each read must return the stored rows or an
//! error.

use crate::{for_each_seed, page_bytes};
use std::collections::BTreeMap;
use std::fs;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use troupe_store::lmdb::{LmdbOptions, LmdbTree, OpenError};
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::tree::Tree;
use troupe_store::{Epoch, StoreError};
use troupe_test_fakes::pages::{Fault, damage};
use troupe_test_fakes::random::Random;

/// The keyspaces that the tests fill: with short rows, long keys, large values, and few rows.
const KEYSPACES: [Keyspace; 4] = [
    Keyspace::Items,
    Keyspace::Names,
    Keyspace::Values,
    Keyspace::IdempotencyRecords,
];

const OPTIONS: LmdbOptions = LmdbOptions {
    map_size: 512 << 20,
    fresh_epoch: Epoch(1),
};

type Change = (Keyspace, Vec<u8>, Option<Vec<u8>>);

/// The rows that a tree must have.
#[derive(Clone, Default)]
struct Rows(BTreeMap<Keyspace, BTreeMap<Vec<u8>, Vec<u8>>>);

impl Rows {
    /// Draws new rows, runs of deletions, runs of ascending keys, and repeated changes of one key.
    fn draw_changes(&self, random: &mut Random) -> Vec<Change> {
        let mut changes = Vec::new();
        for _ in 0..random.below(5) {
            let table = random.below(KEYSPACES.len());
            let keyspace = KEYSPACES[table];
            let count = random.below([400, 120, 15, 10][table]);
            let first = random.below([6000, 1000, 150, 30][table]);
            let key = |number: usize| {
                let mut key = (number as u32 * 7).to_be_bytes().to_vec();
                let is_long = keyspace == Keyspace::Names;
                key.resize(
                    if is_long {
                        200 + number * 37 % 1500
                    } else {
                        4 + number % 20
                    },
                    b'k',
                );
                key
            };
            let value = |random: &mut Random| {
                let bytes = random.below([200, 100, 70_000, 3000][table]);
                Some(vec![random.next() as u8; bytes])
            };

            match random.below(8) {
                0 | 1 => {
                    let stored = self.0.get(&keyspace).map(|rows| rows.range(key(first)..));
                    let keys = stored.into_iter().flatten().take(2 * count);
                    changes.extend(keys.map(|(key, _)| (keyspace, key.clone(), None)));
                }
                2 => changes.extend((0..4).map(|_| {
                    let value = value(random).filter(|_| random.percent(75));
                    (keyspace, key(first), value)
                })),
                3 => changes
                    .extend((first..first + count).map(|at| (keyspace, key(at), value(random)))),
                _ => changes.extend((0..count).map(|_| {
                    let value = value(random).filter(|_| random.percent(85));
                    (
                        keyspace,
                        key(random.below([6000, 1000, 150, 30][table])),
                        value,
                    )
                })),
            }
        }

        // Checkpoints write sorted rows, but the tree accepts any order.
        if random.percent(70) {
            changes.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        }
        changes
    }

    /// Commits random changes. Returns whether the tree has accepted them.
    fn commit(&mut self, tree: &LmdbTree, random: &mut Random) -> bool {
        let changes = self.draw_changes(random);
        let applied = tree.apply(&mut changes.iter().map(|(keyspace, key, value)| RowChange {
            keyspace: *keyspace,
            key,
            value: value.as_deref(),
        }));
        if let Err(error) = applied {
            assert!(error.damage().is_some(), "{error}");
            return false;
        }

        for (keyspace, key, value) in changes {
            let rows = self.0.entry(keyspace).or_default();
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        true
    }

    /// Compares lookups and scans with these rows. Returns the number of reads that have failed.
    fn check(&self, view: &impl RowView, random: &mut Random) -> usize {
        let mut errors: Vec<StoreError> = Vec::new();
        for (&keyspace, rows) in &self.0 {
            for (key, value) in rows {
                match view.row(keyspace, key) {
                    Ok(found) => assert!(found == Some(value), "{keyspace:?}, {key:?}"),
                    Err(error) => errors.push(error),
                }
            }

            let all = (Bound::Unbounded, Bound::Unbounded);
            for bounds in [all, draw_bounds(random), draw_bounds(random)] {
                let is_descending = random.percent(50);
                let mut expected: Vec<_> = rows
                    .iter()
                    .filter(|(key, _)| bounds.contains(*key))
                    .collect();
                if is_descending {
                    expected.reverse();
                }
                let mut expected = expected
                    .into_iter()
                    .map(|(key, value)| (&key[..], &value[..]));

                let mut found = view.range(keyspace, bounds, is_descending).unwrap();
                let scanned = found.try_for_each(|row| {
                    assert!(Some(row?) == expected.next(), "a scan of {keyspace:?}");
                    Ok(())
                });
                assert!(found.next().is_none(), "a scan ends with its first error");
                match scanned {
                    Ok(()) => assert!(
                        expected.next().is_none(),
                        "a scan of {keyspace:?} ends early"
                    ),
                    Err(error) => errors.push(error),
                }
            }
        }
        assert!(
            errors.iter().all(|error| error.damage().is_some()),
            "{errors:?}"
        );
        errors.len()
    }
}

fn draw_bounds(random: &mut Random) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let mut bound = || {
        // Each twentieth key has four bytes, so some bounds are stored keys.
        let key = (random.below(60) as u32 * 140).to_be_bytes().to_vec();
        match random.below(5) {
            0 => Bound::Unbounded,
            1 | 2 => Bound::Included(key),
            _ => Bound::Excluded(key),
        }
    };
    (bound(), bound())
}

fn verify_all_pages(tree: &LmdbTree) -> Result<(), StoreError> {
    let mut step = tree.verify_pages(0)?;
    while step.next_offset < step.file_bytes {
        step = tree.verify_pages(step.next_offset)?;
    }
    Ok(())
}

fn filled_tree(dir: &Path, random: &mut Random) -> (LmdbTree, Rows) {
    let tree = LmdbTree::open_with_page_size(dir, &OPTIONS, Some(page_bytes(random))).unwrap();
    let mut rows = Rows::default();
    for _ in 0..*random.pick(&[2, 10, 30]) {
        assert!(rows.commit(&tree, random));
    }
    (tree, rows)
}

/// Leaves the files as a crash would after LMDB's commit and before the new header of `data.sums`.
/// Each of the other sectors of `data.sums` may or may not have reached the disk.
fn crash_before_the_seal(dir: &Path, tree: LmdbTree, rows: &Rows, random: &mut Random) {
    let path = dir.join("data.sums");
    let before = fs::read(&path).unwrap();
    assert!(rows.clone().commit(&tree, random));
    drop(tree);

    let mut torn = fs::read(&path).unwrap();
    for (number, (sector, old)) in torn.chunks_mut(512).zip(before.chunks(512)).enumerate() {
        if number == 0 || random.percent(50) {
            sector.copy_from_slice(old);
        }
    }
    fs::write(path, torn).unwrap();
}

#[test]
fn commits_crashes_and_compactions_raise_no_false_alarm() {
    for_each_seed(6, |random| {
        let dir = tempfile::tempdir().unwrap();
        let (mut tree, mut rows) = filled_tree(dir.path(), random);
        for _ in 0..4 {
            // An old snapshot keeps its rows while LMDB reuses other pages.
            let old_view = tree.view().unwrap();
            let old_rows = rows.clone();
            (0..random.below(6)).for_each(|_| assert!(rows.commit(&tree, random)));
            assert_eq!(old_rows.check(&old_view, random), 0);
            drop(old_view);

            if random.percent(25) {
                while !tree.compact_step().unwrap().is_complete {}
                assert!(rows.commit(&tree, random));
                tree.close_clean().unwrap();
                drop(tree);
            } else {
                crash_before_the_seal(dir.path(), tree, &rows, random);
            }
            tree = LmdbTree::open(dir.path(), &OPTIONS).unwrap();
        }

        assert_eq!(rows.check(&tree.view().unwrap(), random), 0);
        verify_all_pages(&tree).unwrap();
        assert_eq!(*tree.damage().borrow(), None);
    });
}

#[test]
fn a_damaged_tree_returns_no_wrong_row_and_copies_no_damage() {
    for_each_seed(40, |random| {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data.mdb");
        let (mut tree, mut rows) = filled_tree(dir.path(), random);
        let fault = *random.pick(&Fault::ALL);

        let injected;
        if fault == Fault::Truncation || random.percent(30) {
            drop(tree);
            injected = damage(&data, fault, None, random);
            tree = match LmdbTree::open(dir.path(), &OPTIONS) {
                Ok(tree) => tree,
                Err(OpenError::Damaged { .. } | OpenError::Unusable { .. }) => return,
                Err(error) => panic!("{}: {error}", injected.description),
            };
        } else {
            injected = damage(&data, fault, None, random);
        }
        println!("{}", injected.description);

        // The writes come first, so that they meet the damage before any read has reported it.
        (0..8).take_while(|_| rows.commit(&tree, random)).count();
        if random.percent(30) {
            while tree.compact_step().is_ok_and(|step| !step.is_complete) {}
        }
        let failed_reads = rows.check(&tree.view().unwrap(), random);
        assert!(failed_reads == 0 || tree.damage().borrow().is_some());

        // Damage goes unnoticed only if a commit has freed the page without reading it.
        if verify_all_pages(&tree).is_ok() && tree.damage().borrow().is_none() {
            tree.close_clean().unwrap();
            drop(tree);
            let tree = LmdbTree::open(dir.path(), &OPTIONS).unwrap();
            assert_eq!(rows.check(&tree.view().unwrap(), random), 0);
            return;
        }

        let before = fs::read(&data).unwrap();
        assert!(!rows.commit(&tree, random), "a damaged tree takes no write");
        assert!(tree.close_clean().is_err());
        drop(tree);
        assert!(fs::read(&data).unwrap() == before);
        let reopened = LmdbTree::open(dir.path(), &OPTIONS);
        assert!(
            matches!(reopened, Err(OpenError::Damaged { .. })),
            "{reopened:?}"
        );
    });
}
