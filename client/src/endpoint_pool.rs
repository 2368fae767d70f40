//! The servers of a client: one, or several nodes of one cluster.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::endpoint::Endpoint;
use crate::error::{Error, InvalidArgument};
use crate::health::Health;
use crate::limits;
use crate::setting::cleaned;

/// The endpoints in order of preference, with their health. Clones of a client share this state.
#[derive(Debug)]
pub(crate) struct EndpointPool {
    all: Vec<Endpoint>,
    health: Mutex<Health>,
    /// Held by the task that is probing the endpoints.
    pub(crate) probe: tokio::sync::Mutex<()>,
}

/// One endpoint, chosen for one attempt.
#[derive(Clone, Copy)]
pub(crate) struct ChosenEndpoint<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) index: usize,
    pub(crate) since: Instant,
}

impl EndpointPool {
    /// One URL, or several with commas between them.
    pub(crate) fn parse(list: &str) -> Result<Self, InvalidArgument> {
        let all: Vec<_> =
            cleaned(list).split(',').map(|text| Endpoint::parse(cleaned(text))).collect::<Result<_, _>>()?;
        Ok(Self { health: Mutex::new(Health::new(all.len())), all, probe: tokio::sync::Mutex::new(()) })
    }

    pub(crate) fn is_any_tls(&self) -> bool {
        self.all.iter().any(|endpoint| endpoint.is_tls)
    }

    pub(crate) fn are_several(&self) -> bool {
        self.all.len() > 1
    }

    /// The endpoint that the next attempt is likely to go to.
    pub(crate) fn preferred(&self) -> &Endpoint {
        &self.all[self.health().preferred()]
    }

    /// Chooses the endpoint for an attempt, whose outcome is then reported.
    pub(crate) fn choose(&self) -> ChosenEndpoint<'_> {
        let index = self.health().choose(Instant::now());
        self.at(index)
    }

    /// The endpoint at `index`, for an attempt that starts now.
    pub(crate) fn at(&self, index: usize) -> ChosenEndpoint<'_> {
        ChosenEndpoint { endpoint: &self.all[index], index, since: Instant::now() }
    }

    /// All endpoints, the healthy ones first.
    pub(crate) fn healthy_first(&self) -> Vec<usize> {
        self.health().healthy_first()
    }

    /// An endpoint that is down and due for a probe.
    pub(crate) fn due_probe(&self) -> Option<usize> {
        self.health().due_probe(Instant::now())
    }

    /// Whether the preferred endpoint has responded recently enough to receive a write.
    pub(crate) fn is_answering(&self) -> bool {
        let health = self.health();
        let last_answer = health.last_answer(health.preferred());
        health.is_any_healthy() && last_answer.is_some_and(|answer| answer.elapsed() < limits::SILENCE_MAX)
    }

    pub(crate) fn last_answer(&self, index: usize) -> Option<Instant> {
        self.health().last_answer(index)
    }

    /// Records that bytes arrived from the endpoint, before the outcome of the call is known.
    pub(crate) fn record_activity(&self, chosen: &ChosenEndpoint<'_>) {
        self.health().record_activity(chosen.index, Instant::now());
    }

    /// Records that the endpoint responded, with success or a refusal.
    pub(crate) fn answered(&self, chosen: &ChosenEndpoint<'_>) {
        self.health().answered(chosen.index, Instant::now());
    }

    /// Records a failure that is attributable to the endpoint.
    pub(crate) fn failed(&self, chosen: &ChosenEndpoint<'_>, error: &Error) {
        let (mut health, now) = (self.health(), Instant::now());
        match error {
            Error::Timeout { .. } => health.timed_out(chosen.index, chosen.since, now),
            _ => health.failed(chosen.index, now),
        }
    }

    /// Whether the next attempt has another endpoint to go to.
    pub(crate) fn has_other(&self, chosen: &ChosenEndpoint<'_>) -> bool {
        let health = self.health();
        health.is_any_healthy() && health.preferred() != chosen.index
    }

    /// Whether the endpoint is down while another one is healthy.
    pub(crate) fn is_down_while_another_is_healthy(&self, chosen: &ChosenEndpoint<'_>) -> bool {
        let health = self.health();
        health.is_any_healthy() && !health.is_healthy(chosen.index)
    }

    /// Poisoning is harmless: no code panics under the lock, and the states are never half updated.
    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_commas_between_urls() {
        let hosts = |list| {
            let endpoints = EndpointPool::parse(list).unwrap();
            endpoints.all.iter().map(|endpoint| endpoint.as_str().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(hosts("http://a:1"), ["http://a:1"]);
        assert_eq!(
            hosts("\"http://a:1, https://b,http://c:3\"\n"),
            ["http://a:1", "https://b", "http://c:3"]
        );
        assert!(EndpointPool::parse("http://a:1,https://b").unwrap().is_any_tls());
        for list in ["", ",", "http://a:1,", "http://a:1 http://b:2", "http://a:1,b:2"] {
            assert!(EndpointPool::parse(list).is_err(), "{list:?}");
        }
    }
}
