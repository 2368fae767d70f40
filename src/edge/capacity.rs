//! How many connections a listener may have, and who has one of them.

use super::shares::{Party, Purpose, ShareUsedUp, Shares};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How many connections a listener may have, over all its workers.
#[derive(Debug)]
pub(crate) struct Capacity {
    pub(super) connections_max: usize,
    open: AtomicUsize,
    shares: Mutex<Shares>,
}

/// A connection's part of a [`Capacity`], given back when dropped.
#[derive(Debug)]
pub(super) struct Seat(Arc<Capacity>);

/// A request's part of its party's share, given back when dropped.
#[derive(Debug)]
pub(super) struct Claim {
    capacity: Arc<Capacity>,
    pub(super) party: Party,
    purpose: Purpose,
}

impl Capacity {
    pub(super) fn new(connections_max: usize) -> Arc<Capacity> {
        Arc::new(Capacity {
            connections_max,
            open: AtomicUsize::new(0),
            shares: Mutex::new(Shares::new(connections_max)),
        })
    }

    /// Whether there are connections or requests.
    pub(crate) fn is_in_use(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0 || !self.shares().is_empty()
    }

    /// `None` if all are taken.
    pub(super) fn seat(self: &Arc<Capacity>) -> Option<Seat> {
        let seat = Seat(Arc::clone(self));
        let taken = self.open.fetch_add(1, Ordering::Relaxed);
        (taken < self.connections_max).then_some(seat)
    }

    fn shares(&self) -> MutexGuard<'_, Shares> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seat {
    /// Counts a request in the share that `party` has at this seat's listener.
    pub(super) fn claim(&self, party: Party, purpose: Purpose) -> Result<Claim, ShareUsedUp> {
        self.0.shares().take(party, purpose)?;
        Ok(Claim { capacity: Arc::clone(&self.0), party, purpose })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.capacity.shares().give_back(self.party, self.purpose);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}
