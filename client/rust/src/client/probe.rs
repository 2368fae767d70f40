//! Probes, which find out which of several endpoints responds.
//!
//! A server whose process is stopped, or whose machine hangs, still accepts connections. A call to it waits for its
//! timeout, and a plain write that was sent cannot fail over. So an endpoint is judged by its last response. If that is too
//! old, the client sends a *probe*, a small read whose result does not matter:
//!
//! * before a plain write, if its endpoint has not responded for a second;
//! * when another call has waited for a second, or a poll for ten, and nothing else arrived from its endpoint either;
//! * when the pause of an endpoint that is down is over. No call waits for this probe.
//!
//! A client runs one probe at a time, and concurrent calls share its result. Slow links and busy servers do no harm: an
//! endpoint counts as silent only if another one that was probed later responds first.

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use crate::call::Call;
use crate::client::K2vClient;
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::limits;

impl K2vClient {
    /// The endpoint for an attempt.
    ///
    /// # Errors
    /// Only for a plain write, if no endpoint responds. The write was not sent.
    pub(crate) async fn endpoint_for(&self, call: &Call) -> Result<ChosenEndpoint<'_>, Error> {
        if !call.safety.is_idempotent() {
            return self.answering_endpoint(call).await;
        }
        if self.inner.endpoints.are_several() {
            self.probe_one_that_is_down(call);
        }
        Ok(self.inner.endpoints.choose())
    }

    /// The endpoint for an attempt that cannot fail over once it is sent.
    pub(crate) async fn answering_endpoint(&self, call: &Call) -> Result<ChosenEndpoint<'_>, Error> {
        let endpoints = &self.inner.endpoints;
        if endpoints.are_several() {
            self.probe_one_that_is_down(call);
            if !endpoints.is_answering() {
                let after = self.inner.request_timeout;
                let found = timeout(after, self.find_answering(call)).await;
                found.unwrap_or(Err(Error::Timeout { after }))?;
            }
        }
        Ok(endpoints.choose())
    }

    /// Returns when the endpoint of a waiting read or poll is silent while another one responds.
    pub(crate) async fn until_silent(&self, chosen: ChosenEndpoint<'_>, call: &Call) {
        let endpoints = &self.inner.endpoints;
        let head_start = match (call.held, endpoints.last_answer(chosen.index)) {
            (Some(_), _) => limits::POLL_SILENCE_MAX,
            (None, Some(_)) => limits::SILENCE_MAX,
            (None, None) => limits::TRIAL_HEAD_START,
        };
        let mut since = chosen.since;
        loop {
            sleep(head_start.saturating_sub(since.elapsed())).await;
            let _guard = endpoints.probe.lock().await;
            if let Some(answer) = endpoints.last_answer(chosen.index).filter(|answer| *answer > since) {
                since = answer;
                continue;
            }
            if !endpoints.is_down_while_another_is_healthy(&chosen) {
                // If no endpoint responds, the call keeps waiting at its endpoint.
                let _ = self.probe_in_order(call).await;
            }
            if endpoints.is_down_while_another_is_healthy(&chosen) {
                return;
            }
            since = Instant::now();
        }
    }

    /// Ensures that the preferred endpoint responds.
    async fn find_answering(&self, call: &Call) -> Result<(), Error> {
        let _guard = self.inner.endpoints.probe.lock().await;
        if self.inner.endpoints.is_answering() {
            return Ok(());
        }
        self.probe_in_order(call).await
    }

    /// Probes the endpoints with staggered starts until one responds. Those that were probed earlier and are still
    /// silent are marked as down.
    async fn probe_in_order(&self, call: &Call) -> Result<(), Error> {
        let endpoints = &self.inner.endpoints;
        let request = call.probe();
        let mut others = endpoints.healthy_first().into_iter();
        let mut asked = FuturesUnordered::new();
        let mut silent = Vec::new();
        let mut failure = None;
        loop {
            if let Some(index) = others.next() {
                let chosen = endpoints.at(index);
                silent.push(chosen);
                asked.push(self.probe_endpoint(chosen, &request));
            }
            let head_start = if others.len() > 0 { limits::TRIAL_HEAD_START } else { Duration::MAX };
            match timeout(head_start, asked.next()).await {
                Err(_) => {}
                Ok(Some((answering, Ok(())))) => {
                    for other in silent.iter().filter(|other| other.index != answering) {
                        endpoints.failed(other, &Error::Timeout { after: other.since.elapsed() });
                    }
                    return Ok(());
                }
                Ok(Some((failed, Err(error)))) => {
                    silent.retain(|other| other.index != failed);
                    failure = Some(error);
                }
                Ok(None) => return failure.map_or(Ok(()), Err),
            }
        }
    }

    /// Probes an endpoint that is down in the background, if its pause is over.
    fn probe_one_that_is_down(&self, call: &Call) {
        let Some(index) = self.inner.endpoints.due_probe() else { return };
        let client = self.clone();
        let request = call.probe();
        tokio::spawn(async move {
            let after = limits::TRIAL_TIMEOUT;
            let chosen = client.inner.endpoints.at(index);
            if timeout(after, client.probe_endpoint(chosen, &request)).await.is_err() {
                client.inner.endpoints.failed(&chosen, &Error::Timeout { after });
            }
        });
    }

    /// Probes one endpoint and records the outcome.
    async fn probe_endpoint(&self, chosen: ChosenEndpoint<'_>, request: &Call) -> (usize, Result<(), Error>) {
        let answer = match self.exchange(chosen, request).await {
            Err(error) if error.is_endpoint_failure() => {
                self.inner.endpoints.failed(&chosen, &error);
                Err(error)
            }
            // A refusal also proves that the endpoint is up.
            Ok(_) | Err(_) => {
                self.inner.endpoints.answered(&chosen);
                Ok(())
            }
        };
        (chosen.index, answer)
    }
}
