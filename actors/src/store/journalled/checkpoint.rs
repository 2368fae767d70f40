//! Bringing a table into the tree.
//!
//! A checkpoint writes the rows of a frozen table in the order of their keys, a bounded number in each transaction, so
//! that many rows share the pages that are written, and no transaction keeps the disk busy for long. The tree's mark
//! moves in the last one. A crash in between leaves some rows of later records in the tree: the next recovery finds
//! all of these records in the journal, and applies them again.

use super::pace::StepRows;
use super::{Durability, JournalledStore, marks};
use crate::limits::CHECKPOINT_STEP_BYTES_MAX;
use crate::mutation::{Mutation, is_on};
use crate::store::journal::record::row_bytes;
use crate::store::journal::{JournalFile, RecordStamp};
use crate::store::memtable::{Memtable, ordered_key};
use crate::store::rows::RowChange;
use crate::store::tree::Tree;
use crate::store::{CommitError, FailureCause};
use std::sync::{Arc, PoisonError};

/// A checkpoint in progress.
#[derive(Debug)]
pub(super) struct Checkpoint {
    table: Arc<Memtable>,
    /// The last record whose rows are in the memtable.
    last: RecordStamp,
    /// The end of that record in the journal.
    head: u64,
    /// The last row written to the tree, as keyspace and key.
    done: Option<Vec<u8>>,
    /// Whether the memtable's records are durable.
    is_synced: bool,
}

/// The result of one transaction of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointStep {
    /// The tree already holds everything.
    Idle,
    /// More rows of the frozen memtable remain.
    Partial,
    /// The frozen memtable is in the tree, and its space in the journal is free.
    Finished,
}

impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// Writes all rows of the memtables to the tree.
    ///
    /// # Errors
    /// [`CommitError`]: the tree accepts no more rows. The remaining ones are still in the journal.
    pub fn checkpoint(&self) -> Result<(), CommitError> {
        let mut running = self.checkpoint.lock().unwrap_or_else(PoisonError::into_inner);
        self.checkpoint_all(&mut running)
    }

    /// Runs one checkpoint transaction of up to `rows_max` rows. Freezes the active memtable if no checkpoint is in
    /// progress.
    ///
    /// # Errors
    /// [`CommitError`]: the transaction was not applied and can be retried.
    pub fn checkpoint_step(&self, rows_max: usize) -> Result<CheckpointStep, CommitError> {
        let mut running = self.checkpoint.lock().unwrap_or_else(PoisonError::into_inner);
        self.step(&mut running, rows_max)
    }

    pub(super) fn checkpoint_all(&self, running: &mut Option<Checkpoint>) -> Result<(), CommitError> {
        let mut rows = StepRows::most();
        loop {
            match self.step(running, rows.get()) {
                Ok(CheckpointStep::Idle) => return Ok(()),
                Ok(CheckpointStep::Partial | CheckpointStep::Finished) => {}
                Err(error @ (CommitError::MapFull | CommitError::DiskFull)) => {
                    rows = rows.after_no_space().ok_or(error)?;
                }
                Err(error @ CommitError::Broken(_)) => return Err(error),
            }
        }
    }

    fn step(&self, running: &mut Option<Checkpoint>, rows_max: usize) -> Result<CheckpointStep, CommitError> {
        // It is unknown whether the failed transaction was applied, so further checksums could be wrong.
        if let Some(broken) = &self.writer().broken {
            return Err(broken.clone());
        }
        let checkpoint = match running {
            Some(checkpoint) => checkpoint,
            None => match self.freeze() {
                Some(checkpoint) => running.insert(checkpoint),
                None => return Ok(CheckpointStep::Idle),
            },
        };
        self.sync_before(checkpoint)?;
        if is_on(Mutation::JournalReusedBeforeTheCheckpoint) {
            self.writer().journal.release(checkpoint.head);
        }
        let (rows, is_last) = next_rows(&checkpoint.table, checkpoint.done.as_deref(), rows_max);
        let applied = if is_last { checkpoint.last } else { self.writer().applied };
        let mark = marks::encode_applied(applied, checkpoint.last.sequence);
        let sums = self.sums_after(rows.iter().copied())?;
        let before = self.sums().clone();
        let outcome = marks::apply(&self.tree, rows.iter().copied(), &mark, before.as_ref(), sums.as_ref());
        let mut writer = self.writer();
        if let Err(error) = outcome {
            writer.note(&error);
            return Err(error);
        }
        writer.stalled = None;
        *self.sums() = sums;
        if !is_last {
            checkpoint.done = rows.last().map(|row| ordered_key(row.keyspace, row.key));
            return Ok(CheckpointStep::Partial);
        }
        // The tree holds everything durably, so readers do not need the memtable and recovery does not need the
        // records.
        writer.applied = checkpoint.last;
        self.tables.store(Arc::new(self.tables.load().without_frozen()));
        writer.journal.release(checkpoint.head);
        writer.is_urgent = false;
        self.to_writer.notify_all();
        // Dropping a large memtable is slow, so the lock is released first.
        drop(writer);
        *running = None;
        self.release_space();
        Ok(CheckpointStep::Finished)
    }

    /// Releases the tree's reserved space if no row waits for it.
    fn release_space(&self) {
        // A running commit has reserved space for rows that are not in a memtable yet.
        let Ok(_nobody_commits) = self.committing.try_lock() else { return };
        if self.tables.load().are_empty() {
            self.tree.release_space();
        }
    }

    /// Freezes the active memtable, unless it is empty.
    fn freeze(&self) -> Option<Checkpoint> {
        let mut writer = self.writer();
        if writer.active.is_empty() {
            return None;
        }
        let table = Arc::new(std::mem::take(&mut writer.active));
        writer.active_since = None;
        self.tables.store(Arc::new(self.tables.load().with_frozen(Arc::clone(&table))));
        let (last, head) = (writer.journal.last(), writer.journal.head());
        Some(Checkpoint { table, last, head, done: None, is_synced: self.durability == Durability::Commit })
    }

    /// Syncs the memtable's records before any row reaches the tree. Otherwise a crash could leave part of a group.
    fn sync_before(&self, checkpoint: &mut Checkpoint) -> Result<(), CommitError> {
        if !checkpoint.is_synced {
            self.sync_journal()?;
            checkpoint.is_synced = true;
        }
        Ok(())
    }

    /// Makes everything that was appended so far durable.
    ///
    /// # Errors
    /// [`CommitError::Broken`]: the store accepts no more writes.
    pub fn sync_journal(&self) -> Result<(), CommitError> {
        let writer = self.writer();
        let (file, sequence) = (Arc::clone(writer.journal.file()), writer.journal.last().sequence);
        drop(writer);
        let outcome = file.sync();
        let mut writer = self.writer();
        match outcome {
            Ok(()) => {
                writer.journal.synced(sequence);
                Ok(())
            }
            Err(error) => Err(writer.breaks(FailureCause::Journal(error))),
        }
    }
}

/// The memtable's next rows after `done`, and whether they are the last.
fn next_rows<'t>(table: &'t Memtable, done: Option<&[u8]>, rows_max: usize) -> (Vec<RowChange<'t>>, bool) {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for row in table.after(done) {
        bytes += row_bytes(&row);
        if !rows.is_empty() && (rows.len() >= rows_max || bytes > CHECKPOINT_STEP_BYTES_MAX) {
            return (rows, false);
        }
        rows.push(row);
    }
    (rows, true)
}
