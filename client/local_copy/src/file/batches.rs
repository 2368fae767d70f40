//! Records the life of a batch in the file, and what the device's receipt reveals about it.
//!
//! A batch is prepared, and then confirmed or abandoned. An abandoned batch stays *doubtful* while a delayed request
//! could still apply it.

use std::collections::BTreeSet;

use super::connection::{damaged, from_json, to_json};
use super::state::{Batch, PartitionState};
use super::step::{Cause, PartitionStep};
use crate::rules::receipt::Receipt;
use crate::rules::record::{ABSENT, ItemWrite, Record, RemoteItem};
use crate::{Error, ErrorKind, Result, code, limits};

/// The device's receipt as the server has reported it.
pub(crate) struct ReceiptRead {
    pub(crate) item: RemoteItem,
    /// The history stamp of the response. An event has none, because its id covers it.
    pub(crate) stamp: Option<String>,
}

impl PartitionState {
    /// Returns whether another copy of this file has written the device's receipt `item`.
    ///
    /// Such a copy may be the original of a backup, or another device. All copies write the receipt on the condition
    /// that it is unchanged, so only one of them can continue from the receipt that they had in common.
    pub(crate) fn is_foreign(&self, item: &RemoteItem) -> bool {
        let receipt = Receipt::of(item);
        let mut pending = self.batch.iter().chain(&self.doubtful);
        let is_pending =
            receipt.number <= self.batches && pending.any(|batch| receipt.names(&batch.id));
        self.copied_at.is_some() || (receipt.number > self.receipt_number && !is_pending)
    }

    pub(crate) fn is_removed(&self, item: &RemoteItem) -> bool {
        !item.exists() && self.receipt_etag != ABSENT
    }
}

impl PartitionStep<'_, '_> {
    /// Saves the next writes of `records` as the batch in flight, so that its result can be determined after a crash.
    pub(crate) fn prepare_batch(&mut self, records: &[Record]) -> Result<(Batch, Vec<ItemWrite>)> {
        assert!(
            self.state.batch.is_none(),
            "a partition has one batch in flight"
        );
        let writes: Vec<_> = records
            .iter()
            .map(Record::next_write)
            .collect::<Option<_>>()
            .ok_or_else(|| {
                let message = "the server has not sent the causality token of a sibling";
                Error::new(ErrorKind::Other, code::INVALID_RESPONSE, message)
            })?;
        for record in records {
            let mut sent = record.clone();
            sent.is_sent = true;
            sent.maybe_sent.clear();
            self.store(record, sent, Cause::Other)?;
        }

        let batch = Batch {
            id: self.file.random_id(8),
            receipt_etag: self.state.receipt_etag.clone(),
            doubtful_until: 0.0,
        };
        self.save_writes(&batch, &writes)?;
        self.state.batches += 1;
        self.state.batch = Some(batch.clone());
        self.state.position.before_batch = self.state.position.cursor.clone();
        Ok((batch, writes))
    }

    /// Builds the receipt that is sent with the batch `batch_id` and its `writes`, at the cluster time `now`.
    pub(crate) fn receipt_for(
        &self,
        batch_id: &str,
        writes: &[ItemWrite],
        now: f64,
    ) -> Result<Receipt> {
        let keys: BTreeSet<_> = writes.iter().map(|write| &write.key).collect();
        let oldest = self.oldest_unsent((keys.len() + limits::RECEIPT_LEFT_MAX) as u64)?;
        let left = oldest.iter().filter(|(key, _)| !keys.contains(key));
        Ok(Receipt {
            batch: batch_id.to_owned(),
            number: self.state.batches,
            time: now as u64,
            instances: self.state.instances.clone(),
            left: left
                .map(|(_, since)| *since)
                .take(limits::RECEIPT_LEFT_MAX)
                .collect(),
            ..Receipt::default()
        })
    }

    /// Records that the server has applied `batch`, and returns its writes.
    ///
    /// `stamp` is the history stamp of the confirming response. The next watch sends it, so that the server can detect if
    /// it later loses the batch.
    pub(crate) fn confirm(&mut self, batch: &Batch, stamp: Option<&str>) -> Result<Vec<ItemWrite>> {
        let is_in_flight = self.state.batch.as_ref() == Some(batch);
        let writes = self.remove_batch(batch)?;
        for write in &writes {
            let record = self.record(&write.key)?;
            self.note_replacement(&record, &record.local)?;
            let mut confirmed = record.confirmed(write);
            confirmed.is_sent &= !is_in_flight;
            if !self.store(&record, confirmed, Cause::Other)?.is_held_back() {
                self.forget_refusal(&write.key)?;
            }
            if record.group > 0 {
                self.retry(code::HELD_BACK)?;
            }
        }

        if is_in_flight {
            self.state.receipt_number = self.state.batches;
        }
        self.state.position.stamps.extend(stamp.map(str::to_owned));
        Ok(writes)
    }

    /// Discards the batch in flight, so that its items count as unsent edits again. Returns its writes.
    pub(crate) fn abandon(&mut self, batch: &Batch) -> Result<Vec<ItemWrite>> {
        let writes = self.remove_batch(batch)?;
        for write in &writes {
            self.modify(&write.key, |record| {
                record.is_sent = false;
                record.maybe_sent.clear();
            })?;
        }
        Ok(writes)
    }

    /// Resolves the batch in flight by the receipt, which was read after an attempt to cancel the batch. Returns the
    /// writes that were not confirmed.
    ///
    /// If the receipt's ETag is unchanged, a delayed request could still apply the batch, so it becomes doubtful. `now`
    /// is the cluster time, by which requests expire. The device's clock may be changed at any moment.
    pub(crate) fn end_by_receipt(
        &mut self,
        batch: &Batch,
        receipt: &ReceiptRead,
        now: f64,
    ) -> Result<Vec<ItemWrite>> {
        if Receipt::of(&receipt.item).batch == batch.id {
            self.confirm(batch, receipt.stamp.as_deref())?;
            return Ok(Vec::new());
        }

        let was_removed = !receipt.item.exists() && batch.receipt_etag != ABSENT;
        let writes = self.abandon(batch)?;
        for write in &writes {
            self.modify(&write.key, |record| {
                record.was_tried = true;
                if was_removed {
                    record.maybe_sent = write.values.clone();
                }
            })?;
        }

        if receipt.item.etag == batch.receipt_etag {
            self.save_writes(batch, &writes)?;
            self.state.doubtful.push(Batch {
                doubtful_until: now + limits::BATCH_LIFE.as_secs_f64(),
                ..batch.clone()
            });
        }
        Ok(writes)
    }

    /// Confirms the doubtful batch that the receipt names, and drops those that can no longer be applied. Returns whether
    /// a batch was confirmed.
    pub(crate) fn review_doubtful(&mut self, receipt: &ReceiptRead, now: f64) -> Result<bool> {
        let content = Receipt::of(&receipt.item);
        if !self.state.is_foreign(&receipt.item) {
            self.state.receipt_number = self.state.receipt_number.max(content.number);
        }

        let doubtful = self.state.doubtful.clone();
        for batch in &doubtful {
            if batch.id == content.batch {
                self.confirm(batch, receipt.stamp.as_deref())?;
            } else if receipt.item.etag != batch.receipt_etag || now > batch.doubtful_until {
                self.remove_batch(batch)?;
            }
        }
        Ok(doubtful.iter().any(|batch| batch.id == content.batch))
    }

    /// Detects from the receipt whether the file was restored or copied, and returns true if so.
    ///
    /// The partition then discards its pending batches, and switches to a new receipt. `last_edit` is the file's last
    /// edit when it was opened.
    pub(crate) fn notice_copy(&mut self, receipt: &ReceiptRead, last_edit: u64) -> Result<bool> {
        let mut content = Receipt::of(&receipt.item);
        if !self.state.is_foreign(&receipt.item) {
            self.state.receipt_number = self.state.receipt_number.max(content.number);
            return Ok(false);
        }

        if let Some(batch) = self.state.batch.clone() {
            self.state.position.rewind();
            self.abandon(&batch)?;
        }
        for batch in self.state.doubtful.clone() {
            self.remove_batch(&batch)?;
        }

        let mut last_shared = content.last_shared_edit(&self.state.instances, last_edit);
        if let Some(copied_at) = self.state.copied_at.take() {
            // The other device has all edits up to the copy, and may still send them even if it has no receipt yet.
            last_shared = copied_at.saturating_sub(1);
            content.number = content.number.max(1);
        }
        self.inherit(content, last_shared)?;
        self.leave_receipt();
        self.state.position.stamps.extend(receipt.stamp.clone());
        Ok(true)
    }

    /// Records that the file has come from another device, which may go on using its receipt and sending its edits.
    pub(crate) fn notice_other_device(&mut self) {
        if self.state.is_clean() {
            self.leave_receipt();
        } else {
            self.state.copied_at = Some(self.file.header.last_edit);
        }
    }

    /// Detects that the device's receipt `item` was removed. Another copy of the file may have used it before.
    pub(crate) fn notice_removal(&mut self, item: &RemoteItem) -> Result<()> {
        if !self.state.is_removed(item) {
            return Ok(());
        }
        self.state.receipt_etag = ABSENT.to_owned();
        if self.state.unsent > 0 && self.state.predecessor.is_none() {
            self.inherit(Receipt::default(), u64::MAX)?;
        }
        Ok(())
    }

    /// Forgets the predecessor once the partition has caught up, and holds back the edits that it may still send.
    pub(crate) fn end_inheritance(&mut self) -> Result<()> {
        let Some(predecessor) = self.state.predecessor.take() else {
            return Ok(());
        };
        for key in self.unsent_keys()? {
            self.modify(&key, |record| {
                record.is_in_doubt |= record.is_inherited && predecessor.number > 0;
                record.is_inherited = false;
            })?;
        }
        Ok(())
    }

    fn inherit(&mut self, predecessor: Receipt, last_shared_edit: u64) -> Result<()> {
        self.state.predecessor = Some(predecessor);
        // An item's `since` is the number after that of the edit which made the item unsent.
        let last_since = last_shared_edit.saturating_add(1);
        for key in self.unsent_keys()? {
            self.modify(&key, |record| {
                record.is_inherited = record.since <= last_since;
            })?;
        }
        Ok(())
    }

    /// Switches to a new receipt, because another copy of the file may still use the present one.
    fn leave_receipt(&mut self) {
        self.state.receipt = self.file.new_receipt_key();
        self.state.receipt_etag = ABSENT.to_owned();
    }

    fn save_writes(&self, batch: &Batch, writes: &[ItemWrite]) -> Result<()> {
        self.database
            .execute(
                "INSERT INTO troupe_k2v_batches VALUES (?, ?)",
                [&batch.id, &to_json(&writes)],
            )
            .map(drop)
    }

    fn remove_batch(&mut self, batch: &Batch) -> Result<Vec<ItemWrite>> {
        self.state
            .batch
            .take_if(|in_flight| in_flight.id == batch.id);
        self.state
            .doubtful
            .retain(|doubtful| doubtful.id != batch.id);

        let deletion = "DELETE FROM troupe_k2v_batches WHERE id = ? RETURNING json";
        let rows: Vec<String> = self.database.all(deletion, [&batch.id], |row| row.get(0))?;
        from_json(
            rows.first()
                .ok_or_else(|| damaged("a batch lacks its writes"))?,
        )
    }
}
