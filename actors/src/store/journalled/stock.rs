//! Taking stock when a store is opened: its digests, and whether the rows are all there that they are read from.

use super::{JournalledStore, marks};
use crate::store::integrity::metadata_sums::MetadataSums;
use crate::store::integrity::rebuild::{mark_lost, restore};
use crate::store::journal::{JournalError, JournalFile};
use crate::store::rows::{Keyspace, RowChange};
use crate::store::segments::MetadataScan;
use crate::store::tree::Tree;
use crate::store::{CommitError, StoreError};
use std::ops::Bound;
use std::sync::{MutexGuard, PoisonError};

impl<T: Tree, F: JournalFile> JournalledStore<T, F> {
    /// Verifies the metadata rows against their checksums, rebuilds lost ones, and loads the digests. Afterwards each
    /// transaction maintains the checksums.
    pub(super) fn load_metadata(&self) -> Result<(), JournalError> {
        let (found, known) =
            (self.digests.rebuild_from(&self.snapshot()?)?, marks::sums(&self.tree.view()?)?);
        let in_the_tree = self.without_tables(found.sums)?;
        let lost = known.as_ref().map(|known| known.differing(&in_the_tree)).unwrap_or_default();
        if lost.is_empty() {
            if let Some(error) = found.unreadable {
                return Err(error.into());
            }
            if known.is_none()
                && let Err(error) = marks::write_sums(&self.tree, &in_the_tree)
            {
                log::warn!("the next start cannot tell what the disk lost until then: {error}");
                return Ok(());
            }
            *self.sums() = Some(in_the_tree);
            return Ok(());
        }
        // The old checksums stay stored until the rebuild is complete, so that a crash restarts it.
        self.sums().clone_from(&known);
        self.checkpoint()?;
        restore(&self.tree, &lost)?;
        let restored = self.digests.rebuild_from(&self.snapshot()?)?;
        let after = self.sums().take().unwrap_or_default();
        let lost = after.differing(&restored.sums);
        for shard in &lost {
            log::error!("the disk lost a part of shard {shard}: it is compared with its other replicas");
        }
        mark_lost(&self.tree, &lost)?;
        let MetadataScan { sums, unreadable } = self.digests.rebuild_from(&self.snapshot()?)?;
        marks::write_sums(&self.tree, &sums)?;
        *self.sums() = Some(sums);
        unreadable.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Turns the checksums of a snapshot into those of the tree alone.
    fn without_tables(&self, mut sums: MetadataSums) -> Result<MetadataSums, StoreError> {
        let (tables, view) = (self.tables.load(), self.tree.view()?);
        let everything = (Bound::Unbounded, Bound::Unbounded);
        for keyspace in [Keyspace::Partitions, Keyspace::Shards, Keyspace::Names] {
            for table in tables.layers() {
                sums.follow(&view, table.range(keyspace, &everything))?;
            }
        }
        Ok(sums)
    }

    /// The tree's checksums after `changes`; `None` if they are not maintained.
    pub(super) fn sums_after<'r>(
        &self,
        changes: impl Iterator<Item = RowChange<'r>>,
    ) -> Result<Option<MetadataSums>, CommitError> {
        let mut sums = self.sums().clone();
        if let Some(sums) = &mut sums {
            sums.follow(&self.tree.view()?, changes)?;
        }
        Ok(sums)
    }

    /// Only the holder of the `checkpoint` lock changes them.
    pub(super) fn sums(&self) -> MutexGuard<'_, Option<MetadataSums>> {
        self.sums.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
