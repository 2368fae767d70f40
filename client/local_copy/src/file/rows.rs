//! Reads the items of a file within one transaction.

use std::sync::Arc;

use bytes::Bytes;
use rusqlite::types::ValueRef;
use rusqlite::{Row, params};

use super::connection::{Database, from_json, to_json};
use super::state::{Header, PartitionState};
use crate::rules::key_range::KeyRange;
use crate::rules::record::{Record, Revision};
use crate::rules::value::{Expiry, Value, has_passed, latest, size_of};
use crate::{Item, ItemKey, Result, limits};

/// Builds a query for the columns that [`record_in`] decodes.
macro_rules! select_items {
    ($rest:literal) => {
        concat!(
            "SELECT key, record, value, expires, etag, version, first_version, changed_at, written_by ",
            "FROM troupe_k2v_items WHERE partition_id = ? ",
            $rest
        )
    };
}

/// The id of a partition that the file does not have. No row matches it.
const NO_PARTITION: i64 = 0;

/// The file as one transaction sees it.
#[derive(Clone, Copy)]
pub(crate) struct Snapshot<'a> {
    pub(super) database: &'a Database,
    pub(crate) header: &'a Header,
}

/// The rows of one partition.
#[derive(Clone)]
pub(crate) struct Rows<'a> {
    pub(super) database: &'a Database,
    pub(super) id: i64,
    pub(crate) partition_key: Arc<str>,
}

/// How a read presents items to the application.
#[derive(Clone, Copy)]
pub(crate) struct Viewpoint {
    /// The Unix time up to which values count as expired.
    pub(crate) now: f64,
    pub(crate) revision: Revision,
}

impl Viewpoint {
    pub(crate) fn of(header: &Header, wall: f64) -> Self {
        Self {
            now: header.expiry_time(wall),
            ..Self::timeless(header)
        }
    }

    /// Returns a viewpoint that hides no value.
    pub(crate) fn timeless(header: &Header) -> Self {
        Self {
            now: 0.0,
            revision: Revision::at(header.item_changes),
        }
    }
}

impl<'a> Snapshot<'a> {
    pub(crate) fn rows(&self, partition_key: &str) -> Result<Rows<'a>> {
        let query = "SELECT id FROM troupe_k2v_partitions WHERE key = ?";
        let id = self
            .database
            .one(query, [partition_key], |row| row.get(0))?;
        Ok(Rows::new(
            self.database,
            id.unwrap_or(NO_PARTITION),
            partition_key,
        ))
    }

    pub(crate) fn partition_state(&self, partition_key: &str) -> Result<PartitionState> {
        let query = "SELECT json FROM troupe_k2v_partitions WHERE key = ?";
        let json: Option<String> = self
            .database
            .one(query, [partition_key], |row| row.get(0))?;
        json.map_or_else(|| Ok(PartitionState::default()), |json| from_json(&json))
    }

    /// Returns what `pick` makes of each partition's state, in the order of the partition keys.
    pub(crate) fn each_partition<T>(
        &self,
        pick: impl Fn(PartitionState) -> Option<T>,
    ) -> Result<Vec<(String, T)>> {
        let mut picked = Vec::new();
        self.database.scan(
            "SELECT key, json FROM troupe_k2v_partitions ORDER BY key",
            [],
            |row| {
                if let Some(value) = pick(from_json(&row.get::<_, String>(1)?)?) {
                    picked.push((row.get(0)?, value));
                }
                Ok(true)
            },
        )?;
        Ok(picked)
    }

    /// Returns the keys of the partitions for which [`PartitionState::has_work`] holds.
    pub(crate) fn working_partitions(&self) -> Result<Vec<String>> {
        self.database.all(
            "SELECT key FROM troupe_k2v_partitions WHERE has_work",
            [],
            |row| row.get(0),
        )
    }

    /// Returns the keys of the partitions that have items with siblings or deferred conflicts.
    pub(crate) fn unmerged_partitions(&self) -> Result<Vec<String>> {
        let query = "SELECT key FROM troupe_k2v_partitions
                     WHERE id IN (SELECT partition_id FROM troupe_k2v_items WHERE is_unmerged)";
        self.database.all(query, [], |row| row.get(0))
    }

    /// Returns the keys of the partitions that have a value which has not expired at the Unix time `now`.
    pub(crate) fn partitions_with_items(&self, now: f64) -> Result<Vec<String>> {
        let query = "SELECT key FROM troupe_k2v_partitions WHERE EXISTS (
                         SELECT 1 FROM troupe_k2v_items
                         WHERE partition_id = id AND size IS NOT NULL AND (expires IS NULL OR expires > ?)
                     ) ORDER BY key";
        self.database.all(query, [now], |row| row.get(0))
    }

    /// Returns the keys of all unsent items, oldest first.
    pub(crate) fn unsent_keys(&self) -> Result<Vec<ItemKey>> {
        let query = "SELECT partitions.key, items.key
                     FROM troupe_k2v_items items JOIN troupe_k2v_partitions partitions ON id = partition_id
                     WHERE since IS NOT NULL ORDER BY since";
        self.database.all(query, [], item_key_in)
    }
}

impl<'a> Rows<'a> {
    pub(super) fn new(database: &'a Database, id: i64, partition_key: &str) -> Self {
        Self {
            database,
            id,
            partition_key: partition_key.into(),
        }
    }

    pub(crate) fn item_key(&self, key: &str) -> ItemKey {
        ItemKey::new(&*self.partition_key, key)
    }

    pub(crate) fn record(&self, key: &str) -> Result<Record> {
        let record =
            self.database
                .one(select_items!("AND key = ?"), params![self.id, key], |row| {
                    Ok(record_in(row))
                })?;
        record.unwrap_or_else(|| Ok(Record::absent(key)))
    }

    pub(crate) fn records(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Record>> {
        keys.into_iter()
            .map(|key| self.record(key.as_ref()))
            .collect()
    }

    /// Returns the first records in the range `keys`, as many as one step may handle.
    pub(crate) fn page(&self, keys: &KeyRange) -> Result<Vec<Record>> {
        self.page_of(keys, false, limits::STEP_ITEMS, record_in)
    }

    pub(crate) fn item(&self, key: &str, viewpoint: Viewpoint) -> Result<Item> {
        let decode = |row: &Row<'_>| Ok(self.item_in(row, viewpoint));
        let item =
            self.database
                .one(select_items!("AND key = ?"), params![self.id, key], decode)?;
        item.unwrap_or_else(|| Ok(self.item_of(Record::absent(key), viewpoint)))
    }

    /// Returns the first items in the range `keys`, including those without a visible value.
    pub(crate) fn items(
        &self,
        keys: &KeyRange,
        reverse: bool,
        limit: usize,
        viewpoint: Viewpoint,
    ) -> Result<Vec<Item>> {
        self.page_of(keys, reverse, limit.min(limits::LONG_STEP_ITEMS), |row| {
            self.item_in(row, viewpoint)
        })
    }

    pub(crate) fn item_of(&self, record: Record, viewpoint: Viewpoint) -> Item {
        let shown = record.shown(viewpoint.now);
        Item {
            partition_key: self.partition_key.clone(),
            expires: record.expiries_of(&shown),
            values: shown.into_iter().map(|value| value.0).collect(),
            is_unsent: record.is_unsent(),
            revision: viewpoint.revision.0,
            sort_key: record.key,
        }
    }

    /// Returns the key and [`Record::since`] of the `count` items that have been unsent the longest.
    pub(crate) fn oldest_unsent(&self, count: u64) -> Result<Vec<(String, u64)>> {
        let query = "SELECT key, since FROM troupe_k2v_items
                     WHERE partition_id = ? AND since IS NOT NULL ORDER BY since LIMIT ?";
        self.database
            .all(query, params![self.id, count], |row| row.try_into())
    }

    pub(crate) fn unmerged_keys(&self) -> Result<Vec<String>> {
        let query = "SELECT key FROM troupe_k2v_items INDEXED BY troupe_k2v_unmerged WHERE partition_id = ? AND is_unmerged";
        self.database.all(query, [self.id], |row| row.get(0))
    }

    /// Passes the key of each unsent item that is not blocked to `visit`, oldest first, as long as `visit` returns true.
    /// The second argument is the size of the item's values in base64, or `None` for a deletion.
    pub(crate) fn visit_sendable(
        &self,
        mut visit: impl FnMut(String, Option<usize>) -> bool,
    ) -> Result<()> {
        let query = "SELECT key, size FROM troupe_k2v_items LEFT JOIN troupe_k2v_refusals USING (partition_id, key)
                     WHERE partition_id = ? AND since IS NOT NULL AND is_due IS NOT 0 ORDER BY since";
        self.database
            .scan(query, [self.id], |row| Ok(visit(row.get(0)?, row.get(1)?)))
    }

    /// Writes the row of `record`, or deletes the row if nothing needs to be remembered. No counter is updated.
    pub(super) fn put(&self, record: &Record) -> Result<()> {
        if !record.is_unsent()
            && record.local.is_empty()
            && record.forgotten.is_empty()
            && record.unreadable.is_none()
        {
            let deletion = "DELETE FROM troupe_k2v_items WHERE partition_id = ? AND key = ?";
            return self
                .database
                .execute(deletion, params![self.id, record.key])
                .map(drop);
        }

        let plain_value = plain_value_of(record);
        let row = params![
            self.id,
            record.key,
            (record.since > 0).then_some(record.since),
            (!record.local.is_empty()).then(|| size_of(&record.local)),
            (record.group > 0).then_some(record.group),
            record.unmerged().is_some(),
            latest(record.local.iter().map(|value| record.expiry_of(value))),
            plain_value.is_none().then(|| to_json(record)),
            record.etag,
            record.version,
            record.first_version,
            record.changed_at,
            record.written_by,
            plain_value,
        ];
        let insertion =
            "REPLACE INTO troupe_k2v_items VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
        self.database.execute(insertion, row).map(drop)
    }

    fn page_of<T>(
        &self,
        keys: &KeyRange,
        reverse: bool,
        limit: usize,
        decode: impl Fn(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        let query = if reverse {
            select_items!("AND key >= ? AND key < ? ORDER BY key DESC")
        } else {
            select_items!("AND key >= ? AND key < ? ORDER BY key")
        };
        // A bound is not always UTF-8, which SQLite does not mind, because it compares text by its bytes.
        let text = ValueRef::Text;

        let mut page = Vec::new();
        let mut bytes = 0;
        self.database.scan(
            query,
            params![self.id, text(&keys.low), text(&keys.high)],
            |row| {
                bytes += bytes_in(row, 1)?
                    .or(bytes_in(row, 2)?)
                    .map_or(0, <[u8]>::len);
                page.push(decode(row)?);
                Ok(page.len() < limit && bytes <= limits::STEP_BYTES)
            },
        )?;
        Ok(page)
    }

    /// Decodes a row for the application, without building the record of a synced item.
    fn item_in(&self, row: &Row<'_>, viewpoint: Viewpoint) -> Result<Item> {
        let expires: Expiry = row.get(3)?;
        let Some(value) = bytes_in(row, 2)?.filter(|_| !has_passed(expires, viewpoint.now)) else {
            return Ok(self.item_of(record_in(row)?, viewpoint));
        };
        Ok(Item {
            partition_key: self.partition_key.clone(),
            sort_key: row.get(0)?,
            values: vec![Bytes::copy_from_slice(value)],
            expires: vec![expires],
            is_unsent: false,
            revision: viewpoint.revision.0,
        })
    }
}

pub(super) fn item_key_in(row: &Row<'_>) -> rusqlite::Result<ItemKey> {
    Ok(ItemKey {
        partition_key: row.get(0)?,
        sort_key: row.get(1)?,
    })
}

fn bytes_in<'a>(row: &'a Row<'_>, column: usize) -> Result<Option<&'a [u8]>> {
    Ok(match row.get_ref(column)? {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Some(bytes),
        _ => None,
    })
}

fn record_in(row: &Row<'_>) -> Result<Record> {
    let key = row.get(0)?;
    let Some(value) = bytes_in(row, 2)? else {
        let record = from_json(&row.get::<_, String>(1)?)?;
        return Ok(Record { key, ..record });
    };
    Ok(Record {
        version: row.get(5)?,
        first_version: row.get(6)?,
        changed_at: row.get(7)?,
        written_by: row.get(8)?,
        ..plain_record(
            key,
            row.get(4)?,
            Value(Bytes::copy_from_slice(value)),
            row.get(3)?,
        )
    })
}

fn plain_record(key: String, etag: String, value: Value, expires: Expiry) -> Record {
    Record {
        local: vec![value.clone()],
        base: vec![value],
        base_expires: vec![expires],
        expires,
        ..Record::new(key, etag)
    }
}

/// Returns the only value of a record that the columns of a row can hold completely.
fn plain_value_of(record: &Record) -> Option<&[u8]> {
    let [value] = record.local.as_slice() else {
        return None;
    };
    let plain = Record {
        version: record.version,
        first_version: record.first_version,
        changed_at: record.changed_at,
        written_by: record.written_by.clone(),
        ..plain_record(
            record.key.clone(),
            record.etag.clone(),
            value.clone(),
            record.expires,
        )
    };
    (plain == *record).then_some(&value.0)
}
