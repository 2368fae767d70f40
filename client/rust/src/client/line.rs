//! Bounds the calls that are under way, because each may take a connection.
//!
//! An attempt waits in line and runs in a task of its own. If the caller's future held the place, a
//! program could deadlock: the loop over a `buffered` stream does not poll that stream's calls
//! while it awaits another one.

use std::pin::pin;

use futures_util::FutureExt;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use crate::call::{Call, Line};
use crate::client::K2vClient;
use crate::client::deadline::Deadline;
use crate::client::renewal::{AttemptRules, Attempted};
use crate::client::uploads::{UploadLine, UploadPlace};
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::{limits, outage, trace};

#[derive(Debug)]
pub(super) struct Lines {
    usual: Semaphore,
    leases: Semaphore,
    uploads: UploadLine,
}

/// What an attempt holds while it is under way.
enum Place<'a> {
    Call {
        _permit: Option<SemaphorePermit<'a>>,
    },
    Upload(UploadPlace<'a>),
}

impl Lines {
    pub(super) fn new() -> Self {
        Self {
            usual: Semaphore::new(limits::CALLS_MAX),
            leases: Semaphore::new(limits::CALLS_MAX),
            uploads: UploadLine::new(),
        }
    }

    /// Waits for a place in the call's line.
    async fn enter(&self, call: &Call) -> Place<'_> {
        let permit = match (call.held, call.line) {
            // A call that waits for a change would keep the others out.
            (Some(_), _) => None,
            (None, Line::Leases) => self.leases.acquire().await.ok(),
            (None, Line::Usual) if call.upload_time().is_zero() => self.usual.acquire().await.ok(),
            (None, Line::Usual) => return Place::Upload(self.uploads.enter(call.body.len()).await),
        };
        Place::Call { _permit: permit }
    }
}

impl K2vClient {
    /// Waits in line and makes an [attempt](Self::attempt_signed), both within the deadline. After the
    /// outer error, the attempt has had no effect.
    pub(super) async fn attempt_in_line(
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
            let (place, admitted) = client.take_place(&call, queued).await?;
            let attempted = client
                .attempt_signed(call, rules, admitted, may_share)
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
        let Some(Ok(outcome)) = task.join_next().await else {
            let error = Error::Disconnected("the runtime has ended the call's task".into(), None);
            return Ok(Attempted {
                chosen: endpoints.choose(),
                signer: None,
                answer: Err(error),
            });
        };
        let (admitted, parts) = outcome?;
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

    /// Waits for a place in the call's line. Returns it with the deadline that holds afterwards.
    async fn take_place(
        &self,
        call: &Call,
        deadline: Deadline,
    ) -> Result<(Place<'_>, Deadline), Error> {
        // One future for all rounds, so that the call keeps its position.
        let mut turn = pin!(self.inner.lines.enter(call));
        if let Some(place) = turn.as_mut().now_or_never() {
            return Ok((place, deadline));
        }

        let queued_at = Instant::now();
        let current = || deadline.in_line(queued_at, &self.inner.progress);
        loop {
            let place = timeout(current().time_left(), &mut turn).await;
            if current().time_left().is_zero() {
                return Err(Error::Busy);
            }
            if let Ok(place) = place {
                return Ok((place, current()));
            }
        }
    }
}
