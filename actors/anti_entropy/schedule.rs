//! Schedules the comparisons of each shard with each of its other replicas.

use super::limits::AntiEntropyLimits;
use super::message::{ComparisonSide, QuietSide};
use super::progress::PeerProgress;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex, WriterId};
use troupe_control::layout::ShardSet;
use troupe_shard::Moment;

/// How urgent a comparison is, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Urgency {
    /// This node gained the shard.
    Receiving,
    /// The shard is recovering from data loss.
    Recovering,
    /// A periodic comparison. The shard that was compared longest ago comes first.
    Routine,
}

/// A shard and another replica of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ReplicaPair {
    pub(super) shard: ShardIndex,
    pub(super) peer: NodeId,
}

/// A finished comparison: all its merges are durable on the side that records it.
pub(super) struct FinishedComparison {
    pub(super) pair: ReplicaPair,
    pub(super) own: ComparisonSide,
    pub(super) theirs: ComparisonSide,
    /// When it began, in this node's logical time.
    pub(super) began: u64,
    /// Whether this node initiated it.
    pub(super) is_answer: bool,
}

impl FinishedComparison {
    /// This node's side and the peer's, if both were quiet and equal from the start.
    pub(super) fn quiet_sides(&self) -> Option<(QuietSide, QuietSide)> {
        self.own
            .quiet()
            .zip(self.theirs.quiet())
            .filter(|_| self.own.digest == self.theirs.digest)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct PairState {
    /// When the next comparison is due.
    due_ms: u64,
    /// When the two were found equal or made equal.
    compared_ms: Option<u64>,
    /// Whether they differed at the last comparison.
    is_suspect: bool,
    /// Whether a round is queued or running.
    is_in_repair: bool,
    /// Whether they have been equal since the link last changed.
    is_in_step: bool,
    /// This node's side and the peer's at the last comparison, if that found them quiet and equal.
    quiet_sides: Option<(QuietSide, QuietSide)>,
    /// The moment of the shard clock when the last comparison began, if this node initiated it.
    asked_at: Option<Moment>,
    peer_writer: Option<WriterId>,
    /// What this replica had committed when it last compared clocks with the peer.
    clocks_compared_at: Option<u64>,
    /// This replica has all that the peer had at this moment of the node's logical time.
    caught_up_to: u64,
}

#[derive(Debug, Default)]
struct PeerAvailability {
    is_up: bool,
    /// Whether a digest request is outstanding.
    is_asked: bool,
}

/// How recently this node has caught up with the other replicas of its shards.
#[derive(Debug)]
pub struct Comparisons {
    /// The present, in this node's logical time.
    pub moment: u64,
    caught_up_to: Vec<(ReplicaPair, u64)>,
}

impl Comparisons {
    /// The shards in which a comparison with `peer` has begun after `moment`, and has finished.
    pub fn begun_after(&self, moment: u64, peer: NodeId) -> ShardSet {
        self.caught_up_to
            .iter()
            .filter(|(pair, began)| pair.peer == peer && *began > moment)
            .map(|(pair, _)| pair.shard)
            .collect()
    }
}

/// When each pair is due, and which peers are available.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    limits: AntiEntropyLimits,
    peers: BTreeMap<NodeId, PeerAvailability>,
    comparisons: BTreeMap<ReplicaPair, PairState>,
    /// No comparison is due before this time, so that an idle node does not search them at every
    /// tick.
    quiet_until_ms: u64,
}

impl Schedule {
    pub(super) fn new(limits: AntiEntropyLimits) -> Schedule {
        Schedule {
            limits,
            ..Schedule::default()
        }
    }

    /// Records a link change. When a link comes up, the comparisons with the peer become due.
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

    /// Whether the pair has been equal since its link last changed.
    pub(super) fn is_in_step(&self, pair: ReplicaPair) -> bool {
        self.comparisons
            .get(&pair)
            .is_some_and(|comparison| comparison.is_in_step)
    }

    /// The side that the peer had at the last comparison, if the two were equal then, this node's
    /// side is still `own`, and it asks for nothing.
    pub(super) fn expected(&self, pair: ReplicaPair, own: &ComparisonSide) -> Option<QuietSide> {
        let comparison = self.comparisons.get(&pair)?;
        let (before, theirs) = comparison.quiet_sides?;
        debug_assert!(
            !comparison.is_suspect,
            "a round begins only with sides that were sent"
        );
        (own.quiet() == Some(before) && own.clock_digest.is_none()).then_some(theirs)
    }

    /// Whether `result` tells the shard nothing that the last comparison of the pair has not.
    pub(super) fn is_repeated(&self, result: &FinishedComparison) -> bool {
        self.comparisons.get(&result.pair).is_some_and(|last| {
            let has_same_sides =
                last.quiet_sides.is_some() && last.quiet_sides == result.quiet_sides();
            has_same_sides
                && last.asked_at == Some(result.own.learned)
                && result.theirs.clock.is_none()
        })
    }

    /// The writer ids of `own` and of the reachable `peers`, if the pair has to compare clocks: one
    /// of the peers is unreachable, and this replica has committed something since the last time.
    /// Only a commit can store a context that the clock does not cover.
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

    /// Makes the selected comparisons due.
    pub(super) fn compare_now(&mut self, of: impl Fn(&ReplicaPair) -> bool) {
        let due = self.changing().iter_mut().filter(|(pair, _)| of(pair));
        due.for_each(|(_, comparison)| comparison.due_ms = 0);
    }

    /// Adds and removes pairs to match the layout.
    pub(super) fn set_pairs(&mut self, pairs: BTreeSet<ReplicaPair>) {
        self.changing().retain(|pair, _| pairs.contains(pair));
        for pair in pairs {
            self.comparisons.entry(pair).or_default().asked_at = None;
        }
    }

    /// The available peers, each with its due shards, the most urgent first. Quiet shards that are
    /// due within half an interval go along with them. Otherwise shards that were once repaired at
    /// different times would never share a hash again.
    pub(super) fn due(
        &mut self,
        now_ms: u64,
        urgency: impl Fn(ShardIndex) -> Urgency,
    ) -> Vec<(NodeId, Vec<ShardIndex>)> {
        if now_ms < self.quiet_until_ms {
            return Vec::new();
        }

        // Collect the pairs that are due, and note when the earliest of all is.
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

    /// No comparison is due before this time.
    pub(super) fn quiet_until_ms(&self) -> u64 {
        self.quiet_until_ms
    }

    /// Records whether a digest request to `peer` is outstanding.
    pub(super) fn asked(&mut self, peer: NodeId, is_asked: bool) {
        let peer = self.peers.entry(peer).or_default();
        debug_assert_ne!(
            peer.is_asked, is_asked,
            "a peer gets one digest request at a time"
        );
        peer.is_asked = is_asked;
    }

    /// Records when a comparison between complete replicas began. Only its initiator knows that.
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

    /// Records that the pair is equal.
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

    /// Records that the pair differs. Returns `true` if it also differed last time, so that a round
    /// must begin.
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

    /// Records that a round is queued for the pair, whatever its digests are.
    pub(super) fn needs_repair(&mut self, pair: ReplicaPair) {
        if let Some(comparison) = self.changing().get_mut(&pair) {
            comparison.is_in_repair = true;
            comparison.quiet_sides = None;
        }
    }

    pub(super) fn failed(&mut self, pair: ReplicaPair, now_ms: u64) {
        self.postpone(pair, now_ms.saturating_add(self.limits.retry_ms));
    }

    /// Postpones a pair that the peer is going to repair.
    pub(super) fn left_to_peer(&mut self, pair: ReplicaPair, now_ms: u64) {
        if self
            .comparisons
            .get(&pair)
            .is_some_and(|comparison| !comparison.is_in_repair)
        {
            self.postpone(pair, now_ms.saturating_add(self.limits.interval_ms));
        }
    }

    /// Makes a pair due that the peer leaves to this node.
    pub(super) fn left_to_this_node(&mut self, pair: ReplicaPair) {
        if let Some(comparison) = self.changing().get_mut(&pair) {
            comparison.due_ms = 0;
        }
    }

    /// The comparisons, for a change that may make one due earlier.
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

    /// The progress with each peer.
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

    /// The number of pairs that were never compared, and the time of the oldest comparison among
    /// the others.
    pub(super) fn ages(&self) -> (usize, Option<u64>) {
        let times = self
            .comparisons
            .values()
            .map(|comparison| comparison.compared_ms);
        let never = times.clone().filter(Option::is_none).count();
        (never, times.flatten().min())
    }
}
