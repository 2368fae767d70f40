//! Detects required features that the file system of `metadata_dir` lacks, as can happen with exFAT
//! and NTFS.
//!
//! This module checks only the features needed to store the node's key. The store itself reports
//! missing support for memory maps, and the admin API reports missing support for Unix sockets.

use rustix::io::Errno;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Returns the names of the required features (file permissions, hard links) that the file system
/// of `dir` lacks. Each feature is tested on an empty temporary file.
///
/// A test that fails for another reason, such as a full disk, is inconclusive and is ignored.
pub(super) fn missing_features(dir: &Path) -> Vec<&'static str> {
    let path = dir.join(format!("trial-{:016x}", rand::random::<u64>()));
    let link = path.with_extension("link");
    let Ok(file) = File::create_new(&path) else {
        return Vec::new();
    };

    let mut missing = Vec::new();
    if stays_public(&file) {
        missing.push("file permissions");
    }
    if is_unsupported(fs::hard_link(&path, &link)) {
        missing.push("hard links");
    }

    drop(file);
    for probe in [path, link] {
        // The file may not have been created.
        let _ = fs::remove_file(probe);
    }
    missing
}

/// Sets the mode of `file` to 600, and returns whether other users still have access to it.
fn stays_public(file: &File) -> bool {
    // Some file systems refuse the call and others ignore it, so only its effect counts.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    file.metadata()
        .is_ok_and(|file| file.permissions().mode() & 0o007 != 0)
}

fn is_unsupported(result: io::Result<()>) -> bool {
    let errno = result.err().as_ref().and_then(Errno::from_io_error);
    matches!(errno, Some(Errno::PERM | Errno::NOSYS | Errno::OPNOTSUPP))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ordinary_folder_lacks_nothing_and_stays_empty() {
        let dir = tempfile::tempdir().unwrap();
        assert!(missing_features(dir.path()).is_empty());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
