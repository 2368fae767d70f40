//! The events of `watch --exec` whose command has failed, and the times of their next attempts.

use super::watch::Event;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The pause before the second attempt. Each further failure doubles the pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest pause between two attempts for one event.
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// The number of failed events at which the watch stops reading new events, until a command has
/// succeeded. This bounds the memory and the rate of attempts.
const EVENTS_MAX: usize = 100;

/// Returns the pause after a failure that follows `earlier_failures` failures for the same event.
pub(super) fn pause_after(earlier_failures: u32) -> Duration {
    let pause = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(earlier_failures));
    pause.min(PAUSE_MAX)
}

/// The newest event of each item whose command has not succeeded yet.
#[derive(Default)]
pub(super) struct FailedEvents {
    by_sort_key: BTreeMap<String, Waiting>,
}

struct Waiting {
    event: Event,
    failures: u32,
    due: Instant,
}

impl FailedEvents {
    /// Records that the command for `event` has failed at `now`, after `earlier_failures` failed
    /// attempts. Returns the pause before the next attempt.
    pub(super) fn add(&mut self, event: Event, earlier_failures: u32, now: Instant) -> Duration {
        let pause = pause_after(earlier_failures);
        let waiting = Waiting {
            failures: earlier_failures.saturating_add(1),
            due: now + pause,
            event,
        };
        self.by_sort_key
            .insert(waiting.event.line.sk.clone(), waiting);
        pause
    }

    /// Forgets the event of the item `sort_key`, because a newer state of the item has arrived.
    pub(super) fn supersede(&mut self, sort_key: &str) {
        self.by_sort_key.remove(sort_key);
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_sort_key.len() >= EVENTS_MAX
    }

    /// Waits until an event is due, removes it, and returns it with its number of failed attempts.
    /// Returns `None` at once if there is no event. Cancelling the wait removes nothing.
    pub(super) async fn next(&mut self) -> Option<(Event, u32)> {
        let events = self.by_sort_key.iter();
        let (due, sort_key) = events.map(|(key, waiting)| (waiting.due, key)).min()?;
        let sort_key = sort_key.clone();
        tokio::time::sleep_until(due).await;
        let waiting = self.by_sort_key.remove(&sort_key)?;
        Some((waiting.event, waiting.failures))
    }
}
