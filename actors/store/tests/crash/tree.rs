//! Crash points of the tree's files, `data.mdb` and `data.sums`.
//!
//! The crash points are derived from the contents of both files before and after each transaction.
//! A transaction has four stages, and a sync ends each stage: the new pages, LMDB's meta page, the
//! checksums of the new pages, and the header of the checksum file.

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

/// The contents of the tree's files.
#[derive(Clone, Debug)]
pub(crate) struct TreeFiles {
    data: Arc<Vec<u8>>,
    checksums: Arc<Vec<u8>>,
}

impl TreeFiles {
    /// Reads the files, without the trailing zero pages that `data.mdb` was grown by.
    pub(crate) fn read(dir: &Path) -> TreeFiles {
        let mut data = fs::read(dir.join("data.mdb")).unwrap();
        let pages = data
            .chunks(PAGE_BYTES)
            .rposition(|page| page != &[0; PAGE_BYTES][..page.len()]);
        data.truncate(pages.map_or(0, |last| last + 1) * PAGE_BYTES);
        TreeFiles {
            data: Arc::new(data),
            checksums: Arc::new(fs::read(dir.join("data.sums")).unwrap()),
        }
    }

    pub(crate) fn write(&self, dir: &Path) {
        fs::write(dir.join("data.mdb"), &*self.data).unwrap();
        fs::write(dir.join("data.sums"), &*self.checksums).unwrap();
    }

    /// Returns the files at the end of each stage of the transaction that leads to `after`.
    fn stages_to(&self, after: TreeFiles) -> [TreeFiles; 4] {
        let with_old_start = |new: &[u8], old: &[u8], bytes: usize| {
            Arc::new([&old[..bytes], &new[bytes..]].concat())
        };
        let pages = TreeFiles {
            data: with_old_start(&after.data, &self.data, 2 * PAGE_BYTES),
            ..self.clone()
        };
        let meta_page = TreeFiles {
            data: Arc::clone(&after.data),
            ..self.clone()
        };
        let checksums = TreeFiles {
            checksums: with_old_start(&after.checksums, &self.checksums, SECTOR_BYTES),
            ..after.clone()
        };
        [pages, meta_page, checksums, after]
    }
}

/// The durable contents of the files, and the writes that are not synced yet.
#[derive(Clone, Debug)]
pub(crate) struct TreeState {
    durable: TreeFiles,
    /// The contents after the next sync.
    coming: TreeFiles,
}

impl TreeState {
    pub(crate) fn synced(files: TreeFiles) -> TreeState {
        TreeState {
            durable: files.clone(),
            coming: files,
        }
    }

    /// Returns the files after a crash. `keeps` decides whether each unsynced sector survives.
    pub(crate) fn after_crash(&self, mut keeps: impl FnMut() -> bool) -> TreeFiles {
        let mut mix = |durable: &[u8], coming: &[u8]| {
            let mut bytes = durable.to_vec();
            bytes.resize(bytes.len().max(coming.len()), 0);
            for (old, new) in bytes
                .chunks_mut(SECTOR_BYTES)
                .zip(coming.chunks(SECTOR_BYTES))
            {
                if old != new && keeps() {
                    old.copy_from_slice(new);
                }
            }
            Arc::new(bytes)
        };
        TreeFiles {
            data: mix(&self.durable.data, &self.coming.data),
            checksums: mix(&self.durable.checksums, &self.coming.checksums),
        }
    }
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
        let mut durable = TreeFiles::read(&self.dir);
        self.tree.apply(rows)?;
        for coming in durable.stages_to(TreeFiles::read(&self.dir)) {
            self.moments.tree(TreeState {
                durable,
                coming: coming.clone(),
            });
            durable = coming;
        }
        self.moments.tree(TreeState::synced(durable));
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
