//! Estimates the cluster's time from this node's clocks and the wall clocks that its peers report.
//!
//! Every wall clock is kept as its *offset* from this node's monotonic clock. So what is known of a
//! peer stays true when this node's wall clock jumps, and when the peer falls silent.

use super::own::{
    ClockReading, OwnClock, SavedTime, UntrustedClock, is_ahead, is_behind, offset, time,
};
use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{
    CLOCK_CORRECTION_MS_MAX, CLOCK_JUMP_MS_MIN, CLOCK_OFF_MS, CLOCK_UNTRUSTED_MS,
    PEER_CLOCK_DELAY_MS_MAX, PEER_CLOCK_SETBACK_MS, WALL_MS_MAX,
};
use crate::mutation;
use std::collections::{BTreeMap, BTreeSet};

/// What a node knows of the time: how late it is at the earliest, and at the latest. The times
/// ascend up to `latest`.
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
    /// How far `latest` is after `earliest` because of an untrusted clock: this node's was set
    /// back, or one of two has leapt ahead. Zero if the clocks agree.
    pub untrusted_ms: u64,
    /// The time for clients: this node's clock, unless it is behind or outvoted by more than
    /// [`CLOCK_OFF_MS`].
    pub estimate: WallMs,
    /// The highest `estimate` since the last correction, also before a restart.
    pub highest: WallMs,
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

    /// The `estimate`, if it is at most [`CLOCK_OFF_MS`] before the latest time, not counting a
    /// correction of the clock.
    pub fn current(&self) -> Result<WallMs, TimeUnknown> {
        let corrected_ms = self.untrusted_ms.min(CLOCK_CORRECTION_MS_MAX);
        let is_near = self.latest?.0 <= self.estimate.0 + corrected_ms + CLOCK_OFF_MS;
        is_near.then_some(self.estimate).ok_or(TimeUnknown)
    }

    /// The date of a revocation that is made now. It is the [current](ClusterTime::current) time,
    /// unless a clock was set back by up to [`CLOCK_CORRECTION_MS_MAX`]: credentials may then carry
    /// a later date.
    pub fn for_revocations(&self) -> Result<WallMs, TimeUnknown> {
        let mut date = self.current()?;
        mutation!(RevocationDatedAfterSetBack => return Ok(date));

        // A date that is further ahead might lock the user out for years.
        if self.highest.0 <= date.0 + CLOCK_CORRECTION_MS_MAX {
            date = date.max(self.highest);
        }

        // The issuer's clock may not have been set back.
        if self.untrusted_ms > 0 {
            date = date.max(self.latest?);
        }
        Ok(date)
    }

    /// Whether the time is known, and more than [`CLOCK_CORRECTION_MS_MAX`] before `then`. Values
    /// that were hidden then may be shown again, although no write has touched them.
    pub fn has_gone_back_from(&self, then: WallMs) -> bool {
        self.latest.is_ok() && self.earliest.0 + CLOCK_CORRECTION_MS_MAX < then.0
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
            untrusted_ms: 0,
            estimate: now,
            highest: now,
        }
    }
}

impl Default for ClusterTime {
    fn default() -> ClusterTime {
        WallMs(0).into()
    }
}

/// What a node tells its peers of its clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClockReport {
    pub wall: WallMs,
    /// How far it is ahead of the time that the node is certain of; negative if the clock is behind
    /// that.
    pub untrusted_ms: i64,
    /// The monotonic clock, which compares only with other reports of the same process.
    pub monotonic_ms: u64,
}

/// Where a [`ClockReport`] has come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportSource {
    pub peer: NodeId,
    /// The boot number of its process.
    pub boot: u64,
    /// How long the report may have been on its way.
    pub transit_ms: u64,
}

/// What a node knows of the clocks of its cluster.
#[derive(Clone, Debug)]
pub struct ClockCore {
    own: OwnClock,
    /// See [`SavedTime::highest`].
    highest: WallMs,
    /// The offset of [`ClusterTime::estimate`] at the last tick.
    ticked: i64,
    /// This node's offset when a peer last showed that the monotonic clock had not stood still.
    awake: i64,
    /// The offset ahead of `awake` that the wall clock has leapt to, and the monotonic time at
    /// which that was noticed.
    leap: Option<(i64, u64)>,
    /// See [`ClockEstimate::pauses`].
    pauses: u64,
    /// The other nodes whose clocks count.
    peers: BTreeSet<NodeId>,
    /// The reported clocks, also of members that do not count yet. So a majority is still known
    /// when they get a role.
    clocks: BTreeMap<NodeId, PeerClock>,
}

#[derive(Clone, Copy, Debug)]
struct PeerClock {
    offset: i64,
    /// [`ClockReport::untrusted_ms`].
    untrusted_ms: i64,
    /// How far the report may lag: by its transit, or by a pause of this machine.
    lag_ms: u64,
    /// [`ReportSource::boot`].
    boot: u64,
    /// [`ClockReport::monotonic_ms`].
    sent_ms: u64,
    /// This node's monotonic time when the report arrived.
    reported_ms: u64,
    /// The monotonic time since which all reports have been too early.
    behind_since_ms: Option<u64>,
}

/// The state of a [`ClockCore`] in the form that tells the time in a few steps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockEstimate {
    own: OwnClock,
    highest: WallMs,
    ticked: i64,
    awake: i64,
    pauses: u64,
    /// The offsets of the peers that have reported, each list ascending: see [`PeerClock`].
    peers_earliest: Vec<i64>,
    peers_trusted: Vec<i64>,
    peers_latest: Vec<i64>,
    /// The number of nodes whose clocks count, this one included.
    nodes: usize,
}

/// The latest offset of a clock that is behind. It is below all others, so a median ignores a
/// minority of such clocks.
const NO_BOUND: i64 = i64::MIN;

impl ClockCore {
    /// A node by itself. It has nothing to compare its wall clock with, and so trusts it.
    pub fn new(now: ClockReading) -> ClockCore {
        ClockCore {
            own: OwnClock::trusted(now),
            highest: now.wall,
            ticked: offset(now.wall, now),
            awake: offset(now.wall, now),
            leap: None,
            pauses: 0,
            peers: BTreeSet::new(),
            clocks: BTreeMap::new(),
        }
    }

    /// The node has just started, and has read what [`ClockCore::to_save`] returned in its previous
    /// run.
    pub fn resume(&mut self, now: ClockReading, saved: SavedTime) {
        self.own = OwnClock::resumed(now, saved);
        self.highest = self.highest.max(saved.highest);
    }

    /// What the next run needs.
    pub fn to_save(&self, now: ClockReading) -> SavedTime {
        let ClusterTime {
            agreed, highest, ..
        } = self.estimate().at(now);
        let mut saved = self.own.at(now).to_save(now, highest);

        // The majority's time is better evidence than this node's clock.
        if agreed > WallMs(0) {
            saved.trusted = agreed;
        }
        saved
    }

    /// The time, if it is known and more than [`CLOCK_CORRECTION_MS_MAX`] before one that this node
    /// has gone by. Something may then be dated in the future.
    pub fn set_back_to(&self, now: ClockReading) -> Option<WallMs> {
        let current = self.estimate().at(now).current().ok()?;
        (current.0 + CLOCK_CORRECTION_MS_MAX < self.highest.0).then_some(current)
    }

    /// A correction to `time` is recorded, so the dates that are far after it have been dealt with.
    /// Nearer ones still count [for revocations](ClusterTime::for_revocations).
    pub fn accept_set_back(&mut self, now: ClockReading, time: WallMs) {
        self.tick(now);
        if time.0 + CLOCK_CORRECTION_MS_MAX < self.highest.0 {
            self.highest = time;
        }
    }

    /// Names the other nodes whose clocks count.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.peers = peers.into_iter().collect();
    }

    /// Notes a jump of this node's wall clock, and trusts the clock once time or the peers have
    /// confirmed it.
    pub fn tick(&mut self, now: ClockReading) {
        self.own = self.own.at(now);
        self.note_leap(now);

        let time = self.estimate().at(now);
        self.highest = time.highest;
        self.ticked = offset(time.estimate, now);

        // The clock of a silent peer becomes trusted too. One that was behind is forgotten.
        self.clocks.retain(|node, clock| {
            if now.monotonic_ms.saturating_sub(clock.reported_ms) < CLOCK_UNTRUSTED_MS {
                return true;
            }
            let was_behind = clock.is_behind();
            clock.untrusted_ms = 0;
            !was_behind && self.peers.contains(node)
        });

        // A clock that went back to the time which the peers trust has been corrected.
        let wall = offset(now.wall, now);
        let shows_the_same =
            |peer: &PeerClock| peer.untrusted_ms == 0 && peer.offset.abs_diff(wall) <= CLOCK_OFF_MS;
        if self.own.has_gone_back() && self.is_confirmed(shows_the_same) {
            self.trust(now);
        }

        // A stop or a sleep was as long as it seemed, if the peers trust a time that is as late.
        let earliest = self.own.earliest();
        let has_reached =
            |peer: &PeerClock| !peer.is_behind() && !is_ahead(earliest, peer.trusted());
        if !self.own.has_gone_back() && self.is_confirmed(has_reached) {
            self.own.confirm_gaps();
        }
    }

    /// The known clocks that count.
    fn peer_clocks(&self) -> impl Iterator<Item = &PeerClock> {
        self.peers.iter().filter_map(|peer| self.clocks.get(peer))
    }

    /// Starts the wait for a peer's report if the wall clock is ahead of `awake`. Returns how long
    /// it has lasted.
    fn note_leap(&mut self, now: ClockReading) -> u64 {
        let own = offset(now.wall, now);

        // A further jump starts the wait again.
        self.leap
            .take_if(|(to, _)| to.abs_diff(own) > CLOCK_JUMP_MS_MIN);
        if !is_ahead(own, self.awake) {
            self.awake = own;
            return 0;
        }

        let (_, noticed_ms) = *self.leap.get_or_insert((own, now.monotonic_ms));
        now.monotonic_ms.saturating_sub(noticed_ms)
    }

    /// Whether a majority `agrees` without this node, or its only peer does.
    fn is_confirmed(&self, agrees: impl Fn(&PeerClock) -> bool) -> bool {
        let confirming = self.peer_clocks().filter(|peer| agrees(peer));
        let needed = majority_of(self.peers.len() + 1).min(self.peers.len());
        confirming.count() >= needed.max(1)
    }

    /// Takes this node's wall clock as right, whether or not it has jumped.
    pub fn trust(&mut self, now: ClockReading) {
        self.own = OwnClock::trusted(now);
        self.awake = offset(now.wall, now);
    }

    /// A peer's message has arrived, with the peer's clock when it was sent.
    ///
    /// A delay on the way or a pause of this node makes that clock seem behind. So a report that is
    /// earlier than expected counts only if the following ones are too.
    pub fn report(&mut self, now: ClockReading, source: ReportSource, report: ClockReport) {
        let peer = source.peer;

        // The first messages after a suspension may have waited since before it.
        if self.note_leap(now) >= PEER_CLOCK_SETBACK_MS && self.peers.contains(&peer) {
            self.awake = offset(now.wall, now);
        }

        let reported = offset(report.wall, now);
        if let Some(known) = self.clocks.get_mut(&peer)
            && reported.saturating_add_unsigned(PEER_CLOCK_DELAY_MS_MAX) < known.offset
        {
            let since_ms = *known.behind_since_ms.get_or_insert(now.monotonic_ms);
            if now.monotonic_ms.saturating_sub(since_ms) < PEER_CLOCK_SETBACK_MS {
                return;
            }
        }
        let reported_ms = now.monotonic_ms;
        let clock = PeerClock {
            offset: reported,
            untrusted_ms: report.untrusted_ms,
            lag_ms: source.transit_ms,
            boot: source.boot,
            sent_ms: report.monotonic_ms,
            reported_ms,
            behind_since_ms: None,
        };
        if let Some(known) = self.clocks.get(&peer)
            && self.peers.contains(&peer)
            && let Some(reached) = clock.offset_after_pause(known)
        {
            self.note_pause(now, known.offset, reached);
        }
        self.clocks.insert(peer, clock);
    }

    /// A peer's offset has moved `from` one `to` another because this machine stood still. The
    /// clocks that agreed with that peer may have moved as far, until they report again.
    ///
    /// One peer's word raises only the latest time, so it makes nothing expire.
    fn note_pause(&mut self, now: ClockReading, from: i64, to: i64) {
        mutation!(PauseUnnoticed => return);
        let before = self.estimate().at(now).latest;
        for clock in self.clocks.values_mut() {
            if !is_behind(clock.offset, from) && clock.offset < to {
                clock.lag_ms = clock.lag_ms.max(to.abs_diff(clock.offset));
            }
        }

        // After a sleep nothing was dated too early, because the wall clock has gone on.
        if let (Ok(before), Ok(after)) = (before, self.estimate().at(now).latest)
            && before.0 + CLOCK_JUMP_MS_MIN < after.0
        {
            self.pauses += 1;
        }
    }

    /// The estimate that holds until the next change.
    pub fn estimate(&self) -> ClockEstimate {
        let ascending = |bound: fn(&PeerClock) -> Option<i64>| {
            let mut offsets: Vec<i64> = self.peer_clocks().filter_map(bound).collect();
            offsets.sort_unstable();
            offsets
        };
        ClockEstimate {
            own: self.own,
            highest: self.highest,
            ticked: self.ticked,
            awake: self.awake,
            pauses: self.pauses,
            peers_earliest: ascending(|peer| Some(peer.earliest())),
            peers_trusted: ascending(|peer| (!peer.is_behind()).then(|| peer.trusted())),
            peers_latest: ascending(|peer| Some(peer.latest())),
            nodes: self.peers.len() + 1,
        }
    }
}

impl PeerClock {
    fn is_behind(&self) -> bool {
        self.untrusted_ms < 0
    }

    /// If this machine has stood still since the peer's `earlier` report: the latest offset that
    /// the peer's clock has reached by that alone.
    ///
    /// The evidence is that more time has passed on the peer's monotonic clock than on this node's.
    /// Its wall clock proves nothing, even if the peer trusts it, because it may have been set.
    fn offset_after_pause(&self, earlier: &PeerClock) -> Option<i64> {
        let there_ms = self.sent_ms.saturating_sub(earlier.sent_ms);
        let here_ms = self.reported_ms.saturating_sub(earlier.reported_ms);
        let pause_ms = there_ms.saturating_sub(here_ms);
        if self.boot != earlier.boot || pause_ms <= CLOCK_JUMP_MS_MIN {
            return None;
        }

        let without_steps = earlier
            .offset
            .saturating_add_unsigned(pause_ms.saturating_add(self.lag_ms));
        Some(self.latest().min(without_steps))
    }

    /// The offset that the peer is certain of.
    fn trusted(&self) -> i64 {
        self.offset
            .saturating_sub(self.untrusted_ms)
            .min(WALL_MS_MAX.cast_signed())
    }

    fn earliest(&self) -> i64 {
        self.offset.max(self.trusted())
    }

    fn latest(&self) -> i64 {
        if self.is_behind() {
            NO_BOUND
        } else {
            self.offset.saturating_add_unsigned(self.lag_ms)
        }
    }
}

impl ClockEstimate {
    /// The cluster's time at `now`.
    pub fn at(&self, now: ClockReading) -> ClusterTime {
        let own = self.own.at(now);
        let wall = offset(now.wall, now);
        let earliest = lower_median(&self.peers_earliest, own.earliest());
        let median = upper_median(&self.peers_earliest, own.latest().unwrap_or(own.earliest()));
        let trusted_median = upper_median(&self.peers_trusted, own.certain()).max(earliest);
        let latest = self.latest(own.latest().unwrap_or(NO_BOUND), wall, median);

        // A clock that is behind has no vote: it may be right, and the time before it wrong.
        let vote = own.latest().map(|_| own.certain());
        let agreed = majority_time(self.nodes, &self.peers_trusted, vote);
        debug_assert!(
            agreed <= Some(earliest),
            "a value is hidden before it is deleted"
        );

        // Clients get this node's clock, unless it is behind or far from the others.
        let estimate = match wall.clamp(earliest, median) {
            _ if own.latest().is_none() => latest.unwrap_or(earliest),
            _ if self.is_just_corrected(wall, median) => wall,
            nearest if nearest.abs_diff(wall) > CLOCK_OFF_MS => nearest,
            _ => wall,
        };

        // A clock that was set back since the last tick may have run on until just now.
        let reached = if is_ahead(self.ticked, estimate) {
            self.ticked
        } else {
            estimate
        };

        let time = |offset| time(offset, now);
        let deletes_upto = agreed.map_or(WallMs(0), |agreed| {
            time(agreed.min(own.earliest()).min(wall))
        });
        let hides_upto = time(earliest);
        mutation!(DeletedByOwnClock => let deletes_upto = time(own.earliest()));
        mutation!(HiddenByOwnClock => let hides_upto = time(own.earliest()));
        mutation!(HiddenByTrustedTime => let hides_upto = deletes_upto);
        mutation!(TtlFromOwnClock => let latest = latest.map(|_| own.earliest()));

        ClusterTime {
            deletes_upto,
            agreed: agreed.map_or(WallMs(0), time),
            for_dots: time(if agreed.is_some() {
                earliest
            } else {
                earliest.min(own.certain())
            }),
            earliest: hides_upto,
            latest: latest.map(time),
            untrusted_ms: if is_ahead(median, trusted_median) {
                median.abs_diff(trusted_median)
            } else {
                0
            },
            estimate: time(estimate),
            highest: self.highest.max(time(reached)),
        }
    }

    /// How often peers have revealed that this machine was paused with both its clocks. If that
    /// changes during a call, the call may have dated something too early.
    pub fn pauses(&self) -> u64 {
        self.pauses
    }

    /// Why this node's clock is untrusted at `now`.
    pub fn untrusted(&self, now: ClockReading) -> UntrustedClock {
        self.own.at(now).untrusted()
    }

    /// What this node tells its peers at `now`.
    pub fn own_report(&self, now: ClockReading) -> ClockReport {
        ClockReport {
            wall: now.wall,
            untrusted_ms: offset(now.wall, now) - self.own.at(now).certain(),
            monotonic_ms: now.monotonic_ms,
        }
    }

    /// The upper bound of the time, given the `median` of the clocks' lower bounds.
    fn latest(&self, own_latest: i64, wall: i64, median: i64) -> Result<i64, TimeUnknown> {
        let bound = upper_median(&self.peers_latest, own_latest);

        // A leap of the wall clock may be a suspension, by which all that is known of the peers
        // lags.
        let may_have_slept = is_ahead(wall, self.awake);
        // A clock that agrees with the others is more exact than their reports.
        let own_clock_counts = may_have_slept || !is_ahead(own_latest, bound);
        let reached = if own_clock_counts {
            median.max(own_latest)
        } else {
            median
        };

        // A bound that the time has passed already bounds nothing.
        let passed = if self.is_just_corrected(wall, median) {
            median
        } else {
            reached
        };
        if is_behind(bound, passed) {
            Err(TimeUnknown)
        } else {
            Ok(bound.max(reached))
        }
    }

    /// Whether this node's clock has leapt a few minutes ahead of the others, and no peer has been
    /// heard since. After a correction and after a short sleep alike, it is then the right one.
    fn is_just_corrected(&self, wall: i64, median: i64) -> bool {
        let furthest = median.saturating_add_unsigned(CLOCK_CORRECTION_MS_MAX);
        is_ahead(wall, self.awake) && (median..=furthest).contains(&wall)
    }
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

/// The median of `own` and the ascending `peers`, or the earlier of the two in the middle.
fn lower_median(peers: &[i64], own: i64) -> i64 {
    ranked(peers, peers.len() / 2, own)
}

/// The median of `own` and the ascending `peers`, or the later of the two in the middle.
fn upper_median(peers: &[i64], own: i64) -> i64 {
    ranked(peers, peers.len().div_ceil(2), own)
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
        const RIGHT: u64 = 10 * CLOCK_UNTRUSTED_MS;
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
                    ReportSource {
                        peer: NodeId([peer; 32]),
                        boot: 0,
                        transit_ms: 0,
                    },
                    ClockReport {
                        wall: WallMs(*wall),
                        untrusted_ms: 0,
                        monotonic_ms: 0,
                    },
                );
            }
            core.estimate().at(at(own)).estimate.0
        };
        let fast = RIGHT + CLOCK_OFF_MS + 1;
        assert_eq!(corrected(fast, fast, &[RIGHT, RIGHT]), RIGHT);
        assert_eq!(
            corrected(RIGHT, fast, &[RIGHT, RIGHT]),
            fast,
            "it has only just leapt"
        );

        for wrong in [
            RIGHT - CLOCK_UNTRUSTED_MS,
            RIGHT + CLOCK_CORRECTION_MS_MAX + 1,
        ] {
            for started in [RIGHT, wrong] {
                assert_eq!(corrected(started, wrong, &[RIGHT, RIGHT]), RIGHT);
                assert_eq!(corrected(started.min(RIGHT), RIGHT, &[wrong, RIGHT]), RIGHT);
            }
            assert_eq!(corrected(RIGHT, RIGHT, &[wrong]), RIGHT);
        }
        assert_eq!(
            corrected(RIGHT - CLOCK_UNTRUSTED_MS, RIGHT, &[]),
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
