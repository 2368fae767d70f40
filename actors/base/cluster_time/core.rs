//! Tracks the clocks of this node and its peers, and checks them against each other.
//!
//! Between two reports, the node assumes that a peer's clock advances with the local monotonic
//! clock. All these estimates therefore lag if this machine stops running, which can happen in two
//! ways:
//!
//! * During a *sleep*, only the monotonic clock stops, so the wall clock appears to jump forward.
//!   See [`Wakefulness`].
//! * During a *pause*, both clocks stop. Only a peer's report can reveal a pause.
//!
//! | evidence | conclusion | in |
//! |---|---|---|
//! | the wall clock jumps forward | `MayHaveSlept`; each further jump restarts the wait for a report | `Wakefulness::at` |
//! | the wall clock jumps back again | `Awake` | `Wakefulness::at` |
//! | a report arrives at least [`PEER_CLOCK_BACKWARD_STEP_MS`] after the jump | `Awake` | `report` |
//! | a peer's monotonic clock has advanced more than this node's | a pause: the estimates of the other peers' clocks lag | `record_pause` |
//! | most peers trust the time that this clock moved back to | the clock is trusted, and `Awake` | `tick` |
//! | most peers trust a time at least as late as this clock's | the downtime and forward jumps are confirmed | `tick` |
//! | an operator confirms the clock | the clock is trusted, and `Awake` | `trust` |

use super::bounds::ClusterTime;
use super::estimate::{ClockEstimate, majority_of};
use super::own::{ClockReading, OwnClock, SavedTime, is_ahead, offset};
use super::peer::{ClockReport, Pause, PeerClock, ReportSource};
use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{CLOCK_CORRECTION_MS_MAX, CLOCK_JUMP_MS_MIN, PEER_CLOCK_BACKWARD_STEP_MS};
use std::collections::{BTreeMap, BTreeSet};

/// The state machine that tracks a node's own clock and the clocks reported by its peers. It does
/// no I/O, and takes each clock reading as an argument.
#[derive(Clone, Debug)]
pub struct ClockCore {
    own: OwnClock,
    /// The highest time that this node may have used as a timestamp. See [`SavedTime::highest`].
    highest: WallMs,
    /// [`ClusterTime::estimate`] at the last tick, as an offset from the monotonic clock.
    ticked: i64,
    wakefulness: Wakefulness,
    /// The number of detected pauses of this machine. See [`ClockEstimate::pauses`].
    pauses: u64,
    /// The other nodes whose clocks count towards the cluster time.
    peers: BTreeSet<NodeId>,
    /// The last reported clock of each node. This includes nodes that are not in `peers` yet, so
    /// that the clocks of a majority are still known when those nodes get a role in the layout.
    clocks: BTreeMap<NodeId, PeerClock>,
}

/// Whether this machine may have been suspended since it last received a clock report from a peer.
#[derive(Clone, Copy, Debug)]
enum Wakefulness {
    /// No suspension is suspected. The field is the wall clock's offset from the monotonic clock.
    Awake(i64),
    /// The wall clock has jumped forward, because the machine was suspended or because the clock
    /// was set. `from` and `to` are its offsets from the monotonic clock before and after the jump.
    MayHaveSlept {
        from: i64,
        to: i64,
        /// The monotonic time at which the jump was detected.
        noticed_ms: u64,
    },
}

impl ClockCore {
    /// Creates the state of a node without peers. The node trusts its wall clock, because there is
    /// nothing to compare the clock with.
    pub fn new(now: ClockReading) -> ClockCore {
        ClockCore {
            own: OwnClock::trusted(now),
            highest: now.wall,
            ticked: offset(now.wall, now),
            wakefulness: Wakefulness::awake(now),
            pauses: 0,
            peers: BTreeSet::new(),
            clocks: BTreeMap::new(),
        }
    }

    /// Restores the state that [`ClockCore::to_save`] returned before the node restarted, and
    /// checks the wall clock against the saved time. Call this at startup.
    pub fn resume(&mut self, now: ClockReading, saved: SavedTime) {
        self.own = OwnClock::resumed(now, saved);
        self.highest = self.highest.max(saved.highest);
    }

    /// Returns the state to persist, so that the node can check its wall clock after a restart.
    pub fn to_save(&self, now: ClockReading) -> SavedTime {
        let ClusterTime {
            agreed, highest, ..
        } = self.estimate().at(now);
        let mut saved = self.own.at(now).to_save(now, highest);

        // Prefer the majority's time. If this clock shows 2030 and the other two show 2027, saving
        // 2030 would make the corrected clock look three years behind at the next start.
        if agreed > WallMs(0) {
            saved.trusted = agreed;
        }
        saved
    }

    /// Returns the current time if it is known and is more than [`CLOCK_CORRECTION_MS_MAX`] before
    /// the highest time that this node has used. In that case, stored timestamps may now lie in the
    /// future.
    pub fn moved_back_to(&self, now: ClockReading) -> Option<WallMs> {
        let current = self.estimate().at(now).current().ok()?;
        (current.0 + CLOCK_CORRECTION_MS_MAX < self.highest.0).then_some(current)
    }

    /// Accepts that the cluster time was corrected backwards to `time`, and lowers the highest used
    /// time to `time`. Call this after the correction has been recorded, which takes care of
    /// timestamps far in the future.
    ///
    /// After a correction of up to ten minutes, the highest used time is kept, because it is still
    /// needed [for revocations](ClusterTime::for_revocations).
    pub fn accept_moved_back(&mut self, now: ClockReading, time: WallMs) {
        self.tick(now);
        if time.0 + CLOCK_CORRECTION_MS_MAX < self.highest.0 {
            self.highest = time;
        }
    }

    /// Sets the other nodes whose clocks count towards the cluster time.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.peers = peers.into_iter().collect();
    }

    /// Checks this node's wall clock for a jump, and trusts the clock again once it has run for
    /// long enough or the peers have confirmed it. Also updates the highest used time, and drops
    /// obsolete peer clocks.
    pub fn tick(&mut self, now: ClockReading) {
        self.own = self.own.at(now);
        self.wakefulness = self.wakefulness.at(now);

        let time = self.estimate().at(now);
        debug_assert!(
            time.highest >= self.highest,
            "only a recorded correction lowers the highest time"
        );
        self.highest = time.highest;
        self.ticked = offset(time.estimate, now);

        self.clocks.retain(|node, clock| {
            if !clock.is_long_silent(now) {
                return true;
            }
            self.peers.contains(node) && clock.trust_unless_behind()
        });

        // If this clock moved back from 12:30 to 12:00 and the peers trust 12:00, the step was a
        // correction.
        let wall = offset(now.wall, now);
        if self.own.has_moved_backwards() && self.is_confirmed(|peer| peer.confirms(wall)) {
            self.trust(now);
        }

        // Suppose that the node stopped at 12:00, and its clock now shows 20:00. If the peers trust
        // 20:00 too, the downtime was real, and deletions need not wait until the clock has run for
        // an hour.
        let earliest = self.own.earliest();
        let has_reached =
            |peer: &PeerClock| peer.vote().is_some_and(|vote| !is_ahead(earliest, vote));
        if !self.own.has_moved_backwards() && self.is_confirmed(has_reached) {
            self.own.confirm_gaps();
        }
        self.assert_invariants(now);
    }

    /// Accepts this node's wall clock as correct, even if it has jumped.
    pub fn trust(&mut self, now: ClockReading) {
        self.own = OwnClock::trusted(now);
        self.wakefulness = Wakefulness::awake(now);
    }

    /// Records a peer's clock `report`, and uses it to detect whether this machine was paused. A
    /// report that shows an unexpectedly early time is ignored at first, because it may only have
    /// been delayed.
    pub fn report(&mut self, now: ClockReading, source: ReportSource, report: ClockReport) {
        let counts = self.peers.contains(&source.peer);

        // A report sent at 12:00 can wait in the socket while the machine sleeps until 20:00. So a
        // report is taken as fresh only if it arrives at least three seconds after the jump.
        self.wakefulness = self.wakefulness.at(now);
        if counts && self.wakefulness.waited_ms(now) >= PEER_CLOCK_BACKWARD_STEP_MS {
            self.wakefulness = Wakefulness::awake(now);
        }

        let clock = PeerClock::new(now, source, report);
        if let Some(known) = self.clocks.get_mut(&source.peer) {
            if !known.admit(&clock) {
                return;
            }
            if counts && let Some(pause) = clock.pause_since(known) {
                self.record_pause(now, pause);
            }
        }
        self.clocks.insert(source.peer, clock);
        self.assert_invariants(now);
    }

    /// Returns an immutable snapshot from which the cluster time can be computed. The snapshot is
    /// valid until this state changes.
    pub fn estimate(&self) -> ClockEstimate {
        ClockEstimate {
            own: self.own,
            highest: self.highest,
            ticked: self.ticked,
            awake: self.wakefulness.last_awake(),
            pauses: self.pauses,
            peers_earliest: ascending(self.peer_clocks().map(PeerClock::earliest)),
            peers_trusted: ascending(self.peer_clocks().filter_map(PeerClock::vote)),
            peers_latest: ascending(self.peer_clocks().map(PeerClock::latest)),
            nodes: self.peers.len() + 1,
        }
    }

    fn assert_invariants(&self, now: ClockReading) {
        // `ClockEstimate` stores only the offset, and infers from it whether the machine may have
        // slept.
        debug_assert_eq!(
            matches!(self.wakefulness, Wakefulness::MayHaveSlept { .. }),
            is_ahead(offset(now.wall, now), self.wakefulness.last_awake()),
            "a sleep is suspected exactly while the wall clock has leapt"
        );
    }

    /// Returns the clocks of the peers that count towards the cluster time and have sent a report.
    fn peer_clocks(&self) -> impl Iterator<Item = &PeerClock> {
        self.peers.iter().filter_map(|peer| self.clocks.get(peer))
    }

    /// Returns whether the peers whose clocks satisfy `agrees` form a majority of all nodes, not
    /// counting this node's vote. In a two-node cluster, the only peer is enough.
    fn is_confirmed(&self, agrees: impl Fn(&PeerClock) -> bool) -> bool {
        let confirming = self.peer_clocks().filter(|peer| agrees(peer));
        let needed = majority_of(self.peers.len() + 1).min(self.peers.len());
        confirming.count() >= needed.max(1)
    }

    /// Records that this machine was paused, by raising the upper bounds of the peers' clocks.
    /// Increments `pauses` if this raises the upper bound of the cluster time by more than a
    /// second.
    ///
    /// The lower bounds do not change, so a single peer's report cannot make values expire.
    fn record_pause(&mut self, now: ClockReading, pause: Pause) {
        let before = self.estimate().at(now).latest;
        for clock in self.clocks.values_mut() {
            clock.allow_for(pause);
        }

        // During a pause from 12:00 to 12:10, `latest` stayed at 12:00, and requests have used that
        // stale time. After a sleep, `latest` does not rise here, because the wall clock has
        // already advanced to 12:10.
        if let (Ok(before), Ok(after)) = (before, self.estimate().at(now).latest)
            && before.0 + CLOCK_JUMP_MS_MIN < after.0
        {
            self.pauses += 1;
        }
    }
}

impl Wakefulness {
    fn awake(now: ClockReading) -> Wakefulness {
        Wakefulness::Awake(offset(now.wall, now))
    }

    /// Returns the state updated for the clock reading `now`. A sleep is suspected while the wall
    /// clock is ahead of where it would be without a jump.
    fn at(self, now: ClockReading) -> Wakefulness {
        let wall = offset(now.wall, now);
        let from = self.last_awake();
        if !is_ahead(wall, from) {
            return Self::Awake(wall);
        }

        match self {
            Self::MayHaveSlept { to, .. } if to.abs_diff(wall) <= CLOCK_JUMP_MS_MIN => self,
            Self::Awake(_) | Self::MayHaveSlept { .. } => Self::MayHaveSlept {
                from,
                to: wall,
                noticed_ms: now.monotonic_ms,
            },
        }
    }

    /// Returns the wall clock's offset from the monotonic clock before the suspected sleep, or its
    /// last offset if no sleep is suspected.
    fn last_awake(self) -> i64 {
        match self {
            Self::Awake(from) | Self::MayHaveSlept { from, .. } => from,
        }
    }

    /// Returns the milliseconds since the wall clock's forward jump was detected, or zero if no
    /// sleep is suspected.
    fn waited_ms(self, now: ClockReading) -> u64 {
        match self {
            Self::Awake(_) => 0,
            Self::MayHaveSlept { noticed_ms, .. } => now.monotonic_ms.saturating_sub(noticed_ms),
        }
    }
}

fn ascending<T: Ord>(offsets: impl Iterator<Item = T>) -> Vec<T> {
    let mut offsets: Vec<T> = offsets.collect();
    offsets.sort_unstable();
    offsets
}
