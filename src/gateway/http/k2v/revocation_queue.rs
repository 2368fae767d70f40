//! Revoke calls that wait for a decree.

use crate::http::limits::REVOCATIONS_PER_DECREE_MAX;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;
use troupe_audit::Initiator;
use troupe_base::account::{Account, FairQueue};
use troupe_base::request_context::RequestContext;
use troupe_control::{KeyId, Revocation};

/// The calls that wait at this node. Keys take turns, and take one place in the control plane's queue together, so that
/// operators do not wait behind them. Each call has a connection, which bounds their number.
#[derive(Default)]
pub(crate) struct RevocationQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    calls: FairQueue<WaitingCall>,
    is_served: bool,
}

pub(super) struct WaitingCall {
    pub(super) key: KeyId,
    pub(super) revocation: Revocation,
    pub(super) initiator: Initiator,
    pub(super) context: RequestContext,
    /// Dropped if the decree fails.
    pub(super) confirm: oneshot::Sender<()>,
}

impl RevocationQueue {
    /// Returns whether the caller must start a task that serves the queue.
    pub(super) fn push(&self, account: Account, call: WaitingCall) -> bool {
        let mut queue = self.lock();
        queue.calls.push(Some(account), call);
        !std::mem::replace(&mut queue.is_served, true)
    }

    /// The first calls of the key whose turn it is. After `None`, the next call starts another task.
    pub(super) fn next_calls(&self) -> Option<(Option<Account>, Vec<WaitingCall>)> {
        let mut queue = self.lock();
        queue.calls.extract(|call| call.confirm.is_closed());
        queue.is_served = !queue.calls.is_empty();
        let (account, first) = queue.calls.pop()?;
        let mut places = 1..REVOCATIONS_PER_DECREE_MAX;
        let mut calls = queue.calls.extract(|call| call.key == first.key && places.next().is_some());
        calls.insert(0, first);
        Some((account, calls))
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
