//! Sends a partition's edits to the server, one batch at a time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::mem;
use std::time::Duration;

use super::encryption::{has_become_readable, sealed};
use super::plaintext;
use super::planner::Planner;
use super::remote;
use super::session::Session;
use super::term::{Failures, Term};
use crate::encryption::OVERHEAD_BYTES;
use crate::file::disk::Followed;
use crate::file::refusals;
use crate::file::state::Batch;
use crate::file::step::PartitionStep;
use crate::rules::receipt::{Receipt, short_id};
use crate::rules::record::{ItemWrite, Record};
use crate::{Error, ErrorKind, Result, code, limits};

/// The codes after which the credentials are renewed, because newer credentials may allow the write.
const REFUSALS_OF_CREDENTIALS: [&str; 2] = [code::ACCESS_DENIED, code::QUOTA_EXCEEDED];

/// The codes that apply to every item of a batch, so that splitting the batch would not help.
const REFUSALS_OF_ANY_ITEM: [&str; 2] = [code::ACCESS_DENIED, code::INSUFFICIENT_STORAGE];

pub(super) struct Sender<'a> {
    session: &'a Session,
    term: &'a Term,
    partition: &'a Followed,
    planner: Planner,
    /// Whether the credentials were renewed since all edits were last confirmed or rejected.
    has_new_credentials: bool,
    /// Whether the request of the batch in flight has ended without any response.
    has_just_broken_off: bool,
    /// How often in a row the upload of each large item has broken off while the network worked.
    broken_uploads: BTreeMap<String, u32>,
    last_sent_at: Option<Duration>,
}

/// A batch that is saved and ready to be sent.
struct Prepared {
    batch: Batch,
    /// The writes of the items, and last that of the receipt.
    writes: Vec<ItemWrite>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(session: &'a Session) -> Self {
        Self {
            session,
            term: &session.term,
            partition: &session.partition,
            planner: Planner::new(session.term.ring().map_or(0, |_| OVERHEAD_BYTES)),
            has_new_credentials: false,
            has_just_broken_off: false,
            broken_uploads: BTreeMap::new(),
            last_sent_at: None,
        }
    }

    pub(super) async fn run(mut self) -> Infallible {
        let runtime = &self.term.runtime;
        runtime
            .until(|| self.session.flags().has_checked_receipt)
            .await;
        loop {
            runtime.until(|| self.has_work()).await;
            let asked = self.term.disk.header().asked;
            match self.work().await {
                Ok(()) => self.session.report(),
                Err(error) => self.back_off(&error, asked).await,
            }
            runtime.yield_now().await;
        }
    }

    fn has_work(&self) -> bool {
        let state = self.partition.state();
        let flags = self.session.flags();
        let has_stale_error = flags.sending.last.is_some() || flags.turns.has_losses();
        let must_answer = self.is_sync_waiting() && !self.term.is_prefix();
        let is_needed = state.has_sendable() || must_answer || has_stale_error;
        drop(flags);
        state.batch.is_some() || (is_needed && self.may_send())
    }

    fn may_send(&self) -> bool {
        let flags = self.session.flags();
        flags.is_ready && !flags.is_merging && self.partition.state().predecessor.is_none()
    }

    fn is_sync_waiting(&self) -> bool {
        let header = self.term.disk.header();
        header.asked > header.answered
    }

    async fn work(&mut self) -> Result<()> {
        let state = self.partition.state();
        match &state.batch {
            Some(batch) => self.learn_outcome(batch).await,
            None if state.has_sendable() => self.send().await,
            None => self.finish(),
        }
    }

    /// The backoff ends early if the receiver catches up, which shows that the network is back.
    async fn back_off(&self, error: &Error, asked: u64) {
        let failures = self.session.flags().sending.add(error);
        self.session.report();
        let was_following = self.session.flags().is_following;
        let is_back = || !was_following && self.session.flags().is_following;
        self.term.back_off(error, failures, asked, is_back).await;
    }

    /// Clears the sender's errors once every edit is confirmed or rejected. For a single partition, that also ends the
    /// calls of `sync` from before the current watch, and later calls get a new watch.
    fn finish(&mut self) -> Result<()> {
        self.has_new_credentials = false;
        self.session.flags().turns.forget_all();
        self.session.flags().sending = Failures::default();
        self.session.report();
        if self.term.is_prefix() {
            return Ok(());
        }

        let asked = self.session.flags().asked;
        self.term.answer_syncs(asked)?;
        if self.is_sync_waiting() {
            self.session.restart_watch();
        }
        Ok(())
    }

    async fn send(&mut self) -> Result<()> {
        let runtime = &self.term.runtime;
        let mut is_encrypted = false;
        if let Some(ring) = self.term.ring() {
            // A member may have been removed, or the server may have lost the newest key.
            self.term.read_ring(ring).await?;
        } else if self.looks_encrypted()? {
            is_encrypted = plaintext::has_ring(runtime, self.session.key()).await?;
        }
        if !self.may_send() {
            let caught_up = runtime.until(|| self.may_send());
            let Some(()) = runtime.timeout(limits::RING_WAIT_MAX, caught_up).await else {
                return Ok(());
            };
        }

        let prepared = self
            .partition
            .write(|step| self.prepare(step, is_encrypted))?;
        let Some(Prepared { batch, writes }) = prepared else {
            // The unsent items are held back, for example at another device's request.
            runtime.sleep(limits::BATCH_DELAY).await;
            return Ok(());
        };

        let writes = match self.term.ring() {
            Some(ring) => sealed(ring, self.session.key(), writes)?,
            None => writes,
        };
        self.session.flags().has_skipped = false;
        self.note_batch();
        match remote::write_batch(runtime, self.session.key(), &writes).await {
            Ok(stamp) => {
                self.confirmed(&batch, &stamp)?;
                if writes.len() < limits::BATCH_ITEMS_MAX {
                    // This lets keystrokes gather.
                    let pause = limits::BATCH_DELAY / 2 + self.term.jitter(limits::BATCH_DELAY);
                    runtime
                        .timeout(pause, runtime.until(|| self.is_sync_waiting()))
                        .await;
                }
            }
            Err(error) if error.kind == ErrorKind::PreconditionFailed => {
                self.record_contention(&batch, error.failed)?;
            }
            Err(error) => {
                let Some(refusal) = refusal_in(&error) else {
                    self.has_just_broken_off = error.status.is_none();
                    return Err(error);
                };
                self.refused(&batch, &refusal)?;
                self.term.renew_suspect_credentials().await;
            }
        }
        self.session.flags().sending = Failures::default();
        Ok(())
    }

    fn looks_encrypted(&self) -> Result<bool> {
        let state = self.partition.state();
        let is_under_listed_ring = self.term.is_under_listed_ring(self.session.key());
        if !state.may_be_encrypted && !is_under_listed_ring {
            return Ok(false);
        }
        self.partition
            .read(|rows| plaintext::looks_encrypted(rows, &state, is_under_listed_ring))
    }

    /// Saves the next batch, or rejects its items if the partition `is_encrypted` and the local copy is not.
    fn prepare(
        &mut self,
        step: &mut PartitionStep<'_, '_>,
        is_encrypted: bool,
    ) -> Result<Option<Prepared>> {
        let now = self.term.runtime.now();
        let mut flags = self.session.flags();
        let turns = &mut flags.turns;
        for record in step
            .records(turns.lost(1))?
            .iter()
            .filter(|record| !record.differs())
        {
            turns.forget(&record.key);
        }
        let records = self.planner.choose(step, turns.held(now.monotonic))?;
        if !mem::take(&mut turns.must_ask) && records.is_empty() {
            return Ok(None);
        }

        if is_encrypted {
            for record in &records {
                step.refuse(&record.key, &plaintext::refusal())?;
            }
            return Ok(None);
        }

        if self.cancel_needless_discards(step, &records)? {
            // The items are reported as unreadable again, until the receiver has opened them. As after a batch, a call
            // of `sync` waits for that.
            flags.tried_key_version = 0;
            drop(flags);
            self.session.restart_watch();
            self.note_batch();
            return Ok(None);
        }

        let (batch, mut writes) = step.prepare_batch(&records)?;
        let mut receipt = step.receipt_for(&batch.id, &writes, now.cluster)?;

        let last_round = self
            .last_sent_at
            .replace(now.monotonic)
            .map_or(limits::TURN_MAX, |at| now.monotonic - at);
        let wants = turns
            .lost(limits::LOSSES_TO_ASK)
            .filter(|key| writes.iter().all(|write| write.key != **key));
        receipt.wants = wants.take(limits::RECEIPT_WANTS_MAX).cloned().collect();
        if !receipt.wants.is_empty() {
            receipt.wait_ms = (last_round * limits::TURN_ROUNDS)
                .clamp(limits::TURN_MIN, limits::TURN_MAX)
                .as_millis() as i64;
        }

        writes.push(receipt_write(step, &batch, &receipt));
        Ok(Some(Prepared { batch, writes }))
    }

    /// Cancels the discards among `records` that would remove a value for which the key has arrived since. Returns
    /// whether there were any.
    fn cancel_needless_discards(
        &self,
        step: &mut PartitionStep<'_, '_>,
        records: &[Record],
    ) -> Result<bool> {
        let Some(ring) = self.term.ring() else {
            return Ok(false);
        };
        let mut has_cancelled = false;
        for record in records {
            if has_become_readable(ring, self.session.key(), record) {
                step.modify(&record.key, |record| record.discards_unreadable = false)?;
                has_cancelled = true;
            }
        }
        Ok(has_cancelled)
    }

    fn confirmed(&mut self, batch: &Batch, stamp: &str) -> Result<()> {
        self.term.set_write_denied(false);
        for write in self.end_batch(|_, step| step.confirm(batch, Some(stamp)))? {
            self.session.flags().turns.forget(&write.key);
            self.broken_uploads.remove(&write.key);
        }
        Ok(())
    }

    fn record_contention(&mut self, batch: &Batch, mut changed: Vec<String>) -> Result<()> {
        self.end_batch(|_, step| {
            step.state.contended.clone_from(&changed);
            step.abandon(batch)
        })?;
        changed.retain(|key| *key != self.partition.state().receipt);
        self.session.flags().turns.lose(changed);
        Ok(())
    }

    fn refused(&mut self, batch: &Batch, refusal: &Error) -> Result<()> {
        let code = refusal.code.as_str();
        let may_renew = REFUSALS_OF_CREDENTIALS.contains(&code)
            && !mem::replace(&mut self.has_new_credentials, true);
        let will_renew = may_renew && self.term.suspect_credentials();
        if code == code::ACCESS_DENIED && !will_renew {
            self.term.set_write_denied(true);
        }

        let end = |sender: &mut Self, step: &mut PartitionStep<'_, '_>| {
            let writes = step.abandon(batch)?;
            let records = records_of(step, &writes)?;
            if will_renew
                || (!REFUSALS_OF_ANY_ITEM.contains(&code) && sender.planner.split(&records))
            {
                return Ok(());
            }
            sender.give_up(step, &writes, refusal)
        };
        // Nothing was written, so the watch only has to start over if it has skipped something.
        let has_skipped = self.session.flags().has_skipped;
        if has_skipped {
            self.end_batch(end)
        } else {
            self.partition.write(|step| end(self, step))
        }
    }

    /// Marks the `writes` of a batch that cannot be split as rejected, unless they can be sent in parts.
    fn give_up(
        &mut self,
        step: &mut PartitionStep<'_, '_>,
        writes: &[ItemWrite],
        refusal: &Error,
    ) -> Result<()> {
        let records = records_of(step, writes)?;
        let is_too_large =
            [code::ENTITY_TOO_LARGE, code::UNDELIVERABLE].contains(&refusal.code.as_str());
        if is_too_large && self.planner.send_in_parts(&records) {
            return Ok(());
        }

        for (write, record) in writes.iter().zip(&records) {
            let is_still_wanted = record.is_sendable() && record.next_values() == write.values;
            if !is_still_wanted {
                continue;
            }
            let mut keys = vec![record.key.clone()];
            if refusal.code == code::QUOTA_EXCEEDED {
                keys.extend(self.planner.take_larger(step, record)?);
            }
            for key in &keys {
                step.refuse(key, refusal)?;
                self.session.flags().turns.forget(key);
            }
        }
        Ok(())
    }

    /// Determines whether a batch whose response was lost has been applied, and confirms or abandons the batch.
    ///
    /// Tries to cancel the batch first, and then reads the device's receipt, which names the last applied batch.
    async fn learn_outcome(&mut self, batch: &Batch) -> Result<()> {
        let has_broken_off_alone = mem::take(&mut self.has_just_broken_off);
        self.note_batch();
        self.cancel(batch).await?;
        let receipt = self.session.read_receipt().await?;

        self.end_batch(|sender, step| {
            if step.notice_copy(&receipt, sender.term.disk.last_edit_at_open)? {
                return Ok(());
            }
            let lost = step.end_by_receipt(batch, &receipt, sender.term.runtime.now().cluster)?;
            let records = records_of(step, &lost)?;
            if !sender.planner.split(&records)
                && has_broken_off_alone
                && sender.planner.is_large(&records)
            {
                sender.count_broken_upload(step, &lost)?;
            }
            Ok(())
        })
    }

    /// Overwrites the device's receipt, so that a delayed request for `batch` fails its condition.
    ///
    /// A rejected cancellation is not an error. The batch may then still be applied later.
    async fn cancel(&self, batch: &Batch) -> Result<()> {
        let cancellation = self.partition.write(|step| {
            let mut receipt = step.receipt_for("", &[], self.term.runtime.now().cluster)?;
            short_id(&batch.id).clone_into(&mut receipt.cancels);
            Ok(receipt_write(step, batch, &receipt))
        })?;
        match remote::write_batch(&self.term.runtime, self.session.key(), &[cancellation]).await {
            Err(error)
                if error.kind != ErrorKind::PreconditionFailed && refusal_in(&error).is_none() =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    fn count_broken_upload(
        &mut self,
        step: &mut PartitionStep<'_, '_>,
        writes: &[ItemWrite],
    ) -> Result<()> {
        // The cancellation got through, so the network works, and other items need not wait for a backoff.
        self.session.flags().sending = Failures::default();
        let count = self
            .broken_uploads
            .entry(writes[0].key.clone())
            .or_default();
        *count += 1;
        if *count < limits::BROKEN_UPLOADS_MAX {
            return Ok(());
        }
        let message = "requests with this item break off while small ones pass: check the proxy's limit on the size of a body";
        self.give_up(
            step,
            writes,
            &Error::new(ErrorKind::Unavailable, code::UNDELIVERABLE, message),
        )
    }

    /// Runs the step that records the result of a batch. Also rewinds the cursor and restarts the watch, so that the
    /// receiver fetches the changes that it has skipped during the batch.
    fn end_batch<T>(
        &mut self,
        record: impl FnOnce(&mut Self, &mut PartitionStep<'_, '_>) -> Result<T>,
    ) -> Result<T> {
        let result = self.partition.write(|step| {
            step.state.position.rewind();
            record(self, step)
        })?;
        self.session.restart_watch();
        self.note_batch();
        Ok(result)
    }

    fn note_batch(&self) {
        if self.term.is_prefix() {
            self.term.agenda.lock().note_batch(self.session.key());
        }
    }
}

fn records_of(step: &PartitionStep<'_, '_>, writes: &[ItemWrite]) -> Result<Vec<Record>> {
    step.records(writes.iter().map(|write| &write.key))
}

fn receipt_write(step: &PartitionStep<'_, '_>, batch: &Batch, receipt: &Receipt) -> ItemWrite {
    ItemWrite {
        key: step.state.receipt.clone(),
        values: vec![receipt.encode()],
        expires: None,
        etag: Some(batch.receipt_etag.clone()),
        token: None,
    }
}

/// Returns `error` as the reason why items cannot be written, or `None` if it says nothing about the items.
fn refusal_in(error: &Error) -> Option<Error> {
    // A proxy's 413 has no K2V error code.
    let code = if error.status == Some(413) {
        code::ENTITY_TOO_LARGE
    } else {
        &error.code
    };
    let is_refusal = refusals::PASSING.contains(&code) || refusals::LASTING.contains(&code);
    is_refusal.then(|| Error::new(error.kind, code, &error.message))
}
