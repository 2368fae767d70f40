//! The Linux-specific features that backups use, and their fallbacks in
//! [the portable code](troupe_base::platform).

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use troupe_base::platform::IS_PORTABLE;

/// Returns a path to the directory `opened`, which was opened at `path`. The result refers to the
/// same directory for as long as `opened` stays open, even if another disk is mounted at `path` in
/// the meantime.
///
/// macOS has no such paths, so the portable code returns `path` itself. It therefore detects a disk
/// that is swapped between two operations, but not during an operation.
pub(crate) fn path_of_open_folder(opened: &File, path: &Path) -> PathBuf {
    if IS_PORTABLE {
        return path.to_owned();
    }
    PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()))
}

/// Returns a text that differs between machines, and between two boots of one machine.
///
/// The portable code returns `None`. It therefore tells a copy of a directory from the original,
/// but not a clone of the whole disk.
pub(crate) fn boot_id() -> Option<String> {
    if IS_PORTABLE {
        return None;
    }
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}
