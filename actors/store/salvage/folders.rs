//! The directories that a salvage uses inside a node's directory `store`.
//!
//! ```text
//! db/           the store
//! salvaging/    the new store while it is written; removed after a crash
//! salvaged/     the complete new store with its report; moved into place after a crash
//! damaged-N/    the files of the Nth damaged store, and `report.txt`
//! ```
//!
//! Renaming `salvaging` to `salvaged` commits the salvage. Until then `db` keeps all its rows, so a
//! crash or a full disk loses nothing.

use super::{Losses, SalvageError, check_essential_rows};
use crate::journal::JournalHeader;
use crate::journal::disk::{self, DiskFile};
use crate::journalled::{StoreOptions, files_folder, marks, store_folder};
use crate::lmdb::databases::lock_folder;
use crate::lmdb::replacement::remove_folder;
use crate::lmdb::{self, LmdbOptions, LmdbTree, OpenError, Remains, Unusable, data_file, reserve};
use crate::{CommitError, Damage, migration};
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use troupe_base::limits::{DAMAGED_STORES_MAX, SALVAGE_LOG_LINES_MAX, STORE_RESERVE_BYTES_MAX};
use troupe_base::whole_file::{self, sync_dir};

const SALVAGING: &str = "salvaging";
const SALVAGED: &str = "salvaged";
const DAMAGED_PREFIX: &str = "damaged-";
const REPORT: &str = "report.txt";

/// The report that was saved when a damaged store was salvaged or replaced with an empty store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SalvageReport {
    /// The directory `damaged-N` that contains the report and the damaged files.
    pub dir: PathBuf,
    /// The text of the report, which says what was damaged and which key ranges were lost.
    pub text: String,
    /// Whether the directory still contains the files of the damaged store, and not just the
    /// report.
    pub has_files: bool,
}

/// A lock on the directory `store` that prevents other processes from opening or salvaging the
/// store while its subdirectories are renamed.
pub(crate) struct StoreLock(File);

impl Drop for StoreLock {
    fn drop(&mut self) {
        // Closing the file would not release the lock while a forked child shares it.
        let _ = self.0.unlock();
    }
}

/// Returns the reports of all salvages and store replacements on the node whose directory is
/// `home`, oldest first.
///
/// # Errors
/// Returns the I/O error if a directory cannot be read.
pub fn reports(home: &Path) -> io::Result<Vec<SalvageReport>> {
    let report = |(_, dir): (u64, PathBuf)| {
        let mut entries = fs::read_dir(&dir)?.flatten();
        Ok(SalvageReport {
            has_files: entries.any(|entry| entry.file_name() != REPORT),
            text: fs::read_to_string(dir.join(REPORT)).unwrap_or_default(),
            dir,
        })
    };
    damaged_folders(home)?.into_iter().map(report).collect()
}

/// Deletes the files that were kept from damaged stores, but keeps the salvage reports. Call this
/// only if the new store and the other replicas together have all intact rows of those files.
///
/// # Errors
/// Returns the I/O error if a file cannot be listed or removed. The call can safely be retried.
pub fn remove_damaged_files(home: &Path) -> io::Result<()> {
    let folders = damaged_folders(home)?;
    folders.iter().try_for_each(|(_, dir)| remove_files(dir))
}

/// Deletes everything in the directory of a damaged store except its report.
fn remove_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != REPORT {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// The result of [`rebuild_checksums`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebuildResult {
    /// `data.sums` was missing or damaged, and has been replaced.
    Rebuilt,
    /// `data.sums` is intact, and no file was changed.
    NotNeeded,
}

/// Rebuilds the checksum file `data.sums` of a stopped node from the current contents of
/// `data.mdb`. An intact `data.sums` is never replaced.
///
/// Damage that has left a page well formed becomes undetectable, except in rows that have their own
/// checksums. The store is salvaged when it is next opened, which checks those rows.
///
/// # Errors
/// [`OpenError`], for example if the node is running. The store is then unchanged.
pub fn rebuild_checksums(home: &Path) -> Result<RebuildResult, OpenError> {
    let dir = files_folder(home);
    let _store_lock = lock_store(home)?;
    finish_interrupted(home)?;
    crate::integrity::lost_files::check(home, &dir, true)?;
    let _in_use = lock_folder(&dir)?;
    lmdb::rebuild_checksums(&dir)
}

/// Locks the node's directory `store`, or fails with [`OpenError::InUse`] if it is already locked.
/// The lock file in `store/db` is not sufficient, because a salvage renames `db`.
pub(crate) fn lock_store(home: &Path) -> Result<StoreLock, OpenError> {
    let dir = store_folder(home);
    let folder = File::open(&dir).map_err(|source| OpenError::io(&dir, source))?;
    match folder.try_lock() {
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { dir }),
        // Some network file systems cannot lock a directory. The lock file in `db` still protects
        // the store there.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(StoreLock(folder)),
    }
}

/// Cleans up after a salvage that a crash has interrupted. Deletes the new store if it was
/// incomplete, and moves it into place if it was already committed.
pub(crate) fn finish_interrupted(home: &Path) -> Result<(), OpenError> {
    let store = store_folder(home);
    let finished = remove_folder(&store.join(SALVAGING)).and_then(|()| install(home));
    finished.map_err(|source| OpenError::io(&store, source))
}

/// Replaces the damaged store with a new store that contains its intact rows, and keeps the damaged
/// files with a report. `damage` is the damage that triggered the salvage, and is quoted in the log
/// and the report.
pub(crate) fn salvage(
    home: &Path,
    options: &StoreOptions,
    damage: &Damage,
) -> Result<(), OpenError> {
    let dir = files_folder(home);
    log::error!(
        "{}: the store is damaged, and is salvaged now, which reads and copies all of it: {damage}",
        dir.display()
    );
    let _in_use = lock_folder(&dir)?;
    let mut remains = Remains::survey(&dir)?;
    remains.add_gaps(migration::find_gaps(&dir, &remains)?);

    let losses = stage(home, |staged| copy_store(&dir, &remains, staged, options))?;
    let report = format!("The store was salvaged because it was damaged: {damage}.\n{losses}");
    commit(home, &report)?;

    for line in losses.to_string().lines().take(SALVAGE_LOG_LINES_MAX) {
        log::warn!("salvage: {line}");
    }
    Ok(())
}

/// Replaces the store with an empty store. A directory `damaged-N` gets a report that states
/// `reason`, and also the old files if the disk has room for them.
pub(crate) fn replace_with_empty(
    home: &Path,
    options: &StoreOptions,
    reason: &str,
) -> Result<(), OpenError> {
    let dir = files_folder(home);
    let _in_use = lock_folder(&dir)?;
    stage(home, |staged| {
        // If the old store has filled the disk, the new store might never fit. Keep the old store.
        let needed_bytes = 2 * reserve::size_in(&dir).unwrap_or(0);
        if !reserve::has_room(&dir, needed_bytes) {
            return Err(SalvageError::NoSpace { needed_bytes });
        }
        create_tree(staged, options, None).map(drop)
    })?;
    let report = format!("The store was replaced with an empty one: {reason}\n");
    commit(home, &report)
}

/// Calls `write` to create a new store in the directory [`SALVAGING`], and removes that directory
/// if `write` fails. First deletes the files of the latest damaged store, if more than
/// [`DAMAGED_STORES_MAX`] would otherwise be kept.
fn stage<T>(
    home: &Path,
    write: impl FnOnce(&Path) -> Result<T, SalvageError>,
) -> Result<T, OpenError> {
    let dir = files_folder(home);
    let staged = store_folder(home).join(SALVAGING);
    let io = |source| OpenError::io(home, source);
    let earlier = reports(home).map_err(io)?;
    let kept = earlier.iter().filter(|report| report.has_files);
    for report in kept.skip(DAMAGED_STORES_MAX - 1) {
        remove_files(&report.dir).map_err(io)?;
    }

    // Free the damaged store's disk reserve. It is only needed for deletions, and this store will
    // not be written again.
    let _ = fs::remove_file(dir.join(reserve::NAME));

    write(&staged).map_err(|cause| {
        // If the removal fails, it is retried when the store is next opened.
        let _ = remove_folder(&staged);
        match cause {
            SalvageError::Essential(lost) => OpenError::unusable(&dir, Unusable::Structure(lost)),
            SalvageError::Journal(source) => OpenError::journal(&dir, source),
            cause => OpenError::NotSalvaged { dir, cause },
        }
    })
}

/// Copies the intact rows (`remains`) and the journal records of the damaged store in `dir` to a
/// new store in `staged`, and returns what was lost. First checks that the disk has enough free
/// space.
fn copy_store(
    dir: &Path,
    remains: &Remains,
    staged: &Path,
    options: &StoreOptions,
) -> Result<Losses, SalvageError> {
    check_essential_rows(remains.gaps())?;
    let header = marks::journal_of(&remains)?;
    let journal = header.map(|header| DiskFile::open_with(dir, header));
    let journal = journal.transpose()?;

    let needed_bytes = remains.used_bytes() + header.map_or(0, |header| header.capacity);
    if !reserve::has_room(dir, needed_bytes) {
        return Err(SalvageError::NoSpace { needed_bytes });
    }

    if let Some(header) = header {
        create_journal(staged, header)?;
    }
    let tree = create_tree(staged, options, Some(remains.page_bytes()))?;
    let copy = || super::copy(remains, remains.gaps(), journal.as_ref(), &tree);
    let losses = copy().map_err(|error| match error {
        // The estimate was too low, because it omits the new store's disk reserve and free pages.
        SalvageError::Unwritten(CommitError::DiskFull) => SalvageError::NoSpace {
            needed_bytes: 2 * needed_bytes,
        },
        error => error,
    })?;

    // A lost record may contain a Paxos promise on which peers rely.
    match losses.journal_gap() {
        Some(gap) if !options.may_resume_epoch => Err(SalvageError::Journal(gap.into())),
        Some(_) | None => Ok(losses),
    }
}

fn create_journal(staged: &Path, header: JournalHeader) -> Result<(), SalvageError> {
    let created = fs::create_dir_all(staged).and_then(|()| DiskFile::create(staged, header));
    let uncreated = |source| SalvageError::Uncreated(Box::new(OpenError::io(staged, source)));
    created.map(drop).map_err(uncreated)
}

/// Creates the empty LMDB tree of a new store in `staged`. The callers drop the tree without
/// recording a clean shutdown, so the store begins a new epoch when it is next opened.
fn create_tree(
    staged: &Path,
    options: &StoreOptions,
    page_bytes: Option<usize>,
) -> Result<LmdbTree, SalvageError> {
    let options = LmdbOptions {
        map_size: options.map_size,
        fresh_epoch: options.fresh_epoch,
    };
    LmdbTree::open_with_page_size(staged, &options, page_bytes)
        .map_err(|error| SalvageError::Uncreated(Box::new(error)))
}

/// Writes `report` into the directory [`SALVAGING`], commits the new store by renaming that
/// directory to [`SALVAGED`], and then replaces the damaged store with the new store.
fn commit(home: &Path, report: &str) -> Result<(), OpenError> {
    let store = store_folder(home);
    let staged = store.join(SALVAGING);
    whole_file::write(&staged.join(REPORT), report.as_bytes())
        .and_then(|()| sync_dir(&staged))
        .and_then(|()| fs::rename(&staged, store.join(SALVAGED)))
        .and_then(|()| sync_dir(&store))
        .and_then(|()| install(home))
        .map_err(|source| OpenError::io(&store, source))
}

/// If the directory [`SALVAGED`] exists, moves the damaged store to `damaged-N` and moves the
/// salvaged store into its place. This is safe to call again after a crash at any step.
fn install(home: &Path) -> io::Result<()> {
    let store = store_folder(home);
    let salvaged = store.join(SALVAGED);
    let files = files_folder(home);
    if !fs::exists(&salvaged)? {
        return Ok(());
    }
    // A salvage commits only a complete store, so something else has created or changed the
    // directory.
    if !fs::exists(salvaged.join(data_file::NAME))? {
        return Err(io::Error::other(format!(
            "the directory `{SALVAGED}` is reserved for a repaired store, but contains no `{}`. \
             Nothing was changed: move that directory elsewhere, and start the node again",
            data_file::NAME
        )));
    }

    if fs::exists(&files)? {
        if fs::exists(salvaged.join(REPORT))? {
            fs::rename(salvaged.join(REPORT), files.join(REPORT))?;
            sync_dir(&files)?;
        }
        let number = damaged_folders(home)?.last().map_or(0, |(last, _)| *last) + 1;
        let kept = store.join(format!("{DAMAGED_PREFIX}{number}"));
        move_folder(&files, &kept)?;
        sync_dir(&store)?;
        log::warn!(
            "the damaged files and a report are kept in {}",
            kept.display()
        );
    }

    // An empty store has no journal yet.
    if !fs::exists(salvaged.join(disk::NAME))? {
        make_room_for_refill(home)?;
    }
    fs::rename(&salvaged, &files)?;
    sync_dir(&store)
}

/// Renames a directory. Moves its entries one by one if the directory itself cannot be renamed, as
/// in a lower layer of overlayfs.
fn move_folder(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
        renamed => return renamed,
    }
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        move_folder(&from.join(&name), &to.join(&name))?;
    }
    sync_dir(to)?;
    fs::remove_dir(from)
}

/// Deletes the files of the damaged stores unless the disk also has room for a new store that is as
/// large as the latest damaged store.
fn make_room_for_refill(home: &Path) -> io::Result<()> {
    let Some((_, latest)) = damaged_folders(home)?.pop() else {
        return Ok(());
    };
    let mut needed_bytes = 2 * STORE_RESERVE_BYTES_MAX;
    for entry in fs::read_dir(&latest)? {
        needed_bytes = needed_bytes.saturating_add(entry?.metadata()?.len());
    }
    if reserve::has_room(&latest, needed_bytes) {
        return Ok(());
    }
    log::warn!("the damaged files are deleted, because the new store needs their space");
    remove_damaged_files(home)?;

    // While any file is left beside the report, the node knows that it has yet to recover.
    let _ = File::create(latest.join("files-deleted"));
    Ok(())
}

/// Returns the number and path of each directory `damaged-N`, in ascending order.
fn damaged_folders(home: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(store_folder(home)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut folders = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let number = name
            .to_str()
            .and_then(|name| name.strip_prefix(DAMAGED_PREFIX));
        let number = number.and_then(|number| number.parse::<u32>().ok());
        folders.extend(number.map(|number| (u64::from(number), entry.path())));
    }
    folders.sort();
    Ok(folders)
}
