//! The Unix socket over which the commands reach the running node.

use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {}: {source}{}", .path.display(), hint(.path))]
pub struct SocketError {
    path: PathBuf,
    source: io::Error,
}

/// The kernel's limit on the path of a Unix socket.
const SOCKET_PATH_BYTES_MAX: usize = 107;

fn hint(path: &Path) -> &'static str {
    if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        " (the path of a Unix socket has at most 107 bytes: choose a shorter metadata_dir)"
    } else {
        ""
    }
}

/// Listens at `path` with mode 0600, in place of a socket that a killed node left behind. The caller holds the lock of
/// the directory, so no running node loses its socket.
///
/// The socket is created in a private directory and then moved, so that no other user can connect before its mode is
/// set.
///
/// # Errors
/// [`SocketError`] with the system's reason.
pub fn listen(path: &Path) -> Result<UnixListener, SocketError> {
    listen_privately(path).map_err(|source| SocketError { path: path.to_owned(), source })
}

fn listen_privately(path: &Path) -> io::Result<UnixListener> {
    // The socket is bound under a shorter name, but the commands connect to this one.
    SocketAddr::from_pathname(path)?;
    if std::fs::symlink_metadata(path).is_ok_and(|file| !file.file_type().is_socket()) {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "a file of this name exists and is not a socket: move it away",
        ));
    }
    let private_dir = path.with_extension("d");
    match DirBuilder::new().mode(0o700).create(&private_dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let temporary = private_dir.join("s");
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let listener = UnixListener::bind(&temporary)?;
    std::fs::set_permissions(&temporary, Permissions::from_mode(0o600))?;
    std::fs::rename(&temporary, path)?;
    std::fs::remove_dir(&private_dir)?;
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
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        UnixStream::connect(&path).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_that_is_not_a_socket_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.sock");
        std::fs::write(&path, "data").unwrap();
        assert!(listen(&path).unwrap_err().to_string().contains("not a socket"));
        assert_eq!(std::fs::read(&path).unwrap(), b"data");
    }

    #[test]
    fn a_socket_is_either_reachable_or_refused_with_the_reason() {
        let folder = tempfile::tempdir().unwrap();
        for bytes in 90..120 {
            let deep = folder.path().join("d".repeat(bytes - folder.path().as_os_str().len() - 1));
            std::fs::create_dir(&deep).unwrap();
            let path = deep.join("admin.sock");
            match listen(&path) {
                Ok(_listener) => drop(UnixStream::connect(&path).unwrap()),
                Err(error) => {
                    assert!(bytes > 96 && error.to_string().contains("a shorter metadata_dir"), "{error}");
                }
            }
        }
    }
}
