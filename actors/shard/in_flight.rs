//! The batches of a shard between their submission and their last answer.
//!
//! A value is *under way* if no comparison of replicas can see it yet, although some replica will
//! store it. Either it is on its way to this replica's disk, or it was sent to other replicas in a
//! batch that the local committer then refused. [`super::ShardClock`] does not close a writer id
//! that has values under way.

use super::{BatchId, Fence, RequestId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use troupe_base::ids::{ItemKey, NodeId, ShardIndex, WriterId};
use troupe_base::limits::PEER_TICKS_MAX;
use troupe_causality::Dot;
use troupe_control::layout::{Layout, ReplicaSet};

/// Frees the node that an empty map keeps. By the shard's next time slice that memory would be out
/// of the cache, whereas the allocator hands out what another shard has just freed.
pub(super) fn free_if_empty<K, V>(map: &mut BTreeMap<K, V>) {
    if map.is_empty() {
        map.clear();
    }
}

/// What the shard remembers of one batch. Staging fills it in.
#[derive(Clone, Debug)]
pub(super) struct InFlightBatch {
    /// The request to answer; `None` once it is answered.
    pub(super) request: Option<RequestId>,
    /// Requests that changed nothing themselves, and are answered after this batch's local commit.
    /// If the commit fails, so do they.
    pub(super) waiting: Vec<RequestId>,
    pub(super) fence: Fence,
    /// The changes, in the order of minting. The local commit takes them.
    pub(super) dots: Vec<(Dot, ItemKey)>,
    /// The writer ids whose values it adds; empty after the local commit.
    pub(super) writers: BTreeSet<WriterId>,
    /// The items of which it leaves nothing that a range poll could return.
    pub(super) emptied: BTreeSet<ItemKey>,
    /// The memory that its new states take; zero after the local commit.
    pub(super) bytes: usize,
    pub(super) quorum: Quorum,
    /// How long its peers have had to answer.
    ticks: u32,
}

impl InFlightBatch {
    /// A batch without changes.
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
    /// Ascending. Batches enter at the back and mostly leave from the front.
    batches: VecDeque<(BatchId, InFlightBatch)>,
    /// The sum of their `bytes`.
    bytes: usize,
    /// How many of them are committed locally and wait for other replicas.
    stored: usize,
    /// Batches that the local committer refused, with their writer ids and the peers that may still
    /// store them.
    orphans: BTreeMap<BatchId, (BTreeSet<WriterId>, BTreeSet<NodeId>)>,
    /// The writer ids of `batches` and `orphans`.
    in_progress: WriterCounts,
}

impl InFlightBatches {
    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    /// The memory that new states take until they are stored.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The writer ids with values under way, ascending.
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

    /// Whether an answer of another replica can have an effect now. Before a batch's local commit
    /// it cannot.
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

    /// Records the local commit of a batch.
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

    /// Removes a batch that the local committer refused. Peers may still store it, or a later batch
    /// that builds on it.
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

    /// Voids the peer's acknowledgements, and returns all batches.
    pub(super) fn peer_lost_data(&mut self, peer: NodeId) -> Vec<BatchId> {
        self.batches
            .iter_mut()
            .for_each(|(_, batch)| batch.quorum.peer_lost_data(peer));
        self.batches.iter().map(|(id, _)| *id).collect()
    }

    /// Counts one tick, and returns the batches whose peers have now timed out.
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
        // For the reason of `free_if_empty`.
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
        // A writer id that stayed under way could never be closed.
        debug_assert!(
            self.len() > 0 || !self.orphans.is_empty() || self.in_progress.0.is_empty(),
            "values are under way only in a batch"
        );
    }

    fn index_of(&self, id: BatchId) -> Option<usize> {
        self.batches
            .binary_search_by_key(&id, |(other, _)| *other)
            .ok()
    }
}

/// For each writer id, the number of batches that carry values of it.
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
                "each writer id under way is counted"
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

/// Tracks which replicas have stored one batch, and which still may.
#[derive(Clone, Debug)]
pub(super) struct Quorum {
    node: NodeId,
    shard: ShardIndex,
    /// `None` if this node's own commit is enough.
    layout: Option<Layout>,
    is_own_durable: bool,
    /// Whether a majority is needed even in a consistency mode that acknowledges fewer copies.
    needs_majority: bool,
    /// The other replicas of all live layout versions, ascending.
    peers: Vec<(NodeId, PeerAck)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PeerAck {
    Pending,
    Durable,
    /// The peer did not store the batch, or did not answer in time.
    Failed,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum QuorumStatus {
    Pending,
    Reached,
    Unreachable,
}

impl Quorum {
    /// The quorum of a batch that `node` coordinates.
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

    /// Also requires a majority of each replica set.
    pub(super) fn require_majority(&mut self) {
        self.needs_majority = true;
    }

    /// A write quorum of each replica set must be durable. This node's own commit is always
    /// required, because its shard has to remember the dot. That commit counts in each set that
    /// contains the node.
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

    /// The peers that may still answer.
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

    /// Voids the peer's acknowledgement, which came from a disk that may no longer exist. No later
    /// one counts either.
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
