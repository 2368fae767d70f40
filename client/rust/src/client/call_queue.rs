//! Limits the number of calls in flight, because each call may need its own connection.
//!
//! Each attempt waits in the queue and runs in its own spawned task. If the caller's future held
//! the queue slot, an application could deadlock: a loop over a `buffered` stream does not poll the
//! stream's calls while its body awaits another call, so the stream's calls would never free their
//! slots.

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;

use crate::call::{Call, CallQueue};
use crate::client::K2vClient;
use crate::client::deadline::Deadline;
use crate::client::renewal::{AttemptRules, Attempted};
use crate::client::uploads::{UploadPlace, UploadQueue};
use crate::credentials::Need;
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::sign::Signer;
use crate::{limits, outage, trace};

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
    async fn enter(&self, call: &Call) -> Place<'_> {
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
    /// Waits for a slot in the call queue, and then makes one [attempt](Self::attempt_signed) in a
    /// spawned task. Both steps are limited by `deadline`, which is updated to exclude queueing
    /// time that does not count.
    ///
    /// `Err` means that the attempt had no effect. The result of an attempt that reached an
    /// endpoint is in the returned [`Attempted`].
    pub(super) async fn attempt_in_queue(
        &self,
        call: &Call,
        rules: AttemptRules,
        deadline: &mut Deadline,
    ) -> Result<Attempted<'_>, Error> {
        // Register as a pipeline candidate before spawning, so that the first task of a burst
        // already sees that there are other calls.
        let candidate = self.inner.pipelines.candidate(call, rules.failures);
        let may_share = candidate.is_some();

        let client = self.clone();
        let call = call.clone();
        let queued = *deadline;
        let attempt = Box::pin(async move {
            let turn = client.inner.lines.enter(&call);
            let (place, mut admitted) = client.await_turn(turn, Instant::now(), queued).await?;
            let attempted = client
                .attempt_signed(call, rules, &place, &mut admitted, may_share)
                .await;
            if let (Place::Upload(upload), Ok(Attempted { answer, .. })) = (place, &attempted)
                && matches!(answer, Ok(_) | Err(Error::PreconditionFailed(_)))
            {
                upload.leave_delivered();
            }

            // The endpoint borrows from this task's clone of the client, so return its index
            // instead.
            let parts = attempted.map(
                |Attempted {
                     chosen,
                     signer,
                     answer,
                 }| (chosen.index, chosen.since, signer, answer),
            );
            Ok::<_, Error>((admitted, parts))
        });

        // Dropping the `JoinSet` cancels the attempt.
        let mut task = JoinSet::new();
        task.spawn(trace::inherit(
            self.inner.trace.as_ref(),
            outage::inherit(attempt.in_current_span()),
        ));

        let endpoints = &self.inner.endpoints;
        let Some(Ok(result)) = task.join_next().await else {
            let error = Error::Disconnected("the runtime has stopped the call's task".into(), None);
            return Ok(Attempted {
                chosen: endpoints.choose(),
                signer: None,
                answer: Err(error),
            });
        };
        let (admitted, parts) = result?;
        *deadline = admitted;
        let (index, since, signer, answer) = parts?;
        let chosen = ChosenEndpoint {
            since,
            ..endpoints.at(index)
        };
        Ok(Attempted {
            chosen,
            signer,
            answer,
        })
    }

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
    async fn await_turn<T>(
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
