//! The connection slots of a listener.

use super::shares::{Principal, Purpose, ShareUsedUp, Shares};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How many connections a listener may have, over all its workers.
#[derive(Debug)]
pub struct Capacity {
    pub(super) connections_max: usize,
    open: AtomicUsize,
    shares: Mutex<Shares>,
}

/// One connection slot of a [`Capacity`], released on drop.
#[derive(Debug)]
pub(super) struct Slot(Arc<Capacity>);

/// A request's part of its principal's share, released on drop.
#[derive(Debug)]
pub(super) struct ShareClaim {
    capacity: Arc<Capacity>,
    pub(super) principal: Principal,
    purpose: Purpose,
}

impl Capacity {
    /// All slots are free.
    pub fn new(connections_max: usize) -> Arc<Capacity> {
        Arc::new(Capacity {
            connections_max,
            open: AtomicUsize::new(0),
            shares: Mutex::new(Shares::new(connections_max)),
        })
    }

    /// Whether there are connections or requests.
    pub fn is_in_use(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0 || !self.shares().is_empty()
    }

    /// Takes a slot; `None` if all are in use.
    pub(super) fn slot(self: &Arc<Capacity>) -> Option<Slot> {
        let slot = Slot(Arc::clone(self));
        let taken = self.open.fetch_add(1, Ordering::Relaxed);
        (taken < self.connections_max).then_some(slot)
    }

    fn shares(&self) -> MutexGuard<'_, Shares> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    /// Counts a request in the share of `principal` at this slot's listener.
    pub(super) fn claim(&self, principal: Principal, purpose: Purpose) -> Result<ShareClaim, ShareUsedUp> {
        self.0.shares().take(principal, purpose)?;
        Ok(ShareClaim { capacity: Arc::clone(&self.0), principal, purpose })
    }
}

impl Drop for ShareClaim {
    fn drop(&mut self) {
        self.capacity.shares().release(self.principal, self.purpose);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}
