//! The time for which a disk or a link is distrusted after it has failed.

use crate::limits::{PROBATION_S, SLOW_COMMIT_FACTOR, SLOW_COMMIT_MS};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// Each failure begins the term anew. The term doubles whenever trust was given back and then
/// broken, so something that keeps failing is tried ever more seldom.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Probation {
    term: Duration,
    last: Option<Instant>,
    failures: u32,
}

impl Probation {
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

    /// The failures since the probation began; 0 once it is over.
    pub fn failures(&self, now: Instant) -> u32 {
        self.failed_at(now).map_or(0, |_| self.failures)
    }

    /// The time of the last of them.
    pub fn failed_at(&self, now: Instant) -> Option<Instant> {
        self.last.filter(|last| now < *last + self.term)
    }
}

/// What a node reports about itself in each ping, so that all nodes rank it alike as a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecentHealth {
    /// The time of a commit. It exceeds [`SLOW_COMMIT_MS`] only if
    /// the disk has stalled, or has failed and not recovered, so one late commit moves no leader.
    pub commit_ms: u64,
    /// Whether its disk has recovered, and is still on probation.
    pub was_slow: bool,
    /// Whether most of its links are on probation.
    pub was_cut_off: bool,
}

impl RecentHealth {
    /// Returns whether this node's commits take more than [`SLOW_COMMIT_FACTOR`] times as long as
    /// those of `other`, plus [`SLOW_COMMIT_MS`].
    pub fn is_much_slower_than(self, other: RecentHealth) -> bool {
        other.commit_ms < self.commit_ms.saturating_sub(SLOW_COMMIT_MS) / SLOW_COMMIT_FACTOR
    }

    /// Sets `was_cut_off` from the probations of the node's links to all its peers.
    #[must_use]
    pub fn with_links(self, links: impl Iterator<Item = Probation>, now: Instant) -> RecentHealth {
        let mut all = 0;
        let mut lost = 0;
        for link in links {
            all += 1;
            lost += usize::from(link.failures(now) > 0);
        }

        // The loss of one link does not tell which of its ends is at fault.
        let was_cut_off = lost > 1 && 2 * lost > all;
        RecentHealth {
            was_cut_off,
            ..self
        }
    }
}
