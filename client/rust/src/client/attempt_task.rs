//! Runs one attempt of a call, from its place in the call queue to its response.
//!
//! Each attempt waits in the queue and runs in its own spawned task. If the caller's future held
//! the queue slot, an application could deadlock: a loop over a `buffered` stream does not poll the
//! stream's calls while its body awaits another call, so the stream's calls would never free their
//! slots.

use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument;

use crate::call::Call;
use crate::client::K2vClient;
use crate::client::call_queue::Place;
use crate::client::deadline::Deadline;
use crate::client::renewal::{AttemptRules, Attempted};
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::{outage, trace};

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
}
