//! Replaces `data.mdb` and `data.sums` together in a crash-safe way, although two files cannot be
//! renamed atomically.
//!
//! The directory with the new files is renamed to `next`, which commits the replacement. The files
//! are then moved from `next` into place. After a crash, the remaining moves are finished when the
//! store is next opened.

use super::{checksum_file, data_file};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use troupe_base::whole_file::sync_dir;

const FOLDER: &str = "next";

/// Durably commits the replacement of the files in `dir` with the files in its subdirectory
/// `staged`, by renaming `staged` to `next`. The environment in `staged` must be closed. Call
/// [`finish`] afterwards to move the files into place.
pub(super) fn commit(dir: &Path, staged: &Path) -> io::Result<()> {
    sync_dir(staged)?;
    fs::rename(staged, dir.join(FOLDER))?;
    sync_dir(dir)
}

/// Finishes a committed replacement by moving the new data file and checksum file from `dir/next`
/// into `dir`. Does nothing if no replacement is pending.
pub(super) fn finish(dir: &Path) -> io::Result<()> {
    let folder = dir.join(FOLDER);
    if !fs::exists(&folder)? {
        return Ok(());
    }
    for name in [checksum_file::NAME, data_file::NAME] {
        if fs::exists(folder.join(name))? {
            fs::rename(folder.join(name), dir.join(name))?;
        }
    }
    sync_dir(dir)?;
    remove_folder(&folder)
}

/// Returns whether `dir` has a replacement of its data files that was committed but not finished.
pub(crate) fn is_pending(dir: &Path) -> io::Result<bool> {
    fs::exists(dir.join(FOLDER))
}

/// Removes a directory and its contents, if the directory exists.
pub(crate) fn remove_folder(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}
