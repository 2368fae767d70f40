//! A read transaction. Rows are borrowed from the memory map.

use super::databases::Databases;
use crate::StoreError;
use crate::integrity::damage::DamagedRows;
use crate::keys::items;
use crate::rows::{Keyspace, RowBounds, RowIter, RowView};
use heed::{RoTxn, WithoutTls};
use troupe_base::ids::{ItemKey, SortKey};

/// A view of an LMDB environment.
pub struct LmdbSnapshot<'s> {
    txn: RoTxn<'s, WithoutTls>,
    tables: Databases,
    damage: &'s DamagedRows,
}

impl<'s> LmdbSnapshot<'s> {
    pub(super) fn new(
        txn: RoTxn<'s, WithoutTls>,
        tables: Databases,
        damage: &'s DamagedRows,
    ) -> LmdbSnapshot<'s> {
        LmdbSnapshot { txn, tables, damage }
    }

    /// How many rows a keyspace has.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub fn rows(&self, keyspace: Keyspace) -> Result<u64, StoreError> {
        Ok(self.tables.of(keyspace).len(&self.txn)?)
    }
}

impl RowView for LmdbSnapshot<'_> {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        Ok(self.tables.of(keyspace).get(&self.txn, key)?)
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        let table = self.tables.of(keyspace);
        let bounds = (bounds.0.as_ref().map(Vec::as_slice), bounds.1.as_ref().map(Vec::as_slice));
        Ok(if descending {
            Box::new(table.rev_range(&self.txn, &bounds)?.map(|row| Ok(row?)))
        } else {
            Box::new(table.range(&self.txn, &bounds)?.map(|row| Ok(row?)))
        })
    }

    fn report_damage(&self, key: &[u8]) {
        let sort_key = items::sort_key(key).and_then(|sort_key| SortKey::new(sort_key).ok());
        if let Some((partition, sort_key)) = items::hash_of(key).zip(sort_key) {
            self.damage.note(ItemKey { partition, sort_key });
        }
    }
}
