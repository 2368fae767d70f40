//! Errors of opening a store.

use crate::error::DAMAGE_ADVICE;
use crate::integrity::lost_files::FileLoss;
use crate::journal::JournalError;
use crate::{CommitError, FailureCause, StoreError};
use heed::MdbError;
use std::io;
use std::path::{Path, PathBuf};
use troupe_base::format::{FormatVersion, SUPPORTED};

/// The environment was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{} is in use by another process: stop that one, or choose another folder", dir.display())]
    InUse { dir: PathBuf },
    /// A later version of this program wrote it.
    #[error(
        "{} has format version {found}, and this program supports {SUPPORTED}: a node cannot go back after an upgrade was \
         finalised. Install the newer program; the store is unchanged",
        dir.display()
    )]
    NewerFormat { dir: PathBuf, found: FormatVersion },
    /// An upgrade was skipped, or not finalised.
    #[error(
        "{} has format version {found}, and this program supports {SUPPORTED}: first install the release that added format \
         version {}, and run `troupe upgrade finalize`. The store is unchanged",
        dir.display(), found.0 + 1
    )]
    OlderFormat { dir: PathBuf, found: FormatVersion },
    /// Stored data is missing. No empty store was created in its place.
    #[error(
        "{}: {loss}. Check that its disk is mounted, and that it was copied whole. If it is lost, \
         {DAMAGE_ADVICE}. To begin anew, without the items, buckets and access keys that were \
         stored here, move everything out of {}",
        dir.display(), home.display(),
    )]
    Lost {
        dir: PathBuf,
        loss: FileLoss,
        /// The folder to clear in order to start empty.
        home: PathBuf,
    },
    /// Its rows cannot be read.
    #[error(transparent)]
    Unreadable(#[from] StoreError),
    /// A row that every environment has is missing or unreadable.
    #[error("{} is not a store, or is corrupt: row `{row}`", dir.display())]
    Corrupt { dir: PathBuf, row: &'static str },
    /// The tree has lost a whole keyspace.
    #[error("{}: `data.mdb` has lost its keyspace `{name}`: {DAMAGE_ADVICE}", dir.display())]
    KeyspaceLost { dir: PathBuf, name: &'static str },
    /// The node's user may not use the folder, or a file in it.
    #[error(
        "{}: permission denied. If another user, such as root, has copied files there, give \
         `metadata_dir` back to the node's user with `chown -R`",
        dir.display()
    )]
    Denied { dir: PathBuf },
    /// An operation on a file in the folder failed.
    #[error("{}: {source}", dir.display())]
    Io { dir: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    Journal { path: PathBuf, source: JournalError },
    /// The system refused the memory map.
    #[error(
        "{}: a map of {map_size} bytes does not fit into the free address space of this process: lower `lmdb_map_size`, \
         or raise the limit (`ulimit -v`, `LimitAS=`)",
        dir.display()
    )]
    AddressSpace {
        dir: PathBuf,
        /// The size that was refused, in bytes.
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

/// Why the opening transaction was aborted.
pub(super) enum OpenAbort {
    Known(OpenError),
    KeyspaceLost(&'static str),
    Lmdb(heed::Error),
}

impl OpenAbort {
    pub(super) fn at(self, dir: &Path) -> OpenError {
        match self {
            OpenAbort::Known(error) => error,
            OpenAbort::KeyspaceLost(name) => OpenError::KeyspaceLost {
                dir: dir.to_path_buf(),
                name,
            },
            OpenAbort::Lmdb(error) => OpenError::lmdb(dir, error),
        }
    }
}

impl From<heed::Error> for OpenAbort {
    fn from(error: heed::Error) -> OpenAbort {
        OpenAbort::Lmdb(error)
    }
}

impl OpenError {
    /// Classifies a failed operation on a file in `dir`.
    pub fn io(dir: &Path, source: io::Error) -> OpenError {
        let dir = dir.to_path_buf();
        match source.kind() {
            io::ErrorKind::PermissionDenied => OpenError::Denied { dir },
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

/// Classifies a failed step of a transaction. LMDB aborts the transaction, so nothing of it is
/// stored.
impl From<heed::Error> for CommitError {
    fn from(error: heed::Error) -> CommitError {
        match error {
            heed::Error::Mdb(MdbError::MapFull) => CommitError::MapFull,
            other => FailureCause::from(other).into(),
        }
    }
}

impl From<heed::Error> for StoreError {
    fn from(error: heed::Error) -> StoreError {
        StoreError::Unreadable(FailureCause::from(error).into())
    }
}

impl From<heed::Error> for FailureCause {
    fn from(error: heed::Error) -> FailureCause {
        FailureCause::Lmdb(Box::new(error))
    }
}
