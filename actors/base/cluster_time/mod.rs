//! The cluster's time, by which values and credentials expire. One wrong clock ends nothing early.
//!
//! [`ClusterTime`] tells it, [`ClockCore`] keeps the clocks, and [`ClusterClock`] is the handle
//! that reads this machine's clocks for it. `docs/design/time.md` gives the reasons.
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
#[cfg(test)]
mod tests;

pub use self::bounds::{ClusterTime, TimeUnknown};
pub use self::core::ClockCore;
pub use self::estimate::{ClockEstimate, majority_time};
pub use self::own::{ClockReading, SavedTime, UntrustedClock};
pub use self::peer::{ClockReport, ReportSource};

use super::clock::{WallMs, monotonic_now, wall_now};
use super::ids::NodeId;
use crate::lock;
use arc_swap::ArcSwap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

/// Tells the cluster's time without a lock. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    started: Instant,
    core: Mutex<ClockCore>,
    estimate: ArcSwap<ClockEstimate>,
}

impl ClusterClock {
    /// The clock of a node that has no peers yet.
    pub fn start() -> ClusterClock {
        let started = monotonic_now();
        let core = ClockCore::new(read(started));
        let estimate = ArcSwap::from_pointee(core.estimate());
        ClusterClock {
            shared: Arc::new(Shared {
                started,
                core: Mutex::new(core),
                estimate,
            }),
        }
    }

    pub fn now(&self) -> ClusterTime {
        self.shared.estimate.load().at(read(self.shared.started))
    }

    /// See [`ClockEstimate::untrusted`].
    pub fn untrusted(&self) -> UntrustedClock {
        self.shared
            .estimate
            .load()
            .untrusted(read(self.shared.started))
    }

    /// See [`ClockEstimate::pauses`].
    pub(crate) fn pauses(&self) -> u64 {
        self.shared.estimate.load().pauses()
    }

    /// See [`ClockEstimate::own_report`].
    pub fn own_report(&self) -> ClockReport {
        self.shared
            .estimate
            .load()
            .own_report(read(self.shared.started))
    }

    /// See [`ClockCore::resume`].
    pub fn resume(&self, saved: SavedTime) {
        self.change(|core, now| core.resume(now, saved));
    }

    /// See [`ClockCore::to_save`].
    pub fn to_save(&self) -> SavedTime {
        self.core().to_save(read(self.shared.started))
    }

    /// See [`ClockCore::moved_back_to`].
    pub fn moved_back_to(&self) -> Option<WallMs> {
        self.core().moved_back_to(read(self.shared.started))
    }

    /// See [`ClockCore::accept_moved_back`].
    pub fn accept_moved_back(&self, time: WallMs) {
        self.change(|core, now| core.accept_moved_back(now, time));
    }

    /// See [`ClockCore::set_peers`].
    pub fn set_peers(&self, peers: impl IntoIterator<Item = NodeId>) {
        self.change(|core, _| core.set_peers(peers));
    }

    /// See [`ClockCore::tick`]. The hour after a jump begins with the first call after it.
    pub fn tick(&self) {
        self.change(ClockCore::tick);
    }

    /// See [`ClockCore::trust`].
    pub fn trust(&self) {
        self.change(ClockCore::trust);
    }

    /// See [`ClockCore::report`].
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
