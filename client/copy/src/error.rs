//! The errors that stop a copy.

use std::path::PathBuf;
use std::{fmt, io};

use crate::decision::Side;
use crate::report::Finding;

/// An error that stopped a copy. The items written so far are recorded on disk, so running the copy
/// again resumes it.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// A request to the source or target server failed, for a reason that is not specific to one
    /// item.
    #[error("at the {0}: {1}")]
    Server(Side, k2v_client::Error),
    #[error("{0}. --dry-run lists such items, and --skip-errors copies all others")]
    Refused(Finding),
    /// The target appears to hold an earlier copy of the source, but no state records exist for
    /// that copy. Items that are missing from the target may have been deleted there on purpose, so
    /// nothing was written.
    #[error(
        "the target has items, but lacks {absent} of the source's, and {} has no record of a copy \
         between them. The missing items may have been deleted at the target, so no item was \
         written. Use the same endpoints, bucket names and --state as the earlier copy, or pass \
         --add-missing to write the missing items",
        folder.display()
    )]
    Unrecorded {
        /// The number of source items that are missing from the target.
        absent: u64,
        /// The directory in which the state records were expected.
        folder: PathBuf,
    },
    /// The state records in the given directory cannot be read or written.
    #[error("cannot use the copy's records in {}: {}. Use --state to choose another directory", .0.display(), .1)]
    State(PathBuf, io::Error),
    /// Another copy between the same buckets has locked the state directory.
    #[error("another copy between these buckets is running: wait until it ends")]
    Busy,
    /// `--state` was not given, and there is no default state directory because the user has no
    /// home directory.
    #[error(
        "this user has no home directory: use --state to choose a directory for the copy's records"
    )]
    NoStateFolder,
}

impl Side {
    /// Returns a closure for `map_err` that wraps a client error in a [`CopyError::Server`] for
    /// this side.
    pub fn failed(self) -> impl Fn(k2v_client::Error) -> CopyError {
        move |error| CopyError::Server(self, error)
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Source => "source",
            Self::Target => "target",
        })
    }
}
