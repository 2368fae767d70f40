//! Rejects commits while the store's files are not at their paths.
//!
//! A process can keep writing to a file that was deleted, replaced, renamed or hidden by a mount,
//! and the next start would not find those writes. So the committer checks before each commit that
//! every path still leads to the file that the store has open. Reads do not depend on the paths.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use troupe_store::segments::SegmentDigests;
use troupe_store::timelines::Timelines;
use troupe_store::{CommitError, Epoch, Store, StoreError, StoreSnapshot, Write};

/// The files that contain the store's data, relative to `metadata_dir`.
///
/// The store must keep each file open, so that its inode number is not reused, and must not replace
/// a file while the committer runs. A compaction replaces `data.mdb` and `data.sums` only after the
/// committer has stopped.
const FILES: &[&str] = &[
    "store/db/data.mdb",
    "store/db/data.sums",
    "store/db/journal",
];

/// The paths of the [`FILES`], with the identities of the files that the store has open.
#[derive(Clone, Debug)]
pub(super) struct StoreFiles(Vec<(PathBuf, FileId)>);

/// The store as the committer uses it: commits fail with [`CommitError::FilesMissing`] for as long
/// as one of the [`FILES`] is not at its path. Readers use the store directly.
pub(super) struct GuardedStore {
    store: Arc<dyn Store>,
    files: StoreFiles,
    /// Whether a file was missing at the last check. Used to log only when that changes.
    was_missing: AtomicBool,
}

/// Identifies a file independently of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FileId {
    device: u64,
    inode: u64,
}

impl StoreFiles {
    /// Records the identities of the files of the store that was just opened in `metadata_dir`.
    pub(super) fn identify(metadata_dir: &Path) -> io::Result<StoreFiles> {
        let paths = FILES.iter().map(|name| metadata_dir.join(name));
        let files = paths.map(|path| FileId::at(&path).map(|id| (path, id)));
        files.collect::<io::Result<_>>().map(StoreFiles)
    }

    /// Returns the first of the store's paths that no longer refers to the file that the store has
    /// open, or `None` if all files are in place.
    pub(super) fn first_missing(&self) -> Option<&Path> {
        let missing = self.0.iter().find(|(path, id)| id.is_gone_from(path));
        missing.map(|(path, _)| path.as_path())
    }
}

impl GuardedStore {
    pub(super) fn new(store: Arc<dyn Store>, files: StoreFiles) -> GuardedStore {
        GuardedStore {
            store,
            files,
            was_missing: AtomicBool::new(false),
        }
    }

    /// Checks that all files are at their paths, and logs when the result changes.
    fn check_files(&self) -> Result<(), CommitError> {
        let missing = self.files.first_missing();
        let was_missing = self.was_missing.swap(missing.is_some(), Ordering::Relaxed);

        match (missing, was_missing) {
            (Some(path), false) => log::error!(
                "{} was removed, replaced or moved while the node has it open, so the node rejects \
                 all writes. Do not stop the node before you have followed the advice of the alarm \
                 `store_missing`",
                path.display()
            ),
            (None, true) => log::info!("the store's files are back, and the node accepts writes"),
            (Some(_), true) | (None, false) => {}
        }
        missing.map_or(Ok(()), |_| Err(CommitError::FilesMissing))
    }
}

impl FileId {
    fn at(path: &Path) -> io::Result<FileId> {
        let file = fs::metadata(path)?;
        Ok(FileId {
            device: file.dev(),
            inode: file.ino(),
        })
    }

    /// Returns whether `path` certainly no longer refers to this file, because it is missing or
    /// refers to another file. Returns false after an inconclusive error, such as a denied
    /// permission or a lack of memory.
    fn is_gone_from(self, path: &Path) -> bool {
        match FileId::at(path) {
            Ok(found) => found != self,
            Err(error) => matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle
            ),
        }
    }
}

impl Store for GuardedStore {
    fn commit(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError> {
        self.check_files()?;
        self.store.commit(writes)
    }

    fn check_free_space(&self) -> Result<(), CommitError> {
        self.check_files()?;
        self.store.check_free_space()
    }

    fn snapshot(&self) -> Result<StoreSnapshot<'_>, StoreError> {
        self.store.snapshot()
    }

    fn digests(&self) -> &SegmentDigests {
        self.store.digests()
    }

    fn timelines(&self) -> &Timelines {
        self.store.timelines()
    }

    fn epoch(&self) -> Epoch {
        self.store.epoch()
    }

    fn end_epoch(&self) {
        self.store.end_epoch();
    }
}
