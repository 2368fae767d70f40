//! Puts a new `data.mdb` and its `data.sums` in place together, although two files cannot be
//! renamed atomically.
//!
//! The folder with the new files is renamed to `next`, which commits the replacement. The files are
//! then moved out of it, and an opening finishes those moves after a crash.

use super::{checksum_file, data_file};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use troupe_base::whole_file::sync_dir;

const FOLDER: &str = "next";

/// Commits to replacing the files in `dir` with the closed environment in its subfolder `staged`.
/// Call [`finish`] next.
pub(super) fn commit(dir: &Path, staged: &Path) -> io::Result<()> {
    sync_dir(staged)?;
    fs::rename(staged, dir.join(FOLDER))?;
    sync_dir(dir)
}

/// Finishes a committed replacement in `dir`, if there is one.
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

/// Whether `dir` has a committed replacement that is not finished.
pub(crate) fn is_pending(dir: &Path) -> io::Result<bool> {
    fs::exists(dir.join(FOLDER))
}

/// Removes a folder with its content, if it exists.
pub(crate) fn remove_folder(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}
