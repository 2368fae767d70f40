//! The environment as the tree behind a journal.

use super::compact;
use super::growth::Reservation;
use super::readers;
use super::reserve::map_reserve_bytes;
use super::snapshot::LmdbSnapshot;
use super::stats::PageUse;
use super::{Databases, LmdbStore};
use crate::limits::STORE_HEADROOM_BYTES;
use crate::store::rows::{Keyspace, RowChange};
use crate::store::tree::{SpaceNeed, Tree};
use crate::store::{CommitError, Epoch, Store, StoreError};
use heed::RwTxn;

impl Tree for LmdbStore {
    type View<'t> = LmdbSnapshot<'t>;

    fn view(&self) -> Result<LmdbSnapshot<'_>, StoreError> {
        self.snapshot()
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        let mut compaction = self.compaction();
        let mut also_there = Vec::new();
        let mut txn = self.env.write_txn()?;
        for row in rows {
            if compaction.as_ref().is_some_and(|compaction| compaction.has_passed(&row)) {
                also_there.push(row);
            }
            let applied = self.tables.apply(&mut txn, &row).map_err(CommitError::from);
            if applied == Err(CommitError::MapFull) {
                // The next try may use the pages that they kept.
                readers::clear(&self.env, &self.dir);
            }
            applied?;
        }
        if self.reserve.take() {
            self.grow_ahead();
        }
        self.finish(txn)?;
        compact::follow(&self.dir, &mut compaction, &also_there);
        Ok(())
    }

    /// Counts what the rows take at worst, looks for it in the map, and reserves it on the disk.
    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        let txn = self.env.read_txn()?;
        let owned = PageUse::of(&self.env);
        let used = owned.used_bytes(&self.tables, &txn)?.saturating_add(need.pages_bytes());
        let fits = |bytes: u64| used.saturating_add(map_reserve_bytes(bytes)) <= bytes;
        if !fits(owned.map_bytes) {
            return Err(CommitError::MapFull);
        }
        // Without its reserve the disk may be full: there is only what the file has already.
        if !self.reserve.take() {
            return if fits(owned.file_bytes) { Ok(()) } else { Err(CommitError::DiskFull) };
        }
        // Free pages of the file serve rows that share pages. A row with pages of its own needs them in one piece.
        let behind = if need.own_bytes == 0 { 0 } else { owned.file_bytes.saturating_add(need.own_bytes) };
        match self.growth.reserve(used.max(behind).saturating_add(STORE_HEADROOM_BYTES)) {
            Reservation::Made => Ok(()),
            // What deletions gave back lies within the file. A row with pages of its own may not find them in one piece
            // there; then it stays in the journal, where it is durable, and what grows is refused until there is room.
            Reservation::NoSpace if fits(owned.file_bytes) => Ok(()),
            Reservation::NoSpace => Err(CommitError::DiskFull),
            Reservation::Unsupported => {
                let missing = used.saturating_sub(owned.file_bytes);
                if self.reserve.has_left(missing) { Ok(()) } else { Err(CommitError::DiskFull) }
            }
        }
    }

    fn is_low_on_space(&self) -> bool {
        let Ok(txn) = self.env.read_txn() else { return true };
        let owned = PageUse::of(&self.env);
        let Ok(used) = owned.used_bytes(&self.tables, &txn) else { return true };
        let margin = 2 * (STORE_HEADROOM_BYTES + map_reserve_bytes(owned.map_bytes));
        used.saturating_add(margin) > owned.map_bytes || !self.reserve.is_ample()
    }

    fn release_space(&self) {
        // Only the holder of a transaction may say how long the file is.
        let given_back = self.env.write_txn().map(|txn| {
            let outcome = self.growth.give_back();
            drop(txn);
            outcome
        });
        if let Ok(Err(error)) = given_back {
            log::debug!("{}: {error}", self.dir.display());
        }
    }

    fn epoch(&self) -> Epoch {
        Store::epoch(self)
    }

    fn end_epoch(&self) {
        Store::end_epoch(self);
    }
}

impl Databases {
    /// Brings one row to its final state.
    pub(super) fn apply(&self, txn: &mut RwTxn<'_>, row: &RowChange<'_>) -> heed::Result<()> {
        let table = self.of(row.keyspace);
        let Some(value) = row.value else { return table.delete(txn, row.key).map(drop) };
        // LMDB joins pages that became almost empty only after a removal, never after a smaller row.
        let shrinks = row.keyspace == Keyspace::Items
            && table.get(txn, row.key)?.is_some_and(|stored| stored.len() > value.len());
        if shrinks {
            table.delete(txn, row.key)?;
        }
        table.put(txn, row.key, value)
    }
}
