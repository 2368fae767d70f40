//! Measures the size of a server's files, and evicts them from or loads them into the page cache.

use rustix::fs::{Advice, fadvise, statfs};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(crate) const MIB: f64 = (1 << 20) as f64;
const TMPFS_MAGIC: i128 = 0x0102_1994;

/// The allocated blocks below `folder`, without the journal, whose size is fixed.
pub(crate) fn data_bytes(folder: &Path) -> f64 {
    below(folder)
        .iter()
        .filter(|file| !file.ends_with("journal"))
        .map(|file| allocated(file))
        .sum()
}

pub(crate) fn journal_bytes(folder: &Path) -> f64 {
    below(folder)
        .iter()
        .filter(|file| file.ends_with("journal"))
        .map(|file| allocated(file))
        .sum()
}

/// Removes the files below `folder` from the page cache. No process may have them mapped.
pub(crate) fn evict(folder: &Path) {
    for path in below(folder) {
        let file = File::open(path).expect("the file can be read");
        file.sync_all().expect("the file can be synced");
        fadvise(&file, 0, None, Advice::DontNeed).expect("the kernel takes advice");
    }
}

/// Reads the files below `folder` into the page cache.
pub(crate) fn preload(folder: &Path) {
    // A running server may remove a file meanwhile.
    for mut file in below(folder).into_iter().flat_map(File::open) {
        io::copy(&mut file, &mut io::sink()).expect("the file can be read");
    }
}

/// Fails if the temporary folder is in memory, where [`evict`] has no effect.
pub(crate) fn require_disk() -> Result<(), String> {
    let file_system = statfs(tempfile::env::temp_dir()).expect("the temporary folder exists");
    if i128::from(file_system.f_type) == TMPFS_MAGIC {
        return Err(
            "the temporary folder is in memory: set TMPDIR to a folder on a disk".to_owned(),
        );
    }
    Ok(())
}

fn allocated(file: &Path) -> f64 {
    fs::metadata(file).map_or(0.0, |about| (about.blocks() * 512) as f64)
}

/// The regular files.
fn below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).expect("the folder can be read") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(below(&path));
        } else if path.is_file() {
            files.push(path);
        }
    }
    files
}
