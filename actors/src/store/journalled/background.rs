//! What goes on beside the writers: checkpoints, and the syncs of a relaxed journal. Each runs on a thread that its
//! caller gives it, until [`JournalledStore::stop_background`].

use super::checkpoint::CheckpointStep;
use super::pace::{StepRows, rest};
use super::{Durability, JournalledStore};
use crate::clock::monotonic_now;
use crate::limits::{CHECKPOINT_INTERVAL_MS, FULL_PROBE_INTERVAL_MS, RELAXED_SYNC_INTERVAL_MS};
use crate::store::CommitError;
use crate::store::journal::JournalFile;
use crate::store::tree::Tree;
use std::sync::PoisonError;
use std::time::Duration;

/// The result of a background thread's wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wakeup {
    Work,
    Stop,
}

impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// Runs checkpoints until [`JournalledStore::stop_background`], paced so that the journal keeps most of the disk's
    /// bandwidth. Needs a thread of its own.
    ///
    /// # Errors
    /// [`CommitError::Broken`]: the tree failed, and the store accepts no more writes.
    pub fn run_checkpoints(&self) -> Result<(), CommitError> {
        let mut rows = StepRows::default();
        self.writer().has_checkpointer = true;
        let outcome = loop {
            if self.wait_until_due() == Wakeup::Stop {
                break Ok(());
            }
            if let Err(broken) = self.checkpoint_paced(&mut rows) {
                break Err(broken);
            }
        };
        self.writer().has_checkpointer = false;
        self.to_writer.notify_all();
        outcome
    }

    /// Syncs a relaxed journal every [`RELAXED_SYNC_INTERVAL_MS`] until [`JournalledStore::stop_background`]. Returns
    /// at once with [`Durability::Commit`].
    ///
    /// # Errors
    /// [`CommitError::Broken`]: the journal failed, and the store accepts no more writes.
    pub fn run_syncs(&self) -> Result<(), CommitError> {
        if self.durability == Durability::Commit {
            return Ok(());
        }
        while self.sleep(Duration::from_millis(RELAXED_SYNC_INTERVAL_MS)) == Wakeup::Work {
            if !self.writer().journal.is_synced() {
                self.sync_journal()?;
            }
        }
        Ok(())
    }

    /// Stops the checkpoint and sync loops. Pending rows stay in the memtables and the journal.
    pub fn stop_background(&self) {
        self.writer().is_stopping = true;
        self.to_checkpointer.notify_all();
        self.to_background.notify_all();
    }

    /// Waits until the journal fills up or the oldest active row is [`CHECKPOINT_INTERVAL_MS`] old.
    fn wait_until_due(&self) -> Wakeup {
        let interval = Duration::from_millis(CHECKPOINT_INTERVAL_MS);
        let mut writer = self.writer();
        loop {
            let age = writer.active_since.map(|since| monotonic_now().saturating_duration_since(since));
            if writer.is_stopping {
                return Wakeup::Stop;
            }
            if writer.is_checkpoint_due() || age.is_some_and(|age| age >= interval) {
                return Wakeup::Work;
            }
            let left = age.map_or(interval, |age| interval.saturating_sub(age));
            (writer, _) =
                self.to_checkpointer.wait_timeout(writer, left).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// One checkpoint, with pauses.
    fn checkpoint_paced(&self, rows: &mut StepRows) -> Result<(), CommitError> {
        let began = monotonic_now();
        loop {
            let step_began = monotonic_now();
            let step = self.checkpoint_step(rows.get());
            let took = monotonic_now().saturating_duration_since(step_began);
            let pause = match step {
                Ok(CheckpointStep::Idle) => {
                    self.writer().is_urgent = false;
                    return Ok(());
                }
                Ok(CheckpointStep::Finished) => {
                    let took = monotonic_now().saturating_duration_since(began);
                    self.writer().last_checkpoint = took;
                    return Ok(());
                }
                Ok(CheckpointStep::Partial) => {
                    *rows = rows.after(took);
                    let writer = self.writer();
                    rest(took, writer.journal.used_bytes(), writer.journal.capacity())
                }
                Err(cause @ (CommitError::MapFull | CommitError::DiskFull)) => match rows.after_no_space() {
                    Some(fewer) => {
                        *rows = fewer;
                        Duration::ZERO
                    }
                    None => {
                        self.stall(cause);
                        Duration::from_millis(FULL_PROBE_INTERVAL_MS)
                    }
                },
                Err(broken @ CommitError::Broken(_)) => {
                    self.to_writer.notify_all();
                    return Err(broken);
                }
            };
            if self.sleep(pause) == Wakeup::Stop {
                return Ok(());
            }
        }
    }

    /// Records that the tree is full. Writers that wait for journal space get this error.
    fn stall(&self, cause: CommitError) {
        log::warn!("the store's tree cannot take what the journal holds: {cause}");
        self.writer().stalled = Some(cause);
        self.to_writer.notify_all();
    }

    fn sleep(&self, pause: Duration) -> Wakeup {
        let writer = self.writer();
        let is_asleep = |writer: &mut super::WriteState<F>| !writer.is_stopping;
        let woken = self.to_background.wait_timeout_while(writer, pause, is_asleep);
        let (writer, _) = woken.unwrap_or_else(PoisonError::into_inner);
        if writer.is_stopping { Wakeup::Stop } else { Wakeup::Work }
    }
}
