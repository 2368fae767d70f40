//! The Unix socket over which the `troupe` commands reach the running node.

use rustix::io::Errno;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {}: {source}{}", .path.display(), hint(.source))]
pub struct SocketError {
    path: PathBuf,
    source: io::Error,
}

/// A path that is short enough to bind or connect to a Unix socket. The path is valid until this
/// value is dropped.
///
/// A Unix socket address is limited to about a hundred bytes. A longer path is replaced by a path
/// through a temporary symlink to the socket's directory. The socket itself stays in that
/// directory, whose permissions protect it. Each process creates its own symlink, so processes need
/// not agree on a name.
#[derive(Debug)]
pub struct ShortPath {
    path: PathBuf,
    /// The temporary directory that contains the symlink. Other users must not have write access to
    /// it, because they could otherwise redirect the symlink.
    _links: Option<TempDir>,
}

impl ShortPath {
    /// Returns a short path to `socket`. Creates a temporary symlink if the original path is too
    /// long.
    ///
    /// # Errors
    /// Fails if the path is too long and no symlink can be created.
    pub fn to(socket: &Path) -> io::Result<ShortPath> {
        if SocketAddr::from_pathname(socket).is_ok() {
            return Ok(ShortPath {
                path: socket.to_owned(),
                _links: None,
            });
        }

        // A test runner may have set `TMPDIR` to a long path too.
        ShortPath::through(&std::env::temp_dir(), socket)
            .or_else(|_| ShortPath::through(Path::new("/tmp"), socket))
            .map_err(|error| {
                io::Error::other(format!(
                    "the path is too long for a Unix socket, and a link to it cannot be made \
                     ({error}): set TMPDIR to a writable directory with a short path, or choose a \
                     shorter metadata_dir"
                ))
            })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn through(temporary: &Path, socket: &Path) -> io::Result<ShortPath> {
        let socket = std::path::absolute(socket)?;
        let (Some(folder), Some(name)) = (socket.parent(), socket.file_name()) else {
            return Err(io::ErrorKind::InvalidFilename.into());
        };

        let links = tempfile::Builder::new()
            .prefix("troupe-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(temporary)?;
        let link = links.path().join("to");
        symlink(folder, &link)?;

        let path = link.join(name);
        SocketAddr::from_pathname(&path)?;
        Ok(ShortPath {
            path,
            _links: Some(links),
        })
    }
}

fn hint(error: &io::Error) -> &'static str {
    // FUSE returns EIO if a driver has created a regular file instead of a socket.
    let is_unsupported = matches!(
        Errno::from_io_error(error),
        Some(Errno::PERM | Errno::NOSYS | Errno::OPNOTSUPP | Errno::IO)
    );

    if is_unsupported {
        " (its file system seems to lack Unix sockets: put metadata_dir on ext4, XFS, Btrfs or ZFS)"
    } else {
        ""
    }
}

/// Listens on a Unix socket at `path` with mode 0600, replacing any socket that a killed node left
/// behind. The caller must hold the lock on the directory, so that the socket of a running node is
/// never replaced.
///
/// This works even if the disk has no free blocks. The process's umask must keep other users out
/// until the mode is set.
///
/// # Errors
/// Returns a [`SocketError`] with the operating system's error.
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
    let listener = UnixListener::bind(ShortPath::to(path)?.path())?;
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
    fn a_socket_is_reachable_however_long_its_path_is() {
        let folder = tempfile::tempdir().unwrap();
        for bytes in (1..120).chain([250]) {
            let deep = folder.path().join("d".repeat(bytes));
            fs::create_dir(&deep).unwrap();
            let path = deep.join("admin.sock");
            let _listener = listen(&path).unwrap();
            assert!(fs::symlink_metadata(&path).unwrap().file_type().is_socket());

            let short = ShortPath::to(&path).unwrap();
            UnixStream::connect(short.path()).unwrap();
            let used = short.path().to_owned();
            drop(short);
            assert!(path.exists(), "only the link is removed");
            assert_eq!(used.exists(), used == path);
        }
    }
}
