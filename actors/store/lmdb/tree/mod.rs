//! An open LMDB environment as the [`Tree`] behind a journal.

use super::compact::{CompactionStep, Compactor, InstallStep};
use super::copy::CopyError;
use super::data_file::{DataFile, PageUse, Reservation, StoreStats};
use super::databases::{
    Databases, FolderLock, LmdbOptions, RowTable, clear_stale_readers, lock_folder,
    open_environment,
};
use super::error::{OpenAbort, OpenError};
use super::packing;
use super::page_cache::PageCache;
use super::reserve::{DiskReserve, map_reserve_bytes};
use super::snapshot::LmdbSnapshot;
use crate::epoch::{CloseEvidence, FileIdentity};
use crate::integrity::{lost_files, witness};
use crate::keys::environment;
use crate::platform;
use crate::rows::{Keyspace, RowChange};
use crate::tree::{SpaceNeed, Tree};
use crate::{CommitError, Epoch, FailureCause, StoreError};
use heed::{Env, RwTxn, WithoutTls};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use troupe_base::format::{FormatVersion, SUPPORTED};
use troupe_base::limits::STORE_HEADROOM_BYTES;
use troupe_base::lock;
use troupe_base::machine;
use troupe_base::whole_file::sync_dir;

/// An open environment.
#[derive(Debug)]
pub struct LmdbTree {
    env: Env<WithoutTls>,
    tables: Databases,
    epoch: Epoch,
    /// Whether the epoch ends with this opening.
    epoch_ends: AtomicBool,
    /// Identifies this opening of the environment.
    nonce: u64,
    dir: PathBuf,
    reserve: DiskReserve,
    file: DataFile,
    cache: PageCache,
    /// Locked during every [`Tree::apply`], so that a compaction misses no change.
    compactor: Mutex<Compactor>,
    /// Declared last, so that the lock is released after the environment is closed.
    _in_use: FolderLock,
}

impl LmdbTree {
    /// Opens or creates the environment in `dir`.
    ///
    /// # Errors
    /// [`OpenError`]; stored data is unchanged.
    pub fn open(dir: &Path, options: &LmdbOptions) -> Result<LmdbTree, OpenError> {
        let io = |source| OpenError::io(dir, source);
        fs::create_dir_all(dir).map_err(io)?;
        let in_use = lock_folder(dir)?;

        lost_files::check(dir, dir, false)?;
        lost_files::remove_unfinished(dir).map_err(io)?;
        let compactor = Compactor::new(dir).map_err(io)?;
        let data_file = witness::file_identity(dir).ok();
        let reserve = DiskReserve::find(dir).map_err(io)?;

        let set_up = || {
            let env = open_environment(dir, options.map_size)?;
            // After a failed write of a root page, LMDB puts the older root back without a sync.
            // The disk may still hold the newer one, whose pages the first transaction reuses.
            env.force_sync().map_err(OpenAbort::Lmdb)?;
            clear_stale_readers(&env, dir);
            set_up_tables(dir, &env, options, data_file).map(|(tables, epoch)| (env, tables, epoch))
        };
        let opened = match set_up() {
            Err(OpenAbort::Lmdb(error)) if reserve.is_disk_full(&error) => {
                reserve.release();
                set_up()
            }
            opened => opened,
        };
        let (env, tables, epoch) = opened.map_err(|abort| abort.at(dir))?;

        // The removal of the clean mark must be durable before anything else is written.
        env.force_sync()
            .map_err(|error| OpenError::lmdb(dir, error))?;
        sync_dir(dir).map_err(io)?;
        if !reserve.take() {
            log::warn!(
                "{}: the disk is almost full: writes that grow may be refused",
                dir.display()
            );
        }

        let page_bytes = env.unnamed_database_stat().page_size as usize;
        let tree = LmdbTree {
            cache: PageCache::open(dir, page_bytes, machine::memory_limit_bytes()).map_err(io)?,
            env,
            tables,
            epoch,
            epoch_ends: AtomicBool::new(false),
            nonce: options.fresh_epoch.0,
            dir: dir.to_path_buf(),
            reserve,
            file: DataFile::open(dir).map_err(io)?,
            compactor: Mutex::new(compactor),
            _in_use: in_use,
        };
        tree.extend_to_root();
        Ok(tree)
    }

    /// Marks the environment as closed cleanly, so that the next opening resumes the epoch, unless
    /// [`Tree::end_epoch`] was called. All writers must have stopped. Dropping the tree then closes
    /// it.
    ///
    /// # Errors
    /// The mark was not written, and the next opening begins a new epoch. No data is lost.
    pub fn close_clean(&self) -> Result<(), OpenError> {
        if self.epoch_ends.load(Ordering::Acquire) {
            return Ok(());
        }
        self.mark_clean()
            .map_err(|source| OpenError::lmdb(&self.dir, source))?;
        if let Err(error) = self.compactor().install(self.nonce, InstallStep::CleanedUp) {
            log::warn!("the compacted file could not replace the store's file: {error}");
        }
        self.extend_to_root();
        witness::write(&self.dir, self.nonce).map_err(|source| OpenError::io(&self.dir, source))
    }

    /// The environment's size.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub fn stats(&self) -> Result<StoreStats, StoreError> {
        let txn = self.env.read_txn()?;
        let pages = PageUse::of(&self.env);
        Ok(StoreStats {
            used_bytes: pages.used_bytes(&self.tables, &txn)?,
            map_bytes: pages.map_bytes,
            file_bytes: pages.file_bytes,
            items: self.tables.of(Keyspace::Items).len(&txn)?,
            partitions: self.tables.of(Keyspace::Partitions).len(&txn)?,
        })
    }

    /// Copies more rows into the compacted file, and starts a compaction if none runs.
    ///
    /// # Errors
    /// [`CopyError`]; the compaction is cancelled, and no data is lost.
    pub fn compact_step(&self) -> Result<CompactionStep, CopyError> {
        let mut compactor = self.compactor();
        let source = self
            .stats()
            .and_then(|stats| Ok((stats.used_bytes, self.view()?)));
        let (used_bytes, view) = source.inspect_err(|_| compactor.cancel())?;
        compactor.step(&view, used_bytes, &self.reserve)
    }

    /// Whether a compacted file is complete, and waits for a clean close.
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

    fn mark_clean(&self) -> heed::Result<()> {
        let mut txn = self.env.write_txn()?;
        let nonce = environment::encode_u64(self.nonce);
        self.tables
            .of(Keyspace::Environment)
            .put(&mut txn, environment::CLEAN_KEY, &nonce)?;
        txn.commit()?;
        self.env.force_sync()
    }

    /// Writes `rows` in one transaction.
    fn write(&self, rows: &[RowChange<'_>]) -> Result<(), CommitError> {
        let mut txn = self.env.write_txn()?;
        let rows = rows.iter().copied();
        packing::apply(
            &self.tables,
            &mut txn,
            &*self.env.read_txn()?,
            self.cache.page_bytes(),
            rows,
        )?;

        if self.reserve.take() {
            let pages = PageUse::of(&self.env);
            if let Err(error) = self.file.grow_ahead(pages.file_bytes, pages.map_bytes) {
                log::debug!("{}: {error}", self.dir.display());
            }
        }

        txn.commit()
            .map_err(|error| self.classify_failed_commit(error))?;
        platform::flush_root(&self.env)?;
        self.cache.committed();
        self.extend_to_root();
        Ok(())
    }

    /// Has the disk read the pages that `rows` will change all at once, instead of one fault after
    /// the other.
    fn fetch_leaves(&self, rows: &[RowChange<'_>]) {
        for rows in rows.chunk_by(|a, b| a.keyspace == b.keyspace) {
            let keys: Vec<&[u8]> = rows.iter().map(|row| row.key).collect();
            self.cache
                .fetch_leaves(self.cache.root(rows[0].keyspace), &keys);
        }
    }

    /// Keeps the file as long as its root page states, so that its free pages have blocks on the
    /// disk.
    fn extend_to_root(&self) {
        if let Err(error) = self.file.extend_to(PageUse::of(&self.env).file_bytes) {
            log::warn!(
                "{}: the file cannot be made longer: {error}",
                self.dir.display()
            );
        }
    }

    /// A full disk is survivable even during the sync: no root reaches the transaction's pages, and
    /// every earlier transaction was synced before its root was written. Any other I/O error breaks
    /// the store.
    fn classify_failed_commit(&self, error: heed::Error) -> CommitError {
        if !self.reserve.is_disk_full(&error) {
            return CommitError::from(error);
        }
        self.reserve.release();
        // If writing the root failed, LMDB refuses all further write transactions.
        match self.env.write_txn() {
            Ok(_) => CommitError::DiskFull,
            Err(error) => FailureCause::from(error).into(),
        }
    }
}

impl Tree for LmdbTree {
    type View<'t> = LmdbSnapshot<'t>;

    fn view(&self) -> Result<LmdbSnapshot<'_>, StoreError> {
        Ok(LmdbSnapshot::new(
            self.env.read_txn()?,
            &self.tables,
            &self.cache,
        ))
    }

    fn probe<'t>(&'t self, has_missed: &'t AtomicBool) -> Option<LmdbSnapshot<'t>> {
        self.cache
            .is_check_due()
            .then(|| Some(self.view().ok()?.into_probe(has_missed)))
            .flatten()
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

        let written = self.write(&rows);
        if written == Err(CommitError::MapFull) {
            // The retry can use the pages that dead readers pinned.
            clear_stale_readers(&self.env, &self.dir);
        }
        written.map(|()| compactor.mirror(&to_mirror))
    }

    /// Checks that the rows fit into the map in the worst case, and allocates disk blocks for them.
    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        let need = need.with_pages_of(self.cache.page_bytes() as u64);
        let txn = self.env.read_txn()?;
        let pages = PageUse::of(&self.env);
        let used = pages
            .used_bytes(&self.tables, &txn)?
            .saturating_add(need.pages_bytes());
        let fits = |bytes: u64| used.saturating_add(map_reserve_bytes(bytes)) <= bytes;
        if !fits(pages.map_bytes) {
            return Err(CommitError::MapFull);
        }

        // Without the reserve the disk may be full, so only the file's own pages count.
        if !self.reserve.take() {
            return if fits(pages.file_bytes) {
                Ok(())
            } else {
                Err(CommitError::DiskFull)
            };
        }

        // Free pages in the file serve small rows. A large row needs contiguous pages, so it is
        // counted past the end.
        let end = if need.own_bytes == 0 {
            0
        } else {
            pages.file_bytes.saturating_add(need.own_bytes)
        };
        match self
            .file
            .reserve(used.max(end).saturating_add(STORE_HEADROOM_BYTES))
        {
            Reservation::Made => Ok(()),
            // Deletions freed pages inside the file. If a large row finds no contiguous ones, it
            // stays durable in the journal, and growing writes are refused until there is space.
            Reservation::NoSpace if fits(pages.file_bytes) => Ok(()),
            Reservation::NoSpace => Err(CommitError::DiskFull),
            Reservation::Unsupported => {
                let missing = used.saturating_sub(pages.file_bytes);
                if self.reserve.has_left(missing) {
                    Ok(())
                } else {
                    Err(CommitError::DiskFull)
                }
            }
        }
    }

    fn is_low_on_space(&self) -> bool {
        let Ok(txn) = self.env.read_txn() else {
            return true;
        };
        let pages = PageUse::of(&self.env);
        let Ok(used) = pages.used_bytes(&self.tables, &txn) else {
            return true;
        };
        let margin = 2 * (STORE_HEADROOM_BYTES + map_reserve_bytes(pages.map_bytes));
        used.saturating_add(margin) > pages.map_bytes || !self.reserve.is_ample()
    }

    fn free_bytes(&self) -> u64 {
        let pages = PageUse::of(&self.env);
        let used = self
            .env
            .read_txn()
            .ok()
            .and_then(|txn| pages.used_bytes(&self.tables, &txn).ok());
        let size = pages
            .map_bytes
            .min(pages.file_bytes.saturating_add(self.reserve.left()));
        used.map_or(0, |used| {
            (size - map_reserve_bytes(size)).saturating_sub(used)
        })
    }

    fn outcome_bytes(&self) -> u64 {
        let stat = self
            .env
            .read_txn()
            .and_then(|txn| self.tables.of(Keyspace::Outcomes).stat(&txn));
        stat.map_or(0, |stat| {
            super::data_file::pages(&stat) * u64::from(stat.page_size)
        })
    }

    fn release_space(&self) {
        // Only the holder of the write transaction may set the file's length.
        let Ok(_txn) = self.env.write_txn() else {
            return;
        };
        if let Err(error) = self.file.release() {
            log::debug!("{}: {error}", self.dir.display());
        }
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

/// `data_file` is the identity of the file before it was opened.
fn set_up_tables(
    dir: &Path,
    env: &Env<WithoutTls>,
    options: &LmdbOptions,
    data_file: Option<FileIdentity>,
) -> Result<(Databases, Epoch), OpenAbort> {
    let mut epoch = options.fresh_epoch;
    let tables = Databases::open(env, |txn, environment| {
        check_format(dir, txn, environment)?;
        epoch = begin_epoch(dir, txn, environment, options.fresh_epoch, data_file)?;
        Ok(())
    })?;
    Ok((tables, epoch))
}

/// Refuses a format that this version cannot read, before anything is changed. A new store gets the
/// oldest one, because its cluster may still use that.
fn check_format(
    dir: &Path,
    txn: &mut RwTxn<'_>,
    environment: RowTable<'_>,
) -> Result<(), OpenAbort> {
    let Some(row) = environment.get(txn, environment::FORMAT_KEY)? else {
        return Ok(environment.put(
            txn,
            environment::FORMAT_KEY,
            &environment::encode_format(SUPPORTED.oldest),
        )?);
    };
    let found = environment::decode_format(row)
        .filter(|found| *found >= FormatVersion::FIRST)
        .ok_or_else(|| corrupt(dir, "format"))?;
    let dir = dir.to_path_buf();
    Err(OpenAbort::Known(match found {
        found if found > SUPPORTED.newest => OpenError::NewerFormat { dir, found },
        found if found < SUPPORTED.oldest => OpenError::OlderFormat { dir, found },
        _ => return Ok(()),
    }))
}

/// Resumes the epoch if the same file was closed cleanly, and begins a new one otherwise. In both
/// cases it removes the evidence of the clean close.
fn begin_epoch(
    dir: &Path,
    txn: &mut RwTxn<'_>,
    table: RowTable<'_>,
    fresh: Epoch,
    data_file: Option<FileIdentity>,
) -> Result<Epoch, OpenAbort> {
    let stored = table
        .get(txn, environment::EPOCH_KEY)?
        .and_then(environment::decode_u64);
    let mark = table
        .get(txn, environment::CLEAN_KEY)?
        .and_then(environment::decode_u64);
    let evidence = CloseEvidence {
        epoch: stored.map(Epoch),
        mark,
        witness: witness::read(dir),
        file: data_file,
    };
    let epoch = evidence.epoch(fresh);

    witness::remove(dir).map_err(|source| OpenAbort::Known(OpenError::io(dir, source)))?;
    table.delete(txn, environment::CLEAN_KEY)?;
    table.put(
        txn,
        environment::EPOCH_KEY,
        &environment::encode_u64(epoch.0),
    )?;
    Ok(epoch)
}

fn corrupt(dir: &Path, row: &'static str) -> OpenAbort {
    OpenAbort::Known(OpenError::Corrupt {
        dir: dir.to_path_buf(),
        row,
    })
}
