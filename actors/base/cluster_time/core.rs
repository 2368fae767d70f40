//! Estimates the cluster's time from this node's clocks and the wall clocks that its peers report.
//!
//! Every wall clock is kept as its *offset* from this node's monotonic clock. So what is known of a
//! peer stays true when this node's wall clock jumps, and when the peer falls silent.

use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{
    CLOCK_DISTRUST_MS, CLOCK_JUMP_MS_MIN, CLOCK_OFF_MS, CLOCK_START_GAP_MS_MAX,
    PEER_CLOCK_DELAY_MS_MAX, PEER_CLOCK_SETBACK_MS, WALL_MS_MAX,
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

/// What a node knows of the time: how late it is at the earliest, and at the latest. The times
/// ascend, except `estimate`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterTime {
    /// Values are deleted in the background by this time: `agreed`, or this node's clock if that is
    /// earlier.
    pub deletes_upto: WallMs,
    /// The latest time that a majority of *all* nodes have reached and trust; zero while no
    /// majority is known.
    pub agreed: WallMs,
    /// Dots follow this time: `earliest`, but only as far as this node trusts its clock while no
    /// majority is known.
    pub for_dots: WallMs,
    /// The latest time that a majority of the *known* clocks have reached. Values are hidden by it.
    pub earliest: WallMs,
    /// The median of the known clocks, or the later of the two in the middle. A time to live begins
    /// at it.
    pub latest: Result<WallMs, TimeUnknown>,
    /// How much earlier `latest` would be without the jumps that their nodes distrust.
    pub distrusted_ms: u64,
    /// The time for clients: this node's clock, unless it is behind or outvoted by more than
    /// [`CLOCK_OFF_MS`].
    pub estimate: WallMs,
}

/// Any time may have passed since [`ClusterTime::earliest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this depends on the time, and the node cannot trust its clock: try again, or see `troupe status`"
)]
pub struct TimeUnknown;

impl ClusterTime {
    /// Whether the `estimate` has reached `unix_ms`. Fails if it has not, but a clock that is far
    /// ahead of it may have.
    pub fn has_passed(&self, unix_ms: u64) -> Result<bool, TimeUnknown> {
        if unix_ms <= self.estimate.0 {
            return Ok(true);
        }
        if unix_ms <= self.latest?.0 {
            self.current()?;
        }
        Ok(false)
    }

    /// The `estimate`, if it is at most [`CLOCK_OFF_MS`] before the latest time.
    pub fn current(&self) -> Result<WallMs, TimeUnknown> {
        let is_near = self.latest?.0 <= self.estimate.0 + CLOCK_OFF_MS;
        is_near.then_some(self.estimate).ok_or(TimeUnknown)
    }
}

impl From<WallMs> for ClusterTime {
    /// The time of a cluster whose clocks all show `now`.
    fn from(now: WallMs) -> ClusterTime {
        ClusterTime {
            deletes_upto: now,
            agreed: now,
            for_dots: now,
            earliest: now,
            latest: Ok(now),
            distrusted_ms: 0,
            estimate: now,
        }
    }
}

impl Default for ClusterTime {
    fn default() -> ClusterTime {
        WallMs(0).into()
    }
}

/// Why a node distrusts its own wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockDoubt {
    /// How far the clock is ahead of the time that the node trusts (or behind it, if negative).
    pub jump_ms: Option<i64>,
    /// How long the node was stopped by that clock.
    pub start_gap_ms: Option<u64>,
}

/// What a node tells its peers of its wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReport {
    pub wall: WallMs,
    /// How far it is ahead of the time that the node is certain of; negative if the clock is behind
    /// that.
    pub distrusted_ms: i64,
}

/// What a node remembers of the time across a stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SavedTime {
    /// The latest time that had certainly come.
    pub trusted: WallMs,
    /// How long the node has run since it began to doubt its clock; zero if it has no doubt.
    pub doubted_ms: u64,
    /// How far its clock had jumped ahead, if it distrusted that; otherwise zero.
    pub jump_ms: u64,
}

impl SavedTime {
    /// Whether the clock has jumped or the time has gone back since `before`, so that saving must
    /// not wait.
    pub fn has_jumped_since(&self, before: &SavedTime) -> bool {
        self.jump_ms.abs_diff(before.jump_ms) > CLOCK_JUMP_MS_MIN
            || before.trusted.0.saturating_sub(self.trusted.0) > CLOCK_OFF_MS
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
    /// This node's offset when a peer last showed that the monotonic clock had not stood still.
    awake: i64,
    /// The offset ahead of `awake` that the wall clock has leapt to, and the monotonic time at
    /// which that was noticed.
    leap: Option<(i64, u64)>,
    /// The other nodes whose clocks count.
    peers: BTreeSet<NodeId>,
    /// The reported clocks, also of members that do not count yet. So a majority is still known
    /// when they get a role.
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
    distrusted_ms: i64,
    /// How long the report may have been on its way.
    transit_ms: u64,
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
    awake: i64,
    /// The offsets of the peers that have reported, each list ascending: see [`PeerClock`].
    peers_earliest: Vec<i64>,
    peers_trusted: Vec<i64>,
    peers_latest: Vec<i64>,
    /// The number of nodes whose clocks count, this one included.
    nodes: usize,
}

/// The offsets between which this node's own clocks put the time.
struct OwnClock {
    /// `earliest` without a doubted stop.
    certain: i64,
    earliest: i64,
    /// [`NO_BOUND`] if the wall clock is behind the trusted time by more than [`CLOCK_OFF_MS`].
    latest: i64,
    doubt: ClockDoubt,
}

/// The latest offset of a clock that is behind. It is below all others, so a median ignores a
/// minority of such clocks.
const NO_BOUND: i64 = i64::MIN;

/// The end of the distrust of a clock that was behind at the start. Nobody has set it, so waiting
/// does not make it right.
const NEVER: u64 = u64::MAX;

impl ClockCore {
    /// A node by itself. It has nothing to compare its wall clock with, and so trusts it.
    pub fn new(now: ClockReading) -> ClockCore {
        ClockCore {
            trusted: offset(now.wall, now),
            jump: None,
            resumed: None,
            awake: offset(now.wall, now),
            leap: None,
            peers: BTreeSet::new(),
            clocks: BTreeMap::new(),
        }
    }

    /// The node has just started, and has read what [`ClockCore::to_save`] returned in its previous
    /// run.
    ///
    /// A jump that the node distrusted stays distrusted. After such a jump, or if the clock is far
    /// ahead of the saved time, the node cannot tell a long stop from a wrong clock. Its clock then
    /// counts for deletions as if the node had never stopped, until its peers confirm the time or
    /// it has run for [`CLOCK_DISTRUST_MS`] in all. If the clock is behind the saved time, that
    /// time counts on in its place.
    pub fn resume(&mut self, now: ClockReading, saved: SavedTime) {
        let own = offset(now.wall, now);
        let before = offset(saved.trusted, now);
        if is_behind(own, before) && !is_on(Mutation::OldClockTrustedAtStart) {
            self.trusted = before;
            self.jump = Some((own, NEVER));
            return;
        }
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
            self.resumed = Some(ResumedTime {
                offset: before,
                until_ms,
            });
        }
    }

    /// What the next run needs.
    pub fn to_save(&self, now: ClockReading) -> SavedTime {
        let estimate = self.estimate();
        let agreed = estimate.at(now).agreed;
        let OwnClock { certain, doubt, .. } = estimate.own(now);
        let jump_ms = doubt
            .jump_ms
            .map_or(0, |jump_ms| jump_ms.max(0).cast_unsigned());
        let in_an_hour_ms = now.monotonic_ms + CLOCK_DISTRUST_MS;
        let of_jump = self
            .jump
            .filter(|_| jump_ms > 0)
            .map(|(_, until_ms)| until_ms);
        let of_gap = doubt
            .start_gap_ms
            .and(self.resumed)
            .map(|resumed| resumed.until_ms);
        SavedTime {
            trusted: if agreed > WallMs(0) {
                agreed
            } else {
                time(certain, now)
            },
            doubted_ms: of_jump
                .max(of_gap)
                .map_or(0, |until_ms| in_an_hour_ms.saturating_sub(until_ms)),
            jump_ms,
        }
    }

    /// Names the other nodes whose clocks count.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.peers = peers.into_iter().collect();
    }

    /// Follows this node's wall clock, unless it has jumped. A jump is trusted once it has lasted
    /// for [`CLOCK_DISTRUST_MS`]. So is the jump ahead of a peer that has been silent for as long.
    pub fn tick(&mut self, now: ClockReading) {
        let own = offset(now.wall, now);
        if !is_behind(own, self.trusted)
            && self
                .jump
                .take_if(|(_, until_ms)| *until_ms == NEVER)
                .is_some()
        {
            // The time has come. The node goes on as if it had started with it.
            let saved = SavedTime {
                trusted: time(self.trusted, now),
                doubted_ms: 0,
                jump_ms: 0,
            };
            self.trusted = own;
            self.resume(now, saved);
        }
        let agrees =
            |peer: &PeerClock| peer.distrusted_ms == 0 && peer.offset.abs_diff(own) <= CLOCK_OFF_MS;
        if is_behind(own, self.trusted) && self.is_confirmed(agrees) {
            self.trust(now);
        }
        self.note_leap(now);
        let same_jump = self.jump.filter(|(to, _)| !is_jump(*to, own));
        let until_ms = same_jump.map_or(now.monotonic_ms + CLOCK_DISTRUST_MS, |(_, until_ms)| {
            until_ms
        });
        if is_jump(self.trusted, own) && now.monotonic_ms < until_ms {
            self.jump = Some((own, until_ms));
        } else {
            self.trusted = own;
            self.jump = None;
        }
        self.clocks.retain(|node, clock| {
            let is_silent = now.monotonic_ms.saturating_sub(clock.reported_ms) >= CLOCK_DISTRUST_MS;
            if is_silent {
                clock.distrusted_ms = clock.distrusted_ms.min(0);
            }
            !is_silent || self.peers.contains(node)
        });
        let is_confirmed =
            self.is_confirmed(|peer| !is_ahead(own.min(self.trusted), peer.trusted()));
        self.resumed
            .take_if(|resumed| is_confirmed || resumed.until_ms <= now.monotonic_ms);
    }

    /// The known clocks that count.
    fn peer_clocks(&self) -> impl Iterator<Item = &PeerClock> {
        self.peers.iter().filter_map(|peer| self.clocks.get(peer))
    }

    /// Starts the wait for a peer's report if the wall clock is ahead of `awake`. Returns how long
    /// it has lasted.
    fn note_leap(&mut self, now: ClockReading) -> u64 {
        let own = offset(now.wall, now);
        self.leap
            .take_if(|(to, _)| to.abs_diff(own) > CLOCK_JUMP_MS_MIN);
        if !is_ahead(own, self.awake) {
            self.awake = own;
            return 0;
        }
        now.monotonic_ms
            .saturating_sub(self.leap.get_or_insert((own, now.monotonic_ms)).1)
    }

    /// Whether a majority `agrees` without this node, or its only peer does.
    fn is_confirmed(&self, agrees: impl Fn(&PeerClock) -> bool) -> bool {
        let confirming = self.peer_clocks().filter(|peer| agrees(peer));
        confirming.count()
            >= majority_of(self.peers.len() + 1)
                .min(self.peers.len())
                .max(1)
    }

    /// Takes this node's wall clock as right, whether or not it has jumped.
    pub fn trust(&mut self, now: ClockReading) {
        self.trusted = offset(now.wall, now);
        self.awake = self.trusted;
        self.jump = None;
        self.resumed = None;
    }

    /// A peer's message has arrived, with the peer's clock when it was sent, at most `transit_ms`
    /// ago.
    ///
    /// A delay on the way or a pause of this node makes that clock seem behind. So a report that is
    /// earlier than expected counts only if the following ones are too.
    pub fn report(
        &mut self,
        now: ClockReading,
        peer: NodeId,
        report: ClockReport,
        transit_ms: u64,
    ) {
        // The first messages after a suspension may have waited since before it.
        if self.note_leap(now) >= PEER_CLOCK_SETBACK_MS && self.peers.contains(&peer) {
            self.awake = offset(now.wall, now);
        }
        let ClockReport {
            wall,
            distrusted_ms,
        } = report;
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
        let transit_ms = if is_on(Mutation::ClockTransitIgnored) {
            0
        } else {
            transit_ms
        };
        let clock = PeerClock {
            offset: reported,
            distrusted_ms,
            transit_ms,
            reported_ms,
            behind_since_ms: None,
        };
        self.clocks.insert(peer, clock);
    }

    /// The estimate that holds until the next change.
    pub fn estimate(&self) -> ClockEstimate {
        let ascending = |bound: fn(&PeerClock) -> i64| {
            let mut offsets: Vec<i64> = self.peer_clocks().map(bound).collect();
            offsets.sort_unstable();
            offsets
        };
        ClockEstimate {
            trusted: self.trusted,
            resumed: self.resumed.map(|resumed| resumed.offset),
            awake: self.awake,
            peers_earliest: ascending(PeerClock::earliest),
            peers_trusted: ascending(PeerClock::trusted),
            peers_latest: ascending(PeerClock::latest),
            nodes: self.peers.len() + 1,
        }
    }
}

impl PeerClock {
    /// The offset that the peer is certain of.
    fn trusted(&self) -> i64 {
        self.offset
            .saturating_sub(self.distrusted_ms)
            .min(WALL_MS_MAX.cast_signed())
    }

    fn earliest(&self) -> i64 {
        self.offset.max(self.trusted())
    }

    fn latest(&self) -> i64 {
        if self.distrusted_ms < 0 {
            NO_BOUND
        } else {
            self.offset.saturating_add_unsigned(self.transit_ms)
        }
    }
}

impl ClockEstimate {
    /// The cluster's time at `now`.
    pub fn at(&self, now: ClockReading) -> ClusterTime {
        let own = self.own(now);
        let known = self.peers_earliest.len() + 1;
        let agreed = majority_time(self.nodes, &self.peers_trusted, Some(own.certain));
        let earliest = ranked(&self.peers_earliest, (known - 1) / 2, own.earliest);
        let median = ranked(
            &self.peers_earliest,
            known / 2,
            own.earliest.max(own.latest),
        );
        debug_assert!(
            agreed <= Some(earliest),
            "a value is hidden before it is deleted"
        );
        let latest = self.latest(&own, median);
        // A jump back leaves the trusted time at the later of the two.
        let has_jumped_back = own.doubt.jump_ms.is_some_and(|jump_ms| jump_ms < 0);
        let is_later = has_jumped_back && own.doubt.start_gap_ms.is_none();
        let own_trusted = if is_later {
            own.earliest.max(own.latest)
        } else {
            own.certain
        };
        let trusted_median = ranked(&self.peers_trusted, known / 2, own_trusted);
        let wall = offset(now.wall, now);
        let estimate = match wall.clamp(earliest, median) {
            _ if own.latest == NO_BOUND => latest.unwrap_or(earliest),
            nearest if nearest.abs_diff(wall) > CLOCK_OFF_MS => nearest,
            _ => wall,
        };
        let time = |offset| time(offset, now);
        let unless = |mutation, right: WallMs| {
            if is_on(mutation) {
                time(own.earliest)
            } else {
                right
            }
        };
        let deletes_upto =
            agreed.map_or(WallMs(0), |agreed| time(agreed.min(own.earliest).min(wall)));
        ClusterTime {
            deletes_upto: unless(Mutation::DeletedByOwnClock, deletes_upto),
            agreed: agreed.map_or(WallMs(0), time),
            for_dots: time(if agreed.is_some() {
                earliest
            } else {
                earliest.min(own.certain)
            }),
            earliest: unless(Mutation::HiddenByOwnClock, time(earliest)),
            latest: latest.map(|latest| unless(Mutation::TtlFromOwnClock, time(latest))),
            distrusted_ms: if is_ahead(median, trusted_median) {
                median.abs_diff(trusted_median)
            } else {
                0
            },
            estimate: time(estimate),
        }
    }

    /// Why this node distrusts its clock at `now`.
    pub fn doubt(&self, now: ClockReading) -> ClockDoubt {
        self.own(now).doubt
    }

    /// What this node tells its peers at `now`.
    pub fn own_report(&self, now: ClockReading) -> ClockReport {
        ClockReport {
            wall: now.wall,
            distrusted_ms: offset(now.wall, now) - self.own(now).certain,
        }
    }

    /// The upper bound of the time, given the `median` of the clocks' lower bounds.
    fn latest(&self, own: &OwnClock, median: i64) -> Result<i64, TimeUnknown> {
        let bound = ranked(
            &self.peers_latest,
            self.peers_latest.len().div_ceil(2),
            own.latest,
        );
        // A leap of the wall clock may be a suspension, by which all that is known of the peers
        // lags.
        let may_have_slept =
            is_ahead(own.latest, self.awake) && !is_on(Mutation::SuspensionIgnored);
        // A clock that agrees with the others is more exact than their reports.
        let counts = may_have_slept || !is_ahead(own.latest, bound);
        let reached = if counts {
            median.max(own.latest)
        } else {
            median
        };
        if is_behind(bound, reached) {
            Err(TimeUnknown)
        } else {
            Ok(bound.max(reached))
        }
    }

    fn own(&self, now: ClockReading) -> OwnClock {
        let wall = offset(now.wall, now);
        let jump_ms = is_jump(self.trusted, wall).then(|| wall - self.trusted);
        // After a jump, the time may be either of the two.
        let other = if jump_ms.is_some() {
            self.trusted
        } else {
            wall
        };
        let proven = self.resumed.map_or(other, |resumed| resumed.min(other));
        let is_behind = is_behind(wall, other);
        let earliest = if is_behind {
            wall.max(proven)
        } else {
            wall.min(other)
        };
        let latest = if is_behind { NO_BOUND } else { wall.max(other) };
        let start_gap_ms = (proven < earliest).then(|| earliest.abs_diff(proven));
        OwnClock {
            certain: earliest.min(proven),
            earliest,
            latest,
            doubt: ClockDoubt {
                jump_ms,
                start_gap_ms,
            },
        }
    }
}

fn time(offset: i64, now: ClockReading) -> WallMs {
    WallMs(now.monotonic_ms.saturating_add_signed(offset))
}

fn offset(wall: WallMs, now: ClockReading) -> i64 {
    wall.0
        .min(WALL_MS_MAX)
        .cast_signed()
        .saturating_sub_unsigned(now.monotonic_ms)
}

fn is_jump(from: i64, to: i64) -> bool {
    from.abs_diff(to) > CLOCK_JUMP_MS_MIN && !is_on(Mutation::ClockJumpTrusted)
}

/// Whether `offset` is later than `other` by more than right clocks differ.
fn is_ahead(offset: i64, other: i64) -> bool {
    offset > other.saturating_add_unsigned(CLOCK_JUMP_MS_MIN)
}

/// Whether `offset` is so much earlier than `other` that one of them is wrong.
fn is_behind(offset: i64, other: i64) -> bool {
    offset.saturating_add_unsigned(CLOCK_OFF_MS) < other
}

/// The latest time that the clocks of a majority of `nodes` nodes have reached; `None` if too few
/// clocks are known.
///
/// `peers` are the known clocks of other nodes, ascending. `own` is this node's clock, if the node
/// is one of `nodes`. A minority of wrong clocks cannot move the result beyond the right ones, if
/// all right ones are known.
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
    let not_below = rank
        .checked_sub(1)
        .map_or(own, |below| own.max(peers[below]));
    peers
        .get(rank)
        .map_or(not_below, |above| not_below.min(*above))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_clock_is_corrected_only_if_it_is_outvoted_and_far_off() {
        const RIGHT: u64 = 10 * CLOCK_DISTRUST_MS;
        let corrected = |started: u64, own: u64, peers: &[u64]| {
            let at = |wall| ClockReading {
                wall: WallMs(wall),
                monotonic_ms: 0,
            };
            let mut core = ClockCore::new(at(started));
            core.set_peers((0..peers.len()).map(|peer| NodeId([peer as u8; 32])));
            for (peer, wall) in (0..).zip(peers) {
                core.report(
                    at(own),
                    NodeId([peer; 32]),
                    ClockReport {
                        wall: WallMs(*wall),
                        distrusted_ms: 0,
                    },
                    0,
                );
            }
            core.estimate().at(at(own)).estimate.0
        };
        for wrong in [RIGHT - CLOCK_DISTRUST_MS, RIGHT + CLOCK_OFF_MS + 1] {
            for started in [RIGHT, wrong] {
                assert_eq!(corrected(started, wrong, &[RIGHT, RIGHT]), RIGHT);
                assert_eq!(corrected(started.min(RIGHT), RIGHT, &[wrong, RIGHT]), RIGHT);
            }
            assert_eq!(corrected(RIGHT, RIGHT, &[wrong]), RIGHT);
        }
        assert_eq!(
            corrected(RIGHT - CLOCK_DISTRUST_MS, RIGHT, &[]),
            RIGHT,
            "a single node's clock was set right"
        );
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
