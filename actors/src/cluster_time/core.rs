//! Estimates the cluster's time from this node's clocks and the wall clocks that its peers report.
//!
//! Every wall clock is kept as its *offset* from this node's monotonic clock. So what is known of a peer stays true when
//! this node's wall clock jumps, and when the peer falls silent.

use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{
    CLOCK_DISTRUST_MS, CLOCK_JUMP_MS_MIN, CLOCK_START_GAP_MS_MAX, PEER_CLOCK_DELAY_MS_MAX,
    PEER_CLOCK_SETBACK_MS, WALL_MS_MAX,
};
use crate::mutation::{Mutation, is_on};
use std::collections::BTreeMap;

/// Both clocks of this node at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReading {
    /// The wall clock.
    pub wall: WallMs,
    /// The monotonic clock, in milliseconds since any fixed moment.
    pub monotonic_ms: u64,
}

/// The cluster's time. Where clocks disagree, each field errs to the side on which a value lasts longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterTime {
    /// Values are hidden by this time: the median of the known clocks, or the earlier of the two in the middle.
    pub now: WallMs,
    /// A time to live counts from this time: the median, or the later of the two in the middle.
    pub ttl_start: WallMs,
    /// Values are deleted by this time, which this node's clock and those of a majority of all nodes have reached
    /// without a distrusted jump. It is zero while no majority is known, and never later than `now`.
    pub deletes_upto: WallMs,
    /// How far this node's wall clock has jumped ahead (or back, if negative), as long as the jump is distrusted.
    pub jump_ms: Option<i64>,
    /// How far `deletes_upto` is held back because this node has no peers, and started long after it last ran.
    pub start_gap_ms: Option<u64>,
}

/// What a node tells its peers of its wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReport {
    /// The wall clock.
    pub wall: WallMs,
    /// How far it has jumped ahead, as long as the node distrusts that. Peers delete by the time before the jump.
    pub distrusted_ms: u64,
}

/// What a node remembers of the time across a stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SavedTime {
    /// The latest [`ClusterTime::deletes_upto`].
    pub deletes_upto: WallMs,
    /// How long the node has run since a start made it doubt its clock; zero if it has no such doubt.
    pub doubted_ms: u64,
}

/// What a node knows of the clocks of its cluster.
#[derive(Clone, Debug)]
pub struct ClockCore {
    /// The offset of this node's wall clock when it was last trusted.
    trusted: i64,
    /// The offset that it has jumped to, and the monotonic time since which it has been there.
    jump: Option<(i64, u64)>,
    /// `None` unless the wall clock was far ahead of the previous run's time at the start.
    resumed: Option<ResumedTime>,
    /// The other nodes whose clocks count; `None` until one has reported its clock.
    peers: BTreeMap<NodeId, Option<PeerClock>>,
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
    /// The monotonic time since which all reports have been too early.
    behind_since_ms: Option<u64>,
}

/// The state of a [`ClockCore`] in the form that tells the time in a few steps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockEstimate {
    trusted: i64,
    /// The latest offset by which values may be deleted.
    resumed: Option<i64>,
    /// The offsets of the peers that have reported, ascending.
    peers: Vec<i64>,
    /// The same without the jumps ahead that the peers distrust, ascending.
    peers_trusted: Vec<i64>,
    /// How many clocks are a majority of all nodes, this one included.
    majority: usize,
}

impl ClockCore {
    /// A node by itself. It has nothing to compare its wall clock with, and so trusts it.
    pub fn new(now: ClockReading) -> ClockCore {
        ClockCore { trusted: offset(now.wall, now), jump: None, resumed: None, peers: BTreeMap::new() }
    }

    /// The node has just started, and has read what [`ClockCore::to_save`] returned in its previous run.
    ///
    /// A clock far ahead of that means a long stop or a wrong clock. So a node without peers hides values by its clock,
    /// but deletes them as if it had never stopped, until it has run for [`CLOCK_DISTRUST_MS`] in all.
    pub fn resume(&mut self, now: ClockReading, saved: SavedTime) {
        let is_far_ahead = now.wall.0.saturating_sub(saved.deletes_upto.0) > CLOCK_START_GAP_MS_MAX;
        if is_far_ahead && !is_on(Mutation::ClockTrustedAtStart) {
            let until_ms = now.monotonic_ms + CLOCK_DISTRUST_MS.saturating_sub(saved.doubted_ms);
            self.resumed = Some(ResumedTime { offset: offset(saved.deletes_upto, now), until_ms });
        }
    }

    /// What the next run needs; `None` while the time is unknown.
    pub fn to_save(&self, now: ClockReading) -> Option<SavedTime> {
        let ClusterTime { deletes_upto, start_gap_ms, .. } = self.estimate().at(now);
        let doubt = self.resumed.filter(|_| start_gap_ms.is_some());
        let left_ms =
            doubt.map_or(CLOCK_DISTRUST_MS, |doubt| doubt.until_ms.saturating_sub(now.monotonic_ms));
        (deletes_upto > WallMs(0))
            .then_some(SavedTime { deletes_upto, doubted_ms: CLOCK_DISTRUST_MS.saturating_sub(left_ms) })
    }

    /// Names the other nodes whose clocks count.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.peers = peers.into_iter().map(|peer| (peer, self.peers.get(&peer).copied().flatten())).collect();
    }

    /// Follows this node's wall clock, unless it has jumped. A jump is trusted once it has lasted for
    /// [`CLOCK_DISTRUST_MS`].
    pub fn tick(&mut self, now: ClockReading) {
        let own = offset(now.wall, now);
        let since_ms = self.jump.filter(|(to, _)| !is_jump(*to, own)).map_or(now.monotonic_ms, |jump| jump.1);
        if is_jump(self.trusted, own) && now.monotonic_ms.saturating_sub(since_ms) < CLOCK_DISTRUST_MS {
            self.jump = Some((own, since_ms));
        } else {
            (self.trusted, self.jump) = (own, None);
        }
        self.resumed.take_if(|resumed| resumed.until_ms <= now.monotonic_ms);
    }

    /// Takes this node's wall clock as right, whether or not it has jumped.
    pub fn trust(&mut self, now: ClockReading) {
        (self.trusted, self.jump, self.resumed) = (offset(now.wall, now), None, None);
    }

    /// A peer's message has arrived, with the peer's clock when it was sent.
    ///
    /// A delay on the way or a pause of this node makes that clock seem behind. So a report that is earlier than expected
    /// counts only if the following ones are too.
    pub fn report(&mut self, now: ClockReading, peer: NodeId, report: ClockReport) {
        let ClockReport { wall, distrusted_ms } = report;
        let Some(known) = self.peers.get_mut(&peer) else { return };
        let reported = offset(wall, now);
        if let Some(known) = known
            && reported.saturating_add_unsigned(PEER_CLOCK_DELAY_MS_MAX) < known.offset
        {
            let since_ms = *known.behind_since_ms.get_or_insert(now.monotonic_ms);
            if now.monotonic_ms.saturating_sub(since_ms) < PEER_CLOCK_SETBACK_MS {
                return;
            }
        }
        *known = Some(PeerClock { offset: reported, distrusted_ms, behind_since_ms: None });
    }

    /// The estimate that holds until the next change.
    pub fn estimate(&self) -> ClockEstimate {
        let offsets =
            |peer: &PeerClock| (peer.offset, peer.offset.saturating_sub_unsigned(peer.distrusted_ms));
        let (mut peers, mut peers_trusted): (Vec<_>, Vec<_>) =
            self.peers.values().flatten().map(offsets).unzip();
        peers.sort_unstable();
        peers_trusted.sort_unstable();
        let nodes = self.peers.len() + 1;
        // In a cluster, a majority of the clocks must agree anyway.
        let resumed = self.resumed.filter(|_| self.peers.is_empty()).map(|resumed| resumed.offset);
        ClockEstimate { trusted: self.trusted, resumed, peers, peers_trusted, majority: nodes / 2 + 1 }
    }
}

impl ClockEstimate {
    /// The cluster's time at `now`.
    pub fn at(&self, now: ClockReading) -> ClusterTime {
        let own = offset(now.wall, now);
        let jump_ms = is_jump(self.trusted, own).then(|| own - self.trusted);
        // After a jump, this node's time may be either of the two.
        let other = if jump_ms.is_some() { self.trusted } else { own };
        let (early, late) = (own.min(other), own.max(other));
        let time = |offset: i64| WallMs(now.monotonic_ms.saturating_add_signed(offset));
        let known = self.peers.len() + 1;
        let resumed = self.resumed.filter(|resumed| *resumed < early);
        let agreed =
            known.checked_sub(self.majority).map(|rank| ranked(&self.peers_trusted, rank, early).min(early));
        let agreed = resumed.or(agreed);
        let unless = |mutation, right: WallMs| if is_on(mutation) { time(early) } else { right };
        ClusterTime {
            now: unless(Mutation::HiddenByOwnClock, time(ranked(&self.peers, (known - 1) / 2, early))),
            ttl_start: unless(Mutation::TtlFromOwnClock, time(ranked(&self.peers, known / 2, late))),
            deletes_upto: unless(Mutation::DeletedByOwnClock, agreed.map_or(WallMs(0), time)),
            jump_ms,
            start_gap_ms: resumed.map(|resumed| early.abs_diff(resumed)),
        }
    }

    /// What this node tells its peers at `now`.
    pub fn own_report(&self, now: ClockReading) -> ClockReport {
        let distrusted_ms = self.at(now).jump_ms.map_or(0, |jump_ms| jump_ms.max(0).cast_unsigned());
        ClockReport { wall: now.wall, distrusted_ms }
    }
}

/// The offset at `rank`, counted from the earliest, among `own` and the ascending `peers`.
fn ranked(peers: &[i64], rank: usize, own: i64) -> i64 {
    let below = rank.checked_sub(1).map_or(i64::MIN, |below| peers[below]);
    own.clamp(below, peers.get(rank).copied().unwrap_or(i64::MAX))
}

fn offset(wall: WallMs, now: ClockReading) -> i64 {
    wall.0.min(WALL_MS_MAX).cast_signed().saturating_sub_unsigned(now.monotonic_ms)
}

fn is_jump(from: i64, to: i64) -> bool {
    from.abs_diff(to) > CLOCK_JUMP_MS_MIN && !is_on(Mutation::ClockJumpTrusted)
}
