//! Requests that were sent over a link and wait for their answers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use troupe_base::limits::LINK_REQUESTS_IN_FLIGHT_MAX;

/// Pending requests by id. `A` is the recipient of a request's outcome.
pub struct Pending<A> {
    last_id: u64,
    waiting: BTreeMap<u64, PendingRequest<A>>,
}

struct PendingRequest<A> {
    recipient: A,
    sent: Instant,
    until: Instant,
}

impl<A> Pending<A> {
    /// An empty table.
    pub(crate) fn new() -> Pending<A> {
        Pending { last_id: 0, waiting: BTreeMap::new() }
    }

    /// Whether one more request is within the limit.
    pub(crate) fn has_capacity(&self) -> bool {
        self.waiting.len() < LINK_REQUESTS_IN_FLIGHT_MAX
    }

    /// Whether any request is pending.
    pub(crate) fn is_any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the deadline of any request is at or before `moment`.
    pub(crate) fn is_any_due_by(&self, moment: Instant) -> bool {
        self.waiting.values().any(|waiting| waiting.until <= moment)
    }

    /// Registers a request that is sent now, and returns its id.
    pub fn ask(&mut self, now: Instant, until: Instant, recipient: A) -> u64 {
        self.last_id += 1;
        self.waiting.insert(self.last_id, PendingRequest { recipient, sent: now, until });
        self.last_id
    }

    /// Removes request `id`, and returns its recipient and its duration. `None` if it is no longer pending.
    pub(crate) fn answered(&mut self, now: Instant, id: u64) -> Option<(A, Duration)> {
        let waiting = self.waiting.remove(&id)?;
        Some((waiting.recipient, now.saturating_duration_since(waiting.sent)))
    }

    /// Removes the requests that timed out.
    pub(crate) fn expired(&mut self, now: Instant) -> impl Iterator<Item = A> + use<'_, A> {
        let expired = self.waiting.extract_if(.., move |_, waiting| waiting.until <= now);
        expired.map(|(_, waiting)| waiting.recipient)
    }

    /// The recipients of all pending requests, for when the link is lost.
    pub(crate) fn into_recipients(self) -> impl Iterator<Item = A> {
        self.waiting.into_values().map(|waiting| waiting.recipient)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_delivered_once_and_not_after_its_deadline() {
        let start = troupe_base::clock::monotonic_now();
        let second = Duration::from_secs(1);
        let mut pending = Pending::new();
        let a = pending.ask(start, start + second, "a");
        let b = pending.ask(start, start + 3 * second, "b");
        assert_eq!(pending.expired(start).count(), 0);
        assert_eq!(pending.expired(start + second).collect::<Vec<_>>(), ["a"]);
        assert_eq!(pending.answered(start + second, a), None);
        assert_eq!(pending.answered(start + 2 * second, b), Some(("b", 2 * second)));
        assert_eq!(pending.answered(start + 2 * second, b), None);
        pending.ask(start, start, "c");
        assert_eq!(pending.into_recipients().collect::<Vec<_>>(), ["c"]);
    }
}
