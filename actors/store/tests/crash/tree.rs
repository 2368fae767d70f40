//! Crash points of the tree's file. LMDB writes the file itself, so they are derived from its
//! content before and after each transaction: first the new pages are in flight under the old root,
//! then they are synced, then the root follows in one sector.

use super::moment::Moments;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use troupe_store::journal::SECTOR_BYTES;
use troupe_store::lmdb::{LmdbSnapshot, LmdbTree};
use troupe_store::rows::RowChange;
use troupe_store::tree::{SpaceNeed, Tree};
use troupe_store::{CommitError, Epoch, StoreError};

const PAGE_BYTES: usize = 4096;

/// The file's durable content and the pages in flight.
#[derive(Clone, Debug)]
pub(crate) struct TreeState {
    bytes: Arc<Vec<u8>>,
    /// The file with a transaction's pages and without its root.
    coming: Option<Arc<Vec<u8>>>,
}

impl TreeState {
    pub(crate) fn of(dir: &Path) -> TreeState {
        TreeState {
            bytes: Arc::new(read(dir)),
            coming: None,
        }
    }

    /// The file after a crash. `keeps` decides for each sector in flight whether it survives.
    pub(crate) fn after_crash(&self, mut keeps: impl FnMut() -> bool) -> Vec<u8> {
        let mut bytes = self.bytes.to_vec();
        let Some(coming) = &self.coming else {
            return bytes;
        };
        bytes.resize(bytes.len().max(coming.len()), 0);
        for (at, sector) in (0..).step_by(SECTOR_BYTES).zip(coming.chunks(SECTOR_BYTES)) {
            if bytes[at..at + SECTOR_BYTES] != *sector && keeps() {
                bytes[at..at + SECTOR_BYTES].copy_from_slice(sector);
            }
        }
        bytes
    }
}

/// The file without the trailing zero pages that it was grown by.
fn read(dir: &Path) -> Vec<u8> {
    let mut bytes = fs::read(dir.join("data.mdb")).unwrap();
    let pages = bytes
        .chunks(PAGE_BYTES)
        .rposition(|page| page != &[0; PAGE_BYTES][..page.len()]);
    bytes.truncate(pages.map_or(0, |last| last + 1) * PAGE_BYTES);
    bytes
}

/// An LMDB tree that records crash points for each transaction.
pub(crate) struct CrashTree {
    tree: LmdbTree,
    dir: PathBuf,
    moments: Arc<Moments>,
}

impl CrashTree {
    pub(crate) fn new(tree: LmdbTree, dir: &Path, moments: Arc<Moments>) -> CrashTree {
        CrashTree {
            tree,
            dir: dir.to_path_buf(),
            moments,
        }
    }
}

impl Tree for CrashTree {
    type View<'t> = LmdbSnapshot<'t>;

    fn view(&self) -> Result<LmdbSnapshot<'_>, StoreError> {
        self.tree.view()
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        let before = Arc::new(read(&self.dir));
        self.tree.apply(rows)?;
        let after = read(&self.dir);
        // Only one of the two roots is written, and it is written last.
        let mut pages = after.clone();
        pages[..2 * PAGE_BYTES].copy_from_slice(&before[..2 * PAGE_BYTES]);
        let pages = Arc::new(pages);
        self.moments.tree(TreeState {
            bytes: Arc::clone(&before),
            coming: Some(Arc::clone(&pages)),
        });
        self.moments.tree(TreeState {
            bytes: pages,
            coming: None,
        });
        self.moments.tree(TreeState {
            bytes: Arc::new(after),
            coming: None,
        });
        Ok(())
    }

    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        self.tree.reserve_space(need)
    }

    fn epoch(&self) -> Epoch {
        self.tree.epoch()
    }

    fn end_epoch(&self) {
        self.tree.end_epoch();
    }
}
