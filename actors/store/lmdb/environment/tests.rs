//! Tests of damage that occurs between the steps of a commit, which tests outside this module
//! cannot inject.

use super::*;
use crate::lmdb::packing;
use proptest::prelude::*;
use proptest::sample::Index;
use std::collections::BTreeMap;

const PAGE_BYTES: usize = 4096;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Long keys, so that a few hundred rows make a tree of four levels.
fn key(number: u16) -> Vec<u8> {
    [
        &number.to_be_bytes()[..],
        &vec![b'k'; 300 + usize::from(number) * 37 % 900],
    ]
    .concat()
}

fn row_changes(changes: &Changes) -> Vec<RowChange<'_>> {
    let changes = changes.iter().map(|(key, value)| RowChange {
        keyspace: Keyspace::Items,
        key,
        value: value.as_deref(),
    });
    changes.collect()
}

fn commit(env: &Environment, changes: &Changes) -> Result<(), WriteError> {
    let changes = row_changes(changes);
    env.commit(&changes, |txn| {
        changes.iter().try_for_each(|row| txn.apply(row))
    })
}

/// Has LMDB commit `changes`, without the verification before or after.
fn commit_unsealed(env: &Environment, changes: &Changes) {
    let mut txn = env.env.write_txn().unwrap();
    let table = env.tables.of(Keyspace::Items);
    for (key, value) in changes {
        match value {
            Some(value) => table.put(&mut txn, key, value).unwrap(),
            None => _ = table.delete(&mut txn, key).unwrap(),
        }
    }
    txn.commit().unwrap();
}

fn filled(dir: &Path) -> (Environment, Rows) {
    let env = Environment::create(dir, 64 << 20, Some(PAGE_BYTES)).unwrap();
    let value = |number: u16| vec![number as u8; if number.is_multiple_of(9) { 5000 } else { 50 }];
    let rows: Rows = (0..150)
        .map(|number| (key(2 * number), value(number)))
        .collect();
    let changes = rows
        .iter()
        .map(|(key, value)| (key.clone(), Some(value.clone())));
    commit(&env, &changes.collect()).unwrap();
    (env, rows)
}

/// Checks lookups and a scan.
fn assert_has(env: &Environment, expected: &Rows) {
    let sealed = env.sealed();
    let pages = sealed.map.pages();
    let root = sealed.root(Keyspace::Items);
    for (key, value) in expected {
        assert!(pages.get(root, key).unwrap() == Some(value));
    }
    let keys = Cursor::all(pages, root).map(|row| row.unwrap().key());
    assert!(keys.eq(expected.keys()));
}

/// Runs of deletions, which rebalance branches, and runs of new rows, which split them.
fn changes() -> impl Strategy<Value = Changes> {
    let value_bytes =
        prop_oneof![3 => Just(None), 1 => (0..1400_usize).prop_map(Some), 1 => Just(Some(6000))];
    let run = (0..300_u16, 1..120_usize, 1..4_usize, value_bytes);
    prop::collection::vec(run, 1..6).prop_map(|runs| {
        let changes = runs.into_iter().flat_map(|(first, count, step, bytes)| {
            let keys = (first..).step_by(step).take(count).map(key);
            keys.map(move |key| (key, bytes.map(|bytes| vec![1; bytes])))
        });
        changes.collect()
    })
}

/// Applies `changes` in a transaction that is then aborted. Returns the page that has failed its
/// checksum, or `None` if LMDB has applied all changes.
fn first_rejected_page(env: &Environment, changes: &Changes) -> Option<usize> {
    let changes = row_changes(changes);
    let aborted = env.commit(&changes, |txn| {
        packing::apply(txn, &changes)?;
        Err(WriteError::MapFull)
    });
    let text = match aborted {
        Err(WriteError::MapFull) => return None,
        Err(WriteError::Damaged(damage)) => damage.to_string(),
        other => panic!("{other:?}"),
    };
    assert!(text.ends_with("fails its checksum"), "{text}");
    text.split(' ').nth(1).map(|page| page.parse().unwrap())
}

proptest! {
    /// All pages are zeroed, and a page is restored only after the transaction has tried to verify
    /// it. So LMDB fails or crashes if it reads any other page.
    #[test]
    fn lmdb_reads_only_verified_pages(earlier in changes(), changes in changes()) {
        let dir = tempfile::tempdir().unwrap();
        let (env, _) = filled(dir.path());
        commit(&env, &earlier).unwrap();
        let intact = fs::read(dir.path().join(data_file::NAME)).unwrap();
        let first_page_at = META_PAGES as usize * PAGE_BYTES;
        let zeros = vec![0; intact.len() - first_page_at];
        env.data.write_all_at(&zeros, first_page_at as u64).unwrap();

        while let Some(page) = first_rejected_page(&env, &changes) {
            let at = page * PAGE_BYTES;
            env.data.write_all_at(&intact[at..at + PAGE_BYTES], at as u64).unwrap();
        }
    }

    /// The kernel may evict a page that LMDB has written, and the disk may return other bytes.
    #[test]
    fn a_page_that_changes_before_it_gets_its_checksum_is_not_sealed(
        changes in changes(), page: Index, byte: Index, bit in 0..8_u8, is_lost_write: bool,
        loses_checksums: bool,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(data_file::NAME);
        let (env, mut rows) = filled(dir.path());
        let mut before = fs::read(&path).unwrap();
        commit_unsealed(&env, &changes);

        let after = fs::read(&path).unwrap();
        before.resize(after.len(), 0);
        let span = |page: usize| page * PAGE_BYTES..(page + 1) * PAGE_BYTES;
        let is_written = |page: &usize| before[span(*page)] != after[span(*page)];
        let written: Vec<usize> = (2..after.len() / PAGE_BYTES).filter(is_written).collect();
        prop_assume!(!written.is_empty());

        // Most bytes of a page are in keys or unused, so every other flip aims at its first bytes.
        let page = *page.get(&written);
        let mut damaged = after[span(page)].to_vec();
        if is_lost_write {
            damaged.copy_from_slice(&before[span(page)]);
        } else {
            damaged[byte.index(if bit % 2 == 0 { 32 } else { PAGE_BYTES })] ^= 1_u8 << bit;
        }
        env.data.write_all_at(&damaged, (page * PAGE_BYTES) as u64).unwrap();

        let sealed = env.seal(&mut lock(&env.writer), &row_changes(&changes));
        match sealed {
            Ok(()) => changes.into_iter().for_each(|(key, value)| match value {
                Some(value) => _ = rows.insert(key, value),
                None => _ = rows.remove(&key),
            }),
            Err(error) => prop_assert!(matches!(error, WriteError::Damaged(_)), "{error:?}"),
        }
        assert_has(&env, &rows);

        // Even after a failed seal, the checksums in memory can replace those in the file.
        if loses_checksums {
            fs::write(dir.path().join(checksum_file::NAME), []).unwrap();
            env.restore_checksum_file().unwrap();
        }
        drop(env);
        let files = StoredFiles::read(dir.path(), Verification::AllPages).unwrap();
        assert_has(&Environment::open(dir.path(), files, 64 << 20).unwrap(), &rows);
    }
}

/// LMDB would do each of these without an error if it read a damaged page.
#[test]
fn a_commit_that_differs_from_its_changes_is_not_sealed() {
    let put = |number, byte| (key(number), Some(vec![byte]));
    let wanted = Changes::from([put(1, 1), (key(200), None)]);
    for made in [
        Changes::from([put(1, 1)]),
        Changes::from([(key(200), None)]),
        Changes::from([put(1, 2), (key(200), None)]),
        Changes::from([put(1, 1), put(3, 1), (key(200), None)]),
        Changes::from([put(1, 1), put(298, 1), (key(200), None)]),
        Changes::from([put(1, 1), (key(100), None), (key(200), None)]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (env, rows) = filled(dir.path());
        commit_unsealed(&env, &made);
        let sealed = env.seal(&mut lock(&env.writer), &row_changes(&wanted));
        assert!(matches!(sealed, Err(WriteError::Damaged(_))), "{sealed:?}");
        assert!(
            commit(&env, &wanted).is_err(),
            "the sealed meta page would be overwritten"
        );
        assert_has(&env, &rows);
    }
}

/// Each flip leaves the page well formed, and changes no row of a keyspace.
#[test]
fn a_wrong_tree_record_or_transaction_id_is_not_sealed() {
    // A node has the length of its key, the key, and the value.
    let record = |offset: usize| (TreeId::Main, b"\x05\0items".to_vec(), 7 + offset);
    let freed_by = |id: u64| {
        (
            TreeId::FreeList,
            [&[8, 0], &id.to_le_bytes()[..]].concat(),
            2,
        )
    };
    let [flags, leaves, rows] = [4, 16, 32].map(record);

    for (tree, node, offset) in [flags, leaves, rows, freed_by(3), freed_by(6)] {
        let dir = tempfile::tempdir().unwrap();
        let (env, _) = filled(dir.path());
        let changes = |byte| Changes::from([(key(1), Some(vec![byte]))]);
        commit(&env, &changes(3)).unwrap();
        let reader = env.sealed();
        assert_eq!(reader.header.meta.transaction(), 3);
        commit(&env, &changes(4)).unwrap();
        commit(&env, &changes(5)).unwrap();
        commit_unsealed(&env, &changes(6));

        let meta = read_meta(&env.data, PAGE_BYTES, 0).unwrap().unwrap();
        let root = match tree {
            TreeId::Main => meta.main_tree().root,
            _ => meta.free_list().root,
        };
        let at = root.unwrap().page * PAGE_BYTES as u64;
        let mut page = [0; PAGE_BYTES];
        env.data.read_exact_at(&mut page, at).unwrap();
        let found = page.windows(node.len()).rposition(|bytes| bytes == node);
        page[found.unwrap() + offset] ^= 2;
        env.data.write_all_at(&page, at).unwrap();

        let sealed = env.seal(&mut lock(&env.writer), &row_changes(&changes(6)));
        assert!(
            matches!(sealed, Err(WriteError::Damaged(_))),
            "{node:?} {offset}: {sealed:?}"
        );
    }
}
