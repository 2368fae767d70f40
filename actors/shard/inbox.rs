//! Determines the order in which a shard processes its requests.
//!
//! Requests are normally processed in arrival order. When other requests are waiting behind a
//! user's write, they pass through a per-tenant fair queue until that queue is empty. Only client
//! writes are reordered, which is equivalent to their arriving at a different time.

use super::WriteError;
use super::request::ShardRequest;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{self, Poll, ready};
use tokio::sync::mpsc;
use troupe_base::limits::{ITEM_COST, SHARD_REQUESTS_MAX};
use troupe_base::tenant::{FairQueue, Tenant};

/// The receiving end of a shard's request queue, with fair queueing between tenants.
pub(super) struct Inbox {
    channel: mpsc::Receiver<Box<ShardRequest>>,
    /// The fair queue of requests that were already taken from the channel. `None` while requests
    /// are processed in arrival order.
    sorted: Option<Box<FairQueue<Box<ShardRequest>>>>,
    /// The number of requests in the fair queue, for metrics.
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

    /// Polls for the next request to process. Returns `None` once the channel is closed because the
    /// node has stopped.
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

        // Requests without a tenant cannot be rejected here, so leave requests in the channel if
        // the fair queue has too many of those.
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

    /// Charges `tenant` in the fair queue, if that is active, for a request that has produced
    /// `bytes` of new item states. Even a small write is expensive if it rewrites a large item.
    pub(super) fn charge(&mut self, tenant: Option<Tenant>, bytes: usize) {
        if let Some(sorted) = &mut self.sorted {
            sorted.charge(tenant, (ITEM_COST + bytes) as u64);
        }
    }
}

/// Makes room in a full fair queue by rejecting the newest write of the tenant with the most queued
/// requests. Returns `false` if that request is not a write, in which case it is queued again.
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
