//! Atomic replacement of small files, which also works on a full disk.
//!
//! ```text
//! NAME        the current version
//! NAME.new    the previous version; the next one is written into its blocks
//! ```

use crate::lock;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// The size of a disk sector, which the disk is assumed to write atomically.
const SECTOR_BYTES: usize = 512;

/// The size above which [`read`] treats a file as damaged. A node's state files are far smaller.
const READ_BYTES_MAX: u64 = 16 << 20;

/// A handle to a small file that is often replaced atomically. Clones share the cached content and
/// its lock.
#[derive(Clone, Debug)]
pub struct WholeFile {
    folder: PathBuf,
    name: &'static str,
    /// The last saved content, or `None` if the content on disk is not known to be durable.
    saved: Arc<Mutex<Option<Vec<u8>>>>,
}

impl WholeFile {
    pub fn new(folder: &Path, name: &'static str) -> WholeFile {
        WholeFile {
            folder: folder.to_owned(),
            name,
            saved: Arc::default(),
        }
    }

    /// Atomically and durably replaces the file's content with `bytes`, like [`replace`]. If the
    /// length is unchanged and at most one sector differs, the file is overwritten in place, which
    /// needs one flush instead of three.
    ///
    /// # Errors
    /// As for [`replace`].
    pub fn save(&self, bytes: Vec<u8>) -> io::Result<()> {
        let mut saved = lock(&self.saved);
        if !saved.take().is_some_and(|old| self.overwrite(&old, &bytes)) {
            replace(&self.folder, self.name, &bytes)?;
        }
        *saved = Some(bytes);
        Ok(())
    }

    /// Overwrites the file in place if that is atomic: `old` and `new` must have the same length
    /// and differ in at most one sector. Returns whether `new` was written and synced.
    fn overwrite(&self, old: &[u8], new: &[u8]) -> bool {
        let sectors = old.chunks(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES));
        let is_atomic =
            old.len() == new.len() && sectors.filter(|(old, new)| old != new).count() <= 1;
        let write = |file: File| file.write_all_at(new, 0).and_then(|()| file.sync_data());
        is_atomic
            && File::options()
                .write(true)
                .open(self.folder.join(self.name))
                .and_then(write)
                .is_ok()
    }
}

/// Reads a small state file. Unlike [`fs::read`], this uses bounded memory even if damage to the
/// file system has given the file a huge length.
///
/// # Errors
/// An I/O error, or [`io::ErrorKind::InvalidData`] if the file is larger than 16 MiB.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(READ_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > READ_BYTES_MAX {
        let fault = "the file is damaged: it is far too large";
        return Err(io::Error::new(io::ErrorKind::InvalidData, fault));
    }
    Ok(bytes)
}

/// Reads a small state file as text.
///
/// # Errors
/// As for [`read`], and [`io::ErrorKind::InvalidData`] if the file is not UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Durably replaces the file `name` in `folder`. After a crash the file has either the old or the
/// new content. The call needs free space only if the content is longer than both previous
/// versions.
///
/// # Errors
/// An I/O error. The file then has its old or its new content.
pub fn replace(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = folder.join(name);
    let new = folder.join(format!("{name}.new"));
    let folder = File::open(folder)?;
    // If the previous call's swap is not durable yet, a crash could make the file that is about to
    // be overwritten the current version again.
    folder.sync_all()?;
    write(&new, bytes)?;
    // Swap the two files, so that the old version's blocks stay allocated for the next call.
    if renameat_with(CWD, &new, CWD, &path, RenameFlags::EXCHANGE).is_err() {
        fs::rename(&new, &path)?;
        // Allocate blocks for the next call. If the disk is full now, the next call must allocate
        // them.
        let _ = write(&new, bytes);
    }
    folder.sync_all()
}

/// Creates the directory `folder` unless it exists. Does not create missing parents, because a
/// missing parent may mean that a disk is not mounted.
///
/// # Errors
/// An I/O error.
pub fn create_dir(folder: &Path) -> io::Result<()> {
    match fs::create_dir(folder) {
        Err(_) if folder.is_dir() => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::other(
            "its parent directory is missing: mount its disk, or create that directory",
        )),
        result => result,
    }
}

/// Syncs a directory, which makes the creation and removal of its entries durable.
///
/// # Errors
/// An I/O error.
pub fn sync_dir(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Creates or overwrites a file and syncs it, but does not sync its directory. An existing file is
/// overwritten in place, so it keeps its disk blocks, and a crash can leave it partly written.
///
/// # Errors
/// An I/O error.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_version_is_read_whatever_its_length() {
        let folder = tempfile::tempdir().unwrap();
        for text in ["first", "a longer one", "", "short"] {
            replace(folder.path(), "file", text.as_bytes()).unwrap();
            assert_eq!(
                fs::read_to_string(folder.path().join("file")).unwrap(),
                text
            );
        }
    }

    #[test]
    fn a_file_with_a_huge_length_is_rejected_without_being_read_to_its_end() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        write(&path, b"text").unwrap();
        assert_eq!(read_text(&path).unwrap(), "text");

        File::create(&path).unwrap().set_len(1 << 40).unwrap();
        assert_eq!(read(&path).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn the_blocks_of_the_previous_version_are_kept_for_the_next_one() {
        let folder = tempfile::tempdir().unwrap();
        for text in ["1", "2"] {
            replace(folder.path(), "file", text.as_bytes()).unwrap();
        }
        assert_eq!(
            fs::read_to_string(folder.path().join("file.new")).unwrap(),
            "1"
        );
    }
}
