//! The journalled store: commits, checkpoints, and the background loops that pace them.

use super::snapshot::{JournalledSnapshot, Memtables};
use super::{Commits, Durability, JournalStats, marks};
use crate::group::CommitGroup;
use crate::journal::log::Journal;
use crate::journal::record::{self, HEAD_BYTES, RecordBuilder, row_bytes};
use crate::journal::{JournalError, JournalFile, JournalHeader, Lsn};
use crate::keys::summary::{CHANGE_KEY, encode_change};
use crate::keys::{environment, items};
use crate::memtable::{Memtable, ordered_key};
use crate::rows::{Keyspace, OwnedRow, RowChange};
use crate::segments::{SegmentDigests, SummaryChange};
use crate::timelines::Timelines;
use crate::tree::{SpaceNeed, Tree};
use crate::write_set::WriteSet;
use crate::{CommitError, Epoch, FailureCause, Store, StoreError, StoreSnapshot, Write, summary};
use arc_swap::ArcSwap;
use bytes::Bytes;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use troupe_base::clock::monotonic_now;
use troupe_base::format::FormatVersion;
use troupe_base::limits::{
    BACK_PRESSURE_MS_MAX, CHECKPOINT_INTERVAL_MS, CHECKPOINT_ITEM_REMOVALS,
    CHECKPOINT_JOURNAL_PARTS, CHECKPOINT_SMALL_BYTES, CHECKPOINT_SMALL_INTERVAL_MS,
    CHECKPOINT_STEP_BYTES_MAX, CHECKPOINT_STEP_MS, CHECKPOINT_STEP_PARTITIONS_MAX,
    CHECKPOINT_STEP_ROWS, DELETED_RUN_ROWS_MIN, FREE_SPACE_PROBE_BYTES, FULL_PROBE_INTERVAL_MS,
    RELAXED_SYNC_INTERVAL_MS, REST_MS_MAX, SUMMARY_STEP_ROWS,
};
use troupe_base::lock;

/// How long a strict store must have been without a commit before it syncs the confirmation of its
/// last record. Syncing sooner would add a flush to each write of a client that pauses briefly.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// A journal and memtables in front of a tree.
#[derive(Debug)]
pub struct JournalledStore<T, F> {
    tree: T,
    durability: Durability,
    deleted_run_rows_min: usize,
    /// The memtables as published to readers.
    tables: ArcSwap<Memtables>,
    digests: SegmentDigests,
    timelines: Timelines,
    free_bytes: AtomicU64,
    idempotency_bytes: AtomicU64,
    /// Held while the journal is written and synced.
    writer: Mutex<WriteState<F>>,
    /// A copy of the statistics in `writer`, for callers that must not wait for the disk, as
    /// locking `writer` might.
    progress: Mutex<WriteProgress>,
    /// Serializes the calls of [`JournalledStore::sync_journal`], because the kernel reports a
    /// failure to only one of two concurrent syncs.
    syncing: Mutex<()>,
    /// The store's format version. The lock is held during a commit, so that groups become durable
    /// in order.
    committing: Mutex<FormatVersion>,
    /// The checkpoint in progress, if any. To avoid deadlocks, take this lock before `writer`,
    /// never after.
    checkpoint: Mutex<Option<Checkpoint>>,
    /// Wakes the checkpoint thread.
    to_checkpointer: Condvar,
    /// Wakes a writer that waits for journal space.
    to_writer: Condvar,
    /// Wakes sleeping background threads when they must stop.
    to_background: Condvar,
}

/// The state shared by commits and checkpoints.
#[derive(Debug)]
struct WriteState<F> {
    journal: Journal<F>,
    active: Memtable,
    /// The last journal record up to which all records are fully checkpointed into the tree.
    applied: Lsn,
    /// When the oldest row of the active memtable was inserted.
    active_since: Option<Instant>,
    /// Whether a commit is waiting for journal space, so that a checkpoint must start immediately.
    is_urgent: bool,
    /// Whether a background thread is running checkpoints. If not, a commit that needs journal
    /// space runs the checkpoint itself.
    has_checkpointer: bool,
    /// The error that blocks checkpoints while the tree is full. The next successful checkpoint
    /// step clears it.
    stalled: Option<CommitError>,
    /// The fatal error after which the store rejects all commits and checkpoints, if any.
    broken: Option<CommitError>,
    last_checkpoint: Duration,
    /// Totals over the commits since the store was opened.
    commits: Commits,
    /// Whether background threads must return.
    is_stopping: bool,
}

/// A copy of the positions and statistics in [`WriteState`], which can be read without waiting for
/// a commit.
#[derive(Clone, Copy, Debug)]
struct WriteProgress {
    environment: u64,
    last: Lsn,
    last_durable: Lsn,
    applied: Lsn,
    journal_bytes: u64,
    journal_bytes_max: u64,
    active_since: Option<Instant>,
    last_checkpoint: Duration,
    commits: Commits,
}

#[derive(Debug)]
struct Checkpoint {
    table: Arc<Memtable>,
    /// The last journal record whose rows are in the frozen memtable.
    last: Lsn,
    /// The journal position after the frozen memtable's last record. The checkpoint releases the
    /// journal up to this position when it finishes.
    head: u64,
    /// The keyspace and key of the last row that this checkpoint has written to the tree. The next
    /// step resumes after this row.
    done: Option<Vec<u8>>,
    /// The summary rows (segment sums and bucket totals) that remain to be written after the
    /// memtable's rows. `None` until the first step encodes them.
    summary: Option<Vec<OwnedRow>>,
    /// Whether the journal records of the frozen memtable are synced.
    is_synced: bool,
}

/// The result of one step of a checkpoint, which is one transaction in the tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointStep {
    /// There was nothing to checkpoint, because all committed rows are already in the tree.
    Idle,
    /// The step wrote some rows, and more rows of the checkpoint remain.
    Partial,
    /// The frozen memtable is in the tree, and its space in the journal is free.
    Finished,
}

/// The result of a background thread's wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wakeup {
    Work,
    Stop,
}

impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// Opens a store from `tree` and the journal in `file`, whose header is `header`. Replays the
    /// records that are not yet checkpointed into the active memtable. A tree that has never had a
    /// journal is linked to this journal.
    ///
    /// # Errors
    /// [`JournalError`]. The stored items are unchanged.
    pub fn recover(
        tree: T,
        file: F,
        header: JournalHeader,
        durability: Durability,
    ) -> Result<JournalledStore<T, F>, JournalError> {
        let format = environment::read_format(&tree.view()?)?;
        let known = marks::read(&tree.view()?, header)?;
        let mut active = Memtable::default();
        let journal = Journal::replay(file, header, known, |record, _| active.insert(&record))?;
        marks::write_opening(&tree, header, journal.last().opening)?;

        let is_empty = active.is_empty();
        let writer = WriteState {
            journal,
            active: active.clone(),
            applied: known.applied,
            active_since: (!is_empty).then(monotonic_now),
            is_urgent: false,
            has_checkpointer: false,
            stalled: None,
            broken: None,
            last_checkpoint: Duration::ZERO,
            commits: Commits::default(),
            is_stopping: false,
        };
        let store = JournalledStore {
            free_bytes: tree.free_bytes().into(),
            idempotency_bytes: tree.idempotency_bytes().into(),
            tree,
            durability,
            deleted_run_rows_min: DELETED_RUN_ROWS_MIN,
            tables: ArcSwap::from_pointee(Memtables {
                active,
                frozen: None,
                generation: 0,
            }),
            digests: SegmentDigests::default(),
            timelines: Timelines::default(),
            progress: Mutex::new(writer.progress()),
            writer: Mutex::new(writer),
            syncing: Mutex::new(()),
            committing: Mutex::new(format),
            checkpoint: Mutex::new(None),
            to_checkpointer: Condvar::new(),
            to_writer: Condvar::new(),
            to_background: Condvar::new(),
        };

        store.load_summary()?;
        store.timelines.load(&store.snapshot()?)?;
        Ok(store)
    }

    /// Overrides [`DELETED_RUN_ROWS_MIN`], so that tests with few items have deleted runs.
    /// `rows_min` must be at least 1, and must be the same each time a store is opened.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn with_deleted_run_rows_min(self, rows_min: usize) -> JournalledStore<T, F> {
        JournalledStore {
            deleted_run_rows_min: rows_min,
            ..self
        }
    }

    /// The tree behind the journal.
    pub fn tree(&self) -> &T {
        &self.tree
    }

    /// Returns the random number that identifies this store and its journal.
    pub fn environment_number(&self) -> u64 {
        self.progress().environment
    }

    /// Returns the log sequence number of the newest commit that may have been acknowledged.
    ///
    /// With strict durability, a commit whose sync failed is excluded. If a peer learned of such a
    /// commit, it would conclude after this node's next start that the node had lost data.
    pub fn last_commit(&self) -> Lsn {
        match self.durability {
            Durability::Strict => self.progress().last_durable,
            Durability::Relaxed => self.progress().last,
        }
    }

    /// Returns whether every commit is synced to disk. Never waits for the disk.
    pub fn is_synced(&self) -> bool {
        let progress = self.progress();
        progress.last == progress.last_durable
    }

    /// Takes a consistent snapshot, like [`Store::snapshot`], but returns the concrete type instead
    /// of a box.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub fn snapshot(&self) -> Result<JournalledSnapshot<T::View<'_>>, StoreError> {
        let snapshot =
            JournalledSnapshot::take(&self.tables, &self.tree, self.deleted_run_rows_min)?;
        self.timelines.cover(&snapshot)?;
        Ok(snapshot)
    }

    /// Returns statistics about the journal, the memtables and the checkpoint lag. Never waits for
    /// the disk.
    pub fn journal_stats(&self) -> JournalStats {
        let progress = self.progress();
        let tables = self.tables.load();
        let age = |since| monotonic_now().saturating_duration_since(since);
        JournalStats {
            journal_bytes: progress.journal_bytes,
            journal_bytes_max: progress.journal_bytes_max,
            memtable_bytes: tables.bytes(),
            last_checkpoint: progress.last_checkpoint,
            lag_groups: progress.last.sequence - progress.applied.sequence,
            lag: progress.active_since.map_or(Duration::ZERO, age),
            commits: progress.commits,
            is_checkpointing: tables.frozen.is_some(),
        }
    }

    fn progress(&self) -> WriteProgress {
        *lock(&self.progress)
    }

    /// Copies the writer's positions and statistics to `progress`. Call this after changing any
    /// value that [`WriteProgress`] contains, before releasing the `writer` lock.
    fn publish(&self, writer: &WriteState<F>) {
        *lock(&self.progress) = writer.progress();
    }

    fn writer(&self) -> MutexGuard<'_, WriteState<F>> {
        // Lock poisoning can be ignored, because a panic in a commit or a checkpoint terminates the
        // process.
        lock(&self.writer)
    }
}

impl<T: Tree, F: JournalFile> Store for JournalledStore<T, F> {
    fn snapshot(&self) -> Result<StoreSnapshot<'_>, StoreError> {
        Ok(Box::new(JournalledStore::snapshot(self)?))
    }

    fn probe<'s>(&'s self, has_missed: &'s AtomicBool) -> Option<StoreSnapshot<'s>> {
        let tree = self.tree.probe(has_missed)?;
        Some(Box::new(JournalledSnapshot::probe(
            self.tables.load_full(),
            tree,
            self.deleted_run_rows_min,
        )))
    }

    fn has_disk(&self) -> bool {
        self.tree.has_disk()
    }

    fn commit(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError> {
        self.commit_group(writes)
    }

    fn check_free_space(&self) -> Result<(), CommitError> {
        self.free_bytes
            .store(self.tree.free_bytes(), Ordering::Relaxed);
        self.idempotency_bytes
            .store(self.tree.idempotency_bytes(), Ordering::Relaxed);
        // A reservation allocates disk blocks, so it is skipped while space is plentiful.
        if self.writer().stalled.is_none() && !self.tree.is_low_on_space() {
            return Ok(());
        }
        let _committing = lock(&self.committing);
        self.reserve_space(SpaceNeed {
            shared_bytes: 0,
            own_bytes: FREE_SPACE_PROBE_BYTES,
        })
    }

    fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    fn idempotency_bytes(&self) -> u64 {
        self.idempotency_bytes.load(Ordering::Relaxed)
    }

    fn digests(&self) -> &SegmentDigests {
        &self.digests
    }

    fn timelines(&self) -> &Timelines {
        &self.timelines
    }

    fn epoch(&self) -> Epoch {
        self.tree.epoch()
    }

    fn end_epoch(&self) {
        self.tree.end_epoch();
    }
}

/// Commits.
impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    fn commit_group(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError> {
        let mut format = lock(&self.committing);
        let group = CommitGroup::of(writes)?;
        let began = monotonic_now();

        if let Some(raised) = group.format.filter(|raised| *raised > *format) {
            self.raise_format(raised)?;
            *format = raised;
        }

        // Only commits change rows, so what is read here stays valid while `committing` is held.
        let snapshot = self.snapshot()?;
        let mut rows = WriteSet::of(&group, &snapshot, &self.digests)?;
        drop(snapshot);

        let change = self.timelines.next_change(&group);
        rows.push_history(&group, change);

        let summary = (!rows.summary().is_empty()).then(|| encode_change(rows.summary()));
        let summary = summary.as_deref().map(|value| RowChange {
            keyspace: Keyspace::Environment,
            key: CHANGE_KEY,
            value: Some(value),
        });
        let journalled = || summary.into_iter().chain(rows.iter());

        if group.grows {
            self.reserve_space(
                journalled()
                    .map(|row| SpaceNeed::of(&row))
                    .fold(SpaceNeed::default(), SpaceNeed::and),
            )?;
        }
        let rows_bytes = journalled().map(|row| row_bytes(&row)).sum();
        if record::padded_bytes(rows_bytes) as u64 > self.writer().journal.capacity() / 2 {
            let commit = || self.commit_to_tree(&rows);
            return self.timelines.commit_in_one_step(change, commit);
        }

        let (mut writer, record) = loop {
            let mut record = RecordBuilder::with_capacity(rows_bytes);
            journalled().for_each(|row| record.push(&row));
            let mut writer = self.wait_for_space(rows_bytes)?;
            match self.append(&mut writer, record, rows_bytes) {
                Err(CommitError::DiskFull) if !group.grows && self.tree.release_reserve() => {}
                appended => break (writer, appended?),
            }
        };
        // Record the change before any snapshot can see its rows, so that a history stamp covers
        // everything that was read before the stamp was taken.
        if let Some(change) = change {
            self.timelines.committed(change);
        }

        if writer.active.is_empty() {
            writer.active_since = Some(monotonic_now());
        }
        writer.active.insert(&record);
        self.digests.commit(rows.summary(), || {
            self.tables.store(Arc::new(
                self.tables.load().with_active(writer.active.clone()),
            ));
            Ok::<(), CommitError>(())
        })?;

        writer.commits.groups += 1;
        writer.commits.rows += rows.iter().count() as u64;
        writer.commits.took += began.elapsed();
        self.publish(&writer);
        if writer.is_checkpoint_due() {
            self.to_checkpointer.notify_one();
        }
        drop(writer);

        // A backup survives a power failure, so its sequence numbers are synced even with relaxed
        // durability.
        let has_sequence_number = || {
            group
                .partitions
                .iter()
                .any(|(changed, _)| changed.bucket == crate::BACKUP_SEQUENCE_NUMBERS)
        };
        if self.durability == Durability::Relaxed && has_sequence_number() {
            self.sync_journal()
        } else {
            Ok(())
        }
    }

    /// Writes the new format version directly to the tree, bypassing the journal, so that an older
    /// build sees the version before it reads any journal record.
    fn raise_format(&self, version: FormatVersion) -> Result<(), CommitError> {
        let _no_checkpoint_runs = lock(&self.checkpoint);
        if let Some(broken) = &self.writer().broken {
            return Err(broken.clone());
        }
        marks::write_format(&self.tree, version)
            .inspect_err(|error| self.writer().record_error(error))?;
        log::info!(
            "the store has format version {version} now, and builds that do not support this \
             version cannot open it"
        );
        Ok(())
    }

    /// Appends `record` to the journal and, with strict durability, syncs it. Returns the record's
    /// bytes without padding.
    ///
    /// Freezing a memtable also takes the `writer` lock, so a frozen memtable never contains only a
    /// part of a record.
    fn append(
        &self,
        writer: &mut WriteState<F>,
        record: RecordBuilder,
        rows_bytes: usize,
    ) -> Result<Bytes, CommitError> {
        let (mut bytes, stamp) = match writer.journal.append(record) {
            Ok(Some(appended)) => appended,
            Ok(None) => return Err(writer.mark_broken(FailureCause::JournalSpace)),
            // A copy-on-write file system may need free space even to overwrite blocks.
            Err(error) if crate::platform::is_lack_of_space(&error) => {
                return Err(CommitError::DiskFull);
            }
            Err(error) => return Err(writer.mark_broken(FailureCause::Journal(error))),
        };
        if self.durability == Durability::Strict {
            if let Err(error) = writer.journal.file().sync() {
                return Err(writer.mark_broken(FailureCause::Journal(error)));
            }
            writer.journal.synced(stamp.sequence);
        }

        // The memtable keeps this buffer, so free the padding's memory.
        bytes.truncate(HEAD_BYTES + rows_bytes);
        Ok(bytes.into_boxed_slice().into())
    }

    /// Reserves space in the tree for `need` and for all committed rows that are not yet
    /// checkpointed. If the tree is full, runs a checkpoint and tries once more.
    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        if let Some(cause) = &self.writer().stalled {
            return Err(cause.clone());
        }
        match self.tree.reserve_space(self.pending_need().and(need)) {
            // The space for pending rows is a worst-case estimate, so checkpointing them may leave
            // enough room.
            Err(CommitError::MapFull | CommitError::DiskFull)
                if !self.tables.load().are_empty() =>
            {
                self.checkpoint()?;
                self.tree.reserve_space(self.pending_need().and(need))
            }
            result => result,
        }
    }

    fn pending_need(&self) -> SpaceNeed {
        self.tables
            .load()
            .layers()
            .map(Memtable::need)
            .fold(SpaceNeed::default(), SpaceNeed::and)
    }

    /// Waits until a record with `rows_bytes` bytes of rows fits into the journal, and returns the
    /// `writer` lock. Adds a delay as back pressure when the journal is more than half full.
    fn wait_for_space(
        &self,
        rows_bytes: usize,
    ) -> Result<MutexGuard<'_, WriteState<F>>, CommitError> {
        let mut writer = self.writer();
        let delay = write_delay(writer.journal.used_bytes(), writer.journal.capacity());
        if writer.has_checkpointer && !delay.is_zero() {
            (writer, _) = self
                .to_writer
                .wait_timeout(writer, delay)
                .unwrap_or_else(PoisonError::into_inner);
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
                writer = self
                    .to_writer
                    .wait(writer)
                    .unwrap_or_else(PoisonError::into_inner);
            } else {
                drop(writer);
                self.checkpoint()?;
                writer = self.writer();
            }
        }
    }

    /// Commits a group that is too large for the journal. Checkpoints all earlier commits, and then
    /// writes the group's rows and sequence number directly to the tree in one transaction.
    fn commit_to_tree(&self, rows: &WriteSet<'_>) -> Result<(), CommitError> {
        let mut running = lock(&self.checkpoint);
        self.checkpoint_all(&mut running)?;

        let mut writer = self.writer();
        if let Some(broken) = &writer.broken {
            return Err(broken.clone());
        }

        let stamp = writer.journal.next();
        let applied = marks::encode_applied(stamp, stamp.sequence);
        let summary = rows.summary().tree_rows(&self.tree.view()?)?;
        let all = rows.iter().chain(summary.iter().map(OwnedRow::change));

        let apply = || marks::apply(&self.tree, all, &applied);
        let result = self.digests.commit(rows.summary(), apply);
        result.inspect_err(|error| writer.record_error(error))?;

        writer.journal.skip();
        writer.applied = stamp;
        self.publish(&writer);
        Ok(())
    }
}

/// Checkpoints.
impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// Writes all rows of the memtables to the tree.
    ///
    /// # Errors
    /// [`CommitError`]: the tree accepts no more rows. The remaining ones are still in the journal.
    pub fn checkpoint(&self) -> Result<(), CommitError> {
        let mut running = lock(&self.checkpoint);
        self.checkpoint_all(&mut running)
    }

    /// Runs one step of a checkpoint: writes up to `rows_max` memtable rows to the tree in one
    /// transaction. Freezes the active memtable first if no checkpoint is in progress.
    ///
    /// # Errors
    /// [`CommitError`]. The step can be retried if the tree or the disk was full, but not after
    /// [`CommitError::Broken`].
    pub fn checkpoint_step(&self, rows_max: usize) -> Result<CheckpointStep, CommitError> {
        let mut running = lock(&self.checkpoint);
        self.step(&mut running, rows_max)
    }

    /// Overwrites the journal's records with zeros and syncs the file, because old records still
    /// contain deleted values. Call this after a [checkpoint](Self::checkpoint), and do not commit
    /// afterwards.
    ///
    /// # Errors
    /// The I/O error. Also fails if a record is not checkpointed yet. No data is lost.
    pub fn erase_journal(&self) -> io::Result<()> {
        self.writer().journal.erase()
    }

    /// Confirms that the journal has no record that the tree lacks. Call this after a
    /// [checkpoint](Self::checkpoint), and do not commit afterwards.
    pub(super) fn close_journal(&self) {
        self.writer().journal.close();
    }

    fn checkpoint_all(&self, running: &mut Option<Checkpoint>) -> Result<(), CommitError> {
        let mut rows = StepRows::most();
        loop {
            match self.step(running, rows.get()) {
                Ok(CheckpointStep::Idle) => return Ok(()),
                Ok(CheckpointStep::Partial | CheckpointStep::Finished) => {}
                Err(error @ (CommitError::MapFull | CommitError::DiskFull)) => {
                    rows = rows.after_no_space().ok_or(error)?;
                }
                Err(error @ (CommitError::Broken(_) | CommitError::FilesMissing)) => {
                    return Err(error);
                }
            }
        }
    }

    fn step(
        &self,
        running: &mut Option<Checkpoint>,
        rows_max: usize,
    ) -> Result<CheckpointStep, CommitError> {
        // After a fatal error it is unknown whether the failed transaction was applied, so no
        // further transaction may run.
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
        let (rows, is_table_done) =
            next_rows(&checkpoint.table, checkpoint.done.as_deref(), rows_max);

        // The rows of the summary follow those of the memtable.
        let summary = match &mut checkpoint.summary {
            Some(summary) => summary,
            none => none.insert(
                SummaryChange::of_records(checkpoint.table.summaries())?
                    .tree_rows(&self.tree.view()?)?,
            ),
        };
        let summary_rows = if is_table_done {
            summary
                .len()
                .min(rows_max.saturating_mul(SUMMARY_STEP_ROWS))
        } else {
            0
        };
        let is_last = is_table_done && summary_rows == summary.len();

        // Advance `applied` only in the last step, so that recovery after an earlier step replays
        // all records of the memtable.
        let applied = if is_last {
            checkpoint.last
        } else {
            self.writer().applied
        };
        let mark = marks::encode_applied(applied, checkpoint.last.sequence);
        let all = rows
            .iter()
            .copied()
            .chain(summary[..summary_rows].iter().map(OwnedRow::change));
        let result = marks::apply(&self.tree, all, &mark);

        let mut writer = self.writer();
        if let Err(error) = result {
            writer.record_error(&error);
            return Err(error);
        }
        writer.stalled = None;
        if !is_last {
            summary.drain(..summary_rows);
            if let Some(row) = rows.last() {
                checkpoint.done = Some(ordered_key(row.keyspace, row.key));
            }
            return Ok(CheckpointStep::Partial);
        }

        // All rows are durable in the tree, so readers no longer need the memtable and recovery no
        // longer needs the records.
        writer.applied = checkpoint.last;
        self.tables
            .store(Arc::new(self.tables.load().without_frozen()));
        writer.journal.release(checkpoint.head);
        writer.is_urgent = false;
        self.publish(&writer);
        self.to_writer.notify_all();

        // Dropping a large memtable is slow, so the lock is released first.
        drop(writer);
        *running = None;
        self.release_space();
        Ok(CheckpointStep::Finished)
    }

    /// Releases the tree's reserved space, if both memtables are empty and no commit is running.
    fn release_space(&self) {
        // A running commit has reserved space for rows that are not in a memtable yet.
        let Ok(_no_commit_runs) = self.committing.try_lock() else {
            return;
        };
        if self.tables.load().are_empty() {
            self.tree.release_space();
        }
    }

    /// Starts a checkpoint by freezing the active memtable. Returns `None` if the active memtable
    /// is empty.
    fn freeze(&self) -> Option<Checkpoint> {
        let mut writer = self.writer();
        if writer.active.is_empty() {
            return None;
        }
        let table = Arc::new(std::mem::take(&mut writer.active));
        writer.active_since = None;
        self.publish(&writer);
        self.tables
            .store(Arc::new(self.tables.load().with_frozen(Arc::clone(&table))));
        let last = writer.journal.last();
        let head = writer.journal.head();
        let is_synced = self.durability == Durability::Strict;
        Some(Checkpoint {
            table,
            last,
            head,
            done: None,
            summary: None,
            is_synced,
        })
    }

    /// Syncs the frozen memtable's journal records, unless they are already synced. This must
    /// happen before any of their rows reaches the tree, because otherwise a crash could leave only
    /// a part of a commit.
    fn sync_before(&self, checkpoint: &mut Checkpoint) -> Result<(), CommitError> {
        if !checkpoint.is_synced {
            self.sync_journal()?;
            checkpoint.is_synced = true;
        }
        Ok(())
    }

    /// Syncs the journal, which makes all records appended so far durable.
    ///
    /// # Errors
    /// [`CommitError::Broken`]: the store accepts no more writes.
    pub fn sync_journal(&self) -> Result<(), CommitError> {
        let _syncing = lock(&self.syncing);
        let writer = self.writer();
        // Never sync after a failure. A later sync would succeed without storing the pages that the
        // failed sync dropped.
        if let Some(broken) = &writer.broken {
            return Err(broken.clone());
        }
        let file = Arc::clone(writer.journal.file());
        let sequence = writer.journal.last().sequence;
        drop(writer);
        let result = file.sync();
        let mut writer = self.writer();
        match result {
            Ok(()) => {
                writer.journal.synced(sequence);
                self.publish(&writer);
                Ok(())
            }
            Err(error) => Err(writer.mark_broken(FailureCause::Journal(error))),
        }
    }
}

/// Background loops.
impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// Runs checkpoints until [`JournalledStore::stop_background`], paced so that the journal keeps
    /// most of the disk's bandwidth. Needs a thread of its own.
    ///
    /// # Errors
    /// [`CommitError::Broken`]: the tree failed, and the store accepts no more writes.
    pub fn run_checkpoints(&self) -> Result<(), CommitError> {
        let mut rows = StepRows::default();
        self.writer().has_checkpointer = true;
        let result = loop {
            if self.wait_until_due() == Wakeup::Stop {
                break Ok(());
            }
            if let Err(broken) = self.checkpoint_paced(&mut rows) {
                break Err(broken);
            }
        };
        self.writer().has_checkpointer = false;
        self.to_writer.notify_all();
        result
    }

    /// Syncs the journal's confirmation whenever the store has become idle, until
    /// [`JournalledStore::stop_background`] is called. With relaxed durability, also syncs the
    /// journal every [`RELAXED_SYNC_INTERVAL_MS`].
    ///
    /// # Errors
    /// [`CommitError::Broken`]: the journal failed, and the store accepts no more writes.
    pub fn run_syncs(&self) -> Result<(), CommitError> {
        let interval = match self.durability {
            Durability::Strict => IDLE_INTERVAL,
            Durability::Relaxed => Duration::from_millis(RELAXED_SYNC_INTERVAL_MS),
        };
        let file = Arc::clone(self.writer().journal.file());
        let mut previous = None;
        let mut confirmed = None;
        while self.sleep(interval) == Wakeup::Work {
            if self.durability == Durability::Relaxed && !self.writer().journal.is_synced() {
                self.sync_journal()?;
            }

            let last = Some(self.progress().last_durable);
            if last == previous && last != confirmed {
                file.sync_confirmation();
                confirmed = last;
            }
            previous = last;
        }
        Ok(())
    }

    /// Stops the checkpoint and sync loops. Pending rows stay in the memtables and the journal.
    pub fn stop_background(&self) {
        self.writer().is_stopping = true;
        self.to_checkpointer.notify_all();
        self.to_background.notify_all();
    }

    /// Waits until a checkpoint should start, or until the store is stopping. A checkpoint starts
    /// when `is_checkpoint_due` is true, or when the oldest row of the active memtable is older
    /// than the checkpoint interval.
    fn wait_until_due(&self) -> Wakeup {
        let interval = Duration::from_millis(CHECKPOINT_INTERVAL_MS);
        let mut writer = self.writer();
        loop {
            let is_small = writer.journal.used_bytes() < CHECKPOINT_SMALL_BYTES;
            let time_limit = if is_small {
                Duration::from_millis(CHECKPOINT_SMALL_INTERVAL_MS)
            } else {
                interval
            };
            let age = writer
                .active_since
                .map(|since| monotonic_now().saturating_duration_since(since));
            let left = age.map_or(interval, |age| time_limit.saturating_sub(age).min(interval));

            if writer.is_stopping {
                return Wakeup::Stop;
            }
            if writer.is_checkpoint_due() || left.is_zero() {
                return Wakeup::Work;
            }
            (writer, _) = self
                .to_checkpointer
                .wait_timeout(writer, left)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Runs one checkpoint in steps, and sleeps between the steps to leave disk bandwidth for
    /// commits. Adapts the step size `rows` to the duration of each step. If the tree is full,
    /// keeps retrying with smaller steps.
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
                    *rows = rows.after_last(took);
                    let mut writer = self.writer();
                    writer.last_checkpoint = monotonic_now().saturating_duration_since(began);
                    self.publish(&writer);
                    return Ok(());
                }
                Ok(CheckpointStep::Partial) => {
                    *rows = rows.after(took);
                    let writer = self.writer();
                    rest(took, writer.journal.used_bytes(), writer.journal.capacity())
                }
                Err(cause @ (CommitError::MapFull | CommitError::DiskFull)) => {
                    match rows.after_no_space() {
                        Some(fewer) => {
                            *rows = fewer;
                            Duration::ZERO
                        }
                        None => {
                            self.stall(cause);
                            Duration::from_millis(FULL_PROBE_INTERVAL_MS)
                        }
                    }
                }
                Err(broken @ (CommitError::Broken(_) | CommitError::FilesMissing)) => {
                    self.to_writer.notify_all();
                    return Err(broken);
                }
            };

            if self.sleep(pause) == Wakeup::Stop {
                return Ok(());
            }
        }
    }

    /// Records that checkpoints are blocked because the tree is full. Commits that grow the store
    /// or wait for journal space then fail with `cause`.
    fn stall(&self, cause: CommitError) {
        log::warn!(
            "the checkpoint cannot write the journal's rows to the store's data file: {cause}"
        );
        self.writer().stalled = Some(cause);
        self.to_writer.notify_all();
    }

    fn sleep(&self, pause: Duration) -> Wakeup {
        let writer = self.writer();
        let is_asleep = |writer: &mut WriteState<F>| !writer.is_stopping;
        let woken = self
            .to_background
            .wait_timeout_while(writer, pause, is_asleep);
        let (writer, _) = woken.unwrap_or_else(PoisonError::into_inner);
        if writer.is_stopping {
            Wakeup::Stop
        } else {
            Wakeup::Work
        }
    }
}

/// Loading the summary (segment digests and bucket totals).
impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// Loads the segment digests and bucket totals into memory. Any that had to be recounted are
    /// stored in the tree for the next start. A fatal error of that write marks the store as
    /// broken.
    fn load_summary(&self) -> Result<(), StoreError> {
        let replayed = SummaryChange::of_records(self.tables.load().active.summaries())?;
        let counted = summary::load(&self.digests, &self.snapshot()?, &replayed)?;
        let mut rows = counted.tree_rows(&self.tree.view()?)?;
        if !summary::is_complete(&self.tree.view()?)? {
            rows.insert(0, summary::completion_row());
        }
        // Use one transaction, because a partly stored summary could look consistent.
        if !rows.is_empty()
            && let Err(error) = self.tree.apply(&mut rows.iter().map(OwnedRow::change))
        {
            log::warn!(
                "cannot store the summary, so the next start counts the partitions again: {error}"
            );
            self.writer().record_error(&error);
        }
        Ok(())
    }
}

impl<F: JournalFile> WriteState<F> {
    fn progress(&self) -> WriteProgress {
        WriteProgress {
            environment: self.journal.environment(),
            last: self.journal.last(),
            last_durable: self.journal.last_durable(),
            applied: self.applied,
            journal_bytes: self.journal.used_bytes(),
            journal_bytes_max: self.journal.capacity(),
            active_since: self.active_since,
            last_checkpoint: self.last_checkpoint,
            commits: self.commits,
        }
    }

    /// Returns whether a checkpoint should start before the regular interval has passed: a commit
    /// is waiting for journal space, or the removed items or the journal's usage have reached their
    /// threshold.
    fn is_checkpoint_due(&self) -> bool {
        self.is_urgent
            || self.active.item_removals() >= CHECKPOINT_ITEM_REMOVALS
            || self.journal.used_bytes() >= self.journal.capacity() / CHECKPOINT_JOURNAL_PARTS
    }

    /// Marks the store as broken, and returns the error.
    fn mark_broken(&mut self, cause: FailureCause) -> CommitError {
        let broken = CommitError::from(cause);
        self.broken = Some(broken.clone());
        broken
    }

    /// Marks the store as broken if the tree's error is fatal.
    fn record_error(&mut self, error: &CommitError) {
        if matches!(error, CommitError::Broken(_)) {
            self.broken = Some(error.clone());
        }
    }
}

/// Returns the memtable's rows after the key `done` for one checkpoint step, and whether they are
/// the memtable's last rows. The step is limited by `rows_max`, `CHECKPOINT_STEP_BYTES_MAX` and
/// `CHECKPOINT_STEP_PARTITIONS_MAX`, but includes at least one row if any remain.
fn next_rows<'t>(
    table: &'t Memtable,
    done: Option<&[u8]>,
    rows_max: usize,
) -> (Vec<RowChange<'t>>, bool) {
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut partitions = 0;
    let mut last_partition = None;

    for row in table.after(done) {
        if matches!(row.keyspace, Keyspace::Items | Keyspace::Names) {
            let partition = items::hash_of(row.key);
            partitions += usize::from(partition != last_partition);
            last_partition = partition;
        }
        bytes += row_bytes(&row);

        let is_large =
            bytes > CHECKPOINT_STEP_BYTES_MAX || partitions > CHECKPOINT_STEP_PARTITIONS_MAX;
        if !rows.is_empty() && (rows.len() >= rows_max || is_large) {
            return (rows, false);
        }
        rows.push(row);
    }
    (rows, true)
}

/// Returns the back-pressure delay before a commit is appended to the journal. The delay is zero
/// until the journal is half full, and then grows quadratically to `BACK_PRESSURE_MS_MAX`, so that
/// writers slow down to the speed of checkpoints.
fn write_delay(used_bytes: u64, capacity: u64) -> Duration {
    let half = (capacity / 2).max(1);
    let beyond = (used_bytes.saturating_sub(half) as f64 / half as f64).min(1.0);
    Duration::from_secs_f64(BACK_PRESSURE_MS_MAX as f64 / 1000.0 * beyond * beyond)
}

/// Returns how long to sleep after a checkpoint step of duration `took`. The delay shrinks from
/// `took` for an empty journal to zero for a half-full journal, where back pressure on writers
/// begins. `took` is capped at [`REST_MS_MAX`], so that a disk stall is not followed by an equally
/// long sleep.
pub(super) fn rest(took: Duration, used_bytes: u64, capacity: u64) -> Duration {
    let half = (capacity / 2).max(1);
    let took = took.min(Duration::from_millis(REST_MS_MAX));
    took.mul_f64(1.0 - (used_bytes as f64 / half as f64).min(1.0))
}

/// The adaptive number of rows that the next step of a checkpoint writes in one transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct StepRows {
    rows: usize,
    /// The estimated fixed cost of a transaction, which is the time of its syncs. A step of the
    /// minimum size sets the estimate, and any faster step lowers it.
    overhead: Duration,
}

impl Default for StepRows {
    fn default() -> StepRows {
        StepRows {
            rows: *CHECKPOINT_STEP_ROWS.start(),
            overhead: Duration::ZERO,
        }
    }
}

impl StepRows {
    /// Returns the maximum step size.
    fn most() -> StepRows {
        StepRows {
            rows: *CHECKPOINT_STEP_ROWS.end(),
            ..StepRows::default()
        }
    }

    /// Returns the number of rows for the next checkpoint step.
    fn get(self) -> usize {
        self.rows
    }

    /// Returns the step size to use after a step of duration `took`: doubled if the step was fast,
    /// and halved if it was slow. The fixed cost of the syncs is subtracted first, because fewer
    /// rows would not reduce it.
    fn after(self, took: Duration) -> StepRows {
        let is_smallest = self.rows <= *CHECKPOINT_STEP_ROWS.start();
        let overhead = if is_smallest {
            took
        } else {
            self.overhead.min(took)
        };
        let writing = took - overhead;
        let meant = Duration::from_millis(CHECKPOINT_STEP_MS).max(overhead);
        let rows = if writing * 2 < meant {
            self.rows * 2
        } else if writing > meant {
            self.rows / 2
        } else {
            self.rows
        };
        StepRows {
            rows: rows.clamp(*CHECKPOINT_STEP_ROWS.start(), *CHECKPOINT_STEP_ROWS.end()),
            overhead,
        }
    }

    /// Updates the estimate of the fixed cost after a checkpoint's last step, and keeps the step
    /// size. The last step may have had few rows, so its duration is only an upper bound for the
    /// fixed cost.
    fn after_last(self, took: Duration) -> StepRows {
        StepRows {
            overhead: self.overhead.min(took),
            ..self
        }
    }

    /// Returns a quarter of the step size, for a retry after a step ran out of space. LMDB copies
    /// pages on write, so fewer rows need fewer free pages. Returns `None` if the size is already
    /// one row.
    fn after_no_space(self) -> Option<StepRows> {
        (self.rows > 1).then_some(StepRows {
            rows: (self.rows / 4).max(1),
            ..self
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SequenceNumber;
    use crate::journalled::{JournalOptions, NodeStore};
    use crate::lmdb::LmdbOptions;
    use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey};
    use troupe_causality::Item;

    #[test]
    fn many_removed_items_make_a_checkpoint_due_although_the_journal_has_space() {
        let dir = tempfile::tempdir().unwrap();
        let options = LmdbOptions {
            map_size: 64 << 20,
            fresh_epoch: Epoch(1),
        };
        let journal = JournalOptions {
            bytes_max: 2 << 20,
            durability: Durability::Relaxed,
        };
        let store = NodeStore::open(dir.path(), &options, journal).unwrap();
        let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap());
        let remove = |number: usize| {
            let sort_key = SortKey::new(&number.to_string()).unwrap();
            Write::put_item(
                partition.clone(),
                sort_key,
                SequenceNumber(1),
                &Item::empty(),
                &Item::empty(),
            )
        };
        let removals: Vec<Write> = (0..CHECKPOINT_ITEM_REMOVALS).map(remove).collect();
        store.commit(&mut removals[1..].iter()).unwrap();
        assert!(!store.writer().is_checkpoint_due());
        store.commit(&mut removals[..1].iter()).unwrap();
        assert!(store.writer().is_checkpoint_due());
        store.checkpoint().unwrap();
        assert!(!store.writer().is_checkpoint_due());
    }

    #[test]
    fn writers_are_slowed_down_smoothly_from_half_on() {
        let delays: Vec<_> = (0..=100).map(|percent| write_delay(percent, 100)).collect();
        assert!(delays[..=50].iter().all(Duration::is_zero));
        assert!(delays[50..].is_sorted_by(|a, b| a < b));
        assert_eq!(delays[100], Duration::from_millis(BACK_PRESSURE_MS_MAX));
        assert!(
            delays
                .windows(2)
                .all(|pair| pair[1] - pair[0] < Duration::from_millis(5))
        );
        assert_eq!(
            write_delay(2, 0),
            Duration::from_millis(BACK_PRESSURE_MS_MAX)
        );
    }

    #[test]
    fn a_checkpoint_pauses_less_as_the_journal_fills() {
        let took = Duration::from_millis(100);
        assert_eq!(rest(took, 0, 100), took);
        assert_eq!(rest(took, 25, 100), took / 2);
        assert_eq!(rest(took, 50, 100), Duration::ZERO);
        assert_eq!(rest(took, 100, 100), Duration::ZERO);

        let stall = Duration::from_secs(3600);
        assert_eq!(rest(stall, 0, 100), Duration::from_millis(REST_MS_MAX));
    }

    #[test]
    fn slow_flushes_make_transactions_larger_and_only_while_they_last() {
        // Two flushes, and ten rows a millisecond.
        let settled = |rows: StepRows, flush_ms: u64| {
            (0..20).fold(rows, |rows, _| {
                rows.after(Duration::from_millis(2 * flush_ms + rows.get() as u64 / 10))
            })
        };
        let fast = settled(StepRows::default(), 0);
        assert_eq!(fast.get(), 1024);
        assert_eq!(settled(StepRows::default(), 45).get(), 1024);
        assert_eq!(settled(fast, 100).get(), 2048);
        let slow = settled(fast, 250);
        assert_eq!(slow.get(), 4096);
        assert_eq!(
            settled(slow.after_last(Duration::from_millis(6)), 0).get(),
            1024
        );
    }

    #[test]
    fn transactions_converge_on_their_target_duration() {
        // A disk that writes ten rows a millisecond.
        let mut rows = StepRows::default();
        for _ in 0..20 {
            rows = rows.after(Duration::from_millis(rows.get() as u64 / 10));
        }
        let took_ms = rows.get() as u64 / 10 - rows.overhead.as_millis() as u64;
        assert!(
            (CHECKPOINT_STEP_MS / 2..=CHECKPOINT_STEP_MS).contains(&took_ms),
            "{took_ms}"
        );
        (0..20).for_each(|_| rows = rows.after(Duration::ZERO));
        assert_eq!(rows.get(), *CHECKPOINT_STEP_ROWS.end());
        while let Some(fewer) = rows.after_no_space() {
            rows = fewer;
        }
        assert_eq!(rows.get(), 1);
        assert_eq!(
            rows.after(Duration::ZERO).get(),
            *CHECKPOINT_STEP_ROWS.start()
        );
    }
}
