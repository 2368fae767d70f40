//! Probes, which find out which of several endpoints responds.
//!
//! A server whose process is stopped, or whose machine hangs, still accepts connections. A call to
//! such a server waits until its timeout, and a plain write cannot fail over once it is sent. So
//! the client judges an endpoint by the time of its last response. If that is too long ago, the
//! client sends a *probe*, which is a small read whose result does not matter. Probes are sent:
//!
//! * before a plain write, if its endpoint has not responded for a second;
//! * when another call has waited for a second, or a long poll for ten seconds, and nothing else
//!   has arrived from its endpoint either;
//! * in a *survey*, which runs in the background at growing intervals and finds the nearest
//!   endpoint. No call waits for a survey.
//!
//! A client runs one round of probes at a time, and concurrent calls share its result. A slow link
//! or a busy server does not cause a failover, because an endpoint counts as silent only if another
//! endpoint that was probed later responds first.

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
    /// Chooses the endpoint for an attempt of `call`, and starts a background search for the
    /// nearest endpoint if one is due.
    ///
    /// For a plain write, first makes sure that the endpoint responds, and fails if no endpoint
    /// does within `time_left`. The write has then not been sent. For other calls, this never
    /// fails.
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

    /// Chooses the endpoint for an attempt that cannot fail over once it is sent. If there are
    /// several endpoints and the preferred endpoint has not responded recently, first probes them
    /// to find an endpoint that responds.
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

    /// Waits until the endpoint `chosen` has stopped responding while another endpoint is healthy,
    /// so that the pending `call` can fail over. Probes the endpoints whenever `chosen` has sent
    /// nothing for too long.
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

            // Only one call probes at a time, so the endpoint may have responded to another call
            // while this call waited for the lock.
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

    /// Probes the endpoints until one of them responds, unless the preferred endpoint has responded
    /// recently. Returns the last probe's error if all probes fail.
    async fn find_answering(&self, call: &Call) -> Result<(), Error> {
        let _guard = self.inner.endpoints.probe.lock().await;
        if self.inner.endpoints.is_answering() {
            return Ok(());
        }
        self.probe_in_order(None, call).await
    }

    /// Probes the endpoints in order of preference, starting with `first` if it is set, until one
    /// of them responds. Endpoints that were probed before that endpoint and have still not
    /// responded are marked as down.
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

    /// Sends the probe `request` to the endpoints in `order`, starting each probe `head_start`
    /// after the previous probe, or as soon as a probe fails.
    ///
    /// Returns the index of the first endpoint that responds, and the endpoints whose probes are
    /// still pending. Returns the last error if all probes fail.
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

    /// Starts a survey if one is due. A survey is a background task that probes the endpoints, and
    /// records the first endpoint to respond as the nearest.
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
            // An error response also proves that the endpoint is up.
            Ok(_) | Err(_) => {
                self.inner.endpoints.answered(&chosen);
                Ok(())
            }
        };
        (chosen.index, answer)
    }
}
