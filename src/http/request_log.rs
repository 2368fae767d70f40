//! What the log says of requests: slow ones, and those that were refused. Never a sort key and never a value.

use crate::metrics::CallKind;
use crate::metrics::top::partition_digest;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use troupe_actors::control::KeyId;
use troupe_actors::ids::{BucketId, Partition};
use troupe_actors::waits::Waits;

/// Of refusals for the same reason one is logged in this time, and how many there were since.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(10);

/// Who asked for what, as far as it is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) call: CallKind,
    pub(super) bucket: Option<BucketId>,
    pub(super) key: Option<KeyId>,
}

struct OrDash<T>(Option<T>);

impl<T: fmt::Display> fmt::Display for OrDash<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(known) => known.fmt(f),
            None => f.write_str("-"),
        }
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The log of slow requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowLog {
    /// A request that takes longer is slow.
    pub(super) after: Duration,
    /// Whether a partition is named by its key, which may be personal data, and not by its hash.
    pub(super) shows_partition_keys: bool,
}

impl SlowLog {
    pub(super) fn write(
        self,
        asked: Asked,
        partition: Option<&Partition>,
        status: u16,
        took: Duration,
        waits: &Waits,
    ) {
        let partition = partition.map(|partition| match self.shows_partition_keys {
            // Quoted, so that a key cannot forge a field or a line.
            true => format!("{:?}", partition.key.as_str()),
            false => partition_digest(partition),
        });
        log::warn!(
            target: "troupe::http",
            call = asked.call.name(), bucket:% = OrDash(asked.bucket), key:% = OrDash(asked.key),
            partition:% = OrDash(partition), status, ms = ms(took), queue_ms = ms(waits.queue()),
            journal_ms = ms(waits.journal()), peers_ms = ms(waits.peers()), peer:% = OrDash(waits.slowest_peer());
            "slow request"
        );
    }
}

/// The refusals of a node, by their codes.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<BTreeMap<&'static str, Refused>>);

#[derive(Debug)]
struct Refused {
    logged: Instant,
    /// Since it was logged.
    more: u64,
}

impl Refusals {
    /// A request was refused, or failed.
    pub(super) fn note(&self, now: Instant, asked: Asked, status: u16, code: &'static str) {
        // Whoever reads an item that does not exist was not refused anything.
        if code == "NoSuchKey" {
            return;
        }
        if let Some(unlogged) = self.count(now, code) {
            log::warn!(
                target: "troupe::http",
                code, call = asked.call.name(), bucket:% = OrDash(asked.bucket), key:% = OrDash(asked.key), status,
                unlogged;
                "a request was refused"
            );
        }
    }

    /// If it is to be logged, how many there were since the last one that was.
    fn count(&self, now: Instant, code: &'static str) -> Option<u64> {
        let mut by_code = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(refused) = by_code.get_mut(code) else {
            by_code.insert(code, Refused { logged: now, more: 0 });
            return Some(0);
        };
        if now.saturating_duration_since(refused.logged) < REFUSAL_INTERVAL {
            refused.more += 1;
            return None;
        }
        refused.logged = now;
        Some(std::mem::take(&mut refused.more))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_actors::clock::monotonic_now;

    #[test]
    fn of_many_refusals_for_one_reason_one_is_logged_with_their_number() {
        let (refusals, start) = (Refusals::default(), monotonic_now());
        let second = Duration::from_secs(1);
        assert_eq!(refusals.count(start, "AccessDenied"), Some(0));
        for at in 1..5 {
            assert_eq!(refusals.count(start + at * second, "AccessDenied"), None);
        }
        assert_eq!(refusals.count(start + second, "InsufficientStorage"), Some(0), "another reason");
        assert_eq!(refusals.count(start + 10 * second, "AccessDenied"), Some(4));
        assert_eq!(refusals.count(start + 11 * second, "AccessDenied"), None);
    }
}
