//! Committing a group: its final rows, one record, one sync, then the table.

use super::pace::write_delay;
use super::{Durability, JournalledStore, WriteState, marks};
use crate::clock::monotonic_now;
use crate::limits::{CHECKPOINT_JOURNAL_PARTS, FREE_SPACE_PROBE_BYTES};
use crate::mutation::{Mutation, is_on};
use crate::store::group::Group;
use crate::store::journal::JournalFile;
use crate::store::journal::record::{self, HEAD_BYTES, RecordBuilder};
use crate::store::memtable::Memtable;
use crate::store::tree::{SpaceNeed, Tree};
use crate::store::write_set::WriteSet;
use crate::store::{CommitError, FailureCause, Write};
use std::io;
use std::sync::{Arc, MutexGuard, PoisonError};

impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    pub(super) fn commit_group(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError> {
        let _committing = self.committing.lock().unwrap_or_else(PoisonError::into_inner);
        let (group, began) = (Group::of(writes)?, monotonic_now());
        // Only commits change rows, so what is read here stays valid while `committing` is held.
        let snapshot = self.snapshot()?;
        let rows = WriteSet::of(&group, &snapshot)?;
        drop(snapshot);
        if group.grows {
            self.reserve_space(
                rows.iter().map(|row| SpaceNeed::of(&row)).fold(SpaceNeed::default(), SpaceNeed::and),
            )?;
        }
        let rows_bytes = rows.iter().map(|row| record::row_bytes(&row)).sum();
        if record::padded_bytes(rows_bytes) as u64 > self.writer().journal.capacity() / 2 {
            self.commit_to_tree(&rows)?;
            self.digests.committed(&group, rows.listings());
            return Ok(());
        }
        let mut record = RecordBuilder::with_capacity(rows_bytes);
        rows.iter().for_each(|row| record.push(&row));
        let mut writer = self.wait_for_space(rows_bytes)?;
        let record = self.append(&mut writer, record, rows_bytes)?;
        if writer.active.is_empty() {
            writer.active_since = Some(monotonic_now());
        }
        writer.active.insert(&record);
        self.tables.store(Arc::new(self.tables.load().with_active(writer.active.clone())));
        self.digests.committed(&group, rows.listings());
        writer.commits.groups += 1;
        writer.commits.rows += rows.iter().count() as u64;
        writer.commits.took += began.elapsed();
        if writer.is_checkpoint_due() {
            self.to_checkpointer.notify_one();
        }
        Ok(())
    }

    /// Appends and syncs the record. Freezing takes the same lock, so a frozen memtable never holds part of a record.
    fn append(
        &self,
        writer: &mut WriteState<F>,
        record: RecordBuilder,
        rows_bytes: usize,
    ) -> Result<Arc<[u8]>, CommitError> {
        let (mut bytes, stamp) = match writer.journal.append(record) {
            Ok(Some(appended)) => appended,
            Ok(None) => return Err(writer.breaks(FailureCause::JournalSpace)),
            // A copy-on-write file system may need free space even to overwrite blocks.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Err(CommitError::DiskFull),
            Err(error) => return Err(writer.breaks(FailureCause::Journal(error))),
        };
        if self.durability == Durability::Commit {
            if is_on(Mutation::AcknowledgedBeforeTheSync) {
                writer.journal.synced(stamp.sequence);
            } else if let Err(error) = writer.journal.file().sync() {
                return Err(writer.breaks(FailureCause::Journal(error)));
            }
            writer.journal.synced(stamp.sequence);
        }
        bytes.truncate(HEAD_BYTES + rows_bytes);
        Ok(bytes.into())
    }

    /// Whether an ordinary write finds room.
    pub(super) fn look_for_ordinary_room(&self) -> Result<(), CommitError> {
        // A reservation allocates disk blocks, so it is skipped while space is plentiful.
        if self.writer().stalled.is_none() && !self.tree.is_low_on_space() {
            return Ok(());
        }
        let _committing = self.committing.lock().unwrap_or_else(PoisonError::into_inner);
        self.reserve_space(SpaceNeed { shared_bytes: 0, own_bytes: FREE_SPACE_PROBE_BYTES })
    }

    /// Reserves space in the tree for `need` and for all acknowledged rows that the tree still lacks.
    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        if let Some(cause) = &self.writer().stalled {
            return Err(cause.clone());
        }
        match self.tree.reserve_space(self.pending_need().and(need)) {
            // Pending rows are counted at their worst case, so a checkpoint may free up space.
            Err(CommitError::MapFull | CommitError::DiskFull) if !self.tables.load().are_empty() => {
                self.checkpoint()?;
                self.tree.reserve_space(self.pending_need().and(need))
            }
            outcome => outcome,
        }
    }

    fn pending_need(&self) -> SpaceNeed {
        self.tables.load().layers().map(Memtable::need).fold(SpaceNeed::default(), SpaceNeed::and)
    }

    /// Waits until a record fits into the journal. Adds a delay as back pressure when the journal is filling up.
    fn wait_for_space(&self, rows_bytes: usize) -> Result<MutexGuard<'_, WriteState<F>>, CommitError> {
        let mut writer = self.writer();
        let delay = write_delay(writer.journal.used_bytes(), writer.journal.capacity());
        if writer.has_checkpointer && !delay.is_zero() {
            (writer, _) = self.to_writer.wait_timeout(writer, delay).unwrap_or_else(PoisonError::into_inner);
        }
        loop {
            if let Some(broken) = &writer.broken {
                return Err(broken.clone());
            }
            if writer.journal.has_space_for(rows_bytes) {
                return Ok(writer);
            }
            if let Some(cause) = &writer.stalled {
                return Err(cause.clone());
            }
            if writer.has_checkpointer {
                writer.is_urgent = true;
                self.to_checkpointer.notify_one();
                writer = self.to_writer.wait(writer).unwrap_or_else(PoisonError::into_inner);
            } else {
                drop(writer);
                self.checkpoint()?;
                writer = self.writer();
            }
        }
    }

    /// Commits a group that is too large for the journal: checkpoints everything before it, then writes its rows and
    /// its sequence to the tree in one transaction.
    fn commit_to_tree(&self, rows: &WriteSet<'_>) -> Result<(), CommitError> {
        let mut running = self.checkpoint.lock().unwrap_or_else(PoisonError::into_inner);
        self.checkpoint_all(&mut running)?;
        let mut writer = self.writer();
        if let Some(broken) = &writer.broken {
            return Err(broken.clone());
        }
        let stamp = writer.journal.next();
        let (applied, sums) = (marks::encode_applied(stamp, stamp.sequence), self.sums_after(rows.iter())?);
        let before = self.sums().clone();
        let outcome = marks::apply(&self.tree, rows.iter(), &applied, before.as_ref(), sums.as_ref());
        outcome.inspect_err(|error| writer.note(error))?;
        *self.sums() = sums;
        writer.journal.skip();
        writer.applied = stamp;
        Ok(())
    }
}

impl<F: JournalFile> WriteState<F> {
    /// Whether a checkpoint should start before the interval has passed.
    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.is_urgent || self.journal.used_bytes() >= self.journal.capacity() / CHECKPOINT_JOURNAL_PARTS
    }

    /// Marks the store as broken, and returns the error.
    pub(super) fn breaks(&mut self, cause: FailureCause) -> CommitError {
        let broken = CommitError::from(cause);
        self.broken = Some(broken.clone());
        broken
    }

    /// Marks the store as broken if the tree's error is fatal.
    pub(super) fn note(&mut self, error: &CommitError) {
        if matches!(error, CommitError::Broken(_)) {
            self.broken = Some(error.clone());
        }
    }
}
