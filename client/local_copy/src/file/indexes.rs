//! Derives the entries of indexes from the items, and reads them.
//!
//! An index is brought up to date in rounds of three parts: a read finds its [`Backlog`], the application's function
//! derives the entries with no lock held, and a write stores them. An item that changes in between is in the log of
//! [`changes`](super::changes) again, so the next round corrects its entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use rusqlite::params;

use super::connection::damaged;
use super::rows::{Rows, Snapshot, Viewpoint};
use super::state::{Header, IndexState};
use super::step::Step;
use crate::rules::key_range::KeyRange;
use crate::rules::value::Expiry;
use crate::{IndexEntry, IndexKey, Item, Result, limits};

/// The entries of one item, each with the time at which it expires.
pub(crate) type Entries = BTreeMap<Vec<u8>, Expiry>;

/// The next items that an index lacks. They have become [`Entries`] once the backlog is derived.
pub(crate) struct Backlog<Content = Item> {
    name: String,
    /// The state of the index before and after these items. `before` is `None` if the file lacks the index.
    before: Option<IndexState>,
    after: IndexState,
    /// The partition id, the sort key and the content of each item.
    items: Vec<(i64, String, Content)>,
}

impl Backlog {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn derive(self, mut entries_of: impl FnMut(Item) -> Entries) -> Backlog<Entries> {
        Backlog {
            items: self
                .items
                .into_iter()
                .map(|(id, key, item)| (id, key, entries_of(item)))
                .collect(),
            name: self.name,
            before: self.before,
            after: self.after,
        }
    }
}

impl Header {
    /// Returns the id of an index if it has this `version`, is built, and has the changes up to `last_change`.
    pub(crate) fn current_index(&self, name: &str, version: u64, last_change: u64) -> Option<u64> {
        let index = self.indexes.get(name)?;
        (index.version == version && index.built_upto.is_none() && index.last_change >= last_change)
            .then_some(index.id)
    }
}

impl Snapshot<'_> {
    /// Returns the next items that the index `name` lacks. If the file has another version, the index starts over.
    pub(crate) fn backlog(&self, name: &str, version: u64) -> Result<Backlog> {
        let before = self.header.indexes.get(name).cloned();
        let mut items = Vec::new();
        let mut add = |rows: &Rows<'_>, key: &str| {
            // Expired values are indexed too, and hidden by queries, because the device's clock may be wrong.
            let item = rows.item(key, Viewpoint::timeless(self.header))?;
            let bytes = item.values.iter().map(Bytes::len).sum::<usize>();
            items.push((rows.id, key.to_owned(), item));
            Ok(bytes)
        };

        let after = match before.clone().filter(|index| index.version == version) {
            // The id and the sequence number are assigned when the index is stored.
            None => IndexState {
                id: 0,
                version,
                built_upto: Some((0, String::new())),
                last_change: 0,
            },
            Some(mut index) => {
                match index.built_upto.take() {
                    Some(last) => index.built_upto = self.visit_items(&last, &mut add)?,
                    None => {
                        let visit = |_, rows: &Rows<'_>, key: &str| add(rows, key);
                        index.last_change =
                            self.visit_changes(index.last_change, limits::LONG_STEP_ITEMS, visit)?;
                    }
                }
                index
            }
        };
        let name = name.to_owned();
        Ok(Backlog {
            name,
            before,
            after,
            items,
        })
    }

    /// Returns up to `limit` of the entries within `range` that have not expired.
    pub(crate) fn index_entries(
        &self,
        index_id: u64,
        range: &KeyRange,
        reverse: bool,
        limit: usize,
        viewpoint: Viewpoint,
    ) -> Result<Vec<IndexEntry>> {
        let query = format!(
            "SELECT entry, id, partitions.key, entries.key
             FROM troupe_k2v_entries entries CROSS JOIN troupe_k2v_partitions partitions ON id = partition_id
             WHERE index_id = ? AND entry >= ? AND entry < ? AND (expires IS NULL OR expires > ?) ORDER BY entry {}",
            if reverse { "DESC" } else { "ASC" }
        );
        let mut entries = Vec::new();
        self.database.scan(
            &query,
            params![index_id, range.low, range.high, viewpoint.now],
            |row| {
                if entries.len() == limit {
                    return Ok(false);
                }
                let (entry, id, partition_key, key): (Vec<u8>, i64, String, String) =
                    row.try_into()?;
                let item = Rows::new(self.database, id, &partition_key).item(&key, viewpoint)?;
                // An item that was deleted during the query may still have its entries.
                if !item.values.is_empty() {
                    let key = IndexKey::of_entry(&entry)
                        .ok_or_else(|| damaged("an index entry is malformed"))?;
                    entries.push(IndexEntry { key, item });
                }
                Ok(true)
            },
        )?;
        Ok(entries)
    }

    pub(crate) fn index_count(&self, index_id: u64, range: &KeyRange, now: f64) -> Result<u64> {
        let query = "SELECT count(*) FROM troupe_k2v_entries
                     WHERE index_id = ? AND entry >= ? AND entry < ? AND (expires IS NULL OR expires > ?)";
        let count = self.database.one(
            query,
            params![index_id, range.low, range.high, now],
            |row| row.get(0),
        )?;
        Ok(count.unwrap_or(0))
    }

    /// Passes one step's worth of the items after `last` to `visit`, which returns their sizes. Returns the last of
    /// these items, or `None` if no item remains.
    fn visit_items(
        &self,
        last: &(i64, String),
        mut visit: impl FnMut(&Rows<'_>, &str) -> Result<usize>,
    ) -> Result<Option<(i64, String)>> {
        let query = "SELECT id, partitions.key, items.key
                     FROM troupe_k2v_items items CROSS JOIN troupe_k2v_partitions partitions ON id = partition_id
                     WHERE (partition_id, items.key) > (?, ?) ORDER BY partition_id, items.key";
        let mut stopped_at = None;
        let mut count = 0;
        let mut bytes = 0;
        self.database.scan(query, params![last.0, last.1], |row| {
            let (id, partition_key, key): (i64, String, String) = row.try_into()?;
            count += 1;
            bytes += visit(&Rows::new(self.database, id, &partition_key), &key)?;
            if count == limits::LONG_STEP_ITEMS || bytes > limits::STEP_BYTES {
                stopped_at = Some((id, key));
            }
            Ok(stopped_at.is_none())
        })?;
        Ok(stopped_at)
    }
}

impl Step<'_> {
    /// Stores derived entries, unless another thread or process has changed the index since the backlog was read.
    pub(crate) fn store_entries(&mut self, backlog: Backlog<Entries>) -> Result<()> {
        let Backlog {
            name,
            before,
            mut after,
            items,
        } = backlog;
        if self.header.indexes.get(&name) != before.as_ref() {
            return Ok(());
        }
        if before.as_ref().is_none_or(|before| before.id != after.id) {
            if let Some(outdated) = before {
                self.database.execute(
                    "DELETE FROM troupe_k2v_entries WHERE index_id = ?",
                    [outdated.id],
                )?;
            }
            self.header.last_index_id += 1;
            after.id = self.header.last_index_id;
            after.last_change = self.header.last_change;
        }

        let deletion = "DELETE FROM troupe_k2v_entries INDEXED BY troupe_k2v_item_entries
                        WHERE partition_id = ? AND key = ? AND index_id = ?";
        // The item's partition may have been dropped in the meantime, which is not logged.
        let insertion =
            "INSERT INTO troupe_k2v_entries SELECT ?, ?, partition_id, key, ? FROM troupe_k2v_items
                         WHERE partition_id = ? AND key = ?";
        for (partition_id, key, entries) in items {
            self.database
                .execute(deletion, params![partition_id, key, after.id])?;
            for (entry, expires) in entries {
                self.database.execute(
                    insertion,
                    params![after.id, entry, expires, partition_id, key],
                )?;
            }
        }
        self.header.indexes.insert(name, after);
        self.trim_changes()
    }
}
