//! Keeps this node's clock and those of its peers, and checks them against each other.
//!
//! What the node knows of a peer advances with its own monotonic clock. So all of it lags if this
//! machine has stood still, which it can do in two ways:
//!
//! * In a *sleep*, only the monotonic clock stops. The wall clock seems to leap: see [`Wakefulness`].
//! * In a *pause*, both clocks stop. Only a peer can reveal that.
//!
//! | evidence | conclusion | in |
//! |---|---|---|
//! | the wall clock leaps ahead | `MayHaveSlept`; each further jump starts its wait again | `Wakefulness::at` |
//! | the wall clock returns | `Awake` | `Wakefulness::at` |
//! | a peer reports, [`PEER_CLOCK_BACKWARD_STEP_MS`] after the leap | `Awake` | `report` |
//! | a peer's monotonic clock has outrun this node's | a pause: the other peers' clocks lag | `record_interval` |
//! | most peers trust the time that this clock went back to | the clock is trusted, and `Awake` | `tick` |
//! | most peers trust a time as late as this clock's | its stops and leaps are trusted | `tick` |
//! | an operator confirms the clock | the clock is trusted, and `Awake` | `trust` |

use super::bounds::ClusterTime;
use super::estimate::{ClockEstimate, majority_of};
use super::own::{ClockReading, OwnClock, SavedTime, is_ahead, offset};
use super::peer::{ClockReport, Pause, PeerClock, ReportSource};
use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{CLOCK_CORRECTION_MS_MAX, CLOCK_JUMP_MS_MIN, PEER_CLOCK_BACKWARD_STEP_MS};
use std::collections::{BTreeMap, BTreeSet};

/// What a node knows of the clocks of its cluster.
#[derive(Clone, Debug)]
pub struct ClockCore {
    own: OwnClock,
    /// See [`SavedTime::highest`].
    highest: WallMs,
    /// The offset of [`ClusterTime::estimate`] at the last tick.
    ticked: i64,
    wakefulness: Wakefulness,
    /// See [`ClockEstimate::pauses`].
    pauses: u64,
    /// The other nodes whose clocks count.
    peers: BTreeSet<NodeId>,
    /// The reported clocks, also of members that do not count yet. So a majority is still known
    /// when they get a role.
    clocks: BTreeMap<NodeId, PeerClock>,
}

/// Whether this machine may have slept since it has heard its peers.
#[derive(Clone, Copy, Debug)]
enum Wakefulness {
    /// It has not. The wall clock has this offset.
    Awake(i64),
    /// The wall clock has leapt `from` one offset `to` another, by a sleep or because it was set.
    MayHaveSlept {
        from: i64,
        to: i64,
        /// The monotonic time at which the leap was noticed.
        noticed_ms: u64,
    },
}

impl ClockCore {
    /// A node by itself. It has nothing to compare its wall clock with, and so trusts it.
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

        // If this clock shows 2030 and the other two 2027, a saved 2030 would make the corrected
        // clock look three years behind at the next start.
        if agreed > WallMs(0) {
            saved.trusted = agreed;
        }
        saved
    }

    /// The time, if it is known and more than [`CLOCK_CORRECTION_MS_MAX`] before one that this node
    /// has gone by. Something may then be dated in the future.
    pub fn moved_back_to(&self, now: ClockReading) -> Option<WallMs> {
        let current = self.estimate().at(now).current().ok()?;
        (current.0 + CLOCK_CORRECTION_MS_MAX < self.highest.0).then_some(current)
    }

    /// A correction to `time` is recorded, so the dates that are far after it have been dealt with.
    /// Nearer ones still count [for revocations](ClusterTime::for_revocations).
    pub fn accept_moved_back(&mut self, now: ClockReading, time: WallMs) {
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

        // A clock that went back from 12:30 to 12:00, while the peers trust 12:00, has been corrected.
        let wall = offset(now.wall, now);
        if self.own.is_rolled_back() && self.is_confirmed(|peer| peer.confirms(wall)) {
            self.trust(now);
        }

        // The node stopped at 12:00, and its clock now shows 20:00. If the peers trust 20:00 too, the
        // stop was as long as it seemed, and deletions need not wait for the hour.
        let earliest = self.own.earliest();
        let has_reached =
            |peer: &PeerClock| peer.vote().is_some_and(|vote| !is_ahead(earliest, vote));
        if !self.own.is_rolled_back() && self.is_confirmed(has_reached) {
            self.own.confirm_gaps();
        }
        self.assert_invariants(now);
    }

    /// Takes this node's wall clock as right, whether or not it has jumped.
    pub fn trust(&mut self, now: ClockReading) {
        self.own = OwnClock::trusted(now);
        self.wakefulness = Wakefulness::awake(now);
    }

    /// A peer's message has arrived, with the peer's clock when it was sent.
    pub fn report(&mut self, now: ClockReading, source: ReportSource, report: ClockReport) {
        let counts = self.peers.contains(&source.peer);

        // A report of 12:00 can lie in the socket while the machine sleeps until 20:00. So only one
        // that arrives three seconds after the leap shows what the peers' clocks are now.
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
                self.record_interval(now, pause);
            }
        }
        self.clocks.insert(source.peer, clock);
        self.assert_invariants(now);
    }

    /// The estimate that holds until the next change.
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
        // The estimate sees only the offset, and infers from it that the machine may have slept.
        debug_assert_eq!(
            matches!(self.wakefulness, Wakefulness::MayHaveSlept { .. }),
            is_ahead(offset(now.wall, now), self.wakefulness.last_awake()),
            "a sleep is suspected exactly while the wall clock has leapt"
        );
    }

    /// The known clocks that count.
    fn peer_clocks(&self) -> impl Iterator<Item = &PeerClock> {
        self.peers.iter().filter_map(|peer| self.clocks.get(peer))
    }

    /// Whether a majority `agrees` without this node, or its only peer does.
    fn is_confirmed(&self, agrees: impl Fn(&PeerClock) -> bool) -> bool {
        let confirming = self.peer_clocks().filter(|peer| agrees(peer));
        let needed = majority_of(self.peers.len() + 1).min(self.peers.len());
        confirming.count() >= needed.max(1)
    }

    /// One peer's word raises only the latest time, so it makes nothing expire.
    fn record_interval(&mut self, now: ClockReading, pause: Pause) {
        let before = self.estimate().at(now).latest;
        for clock in self.clocks.values_mut() {
            clock.allow_for(pause);
        }

        // In a pause from 12:00 to 12:10, the latest time stood at 12:00, and calls have dated by it.
        // After a sleep it does not rise here, because the wall clock has gone on to 12:10 already.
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

    /// The state after another reading.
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

    /// The wall clock's offset when the machine was last known to be awake.
    fn last_awake(self) -> i64 {
        match self {
            Self::Awake(from) | Self::MayHaveSlept { from, .. } => from,
        }
    }

    /// The time since the leap; zero without one.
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
