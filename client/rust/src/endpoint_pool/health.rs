//! Tracks the health of endpoints, and selects the endpoint for each call. This module does no I/O
//! and reads no clock. The endpoint pool and `client/probe.rs` drive it.
//!
//! Calls go to the nearest endpoint if it is healthy, and otherwise to the first healthy endpoint.
//! An endpoint that has failed counts as down until it responds again, or until the next *survey*
//! (a background round of probes) has found the nearest endpoint that responds.
//!
//! A node that is shutting down accepts no new requests, but still responds to the requests that it
//! has already received. Such a response does not mark the node as healthy again, because otherwise
//! a call could spend all its attempts on a closed port.

use crate::limits::{SURVEY_BACKOFF_BASE, SURVEY_BACKOFF_MAX};
use tokio::time::Instant;

/// The health of each endpoint, in list order.
#[derive(Debug)]
pub(super) struct Health {
    endpoints: Vec<EndpointHealth>,
    attempts: u64,
    /// The index of the endpoint that responded first in the last survey (background round of
    /// probes). Initially 0.
    pub(super) nearest: usize,
    /// The number of surveys (background rounds of probes) since the nearest endpoint last failed.
    /// Each survey doubles the interval until the next survey.
    surveys: u32,
    surveyed_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct EndpointHealth {
    is_down: bool,
    /// The sequence number of the last attempt for which this endpoint was chosen. If all endpoints
    /// are down, the least recently used endpoint is tried next.
    last_attempt: u64,
    last_answer: Option<Instant>,
    /// When the endpoint last refused a connection, or closed one without reading the request.
    closed_at: Option<Instant>,
}

impl Health {
    /// Creates the health state for `count` endpoints, which all count as healthy until they fail.
    pub(super) fn new(count: usize) -> Self {
        let endpoints = vec![EndpointHealth::default(); count];
        Self {
            endpoints,
            attempts: 0,
            nearest: 0,
            surveys: 0,
            surveyed_at: None,
        }
    }

    /// Returns the index of the preferred endpoint for a new attempt, and records that the endpoint
    /// was used.
    pub(super) fn choose(&mut self) -> usize {
        let chosen = self.preferred();
        debug_assert!(
            self.is_healthy(chosen) || !self.is_any_healthy(),
            "an endpoint that is down gets a call only if all are"
        );

        self.attempts += 1;
        self.endpoints[chosen].last_attempt = self.attempts;
        chosen
    }

    /// Records the endpoint at `index` as the nearest, after it responded first in a survey. Its
    /// own health is left as its probe has set it.
    ///
    /// All other endpoints are marked as healthy, because they may have recovered. This is
    /// harmless, because they get no calls while the nearest endpoint responds.
    pub(super) fn set_nearest(&mut self, index: usize) {
        self.nearest = index;
        for (other, endpoint) in self.endpoints.iter_mut().enumerate() {
            if other != index {
                endpoint.is_down = false;
            }
        }
    }

    /// Returns whether it is time for a survey (a search for the nearest endpoint), and if so,
    /// records that one has started.
    ///
    /// The first survey is due one interval after the client's first call, so a short-lived client
    /// makes none.
    pub(super) fn is_survey_due(&mut self, now: Instant) -> bool {
        let pause = (SURVEY_BACKOFF_BASE * (1 << self.surveys.min(20))).min(SURVEY_BACKOFF_MAX);
        let is_due = *self.surveyed_at.get_or_insert(now) + pause <= now;
        if is_due {
            self.surveys = self.surveys.saturating_add(1);
            self.surveyed_at = Some(now);
        }
        is_due
    }

    /// Returns the index of the endpoint to use next: the nearest endpoint if it is healthy, or
    /// else the first healthy endpoint. If all are down, returns the least recently used endpoint.
    pub(super) fn preferred(&self) -> usize {
        let healthy = [self.nearest]
            .into_iter()
            .chain(0..self.endpoints.len())
            .find(|&index| self.is_healthy(index));
        let other =
            || (0..self.endpoints.len()).min_by_key(|&index| self.endpoints[index].last_attempt);
        healthy.or_else(other).unwrap_or(0)
    }

    pub(super) fn is_healthy(&self, index: usize) -> bool {
        !self.endpoints[index].is_down
    }

    /// Returns when the endpoint was last found not to accept requests. Returns `None` if that
    /// never happened, or if the endpoint is currently healthy.
    pub(super) fn closed_at(&self, index: usize) -> Option<Instant> {
        let endpoint = &self.endpoints[index];
        endpoint.closed_at.filter(|_| endpoint.is_down)
    }

    /// Whether any endpoint is not known to be down.
    pub(super) fn is_any_healthy(&self) -> bool {
        self.endpoints.iter().any(|endpoint| !endpoint.is_down)
    }

    /// When something last arrived from the endpoint.
    pub(super) fn last_answer(&self, index: usize) -> Option<Instant> {
        self.endpoints[index].last_answer
    }

    /// Records that bytes arrived from the endpoint. The response may still be a 503.
    pub(super) fn record_activity(&mut self, index: usize, now: Instant) {
        self.endpoints[index].last_answer = Some(now);
    }

    /// Records that the endpoint responded to a call that was sent at `since`, and marks the
    /// endpoint as healthy. If the endpoint has stopped accepting requests since the call was sent,
    /// it stays down.
    pub(super) fn answered(&mut self, index: usize, since: Instant, now: Instant) {
        self.record_activity(index, now);

        let endpoint = &mut self.endpoints[index];
        let has_closed_since = endpoint.closed_at.is_some_and(|closed| closed >= since);
        if !has_closed_since {
            endpoint.is_down = false;
        }
    }

    /// Marks the endpoint as down because it refused a connection, or closed one without reading
    /// the request.
    pub(super) fn closed(&mut self, index: usize, now: Instant) {
        self.endpoints[index].closed_at = Some(now);
        self.failed(index);
    }

    /// Records the timeout of a call that was sent at `since`. If the endpoint has responded to
    /// other calls since then, only this call is slow and the endpoint stays healthy.
    pub(super) fn timed_out(&mut self, index: usize, since: Instant) {
        if self.last_answer(index).is_none_or(|answer| answer < since) {
            self.failed(index);
        }
    }

    /// Marks the endpoint as down because it did not respond or could not serve a call. If it is
    /// the nearest endpoint, also resets the interval between surveys (searches for the nearest
    /// endpoint) to its minimum.
    pub(super) fn failed(&mut self, index: usize) {
        if index == self.nearest {
            self.surveys = 0;
        }
        self.endpoints[index].is_down = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_endpoint_is_asked_and_else_the_first_healthy_one() {
        let mut health = Health::new(3);
        health.failed(0);
        assert_eq!((health.choose(), health.choose()), (1, 1));
        health.set_nearest(2);
        assert_eq!(health.choose(), 2);
        health.failed(2);
        assert_eq!(health.choose(), 0);
    }

    #[test]
    fn surveys_become_rarer_until_the_nearest_endpoint_fails() {
        let mut health = Health::new(2);
        let start = Instant::now();
        let is_due = |second: &u32| {
            health.failed(usize::from(*second != 100));
            health.is_survey_due(start + SURVEY_BACKOFF_BASE * *second)
        };
        assert_eq!(
            Vec::from_iter((0..105).filter(is_due)),
            [1, 3, 7, 15, 31, 61, 91, 100, 102]
        );
    }

    #[test]
    fn one_slow_call_does_not_mark_a_responsive_endpoint_as_down() {
        let mut health = Health::new(2);
        let [sent, answered, later] =
            [0, 1, 2].map(|seconds| Instant::now() + SURVEY_BACKOFF_BASE * seconds);
        health.answered(0, sent, answered);
        health.timed_out(0, sent);
        assert_eq!(health.choose(), 0);
        health.timed_out(0, later);
        assert_eq!(health.choose(), 1);
    }

    #[test]
    fn a_closed_endpoint_is_down_until_it_answers_a_later_call() {
        let mut health = Health::new(2);
        let [before, closed, after] =
            [0, 1, 2].map(|seconds| Instant::now() + SURVEY_BACKOFF_BASE * seconds);
        health.closed(0, closed);
        health.answered(0, before, after);
        assert_eq!(health.choose(), 1);

        // That answer may have won a survey.
        health.set_nearest(0);
        assert_eq!(health.choose(), 1);

        health.answered(0, after, after);
        assert_eq!(health.choose(), 0);
    }

    #[test]
    fn if_all_are_down_calls_try_them_in_turn() {
        let mut health = Health::new(3);
        for index in [0, 1, 2, 0, 1, 2, 0] {
            assert_eq!(health.choose(), index);
            health.failed(index);
        }
        health.answered(2, Instant::now(), Instant::now());
        assert_eq!(health.choose(), 2);
    }
}
