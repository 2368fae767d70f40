//! A store's background work, one step at a time: checkpoints, the syncs of a relaxed journal, and
//! the tombstone collection of a single node.

use super::machine::Inside;
use super::world::Cluster;
use crate::disk::Durability;
use crate::invariants::Violation;
use crate::limits::TOMBSTONE_PASS_INTERVAL_MS;
use crate::shape::Part;
use troupe_base::coverage::{self, Situation};
use troupe_base::limits::RELAXED_SYNC_INTERVAL_MS;
use troupe_store::CommitError;
use troupe_store::journalled::CheckpointStep;

/// A step in the background.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Upkeep {
    Checkpoint,
    Sync,
    CollectTombstones,
}

impl Cluster {
    /// Schedules background work, because the tables and the journal hold new rows.
    pub(super) fn plan_upkeep(&mut self, node: usize) {
        self.plan(node, Upkeep::Checkpoint, [1, 30_000]);
        if self.machines[node].disk.durability() == Durability::Relaxed {
            self.plan(node, Upkeep::Sync, [1_000 * RELAXED_SYNC_INTERVAL_MS; 2]);
        }
        // Nodes with peers collect while anti-entropy runs.
        if self.is_alone() && self.shape.has(Part::TombstoneCollection) {
            self.plan(
                node,
                Upkeep::CollectTombstones,
                TOMBSTONE_PASS_INTERVAL_MS.map(|ms| 1_000 * ms),
            );
        }
    }

    fn plan(&mut self, node: usize, upkeep: Upkeep, [from_us, to_us]: [u64; 2]) {
        if self.machines[node].planned.insert(upkeep) {
            let delay_us = self.random.between(from_us, to_us);
            self.inside(node, delay_us, Inside::Upkeep(upkeep));
        }
    }

    pub(super) fn upkeep(&mut self, node: usize, upkeep: Upkeep) -> Result<(), Violation> {
        self.machines[node].planned.remove(&upkeep);
        if upkeep == Upkeep::CollectTombstones {
            return self.collect_tombstones(node);
        }
        let may_break = self.is_alone() && self.shape.has(Part::BrokenDisks) && !self.is_settling();
        if may_break && self.requests_made > 0 && self.random.percent(1) {
            self.machines[node].disk.fail_soon(&mut self.random, 2);
        }
        let outcome = match upkeep {
            Upkeep::Checkpoint => self.checkpoint_step(node),
            _ => self.machines[node].disk.sync(),
        };
        self.machines[node].disk.fail_no_more();
        // After any other error, the next commit schedules another attempt.
        if let Err(CommitError::Broken(_)) = outcome {
            coverage::reach(Situation::DiskFailsInBackground);
            let delay_us = self.hop_us();
            self.inside(node, delay_us, Inside::Exit);
        }
        if self.is_alone() && self.random.percent(5) {
            self.check_replica(node)
        } else {
            Ok(())
        }
    }

    fn checkpoint_step(&mut self, node: usize) -> Result<(), CommitError> {
        let rows_max = self.random.between(1, 8) as usize;
        if self.machines[node].disk.checkpoint_step(rows_max)? != CheckpointStep::Idle {
            self.plan(node, Upkeep::Checkpoint, [1, 30_000]);
        }
        Ok(())
    }
}
