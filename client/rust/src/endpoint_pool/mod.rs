//! The endpoints that a client sends requests to, which are one server or several nodes of one
//! cluster, and their health.

mod health;

use crate::error::{Error, InvalidArgument};
use crate::limits;
use crate::setting::cleaned;
use health::Health;
use http::uri::Scheme;
use http::{HeaderValue, StatusCode, Uri};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

/// The endpoints in order of preference, with their health. Clones of a client share this state.
#[derive(Debug)]
pub(crate) struct EndpointPool {
    all: Vec<Endpoint>,
    health: Mutex<Health>,
    /// Held by the task that is probing the endpoints.
    pub(crate) probe: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
pub(crate) struct ChosenEndpoint<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) index: usize,
    pub(crate) since: Instant,
}

impl EndpointPool {
    /// Creates a pool from one endpoint URL, or from several URLs separated by commas.
    pub(crate) fn parse(list: &str) -> Result<Self, InvalidArgument> {
        let all: Vec<_> = cleaned(list)
            .split(',')
            .map(|text| Endpoint::parse(cleaned(text)))
            .collect::<Result<_, _>>()?;
        Ok(Self::of(all))
    }

    /// Returns a pool of the same endpoints that knows nothing about their health.
    pub(crate) fn without_health(&self) -> Self {
        Self::of(self.all.clone())
    }

    fn of(all: Vec<Endpoint>) -> Self {
        Self {
            health: Mutex::new(Health::new(all.len())),
            all,
            probe: tokio::sync::Mutex::new(()),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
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

    /// Chooses the endpoint for an attempt. The caller should report the attempt's result with
    /// `answered` or `failed`.
    pub(crate) fn choose(&self) -> ChosenEndpoint<'_> {
        let index = self.health().choose();
        self.at(index)
    }

    /// Returns the endpoint at `index`, for an attempt that starts now.
    pub(crate) fn at(&self, index: usize) -> ChosenEndpoint<'_> {
        ChosenEndpoint {
            endpoint: &self.all[index],
            index,
            since: Instant::now(),
        }
    }

    /// Returns the indices of all endpoints in the order in which to probe them: `first`, the
    /// nearest endpoint if it is healthy, the other healthy endpoints, and then the endpoints that
    /// are down.
    ///
    /// The endpoint that most recently stopped accepting requests comes last, because it may still
    /// respond on an old connection.
    pub(crate) fn probing_order(&self, first: Option<usize>) -> Vec<usize> {
        let health = self.health();
        let mut indices: Vec<_> = (0..self.all.len()).collect();
        indices.sort_by_key(|&index| {
            (
                Some(index) != first,
                !health.is_healthy(index),
                health.closed_at(index),
                index != health.nearest,
            )
        });
        indices
    }

    /// If it is time for a survey (a search for the nearest endpoint), marks the survey as started
    /// and returns the indices of all endpoints in list order. Otherwise returns `None`.
    pub(crate) fn due_survey(&self) -> Option<Vec<usize>> {
        self.health()
            .is_survey_due(Instant::now())
            .then(|| (0..self.all.len()).collect())
    }

    pub(crate) fn set_nearest(&self, index: usize) {
        self.health().set_nearest(index);
    }

    /// Returns whether the preferred endpoint is healthy and has responded within `SILENCE_MAX`, so
    /// that a plain write can be sent to it without a probe.
    pub(crate) fn is_answering(&self) -> bool {
        let health = self.health();
        let last_answer = health.last_answer(health.preferred());
        health.is_any_healthy()
            && last_answer.is_some_and(|answer| answer.elapsed() < limits::SILENCE_MAX)
    }

    pub(crate) fn last_answer(&self, index: usize) -> Option<Instant> {
        self.health().last_answer(index)
    }

    /// Records that bytes arrived from the endpoint, before the outcome of the call is known.
    pub(crate) fn record_activity(&self, chosen: &ChosenEndpoint<'_>) {
        self.health().record_activity(chosen.index, Instant::now());
    }

    /// Records that the endpoint is up, because it returned a success or an error that is not the
    /// endpoint's fault.
    pub(crate) fn answered(&self, chosen: &ChosenEndpoint<'_>) {
        self.health()
            .answered(chosen.index, chosen.since, Instant::now());
    }

    /// Records a failure that is attributable to the endpoint.
    pub(crate) fn failed(&self, chosen: &ChosenEndpoint<'_>, error: &Error) {
        let mut health = self.health();
        match error {
            Error::Timeout { .. } => health.timed_out(chosen.index, chosen.since),
            Error::Connect { .. } => health.closed(chosen.index, Instant::now()),
            // A node that is shutting down closes its idle connections with this status.
            Error::Unavailable(remote) if remote.status == StatusCode::REQUEST_TIMEOUT => {
                health.closed(chosen.index, Instant::now());
            }
            _ => health.failed(chosen.index),
        }
    }

    /// Returns whether the next attempt would go to a healthy endpoint other than `chosen`.
    pub(crate) fn has_other(&self, chosen: &ChosenEndpoint<'_>) -> bool {
        let health = self.health();
        health.is_any_healthy() && health.preferred() != chosen.index
    }

    pub(crate) fn is_down_while_another_is_healthy(&self, chosen: &ChosenEndpoint<'_>) -> bool {
        let health = self.health();
        health.is_any_healthy() && !health.is_healthy(chosen.index)
    }

    /// Locks the health state. A poisoned lock is ignored, because no code panics while holding it
    /// and the state is never left half updated.
    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The scheme, host and port of one server. An endpoint cannot have a path prefix, because the
/// signature covers the path as the server sees it.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// `http://host:port`, without a slash at the end.
    base: String,
    /// The value of the `Host` header, which omits the port if it is the scheme's default.
    pub(crate) host: HeaderValue,
    pub(crate) is_tls: bool,
}

impl Endpoint {
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidArgument> {
        let uri: Uri = text.parse().map_err(|_| InvalidArgument::Endpoint)?;
        let is_tls = match uri.scheme() {
            Some(scheme) if *scheme == Scheme::HTTP => false,
            Some(scheme) if *scheme == Scheme::HTTPS => true,
            Some(_) | None => return Err(InvalidArgument::Endpoint),
        };

        let authority = uri.authority().ok_or(InvalidArgument::Endpoint)?;
        if authority.as_str().contains('@') || uri.path() != "/" || uri.query().is_some() {
            return Err(InvalidArgument::EndpointPath);
        }
        let has_port = authority.as_str().trim_end_matches(':') != authority.host();
        if authority.host().is_empty() || (has_port && authority.port_u16().is_none()) {
            return Err(InvalidArgument::Endpoint);
        }

        let implied_port = if is_tls { 443 } else { 80 };
        let host = match authority.port_u16() {
            Some(port) if port != implied_port => format!("{}:{port}", authority.host()),
            Some(_) | None => authority.host().to_owned(),
        };
        let scheme = if is_tls { "https" } else { "http" };
        let base = format!("{scheme}://{host}");
        let host = HeaderValue::from_str(&host).map_err(|_| InvalidArgument::Endpoint)?;
        Ok(Self { base, host, is_tls })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.base
    }

    /// Returns the full URI at this endpoint for a `path` and `query` that are already
    /// percent-encoded.
    pub(crate) fn uri(&self, path: &str, query: &str) -> Result<Uri, InvalidArgument> {
        let separator = if query.is_empty() { "" } else { "?" };
        Uri::try_from(format!("{}{path}{separator}{query}", self.base))
            .map_err(InvalidArgument::Url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::RemoteError;

    #[test]
    fn an_earlier_answer_brings_calls_back_to_a_busy_node_but_not_to_one_that_stops() {
        let unavailable = |status| {
            Error::from(RemoteError {
                status,
                ..RemoteError::default()
            })
        };
        let refused = Error::Connect {
            endpoint: "http://a:1".to_owned(),
            source: "connection refused".into(),
        };

        for (error, next) in [
            (unavailable(StatusCode::SERVICE_UNAVAILABLE), 0),
            (unavailable(StatusCode::REQUEST_TIMEOUT), 1),
            (refused, 1),
        ] {
            let endpoints = EndpointPool::parse("http://a:1,http://b:2").unwrap();
            let earlier = endpoints.choose();
            endpoints.failed(&endpoints.choose(), &error);
            endpoints.answered(&earlier);
            assert_eq!(endpoints.choose().index, next, "{error}");
        }
    }

    #[test]
    fn a_node_that_was_down_earlier_is_probed_before_the_one_that_stops_now() {
        let endpoints = EndpointPool::parse("http://a:1,http://b:2").unwrap();
        let earlier = Instant::now();
        endpoints.health().closed(1, earlier);
        endpoints.health().closed(0, earlier + limits::SILENCE_MAX);
        assert_eq!(endpoints.probing_order(None), [1, 0]);
    }

    #[test]
    fn a_list_has_commas_between_urls() {
        let hosts = |list| {
            let endpoints = EndpointPool::parse(list).unwrap();
            endpoints
                .all
                .iter()
                .map(|endpoint| endpoint.as_str().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(hosts("http://a:1"), ["http://a:1"]);
        assert_eq!(
            hosts("\"http://a:1, https://b,http://c:3\"\n"),
            ["http://a:1", "https://b", "http://c:3"]
        );
        assert!(
            EndpointPool::parse("http://a:1,https://b")
                .unwrap()
                .is_any_tls()
        );
        for list in [
            "",
            ",",
            "http://a:1,",
            "http://a:1 http://b:2",
            "http://a:1,b:2",
        ] {
            assert!(EndpointPool::parse(list).is_err(), "{list:?}");
        }
    }

    fn check(text: &str, base: &str, host: &str) {
        let endpoint = Endpoint::parse(text).unwrap();
        assert_eq!(
            (endpoint.base.as_str(), endpoint.host.to_str().unwrap()),
            (base, host)
        );
    }

    fn check_refused(text: &str, expected: &str) {
        let refused = Endpoint::parse(text).unwrap_err();
        assert!(
            refused.to_string().contains(expected),
            "{text:?}: {refused}"
        );
    }

    #[test]
    fn the_host_header_leaves_out_the_implied_port() {
        check(
            "http://localhost:3902",
            "http://localhost:3902",
            "localhost:3902",
        );
        check("http://localhost:80/", "http://localhost", "localhost");
        check(
            "https://k2v.example:443",
            "https://k2v.example",
            "k2v.example",
        );
        check(
            "https://k2v.example:80",
            "https://k2v.example:80",
            "k2v.example:80",
        );
        check("http://[::1]:3902", "http://[::1]:3902", "[::1]:3902");
    }

    #[test]
    fn invalid_endpoints_are_refused() {
        for text in [
            "localhost:3902",
            "localhost",
            "ftp://localhost",
            "",
            "http://",
            "http://h:65536",
            "http://[::1]:x",
        ] {
            check_refused(text, "not a URL of the form");
        }
        for text in ["http://h/path", "http://h/?query", "http://user:pw@h"] {
            check_refused(text, "scheme, host and port only");
        }
    }
}
