//! The file that an export replaces. A rename alone would discard its type, owner and mode.

use std::fs::{self, File, OpenOptions};
use std::io;
#[cfg(unix)]
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::failure::Failure;

/// Follows symbolic links to a regular file, which need not exist yet.
pub(super) fn resolve(path: &Path) -> Result<PathBuf, Failure> {
    let doing = || Failure::io(format!("write {}", path.display()));
    match fs::metadata(path) {
        Ok(found) if !found.is_file() => {
            let message = format!("{} is not a regular file", path.display());
            Err(Failure::usage(message)
                .with_hint("For a pipe or a device, omit --file and redirect the output with `>`."))
        }
        // A loop of links ends here.
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(doing()(error)),
        _ if path.is_symlink() => {
            let link = fs::read_link(path).map_err(doing())?;
            resolve(&path.with_file_name(link))
        }
        _ => Ok(path.to_owned()),
    }
}

/// Opens or creates a partial file. If `target` exists, only the owner can read the partial file.
#[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix has modes"))]
pub(super) fn open_partial(path: &Path, target: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    // Not for appending, because Windows does not let such a file be cut.
    options.create(true).truncate(false).read(true).write(true);

    #[cfg(unix)]
    if target.exists() {
        let file = options.mode(0o600).open(path)?;
        // An interrupted export may have created it. File systems without modes refuse this.
        let _ = file.set_permissions(fs::Permissions::from_mode(0o600));
        return Ok(file);
    }
    options.open(path)
}

/// Renames `finished` to `target`, whose mode is kept.
pub(super) fn replace(finished: &Path, target: &Path) -> io::Result<()> {
    #[cfg(unix)]
    if let Ok(old) = fs::metadata(target) {
        copy_access(&old, &File::open(finished)?)?;
    }
    fs::rename(finished, target)
}

#[cfg(unix)]
fn copy_access(old: &fs::Metadata, file: &File) -> io::Result<()> {
    // Only a member can choose a group, and only root an owner.
    let _ = fchown(file, None, Some(old.gid()));
    let _ = fchown(file, Some(old.uid()), None);

    let new = file.metadata()?;
    let mut mode = old.mode();
    if new.gid() != old.gid() {
        // Another group must not inherit the access.
        mode &= !0o070;
    }
    if new.mode() != mode {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}
