//! What backups use that only Linux has, and what [the portable code](troupe_base::platform) does
//! instead.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use troupe_base::platform::IS_PORTABLE;

/// A path that leads into the folder which was `opened` at `path`, for as long as that stays open,
/// also if another disk is mounted there meanwhile.
///
/// macOS has no such paths. So the portable code notices that a disk was swapped between two
/// operations, but not during one.
pub(crate) fn path_of_open_folder(opened: &File, path: &Path) -> PathBuf {
    if IS_PORTABLE {
        return path.to_owned();
    }
    PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()))
}
