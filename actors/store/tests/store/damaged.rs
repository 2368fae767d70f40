//! Rows that cannot be decoded, or that contradict other rows. Every read that depends on such a
//! row reports it and fails.

use std::cell::Cell;
use std::ops::Bound::Unbounded;
use std::ops::ControlFlow::Continue;
use troupe_store::idempotency::{self, IdempotencyRecords, IdempotencySpan, TransactionId};
use troupe_store::partition::StoredPartition;
use troupe_store::range::KeyRange;
use troupe_store::rows::{Keyspace, RowBounds, RowChange, RowIter, RowView};
use troupe_store::tree::Tree;
use troupe_store::{Epoch, ShardMeta, Snapshot, Store, StoreError, StoreSnapshot, Write};
use troupe_test_fakes::model::{Model, commit, key, partition};
use troupe_test_fakes::store::{MemoryStore, memory_store};

/// A snapshot that counts the reports of damage.
struct Watched<'s> {
    snapshot: StoreSnapshot<'s>,
    reports: Cell<usize>,
}

impl Watched<'_> {
    fn of(store: &MemoryStore) -> Watched<'_> {
        Watched {
            snapshot: Store::snapshot(store).unwrap(),
            reports: Cell::new(0),
        }
    }
}

impl RowView for Watched<'_> {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        self.snapshot.row(keyspace, key)
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        self.snapshot.range(keyspace, bounds, descending)
    }

    fn report_damage(&self, _: &StoreError) {
        self.reports.set(self.reports.get() + 1);
    }
}

fn id(time_ms: u64) -> TransactionId {
    TransactionId {
        time_ms,
        hash: [1; 16],
    }
}

/// A store in which partition "p" has a small and a large value, and "q" has a tombstone.
fn written() -> (MemoryStore, Model) {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    let shard = partition("p").shard();
    let added = IdempotencyRecords {
        recorded: vec![(id(9), b"outcome".to_vec().into())],
        ..IdempotencyRecords::default()
    };
    let writes = [
        model.put("p", "a", Some(b"value")),
        model.put("p", "b", Some(&[7; 5000])),
        model.put("q", "a", None),
        Write::PutShardMeta {
            shard,
            meta: ShardMeta::new(Epoch(1), Vec::new(), 1),
        },
        Write::PutRegister {
            shard,
            register: b"register".to_vec(),
            grows: false,
        },
        Write::IdempotencyRecords {
            shard,
            added,
            purged: vec![id(1)],
            grows: false,
        },
    ];
    commit(&store, &writes);
    store.checkpoint().unwrap();
    (store, model)
}

/// Replaces the content of every row of a keyspace. `None` removes the row.
fn spoil(store: &MemoryStore, keyspace: Keyspace, fault: Fault) {
    let view = store.tree().view().unwrap();
    for row in view.range(keyspace, (Unbounded, Unbounded), false).unwrap() {
        let (key, row) = row.unwrap();
        let change = RowChange {
            keyspace,
            key,
            value: fault(row),
        };
        store.tree().apply(&mut std::iter::once(change)).unwrap();
    }
}

type Fault = fn(&[u8]) -> Option<&[u8]>;
type Read = fn(&Watched<'_>) -> Result<(), StoreError>;

const DAMAGED: Fault = |row| row.get(1..);
const MISSING: Fault = |_| None;

#[test]
fn a_read_reports_a_damaged_row_and_fails() {
    let item: Read = |view| view.item(&key("p", "b")).map(drop);
    let items: Read = |view| {
        view.scan_items(partition("p").hash, &KeyRange::all(), &mut |_, _| {
            Continue(())
        })
    };
    let state: Read = |view| view.partition(partition("p").hash).map(drop);
    let name: Read = |view| view.partition_of_item(partition("p").hash).map(drop);
    let index: Read =
        |view| StoredPartition::page(view, partition("p").bucket, &KeyRange::all(), 9).map(drop);
    let meta: Read = |view| view.shard_meta(partition("p").shard()).map(drop);
    let register: Read = |view| view.register(partition("p").shard()).map(drop);
    let recorded: Read = |view| idempotency::lookup(view, partition("p").shard(), id(9)).map(drop);
    let forgotten: Read = |view| idempotency::lookup(view, partition("p").shard(), id(1)).map(drop);
    let page: Read = |view| {
        let all = IdempotencySpan {
            after: None,
            upto_ms: u64::MAX,
        };
        idempotency::page(view, partition("p").shard(), all, 9, 99).map(drop)
    };

    for (keyspace, fault, reads) in [
        (Keyspace::Items, DAMAGED, vec![item, items]),
        (Keyspace::Values, DAMAGED, vec![item, items]),
        (Keyspace::Values, MISSING, vec![item, items]),
        (Keyspace::Partitions, DAMAGED, vec![state, index]),
        (Keyspace::Partitions, MISSING, vec![state]),
        (Keyspace::Names, DAMAGED, vec![state, name, index]),
        (Keyspace::Names, MISSING, vec![name, index]),
        (Keyspace::Buckets, DAMAGED, vec![state, name]),
        (Keyspace::Buckets, MISSING, vec![state, name]),
        (Keyspace::Unlisted, DAMAGED, vec![index]),
        (Keyspace::Shards, DAMAGED, vec![meta, register]),
        (
            Keyspace::IdempotencyRecords,
            DAMAGED,
            vec![recorded, forgotten, page],
        ),
    ] {
        for (number, read) in reads.into_iter().enumerate() {
            let (store, _) = written();
            assert_eq!(read(&Watched::of(&store)), Ok(()));

            spoil(&store, keyspace, fault);
            let view = Watched::of(&store);
            let result = read(&view);
            assert!(
                matches!(result, Err(StoreError::Corrupt { .. })),
                "{keyspace:?}, read {number}: {result:?}"
            );
            assert_eq!(view.reports.get(), 1, "{keyspace:?}, read {number}");
        }
    }
}

#[test]
fn a_commit_that_depends_on_a_damaged_row_fails() {
    for (keyspace, fault) in [
        (Keyspace::Items, DAMAGED),
        (Keyspace::Partitions, DAMAGED),
        (Keyspace::Partitions, MISSING),
    ] {
        let (store, mut model) = written();
        spoil(&store, keyspace, fault);
        let deletion = [model.put("p", "b", None)];
        assert!(store.commit(&mut deletion.iter()).is_err(), "{keyspace:?}");
    }
}

/// Otherwise every salvage would cause another one.
#[test]
fn the_mark_of_a_salvaged_shard_is_not_reported_as_damage() {
    let (store, _) = written();
    spoil(&store, Keyspace::Shards, |_| Some(&[]));
    let view = Watched::of(&store);
    let meta = view.shard_meta(partition("p").shard());
    assert!(matches!(meta, Err(StoreError::Corrupt { .. })));
    assert_eq!(view.reports.get(), 0);
}
