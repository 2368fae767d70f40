//! Computes the cluster's time from the known clocks. Nothing here changes a state.
//!
//! Each clock gives an earliest time, a vote for deletions and a latest time. Each field of
//! [`ClusterTime`] combines them so that a minority of wrong clocks does no harm:
//!
//! | field | rule | so that |
//! |---|---|---|
//! | `agreed` | what the votes of a majority of all nodes have reached | nothing is deleted early |
//! | `earliest` | the lower median of the earliest times | nothing is hidden early |
//! | `latest` | the upper median of the latest times; unknown if the time is far beyond it | no time to live is cut short |
//! | `estimate` | this node's clock, unless it is behind or far from the medians | clients get a steady time |

use super::bounds::{ClusterTime, TimeUnknown};
use super::own::{ClockReading, OwnClock, UntrustedClock, is_ahead, is_behind, offset, time};
use super::peer::ClockReport;
use crate::clock::WallMs;
use crate::limits::{CLOCK_CORRECTION_MS_MAX, CLOCK_OFF_MS};

/// The state of a [`ClockCore`](super::ClockCore) in the form that tells the time in a few steps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockEstimate {
    pub(super) own: OwnClock,
    /// [`ClusterTime::highest`] at the last tick.
    pub(super) highest: WallMs,
    /// The offset of [`ClusterTime::estimate`] at the last tick.
    pub(super) ticked: i64,
    /// The wall clock's offset when the machine was last known to be awake.
    pub(super) awake: i64,
    pub(super) pauses: u64,
    /// The offsets of the peers that have reported, each list ascending.
    pub(super) peers_earliest: Vec<i64>,
    pub(super) peers_trusted: Vec<i64>,
    /// A clock that is behind gives `None`. That sorts first, so a median ignores a minority of them.
    pub(super) peers_latest: Vec<Option<i64>>,
    /// The number of nodes whose clocks count, this one included.
    pub(super) nodes: usize,
}

impl ClockEstimate {
    /// The cluster's time at `now`.
    pub fn at(&self, now: ClockReading) -> ClusterTime {
        let own = self.own.at(now);
        let wall = offset(now.wall, now);
        let earliest = lower_median(&self.peers_earliest, own.earliest());
        let median = upper_median(&self.peers_earliest, own.latest().unwrap_or(own.earliest()));
        let trusted_median = upper_median(&self.peers_trusted, own.certain()).max(earliest);
        let latest = self.latest(own.latest(), wall, median);

        // A clock that fell from 13:00 to 12:00 has no vote. It may be right now, and a vote for
        // 13:00 would then help to delete values an hour early.
        let vote = own.latest().map(|_| own.certain());
        let agreed = majority_time(self.nodes, &self.peers_trusted, vote);

        // Clients get this node's clock, which is steadier than the peers' reports. If those show
        // 12:00, it may show up to 12:01. At 12:30 it is outvoted, and clients get 12:00.
        let estimate = match wall.clamp(earliest, median) {
            _ if own.latest().is_none() => latest.unwrap_or(earliest),
            _ if self.is_just_corrected(wall, median) => wall,
            nearest if nearest.abs_diff(wall) > CLOCK_OFF_MS => nearest,
            _ => wall,
        };

        // The clock showed 12:05:00 at the last tick, 0.8 s ago, and shows 12:00 now. Credentials may
        // have been issued at 12:05:00.7, so the highest time is 12:05:00.8.
        let reached = if is_ahead(self.ticked, estimate) {
            self.ticked
        } else {
            estimate
        };

        let time = |offset| time(offset, now);
        let deletes_upto = agreed.map_or(WallMs(0), |agreed| {
            time(agreed.min(own.earliest()).min(wall))
        });

        let cluster_time = ClusterTime {
            deletes_upto,
            agreed: agreed.map_or(WallMs(0), time),
            for_dots: time(if agreed.is_some() {
                earliest
            } else {
                earliest.min(own.certain())
            }),
            earliest: time(earliest),
            latest: latest.map(time),
            untrusted_ms: if is_ahead(median, trusted_median) {
                median.abs_diff(trusted_median)
            } else {
                0
            },
            estimate: time(estimate),
            highest: self.highest.max(time(reached)),
        };
        debug_assert!(
            cluster_time.ascends(),
            "each use errs to its safe side: {cluster_time:?}"
        );
        cluster_time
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
    fn latest(&self, own_latest: Option<i64>, wall: i64, median: i64) -> Result<i64, TimeUnknown> {
        let bound = upper_median(&self.peers_latest, own_latest).ok_or(TimeUnknown)?;

        // This node's clock raises the median in two cases. If it has leapt from 12:00 to 20:00, the
        // machine may have slept, and then the peers only seem to show 12:00. And if it is within a
        // second of their bound, it is more exact than their reports, which have been on their way.
        let may_have_slept = is_ahead(wall, self.awake);
        let reached = match own_latest {
            Some(own) if may_have_slept || !is_ahead(own, bound) => median.max(own),
            Some(_) | None => median,
        };

        // After that leap, the peers' reports say "at most 12:00", and this clock says "20:00". A
        // session of one hour would end at 13:00 by the first, which may be long over, and at 21:00
        // by the second, which may be eight hours too long. So the time is unknown until a peer
        // reports again. A leap to 12:05 costs at most five minutes, and the node goes by 12:05.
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

pub(super) fn majority_of(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// The median of `own` and the ascending `peers`, or the earlier of the two in the middle.
fn lower_median(peers: &[i64], own: i64) -> i64 {
    ranked(peers, peers.len() / 2, own)
}

/// The median of `own` and the ascending `peers`, or the later of the two in the middle.
fn upper_median<T: Ord + Copy>(peers: &[T], own: T) -> T {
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
    use crate::cluster_time::{ClockCore, ReportSource};
    use crate::ids::NodeId;
    use crate::limits::CLOCK_UNTRUSTED_MS;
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
