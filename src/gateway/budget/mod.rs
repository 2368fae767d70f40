//! Accounts for the memory held for clients, from the first byte of a request to the last byte of its response.
//!
//! A [`Budget`] is a number of bytes. A `Share` is a part of it, charged to an access key and released on drop.
//! Requests and responses have separate budgets. A task that waits for a response share never holds another one, so
//! there is no cyclic wait.

mod ledger;
pub mod limits;

pub(crate) use ledger::Owner;

use ledger::Ledger;
use limits::{
    ANONYMOUS_BYTES_MAX, ANSWERS_BYTES_MAX, REQUESTS_BYTES_MAX, SHARE_TIMEOUT, UNCOUNTED_BYTES_MAX,
};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// A warning if a process that may use `limit_bytes` cannot hold what its budgets admit.
pub fn memory_warning(limit_bytes: u64) -> Option<String> {
    let (limit_mib, budgets_mib) = (limit_bytes >> 20, (REQUESTS_BYTES_MAX + ANSWERS_BYTES_MAX) as u64 >> 20);
    (limit_mib < budgets_mib).then(|| {
        format!(
            "this node may use {limit_mib} MiB of memory, but admits {budgets_mib} MiB of requests and responses: many large \
             ones at once can get it killed. Give it 1 GiB"
        )
    })
}

/// The budgets of a node. Clones refer to the same budgets.
#[derive(Debug, Clone)]
pub(crate) struct Budgets {
    /// For request heads, bodies and data derived from them.
    pub(crate) requests: Arc<Budget>,
    /// For responses, until the client has received their last byte.
    pub(crate) answers: Arc<Budget>,
}

impl Default for Budgets {
    fn default() -> Budgets {
        Budgets {
            requests: Budget::new(REQUESTS_BYTES_MAX, ANONYMOUS_BYTES_MAX),
            answers: Budget::new(ANSWERS_BYTES_MAX, 0),
        }
    }
}

/// Bytes that may be held at the same time.
#[derive(Debug)]
pub struct Budget {
    state: Mutex<BudgetState>,
}

#[derive(Debug)]
struct BudgetState {
    ledger: Ledger,
    /// One queue for each owner that waits. The first queue is served next.
    queues: VecDeque<OwnerQueue>,
}

/// The waiters of one owner, in order of arrival.
#[derive(Debug)]
struct OwnerQueue {
    owner: Owner,
    waiting: VecDeque<ShareWaiter>,
}

#[derive(Debug)]
struct ShareWaiter {
    bytes: usize,
    granted: oneshot::Sender<Share>,
}

/// The budget has no free space for this owner at present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BudgetExhausted;

/// A part of a budget, released on drop.
#[derive(Debug)]
pub struct Share {
    owner: Owner,
    bytes: usize,
    is_estimate: bool,
    budget: Arc<Budget>,
}

impl Budget {
    /// A budget of `bytes_max`, of which unauthenticated clients may hold `anonymous_bytes_max`.
    pub fn new(bytes_max: usize, anonymous_bytes_max: usize) -> Arc<Budget> {
        let state =
            BudgetState { ledger: Ledger::new(bytes_max, anonymous_bytes_max), queues: VecDeque::new() };
        Arc::new(Budget { state: Mutex::new(state) })
    }

    /// An empty share for a client that is not authenticated yet.
    pub fn anonymous_share(self: &Arc<Budget>) -> Share {
        self.empty_share(Owner::Anonymous)
    }

    /// An empty share that can grow. Creating it costs nothing.
    pub(crate) fn empty_share(self: &Arc<Budget>, owner: Owner) -> Share {
        Share { owner, bytes: 0, is_estimate: false, budget: Arc::clone(self) }
    }

    /// Waits for a share of an estimated size. Waiters of one owner are served in order of arrival, and `bytes` is
    /// capped at the most that an owner can hold. The caller must build its response and settle the share promptly,
    /// because only a few estimates may be open at a time.
    ///
    /// # Errors
    /// No space became free within [`SHARE_TIMEOUT`].
    pub(crate) async fn estimate(
        self: &Arc<Budget>,
        owner: Owner,
        bytes: usize,
    ) -> Result<Share, BudgetExhausted> {
        let granted = {
            let mut state = self.lock();
            let bytes = bytes.min(state.ledger.single_owner_limit());
            let is_first = state.queue(owner).is_none();
            if is_first && state.ledger.estimate(owner, bytes) {
                return Ok(Share { owner, bytes, is_estimate: true, budget: Arc::clone(self) });
            }
            let (sender, granted) = oneshot::channel();
            let waiting = ShareWaiter { bytes, granted: sender };
            match state.queue(owner) {
                Some(queue) => queue.waiting.push_back(waiting),
                None => state.queues.push_back(OwnerQueue { owner, waiting: VecDeque::from([waiting]) }),
            }
            granted
        };
        match tokio::time::timeout(SHARE_TIMEOUT, granted).await {
            Ok(Ok(share)) => Ok(share),
            Ok(Err(_)) | Err(_) => Err(BudgetExhausted),
        }
    }

    /// Applies a change to the ledger, then grants shares to the waiters that now fit.
    fn change(self: &Arc<Budget>, change: impl FnOnce(&mut Ledger)) {
        let granted = {
            let mut state = self.lock();
            change(&mut state.ledger);
            state.grant()
        };
        // Outside the lock: a share whose waiter is gone is dropped here, which takes the lock again.
        for (owner, ShareWaiter { bytes, granted }) in granted {
            let _ = granted.send(Share { owner, bytes, is_estimate: true, budget: Arc::clone(self) });
        }
    }

    fn lock(&self) -> MutexGuard<'_, BudgetState> {
        // No code under this lock panics between two dependent updates, so poisoning is harmless.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The bytes held by all owners.
    #[cfg(test)]
    pub(crate) fn taken(&self) -> usize {
        self.lock().ledger.taken()
    }
}

impl BudgetState {
    /// The queue of `owner`, if it has waiters.
    fn queue(&mut self, owner: Owner) -> Option<&mut OwnerQueue> {
        let at = self.queues.iter().position(|queue| queue.owner == owner)?;
        let queue = &mut self.queues[at];
        queue.waiting.retain(|waiting| !waiting.granted.is_closed());
        if queue.waiting.is_empty() {
            self.queues.remove(at);
            return None;
        }
        self.queues.get_mut(at)
    }

    /// Removes and returns the waiters that now fit. Owners are served round-robin, regardless of their number of
    /// waiters. Each owner's waiters are served in order.
    fn grant(&mut self) -> Vec<(Owner, ShareWaiter)> {
        let mut granted = Vec::new();
        let mut passed = 0;
        while passed < self.queues.len()
            && let Some(mut queue) = self.queues.pop_front()
        {
            while queue.waiting.front().is_some_and(|waiting| waiting.granted.is_closed()) {
                queue.waiting.pop_front();
            }
            let Some(first) = queue.waiting.front() else { continue };
            passed += 1;
            if self.ledger.estimate(queue.owner, first.bytes) {
                passed = 0;
                granted.extend(queue.waiting.pop_front().map(|waiting| (queue.owner, waiting)));
            }
            self.queues.push_back(queue);
        }
        granted
    }
}

impl Share {
    /// Whether the share holds no bytes.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Grows the share to at least `bytes`.
    ///
    /// # Errors
    /// The budget has no free space. The share is unchanged.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), BudgetExhausted> {
        let more = bytes.saturating_sub(self.bytes);
        if more > 0 {
            if !self.budget.lock().ledger.take(self.owner, more) {
                return Err(BudgetExhausted);
            }
            self.bytes += more;
        }
        Ok(())
    }

    /// Releases everything above `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        let less = self.bytes.saturating_sub(bytes);
        if less > 0 {
            self.bytes -= less;
            let owner = self.owner;
            self.budget.change(|ledger| ledger.release(owner, less));
        }
    }

    /// Replaces the estimate with the real size. If the caller must wait before it knows the size, it calls
    /// [`Share::hold`] first.
    pub(crate) fn settle(&mut self, bytes: usize) {
        let bytes = if bytes > UNCOUNTED_BYTES_MAX { bytes } else { 0 };
        let (owner, earlier) = (self.owner, std::mem::replace(&mut self.bytes, bytes));
        if std::mem::replace(&mut self.is_estimate, false) {
            self.budget.change(|ledger| ledger.settle(owner, earlier, bytes));
        } else if earlier != bytes {
            self.budget.change(|ledger| {
                ledger.release(owner, earlier);
                ledger.force_take(owner, bytes);
            });
        }
    }

    /// Keeps the estimated bytes but closes the estimate, so that other responses proceed while this one waits for
    /// other nodes.
    pub(crate) fn hold(&mut self) {
        self.settle(self.bytes);
    }

    /// Moves the share to `owner`, once the request is authenticated.
    pub(crate) fn transfer_to(&mut self, owner: Owner) {
        let (earlier, bytes) = (std::mem::replace(&mut self.owner, owner), self.bytes);
        if bytes > 0 && earlier != owner {
            self.budget.change(|ledger| {
                ledger.release(earlier, bytes);
                ledger.force_take(owner, bytes);
            });
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.settle(0);
    }
}

#[cfg(test)]
mod tests;
