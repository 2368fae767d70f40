//! Detects that a store's files are missing, so that an empty store is not silently created in
//! their place.

use super::shutdown_marker;
use crate::lmdb::{OpenError, checksum_file, data_file, replacement, reserve};
use std::fs;
use std::io;
use std::path::Path;

/// The part of a store's files that is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FileLoss {
    /// The store once existed, but its directory is missing.
    #[error("the folder is missing")]
    Folder,
    #[error("`data.mdb` is missing from it")]
    Missing,
    /// The data file exists, but is empty.
    #[error("`data.mdb` in it is empty")]
    Empty,
}

/// Checks that the store in `dir` has not lost its directory or data file, and fails with
/// `OpenError::Lost` otherwise.
///
/// A store that is entirely absent counts as new, unless `was_made` says that it once existed. The
/// error names `home` as the directory to clear in order to start with an empty store.
pub(crate) fn check(home: &Path, dir: &Path, was_made: bool) -> Result<(), OpenError> {
    match find(dir, was_made).map_err(|source| OpenError::io(dir, source))? {
        None => Ok(()),
        Some(loss) => Err(OpenError::Lost {
            dir: dir.to_path_buf(),
            loss,
            home: home.to_path_buf(),
        }),
    }
}

fn find(dir: &Path, was_made: bool) -> io::Result<Option<FileLoss>> {
    if !fs::exists(dir)? {
        return Ok(was_made.then_some(FileLoss::Folder));
    }
    if replacement::is_pending(dir)? {
        return Ok(None);
    }
    match fs::metadata(dir.join(data_file::NAME)) {
        Ok(file) => Ok((file.len() == 0).then_some(FileLoss::Empty)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok((was_made || has_traces(dir)?).then_some(FileLoss::Missing))
        }
        Err(error) => Err(error),
    }
}

/// Returns whether `dir` has files that prove that it once contained an LMDB environment. The file
/// `in-use` is no proof, because it is created earlier, so an interrupted first start also leaves
/// it behind.
fn has_traces(dir: &Path) -> io::Result<bool> {
    for name in [checksum_file::NAME, reserve::NAME, shutdown_marker::NAME] {
        if fs::exists(dir.join(name))? {
            return Ok(true);
        }
    }
    Ok(false)
}
