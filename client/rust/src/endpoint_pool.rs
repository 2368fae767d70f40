//! The servers of a client: one, or several nodes of one cluster.

use crate::error::{Error, InvalidArgument};
use crate::limits::{self, ENDPOINT_PAUSE_BASE, ENDPOINT_PAUSE_MAX};
use crate::setting::cleaned;
use http::uri::Scheme;
use http::{HeaderValue, Uri};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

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
        let mut health = self.health();
        let now = Instant::now();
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

/// Scheme, host and port of a server. There is no path: a signature covers the path as the server sees it.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// `http://host:port`, without a slash at the end.
    base: String,
    /// The host header, which leaves out the port that the scheme implies.
    pub(crate) host: HeaderValue,
    pub(crate) is_tls: bool,
}

impl Endpoint {
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidArgument> {
        let uri: Uri = text.parse().map_err(InvalidArgument::EndpointSyntax)?;
        let is_tls = match uri.scheme() {
            Some(scheme) if *scheme == Scheme::HTTP => false,
            Some(scheme) if *scheme == Scheme::HTTPS => true,
            Some(_) | None => return Err(InvalidArgument::Endpoint),
        };
        let authority = uri.authority().ok_or(InvalidArgument::Endpoint)?;
        if authority.as_str().contains('@') || uri.path() != "/" || uri.query().is_some() {
            return Err(InvalidArgument::EndpointPath);
        }
        if authority.host().is_empty() {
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

    /// The full URI of an encoded path and query.
    pub(crate) fn uri(&self, path: &str, query: &str) -> Result<Uri, InvalidArgument> {
        let separator = if query.is_empty() { "" } else { "?" };
        Uri::try_from(format!("{}{path}{separator}{query}", self.base)).map_err(InvalidArgument::Url)
    }
}

// Endpoint selection: a core without a clock, driven by `endpoint_pool.rs` and `client/probe.rs`.
//
// ```text
//            failed: for a pause                 the pause is over
//  healthy ───────────────────────▶ down ───────────────────────────▶ probing
//     ▲                              ▲                                │   │
//     │                              └── failed: for twice the pause ─┘   │
//     └──────────────────────────────────────── answered ─────────────────┘
// ```
//
// Calls go to the first healthy endpoint, so the nearest one should be listed first. An endpoint that is down gets no
// calls while another one is healthy. A *probe*, one at a time, checks whether it is back.

/// The health of each endpoint, in list order.
#[derive(Debug)]
struct Health {
    endpoints: Vec<EndpointHealth>,
    attempts: u64,
}

#[derive(Clone, Copy, Debug)]
struct EndpointHealth {
    state: HealthState,
    /// The number of the last attempt that it was chosen for.
    last_attempt: u64,
    last_answer: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HealthState {
    Healthy,
    /// Avoided until the given time, after this many consecutive failures.
    Down {
        failures: u32,
        until: Instant,
    },
    /// A probe is in progress. If it reports nothing by the given time, another one may start.
    Probing {
        failures: u32,
        until: Instant,
    },
}

impl Health {
    /// All `count` endpoints count as healthy until they fail.
    fn new(count: usize) -> Self {
        let unknown = EndpointHealth { state: HealthState::Healthy, last_attempt: 0, last_answer: None };
        Self { endpoints: vec![unknown; count], attempts: 0 }
    }

    /// The endpoint for a call.
    fn choose(&mut self, now: Instant) -> usize {
        let chosen = self.preferred();
        self.attempts += 1;
        let endpoint = &mut self.endpoints[chosen];
        endpoint.last_attempt = self.attempts;
        endpoint.state = endpoint.state.probing(now).unwrap_or(endpoint.state);
        chosen
    }

    /// The first healthy endpoint, or else the least recently used one.
    fn preferred(&self) -> usize {
        let healthy = self.endpoints.iter().position(|endpoint| endpoint.state == HealthState::Healthy);
        let other = || (0..self.endpoints.len()).min_by_key(|&index| self.endpoints[index].last_attempt);
        healthy.or_else(other).unwrap_or(0)
    }

    /// All endpoints, the healthy ones first.
    fn healthy_first(&self) -> Vec<usize> {
        let mut indices: Vec<_> = (0..self.endpoints.len()).collect();
        indices.sort_by_key(|&index| !self.is_healthy(index));
        indices
    }

    fn is_healthy(&self, index: usize) -> bool {
        self.endpoints[index].state == HealthState::Healthy
    }

    /// Whether any endpoint is not known to be down.
    fn is_any_healthy(&self) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.state == HealthState::Healthy)
    }

    /// When something last arrived from the endpoint.
    fn last_answer(&self, index: usize) -> Option<Instant> {
        self.endpoints[index].last_answer
    }

    /// An endpoint that is down and due for a probe. The caller must report the outcome. `None` while no endpoint is
    /// healthy, because the calls themselves then serve as probes.
    fn due_probe(&mut self, now: Instant) -> Option<usize> {
        if !self.is_any_healthy() {
            return None;
        }
        self.endpoints.iter_mut().position(|endpoint| match endpoint.state.probing(now) {
            None => false,
            Some(probing) => {
                endpoint.state = probing;
                true
            }
        })
    }

    /// Records that bytes arrived from the endpoint. The response may still be a 503.
    fn record_activity(&mut self, index: usize, now: Instant) {
        self.endpoints[index].last_answer = Some(now);
    }

    /// Records that the endpoint responded, with success or a refusal.
    fn answered(&mut self, index: usize, now: Instant) {
        self.record_activity(index, now);
        self.endpoints[index].state = HealthState::Healthy;
    }

    /// Records the timeout of a call that was sent at `since`. If the endpoint has responded to other calls since then,
    /// only this call is slow and the endpoint stays healthy.
    fn timed_out(&mut self, index: usize, since: Instant, now: Instant) {
        if self.last_answer(index).is_none_or(|answer| answer < since) {
            self.failed(index, now);
        }
    }

    /// Records that the endpoint was unreachable, did not respond or could not serve. Concurrent calls that fail count
    /// as one failure.
    fn failed(&mut self, index: usize, now: Instant) {
        let state = &mut self.endpoints[index].state;
        let failures = match *state {
            HealthState::Healthy => 1,
            HealthState::Probing { failures, .. } => failures.saturating_add(1),
            HealthState::Down { .. } => return,
        };
        *state = HealthState::Down { failures, until: now + pause(failures) };
    }
}

impl HealthState {
    /// The state during a probe, if one is due.
    fn probing(self, now: Instant) -> Option<Self> {
        match self {
            Self::Down { failures, until } | Self::Probing { failures, until } if until <= now => {
                Some(Self::Probing { failures, until: now + pause(failures) })
            }
            Self::Healthy | Self::Down { .. } | Self::Probing { .. } => None,
        }
    }
}

/// How long an endpoint is avoided after this many consecutive failures.
fn pause(failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(20);
    ENDPOINT_PAUSE_BASE.saturating_mul(1 << doublings).min(ENDPOINT_PAUSE_MAX)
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

    fn check(text: &str, base: &str, host: &str) {
        let endpoint = Endpoint::parse(text).unwrap();
        assert_eq!((endpoint.base.as_str(), endpoint.host.to_str().unwrap()), (base, host));
    }

    fn check_refused(text: &str, expected: &str) {
        let refused = Endpoint::parse(text).unwrap_err();
        assert!(refused.to_string().contains(expected), "{text:?}: {refused}");
    }

    #[test]
    fn the_host_header_leaves_out_the_implied_port() {
        check("http://localhost:3902", "http://localhost:3902", "localhost:3902");
        check("http://localhost:80/", "http://localhost", "localhost");
        check("https://k2v.example:443", "https://k2v.example", "k2v.example");
        check("https://k2v.example:80", "https://k2v.example:80", "k2v.example:80");
        check("http://[::1]:3902", "http://[::1]:3902", "[::1]:3902");
    }

    #[test]
    fn invalid_endpoints_are_refused() {
        for text in ["localhost:3902", "localhost", "ftp://localhost", "", "http://"] {
            check_refused(text, "not a URL of the form");
        }
        for text in ["http://h/path", "http://h/?query", "http://user:pw@h"] {
            check_refused(text, "scheme, host and port only");
        }
    }

    /// Endpoints with a manual clock.
    struct Fixture {
        health: Health,
        now: Instant,
    }

    impl Fixture {
        fn of(count: usize) -> Self {
            Self { health: Health::new(count), now: Instant::now() }
        }

        fn choose(&mut self) -> usize {
            self.health.choose(self.now)
        }

        fn due_probe(&mut self) -> Option<usize> {
            self.health.due_probe(self.now)
        }

        fn answer(&mut self, index: usize) {
            self.health.answered(index, self.now);
        }

        fn fail(&mut self, index: usize) {
            self.health.failed(index, self.now);
        }

        fn pass(&mut self, time: Duration) {
            self.now += time;
        }
    }

    #[test]
    fn the_first_healthy_endpoint_is_asked() {
        let mut fixture = Fixture::of(3);
        assert_eq!(fixture.choose(), 0);
        fixture.fail(0);
        assert_eq!((fixture.choose(), fixture.choose()), (1, 1));
        fixture.fail(1);
        assert_eq!(fixture.choose(), 2);
        assert_eq!(fixture.health.healthy_first(), [2, 0, 1]);
        assert!(fixture.health.is_any_healthy());
        fixture.fail(2);
        assert!(!fixture.health.is_any_healthy());
    }

    #[test]
    fn a_failed_endpoint_gets_one_probe_after_its_pause_and_no_call_before_it_responds() {
        let mut fixture = Fixture::of(2);
        fixture.fail(0);
        assert_eq!(fixture.due_probe(), None);
        fixture.pass(ENDPOINT_PAUSE_BASE);
        assert_eq!((fixture.due_probe(), fixture.due_probe()), (Some(0), None));
        assert_eq!(fixture.choose(), 1);
        fixture.answer(0);
        assert_eq!(fixture.choose(), 0);
        assert_eq!((fixture.health.last_answer(0), fixture.health.last_answer(1)), (Some(fixture.now), None));
    }

    #[test]
    fn an_endpoint_that_stays_down_is_probed_less_often() {
        let mut fixture = Fixture::of(2);
        fixture.fail(0);
        let mut pauses = Vec::new();
        for _ in 0..7 {
            let since = fixture.now;
            while fixture.due_probe().is_none() {
                fixture.pass(ENDPOINT_PAUSE_BASE);
            }
            fixture.fail(0);
            pauses.push((fixture.now - since).as_secs());
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 30, 30]);
    }

    #[test]
    fn calls_that_fail_together_are_one_failure() {
        let mut fixture = Fixture::of(2);
        for _ in 0..10 {
            fixture.fail(0);
        }
        fixture.pass(ENDPOINT_PAUSE_BASE);
        assert_eq!(fixture.due_probe(), Some(0));
    }

    #[test]
    fn one_slow_call_does_not_mark_a_responsive_endpoint_as_down() {
        let mut fixture = Fixture::of(2);
        let since = fixture.now;
        fixture.pass(Duration::from_secs(30));
        fixture.answer(0);
        fixture.health.timed_out(0, since, fixture.now);
        assert_eq!(fixture.choose(), 0);
        fixture.pass(Duration::from_secs(1));
        fixture.health.timed_out(0, fixture.now, fixture.now);
        assert_eq!(fixture.choose(), 1);
    }

    #[test]
    fn a_dropped_probe_allows_the_next_one() {
        let mut fixture = Fixture::of(2);
        fixture.fail(0);
        for _ in 0..2 {
            fixture.pass(ENDPOINT_PAUSE_BASE);
            assert_eq!(fixture.due_probe(), Some(0));
        }
    }

    #[test]
    fn if_all_are_down_calls_try_them_in_turn() {
        let mut fixture = Fixture::of(3);
        for index in 0..3 {
            assert_eq!(fixture.choose(), index);
            fixture.fail(index);
        }
        let chosen: Vec<_> = (0..6).map(|_| fixture.choose()).collect();
        assert_eq!(chosen, [0, 1, 2, 0, 1, 2]);
        fixture.pass(ENDPOINT_PAUSE_MAX);
        assert_eq!(fixture.due_probe(), None);
        fixture.answer(2);
        assert_eq!(fixture.choose(), 2);
    }
}
