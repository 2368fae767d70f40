//! Lists a bucket's partitions from several nodes, so that a read quorum of every shard takes part.
//!
//! Replicas with the same digest for a partition store the same live values, and so have the same
//! counters. If the digests differ, the partition is recounted from the merged items
//! (`page/outline.rs`). A replica omits a partition that has no values. If all replicas omit a
//! partition, their merged state has no values either.

use crate::page::ResultLimit;
use crate::page::key_order::{accept_if_in_order, is_page_of_range};
use crate::page::merge::order;
use crate::page::partitions::{CountedPartition, PartitionsPage};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use troupe_base::ids::{BucketId, NodeId, PartitionHash, PartitionKey, ShardIndex};
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

/// The read sets (the replicas that serve reads) of all shards. Shards with the same replicas share
/// one set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadSets {
    /// The distinct sets of replicas, each with its read quorum.
    pub sets: Vec<(Vec<NodeId>, usize)>,
    pub by_shard: Vec<u16>,
}

impl ReadSets {
    fn of(&self, shard: ShardIndex) -> &(Vec<NodeId>, usize) {
        &self.sets[usize::from(self.by_shard[shard.index()])]
    }
}

/// An action that [`IndexRead`] asks its caller to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IndexStep {
    /// Request a page of partitions in the given range from each of these nodes. Then call
    /// [`IndexRead::page`] or [`IndexRead::failed`] for each node.
    Ask(Vec<(NodeId, KeyRange)>),
    /// Recount this partition from the merged items of these replicas, and then call
    /// [`IndexRead::counted`].
    Count(String, Vec<NodeId>),
    /// Return a partition to the client, with its digest if the replicas agree on it.
    Emit(String, PartitionCounters, Option<u64>),
    /// The end of the listing. If the limit ended the listing, contains the first key that was not
    /// returned.
    End(Option<String>),
    /// Fail the listing, because too few replicas of some shard responded.
    Unavailable,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexRead {
    bucket: BucketId,
    sets: ReadSets,
    /// The nodes that are read and have not failed.
    sources: BTreeMap<NodeId, Source>,
    /// The unused nodes that can replace a failed node, nearest first.
    spare: VecDeque<NodeId>,
    /// The part of the range that has not been emitted.
    rest: KeyRange,
    limit: ResultLimit,
    /// A partition that was recounted and not yet emitted.
    counted: Option<(String, PartitionCounters)>,
}

/// One node's buffered rows and cursor.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Source {
    rows: VecDeque<CountedPartition>,
    /// The range that has not been read from this node yet. `None` once the node has no more
    /// partitions.
    rest: Option<KeyRange>,
    voteless: BTreeSet<ShardIndex>,
}

impl IndexRead {
    /// Creates a listing of at most `limit` partitions in `range`. `nodes` are the reachable nodes,
    /// nearest first.
    pub fn new(
        bucket: BucketId,
        sets: ReadSets,
        nodes: Vec<NodeId>,
        range: KeyRange,
        limit: Option<u64>,
    ) -> IndexRead {
        let sources = BTreeMap::new();
        let spare = nodes.into();
        IndexRead {
            bucket,
            sets,
            sources,
            spare,
            rest: range,
            limit: ResultLimit(limit),
            counted: None,
        }
    }

    /// Switches the listing to the replicas of another layout version, and discards the buffered
    /// rows.
    pub fn move_to(&mut self, sets: ReadSets, nodes: Vec<NodeId>) {
        self.sets = sets;
        self.sources = BTreeMap::new();
        self.spare = nodes.into();
    }

    /// Returns the next action for the caller. A partition is emitted only after every queried node
    /// has returned its next partition or reached the end of the range.
    pub fn proceed(&mut self) -> IndexStep {
        // A loop, not recursion: any number of partitions may be skipped.
        loop {
            if let Some(next) = self.step() {
                return next;
            }
        }
    }

    /// Returns the action for the next partition, or `None` if that partition is skipped.
    fn step(&mut self) -> Option<IndexStep> {
        if let Some((key, counters)) = self.counted.take() {
            return self.emit(key, counters, None);
        }
        if !self.cover() {
            return Some(IndexStep::Unavailable);
        }

        // The next key is unknown while a source has run out of rows and may have more.
        let unknown = |source: &Source| {
            if source.rows.is_empty() {
                source.rest.clone()
            } else {
                None
            }
        };
        let asks = self
            .sources
            .iter()
            .filter_map(|(node, source)| Some((*node, unknown(source)?)));
        let asks: Vec<_> = asks.collect();
        if !asks.is_empty() {
            debug_assert!(
                asks.iter().all(|(_, range)| !range.is_empty()),
                "a source without keys left has ended"
            );
            return Some(IndexStep::Ask(asks));
        }

        let is_descending = self.rest.descending;
        let heads = self
            .sources
            .values()
            .filter_map(|source| Some(source.rows.front()?.key.as_str()));
        let Some(key) = heads
            .min_by(|a, b| order(a, b, is_descending))
            .map(str::to_owned)
        else {
            return Some(IndexStep::End(None));
        };
        self.judge(key)
    }

    /// Buffers a node's page. If the page is not in order, or not within the range that the node
    /// was asked for, the node counts as [failed](Self::failed).
    pub fn page(&mut self, node: NodeId, page: PartitionsPage) {
        let Some(source) = self.sources.get_mut(&node) else {
            return;
        };
        let keys = page.rows.iter().map(|row| row.key.as_str());
        let is_in_order = |asked| is_page_of_range(asked, keys, page.upto.as_deref());
        if !accept_if_in_order(node, source.rest.as_ref().is_some_and(is_in_order)) {
            return self.failed(node);
        }

        source.rows.extend(page.rows);
        source.voteless = page.voteless;
        match (page.upto, &mut source.rest) {
            (Some(key), Some(rest)) => rest.pass(&key),
            (_, rest) => *rest = None,
        }
        source.rest = source.rest.take().filter(|rest| !rest.is_empty());
    }

    /// Records that `node` has failed. A spare node replaces it from the current key on.
    pub fn failed(&mut self, node: NodeId) {
        self.sources.remove(&node);
    }

    /// Records the result of an [`IndexStep::Count`]: the `counters` of the partition `key`,
    /// computed from the merged items.
    pub fn counted(&mut self, key: String, counters: PartitionCounters) {
        debug_assert!(
            self.counted.is_none(),
            "one partition is recounted at a time"
        );
        self.pass(&key);
        self.counted = Some((key, counters));
    }

    /// Returns the action for the partition `key`: emit it if its replicas agree on it, and recount
    /// it otherwise. Returns `None` if the partition is skipped.
    fn judge(&mut self, key: String) -> Option<IndexStep> {
        // Otherwise a row that has not been read yet would be mistaken for a missing row.
        debug_assert!(
            self.sources
                .values()
                .all(|source| !source.rows.is_empty() || source.rest.is_none()),
            "every source has returned its next partition or its end"
        );

        let Ok(partition) = PartitionKey::new(&key) else {
            self.pass(&key);
            return None;
        };

        let shard = PartitionHash::of(self.bucket, &partition).shard();
        let (replicas, quorum) = self.sets.of(shard);
        let voters: Vec<NodeId> = self.voters(replicas, shard).collect();
        if voters.len() < *quorum {
            return Some(IndexStep::Unavailable);
        }

        let rows: Vec<Option<&CountedPartition>> = voters
            .iter()
            .map(|node| self.sources[node].rows.front().filter(|row| row.key == key))
            .collect();
        let first = rows.iter().copied().flatten().next().cloned();
        let Some(first) = first else {
            // Only former replicas of the shard list it.
            self.pass(&key);
            return None;
        };

        let agrees = |row: &Option<&CountedPartition>| row.is_some_and(|row| *row == first);
        if rows.iter().all(agrees) {
            self.pass(&key);
            self.emit(key, first.counters, Some(first.digest))
        } else {
            Some(IndexStep::Count(key, voters))
        }
    }

    fn emit(
        &mut self,
        key: String,
        counters: PartitionCounters,
        digest: Option<u64>,
    ) -> Option<IndexStep> {
        // Otherwise a spare node would list it again.
        debug_assert!(
            !self.rest.contains(&key),
            "an emitted partition has been passed"
        );

        if counters.entries == 0 {
            return None;
        }
        Some(if self.limit.admits() {
            IndexStep::Emit(key, counters, digest)
        } else {
            IndexStep::End(Some(key))
        })
    }

    fn pass(&mut self, key: &str) {
        for source in self.sources.values_mut() {
            if source.rows.front().is_some_and(|row| row.key == key) {
                source.rows.pop_front();
            }
        }
        self.rest.pass(key);
    }

    fn voters(&self, replicas: &[NodeId], shard: ShardIndex) -> impl Iterator<Item = NodeId> {
        let votes = move |node: &&NodeId| {
            self.sources
                .get(*node)
                .is_some_and(|source| !source.voteless.contains(&shard))
        };
        replicas.iter().filter(votes).copied()
    }

    /// Adds spare nodes until a quorum of each shard's replicas is read. Returns `false` if there
    /// are too few.
    fn cover(&mut self) -> bool {
        let voteless: BTreeSet<(NodeId, u16)> = self
            .sources
            .iter()
            .flat_map(|(node, source)| {
                source
                    .voteless
                    .iter()
                    .map(|shard| (*node, self.sets.by_shard[shard.index()]))
            })
            .collect();

        for at in 0..self.sets.sets.len() {
            // A node that does not serve reads for one shard of a set is not counted for any shard
            // of that set.
            let votes =
                |node: &NodeId| u16::try_from(at).is_ok_and(|at| !voteless.contains(&(*node, at)));
            loop {
                let (replicas, quorum) = &self.sets.sets[at];
                let is_source = |node: &&NodeId| self.sources.contains_key(*node) && votes(node);
                if replicas.iter().filter(is_source).count() >= *quorum {
                    break;
                }

                let Some(next) = self.spare.iter().position(|node| replicas.contains(node)) else {
                    return false;
                };
                let Some(node) = self.spare.remove(next) else {
                    return false;
                };
                let source = Source {
                    rows: VecDeque::new(),
                    rest: Some(self.rest.clone()).filter(|rest| !rest.is_empty()),
                    voteless: BTreeSet::new(),
                };
                self.sources.insert(node, source);
            }
        }
        true
    }
}
