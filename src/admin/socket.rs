//! The Unix socket over which the commands reach the running node.

use rustix::io::Errno;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {}: {source}{}", .path.display(), hint(.path, .source))]
pub struct SocketError {
    path: PathBuf,
    source: io::Error,
}

/// The kernel's limit on the path of a Unix socket.
const SOCKET_PATH_BYTES_MAX: usize = 107;

fn hint(path: &Path, error: &io::Error) -> &'static str {
    // FUSE answers with EIO if a driver has made a plain file instead.
    let is_unsupported = matches!(
        Errno::from_io_error(error),
        Some(Errno::PERM | Errno::NOSYS | Errno::OPNOTSUPP | Errno::IO)
    );

    if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        " (the path of a Unix socket has at most 107 bytes: choose a shorter metadata_dir)"
    } else if is_unsupported {
        " (its file system seems to lack Unix sockets: put metadata_dir on ext4, XFS, Btrfs or ZFS)"
    } else {
        ""
    }
}

/// Listens at `path` with mode 0600, in place of a socket that a killed node left behind. The
/// caller holds the lock of the directory, so no running node loses its socket.
///
/// The call needs no free block of the disk. The process's umask must keep other users out until
/// the mode is set.
///
/// # Errors
/// [`SocketError`] with the system's reason.
pub fn listen(path: &Path) -> Result<UnixListener, SocketError> {
    listen_privately(path).map_err(|source| SocketError {
        path: path.to_owned(),
        source,
    })
}

fn listen_privately(path: &Path) -> io::Result<UnixListener> {
    if let Ok(file) = fs::symlink_metadata(path) {
        if !file.file_type().is_socket() {
            return Err(io::Error::other(
                "a file of this name exists and is not a socket: move it away",
            ));
        }
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn the_socket_is_private_and_replaces_one_that_was_left_behind() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.sock");
        drop(listen(&path).unwrap());
        let _listener = listen(&path).unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        UnixStream::connect(&path).unwrap();
    }

    #[test]
    fn a_file_that_is_not_a_socket_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.sock");
        fs::write(&path, "data").unwrap();
        assert!(
            listen(&path)
                .unwrap_err()
                .to_string()
                .contains("not a socket")
        );
        assert_eq!(fs::read(&path).unwrap(), b"data");
    }

    #[test]
    fn a_socket_is_either_reachable_or_refused_with_the_reason() {
        let folder = tempfile::tempdir().unwrap();
        for bytes in 90..120 {
            let deep = folder
                .path()
                .join("d".repeat(bytes - folder.path().as_os_str().len() - 1));
            fs::create_dir(&deep).unwrap();
            let path = deep.join("admin.sock");
            match listen(&path) {
                Ok(_listener) => drop(UnixStream::connect(&path).unwrap()),
                Err(error) => {
                    assert!(
                        bytes > 96 && error.to_string().contains("a shorter metadata_dir"),
                        "{error}"
                    );
                }
            }
        }
    }
}
