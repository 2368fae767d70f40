use super::*;
use crate::journalled::JournalledStore;
use crate::range::KeyRange;
use crate::rows::{RowBounds, RowChange, RowIter};
use crate::tests::{BlankFile, MemorySnapshot, MemoryTree, store_over};
use crate::tree::{SpaceNeed, Tree};
use crate::{CommitError, Epoch, SequenceNumber, Snapshot, Store, Write};
use proptest::prelude::*;
use std::cell::Cell;
use std::ops::ControlFlow;
use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey, WriterId};
use troupe_base::limits::DELETED_RUN_ROWS_MIN;
use troupe_causality::{Context, Dot, Item, Value};

thread_local! {
    /// The searches for a range and the rows of ranges that this thread took from a tree.
    static TREE_WORK: Cell<TreeWork> = const { Cell::new(TreeWork { searches: 0, rows: 0 }) };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct TreeWork {
    searches: usize,
    rows: usize,
}

/// A tree or its view that counts its [`TreeWork`].
struct Counted<T>(T);

impl Tree for Counted<MemoryTree> {
    type View<'t> = Counted<MemorySnapshot>;

    fn view(&self) -> Result<Self::View<'_>, StoreError> {
        self.0.view().map(Counted)
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        self.0.apply(rows)
    }

    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        self.0.reserve_space(need)
    }

    fn epoch(&self) -> Epoch {
        self.0.epoch()
    }

    fn end_epoch(&self) {}
}

impl RowView for Counted<MemorySnapshot> {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        self.0.row(keyspace, key)
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        TREE_WORK.with(|work| {
            work.update(|work| TreeWork {
                searches: work.searches + 1,
                ..work
            });
        });
        let count = |_: &_| {
            TREE_WORK.with(|work| {
                work.update(|work| TreeWork {
                    rows: work.rows + 1,
                    ..work
                });
            });
        };
        Ok(Box::new(
            self.0.range(keyspace, bounds, descending)?.inspect(count),
        ))
    }
}

fn tree_work(action: impl FnOnce()) -> TreeWork {
    TREE_WORK.take();
    action();
    TREE_WORK.take()
}

fn name(number: usize) -> String {
    format!("{number:06}")
}

/// One partition of a store, and what it must hold.
struct Queue {
    store: JournalledStore<Counted<MemoryTree>, BlankFile>,
    partition: Partition,
    items: BTreeMap<String, Item<'static>>,
    time: u64,
}

impl Queue {
    fn new(rows_min: usize) -> Queue {
        let store = store_over(Counted(MemoryTree::default()));
        let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("queue").unwrap());
        Queue {
            store: store.with_deleted_run_rows_min(rows_min),
            partition,
            items: BTreeMap::new(),
            time: 0,
        }
    }

    fn commit(&mut self, changes: impl IntoIterator<Item = (usize, NewRow)>) {
        let writes: Vec<Write> = changes
            .into_iter()
            .map(|(number, row)| self.write(number, row))
            .collect();
        self.store.commit(&mut writes.iter()).unwrap();
    }

    fn set(&mut self, numbers: impl IntoIterator<Item = usize>, row: NewRow) {
        self.commit(numbers.into_iter().map(|number| (number, row)));
    }

    fn write(&mut self, number: usize, row: NewRow) -> Write {
        self.time += 1;
        let old = self.items.remove(&name(number)).unwrap_or_default();
        let mut new = Item::empty();
        if row != NewRow::Removed {
            let value = if row == NewRow::Value {
                Value::Bytes(b"job".into())
            } else {
                Value::Tombstone
            };
            new.write(
                Dot {
                    writer: WriterId(1),
                    time: self.time,
                },
                &Context::empty(),
                value,
            );
            self.items.insert(name(number), new.clone());
        }
        let sort_key = SortKey::new(&name(number)).unwrap();
        Write::put_item(
            self.partition.clone(),
            sort_key,
            SequenceNumber(self.time),
            &old,
            &new,
        )
    }

    /// Opens the tree again with a new journal, so that only what it stores is left.
    fn restart(&mut self) {
        self.store.checkpoint().unwrap();
        let tree = MemoryTree(self.store.tree().0.view().unwrap().into());
        let view = tree.view().unwrap();
        let marks = view
            .range(
                Keyspace::Environment,
                (Bound::Unbounded, Bound::Unbounded),
                false,
            )
            .unwrap();
        let keys = marks.map(|row| row.unwrap().0);
        tree.apply(&mut keys.map(|key| RowChange {
            keyspace: Keyspace::Environment,
            key,
            value: None,
        }))
        .unwrap();
        self.store = store_over(Counted(tree));
    }

    /// The keys with a value that a skipping scan finds, and how many rows it visits.
    fn list(&self, range: &KeyRange) -> (Vec<String>, usize) {
        let snapshot = self.store.snapshot().unwrap();
        let mut values = Vec::new();
        let mut rows = 0;
        let scanned =
            snapshot.scan_items_skipping_runs(self.partition.hash, range, &mut |key, stored| {
                rows += 1;
                values.extend((!stored.item.is_tombstone()).then(|| key.to_owned()));
                ControlFlow::Continue(())
            });
        scanned.unwrap();
        (values, rows)
    }

    fn values(&self, range: &KeyRange) -> Vec<String> {
        let values = self
            .items
            .iter()
            .filter(|(key, item)| range.contains(key) && !item.is_tombstone());
        let keys = values.map(|(key, _)| key.clone());
        if range.descending {
            keys.rev().collect()
        } else {
            keys.collect()
        }
    }

    fn stored_runs(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let snapshot = self.store.snapshot().unwrap();
        let rows = snapshot
            .range(
                Keyspace::DeletedRuns,
                (Bound::Unbounded, Bound::Unbounded),
                false,
            )
            .unwrap();
        let runs = rows
            .map(Result::unwrap)
            .filter_map(|(key, row)| decode(key, row));
        runs.map(|run| (run.low.to_vec(), run.high.to_vec()))
            .collect()
    }

    /// Every stretch between two values that has at least `rows_min` tombstones.
    fn long_stretches(&self, rows_min: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut stretches = Vec::new();
        let mut low = PARTITION_START;
        let mut tombstones = 0;
        let rows = self
            .items
            .iter()
            .map(|(key, item)| (key.as_bytes(), item.is_tombstone()));
        for (key, is_tombstone) in rows.chain([(PARTITION_END, false)]) {
            if is_tombstone {
                tombstones += 1;
            } else {
                stretches.extend((tombstones >= rows_min).then(|| (low.to_vec(), key.to_vec())));
                low = key;
                tombstones = 0;
            }
        }
        stretches
    }

    /// Removes the row of the run that begins after `sort_key`, if there is one.
    fn remove_run(&self, sort_key: &str) {
        self.store.checkpoint().unwrap();
        let key = &key(self.partition.hash, sort_key.as_bytes());
        self.store
            .tree()
            .apply(
                &mut [RowChange {
                    keyspace: Keyspace::DeletedRuns,
                    key,
                    value: None,
                }]
                .into_iter(),
            )
            .unwrap();
    }
}

const KEYS: usize = 24;

/// The changes of a commit, and the rows of the checkpoint step that follows it, if one does.
type Step = (Vec<(usize, NewRow)>, Option<usize>);

fn histories() -> impl Strategy<Value = Vec<Step>> {
    let row = prop_oneof![2 => Just(NewRow::Value), 6 => Just(NewRow::Tombstone), 1 => Just(NewRow::Removed)];
    let commit = prop::collection::vec((0..KEYS, row), 1..8);
    prop::collection::vec((commit, prop::option::weighted(0.4, 1..16_usize)), 1..30)
}

fn ranges() -> impl Strategy<Value = KeyRange> {
    let key = || (0..KEYS).prop_map(|number| name(number).into_bytes());
    let bound = || {
        prop_oneof![
            Just(Bound::Unbounded),
            key().prop_map(Bound::Included),
            key().prop_map(Bound::Excluded)
        ]
    };
    (bound(), bound(), any::<bool>()).prop_map(|(low, high, descending)| KeyRange {
        low,
        high,
        descending,
    })
}

proptest! {
    #[test]
    fn the_runs_are_exactly_the_long_stretches_between_values(
        history in histories(), rows_min in 1..5_usize, range in ranges(),
    ) {
        let mut queue = Queue::new(rows_min);
        for (changes, checkpoint_rows) in history {
            queue.commit(changes);
            checkpoint_rows.map(|rows| queue.store.checkpoint_step(rows).unwrap());
            prop_assert_eq!(queue.stored_runs(), queue.long_stretches(rows_min));
            let (values, rows) = queue.list(&range);
            prop_assert!(rows <= values.len() + (values.len() + 1) * rows_min, "{rows} rows for {values:?}");
            prop_assert_eq!(values, queue.values(&range));
        }
    }

    #[test]
    fn a_missing_run_hides_no_value(
        history in histories(), rows_min in 1..4_usize, missing in prop::collection::vec(0..KEYS, 30),
    ) {
        let mut queue = Queue::new(rows_min);
        for ((changes, _), number) in history.into_iter().zip(missing) {
            queue.commit(changes);
            queue.remove_run(&name(number));
            for descending in [false, true] {
                let range = KeyRange { descending, ..KeyRange::all() };
                prop_assert_eq!(queue.list(&range).0, queue.values(&range));
            }
        }
    }
}

#[test]
fn a_listing_visits_a_fixed_number_of_rows_of_a_run_in_whatever_order_it_was_deleted() {
    const COUNT: usize = 3_000;
    let orders: [fn(usize) -> usize; 3] = [|at| at, |at| COUNT - 1 - at, |at| at * 1_237 % COUNT];
    for order in orders {
        let mut queue = Queue::new(DELETED_RUN_ROWS_MIN);
        queue.set(0..=COUNT, NewRow::Value);
        for batch in 0..COUNT / 100 {
            queue.set(
                (batch * 100..(batch + 1) * 100).map(order),
                NewRow::Tombstone,
            );
        }
        let check = |queue: &Queue| {
            let middle = || Bound::Included(name(COUNT / 2).into_bytes());
            for descending in [false, true] {
                let all = KeyRange {
                    descending,
                    ..KeyRange::all()
                };
                let upper = KeyRange {
                    low: middle(),
                    ..all.clone()
                };
                assert_eq!(
                    queue.list(&all),
                    (vec![name(COUNT)], DELETED_RUN_ROWS_MIN + 1)
                );
                assert_eq!(
                    queue.list(&upper),
                    (vec![name(COUNT)], DELETED_RUN_ROWS_MIN + 1)
                );
                assert_eq!(
                    queue.list(&KeyRange {
                        high: middle(),
                        ..all
                    }),
                    (vec![], DELETED_RUN_ROWS_MIN)
                );
            }
        };
        check(&queue);
        queue.restart();
        check(&queue);
    }
}

#[test]
fn a_run_in_the_memtable_is_found_without_passing_the_runs_that_it_absorbed() {
    let mut queue = Queue::new(2);
    let is_separator = |number: &usize| number.is_multiple_of(3);
    queue.commit((0..300).map(|at| {
        (
            at,
            if is_separator(&at) {
                NewRow::Value
            } else {
                NewRow::Tombstone
            },
        )
    }));
    queue.store.checkpoint().unwrap();
    assert_eq!(queue.stored_runs().len(), 100);
    queue.set((0..300).filter(is_separator), NewRow::Tombstone);
    assert!(
        queue.store.journal_stats().lag_groups > 0,
        "the removals of the runs are in the memtable"
    );
    let descending = KeyRange {
        descending: true,
        ..KeyRange::all()
    };
    let work = tree_work(|| assert_eq!(queue.list(&descending), (vec![], 2)));
    assert_eq!(
        work,
        TreeWork {
            searches: 3,
            rows: 3
        }
    );
    let work = tree_work(|| queue.set([300], NewRow::Tombstone));
    assert!(work.rows <= 5, "{work:?}");
}

#[test]
fn a_commit_searches_nothing_in_a_partition_with_few_tombstones() {
    let mut queue = Queue::new(DELETED_RUN_ROWS_MIN);
    let work = tree_work(|| {
        queue.set(0..100, NewRow::Value);
        queue.set(1..DELETED_RUN_ROWS_MIN, NewRow::Tombstone);
        queue.set(100..200, NewRow::Value);
    });
    assert_eq!(work, TreeWork::default());
}

#[test]
fn the_work_of_a_commit_does_not_grow_with_the_run_that_it_changes() {
    let work = |count: usize| {
        let mut queue = Queue::new(DELETED_RUN_ROWS_MIN);
        queue.set(0..count, NewRow::Tombstone);
        let changes = [
            (count, NewRow::Value),
            (count, NewRow::Tombstone),
            (count / 2, NewRow::Value),
            (count / 2, NewRow::Tombstone),
            (0, NewRow::Removed),
        ];
        changes.map(|change| {
            queue.store.checkpoint().unwrap();
            tree_work(|| queue.commit([change]))
        })
    };
    let short = work(200);
    assert_eq!(work(2_000), short);
    assert!(
        short
            .iter()
            .all(|work| work.rows <= 2 * DELETED_RUN_ROWS_MIN + 8),
        "{short:?}"
    );
}

#[test]
fn a_commit_records_a_lost_run_again_in_bounded_steps() {
    let mut queue = Queue::new(DELETED_RUN_ROWS_MIN);
    let count = 2 * DELETED_RUN_SEARCH_ROWS_MAX;
    queue.set(0..count, NewRow::Tombstone);
    queue.remove_run("");
    assert_eq!(queue.list(&KeyRange::all()), (vec![], count));
    let work = tree_work(|| queue.set([count], NewRow::Tombstone));
    assert_eq!(work.rows, DELETED_RUN_SEARCH_ROWS_MAX + 1);
    queue.set([count + 1], NewRow::Tombstone);
    assert_eq!(queue.list(&KeyRange::all()), (vec![], DELETED_RUN_ROWS_MIN));
}
