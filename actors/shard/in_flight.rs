//! The batches of a shard between their submission and their last answer.
//!
//! A value is *under way* if no comparison of replicas can see it yet, although some replica will store it. Either it
//! is on its way to this replica's disk, or it was sent to other replicas in a batch that the local lane then refused.
//! [`super::ShardClock`] does not close a writer id that has values under way.

use super::quorum::Quorum;
use super::{BatchId, Fence, RequestId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use troupe_base::ids::{ItemKey, NodeId, WriterId};
use troupe_base::limits::PEER_TICKS_MAX;
use troupe_causality::Dot;

/// Frees the node that an empty map keeps. By the shard's next turn that memory would be out of the cache, whereas the
/// allocator hands out what another shard has just freed.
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
    /// Requests that changed nothing themselves, and are answered after this batch's local commit. If the
    /// commit fails, so do they.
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

/// All batches in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlightBatches {
    /// Ascending. Batches enter at the back and mostly leave from the front.
    batches: VecDeque<(BatchId, InFlightBatch)>,
    /// The sum of their `bytes`.
    bytes: usize,
    /// How many of them are committed locally and wait for other replicas.
    stored: usize,
    /// Batches that the local lane refused, with their writer ids and the peers that may still store them.
    orphans: BTreeMap<BatchId, (BTreeSet<WriterId>, BTreeSet<NodeId>)>,
    /// The writer ids of `batches` and `orphans`.
    under_way: WriterCounts,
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
        self.under_way.0.keys().copied()
    }

    /// The batches that are not committed locally yet.
    pub(super) fn unstored(&self) -> impl Iterator<Item = &InFlightBatch> {
        self.batches.iter().map(|(_, batch)| batch).filter(|batch| !batch.quorum.is_own_durable())
    }

    /// The newest batch that is not committed locally yet.
    pub(super) fn newest_unstored(&self) -> Option<BatchId> {
        self.batches.iter().rfind(|(_, batch)| !batch.quorum.is_own_durable()).map(|(id, _)| *id)
    }

    /// Whether an answer of another replica can have an effect now. Before a batch's local commit it cannot.
    pub(super) fn await_answers(&self) -> bool {
        self.stored > 0 || !self.orphans.is_empty()
    }

    pub(super) fn await_peers(&self) -> bool {
        self.batches.iter().any(|(_, batch)| batch.quorum.awaits_peers())
    }

    pub(super) fn get_mut(&mut self, id: BatchId) -> Option<&mut InFlightBatch> {
        let index = self.index_of(id)?;
        Some(&mut self.batches[index].1)
    }

    pub(super) fn begin(&mut self, id: BatchId, batch: InFlightBatch) {
        self.bytes += batch.bytes;
        self.under_way.add(&batch.writers);
        debug_assert!(self.batches.back().is_none_or(|(last, _)| *last < id), "batches ascend");
        self.batches.push_back((id, batch));
    }

    /// Records the local commit of a batch.
    pub(super) fn stored(&mut self, id: BatchId) -> Option<&mut InFlightBatch> {
        let index = self.index_of(id)?;
        let batch = &mut self.batches[index].1;
        batch.quorum.set_own_durable();
        self.stored += 1;
        self.bytes -= std::mem::take(&mut batch.bytes);
        self.under_way.remove(&std::mem::take(&mut batch.writers));
        Some(batch)
    }

    /// Removes a batch that the local lane refused. Peers may still store it, or a later batch that builds on it.
    pub(super) fn refused(&mut self, id: BatchId) -> Option<InFlightBatch> {
        let batch = self.end(id)?;
        let builds_on_it =
            |later: &&mut InFlightBatch| later.fence == batch.fence && later.quorum.has_peers();
        let first = self.batches.partition_point(|(other, _)| *other < id);
        for later in self.batches.range_mut(first..).map(|(_, later)| later).filter(builds_on_it) {
            self.under_way.remove(&later.writers);
            later.writers.extend(&batch.writers);
            self.under_way.add(&later.writers);
        }
        if batch.quorum.awaits_peers() {
            self.under_way.add(&batch.writers);
            self.orphans.insert(id, (batch.writers.clone(), batch.quorum.awaited().collect()));
        }
        Some(batch)
    }

    pub(super) fn peer_answered(&mut self, id: BatchId, peer: NodeId, durable: bool) {
        if let Some(batch) = self.get_mut(id) {
            batch.quorum.peer_answered(peer, durable);
        } else if let Some((writers, peers)) = self.orphans.get_mut(&id) {
            peers.remove(&peer);
            if peers.is_empty() {
                self.under_way.remove(writers);
                self.orphans.remove(&id);
            }
        }
    }

    /// Voids the peer's acknowledgements, and returns all batches.
    pub(super) fn peer_lost_data(&mut self, peer: NodeId) -> Vec<BatchId> {
        self.batches.iter_mut().for_each(|(_, batch)| batch.quorum.peer_lost_data(peer));
        self.batches.iter().map(|(id, _)| *id).collect()
    }

    /// Counts one tick, and returns the batches whose peers have now timed out.
    pub(super) fn tick(&mut self) -> Vec<BatchId> {
        let mut timed_out = Vec::new();
        for (id, batch) in self.batches.iter_mut().filter(|(_, batch)| batch.quorum.awaits_peers()) {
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
        self.under_way.remove(&batch.writers);
        Some(batch)
    }

    fn index_of(&self, id: BatchId) -> Option<usize> {
        self.batches.binary_search_by_key(&id, |(other, _)| *other).ok()
    }
}

/// For each writer id, the number of batches that carry values of it.
#[derive(Clone, Debug, Default)]
struct WriterCounts(BTreeMap<WriterId, usize>);

impl WriterCounts {
    fn add(&mut self, writers: &BTreeSet<WriterId>) {
        writers.iter().for_each(|writer| *self.0.entry(*writer).or_default() += 1);
    }

    fn remove(&mut self, writers: &BTreeSet<WriterId>) {
        for writer in writers {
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
