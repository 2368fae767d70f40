//! The queues of responses that wait for a memory budget. A response needs both an
//! [`EstimatePermit`] and free space.
//!
//! Each waiter is a request, so the connection limit bounds the length of the queues.

use super::limits::ESTIMATES_MAX;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::oneshot;
use troupe_base::lock;
use troupe_base::tenant::{FairQueue, Tenant};

#[derive(Debug, Default)]
pub(super) struct Waiters(Mutex<WaitersState>);

#[derive(Debug, Default)]
struct WaitersState {
    open_estimates: usize,
    for_permit: FairQueue<oneshot::Sender<EstimatePermit>>,
    /// For each tenant with responses that wait for free space: their number, and a FIFO mutex that
    /// the first waiter holds. Only the first waiter tries to reserve space, so a tenant without
    /// room uses few permits.
    for_room: BTreeMap<Tenant, (usize, Arc<tokio::sync::Mutex<()>>)>,
}

/// A permit to build a response for which only an estimated size is reserved. At most
/// [`ESTIMATES_MAX`] permits exist. On drop, the permit passes to the next waiter.
#[derive(Debug)]
pub(super) struct EstimatePermit(Arc<Waiters>);

/// A response's position in its tenant's queue for free space. Dropping it leaves the queue.
pub(super) struct PlaceInQueue<'w> {
    waiters: &'w Waiters,
    tenant: Tenant,
    pub(super) front: Arc<tokio::sync::Mutex<()>>,
}

impl Waiters {
    pub(super) async fn permit(self: &Arc<Waiters>, tenant: Tenant) -> Option<EstimatePermit> {
        let granted = {
            let mut state = self.lock();
            if state.open_estimates < ESTIMATES_MAX {
                state.open_estimates += 1;
                return Some(EstimatePermit(Arc::clone(self)));
            }
            let (sender, granted) = oneshot::channel();
            state.for_permit.push(Some(tenant), sender);
            granted
        };
        granted.await.ok()
    }

    pub(super) fn has_line(&self, tenant: Tenant) -> bool {
        self.lock().for_room.contains_key(&tenant)
    }

    pub(super) fn join_queue(&self, tenant: Tenant) -> PlaceInQueue<'_> {
        let mut state = self.lock();
        let (length, front) = state.for_room.entry(tenant).or_default();
        *length += 1;
        PlaceInQueue {
            waiters: self,
            tenant,
            front: Arc::clone(front),
        }
    }

    fn lock(&self) -> MutexGuard<'_, WaitersState> {
        lock(&self.0)
    }
}

impl Drop for PlaceInQueue<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.lock();
        match state.for_room.get_mut(&self.tenant) {
            Some((length @ 2.., _)) => *length -= 1,
            Some(_) | None => _ = state.for_room.remove(&self.tenant),
        }
    }
}

impl Drop for EstimatePermit {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        let next =
            std::iter::from_fn(|| state.for_permit.pop()).find(|(_, waiter)| !waiter.is_closed());
        debug_assert!(
            next.is_none() || state.open_estimates == ESTIMATES_MAX,
            "none waits beside a free permit"
        );
        if next.is_none() {
            state.open_estimates -= 1;
        }

        // Unlock first: if the waiter has just been cancelled, the new permit is dropped here,
        // which takes the lock again.
        drop(state);
        if let Some((_, waiter)) = next {
            let _ = waiter.send(EstimatePermit(Arc::clone(&self.0)));
        }
    }
}
