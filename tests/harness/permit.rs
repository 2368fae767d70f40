//! Limits how many clusters run at a time, because a cluster takes more processor time than other tests.

use std::num::NonZero;
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread::available_parallelism;

/// A cluster spends most of a test waiting for its timers.
const CLUSTERS_PER_PROCESSOR: usize = 3;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// The permission to run one cluster. A test that took two could deadlock.
#[derive(Debug)]
pub(crate) struct ClusterPermit(());

impl ClusterPermit {
    /// Waits for a permit.
    pub(crate) fn take() -> ClusterPermit {
        let permits = CLUSTERS_PER_PROCESSOR * available_parallelism().map_or(1, NonZero::get);
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let mut running =
            ENDED.wait_while(running, |running| *running >= permits).unwrap_or_else(PoisonError::into_inner);
        *running += 1;
        ClusterPermit(())
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        ENDED.notify_one();
    }
}
