//! The responses that wait for a budget: for a permit to open an estimate, and for room.
//!
//! Each waiter is a request, so the connection limit bounds their number.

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
    /// The length and the front of each account's line. Only the front asks for room, so an account
    /// without room takes few permits.
    for_room: BTreeMap<Tenant, (usize, Arc<tokio::sync::Mutex<()>>)>,
}

/// The right to have an estimate open. It passes to the next waiter on drop.
#[derive(Debug)]
pub(super) struct EstimatePermit(Arc<Waiters>);

/// A place among the responses of one account that wait for room.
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

        // If the waiter has just gone, its permit is dropped here, which takes the lock again.
        drop(state);
        if let Some((_, waiter)) = next {
            let _ = waiter.send(EstimatePermit(Arc::clone(&self.0)));
        }
    }
}
