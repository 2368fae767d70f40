//! The log of changed items, which the indexes and the change feed consume, each at its own pace.
//!
//! A step logs its changes in its own transaction, without calling any function of the application. So a process that
//! lacks an index's function cannot leave that index wrong. The log has only the last change of each item, and only as
//! long as a consumer has not seen it.

use bytes::Bytes;
use rusqlite::params;

use super::rows::{Rows, Snapshot, Viewpoint};
use super::step::{PartitionStep, Step};
use crate::{Error, QueuedChange, Result, limits};

impl PartitionStep<'_, '_> {
    pub(super) fn log_change(&mut self, key: &str) -> Result<()> {
        let header = &mut self.file.header;
        if header.indexes.is_empty() && header.acknowledged.is_none() {
            return Ok(());
        }
        header.last_change += 1;
        let sequence = header.last_change;
        self.database
            .execute(
                "REPLACE INTO troupe_k2v_changes VALUES (?, ?, ?)",
                params![sequence, self.id, key],
            )
            .map(drop)
    }
}

impl<'a> Snapshot<'a> {
    /// Passes the changes after the sequence number `after` to `visit`, in order. Stops after `limit` changes, or once
    /// the sizes that `visit` returns exceed a step. Returns the sequence number up to which the log was read.
    pub(super) fn visit_changes(
        &self,
        after: u64,
        limit: usize,
        mut visit: impl FnMut(u64, &Rows<'a>, &str) -> Result<usize>,
    ) -> Result<u64> {
        let query = "SELECT sequence, id, partitions.key, changes.key
                     FROM troupe_k2v_changes changes CROSS JOIN troupe_k2v_partitions partitions ON id = partition_id
                     WHERE sequence > ? ORDER BY sequence";
        let mut upto = self.header.last_change;
        let mut count = 0;
        let mut bytes = 0;
        self.database.scan(query, [after], |row| {
            let (sequence, id, partition_key, key): (u64, i64, String, String) = row.try_into()?;
            if count == limit || bytes > limits::STEP_BYTES {
                upto = sequence - 1;
                return Ok(false);
            }
            count += 1;
            bytes += visit(
                sequence,
                &Rows::new(self.database, id, &partition_key),
                &key,
            )?;
            Ok(true)
        })?;
        Ok(upto)
    }

    /// Returns the first changes of the feed that are not acknowledged and come after the sequence number `after`.
    pub(crate) fn queued_changes(
        &self,
        after: u64,
        limit: usize,
        viewpoint: Viewpoint,
    ) -> Result<Vec<QueuedChange>> {
        let acknowledged = self.header.acknowledged.ok_or_else(not_a_feed)?;
        let mut changes = Vec::new();
        self.visit_changes(after.max(acknowledged), limit, |sequence, rows, key| {
            let item = rows.item(key, viewpoint)?;
            let bytes = item.values.iter().map(Bytes::len).sum();
            changes.push(QueuedChange { sequence, item });
            Ok(bytes)
        })?;
        Ok(changes)
    }
}

impl Step<'_> {
    /// Removes the feed's changes up to and including `sequence`. An item that has changed again stays queued.
    pub(crate) fn acknowledge(&mut self, sequence: u64) -> Result<()> {
        let acknowledged = self.header.acknowledged.ok_or_else(not_a_feed)?;
        if sequence > self.header.last_change {
            return Err(Error::invalid(format!(
                "the change feed has not delivered the change {sequence}"
            )));
        }
        self.header.acknowledged = Some(acknowledged.max(sequence));
        self.trim_changes()
    }

    /// Removes the changes that all consumers have seen.
    pub(super) fn trim_changes(&self) -> Result<()> {
        let indexed = self.header.indexes.values().map(|index| index.last_change);
        let seen = indexed
            .chain(self.header.acknowledged)
            .min()
            .unwrap_or(self.header.last_change);
        self.database
            .execute("DELETE FROM troupe_k2v_changes WHERE sequence <= ?", [seen])
            .map(drop)
    }
}

fn not_a_feed() -> Error {
    Error::invalid("only a local copy that was opened as a change feed has a queue of changes")
}
