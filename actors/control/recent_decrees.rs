//! A bounded log of the latest decrees, from which lagging peers catch up.

use super::decree::Decree;
use std::collections::VecDeque;
use troupe_base::limits::{DECREES_KEPT_BYTES_MAX, DECREES_KEPT_MAX};

/// The latest decrees, with consecutive numbers.
#[derive(Debug, Default)]
pub(super) struct RecentDecrees {
    decrees: VecDeque<Decree>,
    bytes: usize,
}

impl RecentDecrees {
    /// Appends a decree. After a gap in the numbers the log starts again.
    pub(super) fn push(&mut self, decree: Decree) {
        if self.decrees.back().is_some_and(|last| last.number + 1 != decree.number) {
            *self = RecentDecrees::default();
        }
        self.bytes += bytes(&decree);
        self.decrees.push_back(decree);
        while self.decrees.len() > DECREES_KEPT_MAX || self.bytes > DECREES_KEPT_BYTES_MAX {
            let Some(oldest) = self.decrees.pop_front() else { break };
            self.bytes -= bytes(&oldest);
        }
    }

    /// All decrees from `number` on. `None` if the log does not reach back that far.
    pub(super) fn since(&self, number: u64) -> Option<impl Iterator<Item = &Decree>> {
        let oldest = self.decrees.front()?.number;
        (oldest <= number).then(|| self.decrees.iter().filter(move |decree| decree.number >= number))
    }
}

fn bytes(decree: &Decree) -> usize {
    decree.rows.iter().map(|(key, value)| key.len() + value.len()).sum()
}
