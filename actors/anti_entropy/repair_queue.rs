//! The queued and running repairs that this node initiates, and what each running repair is waiting
//! for.

use super::event::{AskId, MergeId};
use super::schedule::{FinishedComparison, ReplicaPair, Urgency};
use crate::message::{AntiEntropyRequest, ComparisonSide, QuietSide, RepairStart};
use crate::repair::Repair;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex};

/// The queue position that puts a repair ahead of all other repairs of the same urgency. Normal
/// positions are the logical times of comparisons, which are greater than zero.
const FRONT: u64 = 0;

/// The summaries that the local replica and the peer reported for one shard at the start of a
/// comparison. They are kept until the resulting repair has finished.
#[derive(Clone, Debug)]
pub(super) struct ComparisonStart {
    pub(super) pair: ReplicaPair,
    pub(super) own: ComparisonSide,
    pub(super) theirs: ComparisonSide,
    /// The logical time at which the comparison began on this node. `their_moment` is the same for
    /// the peer.
    pub(super) own_moment: u64,
    pub(super) their_moment: RepairStart,
}

impl ComparisonStart {
    /// Returns the result that this node, as the initiator, records once the replicas have been
    /// found equal or the repair has finished.
    pub(super) fn result(&self) -> FinishedComparison {
        let ComparisonStart {
            pair,
            own,
            theirs,
            own_moment,
            ..
        } = self.clone();
        FinishedComparison {
            pair,
            own,
            theirs,
            began: own_moment,
            is_answer: true,
        }
    }

    /// Builds the `Finish` request, which tells the peer that the repair has finished.
    pub(super) fn finish(&self) -> AntiEntropyRequest {
        let ComparisonStart {
            pair,
            own,
            theirs,
            their_moment,
            ..
        } = self.clone();
        let asked = ComparisonSide {
            clock: None,
            register: None,
            ..theirs
        };
        AntiEntropyRequest::Finish {
            shard: pair.shard,
            began: their_moment,
            asker: own,
            asked,
        }
    }
}

#[derive(Debug)]
pub(super) enum RepairWait {
    Response(AskId),
    /// The repair is waiting until the rate limit allows it to send this request.
    Throttled(Box<AntiEntropyRequest>),
    /// The repair is paused before it rechecks differing items, so that writes in flight can
    /// arrive.
    Pause {
        /// The time at which the pause ends, in milliseconds on the core's monotonic clock.
        until_ms: u64,
    },
    Merge(MergeId),
    /// The repair is waiting for copied pages to be merged, and then sends this request.
    Pages(Box<AntiEntropyRequest>),
}

pub(super) struct RunningRepair {
    pub(super) start: ComparisonStart,
    pub(super) repair: Repair,
    pub(super) waiting: RepairWait,
    /// The ids of the unfinished merges of the pages that this repair has copied from the peer.
    pub(super) pages: BTreeSet<MergeId>,
    /// The time at which the repair is aborted as timed out. The deadline is extended whenever the
    /// repair makes progress.
    pub(super) deadline_ms: u64,
}

/// The queued and running repairs of this node, with the requests and merges that are in flight.
#[derive(Default)]
pub(super) struct Repairs {
    queue: BTreeSet<(Urgency, u64, ReplicaPair)>,
    start: BTreeMap<ReplicaPair, (Urgency, u64, ComparisonStart)>,
    pub(super) running: BTreeMap<ReplicaPair, RunningRepair>,
    pub(super) asks: BTreeMap<AskId, RequestPurpose>,
    pub(super) merges: BTreeMap<MergeId, ReplicaPair>,
}

/// The state that the initiator keeps for an [`AntiEntropyRequest::Compare`] that is in flight.
#[derive(Debug)]
pub(super) struct SentComparison {
    pub(super) peer: NodeId,
    pub(super) sides: Vec<(ShardIndex, ComparisonSide)>,
    /// The unchanged shards, for which the request contained only a combined hash. Each entry has
    /// the local summary and the summary that the peer is expected to have.
    pub(super) expected: BTreeMap<ShardIndex, (ComparisonSide, QuietSide)>,
    pub(super) moment: u64,
}

#[derive(Debug)]
pub(super) enum RequestPurpose {
    Compare(SentComparison),
    Repair(ReplicaPair),
    /// The `Finish` request that ends a repair. Its response is ignored.
    Finish,
}

impl Repairs {
    pub(super) fn wait(&mut self, urgency: Urgency, start: ComparisonStart) {
        self.enqueue(urgency, start.own_moment, start);
    }

    fn enqueue(&mut self, urgency: Urgency, place: u64, start: ComparisonStart) {
        let pair = start.pair;
        self.dequeue(pair);
        self.start.insert(pair, (urgency, place, start));
        self.queue.insert((urgency, place, pair));
    }

    fn dequeue(&mut self, pair: ReplicaPair) -> Option<(Urgency, ComparisonStart)> {
        let (urgency, place, start) = self.start.remove(&pair)?;
        self.queue.remove(&(urgency, place, pair));
        Some((urgency, start))
    }

    pub(super) fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Dequeues the most urgent repair of a shard that has no running repair.
    ///
    /// If the local replica is out of sync or is returning from an outage, its first repair
    /// transfers most of the missing data. That repair is therefore run with the peer that has the
    /// fewest running repairs, preferring in-sync peers. The shard's repairs with the remaining
    /// peers move to the front of the queue, because they find few differences and are needed to
    /// bring the replica in sync. They all run before a source is chosen for the shard again.
    /// Otherwise the preferred peers could starve another peer forever.
    pub(super) fn next(&mut self) -> Option<ComparisonStart> {
        let is_free = |pair: &ReplicaPair| {
            !self
                .running
                .keys()
                .any(|running| running.shard == pair.shard)
        };
        let (_, place, first) = self
            .queue
            .iter()
            .find(|(_, _, pair)| is_free(pair))
            .copied()?;

        let (_, _, ComparisonStart { own, .. }) = self.start.get(&first)?;
        if place == FRONT || (own.is_in_sync && !own.is_returning) {
            return self.dequeue(first).map(|(_, start)| start);
        }

        // Choose the source peer among all queued repairs of this shard.
        let lowest = ReplicaPair {
            peer: NodeId([0; 32]),
            ..first
        };
        let of_shard = self.start.range(lowest..).map(|(pair, _)| *pair);
        let pairs: Vec<ReplicaPair> = of_shard
            .take_while(|pair| pair.shard == first.shard)
            .collect();
        let mut starts: Vec<_> = pairs
            .into_iter()
            .filter_map(|pair| self.dequeue(pair))
            .collect();

        let load = |peer| {
            self.running
                .keys()
                .filter(|running| running.peer == peer)
                .count()
        };
        starts.sort_by_key(|(_, start)| (!start.theirs.is_in_sync, load(start.pair.peer)));

        let mut starts = starts.into_iter();
        let (_, source) = starts.next()?;
        starts.for_each(|(urgency, start)| self.enqueue(urgency, FRONT, start));
        Some(source)
    }

    /// Removes the queued repairs whose (shard, peer) pair does not satisfy `keep`, and returns
    /// these pairs.
    pub(super) fn drop_waiting(&mut self, keep: impl Fn(&ReplicaPair) -> bool) -> Vec<ReplicaPair> {
        let dropped: Vec<ReplicaPair> = self
            .start
            .keys()
            .filter(|pair| !keep(pair))
            .copied()
            .collect();
        self.queue.retain(|(_, _, pair)| keep(pair));
        self.start.retain(|pair, _| keep(pair));
        dropped
    }

    pub(super) fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        debug_assert_eq!(
            self.queue.len(),
            self.start.len(),
            "each queued repair has exactly one queue position"
        );
        for (pair, running) in &self.running {
            let is_merging = |merge: &MergeId| self.merges.get(merge) == Some(pair);
            let will_resume = match &running.waiting {
                RepairWait::Response(ask) => self.asks.contains_key(ask),
                RepairWait::Merge(merge) => is_merging(merge),
                RepairWait::Pages(_) => !running.pages.is_empty(),
                RepairWait::Throttled(_) | RepairWait::Pause { .. } => true,
            };
            debug_assert!(
                will_resume,
                "a repair waits only for work that is in flight"
            );
            debug_assert!(
                running.pages.iter().all(is_merging),
                "each pending page of a copy is being merged"
            );
        }
    }
}
