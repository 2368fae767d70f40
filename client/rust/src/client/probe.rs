//! Probes, which find out which of several endpoints responds.
//!
//! A server whose process is stopped, or whose machine hangs, still accepts connections. A call to
//! it waits for its timeout, and a plain write that was sent cannot fail over. So an endpoint is
//! judged by its last response. If that is too old, the client sends a *probe*, a small read whose
//! result does not matter:
//!
//! * before a plain write, if its endpoint has not responded for a second;
//! * when another call has waited for a second, or a poll for ten, and nothing else arrived from
//!   its endpoint either;
//! * in a *survey*, which finds the nearest endpoint, at growing intervals. No call waits for it.
//!
//! A client runs one probe at a time, and concurrent calls share its result. Slow links and busy
//! servers do no harm: an endpoint counts as silent only if another one that was probed later
//! responds first.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use crate::call::Call;
use crate::client::K2vClient;
use crate::client::send::within;
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::limits;

impl K2vClient {
    /// Fails only for a plain write, if no endpoint responds in time. The write was not sent.
    pub(crate) async fn endpoint_for(
        &self,
        call: &Call,
        time_left: Duration,
    ) -> Result<ChosenEndpoint<'_>, Error> {
        if !call.safety.is_idempotent() {
            return within(time_left, self.answering_endpoint(call)).await;
        }
        if self.inner.endpoints.are_several() {
            self.survey(call);
        }
        Ok(self.inner.endpoints.choose())
    }

    /// The endpoint for an attempt that cannot fail over once it is sent.
    pub(crate) async fn answering_endpoint(
        &self,
        call: &Call,
    ) -> Result<ChosenEndpoint<'_>, Error> {
        let endpoints = &self.inner.endpoints;
        if endpoints.are_several() {
            self.survey(call);
            if !endpoints.is_answering() {
                within(self.inner.request_timeout, self.find_answering(call)).await?;
            }
        }
        Ok(endpoints.choose())
    }

    /// Returns when the endpoint of a waiting read or poll is silent while another one responds.
    pub(crate) async fn until_silent(&self, chosen: ChosenEndpoint<'_>, call: &Call) {
        let endpoints = &self.inner.endpoints;
        let mut since = chosen.since;
        loop {
            let head_start = match (call.held, endpoints.last_answer(chosen.index)) {
                (_, None) => limits::PROBE_HEAD_START,
                (held, Some(_)) => limits::SILENCE_MAX
                    .saturating_add(held.unwrap_or_default())
                    .min(limits::POLL_SILENCE_MAX),
            };
            sleep(head_start.saturating_sub(since.elapsed())).await;

            // Calls probe one at a time, so the endpoint may have answered another one meanwhile.
            let _guard = endpoints.probe.lock().await;
            if let Some(answer) = endpoints
                .last_answer(chosen.index)
                .filter(|answer| *answer > since)
            {
                since = answer;
                continue;
            }

            if !endpoints.is_down_while_another_is_healthy(&chosen) {
                // If no endpoint responds, the call keeps waiting at its endpoint.
                let _ = self.probe_in_order(Some(chosen.index), call).await;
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
        self.probe_in_order(None, call).await
    }

    /// Probes the endpoints until one responds. Those that were probed earlier and are still silent
    /// are marked as down.
    async fn probe_in_order(&self, first: Option<usize>, call: &Call) -> Result<(), Error> {
        let endpoints = &self.inner.endpoints;
        let (_, silent) = self
            .race(
                endpoints.probing_order(first),
                limits::PROBE_HEAD_START,
                &call.probe(),
            )
            .await?;
        for other in silent {
            endpoints.failed(
                &other,
                &Error::Timeout {
                    after: other.since.elapsed(),
                },
            );
        }
        Ok(())
    }

    /// Probes endpoints with staggered starts. Returns the first that responds, and those that are
    /// still silent.
    async fn race(
        &self,
        order: Vec<usize>,
        head_start: Duration,
        request: &Call,
    ) -> Result<(usize, Vec<ChosenEndpoint<'_>>), Error> {
        let mut others = order.into_iter();
        let mut asked = FuturesUnordered::new();
        let mut silent = Vec::new();
        loop {
            if let Some(index) = others.next() {
                let chosen = self.inner.endpoints.at(index);
                silent.push(chosen);
                asked.push(self.probe_endpoint(chosen, request));
            }
            let time_limit = if others.len() > 0 {
                head_start
            } else {
                Duration::MAX
            };
            let Ok(Some((index, result))) = timeout(time_limit, asked.next()).await else {
                continue;
            };

            silent.retain(|other| other.index != index);
            let is_last = silent.is_empty() && others.len() == 0;
            if result.is_ok() || is_last {
                return result.map(|()| (index, silent));
            }
        }
    }

    /// Seeks the nearest endpoint in the background, if that is due.
    fn survey(&self, call: &Call) {
        let Some(order) = self.inner.endpoints.due_survey() else {
            return;
        };
        let client = self.clone();
        let request = call.probe();
        tokio::spawn(async move {
            let race = client.race(order, limits::NEARER_BY, &request);
            if let Ok(Ok((nearest, _))) = timeout(limits::PROBE_TIMEOUT, race).await {
                client.inner.endpoints.set_nearest(nearest);
            }
        });
    }

    async fn probe_endpoint(
        &self,
        chosen: ChosenEndpoint<'_>,
        request: &Call,
    ) -> (usize, Result<(), Error>) {
        let answer = match self.exchange(chosen, request, Duration::MAX).await {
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
