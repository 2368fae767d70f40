//! Computes the cluster time from the known clocks. This module has no side effects.
//!
//! Each clock provides a lower bound, an upper bound, and a *vote*: the time up to which its node
//! agrees to delete expired values. Each field of [`ClusterTime`] combines them so that a minority
//! of wrong clocks does no harm:
//!
//! | field | rule | so that |
//! |---|---|---|
//! | `agreed` | the time that the votes of a majority of all nodes have reached | nothing is deleted early |
//! | `earliest` | the lower median of the lower bounds | nothing is hidden early |
//! | `latest` | the upper median of the upper bounds; unknown if the time appears to be far beyond it | no time to live is cut short |
//! | `estimate` | this node's clock, unless it is behind or far from the medians | clients get a steady time |

use super::bounds::{ClusterTime, TimeUnknown};
use super::own::{ClockReading, OwnClock, UntrustedClock, is_ahead, is_behind, offset, time};
use super::peer::ClockReport;
use crate::clock::WallMs;
use crate::limits::{CLOCK_CORRECTION_MS_MAX, CLOCK_SKEW_MS};

/// An immutable snapshot of a [`ClockCore`](super::ClockCore), from which the cluster time can be
/// computed cheaply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockEstimate {
    pub(super) own: OwnClock,
    /// [`ClusterTime::highest`] at the last tick.
    pub(super) highest: WallMs,
    /// [`ClusterTime::estimate`] at the last tick, as an offset from the monotonic clock.
    pub(super) ticked: i64,
    /// The wall clock's offset from the monotonic clock before any suspected sleep of the machine.
    pub(super) awake: i64,
    pub(super) pauses: u64,
    /// The lower bounds of the peers' clocks. Like the next two lists, this contains offsets from
    /// the local monotonic clock, in ascending order, for the peers that have reported.
    pub(super) peers_earliest: Vec<i64>,
    pub(super) peers_trusted: Vec<i64>,
    /// The upper bounds of the peers' clocks, with `None` for a clock that is behind. `None` sorts
    /// first, so the median ignores a minority of such clocks.
    pub(super) peers_latest: Vec<Option<i64>>,
    /// The number of nodes whose clocks count towards the cluster time, including this node.
    pub(super) nodes: usize,
}

impl ClockEstimate {
    /// Computes the cluster time for the local clock reading `now`.
    pub fn at(&self, now: ClockReading) -> ClusterTime {
        let own = self.own.at(now);
        let wall = offset(now.wall, now);
        let earliest = lower_median(&self.peers_earliest, own.earliest());
        let median = upper_median(&self.peers_earliest, own.latest().unwrap_or(own.earliest()));
        let trusted_median = upper_median(&self.peers_trusted, own.certain()).max(earliest);
        let latest = self.latest(own.latest(), wall, median);

        // A clock that moved back from 13:00 to 12:00 has no vote. The new time may be correct, and
        // a vote for 13:00 would then help to delete values an hour early.
        let vote = own.latest().map(|_| own.certain());
        let agreed = majority_time(self.nodes, &self.peers_trusted, vote);

        // Clients get this node's clock, which is steadier than the peers' reports. If the peers
        // show 12:00, this clock is used up to 12:01. If it shows 12:30, it is outvoted, and
        // clients get 12:00.
        let estimate = match wall.clamp(earliest, median) {
            _ if own.latest().is_none() => latest.unwrap_or(earliest),
            _ if self.is_just_corrected(wall, median) => wall,
            nearest if nearest.abs_diff(wall) > CLOCK_SKEW_MS => nearest,
            _ => wall,
        };

        // Suppose that the clock showed 12:05:00 at the last tick, 0.8 s ago, and shows 12:00 now.
        // Credentials may have been issued at 12:05:00.7, so the highest time must be 12:05:00.8.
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

    /// Returns how many times peers' reports have revealed that this machine was paused with both
    /// its clocks stopped. If the count changes during a request, the request may have used a stale
    /// time.
    pub fn pauses(&self) -> u64 {
        self.pauses
    }

    /// Returns the reasons why this node's wall clock is untrusted at `now`, if any.
    pub fn untrusted(&self, now: ClockReading) -> UntrustedClock {
        self.own.at(now).untrusted()
    }

    /// Returns the clock report that this node sends to its peers at `now`.
    pub fn own_report(&self, now: ClockReading) -> ClockReport {
        ClockReport {
            wall: now.wall,
            untrusted_ms: offset(now.wall, now) - self.own.at(now).certain(),
            monotonic_ms: now.monotonic_ms,
        }
    }

    /// Returns the upper bound of the cluster time, or `TimeUnknown` if the clocks give no usable
    /// bound. `median` is the median of the clocks' lower bounds. All times are offsets from the
    /// monotonic clock.
    fn latest(&self, own_latest: Option<i64>, wall: i64, median: i64) -> Result<i64, TimeUnknown> {
        let bound = upper_median(&self.peers_latest, own_latest).ok_or(TimeUnknown)?;

        // This node's clock overrides an earlier median in two cases. If the clock has jumped from
        // 12:00 to 20:00, the machine may have slept, and the peers then only appear to show 12:00.
        // And if the clock is at most a second past the peers' bound, it is more accurate than
        // their reports, which were delayed in transit.
        let may_have_slept = is_ahead(wall, self.awake);
        let reached = match own_latest {
            Some(own) if may_have_slept || !is_ahead(own, bound) => median.max(own),
            Some(_) | None => median,
        };

        // After such a jump, the peers' reports say "at most 12:00", and this clock says "20:00".
        // By the reports, a one-hour session would end at 13:00, which may be long past. By this
        // clock it would end at 21:00, which may be eight hours too late. So the time is unknown
        // until a peer reports again. A jump to 12:05 causes an error of at most five minutes, so
        // the node uses 12:05.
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

    /// Returns whether this node's wall clock has jumped forward to at most ten minutes past
    /// `median`, and no peer has reported since. The local clock is then preferred, because it is
    /// correct both after a clock correction and after a short sleep.
    fn is_just_corrected(&self, wall: i64, median: i64) -> bool {
        let furthest = median.saturating_add_unsigned(CLOCK_CORRECTION_MS_MAX);
        is_ahead(wall, self.awake) && (median..=furthest).contains(&wall)
    }
}

/// Returns the latest time that the clocks of a majority of `nodes` nodes have reached, or `None`
/// if too few clocks are known.
///
/// `peers` are the known clocks of the other nodes, in ascending order. `own` is this node's clock,
/// if the node is one of `nodes`. If all correct clocks are known, a minority of wrong clocks
/// cannot move the result outside their range.
pub fn majority_time<T: Ord + Copy>(nodes: usize, peers: &[T], own: Option<T>) -> Option<T> {
    debug_assert!(
        peers.is_sorted(),
        "the clocks are sorted in ascending order"
    );
    let rank = (peers.len() + usize::from(own.is_some())).checked_sub(majority_of(nodes))?;
    Some(own.map_or_else(|| peers[rank], |own| ranked(peers, rank, own)))
}

pub(super) fn majority_of(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// Returns the median of `own` and the sorted `peers`. For an even count, returns the earlier of
/// the two middle values.
fn lower_median(peers: &[i64], own: i64) -> i64 {
    ranked(peers, peers.len() / 2, own)
}

/// Returns the median of `own` and the sorted `peers`. For an even count, returns the later of the
/// two middle values.
fn upper_median<T: Ord + Copy>(peers: &[T], own: T) -> T {
    ranked(peers, peers.len().div_ceil(2), own)
}

/// Returns the element that would be at index `rank` if `own` were inserted into the sorted list
/// `peers`.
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
        let fast = RIGHT + CLOCK_SKEW_MS + 1;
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
        assert_eq!(corrected(RIGHT, RIGHT, &[RIGHT - CLOCK_SKEW_MS; 2]), RIGHT);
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
