//! Makes sure that a node's directory is opened as the user who owns it, and not as root.
//!
//! Root would follow any symbolic link that the node's user has put into the directory, and
//! overwrite the link's target. Root would also create files that the node cannot use.

use super::error::CliError;
use crate::report::note;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// Switches to the user who owns `dir` if the process runs as root. The switch replaces the process
/// with the same command, so the function then does not return.
///
/// # Errors
/// [`CliError::OtherOwner`] if `dir` belongs to another user and the current user may not write to
/// it, or if root cannot switch to that user.
pub(super) fn assume(dir: &Path) -> Result<(), CliError> {
    // Ignore errors here: the node creates a missing directory, and reports any other error itself.
    let Ok(folder) = dir.metadata() else {
        return Ok(());
    };
    let user = geteuid();
    let owner = folder.uid();
    if user.as_raw() == owner {
        return Ok(());
    }

    let source = if user.is_root() {
        note!(
            "{} belongs to the user {owner}: continuing as that user",
            dir.display()
        );
        let again = |binary| {
            Command::new(binary)
                .args(std::env::args_os().skip(1))
                .uid(owner)
                .gid(folder.gid())
                .exec()
        };
        // `exec` returns only if it fails.
        std::env::current_exe().map_or_else(|error| error, again)
    } else if access(dir, Access::WRITE_OK | Access::EXEC_OK) == Err(Errno::ACCESS) {
        Errno::ACCESS.into()
    } else {
        return Ok(());
    };
    Err(CliError::OtherOwner {
        dir: dir.to_owned(),
        owner,
        user: user.as_raw(),
        source,
    })
}
