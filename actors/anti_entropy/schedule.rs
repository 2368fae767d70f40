//! Schedules the comparisons of each shard with each of its other replicas.

use super::limits::AntiEntropyLimits;
use super::message::{ComparisonSide, QuietSide};
use super::progress::PeerProgress;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex, WriterId};
use troupe_control::layout::ShardSet;
use troupe_shard::Moment;

/// The priority of a shard's comparisons and repairs. The variants are ordered from most to least
/// urgent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Urgency {
    /// The shard is catching up to a new layout version, usually because this node has gained it.
    Receiving,
    /// The shard is recovering from data loss.
    Recovering,
    /// The shard needs only periodic comparisons. Among such shards, the least recently compared
    /// shard comes first.
    Routine,
}

/// A local shard and one peer that also stores it. Comparisons and repairs are scheduled separately
/// for each such pair.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ReplicaPair {
    pub(super) shard: ShardIndex,
    pub(super) peer: NodeId,
}

/// The result of a comparison that found two replicas equal, or whose repair has finished. All
/// merges of the repair are durable on the node that records the result.
pub(super) struct FinishedComparison {
    pub(super) pair: ReplicaPair,
    pub(super) own: ComparisonSide,
    pub(super) theirs: ComparisonSide,
    /// The logical time on this node at which the comparison began.
    pub(super) began: u64,
    /// Whether this node initiated the comparison, so that `theirs` came in a response to this
    /// node's request.
    pub(super) is_answer: bool,
}

impl FinishedComparison {
    /// Returns the reduced summaries of the local replica and of the peer if, when the comparison
    /// began, their digests were equal and both were quiet (in sync, not catching up, and without
    /// values in flight).
    pub(super) fn quiet_sides(&self) -> Option<(QuietSide, QuietSide)> {
        self.own
            .quiet()
            .zip(self.theirs.quiet())
            .filter(|_| self.own.digest == self.theirs.digest)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct PairState {
    /// The time at which the next comparison is due, in milliseconds on the core's monotonic clock.
    due_ms: u64,
    /// The time at which the two replicas were last found equal or repaired, or `None` if that has
    /// not happened yet.
    compared_ms: Option<u64>,
    /// Whether a comparison has found different digests since the two replicas were last equal. If
    /// the next comparison also finds a difference, a repair is queued.
    is_suspect: bool,
    /// Whether a repair is queued or running for this shard and peer.
    is_in_repair: bool,
    /// Whether the two replicas have been found equal at least once since the link to the peer last
    /// went up or down.
    is_in_step: bool,
    /// The reduced summaries of the local replica and of the peer at the last comparison, if both
    /// replicas were idle and had equal digests. While the local summary is unchanged, the next
    /// comparison sends only a hash.
    quiet_sides: Option<(QuietSide, QuietSide)>,
    /// The logical time of the local shard clock at the start of the last successful comparison, if
    /// this node initiated that comparison. Used to detect that a new result tells the shard
    /// nothing new.
    asked_at: Option<Moment>,
    peer_writer: Option<WriterId>,
    /// The local replica's commit position when it last compared shard clocks with the peer. The
    /// clocks are compared again only after the position or the link's state has changed.
    clocks_compared_at: Option<u64>,
    /// The logical time on this node at which the last successful comparison began, counting only
    /// comparisons that this node initiated between in-sync replicas. The local replica has
    /// everything that the peer had at that time.
    caught_up_to: u64,
}

#[derive(Debug, Default)]
struct PeerAvailability {
    is_up: bool,
    /// Whether a `Compare` request to the peer is in flight.
    is_asked: bool,
}

/// A snapshot of how recently each local shard has been compared successfully with each of its
/// other replicas. It includes only comparisons that this node initiated between in-sync replicas.
#[derive(Debug)]
pub struct Comparisons {
    /// The logical time on this node at which the snapshot was taken. Pass it to
    /// [`Comparisons::begun_after`] of a later snapshot to find the comparisons that have begun
    /// since.
    pub moment: u64,
    caught_up_to: Vec<(ReplicaPair, u64)>,
}

impl Comparisons {
    /// Returns the shards for which a comparison with `peer` began after the logical time `moment`
    /// and has finished successfully.
    pub fn begun_after(&self, moment: u64, peer: NodeId) -> ShardSet {
        self.caught_up_to
            .iter()
            .filter(|(pair, began)| pair.peer == peer && *began > moment)
            .map(|(pair, _)| pair.shard)
            .collect()
    }
}

/// The schedule of digest comparisons: when each (shard, peer) pair is due, and which peers can be
/// sent a request.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    limits: AntiEntropyLimits,
    peers: BTreeMap<NodeId, PeerAvailability>,
    comparisons: BTreeMap<ReplicaPair, PairState>,
    /// A time before which no comparison is due. It is cached so that an idle node does not scan
    /// all pairs at every tick.
    quiet_until_ms: u64,
}

impl Schedule {
    pub(super) fn new(limits: AntiEntropyLimits) -> Schedule {
        Schedule {
            limits,
            ..Schedule::default()
        }
    }

    /// Records that the link to `peer` went up or down. If the link came up, all comparisons with
    /// the peer become due.
    pub(super) fn link(&mut self, peer: NodeId, is_up: bool) {
        self.peers.entry(peer).or_default().is_up = is_up;
        for (_, comparison) in self
            .comparisons
            .iter_mut()
            .filter(|(pair, _)| pair.peer == peer)
        {
            comparison.is_in_step = false;
            comparison.clocks_compared_at = None;
        }
        self.compare_now(|pair| is_up && pair.peer == peer);
    }

    /// Returns whether the two replicas of `pair` have been found equal at least once since the
    /// link to the peer last went up or down.
    pub(super) fn is_in_step(&self, pair: ReplicaPair) -> bool {
        self.comparisons
            .get(&pair)
            .is_some_and(|comparison| comparison.is_in_step)
    }

    /// Returns the summary that the peer is expected to have, if the shard can be compared by hash
    /// alone. This requires that the last comparison found both replicas idle and equal, that the
    /// local summary `own` has not changed since, and that `own` does not request the peer's clock.
    pub(super) fn expected(&self, pair: ReplicaPair, own: &ComparisonSide) -> Option<QuietSide> {
        let comparison = self.comparisons.get(&pair)?;
        let (before, theirs) = comparison.quiet_sides?;
        debug_assert!(
            !comparison.is_suspect,
            "a repair begins only with summaries that were sent in full"
        );
        (own.quiet() == Some(before) && own.clock_digest.is_none()).then_some(theirs)
    }

    /// Returns whether `result` only repeats the previous comparison of the same shard and peer, so
    /// that the local shard need not be notified.
    pub(super) fn is_repeated(&self, result: &FinishedComparison) -> bool {
        self.comparisons.get(&result.pair).is_some_and(|last| {
            let has_same_sides =
                last.quiet_sides.is_some() && last.quiet_sides == result.quiet_sides();
            has_same_sides
                && last.asked_at == Some(result.own.learned)
                && result.theirs.clock.is_none()
        })
    }

    /// Decides whether the next comparison of `pair` must also compare shard clocks. This is needed
    /// if one of the shard's `peers` is unreachable and the local replica has committed a write
    /// since the clocks were last compared. Only a commit can store a causal context that the clock
    /// does not cover.
    ///
    /// If so, returns the writer ids to exclude from the clock digest: the local id and the known
    /// ids of the reachable peers. Otherwise returns `None`.
    pub(super) fn reached_writers(
        &self,
        pair: ReplicaPair,
        peers: &BTreeSet<NodeId>,
        own: &ComparisonSide,
    ) -> Option<BTreeSet<WriterId>> {
        let is_current = self.comparisons.get(&pair)?.clocks_compared_at == Some(own.committed);
        if is_current || peers.iter().all(|peer| self.is_up(*peer)) {
            return None;
        }

        let writer = |&peer: &NodeId| {
            self.comparisons
                .get(&ReplicaPair { peer, ..pair })?
                .peer_writer
        };
        let reached = peers.iter().filter(|peer| self.is_up(**peer));
        Some(reached.filter_map(writer).chain([own.writer]).collect())
    }

    fn is_up(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.is_up)
    }

    /// Makes the comparison of every (shard, peer) pair for which `of` returns `true` due
    /// immediately.
    pub(super) fn compare_now(&mut self, of: impl Fn(&ReplicaPair) -> bool) {
        let due = self.changing().iter_mut().filter(|(pair, _)| of(pair));
        due.for_each(|(_, comparison)| comparison.due_ms = 0);
    }

    /// Replaces the set of scheduled (shard, peer) pairs with `pairs`. New pairs are due
    /// immediately, and existing pairs keep their due time.
    pub(super) fn set_pairs(&mut self, pairs: BTreeSet<ReplicaPair>) {
        self.changing().retain(|pair, _| pairs.contains(pair));
        for pair in pairs {
            self.comparisons.entry(pair).or_default().asked_at = None;
        }
    }

    /// Returns the shards that are due for a comparison, grouped by peer, with the most urgent
    /// shard first. Skips peers that are down or have a `Compare` request in flight, and pairs that
    /// are being repaired.
    ///
    /// If a peer has due shards, its idle shards that are due within half an interval are included
    /// too. Otherwise shards that were once repaired at different times would never again be
    /// covered by the same hash.
    pub(super) fn due(
        &mut self,
        now_ms: u64,
        urgency: impl Fn(ShardIndex) -> Urgency,
    ) -> Vec<(NodeId, Vec<ShardIndex>)> {
        if now_ms < self.quiet_until_ms {
            return Vec::new();
        }

        // Collect the pairs that are due, and record the earliest due time of any pair.
        let mut due: BTreeMap<NodeId, Vec<(Urgency, Option<u64>, ShardIndex)>> = BTreeMap::new();
        self.quiet_until_ms = u64::MAX;
        for (pair, comparison) in &self.comparisons {
            if comparison.is_in_repair {
                continue;
            }
            let Some(peer) = self.peers.get(&pair.peer).filter(|peer| peer.is_up) else {
                continue;
            };
            self.quiet_until_ms = self.quiet_until_ms.min(comparison.due_ms);
            if comparison.due_ms <= now_ms && !peer.is_asked {
                let entry = (urgency(pair.shard), comparison.compared_ms, pair.shard);
                due.entry(pair.peer).or_default().push(entry);
            }
        }

        let soon = now_ms.saturating_add(1)..=now_ms.saturating_add(self.limits.interval_ms / 2);
        for (pair, comparison) in &self.comparisons {
            if comparison.quiet_sides.is_some()
                && soon.contains(&comparison.due_ms)
                && let Some(due) = due.get_mut(&pair.peer)
            {
                due.push((urgency(pair.shard), comparison.compared_ms, pair.shard));
            }
        }

        let ordered = |(peer, mut shards): (NodeId, Vec<_>)| {
            shards.sort_unstable();
            let shards = shards.into_iter().map(|(_, _, shard)| shard);
            (peer, shards.collect())
        };
        due.into_iter().map(ordered).collect()
    }

    /// Returns a time before which no comparison is due.
    pub(super) fn quiet_until_ms(&self) -> u64 {
        self.quiet_until_ms
    }

    /// Records whether a `Compare` request to `peer` is in flight.
    pub(super) fn asked(&mut self, peer: NodeId, is_asked: bool) {
        let peer = self.peers.entry(peer).or_default();
        debug_assert_ne!(
            peer.is_asked, is_asked,
            "a peer gets one digest request at a time"
        );
        peer.is_asked = is_asked;
    }

    /// Records the logical time at which the finished comparison `result` began, if both replicas
    /// were in sync and this node initiated the comparison. Only the initiator knows when a
    /// comparison began.
    pub(super) fn caught_up(&mut self, result: &FinishedComparison) {
        let are_in_sync = result.own.is_in_sync && result.theirs.is_in_sync;
        if result.is_answer
            && are_in_sync
            && let Some(comparison) = self.comparisons.get_mut(&result.pair)
        {
            comparison.caught_up_to = result.began;
        }
    }

    pub(super) fn comparisons(&self, moment: u64) -> Comparisons {
        let pairs = self.comparisons.iter();
        Comparisons {
            moment,
            caught_up_to: pairs.map(|(pair, it)| (*pair, it.caught_up_to)).collect(),
        }
    }

    /// Records that the two replicas of `result` are equal, and schedules their next comparison
    /// after `interval_ms`.
    pub(super) fn found_equal(&mut self, result: &FinishedComparison, now_ms: u64) {
        let FinishedComparison {
            pair,
            own,
            theirs,
            is_answer,
            ..
        } = result;
        let due_ms = now_ms.saturating_add(self.limits.interval_ms);
        if let Some(comparison) = self.changing().get_mut(pair) {
            let clocks_compared_at = own.clock_digest.as_ref().map(|_| own.committed);
            *comparison = PairState {
                due_ms,
                compared_ms: Some(now_ms),
                is_in_step: true,
                quiet_sides: result.quiet_sides(),
                asked_at: is_answer.then_some(own.learned),
                peer_writer: Some(theirs.writer),
                clocks_compared_at: clocks_compared_at.or(comparison.clocks_compared_at),
                caught_up_to: comparison.caught_up_to,
                ..PairState::default()
            };
        }
    }

    /// Records that the digests of `pair` differ, and schedules a recheck after `recheck_ms`.
    /// Returns `true` if they also differed at the previous comparison. In that case the pair is
    /// marked as being repaired, and the caller must queue the repair.
    pub(super) fn found_different(&mut self, pair: ReplicaPair, now_ms: u64) -> bool {
        let due_ms = now_ms.saturating_add(self.limits.recheck_ms);
        let Some(comparison) = self.changing().get_mut(&pair) else {
            return false;
        };
        let differed_before = comparison.is_suspect;
        comparison.is_suspect = true;
        comparison.due_ms = due_ms;
        comparison.is_in_repair |= differed_before;
        comparison.quiet_sides = None;
        differed_before
    }

    /// Marks `pair` as being repaired even though its digests may be equal. The pair is not
    /// compared again until the repair has ended.
    pub(super) fn needs_repair(&mut self, pair: ReplicaPair) {
        if let Some(comparison) = self.changing().get_mut(&pair) {
            comparison.is_in_repair = true;
            comparison.quiet_sides = None;
        }
    }

    pub(super) fn failed(&mut self, pair: ReplicaPair, now_ms: u64) {
        self.postpone(pair, now_ms.saturating_add(self.limits.retry_ms));
    }

    /// Postpones the next comparison of `pair` by `interval_ms`, because the peer is expected to
    /// start the repair. Does nothing if a local repair of the pair is already queued or running.
    pub(super) fn left_to_peer(&mut self, pair: ReplicaPair, now_ms: u64) {
        if self
            .comparisons
            .get(&pair)
            .is_some_and(|comparison| !comparison.is_in_repair)
        {
            self.postpone(pair, now_ms.saturating_add(self.limits.interval_ms));
        }
    }

    /// Makes the comparison of `pair` due immediately, because the peer expects this node to start
    /// the repair.
    pub(super) fn left_to_this_node(&mut self, pair: ReplicaPair) {
        if let Some(comparison) = self.changing().get_mut(&pair) {
            comparison.due_ms = 0;
        }
    }

    /// Returns the states of all pairs for modification. Resets the cached `quiet_until_ms`,
    /// because the caller may make a comparison due earlier.
    fn changing(&mut self) -> &mut BTreeMap<ReplicaPair, PairState> {
        self.quiet_until_ms = 0;
        &mut self.comparisons
    }

    pub(super) fn postpone(&mut self, pair: ReplicaPair, due_ms: u64) {
        if let Some(comparison) = self.changing().get_mut(&pair) {
            comparison.is_in_repair = false;
            comparison.due_ms = due_ms;
            comparison.quiet_sides = None;
        }
    }

    /// Returns, for each peer, its link state and the numbers of shared, equal and differing
    /// shards.
    pub(super) fn by_peer(&self, now_ms: u64) -> BTreeMap<NodeId, PeerProgress> {
        let mut peers: BTreeMap<NodeId, PeerProgress> = BTreeMap::new();
        for (pair, comparison) in &self.comparisons {
            let peer = peers.entry(pair.peer).or_default();
            let is_differing = comparison.is_suspect || comparison.is_in_repair;
            peer.shards += 1;
            peer.differing += usize::from(is_differing);
            let is_fresh = comparison.compared_ms.is_some() && comparison.due_ms > now_ms;
            peer.equal += usize::from(is_fresh && !is_differing);
        }
        peers
            .iter_mut()
            .for_each(|(node, peer)| peer.is_up = self.is_up(*node));
        peers
    }

    /// Returns the number of (shard, peer) pairs that have never been compared successfully, and
    /// the time of the least recent successful comparison among the remaining pairs.
    pub(super) fn ages(&self) -> (usize, Option<u64>) {
        let times = self
            .comparisons
            .values()
            .map(|comparison| comparison.compared_ms);
        let never = times.clone().filter(Option::is_none).count();
        (never, times.flatten().min())
    }
}
