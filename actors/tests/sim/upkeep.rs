//! A store's background work, one step at a time: checkpoints, the syncs of a relaxed journal, and tombstone
//! collection.

use crate::disk::Durability;
use crate::invariants::Violation;
use crate::limits::TOMBSTONE_PASS_INTERVAL_MS;
use crate::node::Inside;
use crate::random::Random;
use crate::shape::Part;
use crate::world::{Message, World};
use troupe_actors::coverage::{self, Situation};
use troupe_actors::limits::RELAXED_SYNC_INTERVAL_MS;
use troupe_actors::store::CommitError;
use troupe_actors::store::journalled::CheckpointStep;

/// A step in the background.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Upkeep {
    Checkpoint,
    Sync,
    CollectTombstones,
}

/// The pace of background work in this run.
pub(crate) struct Pace {
    /// The longest time between two steps of a checkpoint.
    step_us_max: u64,
    /// Rows of a step.
    rows_max: usize,
    checkpoint_is_planned: bool,
    sync_is_planned: bool,
    pass_is_planned: bool,
}

impl Pace {
    pub(crate) fn drawn(random: &mut Random) -> Pace {
        Pace {
            step_us_max: *random.pick(&[200, 5_000, 50_000]),
            rows_max: random.between(1, 6) as usize,
            checkpoint_is_planned: false,
            sync_is_planned: false,
            pass_is_planned: false,
        }
    }

    /// Resets the plans for a new process.
    pub(crate) fn begin(&mut self) {
        (self.checkpoint_is_planned, self.sync_is_planned, self.pass_is_planned) = (false, false, false);
    }
}

impl World {
    /// Schedules background work, because the tables and the journal hold new rows.
    pub(crate) fn plan_upkeep(&mut self) {
        if !self.pace.checkpoint_is_planned {
            self.pace.checkpoint_is_planned = true;
            self.plan_checkpoint_step();
        }
        if !self.pace.sync_is_planned && self.disk.durability() == Durability::Relaxed {
            self.pace.sync_is_planned = true;
            let interval_us = 1000 * RELAXED_SYNC_INTERVAL_MS;
            self.scheduler.send(interval_us, Message::Upkeep(self.boots, Upkeep::Sync));
        }
        if !self.pace.pass_is_planned && self.shape.has(Part::TombstoneCollection) {
            self.pace.pass_is_planned = true;
            let interval_us =
                1000 * self.random.between(TOMBSTONE_PASS_INTERVAL_MS[0], TOMBSTONE_PASS_INTERVAL_MS[1]);
            self.scheduler.send(interval_us, Message::Upkeep(self.boots, Upkeep::CollectTombstones));
        }
    }

    fn plan_checkpoint_step(&mut self) {
        let delay_us = self.random.between(1, self.pace.step_us_max);
        self.scheduler.send(delay_us, Message::Upkeep(self.boots, Upkeep::Checkpoint));
    }

    pub(crate) fn upkeep(&mut self, boot: u64, upkeep: Upkeep) -> Result<(), Violation> {
        if boot != self.boots || self.node.is_none() {
            return Ok(());
        }
        if upkeep == Upkeep::CollectTombstones {
            self.pace.pass_is_planned = false;
            return self.collect_tombstones();
        }
        if self.random.percent(1) && self.shape.has(Part::BrokenDisks) && !self.is_settling() {
            self.disk.fail_soon(&mut self.random, 2);
        }
        let outcome = match upkeep {
            Upkeep::Checkpoint => self.checkpoint_step(),
            Upkeep::Sync => {
                self.pace.sync_is_planned = false;
                self.note("the journal is synced", &[]);
                self.disk.sync()
            }
            Upkeep::CollectTombstones => Ok(()),
        };
        self.disk.fail_no_more();
        if let Err(CommitError::Broken(_)) = outcome {
            coverage::reach(Situation::DiskFailsInBackground);
            self.note("the disk fails in the background", &[]);
            let delay_us = self.hop_us();
            self.inside(delay_us, Inside::Exit);
        }
        if self.random.percent(5) { self.check_disk() } else { Ok(()) }
    }

    fn checkpoint_step(&mut self) -> Result<(), CommitError> {
        let outcome = self.disk.checkpoint_step(self.pace.rows_max);
        match &outcome {
            Ok(CheckpointStep::Partial | CheckpointStep::Finished) => {
                self.note(
                    "a step of a checkpoint: {?more is to come|the table is in the tree}",
                    &[u64::from(outcome == Ok(CheckpointStep::Finished))],
                );
                self.plan_checkpoint_step();
            }
            // The next commit schedules another attempt.
            Ok(CheckpointStep::Idle) | Err(_) => self.pace.checkpoint_is_planned = false,
        }
        outcome.map(|_| ())
    }
}
