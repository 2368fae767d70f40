//! Counters of replicated reads and writes, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use troupe_shard::{UnknownCause, WriteError};

/// Counts since the start. Shared, without a lock.
#[derive(Debug, Default)]
pub(super) struct Counts {
    hedges: AtomicU64,
    repairs: AtomicU64,
    quorum_failures: AtomicU64,
    conditional_writes: AtomicU64,
    conditions_failed: AtomicU64,
}

/// The counters at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaCounts {
    /// Item reads that asked one more replica after the hedge delay.
    pub hedges: u64,
    /// Read repairs that item reads sent, one for each stale replica.
    pub repairs: u64,
    /// Reads and writes of items that too few replicas answered.
    pub quorum_failures: u64,
    /// Requests with a condition that this node's clients sent. Takes are not included.
    pub conditional_writes: u64,
    /// Those of them that were refused because a condition did not hold.
    pub conditions_failed: u64,
}

impl Counts {
    pub(super) fn hedged(&self) {
        self.hedges.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn repaired(&self, replicas: usize) {
        self.repairs.fetch_add(replicas as u64, Ordering::Relaxed);
    }

    pub(super) fn no_quorum(&self) {
        self.quorum_failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn written(&self, outcome: &Result<(), WriteError>) {
        if let Err(
            WriteError::NoCoordinator | WriteError::Unknown(UnknownCause::Replicas | UnknownCause::Remote),
        ) = outcome
        {
            self.no_quorum();
        }
    }

    pub(super) fn written_conditionally(&self, error: Option<&WriteError>) {
        self.conditional_writes.fetch_add(1, Ordering::Relaxed);
        if let Some(WriteError::ConditionFailed(_)) = error {
            self.conditions_failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn now(&self) -> ReplicaCounts {
        let of = |count: &AtomicU64| count.load(Ordering::Relaxed);
        ReplicaCounts {
            hedges: of(&self.hedges),
            repairs: of(&self.repairs),
            quorum_failures: of(&self.quorum_failures),
            conditional_writes: of(&self.conditional_writes),
            conditions_failed: of(&self.conditions_failed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_of_one_replica_is_no_failure_of_the_quorum() {
        let counts = Counts::default();
        counts.written(&Ok(()));
        counts.written(&Err(WriteError::InsufficientStorage(None)));
        counts.written(&Err(WriteError::NoCoordinator));
        counts.written(&Err(WriteError::Unknown(UnknownCause::Replicas)));
        counts.hedged();
        counts.repaired(2);
        counts.written_conditionally(None);
        counts.written_conditionally(Some(&WriteError::NoCoordinator));
        counts.written_conditionally(Some(&WriteError::ConditionFailed(Vec::new())));
        assert_eq!(
            counts.now(),
            ReplicaCounts {
                hedges: 1,
                repairs: 2,
                quorum_failures: 2,
                conditional_writes: 3,
                conditions_failed: 1
            }
        );
    }
}
