//! The cluster time, which decides when values and credentials expire. It is computed from all
//! nodes' clocks, so that one wrong clock makes nothing expire early.
//!
//! [`ClusterTime`] is a reading of the cluster time. [`ClockCore`] tracks the clocks of all nodes,
//! and [`ClusterClock`] is the handle that feeds it with this machine's clocks.
//! `actors/base/design/time.md` explains the design.
//!
//! ```text
//! own.rs   this node's clock ─┬─▶ core.rs ────────▶ estimate.rs ─▶ bounds.rs
//! peer.rs  a peer's clock ────┘   sleeps, pauses    medians        what callers get
//! ```

mod bounds;
mod core;
mod estimate;
mod own;
mod peer;
mod step;
#[cfg(test)]
mod tests;

pub use self::bounds::{ClusterTime, TimeUnknown};
pub use self::core::ClockCore;
pub use self::estimate::{ClockEstimate, majority_time};
pub use self::own::{ClockReading, SavedTime, UntrustedClock};
pub use self::peer::{ClockReport, ReportSource};
pub use self::step::ClockStep;

use self::step::StepDetector;
use super::clock::{WallMs, monotonic_now, suspended_ms, wall_now};
use super::ids::NodeId;
use crate::lock;
use arc_swap::ArcSwap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

/// A shared handle to a node's view of the cluster time. Reading the time takes no lock, and
/// cloning is cheap.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    started: Instant,
    core: Mutex<ClockCore>,
    estimate: ArcSwap<ClockEstimate>,
    steps: Mutex<StepDetector>,
}

impl ClusterClock {
    /// Creates a cluster clock with no peers, which trusts the local wall clock.
    pub fn start() -> ClusterClock {
        let started = monotonic_now();
        let core = ClockCore::new(read(started));
        let estimate = ArcSwap::from_pointee(core.estimate());
        ClusterClock {
            shared: Arc::new(Shared {
                started,
                core: Mutex::new(core),
                estimate,
                steps: Mutex::default(),
            }),
        }
    }

    /// Returns the current cluster time.
    pub fn now(&self) -> ClusterTime {
        self.shared.estimate.load().at(read(self.shared.started))
    }

    /// Returns the current cluster time, and its last forward step. Unlike [`ClusterClock::now`],
    /// this method takes a lock.
    ///
    /// A suspension of this machine is no step, because that time has really passed.
    pub fn now_with_step(&self) -> (ClusterTime, ClockStep) {
        let mut steps = lock(&self.shared.steps);
        let reading = read(self.shared.started);
        let time = self.shared.estimate.load().at(reading);
        (
            time,
            steps.observe(time, reading.monotonic_ms + suspended_ms()),
        )
    }

    /// Returns the reasons why the local wall clock is untrusted, if any. See
    /// [`ClockEstimate::untrusted`].
    pub fn untrusted(&self) -> UntrustedClock {
        self.shared
            .estimate
            .load()
            .untrusted(read(self.shared.started))
    }

    /// Returns the number of detected pauses of this machine. See [`ClockEstimate::pauses`].
    pub(crate) fn pauses(&self) -> u64 {
        self.shared.estimate.load().pauses()
    }

    /// Returns the clock report to send to peers. See [`ClockEstimate::own_report`].
    pub fn own_report(&self) -> ClockReport {
        self.shared
            .estimate
            .load()
            .own_report(read(self.shared.started))
    }

    /// Restores the clock state that was saved before a restart. See [`ClockCore::resume`].
    pub fn resume(&self, saved: SavedTime) {
        self.change(|core, now| core.resume(now, saved));
    }

    /// Returns the clock state to persist for the next start. See [`ClockCore::to_save`].
    pub fn to_save(&self) -> SavedTime {
        self.core().to_save(read(self.shared.started))
    }

    /// Returns the current time if the cluster time has moved far backwards. See
    /// [`ClockCore::moved_back_to`].
    pub fn moved_back_to(&self) -> Option<WallMs> {
        self.core().moved_back_to(read(self.shared.started))
    }

    /// Accepts that the cluster time was corrected backwards to `time`. See
    /// [`ClockCore::accept_moved_back`].
    pub fn accept_moved_back(&self, time: WallMs) {
        self.change(|core, now| core.accept_moved_back(now, time));
    }

    /// Sets the peers whose clocks count towards the cluster time. See [`ClockCore::set_peers`].
    pub fn set_peers(&self, peers: impl IntoIterator<Item = NodeId>) {
        self.change(|core, _| core.set_peers(peers));
    }

    /// Checks the local wall clock for jumps, and updates whether it is trusted. After a jump, the
    /// clock is untrusted for an hour, counted from the call that detects the jump. See
    /// [`ClockCore::tick`].
    pub fn tick(&self) {
        self.change(ClockCore::tick);
        self.now_with_step();
    }

    /// Accepts the local wall clock as correct, even after a jump. See [`ClockCore::trust`].
    pub fn trust(&self) {
        self.change(ClockCore::trust);
    }

    /// Records a clock report received from a peer. See [`ClockCore::report`].
    pub fn report(&self, source: ReportSource, report: ClockReport) {
        self.change(|core, now| core.report(now, source, report));
    }

    fn core(&self) -> MutexGuard<'_, ClockCore> {
        lock(&self.shared.core)
    }

    fn change(&self, change: impl FnOnce(&mut ClockCore, ClockReading)) {
        let mut core = self.core();
        change(&mut core, read(self.shared.started));
        self.shared.estimate.store(Arc::new(core.estimate()));
    }
}

fn read(started: Instant) -> ClockReading {
    let elapsed = monotonic_now().saturating_duration_since(started);
    ClockReading {
        wall: wall_now(),
        monotonic_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
    }
}
