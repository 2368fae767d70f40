//! Bounds the calls that are under way, because each may take a connection.
//!
//! An attempt waits in line and runs in a task of its own. If the caller's future held the place, a
//! program could deadlock: the loop over a `buffered` stream does not poll that stream's calls
//! while it awaits another one.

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

/// What an attempt holds while it is under way.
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

    /// Waits for a place in the call's line.
    async fn enter(&self, call: &Call) -> Place<'_> {
        let permit = match (call.held, call.line) {
            // A call that waits for a change would keep the others out.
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
    /// Waits in line and makes an [attempt](Self::attempt_signed), both within the deadline. After the
    /// outer error, the attempt has had no effect.
    pub(super) async fn attempt_in_queue(
        &self,
        call: &Call,
        rules: AttemptRules,
        deadline: &mut Deadline,
    ) -> Result<Attempted<'_>, Error> {
        // It counts from here, so that the first task of a burst already finds the others.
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

            // The endpoint borrows from this task's client, so it leaves the task as an index.
            let parts = attempted.map(
                |Attempted {
                     chosen,
                     signer,
                     answer,
                 }| (chosen.index, chosen.since, signer, answer),
            );
            Ok::<_, Error>((admitted, parts))
        });

        // Dropping the set cancels the attempt.
        let mut task = JoinSet::new();
        task.spawn(trace::inherit(
            self.inner.trace.as_ref(),
            outage::inherit(attempt.in_current_span()),
        ));

        let endpoints = &self.inner.endpoints;
        let Some(Ok(result)) = task.join_next().await else {
            let error = Error::Disconnected("the runtime has ended the call's task".into(), None);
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

    /// Returns the signer for an attempt that holds `place`.
    ///
    /// An upload releases its place while it waits for the function for credentials, and then waits
    /// for the place again. Otherwise the uploads in line would wait for the function one after
    /// another, or time out with an error that does not name the function.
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
            // The wait counts as time in line, or else many renewals would use up the deadline.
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

    /// Releases the place of an upload if other uploads are waiting, and its endpoint is silent while
    /// another endpoint responds. Never returns.
    ///
    /// A plain write stays with a frozen node until its timeout, and would block the window meanwhile.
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

    /// Waits for `turn`, the place of a call that has been in line since `queued_at`. Returns the
    /// place with the deadline that holds afterwards.
    async fn await_turn<T>(
        &self,
        turn: impl Future<Output = T>,
        queued_at: Instant,
        deadline: Deadline,
    ) -> Result<(T, Deadline), Error> {
        // One future for all rounds, so that the call keeps its position.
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
