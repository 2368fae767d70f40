//! Takes items without a lease, and puts them back if the caller drops the future.

use crate::call::{Call, CallQueue};
use crate::error::Error;
use crate::future::CallFuture;
use crate::op::{self, Taken, WireTake};
use crate::outage::Wait;
use crate::partition::Partition;
use crate::range::{KeyRange, check_bounds};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

impl Partition {
    /// Atomically reads and deletes the first items of a range, so that each value is returned to
    /// at most one client.
    ///
    /// Takes one item unless the range has a limit, which can be at most 1,000. The call may return
    /// fewer items than the limit, but returns no items only if the range is empty.
    ///
    /// If the future is dropped, for example by a timeout, a background task puts back any items
    /// that the request has taken. Before the program ends, wait for that task with
    /// [`finish_cancelled_takes`](Self::finish_cancelled_takes).
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`] or a crash, items may have been deleted without any client
    /// receiving them. Use a [`Queue`](crate::Queue) if no item may be lost.
    /// [`Error::InvalidArgument`] if the prefix, start or end of the range is an empty string.
    pub fn take(&self, range: &KeyRange) -> CallFuture<Vec<Taken>> {
        self.take_waiting(range, Duration::ZERO)
    }

    /// Atomically reads and deletes the first items of a range, like [`take`](Self::take). If the
    /// range is empty, waits up to `wait` for an item to appear.
    pub fn take_waiting(&self, range: &KeyRange, wait: Duration) -> CallFuture<Vec<Taken>> {
        let partition = self.clone();
        let range = range.clone();
        CallFuture::new(async move {
            check_bounds([&range.prefix, &range.start, &range.end])?;
            partition.finish_cancelled_takes().await;

            let progress = Wait::default();
            let mut guard = CancelOnDrop {
                partition: &partition,
                range: &range,
                progress: Some(progress.clone()),
            };
            let taking = partition.send_take(&range, None, wait, op::parse_taken);
            let taken = progress.track(taking).await;
            guard.progress = None;
            taken
        })
    }

    /// Waits until the takes of this partition whose futures were dropped have put their items
    /// back, or have failed to do so and logged a warning. This covers the takes of this client and
    /// its clones. Every take begins with this wait.
    pub async fn finish_cancelled_takes(&self) {
        let name = self.full_name();
        let mut running = self.bucket.client.cancellations().subscribe();
        // The wait cannot fail, because the client keeps the sender.
        _ = running.wait_for(|names| !names.contains(&name)).await;
    }

    fn full_name(&self) -> PartitionName {
        (Arc::clone(&self.bucket.name), Arc::clone(&self.key))
    }

    /// Cancels the take of `range` that has the idempotency key `id`.
    async fn cancel_take(&self, range: &KeyRange, id: String) -> Result<(), Error> {
        let take = WireTake {
            range,
            lease: None,
            wait: None,
            cancel: true,
        };
        let call = Call {
            line: CallQueue::Leases,
            retried_id: Some(id),
            ..Call::take(&self.bucket.name, &self.key, &take)?
        };
        let client = &self.bucket.client;
        let written = client.write(&call, |answer| answer.json(op::parse_taken));
        written.await.map(drop)
    }
}

/// The name of a bucket, and the key of a partition in it.
type PartitionName = (Arc<str>, Arc<str>);

/// The partition of each cancellation that a client is running in the background.
pub(crate) type Cancellations = watch::Sender<Vec<PartitionName>>;

/// Cancels a take that is dropped while the cluster may have received its request.
struct CancelOnDrop<'t> {
    partition: &'t Partition,
    range: &'t KeyRange,
    /// The progress of the take's requests. `None` once the take has ended.
    progress: Option<Wait>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let Some(id) = self.progress.as_ref().and_then(Wait::abandon) else {
            return;
        };
        let Ok(runtime) = Handle::try_current() else {
            return tracing::warn!("a take was dropped outside a runtime, and may lose its items");
        };

        let running = RunningCancellation::begin(self.partition.clone());
        let range = self.range.clone();
        runtime.spawn(async move {
            if let Err(error) = running.partition().cancel_take(&range, id).await {
                tracing::warn!("a cancelled take may have lost its items: {error}");
            }
        });
    }
}

/// An entry of a client's [`Cancellations`], which is removed when this value is dropped.
struct RunningCancellation(Partition);

impl RunningCancellation {
    fn begin(partition: Partition) -> Self {
        let running = partition.bucket.client.cancellations();
        running.send_modify(|names| names.push(partition.full_name()));
        Self(partition)
    }

    fn partition(&self) -> &Partition {
        &self.0
    }
}

impl Drop for RunningCancellation {
    fn drop(&mut self) {
        let own = self.0.full_name();
        self.0.bucket.client.cancellations().send_modify(|names| {
            if let Some(at) = names.iter().position(|name| *name == own) {
                names.swap_remove(at);
            }
        });
    }
}
