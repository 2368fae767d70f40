//! Queues the calls of one client that wait for the same lock, so that only the first of them polls
//! the lock.
//!
//! If every waiter polled, each release would make all of them try to acquire the lock, and the
//! number of requests would grow with the square of the number of waiters. The queue only saves
//! requests: the cluster still decides who gets the lock.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// A lock's bucket, partition key and sort key.
pub(crate) type LockId = (Arc<str>, Arc<str>, String);

/// The queue of each lock that has waiters.
#[derive(Debug, Default)]
pub(crate) struct LockWaiters(Mutex<Queues>);

/// For each lock, the waiters by their ticket, which increases in the order of arrival.
type Queues = HashMap<LockId, BTreeMap<u64, Arc<Notify>>>;

/// A call's place in the queue of a lock. Dropping it leaves the queue.
pub(crate) struct Waiter<'a> {
    waiters: &'a LockWaiters,
    lock: LockId,
    ticket: u64,
    turn: Arc<Notify>,
}

impl LockWaiters {
    /// Adds a waiter at the end of the queue for `lock`.
    pub(crate) fn join(&self, lock: LockId) -> Waiter<'_> {
        let turn = Arc::new(Notify::new());
        let mut queues = self.queues();
        let queue = queues.entry(lock.clone()).or_default();
        let ticket = queue.last_key_value().map_or(0, |(last, _)| last + 1);
        queue.insert(ticket, Arc::clone(&turn));

        Waiter {
            waiters: self,
            lock,
            ticket,
            turn,
        }
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiter<'_> {
    /// Returns whether all earlier waiters have left, with or without the lock.
    pub(crate) fn is_first(&self) -> bool {
        self.waiters.queues()[&self.lock].keys().next() == Some(&self.ticket)
    }

    /// Waits until this waiter is the first.
    pub(crate) async fn turn(&self) {
        while !self.is_first() {
            self.turn.notified().await;
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = self.waiters.queues();
        let Some(queue) = queues.get_mut(&self.lock) else {
            return;
        };

        queue.remove(&self.ticket);
        match queue.values().next() {
            Some(first) => first.notify_one(),
            None => drop(queues.remove(&self.lock)),
        }
    }
}
