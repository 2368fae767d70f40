//! Stores the bytes of objects in a directory or in an S3 object store.
//!
//! A disk can be disconnected or swapped at any time, after which the same path refers to a
//! different directory. So each operation opens the directory, identifies it by its `repository`
//! file, and works through that file descriptor. No descriptor stays open between operations, so
//! that the disk can be unmounted.

use super::s3::S3Store;
use crate::limits::OBJECT_BYTES_MAX;
use crate::platform::path_of_open_folder;
use crate::record::BackupTime;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::UNIX_EPOCH;
use troupe_base::lock;

const MARKER: &str = "repository";

/// The storage backend of a repository. An operation fails with `ErrorKind::NotFound` only if an
/// object or directory is missing from the repository, and not if the repository itself has
/// disappeared.
pub(crate) enum Storage {
    Folder(Arc<Folder>),
    Objects(S3Store),
}

pub(crate) struct Folder {
    path: PathBuf,
    /// The contents of the [`MARKER`] file when it was first read or last written, which identify
    /// the directory. `None` if the file has not been seen; backups stay readable without it.
    marker: Mutex<Option<Vec<u8>>>,
}

/// An entry in a directory listing: an object or a subdirectory.
pub(crate) struct Child {
    pub(crate) name: String,
    /// The object's size in bytes, and its modification time according to the storage's clock.
    /// `None` for a subdirectory.
    pub(crate) object: Option<(u64, BackupTime)>,
}

impl Storage {
    pub(crate) fn folder(path: PathBuf) -> Storage {
        Storage::Folder(Arc::new(Folder {
            path,
            marker: Mutex::default(),
        }))
    }

    /// Writes the object `name` atomically. The object is durable when this function returns,
    /// except that empty files, such as leases, are not synced.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        match self {
            Storage::Objects(store) => store.put(name, bytes).await.map(drop),
            Storage::Folder(folder) => {
                let new_marker = (name == MARKER).then(|| bytes.clone());
                let write = move |root: &Path, name: &str| match write(root, name, &bytes) {
                    // Retry once, because a concurrent prune may have removed an empty parent
                    // directory.
                    Err(error) if error.kind() == ErrorKind::NotFound => write(root, name, &bytes),
                    written => written,
                };
                folder.run(name, write).await?;

                if new_marker.is_some() {
                    *folder.marker() = new_marker;
                }
                Ok(())
            }
        }
    }

    /// Reads the object `name`. If the object exceeds `OBJECT_BYTES_MAX`, returns truncated or
    /// empty data, which then fails the checksum.
    pub(super) async fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        match self {
            Storage::Objects(store) => store.get(name).await,
            Storage::Folder(folder) => folder.run(name, read).await,
        }
    }

    pub(super) async fn look_up(&self, name: &str) -> io::Result<()> {
        match self {
            Storage::Objects(store) => store.look_up(name).await,
            Storage::Folder(folder) => {
                folder
                    .run(name, |root, name| root.join(name).metadata().map(drop))
                    .await
            }
        }
    }

    pub(super) async fn delete(&self, name: &str) -> io::Result<()> {
        match self {
            Storage::Objects(store) => store.delete(name).await,
            Storage::Folder(folder) => folder.run(name, delete).await,
        }
    }

    pub(super) async fn list(&self, name: &str) -> io::Result<Vec<Child>> {
        let store = match self {
            Storage::Objects(store) => store,
            Storage::Folder(folder) => return folder.run(name, list).await,
        };

        let listed = store.list(name).await?;
        let folders = listed.common_prefixes.into_iter().map(|path| (path, None));
        let objects = listed.objects.into_iter().map(|object| {
            let written = BackupTime(
                object
                    .last_modified
                    .timestamp_millis()
                    .try_into()
                    .unwrap_or(0),
            );
            (object.location, Some((object.size, written)))
        });

        let children = folders.chain(objects);
        Ok(children
            .filter_map(|(path, object)| {
                Some(Child {
                    name: path.filename()?.to_owned(),
                    object,
                })
            })
            .collect())
    }
}

impl Folder {
    fn marker(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        lock(&self.marker)
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Folder>,
        name: &str,
        work: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let folder = Arc::clone(self);
        let name = name.to_owned();
        let work = move || {
            let is_known = folder.marker().is_some();
            // Change the error's kind, so that a directory that has disappeared is not mistaken for
            // a missing object.
            let opened = File::open(&folder.path).map_err(|error| {
                if is_known {
                    io::Error::other(error)
                } else {
                    error
                }
            })?;

            let root = path_of_open_folder(&opened, &folder.path);
            let is_own = match found(read(&root, MARKER))? {
                Some(marker) => *folder.marker().get_or_insert_with(|| marker.clone()) == marker,
                None => !is_known,
            };
            if is_own {
                work(&root, &name)
            } else {
                Err(io::Error::other(
                    "its file `repository` is gone or was replaced",
                ))
            }
        };
        tokio::task::spawn_blocking(work).await?
    }
}

/// Converts a `NotFound` error to `Ok(None)`, and wraps a successful result in `Some`.
pub(super) fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads at most `OBJECT_BYTES_MAX` bytes of the file `name` in `root`. Errors include the file
/// name, so that the operator can find a file with an unreadable sector.
fn read(root: &Path, name: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(root.join(name))
        .and_then(|file| file.take(OBJECT_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
    Ok(bytes)
}

fn write(root: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    if name != MARKER && !root.join(MARKER).try_exists()? {
        let why = "without its file `repository` it can only be read, until its cluster makes \
                   another backup";
        return Err(io::Error::new(ErrorKind::NotFound, why));
    }
    parents(root, name)?
        .iter()
        .try_for_each(|parent| create_folder(parent))?;

    let path = root.join(name);
    let staged = root.join(format!("{name}#{}", rand::random::<u64>()));
    let sync = |file: &File| {
        if bytes.is_empty() {
            Ok(())
        } else {
            file.sync_all()
        }
    };
    let written = File::create_new(&staged).and_then(|mut file| {
        file.write_all(bytes)?;
        sync(&file)?;
        fs::rename(&staged, &path)
    });
    written.inspect_err(|_| _ = fs::remove_file(staged))?;
    sync(&parent(&path)?)
}

fn delete(root: &Path, name: &str) -> io::Result<()> {
    let parents = parents(root, name)?;
    fs::remove_file(root.join(name))?;
    // Remove parent directories that are now empty, stopping at the first non-empty directory.
    let _ = parents.iter().rev().try_for_each(fs::remove_dir);
    Ok(())
}

/// Lists the directory `name` in `root`. Skips entries whose names contain anything but ASCII
/// letters, digits and `-`, because they are not part of the repository and may be unreadable.
fn list(root: &Path, name: &str) -> io::Result<Vec<Child>> {
    let is_simple_name = |name: &String| {
        name.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let mut children = Vec::new();
    for entry in fs::read_dir(root.join(name))? {
        let entry = entry?;
        if let Some(name) = entry.file_name().into_string().ok().filter(is_simple_name)
            && let Some(file) = found(entry.path().metadata())?
        {
            let written = BackupTime(0).plus(
                file.modified()?
                    .duration_since(UNIX_EPOCH)
                    .unwrap_or_default(),
            );
            children.push(Child {
                name,
                object: file.is_file().then_some((file.len(), written)),
            });
        }
    }
    Ok(children)
}

/// Returns the parent directories of the object `name` below `root`, outermost first. Fails if one
/// of them is a symbolic link.
fn parents(root: &Path, name: &str) -> io::Result<Vec<PathBuf>> {
    let parents: Vec<_> = name
        .match_indices('/')
        .map(|(end, _)| root.join(&name[..end]))
        .collect();
    if parents.iter().any(|parent| parent.is_symlink()) {
        return Err(io::Error::other(format!(
            "{name} is behind a symbolic link, which could lead into another repository"
        )));
    }
    Ok(parents)
}

pub(super) fn create_folder(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| parent(path)?.sync_all()),
    }
}

fn parent(path: &Path) -> io::Result<File> {
    File::open(path.with_file_name("."))
}
