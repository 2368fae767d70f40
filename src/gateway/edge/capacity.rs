//! The connection slots of a listener, and their division among tenants.

use super::limits::{
    ADMIN_CONNECTIONS_MAX, CONNECTIONS_MAX_DEFAULT, DESCRIPTORS_FOR_PEERS, DESCRIPTORS_PER_THREAD,
    DESCRIPTORS_RESERVED, NO_POLLS_DIVISOR, SHARE_PER_FREE_SLOT, SPARE_SOCKETS_DIVISOR,
    UNAUTHENTICATED_DIVISOR, UNCOUNTED_DIVISOR,
};
use crate::budget::{Budget, BudgetExhausted, BudgetOwner, Share};
use crate::platform;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use troupe_base::tenant::Tenant;

/// The tenant to which all health probes are charged. Probes need no credentials, so their
/// connections still count as unauthenticated after the request.
pub const PROBES: Tenant = Tenant::of_key(*b"health probe");

/// The connection limit of one listener, and its current usage, shared by all its workers. Each
/// connection occupies one slot.
#[derive(Debug)]
pub struct Capacity {
    pub(super) connections_max: usize,
    open: AtomicUsize,
    /// Divides the slots among tenants. Counts one unit for each authenticated request, and one for
    /// each additional entry of a pipeline.
    pub(super) requests: Arc<Budget>,
    /// A smaller budget to which polls are charged in addition to `requests`, so that a tenant
    /// whose polls are at their limit can still write.
    pub(super) polls: Arc<Budget>,
}

/// The kind of request that uses a connection slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A request that may change data, and is answered as soon as possible.
    Call,
    /// A read-only request that is answered as soon as possible.
    Read,
    /// A poll or watch, which may wait for minutes.
    Poll,
}

/// The error returned when a tenant already uses its whole share of the connection slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareUsedUp;

/// One connection slot of a [`Capacity`], released on drop.
#[derive(Debug)]
pub(super) struct Slot(pub(super) Arc<Capacity>);

impl Capacity {
    /// Creates a capacity of `connections_max` free slots.
    pub fn new(connections_max: usize) -> Arc<Capacity> {
        let all_but = |divisor| {
            Budget::of_slots(
                connections_max - connections_max / divisor,
                SHARE_PER_FREE_SLOT,
            )
        };
        Arc::new(Capacity {
            connections_max,
            open: AtomicUsize::new(0),
            requests: all_but(UNAUTHENTICATED_DIVISOR),
            polls: all_but(NO_POLLS_DIVISOR),
        })
    }

    /// Returns whether the listener has any open connection or any request in flight.
    pub fn is_in_use(&self) -> bool {
        self.open_connections() > 0 || self.requests.taken() > 0
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Returns how many sockets each of `workers` workers may have open. The total exceeds the
    /// number of slots, so that a full listener can still accept a client and close another
    /// connection to make room.
    pub(super) fn sockets_per_worker(&self, workers: usize) -> usize {
        with_spare_sockets(self.connections_max) / workers + 1
    }

    /// Takes a slot; `None` if all are in use.
    pub(super) fn slot(self: &Arc<Capacity>) -> Option<Slot> {
        let slot = Slot(Arc::clone(self));
        let taken = self.open.fetch_add(1, Ordering::Relaxed);
        (taken < self.connections_max).then_some(slot)
    }

    /// Charges a request to its tenant's share of the slots, and returns the reservations. While
    /// few connections are open, only polls are charged.
    ///
    /// This may abort other requests, so the caller must not hold any connection's lock.
    pub(super) fn charge(
        &self,
        budget_owner: &BudgetOwner,
        purpose: Purpose,
    ) -> Result<Vec<Share>, BudgetExhausted> {
        if purpose == Purpose::Poll {
            return Ok(vec![
                self.polls.take(budget_owner.clone(), 1)?,
                self.requests.take_one(budget_owner.clone())?,
            ]);
        }
        if self.open_connections() <= self.connections_max / UNCOUNTED_DIVISOR {
            return Ok(Vec::new());
        }
        Ok(vec![self.requests.take_one(budget_owner.clone())?])
    }
}

fn with_spare_sockets(slots: usize) -> usize {
    slots.saturating_add(slots / SPARE_SOCKETS_DIVISOR)
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connection limit of each listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionLimits {
    k2v: usize,
    admin: usize,
}

impl ConnectionLimits {
    /// Computes the connection limits from the available file descriptors.
    ///
    /// Raises the soft limit of open files to the hard limit, sets descriptors aside for the
    /// process and its `threads` threads, and leaves the rest to connections.
    ///
    /// # Errors
    /// [`TooFewDescriptors`] if nothing would be left for connections.
    pub fn make(
        connections_max: Option<NonZeroUsize>,
        threads: usize,
    ) -> Result<ConnectionLimits, TooFewDescriptors> {
        let own =
            DESCRIPTORS_RESERVED.saturating_add(threads.saturating_mul(DESCRIPTORS_PER_THREAD));
        let limit = limit_of_at_least(own)?;
        let limits = ConnectionLimits::within(limit - own, connections_max);
        if connections_max.is_some_and(|wanted| wanted.get() > limits.k2v) {
            log::warn!(
                "`connections_max` exceeds the available file descriptors: at most {} connections are accepted. Raise \
                 the hard limit of open files (`ulimit -Hn`, `LimitNOFILE=`)",
                limits.k2v
            );
        }
        Ok(limits)
    }

    fn within(descriptors: usize, connections_max: Option<NonZeroUsize>) -> ConnectionLimits {
        let admin = ADMIN_CONNECTIONS_MAX.min(descriptors / 8).max(1);
        let k2v = connections_max.map_or(CONNECTIONS_MAX_DEFAULT, NonZeroUsize::get);
        let peers = DESCRIPTORS_FOR_PEERS.min(descriptors / 8);

        // The admin API has two listeners.
        let sockets = descriptors.saturating_sub(2 * with_spare_sockets(admin) + peers);
        let slots = sockets - sockets / (SPARE_SOCKETS_DIVISOR + 1);
        ConnectionLimits {
            k2v: k2v.min(slots).max(1),
            admin,
        }
    }

    /// Creates the connection slots for the K2V API's listener.
    pub fn k2v(self) -> Arc<Capacity> {
        Capacity::new(self.k2v)
    }

    /// Creates the connection slots for one listener of the admin API.
    pub fn admin(self) -> Arc<Capacity> {
        Capacity::new(self.admin)
    }
}

/// The limit of open files is too low.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the limit of open files is {limit}, a node with these workers needs {needed}: raise the hard limit \
     (`ulimit -Hn`, `LimitNOFILE=`), or configure fewer `http_workers`"
)]
pub struct TooFewDescriptors {
    /// The limit of open files.
    pub limit: usize,
    /// The number of file descriptors that the node needs even without client connections.
    pub needed: usize,
}

/// Raises the limit of open files, and checks that it covers the minimum that any node needs. Call
/// this before starting an async runtime, which would panic without file descriptors.
pub fn check() -> Result<(), TooFewDescriptors> {
    limit_of_at_least(DESCRIPTORS_RESERVED).map(|_| ())
}

fn limit_of_at_least(needed: usize) -> Result<usize, TooFewDescriptors> {
    let limit = raise_limit();
    if limit < needed {
        Err(TooFewDescriptors { limit, needed })
    } else {
        Ok(limit)
    }
}

/// Tries to raise the soft limit of open files to the hard limit, and returns the soft limit now in
/// effect.
fn raise_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: platform::open_files_max(limit.maximum),
        maximum: limit.maximum,
    };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(error) => {
            log::warn!("the limit of open files cannot be raised: {error}");
            limit.current
        }
    };
    current
        .and_then(|current| usize::try_from(current).ok())
        .unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(descriptors: usize, connections_max: usize, k2v: usize, admin: usize) {
        let limits = ConnectionLimits::within(
            descriptors - DESCRIPTORS_RESERVED,
            NonZeroUsize::new(connections_max),
        );
        assert_eq!(limits, ConnectionLimits { k2v, admin });
    }

    #[test]
    fn stores_and_administration_always_find_a_descriptor() {
        check(
            usize::MAX,
            0,
            CONNECTIONS_MAX_DEFAULT,
            ADMIN_CONNECTIONS_MAX,
        );
        check(usize::MAX, 100_000, 100_000, ADMIN_CONNECTIONS_MAX);
        check(1_048_576, 0, CONNECTIONS_MAX_DEFAULT, ADMIN_CONNECTIONS_MAX);
        check(4096, 0, 4096 - 64 - 2 * 272 - 256 - 190, 256);
        check(4096, 100, 100, 256);
        check(256, 0, 256 - 64 - 2 * 25 - 24 - 6, 24);
        check(64, 0, 1, 1);
    }
}
