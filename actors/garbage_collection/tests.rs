//! Tests of the paged scans over a store that find tombstones, expired values and the rows of a
//! shard.

use crate::expiries::{DuePage, ExpiryPass};
use crate::removal::rows_of;
use crate::tombstones::{Sweep, TombstoneAges};
use std::collections::BTreeSet;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, Partition, PartitionKey, ShardIndex, SortKey, WriterId};
use troupe_base::limits::{
    ANTI_ENTROPY_REMOVED_ROWS, EXPIRY_STEP_BYTES, EXPIRY_STEP_ROWS, TOMBSTONE_STEP_ROWS,
};
use troupe_causality::{Context, Dot, Expiry, Item, Value};
use troupe_shard::{Moment, Register, ReplicaStatus, StoredShards, SyncState, View};
use troupe_store::{
    Epoch, SequenceNumber, ShardMeta, ShardState, Store, StoreError, StoreSnapshot, Write,
};
use troupe_test_fakes::store::{MemoryStore, memory_store};

const WRITER: WriterId = WriterId(1);

/// A store whose shards have taken in everything.
struct Shelf(MemoryStore);

impl StoredShards for Shelf {
    fn store(&self) -> &dyn Store {
        &self.0
    }

    fn view(&self, _: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        let clock = Context::of(Dot {
            writer: WRITER,
            time: 1,
        });
        Ok(View {
            snapshot: self.store().snapshot()?,
            clock,
            writer: WRITER,
            committed: 1,
        })
    }

    fn moment(&self, _: ShardIndex) -> Moment {
        Moment::default()
    }

    fn may_vote(&self, _: ShardIndex) -> bool {
        true
    }

    fn status(&self, _: ShardIndex) -> ReplicaStatus {
        SyncState::new(ShardState::Live).status()
    }

    fn in_progress(&self, _: ShardIndex) -> BTreeSet<WriterId> {
        BTreeSet::new()
    }

    fn register(&self, _: ShardIndex) -> Register {
        Register::default()
    }

    fn finished(&self, _: ShardIndex) -> u64 {
        0
    }
}

impl Shelf {
    /// Creates a store whose shard has announced that it collects tombstones up to sequence
    /// number 10.
    fn new() -> Shelf {
        let store = memory_store(Epoch(1));
        let meta = ShardMeta {
            collected_upto: SequenceNumber(10),
            ..ShardMeta::new(Epoch(1), vec![WRITER], 0)
        };
        Store::commit(
            &store,
            &mut [Write::PutShardMeta {
                shard: shard(),
                meta,
            }]
            .iter(),
        )
        .unwrap();
        Shelf(store)
    }

    /// Stores `count` items that changed at `sequence_number`, under keys that begin with it.
    fn add(&self, partition: &Partition, sequence_number: u64, count: usize, value: Value<'_>) {
        let mut item = Item::empty();
        item.write(
            Dot {
                writer: WRITER,
                time: 1,
            },
            &Context::empty(),
            value,
        );
        let put = |number| {
            let key = SortKey::new(&format!("{sequence_number:02}/{number:04}")).unwrap();
            Write::put_item(
                partition.clone(),
                key,
                SequenceNumber(sequence_number),
                &Item::empty(),
                &item,
            )
        };
        self.store()
            .commit(&mut (0..count).map(put).collect::<Vec<_>>().iter())
            .unwrap();
    }

    /// Runs a sweep up to sequence number 20. Returns, for each page, the number of rows to remove,
    /// the number of rows kept, and the next horizon.
    fn sweep(&self) -> Vec<(usize, u64, u64)> {
        let mut sweep = Sweep::new(self, shard(), SequenceNumber(20)).unwrap();
        let mut pages = Vec::new();
        while pages.len() < 9 {
            let page = sweep.next_page(self).unwrap();
            pages.push((page.rows.len(), page.kept, page.next.0));
            if page.is_last {
                break;
            }
        }
        pages
    }
}

fn live() -> Value<'static> {
    Value::Bytes(b"v"[..].into())
}

fn due(at_ms: u64, bytes: u64) -> Value<'static> {
    Value::Expiring(
        vec![0; bytes.try_into().unwrap()].into(),
        Expiry::at_ms(at_ms).unwrap(),
    )
}

fn of_user(name: &str) -> Partition {
    Partition::new(BucketId([7; 32]), PartitionKey::new(name).unwrap())
}

fn shard() -> ShardIndex {
    of_user("p0").shard()
}

/// Partitions of one shard, found by trying names.
fn partitions(count: usize) -> Vec<Partition> {
    let names = (0..).map(|number| of_user(&format!("p{number}")));
    names
        .filter(|partition| partition.shard() == shard())
        .take(count)
        .collect()
}

fn row_count(page: &DuePage) -> usize {
    page.rows.values().map(Vec::len).sum()
}

#[test]
fn a_sweep_removes_the_tombstones_that_were_announced_and_announces_the_next() {
    let shelf = Shelf::new();
    let mut partitions = partitions(3);
    partitions.sort_by_key(|partition| partition.hash);
    shelf.add(&partitions[0], 1, 1, live());
    assert_eq!(shelf.sweep(), [(0, 0, 0)]);
    shelf.add(
        &partitions[1],
        10,
        ANTI_ENTROPY_REMOVED_ROWS + 1,
        Value::Tombstone,
    );
    shelf.add(&partitions[2], 11, 1, Value::Tombstone);
    shelf.add(&partitions[2], 21, 2, Value::Tombstone);
    assert_eq!(
        shelf.sweep(),
        [(ANTI_ENTROPY_REMOVED_ROWS, 0, 0), (1, 2, 11)]
    );
}

#[test]
fn a_sequence_number_that_is_years_ahead_is_old_a_delay_after_it_was_seen() {
    let start = troupe_base::clock::monotonic_now();
    let at = |hours| start + std::time::Duration::from_hours(hours);
    let mut ages = TombstoneAges::default();
    let mut sweep = |hour: u64| {
        let upto = ages.old_upto(at(hour));
        ages.note(SequenceNumber(1000 + hour), at(hour + 24));
        upto.0
    };
    assert_eq!(
        [0, 23, 24, 47, 48].map(&mut sweep),
        [0, 0, 1000, 1000, 1024]
    );
}

#[test]
fn a_step_of_a_sweep_reads_a_bounded_number_of_rows_and_no_items_of_a_partition_without_tombstones()
{
    let shelf = Shelf::new();
    let mut partitions = partitions(4);
    partitions.sort_by_key(|partition| partition.hash);
    shelf.add(&partitions[0], 1, 5, live());
    // With the rows of the first three partitions, these are one step.
    shelf.add(
        &partitions[1],
        21,
        TOMBSTONE_STEP_ROWS - 3,
        Value::Tombstone,
    );
    shelf.add(&partitions[2], 1, 1, live());
    shelf.add(&partitions[3], 21, 1, Value::Tombstone);
    let step = TOMBSTONE_STEP_ROWS as u64;
    assert_eq!(shelf.sweep(), [(0, step - 3, 0), (0, 1, 0)]);
    shelf.add(&partitions[1], 22, 3, Value::Tombstone);
    assert_eq!(shelf.sweep(), [(0, step - 2, 0), (0, 3, 0)]);
}

#[test]
fn the_rows_of_a_shard_are_removed_in_batches_of_a_bounded_size() {
    let shelf = Shelf::new();
    let mut counts = Vec::new();
    for partition in partitions(3) {
        counts.push(rows_of(&shelf, shard()).unwrap().len());
        shelf.add(&partition, 1, 100, live());
    }
    counts.push(rows_of(&shelf, shard()).unwrap().len());
    assert_eq!(counts, [0, 100, 200, ANTI_ENTROPY_REMOVED_ROWS]);
    partitions(3)
        .iter()
        .for_each(|partition| shelf.add(partition, 2, ANTI_ENTROPY_REMOVED_ROWS, live()));
    assert_eq!(
        rows_of(&shelf, shard()).unwrap().len(),
        ANTI_ENTROPY_REMOVED_ROWS
    );
}

#[test]
fn a_pass_finds_the_due_values_in_pages_of_bounded_rows_and_bytes() {
    let shelf = Shelf::new();
    shelf.add(&of_user("p"), 1, EXPIRY_STEP_ROWS + 1, due(1_000, 1));
    shelf.add(&of_user("p"), 2, 5, due(9_000, EXPIRY_STEP_BYTES / 4));
    let snapshot = shelf.store().snapshot().unwrap();
    let mut pass = ExpiryPass::new(WallMs(5_000));
    let next = |pass: &mut ExpiryPass| {
        pass.next_page(&snapshot)
            .unwrap()
            .map(|page| (row_count(&page), page.is_full))
    };
    assert_eq!(
        [(); 3].map(|()| next(&mut pass)),
        [Some((EXPIRY_STEP_ROWS, true)), Some((1, false)), None]
    );
    pass.extend_to(WallMs(20_000));
    assert_eq!(
        [(); 3].map(|()| next(&mut pass)),
        [Some((4, true)), Some((1, false)), None]
    );
}

#[test]
fn the_due_values_of_other_users_overtake_those_that_fill_a_page() {
    let shelf = Shelf::new();
    shelf.add(&of_user("u/ann"), 1, 2, due(1_000, 1));
    shelf.add(&of_user("u/eve"), 1, EXPIRY_STEP_ROWS, due(3_000, 1));
    let page = ExpiryPass::new(WallMs(5_000))
        .next_out_of_order(&shelf.store().snapshot().unwrap())
        .unwrap()
        .unwrap();
    assert_eq!(row_count(&page), 2);
}
