//! The order in which a shard takes its requests.
//!
//! Requests are taken as they arrive. Once others wait behind a user's write, they go through a
//! fair queue of their accounts, until none is left. Only writes of clients change their places,
//! which is the same as if they had arrived at another time.

use super::WriteError;
use super::request::ShardRequest;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{self, Poll, ready};
use tokio::sync::mpsc;
use troupe_base::limits::{ITEM_COST, SHARD_REQUESTS_MAX};
use troupe_base::tenant::{FairQueue, Tenant};

/// The receiving end of a shard's queue.
pub(super) struct Inbox {
    channel: mpsc::Receiver<Box<ShardRequest>>,
    /// Requests that have left the channel. `None` while they are taken as they arrive.
    sorted: Option<Box<FairQueue<Box<ShardRequest>>>>,
    /// Their number, for the metrics.
    gauge: Arc<AtomicUsize>,
}

impl Inbox {
    pub(super) fn new(
        channel: mpsc::Receiver<Box<ShardRequest>>,
        gauge: Arc<AtomicUsize>,
    ) -> Inbox {
        Inbox {
            channel,
            sorted: None,
            gauge,
        }
    }

    /// The next request; `None` once the node has stopped.
    pub(super) fn poll_next(
        &mut self,
        task: &mut task::Context<'_>,
    ) -> Poll<Option<Box<ShardRequest>>> {
        self.sorted.take_if(|sorted| sorted.is_empty());
        let sorted = match &mut self.sorted {
            Some(sorted) => sorted,
            None => match ready!(self.channel.poll_recv(task)) {
                Some(first)
                    if first.tenant().is_some_and(Tenant::is_user) && !self.channel.is_empty() =>
                {
                    let sorted = self.sorted.insert(Box::default());
                    sorted.push(first.tenant(), first);
                    sorted
                }
                first => return Poll::Ready(first),
            },
        };

        // Requests without an account cannot be refused here, so they stay in the channel when
        // there are too many.
        let room = (SHARD_REQUESTS_MAX / 2).saturating_sub(sorted.len_of(None));
        for _ in 0..self.channel.len().min(room) {
            let Ok(request) = self.channel.try_recv() else {
                break;
            };
            sorted.push(request.tenant(), request);
            if sorted.len() > SHARD_REQUESTS_MAX && !refuse_heaviest(sorted) {
                break;
            }
        }

        let next = sorted.pop().map(|(_, request)| request);
        self.gauge.store(sorted.len(), Ordering::Relaxed);
        Poll::Ready(next)
    }

    /// Charges the bytes of new states that the last request has made. A small write to a large
    /// item makes many.
    pub(super) fn charge(&mut self, tenant: Option<Tenant>, bytes: usize) {
        if let Some(sorted) = &mut self.sorted {
            sorted.charge(tenant, (ITEM_COST + bytes) as u64);
        }
    }
}

/// Returns whether it has made room.
fn refuse_heaviest(sorted: &mut FairQueue<Box<ShardRequest>>) -> bool {
    let Some((tenant, request)) = sorted.pop_heaviest() else {
        return false;
    };
    if let ShardRequest::Write { answer, .. } = *request {
        answer.send(Err(WriteError::Overloaded));
        return true;
    }
    sorted.push(tenant, request);
    false
}
