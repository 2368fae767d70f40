//! A node's stores, one for each lane.

use super::journalled::NodeStore;
use std::sync::Arc;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::SHARD_COUNT;

/// One store per lane. Each holds a contiguous run of shards; the first also holds the control plane.
#[derive(Clone, Debug)]
pub struct StoreSet {
    first: Arc<NodeStore>,
    others: Vec<Arc<NodeStore>>,
}

impl StoreSet {
    /// The stores of lane 0 and of the lanes after it.
    pub(super) fn new(first: Arc<NodeStore>, others: Vec<Arc<NodeStore>>) -> StoreSet {
        StoreSet { first, others }
    }

    /// How many lanes there are.
    pub fn lanes(&self) -> usize {
        1 + self.others.len()
    }

    /// The lane that writes a shard.
    pub fn lane_of(&self, shard: ShardIndex) -> usize {
        lane_of(shard, self.lanes())
    }

    /// The store that holds a shard.
    pub fn store_of(&self, shard: ShardIndex) -> &Arc<NodeStore> {
        match self.lane_of(shard).checked_sub(1) {
            Some(other) => &self.others[other],
            None => &self.first,
        }
    }

    /// The store that holds the control plane.
    pub fn control(&self) -> &Arc<NodeStore> {
        &self.first
    }

    /// Every store, by lane.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<NodeStore>> {
        std::iter::once(&self.first).chain(&self.others)
    }
}

/// The lane of a shard. Each lane holds a contiguous run of shards, and so one range of the ring.
pub fn lane_of(shard: ShardIndex, lanes: usize) -> usize {
    shard.index() * lanes / SHARD_COUNT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_are_runs_of_shards_of_about_the_same_length() {
        for lanes in 1..=16 {
            let of: Vec<_> = ShardIndex::all().map(|shard| lane_of(shard, lanes)).collect();
            assert!(of.is_sorted());
            for lane in 0..lanes {
                let shards = of.iter().filter(|&&other| other == lane).count();
                assert!(shards.abs_diff(SHARD_COUNT / lanes) <= 1, "{shards} in lane {lane} of {lanes}");
            }
        }
    }
}
