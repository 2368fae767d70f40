//! The time for which a disk or a link is distrusted after it has failed.

use crate::limits::PROBATION_S;
use crate::mutation::{Mutation, is_on};
use std::time::{Duration, Instant};

/// Each failure begins the term anew. The term doubles whenever trust was given back and then broken, so something that
/// keeps failing is tried ever more seldom.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Probation {
    term: Duration,
    ends: Option<Instant>,
    failures: u32,
}

impl Probation {
    pub fn fail(&mut self, now: Instant) {
        let [first, longest] = PROBATION_S.map(Duration::from_secs);
        if self.failures(now) == 0 {
            let is_relapse = self.ends.is_some_and(|ends| now < ends + longest);
            self.term = if is_relapse { longest.min(2 * self.term) } else { first };
        }
        self.failures = self.failures(now).saturating_add(1);
        self.ends = Some(now + self.term);
    }

    /// The failures since the probation began; 0 once it is over.
    pub fn failures(&self, now: Instant) -> u32 {
        let is_running = self.ends.is_some_and(|ends| now < ends) && !is_on(Mutation::FailuresForgotten);
        if is_running { self.failures } else { 0 }
    }
}
