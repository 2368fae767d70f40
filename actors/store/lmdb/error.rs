//! Errors of opening a store, and of committing to its LMDB environment.

use crate::error::DAMAGE_ADVICE;
use crate::integrity::lost_files::FileLoss;
use crate::journal::{JournalError, disk};
use crate::salvage::SalvageError;
use crate::{Damage, FailureCause};
use rustix::io::Errno;
use std::io;
use std::path::{Path, PathBuf};
use troupe_base::format::{FormatVersion, SUPPORTED};

/// An error while opening a store.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{} is in use by another process: stop that process, or choose another directory", dir.display())]
    InUse { dir: PathBuf },
    /// The store was written by a newer release, in a format version that this build does not
    /// support.
    #[error(
        "{} has format version {found}, and this build supports {SUPPORTED}: a node cannot go \
         back after an upgrade was finalised. Install the newer release; the store is unchanged",
        dir.display()
    )]
    NewerFormat { dir: PathBuf, found: FormatVersion },
    /// Files of an existing store are missing. An empty store is deliberately not created in their
    /// place.
    #[error(
        "{}: {loss}. Check that its disk is mounted, and that it was copied whole. If it is lost, \
         {DAMAGE_ADVICE}. To begin anew, without the items, buckets and access keys that were \
         stored here, move everything out of {}",
        dir.display(), home.display(),
    )]
    Lost {
        dir: PathBuf,
        loss: FileLoss,
        /// The directory that the operator must empty in order to start with a new, empty store.
        home: PathBuf,
    },
    /// The store was written by a development build from before the first release.
    #[error(
        "{} has format version {found}, which only development builds have written, and this \
         build supports {SUPPORTED}: export the items with the build that wrote the store, and \
         import them into a new store. The store is unchanged",
        dir.display()
    )]
    UnreleasedFormat { dir: PathBuf, found: FormatVersion },
    /// The directory contains an on-disk snapshot that was not written completely.
    #[error("{} is an unfinished copy of a store: restore another snapshot", dir.display())]
    Unfinished { dir: PathBuf },
    /// The store is damaged, and must be [salvaged](crate::salvage) before it can be opened.
    /// [`NodeStore::open_in`](crate::journalled::NodeStore::open_in) salvages the store
    /// automatically, and returns this error only if the salvaged store is immediately found to be
    /// damaged again.
    #[error(
        "{}: the store is damaged: {damage}. Check the disk and the memory, and start the node again. If the error \
         returns, replace the disk, and {DAMAGE_ADVICE}",
        dir.display()
    )]
    Damaged { dir: PathBuf, damage: Damage },
    /// The store is too damaged to be salvaged. Its rows have not been modified.
    #[error("{}: the store is damaged: {cause}", dir.display())]
    Unusable { dir: PathBuf, cause: Unusable },
    /// The store is damaged, and the attempt to salvage it failed. Its rows have not been modified.
    #[error(
        "{}: the store is damaged, and cannot be salvaged now: {cause}. The store is unchanged. You can instead \
         {DAMAGE_ADVICE}",
        dir.display()
    )]
    NotSalvaged { dir: PathBuf, cause: SalvageError },
    /// The user that runs the node lacks permission to access the directory or a file in it.
    #[error(
        "{}: permission denied. If another user, such as root, has copied files there, give \
         `metadata_dir` back to the node's user with `chown -R`",
        dir.display()
    )]
    Denied { dir: PathBuf },
    /// An I/O operation on a file in the store's directory failed.
    #[error("{}: {source}", dir.display())]
    Io { dir: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    Journal { path: PathBuf, source: JournalError },
    /// The memory map does not fit into the address space of the process.
    #[error(
        "{}: a map of {map_size} bytes does not fit into the free address space of this process: lower `lmdb_map_size`, \
         or raise the limit (`ulimit -v`, `LimitAS=`)",
        dir.display()
    )]
    AddressSpace {
        dir: PathBuf,
        /// The requested size of the memory map, in bytes.
        map_size: usize,
    },
    #[error(
        "{}: its file system lacks shared memory maps, which the store needs: put `metadata_dir` \
         on ext4, XFS, Btrfs or ZFS. With mergerfs, use one of the pool's disks directly",
        dir.display()
    )]
    NoMemoryMaps { dir: PathBuf },
    #[error("{}: LMDB: {source}", dir.display())]
    Lmdb { dir: PathBuf, source: heed::Error },
}

/// The reason why a store cannot be salvaged.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    /// The checksum file is missing, damaged or out of date, so no page can be verified. The text
    /// completes the sentence "`data.sums` …".
    #[error(
        "`data.sums`, which has the checksums of the store, {0}. Copy it together with `data.mdb`, \
         or {DAMAGE_ADVICE}. If there is no other copy of the data, run `troupe meta \
         rebuild-checksums`, which trusts `data.mdb` as it is"
    )]
    Checksums(String),
    /// Essential rows are lost, without which the rest of the store cannot be used: the roots of
    /// the keyspaces, or rows of the control plane.
    #[error("{0}, so the store cannot be salvaged: {DAMAGE_ADVICE}")]
    Structure(Damage),
    /// The journal is missing or damaged.
    #[error("journal: {0}")]
    Journal(#[source] JournalError),
}

impl OpenError {
    pub(crate) fn unusable(dir: &Path, cause: Unusable) -> OpenError {
        let dir = dir.to_path_buf();
        OpenError::Unusable { dir, cause }
    }

    pub(crate) fn damaged(dir: &Path, damage: Damage) -> OpenError {
        let dir = dir.to_path_buf();
        OpenError::Damaged { dir, damage }
    }

    /// Converts an error from reading or replaying the journal in `dir`. A lost, incomplete or
    /// mismatched journal becomes [`OpenError::Unusable`], damage to the tree becomes
    /// [`OpenError::Damaged`], and any other error becomes [`OpenError::Journal`].
    pub(crate) fn journal(dir: &Path, source: JournalError) -> OpenError {
        let damage = match &source {
            JournalError::Unreadable(error) => error.damage(),
            JournalError::Unwritable(error) => error.damage(),
            JournalError::Gap(_) | JournalError::Foreign => {
                return OpenError::unusable(dir, Unusable::Journal(source));
            }
            JournalError::Io(_) => None,
        };
        match damage {
            Some(damage) => OpenError::damaged(dir, damage),
            None => OpenError::Journal {
                path: dir.join(disk::NAME),
                source,
            },
        }
    }

    /// Converts an I/O error on a file in `dir`. A permission error becomes [`OpenError::Denied`],
    /// an unsupported memory map becomes [`OpenError::NoMemoryMaps`], and any other error becomes
    /// [`OpenError::Io`].
    pub fn io(dir: &Path, source: io::Error) -> OpenError {
        let dir = dir.to_path_buf();
        match source.kind() {
            io::ErrorKind::PermissionDenied => OpenError::Denied { dir },
            _ if Errno::from_io_error(&source) == Some(Errno::NODEV) => {
                OpenError::NoMemoryMaps { dir }
            }
            _ => OpenError::Io { dir, source },
        }
    }

    pub(super) fn lmdb(dir: &Path, source: heed::Error) -> OpenError {
        match source {
            heed::Error::Io(source) => OpenError::io(dir, source),
            source => OpenError::Lmdb {
                dir: dir.to_path_buf(),
                source,
            },
        }
    }
}

impl From<heed::Error> for FailureCause {
    fn from(error: heed::Error) -> FailureCause {
        FailureCause::Lmdb(Box::new(error))
    }
}

/// The reason why an LMDB commit failed. None of the commit's changes are visible to readers.
#[derive(Debug)]
pub(super) enum WriteError {
    /// The environment has reached its size limit. It remains usable.
    MapFull,
    /// The disk is full. The environment remains usable.
    DiskFull,
    /// A page has failed its verification.
    Damaged(Damage),
    /// An operation on a file has failed, and the environment must be reopened.
    Failed(heed::Error),
}

impl WriteError {
    /// Converts the error into an [`OpenError`], for a caller that is opening or copying the
    /// environment in `dir`.
    pub(super) fn at(self, dir: &Path) -> OpenError {
        match self {
            WriteError::MapFull => OpenError::lmdb(dir, heed::MdbError::MapFull.into()),
            WriteError::DiskFull => OpenError::io(dir, rustix::io::Errno::NOSPC.into()),
            WriteError::Damaged(damage) => OpenError::damaged(dir, damage),
            WriteError::Failed(error) => OpenError::lmdb(dir, error),
        }
    }
}

impl From<Damage> for WriteError {
    fn from(damage: Damage) -> WriteError {
        WriteError::Damaged(damage)
    }
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> WriteError {
        WriteError::Failed(error.into())
    }
}

impl From<heed::Error> for WriteError {
    fn from(error: heed::Error) -> WriteError {
        use heed::MdbError::{Corrupted, CursorFull, MapFull, PageFull, PageNotFound, Problem};
        match error {
            heed::Error::Mdb(MapFull) => WriteError::MapFull,
            // LMDB reports these if it meets a damaged page that `GuardedTxn` has not verified.
            heed::Error::Mdb(Corrupted | PageNotFound | CursorFull | PageFull | Problem) => {
                Damage::new(format!("LMDB reports {error}")).into()
            }
            error => WriteError::Failed(error),
        }
    }
}
