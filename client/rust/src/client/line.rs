//! Bounds the calls that are under way, because each may take a connection.
//!
//! An attempt waits in line and runs in a task of its own. If the caller's future held the place, a
//! program could deadlock: the loop over a `buffered` stream does not poll that stream's calls
//! while it awaits another one.

use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::call::{Call, Line};
use crate::client::{CallResponse, K2vClient};
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::{limits, outage, trace};

#[derive(Debug)]
pub(super) struct Lines {
    usual: Semaphore,
    leases: Semaphore,
}

impl Lines {
    pub(super) fn new() -> Self {
        Self {
            usual: Semaphore::new(limits::CALLS_MAX),
            leases: Semaphore::new(limits::CALLS_MAX),
        }
    }
}

impl K2vClient {
    /// Waits in line, chooses an endpoint, and makes an [attempt](Self::attempt) there. After the
    /// outer error, nothing was sent.
    pub(super) async fn attempt_in_line(
        &self,
        call: &Call,
        timeout: Duration,
        may_fail_over: bool,
        failures: u32,
    ) -> Result<(ChosenEndpoint<'_>, Result<CallResponse, Error>), Error> {
        // It counts from here, so that the first task of a burst already finds the others.
        let candidate = self.inner.pipelines.candidate(call, failures);
        let may_share = candidate.is_some();

        let client = self.clone();
        let call = call.clone();
        let attempt = Box::pin(async move {
            let lines = &client.inner.lines;
            let _place = match (call.held, call.line) {
                // A call that waits for a change would keep the others out.
                (Some(_), _) => None,
                (None, Line::Usual) => lines.usual.acquire().await.ok(),
                (None, Line::Leases) => lines.leases.acquire().await.ok(),
            };

            outage::copy_leaves()?;
            let chosen = client.endpoint_for(&call).await?;
            if !call.safety.is_idempotent() {
                // A plain write must not meet a connection that was closed while the program was
                // busy. This lets the runtime look at its connections first.
                tokio::task::yield_now().await;
            }
            let answer = client
                .attempt(chosen, &call, timeout, may_fail_over, failures, may_share)
                .await;
            Ok::<_, Error>((chosen.index, chosen.since, answer))
        });

        // Dropping the set cancels the attempt.
        let mut task = JoinSet::new();
        task.spawn(trace::inherit(
            self.inner.trace.as_ref(),
            outage::inherit(attempt),
        ));

        let endpoints = &self.inner.endpoints;
        let Some(Ok(outcome)) = task.join_next().await else {
            let error = Error::Disconnected("the runtime has ended the call's task".into(), None);
            return Ok((endpoints.choose(), Err(error)));
        };
        let (index, since, answer) = outcome?;
        let chosen = ChosenEndpoint {
            since,
            ..endpoints.at(index)
        };
        Ok((chosen, answer))
    }
}
