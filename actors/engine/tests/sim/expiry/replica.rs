//! One node: its store, its shard, and what it knows of the time.

use super::clocks::Clocks;
use super::{Broken, COUNTED};
use crate::random::Random;
use std::collections::BTreeSet;
use std::sync::LazyLock;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::{ClockCore, ClockDoubt, ClusterTime, SavedTime};
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, SortKey};
use troupe_causality::Item;
use troupe_quorum::item_read::core::ReplicaItem;
use troupe_quorum::local_replica::index_page;
use troupe_quorum::page::{PageBudget, PageLimits};
use troupe_shard::{ShardCore, ShardLimits};
use troupe_store::lane::Fence;
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;
use troupe_store::{Epoch, Snapshot};
use troupe_test_kit::store::{MemoryStore, memory_store};

/// The partition of all items.
pub(super) static PARTITION: LazyLock<Partition> = LazyLock::new(|| {
    Partition::new(
        BucketId([1; 32]),
        PartitionKey::new("p").expect("a short key"),
    )
});

/// The number of items.
pub(super) const ITEMS: usize = 4;

pub(super) fn item_key(item: usize) -> ItemKey {
    ItemKey {
        partition: PARTITION.hash,
        sort_key: SortKey::new(&item.to_string()).expect("a short key"),
    }
}

pub(super) fn node_id(at: usize) -> NodeId {
    NodeId([at as u8; 32])
}

pub(super) struct Replica {
    pub(super) store: MemoryStore,
    pub(super) clocks: Clocks,
    /// The time that the node has saved last.
    pub(super) saved: SavedTime,
    pub(super) process: Process,
}

/// What a restart loses.
pub(super) struct Process {
    /// Tells the messages of this process from those of earlier ones.
    pub(super) epoch: Epoch,
    pub(super) shard: ShardCore,
    pub(super) time: ClockCore,
    /// The peers whose gossip has arrived.
    pub(super) heard: BTreeSet<usize>,
    /// Whether the wall clock was wrong or distrusted at the start.
    pub(super) started_wrong: bool,
    /// The lane refuses every batch with this fence.
    pub(super) refused: Option<Fence>,
}

impl Process {
    fn start(
        at: usize,
        nodes: usize,
        store: &MemoryStore,
        mut time: ClockCore,
        random: &mut Random,
    ) -> Process {
        let shard = PARTITION.shard();
        let epoch = Epoch(random.next());
        let meta = store
            .snapshot()
            .and_then(|view| view.shard_meta(shard))
            .expect("the store is intact");
        let limits = ShardLimits::default();
        let fence = Fence::first(1);
        let shard = ShardCore::open(
            shard,
            node_id(at),
            meta,
            epoch,
            limits,
            fence,
            random.seed(),
        );
        time.set_peers((0..nodes).filter(|peer| *peer != at).map(node_id));
        Process {
            epoch,
            shard,
            time,
            heard: BTreeSet::new(),
            started_wrong: false,
            refused: None,
        }
    }
}

impl Replica {
    pub(super) fn new(at: usize, nodes: usize, random: &mut Random) -> Replica {
        let store = memory_store(Epoch(1));
        let clocks = Clocks::right(random);
        let process = Process::start(at, nodes, &store, ClockCore::new(clocks.read(0)), random);
        let saved = process.time.to_save(clocks.read(0));
        Replica {
            store,
            saved,
            clocks,
            process,
        }
    }

    pub(super) fn restart(
        &mut self,
        at: usize,
        nodes: usize,
        elapsed_ms: u64,
        random: &mut Random,
    ) {
        let mut time = ClockCore::new(self.clocks.read(elapsed_ms));
        time.resume(self.clocks.read(elapsed_ms), self.saved);
        self.process = Process::start(at, nodes, &self.store, time, random);
        self.process.started_wrong =
            !self.clocks.is_right(elapsed_ms) || self.doubt(elapsed_ms).jump_ms.is_some();
    }

    /// Saves the time if that `is_due`, or the clock has jumped.
    pub(super) fn save(&mut self, elapsed_ms: u64, is_due: bool) {
        let time = self.process.time.to_save(self.clocks.read(elapsed_ms));
        if is_due || time.has_jumped_since(&self.saved) {
            self.saved = time;
        }
    }

    pub(super) fn time(&self, elapsed_ms: u64) -> ClusterTime {
        self.process
            .time
            .estimate()
            .at(self.clocks.read(elapsed_ms))
    }

    pub(super) fn doubt(&self, elapsed_ms: u64) -> ClockDoubt {
        self.process
            .time
            .estimate()
            .doubt(self.clocks.read(elapsed_ms))
    }

    pub(super) fn item(&self, item: usize) -> Item<'static> {
        let snapshot = self.store.snapshot().expect("the store is intact");
        snapshot
            .item(&item_key(item))
            .expect("the store is intact")
            .unwrap_or_default()
            .into_owned()
    }

    pub(super) fn state(&self, item: usize) -> ReplicaItem {
        ReplicaItem {
            item: self.item(item),
            clock: self.process.shard.clock().advertised(),
        }
    }

    /// Compares this replica's index at `now` with a count of its items.
    pub(super) fn check_index(&self, now: WallMs) -> Result<(), Broken> {
        let snapshot = self.store.snapshot().expect("the store is intact");
        let bucket = PARTITION.bucket;
        let budget = &mut PageBudget::new(PageLimits::default());
        let page = index_page(&snapshot, bucket, &KeyRange::all(), 2, budget)
            .expect("the store is intact");
        let page = page
            .expire(&snapshot, bucket, now, usize::MAX)
            .ok()
            .flatten()
            .expect("the store is intact");
        let listed = page
            .rows
            .first()
            .map(|(_, state)| state.counters)
            .unwrap_or_default();
        let count = |item| {
            let mut item = self.item(item);
            item.expire(now);
            PartitionCounters::of(&item)
        };
        let counted = (0..ITEMS)
            .map(count)
            .fold(PartitionCounters::default(), PartitionCounters::and);
        if listed == counted {
            Ok(())
        } else {
            Err((COUNTED, format!("{listed:?} instead of {counted:?}")))
        }
    }
}
