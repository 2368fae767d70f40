//! A semaphore whose waiters stand in a [`FairQueue`].

use super::{Account, FairQueue};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// Bounds the work that runs at once. Clones share the capacity.
#[derive(Clone)]
pub struct FairSemaphore(Arc<Mutex<State>>);

/// A part of a semaphore's capacity, until it is dropped.
#[must_use]
pub struct FairPermit {
    semaphore: FairSemaphore,
    size: usize,
}

struct State {
    capacity: usize,
    taken: usize,
    waiters: FairQueue<Waiter>,
}

struct Waiter {
    size: usize,
    cost: u64,
    answer: oneshot::Sender<FairPermit>,
}

impl FairSemaphore {
    /// A semaphore with all of `capacity` free.
    pub fn new(capacity: usize) -> FairSemaphore {
        FairSemaphore(Arc::new(Mutex::new(State { capacity, taken: 0, waiters: FairQueue::default() })))
    }

    /// Waits for `size` of the capacity, or for all of it if that is less. An account that has to wait is charged `cost`.
    pub async fn acquire(&self, account: Option<Account>, size: usize, cost: u64) -> FairPermit {
        let answered = {
            let mut state = self.state();
            if state.waiters.is_empty() && state.has_room(size) {
                state.taken += size;
                return FairPermit { semaphore: self.clone(), size };
            }
            let (answer, answered) = oneshot::channel();
            state.waiters.push(account, Waiter { size, cost, answer });
            answered
        };
        // The newcomer may be first in the queue, and fit.
        self.release(0);
        answered.await.expect("only a waiter that has gone gets no permit")
    }

    fn release(&self, size: usize) {
        let (mut state, mut admitted) = (self.state(), Vec::new());
        state.taken -= size;
        while state
            .waiters
            .peek()
            .is_some_and(|(_, next)| next.answer.is_closed() || state.has_room(next.size))
        {
            if let Some((account, waiter)) = state.waiters.pop().filter(|(_, next)| !next.answer.is_closed())
            {
                state.taken += waiter.size;
                state.waiters.charge(account, waiter.cost);
                admitted.push(waiter);
            }
        }
        drop(state);
        for Waiter { size, answer, .. } in admitted {
            // If the waiter has gone meanwhile, the permit is dropped and goes to the next one.
            let _ = answer.send(FairPermit { semaphore: self.clone(), size });
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn has_room(&self, size: usize) -> bool {
        self.taken == 0 || self.taken + size <= self.capacity
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        self.semaphore.release(self.size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_newcomer_passes_a_backlog_and_a_waiter_that_has_gone_keeps_nothing() {
        let semaphore = FairSemaphore::new(4);
        let acquire = |key, size| Box::pin(semaphore.acquire(Some(Account::of_key([key; 12])), size, 1));
        let oversized = acquire(1, 9).now_or_never().unwrap();
        let mut waiters = [1, 1, 1, 2].map(|key| acquire(key, 3));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let [admitted_and_gone, gone, mut last, newcomer] = waiters;
        drop((gone, oversized, admitted_and_gone));
        let permit = newcomer.now_or_never().unwrap();
        assert!(last.as_mut().now_or_never().is_none());
        drop(permit);
        assert!(last.now_or_never().is_some());
        assert_eq!(semaphore.state().taken, 0);
    }
}
