//! Detects that a store is missing, before a new one would be created in its place.

use super::shutdown_marker;
use crate::lmdb::{OpenError, checksum_file, data_file, replacement, reserve};
use std::fs;
use std::io;
use std::path::Path;

/// The part of a store's files that is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FileLoss {
    /// The folder of a store that once existed.
    #[error("the folder is missing")]
    Folder,
    #[error("`data.mdb` is missing from it")]
    Missing,
    /// The whole content of the data file.
    #[error("`data.mdb` in it is empty")]
    Empty,
}

/// Refuses a store's folder from which data is missing. An absent store counts as new unless
/// `was_made` is set. The error names `home` as the folder to clear in order to start empty.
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

/// Whether the folder once held an environment. (`in-use` is created earlier, so an interrupted
/// first opening leaves it too.)
fn has_traces(dir: &Path) -> io::Result<bool> {
    for name in [checksum_file::NAME, reserve::NAME, shutdown_marker::NAME] {
        if fs::exists(dir.join(name))? {
            return Ok(true);
        }
    }
    Ok(false)
}
