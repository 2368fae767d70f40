//! The implementation of [`Tree`] for an LMDB environment. Checkpoints write the journal's rows to
//! this tree.

use super::compact::{CompactionStep, Compactor, InstallStep};
use super::copy::CopyError;
use super::damage_record::{self, DamageRecord};
use super::data_file::{self, Reservation, StoreStats};
use super::databases::{FolderLock, LmdbOptions, lock_folder};
use super::destination::Destination;
use super::environment::Environment;
use super::error::{OpenError, WriteError};
use super::page::TreeId;
use super::page_cache::PageCache;
use super::reserve::{DiskReserve, map_reserve_bytes};
use super::snapshot::LmdbSnapshot;
use super::stored_files::{StoredFiles, Verification, check_stored_format};
use super::{packing, replacement};
use crate::epoch::{CloseEvidence, FileIdentity};
use crate::integrity::{lost_files, shutdown_marker};
use crate::keys::environment::{self, CLEAN_KEY, EPOCH_KEY, FORMAT_KEY};
use crate::rows::{Keyspace, OwnedRow, RowChange};
use crate::tree::{SpaceNeed, Tree};
use crate::{CommitError, Epoch, FailureCause, StoreError, migration};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use tokio::sync::watch;
use troupe_base::format::SUPPORTED;
use troupe_base::limits::{PAGE_CHECK_STEP_BYTES, STORE_HEADROOM_BYTES};
use troupe_base::lock;
use troupe_base::machine;
use troupe_base::whole_file::sync_dir;

/// The subdirectory in which the files of a new environment are created before they are moved into
/// place.
const NEW_FOLDER: &str = "new";

/// The on-disk tree of a node's store: an open LMDB environment with page checksums, disk space
/// management and compaction.
#[derive(Debug)]
pub struct LmdbTree {
    env: Environment,
    epoch: Epoch,
    /// Set if the store must begin a new epoch when it is next opened, even after a clean shutdown.
    epoch_ends: AtomicBool,
    /// A random number that is chosen each time the environment is opened. A clean shutdown writes
    /// it to both the tree and the clean-shutdown marker file.
    nonce: u64,
    dir: PathBuf,
    cache: PageCache,
    /// The compaction state. It is locked during every [`Tree::apply`], so that a running
    /// compaction cannot miss a change.
    compactor: Mutex<Compactor>,
    damage: DamageRecord,
    /// The exclusive lock on the directory. It is declared last, so that it is released only after
    /// the environment is closed.
    _in_use: FolderLock,
}

/// The progress after one call of [`LmdbTree::verify_pages`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageCheckStep {
    /// The byte offset in `data.mdb` at which the next verification step begins.
    pub next_offset: u64,
    /// The total size of the pages of `data.mdb`, in bytes. The verification is complete when
    /// `next_offset` reaches this value.
    pub file_bytes: u64,
}

impl LmdbTree {
    /// Opens the environment in `dir`, or creates it if it does not exist.
    ///
    /// # Errors
    /// [`OpenError`] if the environment cannot be opened. The stored data is unchanged in that
    /// case.
    pub fn open(dir: &Path, options: &LmdbOptions) -> Result<LmdbTree, OpenError> {
        LmdbTree::open_with_page_size(dir, options, None)
    }

    /// Like [`LmdbTree::open`], but a newly created environment uses the page size `page_bytes`
    /// instead of the system's page size. The size must be a power of two from 4 KiB to 32 KiB.
    ///
    /// # Errors
    /// [`OpenError`] if the environment cannot be opened. The stored data is unchanged in that
    /// case.
    pub fn open_with_page_size(
        dir: &Path,
        options: &LmdbOptions,
        page_bytes: Option<usize>,
    ) -> Result<LmdbTree, OpenError> {
        let io = |source| OpenError::io(dir, source);
        fs::create_dir_all(dir).map_err(io)?;
        let in_use = lock_folder(dir)?;

        replacement::finish(dir).map_err(io)?;
        lost_files::check(dir, dir, false)?;
        if !fs::exists(dir.join(data_file::NAME)).map_err(io)? {
            create_files(dir, page_bytes)?;
        }
        check_stored_format(dir)?;
        let compactor = Compactor::new(dir).map_err(io)?;
        DiskReserve::find(dir).map_err(io)?.make_room_for_start();

        // On overlayfs, the first opening for writing copies the file to the upper layer. A memory
        // map from before that would not show later commits.
        let for_writing = fs::File::options()
            .write(true)
            .open(dir.join(data_file::NAME));
        drop(for_writing.map_err(io)?);
        let data_file = shutdown_marker::file_identity(dir).ok();

        let env = Environment::open(dir, read_files(dir)?, options.map_size)?;
        let epoch = begin_epoch(dir, &env, options.fresh_epoch, data_file)?;
        sync_dir(dir).map_err(io)?;
        if !env.reserve().take() {
            log::warn!(
                "{}: the disk is almost full: writes that grow the store may be rejected",
                dir.display()
            );
        }

        let page_bytes = env.sealed().map.page_bytes();
        Ok(LmdbTree {
            cache: PageCache::open(dir, page_bytes, machine::memory_limit_bytes()).map_err(io)?,
            env,
            epoch,
            epoch_ends: AtomicBool::new(false),
            nonce: options.fresh_epoch.0,
            dir: dir.to_path_buf(),
            compactor: Mutex::new(compactor),
            damage: DamageRecord::new(dir),
            _in_use: in_use,
        })
    }

    /// Records a clean shutdown, so that the store resumes its epoch when it is next opened, and
    /// installs the compacted file if a compaction has completed. Neither happens if
    /// [`Tree::end_epoch`] was called or damage was found. All writers must have stopped. Drop the
    /// tree afterwards to close it.
    ///
    /// # Errors
    /// [`OpenError`] if the clean shutdown could not be recorded. The store then begins a new epoch
    /// when it is next opened, and no data is lost.
    pub fn close_clean(&self) -> Result<(), OpenError> {
        let io = |source| OpenError::io(&self.dir, source);
        self.env.restore_checksum_file().map_err(io)?;
        damage_record::forget_starts(&self.dir);
        if self.epoch_ends.load(Ordering::Acquire) {
            return Ok(());
        }

        self.mark_clean().map_err(|error| error.at(&self.dir))?;
        if let Err(error) = self.compactor().install(self.nonce, InstallStep::Finished) {
            log::warn!("the compacted file could not replace the store's file: {error}");
        }
        shutdown_marker::write(&self.dir, self.nonce).map_err(io)
    }

    /// Rewrites any damaged parts of `data.sums` from the checksums in memory, and logs a warning
    /// if that fails. Call this before stopping without [`LmdbTree::close_clean`], because a later
    /// salvage can only use the checksums in the file.
    pub fn restore_checksum_file(&self) {
        if let Err(error) = self.env.restore_checksum_file() {
            log::warn!(
                "{}: `data.sums` cannot be restored: {error}",
                self.dir.display()
            );
        }
    }

    /// Returns a channel that receives a description of the first damage that is found. Once damage
    /// has been found, the tree rejects all writes, and is [salvaged](crate::salvage) when it is
    /// next opened. Reads of intact pages continue to work.
    pub fn damage(&self) -> watch::Receiver<Option<String>> {
        self.damage.subscribe()
    }

    /// Verifies the page checksums of about [`PAGE_CHECK_STEP_BYTES`] of `data.mdb`, starting at
    /// the byte `offset`. Pass 0 for the first step, and then the `next_offset` of the previous
    /// step. The call blocks on disk I/O, and delays checkpoints while it runs.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`] if a page is damaged or an I/O operation fails. Damage is also
    /// reported through [`LmdbTree::damage`].
    pub fn verify_pages(&self, offset: u64) -> Result<PageCheckStep, StoreError> {
        let page_bytes = self.cache.page_bytes() as u64;
        let first = offset / page_bytes;
        let end = first + PAGE_CHECK_STEP_BYTES as u64 / page_bytes;
        let verified = self.env.verify_pages(first..end);
        verified.map_err(|error| StoreError::Unreadable(self.failure(error).into()))?;

        let file_bytes = self.env.sealed().file_bytes();
        if end * page_bytes >= file_bytes {
            damage_record::forget_starts(&self.dir);
        }
        Ok(PageCheckStep {
            next_offset: file_bytes.min(end * page_bytes),
            file_bytes,
        })
    }

    /// Returns the current size and row counts of the environment.
    pub fn stats(&self) -> StoreStats {
        let sealed = self.env.sealed();
        let rows = |keyspace| sealed.tree(TreeId::Rows(keyspace)).rows;
        StoreStats {
            used_bytes: sealed.used_bytes(),
            map_bytes: self.env.map_bytes(),
            file_bytes: sealed.file_bytes(),
            items: rows(Keyspace::Items),
            partitions: rows(Keyspace::Partitions),
        }
    }

    /// Copies the next batch of rows into the compacted file, and starts a compaction first if none
    /// is running.
    ///
    /// # Errors
    /// [`CopyError`] if the step fails. The compaction is then cancelled, and no data is lost.
    pub fn compact_step(&self) -> Result<CompactionStep, CopyError> {
        let mut compactor = self.compactor();
        compactor.step(
            &self.snapshot(),
            self.stats().used_bytes,
            self.env.reserve(),
        )
    }

    /// Returns whether a compaction has copied all rows, so that the compacted file will replace
    /// the data file at the next clean shutdown.
    pub(crate) fn is_compacted(&self) -> bool {
        self.compactor().is_complete()
    }

    /// Cancels a running compaction and removes its file.
    pub fn stop_compaction(&self) {
        self.compactor().cancel();
    }

    fn compactor(&self) -> MutexGuard<'_, Compactor> {
        lock(&self.compactor)
    }

    fn snapshot(&self) -> LmdbSnapshot<'_> {
        LmdbSnapshot::new(self.env.sealed(), &self.damage, &self.cache)
    }

    fn mark_clean(&self) -> Result<(), WriteError> {
        let nonce = environment::encode_u64(self.nonce);
        self.write(&[environment_row(CLEAN_KEY, Some(&nonce))])
    }

    /// Writes `rows` in one LMDB transaction. Fails without writing if damage has been found
    /// earlier, and records any damage that the transaction finds.
    fn write(&self, rows: &[RowChange<'_>]) -> Result<(), WriteError> {
        if let Some(damage) = self.damage.first() {
            return Err(damage.into());
        }
        let written = self.env.commit(rows, |txn| {
            packing::apply(txn, rows)?;
            self.grow_ahead();
            Ok(())
        });

        match &written {
            Ok(()) => self.cache.committed(),
            Err(WriteError::Damaged(damage)) => self.damage.record(damage),
            Err(WriteError::MapFull | WriteError::DiskFull | WriteError::Failed(_)) => {}
        }
        written
    }

    fn grow_ahead(&self) {
        let stats = self.stats();
        if self.env.reserve().take()
            && let Err(error) = self
                .env
                .file()
                .grow_ahead(stats.file_bytes, stats.map_bytes)
        {
            log::debug!("{}: {error}", self.dir.display());
        }
    }

    /// Converts a write error into the cause of a fatal store error. If the error reports damage,
    /// also records the damage.
    fn failure(&self, error: WriteError) -> FailureCause {
        match error {
            WriteError::Damaged(damage) => {
                self.damage.record(&damage);
                FailureCause::Damaged(damage)
            }
            WriteError::Failed(heed::Error::Io(error)) => error.into(),
            WriteError::Failed(error) => error.into(),
            WriteError::MapFull | WriteError::DiskFull => {
                std::io::Error::from(std::io::ErrorKind::StorageFull).into()
            }
        }
    }

    /// Prefetches the leaf pages that `rows` will change, so that the disk reads them in parallel
    /// instead of one page fault at a time.
    fn fetch_leaves(&self, rows: &[RowChange<'_>]) {
        let sealed = self.env.sealed();
        for rows in rows.chunk_by(|a, b| a.keyspace == b.keyspace) {
            if let Some(root) = sealed.root(rows[0].keyspace) {
                let keys: Vec<&[u8]> = rows.iter().map(|row| row.key).collect();
                self.cache.fetch_leaves(sealed.map.pages(), root, &keys);
            }
        }
    }
}

impl Tree for LmdbTree {
    type View<'t> = LmdbSnapshot<'t>;

    fn view(&self) -> Result<LmdbSnapshot<'_>, StoreError> {
        Ok(self.snapshot())
    }

    fn probe<'t>(&'t self, has_missed: &'t AtomicBool) -> Option<LmdbSnapshot<'t>> {
        let is_due = self.cache.is_check_due();
        is_due.then(|| self.snapshot().into_probe(has_missed))
    }

    fn has_disk(&self) -> bool {
        true
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        let rows: Vec<RowChange<'_>> = rows.collect();
        if self.cache.is_cold() {
            self.fetch_leaves(&rows);
        }
        let mut compactor = self.compactor();
        let to_mirror: Vec<_> = rows
            .iter()
            .copied()
            .filter(|row| compactor.has_passed(row))
            .collect();

        self.write(&rows).map_err(|error| match error {
            WriteError::MapFull => CommitError::MapFull,
            WriteError::DiskFull => CommitError::DiskFull,
            fatal => self.failure(fatal).into(),
        })?;
        compactor.mirror(&to_mirror);
        Ok(())
    }

    /// Checks that rows with the worst-case size `need` fit into the memory map, and allocates disk
    /// blocks for them.
    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        let need = need.with_pages_of(self.cache.page_bytes() as u64);
        let stats = self.stats();
        let used = stats.used_bytes.saturating_add(need.pages_bytes());
        let fits = |bytes: u64| used.saturating_add(map_reserve_bytes(bytes)) <= bytes;
        if !fits(stats.map_bytes) {
            return Err(CommitError::MapFull);
        }

        // If the reserve file cannot be allocated, the disk may be full, so the rows must fit into
        // the existing pages of the data file.
        if !self.env.reserve().take() {
            return if fits(stats.file_bytes) {
                Ok(())
            } else {
                Err(CommitError::DiskFull)
            };
        }

        // Small rows can use any free pages in the file. A large row needs contiguous pages, so
        // assume that it is written past the end of the file.
        let end = if need.own_bytes == 0 {
            0
        } else {
            stats.file_bytes.saturating_add(need.own_bytes)
        };
        match self
            .env
            .file()
            .reserve(used.max(end).saturating_add(STORE_HEADROOM_BYTES))
        {
            Reservation::Made => Ok(()),
            // The disk is full, but the file has enough free pages. If a large row finds no
            // contiguous pages, it stays durable in the journal, and writes that grow the store are
            // rejected until there is space.
            Reservation::NoSpace if fits(stats.file_bytes) => Ok(()),
            Reservation::NoSpace => Err(CommitError::DiskFull),
            Reservation::Unsupported => {
                let missing = used.saturating_sub(stats.file_bytes);
                if self.env.reserve().has_left(missing) {
                    Ok(())
                } else {
                    Err(CommitError::DiskFull)
                }
            }
        }
    }

    fn is_low_on_space(&self) -> bool {
        let stats = self.stats();
        let margin = 2 * (STORE_HEADROOM_BYTES + map_reserve_bytes(stats.map_bytes));
        stats.used_bytes.saturating_add(margin) > stats.map_bytes || !self.env.reserve().is_ample()
    }

    fn free_bytes(&self) -> u64 {
        let stats = self.stats();
        let on_disk = stats.file_bytes.saturating_add(self.env.reserve().left());
        let size = stats.map_bytes.min(on_disk);
        (size - map_reserve_bytes(size)).saturating_sub(stats.used_bytes)
    }

    fn idempotency_bytes(&self) -> u64 {
        let idempotency_records = self
            .env
            .sealed()
            .tree(TreeId::Rows(Keyspace::IdempotencyRecords));
        idempotency_records.pages * self.cache.page_bytes() as u64
    }

    fn release_space(&self) {
        // The file's length may only be changed while no commit is running.
        if let Err(error) = self.env.without_commits(|| self.env.file().release()) {
            log::debug!("{}: {error}", self.dir.display());
        }
    }

    fn release_reserve(&self) -> bool {
        self.env.reserve().release()
    }

    fn epoch(&self) -> Epoch {
        self.epoch
    }

    fn end_epoch(&self) {
        self.epoch_ends.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests;

/// Creates the files of an empty store in `dir`. The files are prepared in a subdirectory and moved
/// into place together. A `data.mdb` that lacks its keyspaces or checksums therefore always
/// indicates damage, never an interrupted creation.
fn create_files(dir: &Path, page_bytes: Option<usize>) -> Result<(), OpenError> {
    let io = |source| OpenError::io(dir, source);
    let staged = dir.join(NEW_FOLDER);
    replacement::remove_folder(&staged).map_err(io)?;

    // A new store gets the oldest supported format version, because the cluster that it joins may
    // still use that version.
    let format = environment::encode_format(SUPPORTED.oldest);
    let rows = [environment_row(FORMAT_KEY, Some(&format))];
    drop(Destination::create(&staged, page_bytes)?.apply(&rows)?);

    replacement::commit(dir, &staged).map_err(io)?;
    replacement::finish(dir).map_err(io)
}

/// Reads and verifies the files in `dir` before the environment is opened, and counts this start.
/// Verifies all pages if there have been too many starts without a clean shutdown. Fails with
/// [`OpenError::Damaged`] if an earlier process has recorded damage.
fn read_files(dir: &Path) -> Result<StoredFiles, OpenError> {
    if let Some(damage) = damage_record::read(dir).map_err(|source| OpenError::io(dir, source))? {
        return Err(OpenError::damaged(dir, damage));
    }

    let verification = if damage_record::count_start(dir) {
        log::warn!(
            "{}: the node has crashed repeatedly, so all pages are verified before it starts",
            dir.display()
        );
        Verification::AllPages
    } else {
        Verification::Roots
    };
    let files = StoredFiles::read(dir, verification)?;

    if verification == Verification::AllPages && files.damage.is_none() {
        damage_record::forget_starts(dir);
    }
    Ok(files)
}

/// Determines and stores the epoch of a store that is being opened. The previous epoch is resumed
/// if the same data file was shut down cleanly, and otherwise `fresh` begins a new epoch. In both
/// cases the clean-shutdown marker and row are durably removed. The same commit raises a store
/// whose format version this build no longer writes.
///
/// `data_file` is the identity (inode and change time) that the data file had before it was opened.
fn begin_epoch(
    dir: &Path,
    env: &Environment,
    fresh: Epoch,
    data_file: Option<FileIdentity>,
) -> Result<Epoch, OpenError> {
    let sealed = env.sealed();
    let number = |key| {
        let row = sealed
            .map
            .pages()
            .get(sealed.root(Keyspace::Environment), key);
        let row = row.map_err(|damage| OpenError::damaged(dir, damage))?;
        Ok::<_, OpenError>(row.and_then(environment::decode_u64))
    };
    let evidence = CloseEvidence {
        epoch: number(EPOCH_KEY)?.map(Epoch),
        mark: number(CLEAN_KEY)?,
        shutdown_marker: shutdown_marker::read(dir),
        file: data_file,
    };
    let epoch = evidence.epoch(fresh);
    shutdown_marker::remove(dir).map_err(|source| OpenError::io(dir, source))?;

    let encoded = environment::encode_u64(epoch.0);
    let raising = sealed.format().map_or_default(migration::raising_rows);
    let mut rows = vec![
        environment_row(CLEAN_KEY, None),
        environment_row(EPOCH_KEY, Some(&encoded)),
    ];
    rows.extend(raising.iter().map(OwnedRow::change));
    let committed = env.commit(&rows, |txn| packing::apply(txn, &rows));
    committed.map_err(|error| error.at(dir))?;
    Ok(epoch)
}

fn environment_row<'r>(key: &'r [u8], value: Option<&'r [u8]>) -> RowChange<'r> {
    RowChange {
        keyspace: Keyspace::Environment,
        key,
        value,
    }
}
