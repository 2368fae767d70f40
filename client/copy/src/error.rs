//! Why a copy stopped.

use std::path::PathBuf;
use std::{fmt, io};

use crate::decision::Side;
use crate::report::Finding;

/// A copy that stopped. What it has written is recorded, so the next one resumes.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// A call failed for a reason that does not lie in one item.
    #[error("at the {0}: {1}")]
    Server(Side, k2v_client::Error),
    #[error("{0}. --dry-run lists such items, and --skip-errors copies all others")]
    Refused(Finding),
    /// The target looks like a copy, but the records know nothing of it.
    #[error(
        "the target has items, but lacks {absent} of the source's, and {} has no record of a copy between them. \
         The target may have deleted those items, so no item was written. Give the endpoints, bucket names and --state \
         of the earlier copy, or write the items with --add-missing",
        folder.display()
    )]
    Unrecorded {
        /// The items that the target lacks.
        absent: u64,
        /// Where the records were expected.
        folder: PathBuf,
    },
    /// The records cannot be read or written.
    #[error("cannot use the copy's records in {}: {}. --state names another folder", .0.display(), .1)]
    State(PathBuf, io::Error),
    /// Another process holds the records.
    #[error("another copy between these buckets is running: wait until it ends")]
    Busy,
    /// There is no default folder.
    #[error("this user has no home folder: name a folder for the copy's records with --state")]
    NoStateFolder,
}

impl Side {
    /// For `map_err`.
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
