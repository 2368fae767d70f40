//! The time for which a disk or a link is distrusted after it has failed.

use crate::limits::PROBATION_S;
use crate::mutation::{Mutation, is_on};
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
        self.last
            .filter(|last| now < *last + self.term && !is_on(Mutation::FailuresForgotten))
    }
}
