//! Estimates the cluster's time from this node's clocks and the wall clocks that its peers report.
//!
//! Every wall clock is kept as its *offset* from this node's monotonic clock. So what is known of a peer stays true when
//! this node's wall clock jumps, and when the peer falls silent.

use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{
    CLOCK_DISTRUST_MS, CLOCK_JUMP_MS_MIN, CLOCK_OFF_MS, CLOCK_START_GAP_MS_MAX, PEER_CLOCK_DELAY_MS_MAX,
    PEER_CLOCK_SETBACK_MS, WALL_MS_MAX,
};
use crate::mutation::{Mutation, is_on};
use std::collections::{BTreeMap, BTreeSet};

/// Both clocks of this node at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReading {
    pub wall: WallMs,
    /// The monotonic clock, in milliseconds since any fixed moment.
    pub monotonic_ms: u64,
}

/// The cluster's time. Where clocks disagree, each field errs to the side on which a value lasts longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterTime {
    /// Values are hidden by this time: the latest that a majority of the *known* clocks have reached.
    pub now: WallMs,
    /// Where a time to live begins.
    pub ttl_start: TtlStart,
    /// The latest time that the clocks of a majority of all nodes have reached without a distrusted jump. It is zero
    /// while no majority is known, and never later than `now`.
    pub agreed: WallMs,
    /// Values are deleted in the background by this time: `agreed`, or this node's clock if that is earlier.
    pub deletes_upto: WallMs,
    /// How far this node's wall clock has jumped ahead (or back, if negative), as long as the jump is distrusted.
    pub jump_ms: Option<i64>,
    /// How long this node was stopped by its clock, as long as it distrusts that.
    pub start_gap_ms: Option<u64>,
}

/// The time from which a time to live counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TtlStart {
    /// The median of the known clocks, or the later of the two in the middle.
    pub at: WallMs,
    /// How much earlier that would be without the jumps that their nodes distrust.
    pub distrusted_ms: u64,
}

/// The part of the [`ClusterTime`] by which a request judges values. The fields ascend.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ExpiryTime {
    /// [`ClusterTime::agreed`].
    pub agreed: WallMs,
    /// [`ClusterTime::now`].
    pub hides_upto: WallMs,
    /// [`TtlStart::at`].
    pub latest: WallMs,
}

impl ClusterTime {
    /// The time for clients and credentials: this node's wall clock `own`, unless the others outvote it by more than
    /// [`CLOCK_OFF_MS`]. A node by itself, or one of two, is never outvoted.
    pub fn correct(&self, own: WallMs) -> WallMs {
        let nearest = own.max(self.now).min(self.ttl_start.at);
        if nearest.0.abs_diff(own.0) > CLOCK_OFF_MS { nearest } else { own }
    }

    /// The times by which a request judges values.
    pub fn for_values(&self) -> ExpiryTime {
        ExpiryTime { agreed: self.agreed, hides_upto: self.now, latest: self.ttl_start.at }
    }
}

impl From<WallMs> for ExpiryTime {
    /// The time of a cluster whose clocks all show `now`.
    fn from(now: WallMs) -> ExpiryTime {
        ExpiryTime { agreed: now, hides_upto: now, latest: now }
    }
}

/// What a node tells its peers of its wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReport {
    pub wall: WallMs,
    /// How far it is ahead of the time that the node trusts, after a jump or a long stop. Peers delete by that time.
    pub distrusted_ms: u64,
}

/// What a node remembers of the time across a stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SavedTime {
    /// The latest time that the node trusted.
    pub trusted: WallMs,
    /// How long the node has run since it began to doubt its clock; zero if it has no doubt.
    pub doubted_ms: u64,
    /// How far its clock had jumped ahead, if it distrusted that; otherwise zero.
    pub jump_ms: u64,
}

impl SavedTime {
    /// Whether the clock has jumped since `before`, so that saving must not wait.
    pub fn has_jumped_since(&self, before: &SavedTime) -> bool {
        self.jump_ms.abs_diff(before.jump_ms) > CLOCK_JUMP_MS_MIN
    }
}

/// What a node knows of the clocks of its cluster.
#[derive(Clone, Debug)]
pub struct ClockCore {
    /// The offset of this node's wall clock when it was last trusted.
    trusted: i64,
    /// The offset that it has jumped to, and the monotonic time from which that is trusted.
    jump: Option<(i64, u64)>,
    /// `None` unless the node doubts how long it was stopped.
    resumed: Option<ResumedTime>,
    /// The other nodes whose clocks count.
    peers: BTreeSet<NodeId>,
    /// The reported clocks, also of members that do not count yet. So a majority is still known when they get a role.
    clocks: BTreeMap<NodeId, PeerClock>,
}

/// The time of the previous run, continued as if the node had never stopped.
#[derive(Clone, Copy, Debug)]
struct ResumedTime {
    offset: i64,
    /// The monotonic time until which it counts.
    until_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct PeerClock {
    offset: i64,
    /// [`ClockReport::distrusted_ms`].
    distrusted_ms: u64,
    /// The monotonic time of the report.
    reported_ms: u64,
    /// The monotonic time since which all reports have been too early.
    behind_since_ms: Option<u64>,
}

/// The state of a [`ClockCore`] in the form that tells the time in a few steps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockEstimate {
    trusted: i64,
    /// The latest offset at which this node's clock counts towards a majority.
    resumed: Option<i64>,
    /// The offsets of the peers that have reported, ascending.
    peers: Vec<i64>,
    /// The same without the jumps ahead that the peers distrust, ascending.
    peers_trusted: Vec<i64>,
    /// The number of nodes whose clocks count, this one included.
    nodes: usize,
}

impl ClockCore {
    /// A node by itself. It has nothing to compare its wall clock with, and so trusts it.
    pub fn new(now: ClockReading) -> ClockCore {
        ClockCore {
            trusted: offset(now.wall, now),
            jump: None,
            resumed: None,
            peers: BTreeSet::new(),
            clocks: BTreeMap::new(),
        }
    }

    /// The node has just started, and has read what [`ClockCore::to_save`] returned in its previous run.
    ///
    /// A jump that the node distrusted stays distrusted. After such a jump, or if the clock is far ahead of the saved
    /// time, the node cannot tell a long stop from a wrong clock. Its clock then counts for deletions as if the node had
    /// never stopped, until its peers confirm the time or it has run for [`CLOCK_DISTRUST_MS`] in all.
    pub fn resume(&mut self, now: ClockReading, saved: SavedTime) {
        let own = offset(now.wall, now);
        let before = offset(saved.trusted, now);
        let until_ms = now.monotonic_ms + CLOCK_DISTRUST_MS.saturating_sub(saved.doubted_ms);
        let has_jumped = saved.jump_ms > 0 && !is_on(Mutation::ClockJumpForgottenAtRestart);
        let without_jump = own.saturating_sub_unsigned(saved.jump_ms);
        // Otherwise the clock was set back during the stop.
        if has_jumped && !is_ahead(before, without_jump) {
            self.trusted = without_jump;
            self.jump = Some((own, until_ms));
        }
        let is_far_ahead = self.trusted > before.saturating_add_unsigned(CLOCK_START_GAP_MS_MAX)
            && !is_on(Mutation::ClockTrustedAtStart);
        if is_far_ahead || (has_jumped && is_ahead(self.trusted, before)) {
            self.resumed = Some(ResumedTime { offset: before, until_ms });
        }
    }

    /// What the next run needs.
    pub fn to_save(&self, now: ClockReading) -> SavedTime {
        let estimate = self.estimate();
        let time = estimate.at(now);
        let report = estimate.own_report(now);
        let in_an_hour_ms = now.monotonic_ms + CLOCK_DISTRUST_MS;
        let of_jump = time.jump_ms.map(|_| self.jump.map_or(in_an_hour_ms, |(_, until_ms)| until_ms));
        let of_gap = time.start_gap_ms.and(self.resumed).map(|resumed| resumed.until_ms);
        SavedTime {
            trusted: WallMs(report.wall.0.saturating_sub(report.distrusted_ms)),
            doubted_ms: of_jump.max(of_gap).map_or(0, |until_ms| in_an_hour_ms.saturating_sub(until_ms)),
            jump_ms: time.jump_ms.map_or(0, |jump_ms| jump_ms.max(0).cast_unsigned()),
        }
    }

    /// Names the other nodes whose clocks count.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.peers = peers.into_iter().collect();
    }

    /// Follows this node's wall clock, unless it has jumped. A jump is trusted once it has lasted for
    /// [`CLOCK_DISTRUST_MS`]. So is the jump of a peer that has been silent for as long.
    pub fn tick(&mut self, now: ClockReading) {
        let own = offset(now.wall, now);
        let same_jump = self.jump.filter(|(to, _)| !is_jump(*to, own));
        let until_ms = same_jump.map_or(now.monotonic_ms + CLOCK_DISTRUST_MS, |(_, until_ms)| until_ms);
        if is_jump(self.trusted, own) && now.monotonic_ms < until_ms {
            self.jump = Some((own, until_ms));
        } else {
            self.trusted = own;
            self.jump = None;
        }
        self.clocks.retain(|node, clock| {
            let is_silent = now.monotonic_ms.saturating_sub(clock.reported_ms) >= CLOCK_DISTRUST_MS;
            if is_silent {
                clock.distrusted_ms = 0;
            }
            !is_silent || self.peers.contains(node)
        });
        let is_confirmed = self.is_confirmed(own.min(self.trusted));
        self.resumed.take_if(|resumed| is_confirmed || resumed.until_ms <= now.monotonic_ms);
    }

    /// The known clocks that count.
    fn peer_clocks(&self) -> impl Iterator<Item = &PeerClock> {
        self.peers.iter().filter_map(|peer| self.clocks.get(peer))
    }

    /// Whether the trusted clocks of a majority have reached `own` without this node's, or that of its only peer.
    fn is_confirmed(&self, own: i64) -> bool {
        let confirming = self.peer_clocks().filter(|peer| !is_ahead(own, peer.trusted()));
        confirming.count() >= majority_of(self.peers.len() + 1).min(self.peers.len()).max(1)
    }

    /// Takes this node's wall clock as right, whether or not it has jumped.
    pub fn trust(&mut self, now: ClockReading) {
        self.trusted = offset(now.wall, now);
        self.jump = None;
        self.resumed = None;
    }

    /// A peer's message has arrived, with the peer's clock when it was sent.
    ///
    /// A delay on the way or a pause of this node makes that clock seem behind. So a report that is earlier than expected
    /// counts only if the following ones are too.
    pub fn report(&mut self, now: ClockReading, peer: NodeId, report: ClockReport) {
        let ClockReport { wall, distrusted_ms } = report;
        let reported = offset(wall, now);
        if let Some(known) = self.clocks.get_mut(&peer)
            && reported.saturating_add_unsigned(PEER_CLOCK_DELAY_MS_MAX) < known.offset
        {
            let since_ms = *known.behind_since_ms.get_or_insert(now.monotonic_ms);
            if now.monotonic_ms.saturating_sub(since_ms) < PEER_CLOCK_SETBACK_MS {
                return;
            }
        }
        let reported_ms = now.monotonic_ms;
        self.clocks
            .insert(peer, PeerClock { offset: reported, distrusted_ms, reported_ms, behind_since_ms: None });
    }

    /// The estimate that holds until the next change.
    pub fn estimate(&self) -> ClockEstimate {
        let (mut peers, mut peers_trusted): (Vec<_>, Vec<_>) =
            self.peer_clocks().map(|peer| (peer.offset, peer.trusted())).unzip();
        peers.sort_unstable();
        peers_trusted.sort_unstable();
        let resumed = self.resumed.map(|resumed| resumed.offset);
        ClockEstimate { trusted: self.trusted, resumed, peers, peers_trusted, nodes: self.peers.len() + 1 }
    }
}

impl PeerClock {
    /// The offset that the peer trusts.
    fn trusted(&self) -> i64 {
        self.offset.saturating_sub_unsigned(self.distrusted_ms)
    }
}

impl ClockEstimate {
    /// The cluster's time at `now`.
    pub fn at(&self, now: ClockReading) -> ClusterTime {
        let own = offset(now.wall, now);
        let jump_ms = is_jump(self.trusted, own).then(|| own - self.trusted);
        // After a jump, this node's time may be either of the two.
        let other = if jump_ms.is_some() { self.trusted } else { own };
        let early = own.min(other);
        let late = own.max(other);
        let time = |offset: i64| WallMs(now.monotonic_ms.saturating_add_signed(offset));
        let known = self.peers.len() + 1;
        let resumed = self.resumed.filter(|resumed| *resumed < early);
        let agreed = majority_time(self.nodes, &self.peers_trusted, Some(resumed.unwrap_or(early)));
        let of_known = majority_time(known, &self.peers, Some(early)).unwrap_or(early);
        let start = ranked(&self.peers, known / 2, late);
        debug_assert!(agreed <= Some(of_known), "a value is hidden before it is deleted");
        debug_assert!(of_known <= start, "no time to live begins in the past");
        let trusted_start = ranked(&self.peers_trusted, known / 2, resumed.unwrap_or(other));
        let unless = |mutation, right: WallMs| if is_on(mutation) { time(early) } else { right };
        let deletes_upto = agreed.map_or(WallMs(0), |agreed| time(agreed.min(early)));
        ClusterTime {
            now: unless(Mutation::HiddenByOwnClock, time(of_known)),
            ttl_start: TtlStart {
                at: unless(Mutation::TtlFromOwnClock, time(start)),
                distrusted_ms: if is_ahead(start, trusted_start) { start.abs_diff(trusted_start) } else { 0 },
            },
            agreed: agreed.map_or(WallMs(0), time),
            deletes_upto: unless(Mutation::DeletedByOwnClock, deletes_upto),
            jump_ms,
            start_gap_ms: resumed.map(|resumed| early.abs_diff(resumed)),
        }
    }

    /// What this node tells its peers at `now`.
    pub fn own_report(&self, now: ClockReading) -> ClockReport {
        let ClusterTime { jump_ms, start_gap_ms, .. } = self.at(now);
        let jump_ms = jump_ms.map_or(0, |jump_ms| jump_ms.max(0).cast_unsigned());
        ClockReport { wall: now.wall, distrusted_ms: jump_ms.saturating_add(start_gap_ms.unwrap_or(0)) }
    }
}

fn offset(wall: WallMs, now: ClockReading) -> i64 {
    wall.0.min(WALL_MS_MAX).cast_signed().saturating_sub_unsigned(now.monotonic_ms)
}

fn is_jump(from: i64, to: i64) -> bool {
    from.abs_diff(to) > CLOCK_JUMP_MS_MIN && !is_on(Mutation::ClockJumpTrusted)
}

/// Whether `offset` is later than `other` by more than right clocks differ.
fn is_ahead(offset: i64, other: i64) -> bool {
    offset > other.saturating_add_unsigned(CLOCK_JUMP_MS_MIN)
}

/// The latest time that the clocks of a majority of `nodes` nodes have reached; `None` if too few clocks are known.
///
/// `peers` are the known clocks of other nodes, ascending. `own` is this node's clock, if the node is one of `nodes`.
/// A minority of wrong clocks cannot move the result beyond the right ones, if all right ones are known.
pub fn majority_time<T: Ord + Copy>(nodes: usize, peers: &[T], own: Option<T>) -> Option<T> {
    debug_assert!(peers.is_sorted(), "the clocks ascend");
    let rank = (peers.len() + usize::from(own.is_some())).checked_sub(majority_of(nodes))?;
    Some(own.map_or_else(|| peers[rank], |own| ranked(peers, rank, own)))
}

fn majority_of(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// The clock at `rank`, counted from the earliest, among `own` and the ascending `peers`.
fn ranked<T: Ord + Copy>(peers: &[T], rank: usize, own: T) -> T {
    let not_below = rank.checked_sub(1).map_or(own, |below| own.max(peers[below]));
    peers.get(rank).map_or(not_below, |above| not_below.min(*above))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_clock_is_corrected_only_if_it_is_outvoted_and_far_off() {
        const RIGHT: u64 = 10 * CLOCK_DISTRUST_MS;
        let corrected = |started: u64, own: u64, peers: &[u64]| {
            let at = |wall| ClockReading { wall: WallMs(wall), monotonic_ms: 0 };
            let mut core = ClockCore::new(at(started));
            core.set_peers((0..peers.len()).map(|peer| NodeId([peer as u8; 32])));
            for (peer, wall) in (0..).zip(peers) {
                core.report(
                    at(own),
                    NodeId([peer; 32]),
                    ClockReport { wall: WallMs(*wall), distrusted_ms: 0 },
                );
            }
            core.estimate().at(at(own)).correct(WallMs(own)).0
        };
        for wrong in [RIGHT - CLOCK_DISTRUST_MS, RIGHT + CLOCK_OFF_MS + 1] {
            for started in [RIGHT, wrong] {
                assert_eq!(corrected(started, wrong, &[RIGHT, RIGHT]), RIGHT);
                assert_eq!(corrected(started, RIGHT, &[wrong, RIGHT]), RIGHT);
                assert_eq!(corrected(started, RIGHT, &[wrong]), RIGHT);
                assert_eq!(corrected(started, RIGHT, &[]), RIGHT, "a single node's clock was set right");
            }
        }
        assert_eq!(corrected(RIGHT, RIGHT, &[RIGHT - CLOCK_OFF_MS; 2]), RIGHT);
    }

    proptest! {
        #[test]
        fn it_is_the_latest_time_that_more_than_half_of_the_nodes_have_reached(
            mut peers in prop::collection::vec(0..9_u64, 0..7),
            own in prop::option::of(0..9_u64),
            silent in 0..4_usize,
        ) {
            peers.sort_unstable();
            let clocks = || peers.iter().copied().chain(own);
            let nodes = clocks().count() + silent;
            let is_reached = |time: &u64| 2 * clocks().filter(|clock| clock >= time).count() > nodes;
            prop_assert_eq!(majority_time(nodes, &peers, own), (0..9).rfind(is_reached));
        }
    }
}
