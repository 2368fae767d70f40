//! Limits the number of calls in flight, because each call may need its own connection.

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use crate::call::{Call, CallQueue};
use crate::client::K2vClient;
use crate::client::deadline::Deadline;
use crate::client::uploads::{UploadPlace, UploadQueue};
use crate::credentials::Need;
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::limits;
use crate::sign::Signer;

#[derive(Debug)]
pub(super) struct Lines {
    usual: Semaphore,
    leases: Semaphore,
    uploads: UploadQueue,
}

/// An attempt's slot in one of the client's call queues. The attempt holds the slot while it is in
/// flight, and dropping the slot lets the next attempt start.
pub(super) enum Place<'a> {
    Call {
        _permit: Option<SemaphorePermit<'a>>,
    },
    Upload(UploadPlace<'a>),
}

impl Call {
    /// Returns whether the call waits in the [`UploadQueue`].
    pub(super) fn is_upload(&self) -> bool {
        self.held.is_none()
            && matches!(self.line, CallQueue::Usual)
            && !self.upload_time().is_zero()
    }
}

impl Lines {
    pub(super) fn new() -> Self {
        Self {
            usual: Semaphore::new(limits::CALLS_MAX),
            leases: Semaphore::new(limits::CALLS_MAX),
            uploads: UploadQueue::new(),
        }
    }

    /// Waits for a free slot in the queue that applies to `call`. Long polls and waiting takes need
    /// no slot, and return immediately.
    pub(super) async fn enter(&self, call: &Call) -> Place<'_> {
        let permit = match (call.held, call.line) {
            // A call that waits for a change takes no slot, because it would block other calls for
            // a long time.
            (Some(_), _) => None,
            (None, CallQueue::Leases) => self.leases.acquire().await.ok(),
            (None, CallQueue::Usual) if !call.is_upload() => self.usual.acquire().await.ok(),
            (None, CallQueue::Usual) => {
                return Place::Upload(self.uploads.enter(call.body.len()).await);
            }
        };
        Place::Call { _permit: permit }
    }
}

impl K2vClient {
    /// Returns the signer for an attempt that holds the queue slot `place`, after calling the
    /// credentials provider if necessary.
    ///
    /// An upload releases its slot while it waits for the provider, and then queues for the slot
    /// again. Otherwise the queued uploads would wait for the provider one after another, or time
    /// out with an error that does not mention the provider.
    pub(super) async fn signer_in_queue(
        &self,
        mut need: Need,
        place: &Place<'_>,
        deadline: &mut Deadline,
    ) -> Result<Arc<Signer>, Error> {
        let credentials = &self.inner.credentials;
        let Place::Upload(upload) = place else {
            return credentials
                .get(need, deadline.time_left(), || self.now())
                .await;
        };

        loop {
            if let Some(signer) = credentials.held_for(need) {
                *deadline = deadline.without_reserve();
                return Ok(signer);
            }
            upload.release();
            // Treat this wait as queueing time. Otherwise repeated renewals would use up the
            // deadline.
            let released_at = Instant::now();
            credentials
                .get(need, deadline.time_left(), || self.now())
                .await?;
            deadline.ready_at = Instant::now();
            ((), *deadline) = self
                .await_turn(upload.acquire(), released_at, *deadline)
                .await?;
            need = Need::Any;
        }
    }

    /// Releases an upload's queue slot if other uploads are waiting and the upload's endpoint has
    /// stopped responding while another endpoint responds. The future never completes, and is meant
    /// to run alongside the attempt.
    ///
    /// A plain write cannot fail over, so without this it would occupy the upload window until its
    /// timeout if its node is frozen.
    pub(super) async fn release_if_silent(
        &self,
        place: &Place<'_>,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
    ) -> Infallible {
        if let Place::Upload(upload) = place
            && self.inner.endpoints.are_several()
        {
            while !upload.has_waiters() {
                sleep(limits::SILENCE_MAX).await;
            }
            // Boxed, so that the futures of other calls do not grow.
            Box::pin(self.until_silent(chosen, call)).await;
            upload.release();
        }
        pending().await
    }

    /// Waits for `turn`, which resolves to the queue slot of a call that has been queued since
    /// `queued_at`.
    ///
    /// Returns the slot, and the deadline adjusted for the queueing time that does not count. Fails
    /// with [`Error::Busy`] if the deadline passes first.
    pub(super) async fn await_turn<T>(
        &self,
        turn: impl Future<Output = T>,
        queued_at: Instant,
        deadline: Deadline,
    ) -> Result<(T, Deadline), Error> {
        // Reuse one future in all iterations, so that the call keeps its position in the queue.
        let mut turn = pin!(turn);
        if let Some(place) = turn.as_mut().now_or_never() {
            return Ok((place, deadline));
        }

        let current = || deadline.in_queue(queued_at, &self.inner.progress);
        let time_left = || current().without_reserve().time_left();
        loop {
            let place = timeout(time_left(), &mut turn).await;
            if time_left().is_zero() {
                return Err(Error::Busy);
            }
            if let Ok(place) = place {
                return Ok((place, current()));
            }
        }
    }
}
