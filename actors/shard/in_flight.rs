//! Tracks a shard's batches from their submission until their last response.
//!
//! A value is *in flight* if anti-entropy cannot see it yet, although some replica will store it.
//! Either it is waiting for the local commit, or it was sent to other replicas in a batch that the
//! local committer then rejected. [`super::ShardClock`] does not close a writer id that has values
//! in flight.

use super::{BatchId, Fence, RequestId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use troupe_base::ids::{ItemKey, NodeId, ShardIndex, WriterId};
use troupe_base::limits::PEER_TICKS_MAX;
use troupe_causality::Dot;
use troupe_control::layout::{Layout, ReplicaSet};

/// Frees the tree node that an empty `BTreeMap` keeps allocated.
///
/// This improves cache locality. By the shard's next time slice the old node would have left the
/// CPU cache, whereas a new allocation reuses memory that another shard has just freed.
pub(super) fn free_if_empty<K, V>(map: &mut BTreeMap<K, V>) {
    if map.is_empty() {
        map.clear();
    }
}

/// The state that a shard keeps for one batch until the batch is committed and its requests have
/// their responses. It is filled in during staging.
#[derive(Clone, Debug)]
pub(super) struct InFlightBatch {
    /// The request that is waiting for this batch's quorum. `None` once the response has been sent,
    /// or if the batch has no request.
    pub(super) request: Option<RequestId>,
    /// Requests that changed nothing themselves, but whose responses must wait for this batch's
    /// local commit. If the commit fails, these requests fail too.
    pub(super) waiting: Vec<RequestId>,
    pub(super) fence: Fence,
    /// The dot or sequence number of each change with the key of its item, in ascending order of
    /// time. Emptied when the batch commits locally.
    pub(super) dots: Vec<(Dot, ItemKey)>,
    /// The writer ids of the values that the batch adds. Empty after the local commit.
    pub(super) writers: BTreeSet<WriterId>,
    /// The items that the batch leaves without any value or tombstone, so that a range poll has
    /// nothing to return for them.
    pub(super) emptied: BTreeSet<ItemKey>,
    /// The memory in bytes that the batch's new item states use. Zero after the local commit.
    pub(super) bytes: usize,
    pub(super) quorum: Quorum,
    /// The number of timer ticks for which the batch has been waiting for peers.
    ticks: u32,
}

impl InFlightBatch {
    /// Creates a batch that contains no changes yet.
    pub(super) fn new(request: Option<RequestId>, fence: Fence, quorum: Quorum) -> InFlightBatch {
        InFlightBatch {
            request,
            waiting: Vec::new(),
            fence,
            dots: Vec::new(),
            writers: BTreeSet::new(),
            emptied: BTreeSet::new(),
            bytes: 0,
            quorum,
            ticks: 0,
        }
    }

    /// Whether other replicas may have received dots of `writer` with this batch.
    pub(super) fn has_sent_dots_of(&self, writer: WriterId) -> bool {
        self.quorum.has_peers() && self.dots.iter().any(|(dot, _)| dot.writer == writer)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct InFlightBatches {
    /// The batches in ascending order of id. They are added at the back, and usually removed from
    /// the front.
    batches: VecDeque<(BatchId, InFlightBatch)>,
    /// The sum of `InFlightBatch::bytes` over all batches.
    bytes: usize,
    /// The number of batches that are committed locally and are waiting for other replicas.
    stored: usize,
    /// The batches that the local committer has rejected but that peers may still store. Each entry
    /// has the writer ids of the batch's values, and the peers that have not responded yet.
    orphans: BTreeMap<BatchId, (BTreeSet<WriterId>, BTreeSet<NodeId>)>,
    /// The writer ids that have values in flight in `batches` or `orphans`, with reference counts.
    in_progress: WriterCounts,
}

impl InFlightBatches {
    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    /// Returns the memory in bytes that the item states of all uncommitted batches use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the writer ids that have values in flight, in ascending order.
    pub(super) fn writers(&self) -> impl Iterator<Item = WriterId> {
        self.in_progress.0.keys().copied()
    }

    /// The batches that are not committed locally yet.
    pub(super) fn unstored(&self) -> impl Iterator<Item = &InFlightBatch> {
        self.batches
            .iter()
            .map(|(_, batch)| batch)
            .filter(|batch| !batch.quorum.is_own_durable())
    }

    /// The newest batch that is not committed locally yet.
    pub(super) fn newest_unstored(&self) -> Option<BatchId> {
        self.batches
            .iter()
            .rfind(|(_, batch)| !batch.quorum.is_own_durable())
            .map(|(id, _)| *id)
    }

    /// Whether the batch is in flight, and not committed locally yet.
    pub(super) fn is_unstored(&self, id: BatchId) -> bool {
        self.index_of(id)
            .is_some_and(|index| !self.batches[index].1.quorum.is_own_durable())
    }

    /// Returns whether a response from another replica could have an effect now: whether a locally
    /// committed batch or a locally rejected batch is waiting for peers. Before the local result is
    /// known, a response is only recorded.
    pub(super) fn await_answers(&self) -> bool {
        self.stored > 0 || !self.orphans.is_empty()
    }

    pub(super) fn await_peers(&self) -> bool {
        self.batches
            .iter()
            .any(|(_, batch)| batch.quorum.awaits_peers())
    }

    pub(super) fn get_mut(&mut self, id: BatchId) -> Option<&mut InFlightBatch> {
        let index = self.index_of(id)?;
        Some(&mut self.batches[index].1)
    }

    pub(super) fn begin(&mut self, id: BatchId, batch: InFlightBatch) {
        self.bytes += batch.bytes;
        self.in_progress.add(&batch.writers);
        assert!(
            self.batches.back().is_none_or(|(last, _)| *last < id),
            "batches ascend"
        );
        debug_assert!(
            self.batches
                .back()
                .is_none_or(|(_, last)| last.fence <= batch.fence),
            "a fence is never lowered"
        );
        self.batches.push_back((id, batch));
    }

    /// Records that a batch has committed locally, and returns the batch. Returns `None` if `id` is
    /// not in flight.
    pub(super) fn stored(&mut self, id: BatchId) -> Option<&mut InFlightBatch> {
        let index = self.index_of(id)?;
        let batch = &mut self.batches[index].1;
        assert!(!batch.quorum.is_own_durable(), "a batch commits once");
        batch.quorum.set_own_durable();
        self.stored += 1;
        self.bytes -= std::mem::take(&mut batch.bytes);
        self.in_progress.remove(&std::mem::take(&mut batch.writers));
        Some(batch)
    }

    /// Removes and returns a batch that the local committer has rejected. Its writer ids still
    /// count as in flight while peers may store this batch, or a later batch that builds on it.
    pub(super) fn refused(&mut self, id: BatchId) -> Option<InFlightBatch> {
        let batch = self.end(id)?;
        assert!(
            !batch.quorum.is_own_durable(),
            "a committed batch is never refused"
        );

        // Later batches send whole states, which may include this batch's values.
        let first = self.batches.partition_point(|(other, _)| *other < id);
        for (_, later) in self.batches.range_mut(first..) {
            let builds_on_it = later.fence == batch.fence;
            if builds_on_it && later.quorum.has_peers() {
                self.in_progress.remove(&later.writers);
                later.writers.extend(&batch.writers);
                self.in_progress.add(&later.writers);
            }
        }

        if batch.quorum.awaits_peers() {
            self.in_progress.add(&batch.writers);
            self.orphans.insert(
                id,
                (batch.writers.clone(), batch.quorum.awaited().collect()),
            );
        }
        Some(batch)
    }

    pub(super) fn peer_answered(&mut self, id: BatchId, peer: NodeId, durable: bool) {
        if let Some(batch) = self.get_mut(id) {
            batch.quorum.peer_answered(peer, durable);
        } else if let Some((writers, peers)) = self.orphans.get_mut(&id) {
            peers.remove(&peer);
            if peers.is_empty() {
                self.in_progress.remove(writers);
                self.orphans.remove(&id);
            }
        }
    }

    /// Invalidates the acknowledgements of `peer` in all batches, because the peer has lost data.
    /// Returns the ids of all batches, so that the caller can check their quorums again.
    pub(super) fn peer_lost_data(&mut self, peer: NodeId) -> Vec<BatchId> {
        self.batches
            .iter_mut()
            .for_each(|(_, batch)| batch.quorum.peer_lost_data(peer));
        self.batches.iter().map(|(id, _)| *id).collect()
    }

    /// Counts one timer tick for each batch that is waiting for peers. Returns the batches that
    /// have reached `PEER_TICKS_MAX`, after marking their pending peers as failed.
    pub(super) fn tick(&mut self) -> Vec<BatchId> {
        let mut timed_out = Vec::new();
        for (id, batch) in self
            .batches
            .iter_mut()
            .filter(|(_, batch)| batch.quorum.awaits_peers())
        {
            batch.ticks += 1;
            if batch.ticks >= PEER_TICKS_MAX {
                batch.quorum.time_out();
                timed_out.push(*id);
            }
        }
        timed_out
    }

    pub(super) fn end(&mut self, id: BatchId) -> Option<InFlightBatch> {
        let (_, batch) = self.batches.remove(self.index_of(id)?)?;
        // Free the empty buffer for better cache locality. See `free_if_empty`.
        if self.batches.is_empty() {
            self.batches = VecDeque::new();
        }

        self.stored -= usize::from(batch.quorum.is_own_durable());
        self.bytes -= batch.bytes;
        self.in_progress.remove(&batch.writers);
        debug_assert!(
            self.len() > 0 || (self.bytes == 0 && self.stored == 0),
            "the sums cover the batches"
        );
        debug_assert!(
            !batch.quorum.is_own_durable() || (batch.request.is_none() && batch.waiting.is_empty()),
            "a committed batch ends after its last answer"
        );
        Some(batch)
    }

    pub(super) fn assert_invariants(&self) {
        debug_assert!(
            self.stored <= self.len(),
            "only batches in flight count as stored"
        );
        debug_assert!(
            self.stored < self.len() || self.bytes == 0,
            "only uncommitted batches take memory"
        );
        // A writer id that counted as in flight forever could never be closed.
        debug_assert!(
            self.len() > 0 || !self.orphans.is_empty() || self.in_progress.0.is_empty(),
            "values are in flight only in a batch"
        );
    }

    fn index_of(&self, id: BatchId) -> Option<usize> {
        self.batches
            .binary_search_by_key(&id, |(other, _)| *other)
            .ok()
    }
}

/// For each writer id, the number of in-flight batches that contain values with that writer id.
#[derive(Clone, Debug, Default)]
struct WriterCounts(BTreeMap<WriterId, usize>);

impl WriterCounts {
    fn add(&mut self, writers: &BTreeSet<WriterId>) {
        writers
            .iter()
            .for_each(|writer| *self.0.entry(*writer).or_default() += 1);
    }

    fn remove(&mut self, writers: &BTreeSet<WriterId>) {
        for writer in writers {
            debug_assert!(
                self.0.contains_key(writer),
                "each writer id in flight is counted"
            );
            if let Some(batches) = self.0.get_mut(writer) {
                *batches -= 1;
                if *batches == 0 {
                    self.0.remove(writer);
                }
            }
        }
        free_if_empty(&mut self.0);
    }
}

/// Tracks the acknowledgements of one batch: which replicas have stored it, and which are still
/// pending.
#[derive(Clone, Debug)]
pub(super) struct Quorum {
    node: NodeId,
    shard: ShardIndex,
    /// The layout that defines the write quorums, or `None` if the local commit is enough.
    layout: Option<Layout>,
    is_own_durable: bool,
    /// Whether a majority is required even if the consistency mode has a smaller write quorum.
    needs_majority: bool,
    /// The shard's other replicas in all live layout versions, sorted by node id, each with the
    /// state of its acknowledgement.
    peers: Vec<(NodeId, PeerAck)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PeerAck {
    Pending,
    Durable,
    /// The peer did not store the batch, did not respond in time, or has lost data since.
    Failed,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum QuorumStatus {
    Pending,
    Reached,
    Unreachable,
}

impl Quorum {
    /// Creates the quorum state for a batch that `node` coordinates, with all replicas pending. If
    /// `layout` is `None`, only the local commit is required.
    pub(super) fn new(node: NodeId, shard: ShardIndex, layout: Option<Layout>) -> Quorum {
        let mut quorum = Quorum {
            node,
            shard,
            layout,
            is_own_durable: false,
            needs_majority: false,
            peers: Vec::new(),
        };

        let others = quorum
            .sets()
            .iter()
            .flat_map(|set| set.nodes.iter())
            .filter(|peer| **peer != node);
        quorum.peers = others.map(|peer| (*peer, PeerAck::Pending)).collect();
        quorum.peers.sort_unstable_by_key(|(peer, _)| *peer);
        quorum.peers.dedup();
        quorum
    }

    /// Makes the batch require a majority of each replica set, if that is more than the set's write
    /// quorum.
    pub(super) fn require_majority(&mut self) {
        self.needs_majority = true;
    }

    /// Returns whether the quorum is reached, still pending, or unreachable.
    ///
    /// The batch must be durable on a write quorum of each replica set. The local commit is always
    /// required, because the coordinating shard must remember the dot. It counts in each set that
    /// contains this node.
    pub(super) fn status(&self) -> QuorumStatus {
        let mut is_reached = self.is_own_durable;
        for set in self.sets() {
            let durable = set
                .nodes
                .iter()
                .filter(|node| self.ack(**node) == PeerAck::Durable)
                .count();
            let possible = set
                .nodes
                .iter()
                .filter(|node| self.ack(**node) != PeerAck::Failed)
                .count();
            let needed = if self.needs_majority {
                set.write_quorum.max(set.majority())
            } else {
                set.write_quorum
            };

            if possible < needed {
                return QuorumStatus::Unreachable;
            }
            is_reached &= durable >= needed;
        }

        if is_reached {
            QuorumStatus::Reached
        } else {
            QuorumStatus::Pending
        }
    }

    /// Whether the batch is sent to other replicas.
    pub(super) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(super) fn is_own_durable(&self) -> bool {
        self.is_own_durable
    }

    fn awaits_peers(&self) -> bool {
        self.awaited().next().is_some()
    }

    /// Returns the peers that have neither responded nor failed yet.
    pub(super) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.peers
            .iter()
            .filter(|(_, ack)| *ack == PeerAck::Pending)
            .map(|(peer, _)| *peer)
    }

    fn set_own_durable(&mut self) {
        self.is_own_durable = true;
    }

    pub(super) fn peer_answered(&mut self, peer: NodeId, durable: bool) {
        if let Some((_, ack @ PeerAck::Pending)) =
            self.peers.iter_mut().find(|(node, _)| *node == peer)
        {
            *ack = if durable {
                PeerAck::Durable
            } else {
                PeerAck::Failed
            };
        }
    }

    /// Marks `peer` as failed, because its acknowledgement came from a disk whose data may be lost.
    /// A later acknowledgement from that peer is ignored too.
    pub(super) fn peer_lost_data(&mut self, peer: NodeId) {
        if let Some((_, ack)) = self.peers.iter_mut().find(|(node, _)| *node == peer) {
            *ack = PeerAck::Failed;
        }
    }

    /// Counts the peers that have not answered as failed.
    fn time_out(&mut self) {
        let pending = self
            .peers
            .iter_mut()
            .filter(|(_, ack)| *ack == PeerAck::Pending);
        pending.for_each(|(_, ack)| *ack = PeerAck::Failed);
    }

    fn sets(&self) -> &[ReplicaSet] {
        self.layout
            .as_ref()
            .map_or(&[], |layout| layout.write_sets(self.shard))
    }

    fn ack(&self, node: NodeId) -> PeerAck {
        if node == self.node {
            return if self.is_own_durable {
                PeerAck::Durable
            } else {
                PeerAck::Pending
            };
        }
        self.peers
            .iter()
            .find(|(peer, _)| *peer == node)
            .map_or(PeerAck::Failed, |(_, ack)| *ack)
    }
}
