//! Detects lost data before a new store is made in its place, and before a damaged file is mapped.
//!
//! LMDB silently turns an empty file into a new environment. It also maps a truncated file, and the
//! process then dies of SIGBUS at the first missing page.
//!
//! ```text
//! data.mdb:    meta page 0 ‖ meta page 1 ‖ pages …           integers as the machine has them
//! meta page:   header[16] ‖ magic u32 ‖ version u32 ‖ address u64 ‖ map size u64
//!              ‖ tree of free pages[48], which begins with the page size u32 ‖ main tree[48]
//!              ‖ last page u64 ‖ transaction u64
//! ```

use super::witness;
use crate::lmdb::{OpenError, free_pages, reserve};
use std::fs;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

const MAGIC: u32 = 0xBEEF_C0DE;
const META_BYTES: usize = 152;
const PAGE_BYTES_DEFAULT: u64 = 4096;
const PAGE_BYTES: std::ops::RangeInclusive<u32> = 256..=65_536;

/// The part of a store's files that is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FileLoss {
    /// The folder of a store that once existed.
    #[error("the folder is missing")]
    Folder,
    #[error("`data.mdb` is missing from it")]
    Missing,
    /// The whole content of the data file.
    #[error("`data.mdb` in it is empty")]
    Empty,
    /// The root pages at the start of the data file.
    #[error("`data.mdb` in it does not begin as a store does")]
    Damaged,
    /// The end of the file.
    #[error("`data.mdb` in it was cut short: it has {bytes} bytes of at least {needed_bytes}")]
    Short {
        bytes: u64,
        /// The end of the last page that its last commit uses.
        needed_bytes: u64,
    },
}

/// Refuses a store's folder from which data is missing. An absent store counts as new unless
/// `was_made` is set. The error names `home` as the folder to clear in order to start empty.
pub(crate) fn check(home: &Path, dir: &Path, was_made: bool) -> Result<(), OpenError> {
    match find(dir, was_made).map_err(|source| OpenError::io(dir, source))? {
        None => Ok(()),
        Some(loss) => Err(OpenError::Lost {
            dir: dir.to_path_buf(),
            loss,
            home: home.to_path_buf(),
        }),
    }
}

/// Removes a data file whose creation a crash interrupted. The caller must hold the folder's lock,
/// and have passed [`check`].
pub(crate) fn remove_unfinished(dir: &Path) -> io::Result<()> {
    let path = dir.join("data.mdb");
    if fs::exists(&path)? && is_unfinished(dir, &File::open(&path)?)? {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Whether a data file never had a commit. LMDB begins it with two root pages, which a power cut
/// can tear. They are as large as the pages of the kernel that made the file.
fn is_unfinished(dir: &Path, file: &File) -> io::Result<bool> {
    let bytes = file.metadata()?.len();
    let has_only_roots = bytes <= 2 * PAGE_BYTES_DEFAULT
        || MetaPage::read(file, 0)?.is_some_and(|first| bytes <= 2 * u64::from(first.page_bytes));
    Ok(has_only_roots && !has_traces(dir)?)
}

fn find(dir: &Path, was_made: bool) -> io::Result<Option<FileLoss>> {
    if !fs::exists(dir)? {
        return Ok(was_made.then_some(FileLoss::Folder));
    }
    let file = match File::open(dir.join("data.mdb")) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok((was_made || has_traces(dir)?).then_some(FileLoss::Missing));
        }
        Err(error) => return Err(error),
    };

    let bytes = file.metadata()?.len();
    if !was_made && is_unfinished(dir, &file)? {
        return Ok(None);
    }
    if bytes == 0 {
        return Ok(Some(FileLoss::Empty));
    }

    Ok(match needed_bytes(&file, bytes)? {
        Some(needed_bytes) => (bytes < needed_bytes).then_some(FileLoss::Short {
            bytes,
            needed_bytes,
        }),
        None => Some(FileLoss::Damaged),
    })
}

/// Whether the folder once held an environment: both files are created after its first commit.
/// (`in-use` and `lock.mdb` are created earlier, so an interrupted first opening leaves them too.)
fn has_traces(dir: &Path) -> io::Result<bool> {
    Ok(fs::exists(dir.join(reserve::NAME))? || fs::exists(dir.join(witness::NAME))?)
}

/// How long the file must be at least; `None` if it does not begin with two root pages.
fn needed_bytes(file: &File, bytes: u64) -> io::Result<Option<u64>> {
    if bytes < META_BYTES as u64 {
        return Ok(Some(2 * PAGE_BYTES_DEFAULT));
    }
    let Some(first) = MetaPage::read(file, 0)? else {
        return Ok(None);
    };

    let both = 2 * u64::from(first.page_bytes);
    if bytes < both {
        return Ok(Some(both));
    }
    let Some(second) = MetaPage::read(file, u64::from(first.page_bytes))? else {
        return Ok(None);
    };

    let newest = if second.transaction > first.transaction {
        second
    } else {
        first
    };
    let page_bytes = u64::from(first.page_bytes);
    let missing = bytes / page_bytes..newest.last_page.saturating_add(1);

    // A commit does not write pages that it allocated and freed again, and a crash may come before
    // the file is extended.
    let are_unused =
        !missing.is_empty() && free_pages::are_free(file, page_bytes, &newest.free_pages, &missing);
    Ok(Some(if are_unused {
        bytes
    } else {
        missing.end.saturating_mul(page_bytes)
    }))
}

/// One of the two root pages. The one with the larger transaction number is current.
#[derive(Clone, Copy)]
struct MetaPage {
    page_bytes: u32,
    free_pages: [u8; 48],
    last_page: u64,
    transaction: u64,
}

impl MetaPage {
    fn read(file: &File, at: u64) -> io::Result<Option<MetaPage>> {
        let mut page = [0; META_BYTES];
        file.read_exact_at(&mut page, at)?;
        let u32_at = |at: usize| {
            page[at..]
                .first_chunk()
                .map_or(0, |bytes| u32::from_ne_bytes(*bytes))
        };
        let u64_at = |at: usize| {
            page[at..]
                .first_chunk()
                .map_or(0, |bytes| u64::from_ne_bytes(*bytes))
        };
        let meta = MetaPage {
            page_bytes: u32_at(40),
            free_pages: std::array::from_fn(|at| page[40 + at]),
            last_page: u64_at(136),
            transaction: u64_at(144),
        };
        let is_meta = u32_at(16) == MAGIC && PAGE_BYTES.contains(&meta.page_bytes);
        Ok(is_meta.then_some(meta))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_ends_within_its_own_root_pages_is_unfinished() {
        for (page_bytes, file_bytes, is_removed) in [
            (4_u32 << 10, 8 << 10, true),
            (4 << 10, 20 << 10, false),
            (16 << 10, 20 << 10, true),
            (16 << 10, 48 << 10, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("data.mdb");
            let mut torn = vec![0; file_bytes];
            torn[16..20].copy_from_slice(&MAGIC.to_ne_bytes());
            torn[40..44].copy_from_slice(&page_bytes.to_ne_bytes());
            fs::write(&path, torn).unwrap();

            assert_eq!(find(dir.path(), false).unwrap().is_none(), is_removed);
            remove_unfinished(dir.path()).unwrap();
            assert_eq!(!path.exists(), is_removed, "{page_bytes} {file_bytes}");
        }
    }
}
