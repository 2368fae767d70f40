//! Checks the invariants of a node's store after each turn in which the node has committed, and
//! after a recovery.

use crate::clients::items::{PARTITIONS, keys_of};
use crate::clients::{locks, queue};
use crate::disk::DiskStore;
use crate::node::{Node, id_of};
use crate::oracle::{Key, numbers};
use crate::run::{Promise, Run};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{ItemKey, ShardIndex, SortKey};
use troupe_causality::{Context, Item};
use troupe_in_memory_cluster::partition;
use troupe_integrity::recount::PartitionRecount;
use troupe_store::partition::PartitionState;
use troupe_store::rows::RowView;
use troupe_store::segments::Segment;
use troupe_store::{Snapshot, Store};

pub(crate) const READABLE: &str = "a store in memory can be read";

/// A snapshot for an oracle. It also shows the rows that the node cannot read, because they are lost
/// only when the store is salvaged.
pub(crate) fn inspect(store: &DiskStore) -> impl RowView {
    store
        .tree()
        .ignoring_damage(|| store.snapshot())
        .expect(READABLE)
}

/// What one disk has held so far.
#[derive(Default)]
pub(crate) struct ReplicaHistory {
    /// The last commit that was checked.
    sequence: u64,
    partitions: BTreeMap<&'static str, PartitionHistory>,
    /// The state of the queue's partition when its jobs were last checked.
    jobs: PartitionState,
}

#[derive(Default)]
struct PartitionHistory {
    state: PartitionState,
    /// Each value that it has held, and whether it still does.
    values: BTreeMap<Key, BTreeMap<usize, bool>>,
}

impl ReplicaHistory {
    /// Forgets the shards that a salvage has marked. All other shards must still have their values.
    pub(crate) fn salvaged(&mut self, marked: &BTreeSet<ShardIndex>) {
        self.sequence = u64::MAX;
        self.partitions
            .retain(|name, _| !marked.contains(&partition(name).shard()));
    }

    pub(crate) fn check(&mut self, run: &Run, node: &Node) {
        let sequence = node.store.last_commit().sequence;
        let Some(engine) = node.engine.get().filter(|_| sequence != self.sequence) else {
            return;
        };
        self.sequence = sequence;

        let layout = engine.replicas.layout();
        run.oracles.control.borrow_mut().check_layout(run, &layout);

        // A touch and a lease store an existing value again, which each replica may copy from its
        // own rows.
        locks::check_stored(run, &node.store);
        let jobs = state(&node.store, queue::JOBS);
        if jobs != self.jobs {
            self.jobs = jobs;
            queue::check_stored(run, &node.store);
        }

        for name in PARTITIONS {
            // The invariants do not apply to a replica that is being filled or removed.
            let shard = partition(name).shard();
            let is_replica = layout.is_replica(id_of(node.machine), shard);
            if !(is_replica && engine.shards.status(shard).may_vote()) {
                self.partitions.remove(name);
                continue;
            }

            let history = self.partitions.entry(name).or_default();
            let state = state(&node.store, name);
            if state != history.state {
                history.state = state;
                recount(run, &node.store, name);
                let clock = engine.shards.clock(shard);
                for key in keys_of(name) {
                    history.check_item(run, key, stored(&node.store, key), &clock);
                }
            }
        }
    }
}

impl PartitionHistory {
    fn check_item(&mut self, run: &Run, key: Key, mut item: Item<'_>, clock: &Context) {
        let mut oracle = run.oracles.items.borrow_mut();
        item.fill(clock);
        oracle.check_state(run, key, &item);

        let values = numbers(&item);
        let history = self.values.entry(key).or_default();
        for (number, is_held) in history.iter_mut().filter(|(it, _)| !values.contains(it)) {
            if *is_held && oracle.is_owed(run, key, *number) {
                run.fail(
                    Promise::ValuesAreKept,
                    format_args!("{key:?}: {number} has left the disk"),
                );
            }
            *is_held = false;
        }
        for number in values {
            if history.insert(number, true) == Some(false) {
                run.fail(
                    Promise::DeadValuesStayDead,
                    format_args!("{key:?}: {number} is back on the disk"),
                );
            }
        }
    }
}

/// Compares a partition's counters and digest with its rows, and with the digest of its segment.
pub(crate) fn recount(run: &Run, store: &DiskStore, name: &str) {
    let hash = partition(name).hash;
    let snapshot = inspect(store);
    let mut recount = PartitionRecount::new(hash);
    while !recount.step(&snapshot, 1 << 20).expect(READABLE).is_done {}
    if let Some(report) = recount.finish().filter(|it| it.stored.state != it.counted) {
        run.fail(Promise::CountsAreExact, format_args!("{report:?}"));
    }

    // No two of the few partitions share a segment.
    let segment = Segment::of(hash);
    let digest = store.digests().segments(segment.shard)[usize::from(segment.index)];
    if digest != state(store, name).digest {
        run.fail(
            Promise::CountsAreExact,
            format_args!("the segment of {name} has another digest"),
        );
    }
}

/// The counters and the digest that one store keeps of a partition.
pub(crate) fn state(store: &DiskStore, name: &str) -> PartitionState {
    let snapshot = inspect(store);
    let stored = snapshot.partition(partition(name).hash).expect(READABLE);
    stored.map_or_default(|it| it.state)
}

/// What one store holds of an item.
pub(crate) fn stored(store: &DiskStore, (name, sort_key): (&str, &str)) -> Item<'static> {
    let key = ItemKey {
        partition: partition(name).hash,
        sort_key: SortKey::new(sort_key).expect("it is short"),
    };
    let snapshot = inspect(store);
    snapshot
        .item(&key)
        .expect(READABLE)
        .map_or_default(Item::into_owned)
}
