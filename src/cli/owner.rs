//! Only the owner of a node's folder opens it.
//!
//! Root would follow any link that the node's user has put there, and overwrite its target. It
//! would also leave files that the node cannot use.

use super::error::CliError;
use crate::report::note;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// If root runs this process and `dir` belongs to another user, replaces the process with the same
/// command as that user.
///
/// # Errors
/// [`CliError::OtherOwner`] if this user may not write to another user's folder, or root cannot
/// become that user.
pub(super) fn assume(dir: &Path) -> Result<(), CliError> {
    // The node creates a folder that is missing, and reports any other error.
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
