//! The queued and running rounds of this node, and what each waits for.

use super::event::{AskId, MergeId};
use super::schedule::{FinishedComparison, ReplicaPair, Urgency};
use crate::message::{AntiEntropyRequest, ComparisonSide, QuietSide, RepairStart};
use crate::repair::Repair;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex};

/// The place in the queue that comes before the logical time of every comparison.
const FRONT: u64 = 0;

/// The two sides at the start of a comparison.
#[derive(Clone, Debug)]
pub(super) struct ComparisonStart {
    pub(super) pair: ReplicaPair,
    pub(super) own: ComparisonSide,
    pub(super) theirs: ComparisonSide,
    /// When the comparison began, in the logical time of each side.
    pub(super) own_moment: u64,
    pub(super) their_moment: RepairStart,
}

impl ComparisonStart {
    /// What this side records when the round has finished.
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

    /// The request that reports the end of the round to the peer.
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
    /// The rate limit, before it sends this request.
    Throttled(Box<AntiEntropyRequest>),
    /// The end of a pause.
    Pause {
        /// When it ends.
        until_ms: u64,
    },
    Merge(MergeId),
    /// The merges of copied pages, before it sends this request.
    Pages(Box<AntiEntropyRequest>),
}

pub(super) struct RunningRepair {
    pub(super) start: ComparisonStart,
    pub(super) repair: Repair,
    pub(super) waiting: RepairWait,
    /// The copied pages that are being merged.
    pub(super) pages: BTreeSet<MergeId>,
    /// When the round is aborted unless it has advanced.
    pub(super) deadline_ms: u64,
}

/// The queued and running rounds, with their outstanding requests and merges.
#[derive(Default)]
pub(super) struct Repairs {
    queue: BTreeSet<(Urgency, u64, ReplicaPair)>,
    start: BTreeMap<ReplicaPair, (Urgency, u64, ComparisonStart)>,
    pub(super) running: BTreeMap<ReplicaPair, RunningRepair>,
    pub(super) asks: BTreeMap<AskId, RequestPurpose>,
    pub(super) merges: BTreeMap<MergeId, ReplicaPair>,
}

/// A [`AntiEntropyRequest::Compare`] in flight.
#[derive(Debug)]
pub(super) struct SentComparison {
    pub(super) peer: NodeId,
    pub(super) sides: Vec<(ShardIndex, ComparisonSide)>,
    /// The shards that only a hash was sent for, each with this node's side and the one that is
    /// expected of the peer.
    pub(super) expected: BTreeMap<ShardIndex, (ComparisonSide, QuietSide)>,
    pub(super) moment: u64,
}

#[derive(Debug)]
pub(super) enum RequestPurpose {
    Compare(SentComparison),
    Repair(ReplicaPair),
    /// The last message of a round. Its response is ignored.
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

    /// Takes the most urgent queued round of a shard that has no running round.
    ///
    /// An incomplete or returning replica is filled by its first round, so that one goes to the
    /// complete peer that serves the fewest rounds. Its rounds with the other peers move to the
    /// front: they find little, and make the replica complete. They all run before a source is
    /// chosen again, or the preferred peers could keep another one waiting forever.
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

        // Choose the source among all queued rounds of this shard.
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

    /// Removes and returns the queued pairs for which `keep` is false.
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
            "each queued round has one place"
        );
        for (pair, running) in &self.running {
            let is_merging = |merge: &MergeId| self.merges.get(merge) == Some(pair);
            let will_resume = match &running.waiting {
                RepairWait::Response(ask) => self.asks.contains_key(ask),
                RepairWait::Merge(merge) => is_merging(merge),
                RepairWait::Pages(_) => !running.pages.is_empty(),
                RepairWait::Throttled(_) | RepairWait::Pause { .. } => true,
            };
            debug_assert!(will_resume, "a round waits only for work that is under way");
            debug_assert!(
                running.pages.iter().all(is_merging),
                "each pending page of a copy is being merged"
            );
        }
    }
}
