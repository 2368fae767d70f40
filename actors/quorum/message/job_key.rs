//! The sort key of a job. The key encodes all of the job's queue state, so a queue consists only of
//! ordinary items.
//!
//! ```text
//! ~job/1798761600123/663f6a2b1c478-7530/2L/mail-17
//!      due (13 digits) / sequence number (13 hexadecimal digits) - delay (hexadecimal, unless it is 0)
//!      / attempts (and L if it is leased) / name
//! ```

use std::fmt;
use std::ops::Bound;
use troupe_base::clock::WallMs;
use troupe_base::limits::{CLOCK_SKEW_MS, SORT_KEY_BYTES_MAX};
use troupe_store::range::KeyRange;

const PREFIX: &str = "~job/";

/// The largest due time that has 13 digits, in the year 2286. A longer number would sort before it.
const DUE_MS_MAX: u64 = 9_999_999_999_999;

/// The parts of a job's sort key. Keys sort by due time, and then by order of creation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobKey<'k> {
    /// When the job may be taken, in milliseconds since the Unix epoch.
    pub due_ms: u64,
    /// A logical time from the shard's Paxos register, which makes the key unique.
    pub sequence_number: u64,
    /// The length in milliseconds of the delay or lease that ends at `due_ms`.
    pub delay_ms: u64,
    /// How many times a worker has leased the job.
    pub attempts: u32,
    /// Whether a worker has leased the job until `due_ms`.
    pub is_leased: bool,
    /// The name that the producer gave the job.
    pub name: &'k str,
}

impl<'k> JobKey<'k> {
    /// The prefix of the sort key of every job.
    pub const PREFIX: &'static str = PREFIX;

    /// The maximum length of a job's name in bytes. It leaves room in the sort key for the other
    /// parts.
    pub const NAME_BYTES_MAX: usize = SORT_KEY_BYTES_MAX - 64;

    /// Parses a job's sort key. Returns `None` if `sort_key` is not a valid job key.
    pub fn parse(sort_key: &'k str) -> Option<JobKey<'k>> {
        let mut parts = sort_key.strip_prefix(PREFIX)?.splitn(4, '/');
        let due_ms = parts.next().filter(|due| due.len() == 13)?.parse().ok()?;
        let sequence_number = parts.next()?;
        let (sequence_number, delay) = sequence_number
            .split_once('-')
            .unwrap_or((sequence_number, "0"));
        let sequence_number = u64::from_str_radix(sequence_number, 16).ok()?;
        let delay_ms = u64::from_str_radix(delay, 16).ok()?;
        let attempts = parts.next()?;
        let is_leased = attempts.ends_with('L');
        let attempts = attempts
            .strip_suffix('L')
            .unwrap_or(attempts)
            .parse()
            .ok()?;
        let name = parts
            .next()
            .filter(|name| (1..=JobKey::NAME_BYTES_MAX).contains(&name.len()))?;

        Some(JobKey {
            due_ms,
            sequence_number,
            delay_ms,
            attempts,
            is_leased,
            name,
        })
    }

    /// Returns whether the job's delay or lease starts more than `CLOCK_SKEW_MS` after `now`, which
    /// means that the key was created with a wrong clock.
    pub fn starts_ahead_of(&self, now: WallMs) -> bool {
        self.due_ms.saturating_sub(self.delay_ms) > now.0 + CLOCK_SKEW_MS
    }

    /// Returns the key range of the jobs that become due at `now` or later.
    pub fn pending_range(now: WallMs) -> KeyRange {
        let start = format!("{PREFIX}{:013}", now.0.min(DUE_MS_MAX));
        KeyRange {
            low: Bound::Included(start.into_bytes()),
            ..KeyRange::prefix(PREFIX)
        }
    }

    /// Returns whether the lower bound of `range` starts with the prefix of job keys.
    pub(super) fn begins(range: &KeyRange) -> bool {
        match &range.low {
            Bound::Included(low) | Bound::Excluded(low) => low.starts_with(PREFIX.as_bytes()),
            Bound::Unbounded => false,
        }
    }

    /// Returns the key range of the jobs that are due at or before `now`.
    pub fn due_range(now: WallMs) -> KeyRange {
        // `0` sorts right after `/`, so this bound is above all keys of that millisecond.
        let end = format!("{PREFIX}{:013}0", now.0.min(DUE_MS_MAX));
        KeyRange {
            high: Bound::Excluded(end.into_bytes()),
            ..KeyRange::prefix(PREFIX)
        }
    }
}

impl fmt::Display for JobKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JobKey {
            due_ms,
            sequence_number,
            delay_ms,
            attempts,
            is_leased,
            name,
        } = *self;
        write!(
            f,
            "{PREFIX}{:013}/{sequence_number:013x}",
            due_ms.min(DUE_MS_MAX)
        )?;
        if delay_ms > 0 {
            write!(f, "-{delay_ms:x}")?;
        }
        let lease = if is_leased { "L" } else { "" };
        write!(f, "/{attempts}{lease}/{name}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_text_of_a_key_never_changes_and_always_fits() {
        let key = JobKey {
            due_ms: 300,
            sequence_number: 300,
            delay_ms: 0,
            attempts: 2,
            is_leased: true,
            name: "a/b",
        };
        assert_eq!(key.to_string(), "~job/0000000000300/000000000012c/2L/a/b");
        let delayed = JobKey {
            delay_ms: 255,
            ..key
        };
        assert_eq!(
            delayed.to_string(),
            "~job/0000000000300/000000000012c-ff/2L/a/b"
        );
        let name = &"n".repeat(JobKey::NAME_BYTES_MAX);
        let longest = JobKey {
            due_ms: u64::MAX,
            sequence_number: u64::MAX,
            delay_ms: DUE_MS_MAX,
            attempts: u32::MAX,
            name,
            ..key
        }
        .to_string();
        assert!(longest.len() <= SORT_KEY_BYTES_MAX);
        assert_eq!(
            (
                JobKey::parse(&(longest + "n")),
                JobKey::parse("~job/1/1/1/n")
            ),
            (None, None)
        );
        assert_eq!(
            JobKey::parse("~job/0000000000300/1/1/"),
            None,
            "no dead letter could have this name"
        );
        // The clients count by the same rules.
        let no_jobs = include_str!("../../../tests/vectors/no-jobs.json")
            .split('"')
            .skip(1)
            .step_by(2);
        assert_eq!(no_jobs.map(JobKey::parse).collect::<Vec<_>>(), [None; 8]);
    }

    proptest! {
        #[test]
        fn a_job_is_due_from_its_millisecond_on(due_ms in 1..DUE_MS_MAX, sequence_number: u64, delay_ms: u64, attempts: u32, is_leased: bool, name in ".{1,9}") {
            let key = JobKey { due_ms, sequence_number, delay_ms, attempts, is_leased, name: &name };
            let text = key.to_string();
            prop_assert_eq!(JobKey::parse(&text), Some(key));
            let is_due = [due_ms - 1, due_ms, u64::MAX].map(|now| JobKey::due_range(WallMs(now)).contains(&text));
            prop_assert_eq!(is_due, [false, true, true]);
        }
    }
}
