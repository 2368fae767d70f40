//! Probation: the period after a failure during which a disk or a link is considered unreliable.

use crate::limits::{PROBATION_S, SLOW_COMMIT_FACTOR, SLOW_COMMIT_MS};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// Tracks the probation of a disk or link: the period after a failure during which it is considered
/// unreliable.
///
/// Each failure restarts the period. If a failure occurs soon after a probation has ended, the
/// period doubles (up to a maximum), so a component that keeps failing is retried less and less
/// often.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Probation {
    term: Duration,
    last: Option<Instant>,
    failures: u32,
}

impl Probation {
    /// Records a failure at `now`, which starts or extends the probation.
    pub fn fail(&mut self, now: Instant) {
        let [first, longest] = PROBATION_S.map(Duration::from_secs);
        self.failures = self.failures(now).saturating_add(1);
        if self.failures == 1 {
            let is_relapse = self
                .last
                .is_some_and(|last| now < last + self.term + longest);
            self.term = if is_relapse {
                longest.min(2 * self.term)
            } else {
                first
            };
        }
        self.last = Some(now);
    }

    /// Returns the number of failures during the current probation, or 0 if the probation has
    /// ended.
    pub fn failures(&self, now: Instant) -> u32 {
        self.failed_at(now).map_or(0, |_| self.failures)
    }

    /// Returns the time of the most recent failure, or `None` if the disk or link is not on
    /// probation at `now`.
    pub fn failed_at(&self, now: Instant) -> Option<Instant> {
        self.last.filter(|last| now < *last + self.term)
    }
}

/// The health of a node's disk and links. The node sends this in each ping, so that all nodes rank
/// the candidates for leader in the same order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecentHealth {
    /// The duration of a commit on the node's disk. It exceeds [`SLOW_COMMIT_MS`] only if the disk
    /// is stalled, or has failed and not recovered yet, so a single slow commit does not cause a
    /// leader change.
    pub commit_ms: u64,
    /// Whether the node's disk has recovered from a recent failure, but is still on probation.
    pub was_slow: bool,
    /// Whether more than half of the node's links, and at least two, are on probation after a
    /// recent failure.
    pub was_cut_off: bool,
}

impl RecentHealth {
    /// Returns whether this node's commits take more than [`SLOW_COMMIT_FACTOR`] times as long as
    /// those of `other`, plus [`SLOW_COMMIT_MS`].
    pub fn is_much_slower_than(self, other: RecentHealth) -> bool {
        other.commit_ms < self.commit_ms.saturating_sub(SLOW_COMMIT_MS) / SLOW_COMMIT_FACTOR
    }

    /// Returns a copy with `was_cut_off` computed from `links`, the probation states of the node's
    /// links to all its peers.
    #[must_use]
    pub fn with_links(self, links: impl Iterator<Item = Probation>, now: Instant) -> RecentHealth {
        let mut all = 0;
        let mut lost = 0;
        for link in links {
            all += 1;
            lost += usize::from(link.failures(now) > 0);
        }

        // A single failed link does not show which of its two nodes is at fault.
        let was_cut_off = lost > 1 && 2 * lost > all;
        RecentHealth {
            was_cut_off,
            ..self
        }
    }
}
