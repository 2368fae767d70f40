//! Replaces the destination file of an export while preserving symbolic links, owner and
//! permissions, which a plain rename would discard.

use std::fs::{self, File, OpenOptions};
use std::io;
#[cfg(unix)]
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::failure::Failure;

/// Follows symbolic links in `path` and returns the path of the file to replace, which need not
/// exist yet. Fails if the file exists but is not a regular file.
pub(super) fn resolve(path: &Path) -> Result<PathBuf, Failure> {
    let doing = || Failure::io(format!("write {}", path.display()));
    match fs::metadata(path) {
        Ok(found) if !found.is_file() => {
            let message = format!("{} is not a regular file", path.display());
            Err(Failure::usage(message)
                .with_hint("For a pipe or a device, omit --file and redirect the output with `>`."))
        }
        // This includes a loop of symbolic links, so the recursion below always ends.
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(doing()(error)),
        _ if path.is_symlink() => {
            let link = fs::read_link(path).map_err(doing())?;
            resolve(&path.with_file_name(link))
        }
        _ => Ok(path.to_owned()),
    }
}

/// Opens or creates the temporary export file at `path`. If the destination `target` exists, makes
/// the temporary file readable only by its owner, because `target` may have restrictive
/// permissions.
#[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix has modes"))]
pub(super) fn open_partial(path: &Path, target: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    // Do not use append mode, because Windows cannot truncate a file that was opened for appending.
    options.create(true).truncate(false).read(true).write(true);

    #[cfg(unix)]
    if target.exists() {
        let file = options.mode(0o600).open(path)?;
        // The file may remain from an interrupted export, with other permissions. Ignore errors,
        // because some file systems do not support permissions.
        let _ = file.set_permissions(fs::Permissions::from_mode(0o600));
        return Ok(file);
    }
    options.open(path)
}

/// Renames `finished` to `target`. On Unix, first copies the permissions of an existing `target`,
/// and if possible its owner and group.
pub(super) fn replace(finished: &Path, target: &Path) -> io::Result<()> {
    #[cfg(unix)]
    if let Ok(old) = fs::metadata(target) {
        copy_access(&old, &File::open(finished)?)?;
    }
    fs::rename(finished, target)
}

#[cfg(unix)]
fn copy_access(old: &fs::Metadata, file: &File) -> io::Result<()> {
    // Best effort: only a member of a group can assign that group, and only root can change the
    // owner.
    let _ = fchown(file, None, Some(old.gid()));
    let _ = fchown(file, Some(old.uid()), None);

    let new = file.metadata()?;
    let mut mode = old.mode();
    if new.gid() != old.gid() {
        // The group could not be preserved, so do not grant the old group's permissions to a
        // different group.
        mode &= !0o070;
    }
    if new.mode() != mode {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}
