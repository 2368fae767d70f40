//! Lets a take that found nothing wait for a new item, on the node that its client is connected to.
//!
//! The waiters of one range form a queue, and only the first waiter watches the range. A new item
//! therefore wakes one waiter per node, however many are waiting.

use crate::shell::LeaderQueues;
use crate::take::{SourceKey, TakeSource};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Mutex as FairMutex, OwnedMutexGuard};
use tokio::time::timeout;
use troupe_base::clock::WallMs;
use troupe_base::ids::Partition;
use troupe_base::limits::TAKE_WAIT_MS;
use troupe_base::lock;
use troupe_quorum::ReadError;
use troupe_quorum::message::transaction::{JobKey, TakeKind};
use troupe_quorum::router::Router;
use troupe_quorum::subscription::{QuorumSubscription, WakeReason};

/// The queue of takes that wait on one range, implemented as a fair mutex. The first waiter holds
/// the lock, and leaves the subscription to the range in the mutex for the next waiter.
type WaitQueue = Arc<FairMutex<Option<QuorumSubscription>>>;

/// The queues of waiting takes on one node: one queue per range, each with its number of waiters.
/// Clones share the queues.
#[derive(Clone, Default)]
pub(crate) struct WaitQueues(Arc<Mutex<BTreeMap<SourceKey, (usize, WaitQueue)>>>);

/// A take that has found no item and waits for one. Dropping the waiter removes it from the range's
/// queue, and lets the next waiter move up.
pub struct TakeWaiter {
    router: Arc<Router>,
    leaders: LeaderQueues,
    queues: WaitQueues,
    source: TakeSource,
    queue: WaitQueue,
    /// The queue's lock, which guards the subscription. Set once this waiter is first in the queue.
    front: Option<OwnedMutexGuard<Option<QuorumSubscription>>>,
}

impl WaitQueues {
    pub(crate) fn waiter(
        &self,
        router: Arc<Router>,
        leaders: LeaderQueues,
        partition: &Partition,
        kind: &TakeKind,
    ) -> TakeWaiter {
        let source = TakeSource::new(partition, kind);
        let mut queues = lock(&self.0);
        let (waiters, queue) = queues.entry(source.key()).or_default();
        *waiters += 1;
        TakeWaiter {
            router,
            leaders,
            queues: self.clone(),
            source,
            queue: Arc::clone(queue),
            front: None,
        }
    }
}

impl TakeWaiter {
    /// Waits until another attempt of the take may find an item. Call this after each attempt that
    /// found nothing. Cancelling the future only loses the waiter's position in the queue.
    ///
    /// # Errors
    /// The same as for [`QuorumSubscription::new`].
    pub async fn ready(&mut self) -> Result<(), ReadError> {
        let was_first = self.front.is_some();
        let subscription = match &mut self.front {
            Some(front) => &mut **front,
            front => &mut **front.insert(Arc::clone(&self.queue).lock_owned().await),
        };
        // A waiter that has just become first tries immediately, because the previous waiter may
        // have left items.
        if let Some(subscribed) = subscription.as_mut().filter(|_| was_first) {
            let delay = Box::pin(until_due(&self.router, &self.leaders, &self.source)).await?;
            if timeout(delay, subscribed.wait()).await == Ok(WakeReason::Lost) {
                *subscription = None;
            }
        }
        if subscription.is_none() {
            *subscription =
                Some(QuorumSubscription::new(&self.router, self.source.watched()).await?);
        }
        Ok(())
    }
}

impl Drop for TakeWaiter {
    fn drop(&mut self) {
        let key = self.source.key();
        let mut queues = lock(&self.queues.0);
        match queues.get_mut(&key) {
            Some((waiters @ 2.., _)) => *waiters -= 1,
            Some(_) | None => _ = queues.remove(&key),
        }
    }
}

/// Returns how long a waiting take should sleep: the time until the next job is due, clamped to the
/// bounds in [`TAKE_WAIT_MS`]. Returns the upper bound if the take does not lease jobs.
async fn until_due(
    router: &Router,
    leaders: &LeaderQueues,
    source: &TakeSource,
) -> Result<Duration, ReadError> {
    let now = leaders.job_time(router);
    let [shortest_ms, mut delay_ms] = TAKE_WAIT_MS;
    if source.is_of_jobs() {
        let (next, _) = source.read(router, WallMs(now.0 + delay_ms), 1).await?;
        if let Some(job) = next.first().and_then(|key| JobKey::parse(key.as_str())) {
            delay_ms = job.due_ms.saturating_sub(now.0);
        }
    }
    Ok(Duration::from_millis(delay_ms.max(shortest_ms)))
}
