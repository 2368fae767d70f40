//! Watches a partition, and applies the server's changes to the file in short steps.
//!
//! An event does not show whether it was produced before or after the batch in flight, so the receiver skips the events
//! for that batch's items. Once the batch's result is known, the sender rewinds the cursor and restarts the watch, which
//! fetches these items again.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::mem;

use super::encryption::opened;
use super::events::{Event, EventKind, Prune, Reset};
use super::remote::{self, Watch};
use super::session::Session;
use super::term::{Failures, Term};
use crate::encryption::{KeyRing, key_id_in};
use crate::engine::runtime::Runtime;
use crate::engine::tasks::{beside, race};
use crate::file::batches::ReceiptRead;
use crate::file::disk::Followed;
use crate::file::history::Replaced;
use crate::file::rows::Rows;
use crate::file::state::{NO_VERSION, PartitionState};
use crate::file::step::{Cause, PartitionStep};
use crate::rules::agenda::Moment;
use crate::rules::key_range::KeyRange;
use crate::rules::position::Position;
use crate::rules::receipt::{RECEIPT_PREFIX, Receipt};
use crate::rules::record::{ABSENT, Loss, MergeValues, Record, RemoteItem};
use crate::rules::value::{Value, has_passed};
use crate::{Error, ErrorKind, ItemKey, Progress, Result, code, limits};

/// The server's items by their sort keys.
type Items = BTreeMap<String, RemoteItem>;

pub(super) struct Receiver<'a> {
    session: &'a Session,
    term: &'a Term,
    runtime: &'a Runtime,
    partition: &'a Followed,
    /// When the current watch was opened.
    opened: Moment,
    has_asked_total: bool,
    /// During a listing, recognises the values that this device had replaced.
    replaced: Replaced,
}

/// The event up to which items were received.
#[derive(Clone, Copy)]
enum Upto<'a> {
    /// These are all remaining items up to the event, so that the cursor can advance to it.
    All(Option<&'a str>),
    /// These are all remaining items up to a `ready`, with which the partition has caught up.
    Ready(Option<&'a str>),
    /// Other items may have changed up to the event.
    Some(Option<&'a str>),
    /// The items come from the file.
    Stored,
}

/// An item of the server with everything that its merge needs, so that the merge can run outside a step.
struct Arrival {
    /// The record that the result replaces.
    old: Record,
    /// The record as it would be if the file were not a copy of another file.
    known: Option<Record>,
    loss: Loss,
    item: RemoteItem,
}

impl Arrival {
    fn merged(&self, merge: Option<MergeValues<'_>>) -> Record {
        self.known
            .as_ref()
            .unwrap_or(&self.old)
            .received_after(&self.loss, &self.item, merge)
    }

    /// Returns the new record, or `None` if that depends on the application's merge function.
    fn without_conflict(&self, has_merge: bool) -> Option<Record> {
        let is_needed = Cell::new(false);
        let probe = |_: Option<&[Value]>, _: &[Value], _: &[Value]| {
            is_needed.set(true);
            None
        };
        let record = self.merged(has_merge.then_some(&probe as _));
        (!is_needed.get()).then_some(record)
    }
}

impl<'a> Receiver<'a> {
    pub(super) fn new(session: &'a Session) -> Self {
        Self {
            session,
            term: &session.term,
            runtime: &session.term.runtime,
            partition: &session.partition,
            opened: Moment::default(),
            has_asked_total: false,
            replaced: Replaced::default(),
        }
    }

    pub(super) async fn run(mut self) -> Infallible {
        let session = self.session;
        loop {
            let restarted = self
                .runtime
                .until(|| mem::take(&mut session.flags().must_restart));
            race(
                restarted,
                beside(self.try_to_follow(), report_silence(session)),
            )
            .await;
            session.flags().is_ready = false;
            session.flags().is_merging = false;
        }
    }

    async fn try_to_follow(&mut self) {
        let asked = self.term.disk.header().asked;
        self.session.flags().asked = asked;
        self.report(true);

        let attempt = async {
            // Without any key, the whole listing would be stored as unreadable.
            if let Some(ring) = self.term.ring().filter(|ring| ring.key_version() == 0) {
                self.term.read_ring(ring).await?;
            }
            self.check_receipt().await?;
            self.forget_bases().await?;
            self.follow().await?;
            self.idle().await
        };
        let Err(error) = attempt.await else {
            return;
        };
        self.session.flags().is_ready = false;
        if self.term.excuses(&error).await {
            return;
        }

        self.session.flags().is_following = false;
        let failures = self.session.flags().receiving.add(&error);
        self.session.report();
        self.term.back_off_watch(&error, failures, asked).await;
    }

    fn is_ready(&self) -> bool {
        self.session.flags().is_ready
    }

    fn report(&self, is_receiving: bool) {
        self.session.flags().is_receiving = is_receiving;
        self.session.report();
    }

    async fn check_receipt(&self) -> Result<()> {
        let state = self.partition.state();
        let may_be_copied = state.unsent > 0 || state.batch.is_some() || state.copied_at.is_some();
        if may_be_copied && !self.session.flags().has_checked_receipt {
            let receipt = self.session.read_receipt().await?;
            // The sender is about to ask for the outcome of the batch in flight, which only its own store knows.
            if state.batch.is_some() && !receipt.item.exists() {
                self.check_store().await?;
            }
            self.partition
                .write(|step| step.notice_copy(&receipt, self.term.disk.last_edit_at_open))?;
        }
        self.session.flags().has_checked_receipt = true;
        Ok(())
    }

    async fn check_store(&self) -> Result<()> {
        let state = self.partition.state();
        let Some(proof) = state.position.proof() else {
            return Ok(());
        };
        remote::reset_for(self.runtime, self.session.key(), Some(proof))
            .await?
            .iter()
            .try_for_each(refuse_other_store)
    }

    /// Opens a watch and applies its changes. Returns when the partition has become idle, or needs a new watch.
    async fn follow(&mut self) -> Result<()> {
        self.opened = self.term.agenda.lock().now();
        let event_id = self.partition.state().position.event_id();
        let reverse = self.term.copy.options.newest_first;
        let mut watch = Watch::of_partitions(
            self.runtime,
            &[self.session.key()],
            event_id.as_deref(),
            reverse,
        );

        while let Some(events) = self.next_events(&mut watch).await? {
            for event in &events {
                if let EventKind::Reset(reset) = &event.kind {
                    refuse_other_store(reset)?;
                }
            }
            self.report(true);
            if self.is_doubtful_batch_applied().await? {
                self.session.flags().is_ready = false;
                return Ok(());
            }

            let is_activity = events
                .iter()
                .any(|event| !matches!(event.kind, EventKind::Moved));
            self.apply(events).await?;
            if self.is_ready() && self.partition.state().predecessor.is_some() {
                self.session.flags().is_ready = false;
                return Ok(());
            }
            if is_activity {
                self.session.flags().idle_at = self.runtime.after(limits::QUIET_BEFORE_IDLE);
            }

            self.session.flags().receiving = Failures::default();
            self.report(!self.is_ready());
            self.ask_total().await;
            self.runtime.yield_now().await;
        }
        Ok(())
    }

    /// Returns the events of the next step, or `None` once a single partition has become idle.
    async fn next_events(&self, watch: &mut Watch) -> Result<Option<Vec<Event>>> {
        let received = self
            .term
            .disk
            .header()
            .progress
            .map_or(0, |progress| progress.received);
        if received >= limits::LONG_STEP_ITEMS as u64 && !self.is_ready() {
            watch.gather(1).await;
            self.runtime
                .timeout(
                    limits::LONG_STEP_WAIT,
                    watch.gather(limits::LONG_STEP_ITEMS),
                )
                .await;
            return watch.next(limits::LONG_STEP_ITEMS).await.map(Some);
        }

        let idle = async {
            let may_idle = self.is_ready() && !self.term.is_prefix();
            let idle_at = self.session.flags().idle_at;
            self.runtime
                .until(|| may_idle && self.runtime.has_passed(idle_at))
                .await;
            Ok(None)
        };
        race(
            async { watch.next(limits::STEP_ITEMS).await.map(Some) },
            idle,
        )
        .await
    }

    async fn idle(&self) -> Result<()> {
        let Some(event_id) = self
            .partition
            .state()
            .position
            .event_id()
            .filter(|_| self.is_ready())
        else {
            return Ok(());
        };
        let change = self
            .term
            .board
            .await_change(self.runtime, self.session.key(), event_id);
        self.runtime
            .timeout(limits::IDLE_MAX, change)
            .await
            .unwrap_or(Ok(()))
    }

    /// Reads the device's receipt, and returns whether a delayed request has applied a batch that was abandoned.
    ///
    /// If not, none of the events received so far can contain that batch's writes.
    async fn is_doubtful_batch_applied(&self) -> Result<bool> {
        if self.partition.state().doubtful.is_empty() {
            return Ok(false);
        }
        let receipt = self.session.read_receipt().await?;
        self.partition
            .write(|step| step.review_doubtful(&receipt, self.runtime.now().cluster))
    }

    /// Asks once for the size of a long listing. It only serves the display, so any failure is ignored.
    async fn ask_total(&mut self) {
        let is_long = self
            .term
            .disk
            .header()
            .progress
            .is_some_and(|progress| progress.received > limits::LISTING_SHORT);
        if !is_long || self.term.is_prefix() || mem::replace(&mut self.has_asked_total, true) {
            return;
        }
        if let Ok(total) = remote::count_items(self.runtime, self.session.key()).await {
            let saved = self.term.disk.write(|step| {
                if let Some(progress) = &mut step.header.progress {
                    progress.total = Some(total.max(progress.received));
                }
                Ok(())
            });
            saved.ok();
        }
    }

    async fn apply(&mut self, events: Vec<Event>) -> Result<()> {
        let is_item =
            |event: &Event| matches!(event.kind, EventKind::Item { .. } | EventKind::Moved);
        let mut events = events.into_iter().peekable();
        let mut items = Items::new();
        while let Some(event) = events.next() {
            let ends_items = is_item(&event) && !events.peek().is_some_and(is_item);
            let id = event.id.as_deref();
            match event.kind {
                EventKind::Item { sort_key, item, .. } => drop(items.insert(sort_key, item)),
                EventKind::Reset(reset) => self.reset(&reset, id).await?,
                EventKind::Prune(prune) => self.prune(&prune, id).await?,
                EventKind::Ready => {
                    self.prepare_for_ready(id).await?;
                    self.catch_up(Items::new(), id).await?;
                }
                EventKind::Moved | EventKind::Partition(_) => {}
            }
            if !ends_items {
                continue;
            }

            // Most catch-ups are short, so one step for their items and their end halves the number of flushes.
            self.note_answer(!items.is_empty());
            let is_ready = |event: &Event| matches!(event.kind, EventKind::Ready);
            let items = mem::take(&mut items);
            if events.peek().is_some_and(is_ready) && self.is_prepared()? {
                let id = events.next().and_then(|ready| ready.id);
                self.catch_up(items, id.as_deref()).await?;
            } else {
                self.receive(items, Upto::All(id)).await?;
            }
        }
        Ok(())
    }

    fn note_answer(&self, has_changes: bool) {
        self.term
            .agenda
            .lock()
            .note_answer(self.session.key(), self.opened, has_changes);
    }

    async fn reset(&mut self, reset: &Reset, id: Option<&str>) -> Result<()> {
        self.has_asked_total = false;
        {
            let mut flags = self.session.flags();
            flags.is_ready = false;
            flags.is_following = false;
            flags.has_skipped = true;
        }
        if reset.is_new() {
            self.check_store().await?;
        }
        self.note_answer(true);
        if self.is_blank()? {
            return Ok(());
        }

        // A change feed never writes anything back, so what the listing lacks counts as deleted.
        let is_feed = self.term.copy.options.is_feed;
        let intact = if is_feed {
            self.partition.state().versions
        } else {
            self.find_intact_version().await?
        };
        self.partition.write(|step| {
            step.begin_recovery(intact, reset.is_loss())?;
            step.state.position = Position::at(id);
            step.state.receipt_etag = ABSENT.to_owned();
            let has_items = !step.page(&KeyRange::default())?.is_empty();
            step.state.forgetting_after = (has_items && !is_feed).then(String::new);
            if !self.term.is_prefix() {
                step.file.header.progress = Some(Progress::default());
            }
            Ok(())
        })?;
        self.forget_bases().await
    }

    /// Returns whether the partition has no past that a reset could affect.
    fn is_blank(&self) -> Result<bool> {
        let state = self.partition.state();
        let has_past = state.is_held() || state.batches > 0 || state.predecessor.is_some();
        Ok(!has_past
            && self
                .partition
                .read(|rows| rows.page(&KeyRange::default()))?
                .is_empty())
    }

    /// Returns the version of the newest checkpoint that the server still has, by a binary search.
    async fn find_intact_version(&self) -> Result<i64> {
        let checkpoints = self.partition.read(|rows: &Rows<'_>| rows.checkpoints())?;
        let mut candidates = checkpoints.as_slice();
        let mut intact = NO_VERSION;
        while let (earlier, [middle, later @ ..]) = candidates.split_at(candidates.len() / 2) {
            match remote::reset_for(self.runtime, self.session.key(), middle.event_id.as_deref())
                .await?
            {
                None => (intact, candidates) = (middle.version, later),
                // A checkpoint is foreign if it is older than the bucket's origin, so a later one may be intact.
                Some(reset) if reset.is_foreign => candidates = later,
                Some(_) => candidates = earlier,
            }
        }
        Ok(intact)
    }

    /// Clears the bases that the server may have lost, and prepares to recognise replaced values in its listing.
    async fn forget_bases(&mut self) -> Result<()> {
        while let Some(after) = self.partition.state().forgetting_after.clone() {
            self.partition.write(|step| {
                let records = step.page(&KeyRange::default().above(&after))?;
                for record in &records {
                    if step.state.may_have_lost_base(record) {
                        step.store(record, record.without_base(), Cause::Other)?;
                    }
                }
                step.state.forgetting_after = records.last().map(|record| record.key.clone());
                Ok(())
            })?;
            self.runtime.sleep(limits::STEP_DELAY).await;
        }

        if let Some(recovery) = self.partition.state().recovery {
            self.replaced = self.partition.read(|rows| Replaced::load(rows, recovery))?;
        }
        Ok(())
    }

    async fn prune(&self, prune: &Prune, id: Option<&str>) -> Result<()> {
        self.session.flags().is_ready = false;
        self.note_answer(true);
        self.receive_deletions(prune.keys(), |record| prune.is_deleted(&record.key), id)
            .await?;

        let receipt =
            Some(self.partition.state().receipt.clone()).filter(|key| prune.is_deleted(key));
        self.receive(deletions(receipt), Upto::All(id)).await
    }

    async fn receive_deletions(
        &self,
        mut keys: KeyRange,
        is_deleted: impl Fn(&Record) -> bool,
        id: Option<&str>,
    ) -> Result<()> {
        loop {
            let page = self.partition.read(|rows| rows.page(&keys))?;
            let Some(last) = page.last() else {
                return Ok(());
            };
            keys = keys.above(&last.key);
            let deleted = deletions(
                page.into_iter()
                    .filter(&is_deleted)
                    .map(|record| record.key),
            );
            self.receive(deleted, Upto::Some(id)).await?;
            self.runtime.sleep(limits::STEP_DELAY).await;
        }
    }

    /// Returns whether [`prepare_for_ready`](Self::prepare_for_ready) has nothing to do.
    fn is_prepared(&self) -> Result<bool> {
        let state = self.partition.state();
        let has_kept_bases = state
            .recovery
            .is_some_and(|recovery| recovery.intact > NO_VERSION);
        let has_new_keys = self
            .term
            .ring()
            .is_some_and(|ring| ring.key_version() != self.session.flags().tried_key_version);
        if has_kept_bases || has_new_keys || !state.contended.is_empty() {
            return Ok(false);
        }
        Ok(self.backlog()?.is_empty())
    }

    /// Handles the items whose state is known only now that the watch has caught up.
    async fn prepare_for_ready(&self, id: Option<&str>) -> Result<()> {
        self.note_answer(false);
        // The server has not lost these items. It has not listed them either, so they were deleted.
        let state = self.partition.state();
        if state
            .recovery
            .is_some_and(|recovery| recovery.intact > NO_VERSION)
        {
            self.receive_deletions(
                KeyRange::default(),
                |record| state.awaits_listing(record),
                id,
            )
            .await?;
        }

        // An expired value fails a condition immediately, but the watch may report the expiry late.
        let soon = self.runtime.now().cluster + limits::CLOCK_ERROR_MAX;
        let mut expired = self
            .partition
            .read(|rows| rows.records(&self.partition.state().contended))?;
        expired.retain(|record| {
            record
                .base_expires
                .iter()
                .any(|expiry| has_passed(*expiry, soon))
        });
        if !expired.is_empty() {
            self.receive(
                deletions(expired.into_iter().map(|record| record.key)),
                Upto::Some(id),
            )
            .await?;
        }
        self.retry_unreadable().await?;
        self.merge_backlog().await
    }

    /// Saves the last `items` before the `ready` with this `id`, and lets the sender begin.
    async fn catch_up(&mut self, items: Items, id: Option<&str>) -> Result<()> {
        self.receive(items, Upto::Ready(id)).await?;
        self.term
            .merged_backlogs
            .lock()
            .insert(self.session.key().to_owned());
        self.replaced = Replaced::default();

        self.term
            .agenda
            .lock()
            .note_catch_up(self.session.key(), self.opened);
        let mut flags = self.session.flags();
        flags.is_ready = true;
        flags.is_following = true;
        Ok(())
    }

    /// Decrypts the unreadable items again, if the key ring has grown since the last attempt.
    async fn retry_unreadable(&self) -> Result<()> {
        let Some(ring) = self.term.ring() else {
            return Ok(());
        };
        // Without background syncing, the term may end before it has read the ring.
        if !self.term.copy.options.background && self.session.flags().tried_key_version == 0 {
            self.term.try_to_read_ring(ring).await;
        }
        let key_version = ring.key_version();
        if key_version == self.session.flags().tried_key_version {
            return Ok(());
        }

        let keys = Vec::from_iter(
            self.term
                .unreadable()
                .remove(self.session.key())
                .unwrap_or_default(),
        );
        for keys in keys.chunks(limits::STEP_ITEMS) {
            let records = self.partition.read(|rows| rows.records(keys))?;
            let items = records
                .into_iter()
                .filter_map(|record| Some((record.key, *record.unreadable?)));
            self.merge_and_store_checked(
                self.opened(ring, items.collect()),
                &Items::new(),
                Upto::Stored,
            )
            .await?;
            self.runtime.sleep(limits::STEP_DELAY).await;
        }
        self.session.flags().tried_key_version = key_version;
        Ok(())
    }

    fn opened(&self, ring: &KeyRing, mut items: Items) -> Items {
        for (key, item) in &mut items {
            *item = opened(
                ring,
                self.session.key(),
                key,
                mem::replace(item, RemoteItem::absent()),
            );
        }
        items
    }

    /// Returns the keys of the conflicts that were received while the file was synced without a working merge function.
    fn backlog(&self) -> Result<Vec<String>> {
        let is_merged = self
            .term
            .merged_backlogs
            .lock()
            .contains(self.session.key());
        if is_merged || self.term.copy.options.merge.is_none() {
            return Ok(Vec::new());
        }
        self.partition.read(|rows: &Rows<'_>| rows.unmerged_keys())
    }

    async fn merge_backlog(&self) -> Result<()> {
        for keys in self.backlog()?.chunks(limits::STEP_ITEMS) {
            let records = self.partition.read(|rows| rows.records(keys))?;
            let items = records
                .into_iter()
                .filter_map(|record| record.unmerged().map(|item| (record.key, item)));
            self.merge_and_store(items.collect(), &Items::new(), Upto::Stored)
                .await?;
            self.runtime.sleep(limits::STEP_DELAY).await;
        }
        Ok(())
    }

    /// Merges and saves items that the watch has reported. All values of the server enter the file here.
    async fn receive(&self, mut items: Items, upto: Upto<'_>) -> Result<()> {
        let receipts: Items = items
            .extract_if(.., |key, _| key.starts_with(RECEIPT_PREFIX))
            .collect();
        if let Some(ring) = self.term.ring() {
            if items
                .values()
                .flat_map(|item| &item.values)
                .any(|value| ring.lacks_key_of(&value.0))
            {
                self.term.try_to_read_ring(ring).await;
            }
            items = self.opened(ring, items);
        }
        self.merge_and_store_checked(items, &receipts, upto).await
    }

    /// Does the same as [`merge_and_store`](Self::merge_and_store), after checking for other copies of the file.
    async fn merge_and_store_checked(
        &self,
        items: Items,
        receipts: &Items,
        upto: Upto<'_>,
    ) -> Result<()> {
        if self.has_conflicts(&items)? {
            self.check_for_copies().await?;
        }
        self.merge_and_store(items, receipts, upto).await
    }

    fn has_conflicts(&self, items: &Items) -> Result<bool> {
        if self.partition.state().unsent == 0 {
            return Ok(false);
        }
        let records = self.partition.read(|rows| rows.records(items.keys()))?;
        let conflicts = |record: &Record| record.base != items[&record.key].values;
        Ok(records
            .iter()
            .any(|record| !record.edits.is_empty() && !record.is_sent && conflicts(record)))
    }

    /// Reads the device's receipt before a merge, because another copy of the file may have sent the same edit.
    async fn check_for_copies(&self) -> Result<()> {
        loop {
            let receipt = self.session.read_receipt().await?;
            let must_wait = self.partition.write(|step| {
                if step.state.batch.is_some() {
                    return Ok(step.state.is_foreign(&receipt.item)
                        || step.state.is_removed(&receipt.item));
                }
                step.notice_removal(&receipt.item)?;
                step.notice_copy(&receipt, self.term.disk.last_edit_at_open)
                    .map(|_| false)
            })?;
            if !must_wait {
                return Ok(());
            }

            // The batch in flight will fail its condition, and only the sender may end that batch.
            self.session.flags().has_skipped = true;
            self.runtime
                .until(|| self.partition.state().batch.is_none())
                .await;
        }
    }

    /// Saves the server's `items`. Those that need the merge function, which may be slow, get it between two steps, and
    /// again if they are edited meanwhile.
    async fn merge_and_store(
        &self,
        mut items: Items,
        receipts: &Items,
        upto: Upto<'_>,
    ) -> Result<()> {
        let mut merged = Vec::new();
        loop {
            let conflicts = self.partition.write(|step| {
                let conflicts =
                    self.store_all(step, mem::take(&mut items), mem::take(&mut merged))?;
                self.end_step(step, receipts, upto, conflicts.is_empty())?;
                Ok(conflicts)
            })?;
            if conflicts.is_empty() {
                return Ok(());
            }

            let copy = self.term.copy.clone();
            let partition_key = self.session.key().to_owned();
            let merge = move |arrival: Arrival| {
                let key = ItemKey::new(&partition_key, &arrival.old.key);
                let new = arrival.merged(copy.merger(&key).as_deref());
                (arrival, new)
            };
            self.session.flags().is_merging = true;
            merged = self
                .runtime
                .run_job(|| conflicts.into_iter().map(merge).collect())
                .await;
            self.session.flags().is_merging = false;
        }
    }

    /// Stores the `merged` records whose items are unchanged, and the `items` that need no merge. Returns the rest.
    fn store_all(
        &self,
        step: &mut PartitionStep<'_, '_>,
        mut items: Items,
        merged: Vec<(Arrival, Record)>,
    ) -> Result<Vec<Arrival>> {
        for (arrival, new) in merged {
            if step.record(&new.key)? == arrival.old {
                store(step, &arrival, new)?;
            } else {
                items.insert(new.key, arrival.item);
            }
        }

        let mut conflicts = Vec::new();
        for (key, item) in items {
            let old = step.record(&key)?;
            if old.is_sent {
                self.session.flags().has_skipped = true;
                continue;
            }
            let arrival = self.arrival(&step.state, old, item);
            match arrival.without_conflict(self.term.copy.options.merge.is_some()) {
                Some(new) => store(step, &arrival, new)?,
                None => conflicts.push(arrival),
            }
        }
        Ok(conflicts)
    }

    fn arrival(&self, state: &PartitionState, old: Record, item: RemoteItem) -> Arrival {
        let last_edit = self.term.disk.last_edit_at_open;
        let known = state
            .predecessor
            .as_ref()
            .filter(|_| item.unreadable.is_empty())
            .map(|predecessor| predecessor.account_for(old.clone(), &item, last_edit));

        let record = known.as_ref().unwrap_or(&old);
        let loss = state.recovery.map(|recovery| Loss {
            replaced: if record.base.is_empty() {
                self.replaced.among(&record.key, &item)
            } else {
                Vec::new()
            },
            may_be_sent: record.was_tried || recovery.doubts_edits,
        });
        Arrival {
            loss: loss.unwrap_or_default(),
            old,
            known,
            item,
        }
    }

    /// Records how far a step has got. `is_last` means that no item waits for the merge function.
    fn end_step(
        &self,
        step: &mut PartitionStep<'_, '_>,
        receipts: &Items,
        upto: Upto<'_>,
        is_last: bool,
    ) -> Result<()> {
        let (Upto::All(id) | Upto::Ready(id) | Upto::Some(id)) = upto else {
            return Ok(());
        };
        step.state.position.see(id);
        if !is_last {
            return Ok(());
        }

        for (key, item) in receipts {
            self.hear(step, key, item)?;
        }
        let now = self.runtime.now();
        match upto {
            Upto::Some(_) | Upto::Stored => return Ok(()),
            Upto::All(_) => step.state.position.advance(id, false),
            Upto::Ready(_) => {
                step.state.position.advance(id, true);
                step.state.contended.clear();
                step.state.recovery = None;
                step.state.dropped_at = None;
                step.file.header.clock_offset = (now.cluster - now.wall).round() as i64;
                if !self.term.is_prefix() {
                    step.file.header.progress = None;
                }
                step.end_inheritance()?;
            }
        }
        let has_caught_up = self.is_ready() || matches!(upto, Upto::Ready(_));
        if has_caught_up {
            step.take_checkpoint(now.wall)
        } else {
            Ok(())
        }
    }

    fn hear(&self, step: &mut PartitionStep<'_, '_>, key: &str, item: &RemoteItem) -> Result<()> {
        if key != step.state.receipt {
            self.session
                .flags()
                .turns
                .hear(key, Receipt::of(item), self.runtime.now().monotonic);
            return Ok(());
        }
        if step.state.batch.is_some() {
            self.session.flags().has_skipped = true;
            return Ok(());
        }

        let receipt = ReceiptRead {
            item: item.clone(),
            stamp: None,
        };
        if !step.notice_copy(&receipt, self.term.disk.last_edit_at_open)? {
            step.notice_removal(item)?;
            step.state.receipt_etag = receipt.item.etag;
        }
        Ok(())
    }
}

/// Stores a received record, and counts it for the progress of a listing.
fn store(step: &mut PartitionStep<'_, '_>, arrival: &Arrival, new: Record) -> Result<()> {
    let old = &arrival.old;
    // An edit that another copy of the file has sent is this device's own edit too.
    if let (Some(known), Some(predecessor)) = (&arrival.known, &step.state.predecessor)
        && (predecessor.shows_sent(old) || known.base != old.base)
    {
        step.note_replacement(old, &[&old.local[..], &new.base].concat())?;
    }

    let is_relisted = step.state.awaits_listing(old);
    let new = step.store(
        old,
        new,
        if is_relisted {
            Cause::Relisted
        } else {
            Cause::Other
        },
    )?;
    step.state.contended.retain(|key| *key != new.key);

    let has_format = new.base.iter().any(|value| key_id_in(&value.0).is_some());
    step.state.may_be_encrypted |= has_format && step.file.header.key_rings.is_none();

    let has_arrived = !new.base.is_empty() && (is_relisted || old.base.is_empty());
    if let Some(progress) = step.file.header.progress.as_mut().filter(|_| has_arrived) {
        progress.received += 1;
        progress.total = progress.total.map(|total| total.max(progress.received));
    }
    Ok(())
}

fn deletions(keys: impl IntoIterator<Item = String>) -> Items {
    keys.into_iter()
        .map(|key| (key, RemoteItem::absent()))
        .collect()
}

/// Reports the local copy as offline if nothing responds to the watch that is about to be opened.
async fn report_silence(session: &Session) -> Infallible {
    let error = session.term.notice_silence().await;
    if !session.flags().is_ready {
        session.flags().receiving.last.get_or_insert(error);
        session.report();
    }
    pending().await
}

fn refuse_other_store(reset: &Reset) -> Result<()> {
    if !reset.is_foreign {
        return Ok(());
    }
    let message = "this local copy belongs to another bucket or cluster, so it syncs nothing: correct the address, \
                   call `erase` to start over, or call `accept_store` to upload its items here";
    Err(Error::new(
        ErrorKind::InvalidRequest,
        code::UNKNOWN_STORE,
        message,
    ))
}
