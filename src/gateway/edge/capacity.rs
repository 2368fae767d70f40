//! The connection slots of a listener, and their division among accounts.

use super::limits::{NO_POLLS_DIVISOR, SHARE_PER_FREE_SLOT, UNAUTHENTICATED_DIVISOR, UNCOUNTED_DIVISOR};
use crate::budget::{Budget, BudgetExhausted, Payer, Share};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use troupe_base::account::Account;

/// The account of all health probes. They need no credentials, so it gives a connection no rights.
pub const PROBES: Account = Account::of_key(*b"health probe");

/// How many connections a listener may have, over all its workers.
#[derive(Debug)]
pub struct Capacity {
    pub(super) connections_max: usize,
    open: AtomicUsize,
    /// One unit for each verified request.
    requests: Arc<Budget>,
    /// Polls count here too, so that an account whose polls are at their limit can still write.
    pub(super) polls: Arc<Budget>,
}

/// What a slot is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A request that is answered as soon as possible, and may change something.
    Call,
    /// One that changes nothing.
    Read,
    /// A request that may wait for minutes.
    Poll,
}

/// The account already holds its whole share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareUsedUp;

/// One connection slot of a [`Capacity`], released on drop.
#[derive(Debug)]
pub(super) struct Slot(pub(super) Arc<Capacity>);

impl Capacity {
    /// All slots are free.
    pub fn new(connections_max: usize) -> Arc<Capacity> {
        let all_but =
            |divisor| Budget::of_slots(connections_max - connections_max / divisor, SHARE_PER_FREE_SLOT);
        Arc::new(Capacity {
            connections_max,
            open: AtomicUsize::new(0),
            requests: all_but(UNAUTHENTICATED_DIVISOR),
            polls: all_but(NO_POLLS_DIVISOR),
        })
    }

    /// Whether there are connections or requests.
    pub fn is_in_use(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0 || self.requests.taken() > 0
    }

    /// The number of connections that are open.
    pub(crate) fn open_connections(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Takes a slot; `None` if all are in use.
    pub(super) fn slot(self: &Arc<Capacity>) -> Option<Slot> {
        let slot = Slot(Arc::clone(self));
        let taken = self.open.fetch_add(1, Ordering::Relaxed);
        (taken < self.connections_max).then_some(slot)
    }

    /// Charges a request to its account. This may end other requests, so the caller must hold no connection's lock.
    pub(super) fn charge(&self, payer: &Payer, purpose: Purpose) -> Result<Vec<Share>, BudgetExhausted> {
        if purpose == Purpose::Poll {
            return Ok(vec![self.polls.take(payer.clone(), 1)?, self.requests.take_one(payer.clone())?]);
        }
        if self.open.load(Ordering::Relaxed) <= self.connections_max / UNCOUNTED_DIVISOR {
            return Ok(Vec::new());
        }
        Ok(vec![self.requests.take_one(payer.clone())?])
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}
