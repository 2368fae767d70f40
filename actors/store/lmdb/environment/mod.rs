//! An LMDB environment whose pages have checksums.
//!
//! A commit consists of the following steps. It takes effect only when it has been *sealed* by the
//! last two steps.
//!
//! 1. LMDB applies the changes. Each page is verified before LMDB reads it
//!    ([`guarded_txn`](super::guarded_txn)).
//! 2. LMDB writes and syncs its pages, and then its meta page.
//! 3. The new trees are checked against the old trees, which also computes the checksums of the new
//!    pages ([`commit_check`](super::commit_check)).
//! 4. The checksums are written to `data.sums`, and synced.
//! 5. The header of `data.sums` is written and synced. Readers then see the commit.
//!
//! LMDB keeps the pages of the previous commit intact. After a crash before step 5, the unsealed
//! commit can therefore be discarded when the store is next opened, and its rows are replayed from
//! the journal.

#[cfg(test)]
mod tests;

use super::checksum_file::{self, ChecksumFile, ChecksumTable, Header, digest_of};
use super::commit_check::{CommitCheck, PageChanges};
use super::cursor::Cursor;
use super::data_file::{self, DataFile};
use super::databases::{Databases, open_environment};
use super::device;
use super::error::{OpenError, WriteError};
use super::guarded_txn::GuardedTxn;
use super::page::{Link, META_PAGES, Meta, PAGE_SIZES, TreeId, TreeRecord};
use super::page_map::{PageMap, RecentPages};
use super::page_set::PageSet;
use super::reserve::DiskReserve;
use super::stored_files::{
    ChecksumSource, KeyspaceTrees, PageState, StoredFiles, Verification, read_copied_rows,
    read_keyspace_trees, read_meta, read_page_states, stored_name,
};
use crate::rows::{Keyspace, RowChange};
use crate::{Damage, platform};
use arc_swap::ArcSwap;
use heed::{Env, RoTxn, WithoutTls};
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use troupe_base::format::FormatVersion;
use troupe_base::limits::CHECKSUM_FILE_HEADROOM_PAGES;
use troupe_base::{lock, whole_file};

/// An open LMDB environment together with its page checksums. It allows one writer at a time, and
/// any number of concurrent readers.
#[derive(Debug)]
pub(super) struct Environment {
    sealed: ArcSwap<SealedCommit>,
    writer: Mutex<Writer>,
    env: Env<WithoutTls>,
    tables: Databases,
    /// A handle to `data.mdb` for reads that use system calls instead of a memory map, so that an
    /// unreadable sector causes an error instead of SIGBUS.
    data: File,
    /// A handle to `data.mdb` for reads that bypass the page cache.
    device: File,
    file: DataFile,
    reserve: DiskReserve,
    map_bytes: u64,
    dir: PathBuf,
}

/// The trees as of one sealed commit, which is an LMDB commit that has been checked and whose page
/// checksums are durable. LMDB does not reuse the commit's pages while this value exists.
pub(super) struct SealedCommit {
    pub(super) map: PageMap,
    header: Header,
    trees: KeyspaceTrees,
    /// A read transaction that prevents LMDB from reusing the commit's pages. The mutex is only
    /// needed to make the struct `Sync`.
    _pin: Mutex<RoTxn<'static, WithoutTls>>,
}

#[derive(Debug)]
struct Writer {
    checksums: ChecksumFile,
    /// The pages that the newest sealed commit uses.
    live: PageSet,
    /// The earlier commits that readers may still use, with their transaction ids, oldest first.
    earlier: Vec<(u64, Weak<SealedCommit>)>,
    /// Set if LMDB has made a commit whose check or checksum write has not succeeded. Further
    /// commits are then rejected, because they would overwrite the meta page of the last sealed
    /// commit.
    is_ahead: bool,
}

impl Environment {
    /// Creates an empty environment in `dir`, which no other process may use. The page size is
    /// `page_bytes`, or the system's page size if that is `None`.
    pub(super) fn create(
        dir: &Path,
        map_size: usize,
        page_bytes: Option<usize>,
    ) -> Result<Environment, OpenError> {
        let [smallest, .., largest] = PAGE_SIZES;
        let page_bytes = page_bytes.unwrap_or_else(|| page_size::get().clamp(smallest, largest));
        let header = Header {
            meta: Meta::empty(page_bytes),
            digest: 0,
            copied_rows: Default::default(),
        };

        let mut meta_pages = vec![0; META_PAGES as usize * page_bytes];
        for (number, page) in (0..).zip(meta_pages.chunks_mut(page_bytes)) {
            page[..Meta::PAGE_PREFIX_BYTES].copy_from_slice(&header.meta.encode_page(number));
        }
        let write_files = || {
            fs::create_dir_all(dir)?;
            whole_file::write(&dir.join(data_file::NAME), &meta_pages)?;
            let table = ChecksumTable::with_capacity(0);
            ChecksumFile::create(&dir.join(checksum_file::NAME), &header, &table)
        };
        write_files().map_err(|source| OpenError::io(dir, source))?;

        let files = StoredFiles::read(dir, Verification::Roots)?;
        Environment::open(dir, files, map_size)
    }

    /// Opens the environment in `dir`, whose `files` the caller has already read and verified. If
    /// LMDB's newest commit was not sealed (its checksums were not made durable), discards that
    /// commit.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if any damage was found in `files`.
    pub(super) fn open(
        dir: &Path,
        files: StoredFiles,
        map_size: usize,
    ) -> Result<Environment, OpenError> {
        let StoredFiles {
            header,
            map,
            trees,
            live,
            damage,
            checksum_source,
            ..
        } = files;
        if let Some(damage) = damage {
            return Err(OpenError::damaged(dir, damage));
        }

        let io = |source| OpenError::io(dir, source);
        let reserve = DiskReserve::find(dir).map_err(io)?;
        let checksums = ChecksumFile::open(dir, header.meta.pages()).map_err(io)?;
        if checksum_source == ChecksumSource::Pages {
            let restore = || checksums.restore(&header, map.checksums(), 0..header.meta.pages());
            reserve.release_if_needed(restore).map_err(io)?;
        }
        let return_to_sealed = || return_to_sealed_commit(dir, &checksums, &header);
        let data = reserve.release_if_needed(return_to_sealed).map_err(io)?;

        let lmdb = |source| OpenError::lmdb(dir, source);
        let env = open_environment(dir, map_size)?;
        let pin = env.clone().static_read_txn().map_err(lmdb)?;
        if pin.id() as u64 != header.meta.transaction() {
            // If another process has LMDB's lock file open, that file still contains the id of the
            // discarded commit.
            return Err(OpenError::InUse { dir: dir.into() });
        }

        let mut names = [""; Keyspace::ALL.len()];
        for keyspace in Keyspace::ALL {
            names[keyspace.index()] = stored_name(map.pages(), &header.meta, keyspace)
                .map_err(|damage| OpenError::damaged(dir, damage))?;
        }

        let is_new = header.meta.transaction() == 0;
        let environment = Environment {
            sealed: ArcSwap::from_pointee(SealedCommit {
                map,
                header,
                trees,
                _pin: Mutex::new(pin),
            }),
            writer: Mutex::new(Writer {
                checksums,
                live: live.unwrap_or_default(),
                earlier: Vec::new(),
                is_ahead: false,
            }),
            tables: Databases::open(&env, names).map_err(lmdb)?,
            map_bytes: env.info().map_size as u64,
            env,
            data,
            device: device::open(&dir.join(data_file::NAME)).map_err(io)?,
            file: DataFile::open(dir).map_err(io)?,
            reserve,
            dir: dir.to_path_buf(),
        };
        if is_new {
            let sealed = environment.seal(&mut lock(&environment.writer), &[]);
            sealed.map_err(|error| error.at(dir))?;
        }
        Ok(environment)
    }

    /// Returns the newest sealed commit, which is the state that readers see. Drop the result
    /// promptly, because it prevents LMDB from reusing freed pages.
    pub(super) fn sealed(&self) -> Arc<SealedCommit> {
        self.sealed.load_full()
    }

    /// The size limit of `data.mdb`, in bytes.
    pub(super) fn map_bytes(&self) -> u64 {
        self.map_bytes
    }

    pub(super) fn file(&self) -> &DataFile {
        &self.file
    }

    pub(super) fn reserve(&self) -> &DiskReserve {
        &self.reserve
    }

    /// Runs `work` while holding the writer lock, so that no commit runs concurrently.
    pub(super) fn without_commits<T>(&self, work: impl FnOnce() -> T) -> T {
        let _writer = lock(&self.writer);
        work()
    }

    /// Runs `write` in an LMDB write transaction, commits the transaction, and makes its page
    /// checksums durable.
    ///
    /// The net effect of `write` must be exactly `changes`, because the commit is checked against
    /// that list. `write` may use any sequence of operations to achieve this. While the disk is
    /// full, the transaction is repeated with one more slice of the disk reserve.
    pub(super) fn commit(
        &self,
        changes: &[RowChange<'_>],
        mut write: impl FnMut(&mut GuardedTxn<'_, '_>) -> Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        loop {
            match self.try_commit(changes, &mut write) {
                Err(WriteError::DiskFull) if self.reserve.release() => {}
                result => return result,
            }
        }
    }

    fn try_commit(
        &self,
        changes: &[RowChange<'_>],
        write: impl FnOnce(&mut GuardedTxn<'_, '_>) -> Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        let mut writer = lock(&self.writer);
        if writer.is_ahead {
            return Err(io::Error::other("an earlier commit has failed").into());
        }
        let before = self.sealed();
        self.extend_checksum_file(&mut writer, &before)?;
        self.verify_own_trees(&before)?;

        let mut txn = self.env.write_txn()?;
        if txn.id() as u64 != before.header.meta.transaction() + 1 {
            return Err(Damage::new("`lock.mdb` has a wrong transaction id").into());
        }
        let recent = RecentPages::default();
        let pages = before.map.pages_with(&recent);
        write(&mut GuardedTxn::new(
            &mut txn,
            &self.tables,
            &before.trees,
            pages,
        ))?;
        txn.commit()
            .map_err(|error| self.classify_failed_commit(error))?;

        self.seal(&mut writer, changes)
    }

    /// Verifies the checksums of the pages in use within the range `pages`, reading them from
    /// the device. Also compares the checksums of that range in `data.sums` with the table in
    /// memory, and repairs the file where they differ. Blocks commits while it runs.
    pub(super) fn verify_pages(&self, pages: Range<u64>) -> Result<(), WriteError> {
        let writer = lock(&self.writer);
        let sealed = self.sealed();
        let pages = pages.start..pages.end.min(sealed.pages());
        if pages.start < META_PAGES {
            verify_meta_page(&self.device, &sealed)?;
        }

        let mut live = pages.clone().filter(|page| writer.live.contains(*page));
        if let Some(first) = live.next() {
            let used = first..live.next_back().unwrap_or(first) + 1;
            let states = read_page_states(&self.device, &sealed.map, used.clone())?;
            for (page, state) in used.zip(states) {
                let fault = match state {
                    PageState::Mismatching => "fails its checksum",
                    PageState::Unreadable => "cannot be read from the disk",
                    PageState::Intact(_) => continue,
                };
                if writer.live.contains(page) {
                    return Err(Damage::new(format!("page {page} of `data.mdb` {fault}")).into());
                }
            }
        }
        Ok(self.restore_checksums(&writer, pages)?)
    }

    /// Compares all of `data.sums` with the checksums in memory, and rewrites any damaged parts.
    /// Call this before closing the environment, because the checksums in memory are lost
    /// afterwards.
    pub(super) fn restore_checksum_file(&self) -> io::Result<()> {
        self.restore_checksums(&lock(&self.writer), 0..self.sealed().pages())
    }

    fn restore_checksums(&self, writer: &Writer, pages: Range<u64>) -> io::Result<()> {
        let sealed = self.sealed();
        let checksums = &writer.checksums;
        let has_differed = checksums.restore(&sealed.header, sealed.map.checksums(), pages)?;
        // After a failed seal, the table in memory has checksums that an intact file lacks. Writing
        // them is harmless, because the sealed commit does not use their pages.
        if has_differed && !writer.is_ahead {
            log::error!(
                "{}: `data.sums` was damaged, and is restored from memory: check the disk",
                self.dir.display()
            );
        }
        Ok(())
    }

    /// Extends `data.sums` before a commit, so that it has space for the checksums of all pages of
    /// `data.mdb` plus some headroom.
    ///
    /// A full disk must be detected at this point, where the commit can still be rejected. After
    /// LMDB has committed, a failure to write the checksums stops the store.
    fn extend_checksum_file(
        &self,
        writer: &mut Writer,
        before: &SealedCommit,
    ) -> Result<(), WriteError> {
        let pages = self.data.metadata()?.len() / before.map.page_bytes() as u64;
        let checksums = &mut writer.checksums;
        let wanted = pages + CHECKSUM_FILE_HEADROOM_PAGES;
        match checksums.extend_to(&before.header, before.map.checksums(), wanted) {
            Err(error) if platform::is_lack_of_space(&error) => {
                if checksums.covers(pages) {
                    return Ok(());
                }
                Err(WriteError::DiskFull)
            }
            result => Ok(result?),
        }
    }

    /// Verifies the pages that LMDB reads in every transaction: the meta page, the main tree and
    /// the free list.
    fn verify_own_trees(&self, sealed: &SealedCommit) -> Result<(), WriteError> {
        verify_meta_page(&self.data, sealed)?;
        let pages = sealed.map.pages();
        for tree in [TreeId::Main, TreeId::FreeList] {
            for row in Cursor::all(pages, sealed.tree(tree).root) {
                pages.value(&row?.value()?)?;
            }
        }
        Ok(())
    }

    /// Seals the commit that LMDB has just made: checks that it applied exactly `changes`, makes
    /// its page checksums durable, and then makes it visible to readers. If this fails, all further
    /// commits are rejected.
    fn seal(&self, writer: &mut Writer, changes: &[RowChange<'_>]) -> Result<(), WriteError> {
        writer.is_ahead = true;
        platform::flush_root(&self.env)?;
        let before = self.sealed();
        let pin = self.env.clone().static_read_txn()?;
        let meta = self.read_committed_meta(&before, pin.id() as u64)?;

        let map = before.map.grown_to(&self.data, meta.pages())?;
        writer
            .earlier
            .retain(|(_, commit)| commit.strong_count() > 0);
        let (trees, changed) = check_commit(&before, writer, &map, &meta, changes)?;
        let header = Header {
            meta,
            digest: digest_after(before.header.digest, &changed, map.checksums()),
            copied_rows: read_copied_rows(map.pages(), &trees)?,
        };

        // LMDB makes no commit for a transaction that changes nothing.
        if header != before.header {
            // The checksum file also needs valid sectors for pages that the commit appended but
            // never wrote.
            let appended = before.pages()..meta.pages();
            let pages = || changed.fresh.iter().copied().chain(appended.clone());
            self.reserve
                .release_if_needed(|| writer.checksums.seal(&header, map.checksums(), pages()))?;
        }

        for page in changed.replaced {
            writer.live.remove(page);
        }
        for page in changed.fresh {
            writer.live.insert(page);
        }
        let transaction = before.header.meta.transaction();
        writer.earlier.push((transaction, Arc::downgrade(&before)));
        self.sealed.store(Arc::new(SealedCommit {
            map,
            header,
            trees,
            _pin: Mutex::new(pin),
        }));
        writer.is_ahead = false;

        // LMDB may not have written the free pages at the end of the file, but they need disk
        // blocks too.
        if let Err(error) = self.file.extend_to(self.sealed().file_bytes()) {
            log::warn!(
                "{}: the data file cannot be extended: {error}",
                self.dir.display()
            );
        }
        Ok(())
    }

    /// Reads the meta page that LMDB has written for `transaction`. Checks its transaction id, page
    /// size and page count, which the check of the trees does not cover.
    fn read_committed_meta(
        &self,
        before: &SealedCommit,
        transaction: u64,
    ) -> Result<Meta, WriteError> {
        let page_bytes = before.map.page_bytes();
        let is_plausible = |meta: &Meta| {
            meta.transaction() == transaction
                && meta.page_bytes() == page_bytes
                && (before.pages()..=self.map_bytes / page_bytes as u64).contains(&meta.pages())
        };
        let meta = read_meta(&self.data, page_bytes, transaction % META_PAGES)?;
        meta.filter(is_plausible)
            .ok_or_else(|| Damage::new("a commit has written a wrong meta page").into())
    }

    /// Converts the error of a failed LMDB commit. If the disk is full, returns
    /// [`WriteError::DiskFull`], provided that LMDB still accepts write transactions.
    ///
    /// The environment remains usable even if the disk filled up during the sync, because no meta
    /// page refers to the failed transaction's pages, and every earlier transaction was synced
    /// before its meta page was written.
    fn classify_failed_commit(&self, error: heed::Error) -> WriteError {
        if !self.reserve.is_disk_full(&error) {
            return error.into();
        }
        // If writing the meta page failed, LMDB refuses all further write transactions.
        match self.env.write_txn() {
            Ok(_) => WriteError::DiskFull,
            Err(error) => WriteError::Failed(error),
        }
    }
}

impl SealedCommit {
    pub(super) fn tree(&self, tree: TreeId) -> TreeRecord {
        match tree {
            TreeId::FreeList => self.header.meta.free_list(),
            TreeId::Main => self.header.meta.main_tree(),
            TreeId::Rows(keyspace) => self.trees[keyspace.index()],
        }
    }

    /// Returns the root of a keyspace, or `None` if the keyspace is empty.
    pub(super) fn root(&self, keyspace: Keyspace) -> Option<Link> {
        self.trees[keyspace.index()].root
    }

    pub(super) fn format(&self) -> Option<FormatVersion> {
        self.header.format()
    }

    /// Returns the number of pages in the commit, used or free.
    pub(super) fn pages(&self) -> u64 {
        self.header.meta.pages()
    }

    /// Returns the total size of all pages, used or free, in bytes.
    pub(super) fn file_bytes(&self) -> u64 {
        self.pages() * self.map.page_bytes() as u64
    }

    /// Returns the total size of the pages in use, in bytes.
    pub(super) fn used_bytes(&self) -> u64 {
        used_bytes(&self.header.meta, &self.trees)
    }
}

impl fmt::Debug for SealedCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedCommit({})", self.header.meta.transaction())
    }
}

/// Returns the total size in bytes of the pages that a commit uses, including the meta pages and
/// LMDB's own trees.
pub(super) fn used_bytes(meta: &Meta, trees: &KeyspaceTrees) -> u64 {
    let own_trees = [meta.free_list(), meta.main_tree()];
    let pages = trees.iter().chain(&own_trees).map(|tree| tree.pages);
    let pages = pages.fold(META_PAGES, u64::saturating_add);
    pages.saturating_mul(meta.page_bytes() as u64)
}

fn verify_meta_page(data: &File, sealed: &SealedCommit) -> Result<(), WriteError> {
    let meta = sealed.header.meta;
    let number = meta.transaction() % META_PAGES;
    if read_meta(data, meta.page_bytes(), number)? != Some(meta) {
        return Err(Damage::new("a meta page of `data.mdb` has changed").into());
    }
    Ok(())
}

/// Durably rolls `data.mdb` back to the sealed commit that `header` describes. Overwrites the other
/// meta page, so that LMDB cannot select a newer commit whose checksums were never made durable.
/// Returns the opened `data.mdb`.
fn return_to_sealed_commit(
    dir: &Path,
    checksums: &ChecksumFile,
    header: &Header,
) -> io::Result<File> {
    // Write the header again. If the previous process failed to sync the header, it may exist only
    // in the page cache.
    checksums.rewrite_headers(header)?;

    // Always overwrite the other meta page. It may contain an unsealed commit on the disk even if
    // the page cache shows otherwise.
    let data = File::options()
        .read(true)
        .write(true)
        .open(dir.join(data_file::NAME))?;
    let transaction = header.meta.transaction();
    let number = (transaction + 1) % META_PAGES;
    let older = header.meta.with_transaction(transaction.saturating_sub(1));
    let offset = number * header.meta.page_bytes() as u64;

    // Write the whole page. To write a part, the kernel would read the page, which may fail.
    let mut page = older.encode_page(number).to_vec();
    page.resize(header.meta.page_bytes(), 0);
    data.write_all_at(&page, offset)?;
    data.sync_data()?;
    Ok(data)
}

/// Checks that the new commit `meta` equals the commit `before` with `changes` applied. Returns the
/// new trees of the keyspaces, and the pages that the commit started and stopped using.
fn check_commit(
    before: &SealedCommit,
    writer: &Writer,
    map: &PageMap,
    meta: &Meta,
    changes: &[RowChange<'_>],
) -> Result<(KeyspaceTrees, PageChanges), Damage> {
    let old_meta = &before.header.meta;
    let mut check = CommitCheck::new(map, &writer.live);
    check.main_tree(old_meta.main_tree(), meta.main_tree())?;
    let trees = read_keyspace_trees(map.pages(), meta)?;

    // The sort is stable, so the reversal keeps the last change of each row.
    let mut changes: Vec<RowChange<'_>> = changes.to_vec();
    changes.sort_by_key(|change| (change.keyspace, change.key));
    changes.reverse();
    changes.dedup_by_key(|change| (change.keyspace, change.key));
    changes.reverse();

    for keyspace in Keyspace::ALL {
        let start = changes.partition_point(|change| change.keyspace < keyspace);
        let end = changes.partition_point(|change| change.keyspace <= keyspace);
        let index = keyspace.index();
        check.keyspace(before.trees[index], trees[index], &changes[start..end])?;
    }

    let oldest_read = writer
        .earlier
        .first()
        .map_or(old_meta.transaction(), |(id, _)| *id);
    check.free_list(
        old_meta.free_list(),
        meta.free_list(),
        oldest_read,
        meta.transaction(),
    )?;
    Ok((trees, check.finish(old_meta.pages()..meta.pages())?))
}

fn digest_after(digest: u64, changed: &PageChanges, table: &ChecksumTable) -> u64 {
    let share = |page: &u64| digest_of(*page, table.get(*page));
    let kept = changed.replaced.iter().map(share);
    let kept = kept.fold(digest, u64::wrapping_sub);
    changed
        .fresh
        .iter()
        .map(share)
        .fold(kept, u64::wrapping_add)
}
