//! One write transaction. Its methods keep the counters in the header and in each partition's state consistent with the
//! tables.

use std::collections::BTreeSet;
use std::ops::Deref;

use rand::RngExt;
use rand::rngs::StdRng;
use rusqlite::params;

use super::connection::{Database, from_json, to_json};
use super::refusals;
use super::rows::{Rows, Snapshot};
use super::state::{Header, PartitionState};
use crate::rules::receipt::RECEIPT_PREFIX;
use crate::rules::record::{ABSENT, Departure, Edit, Record};
use crate::rules::value::size_of;
use crate::{ItemKey, Result, code};

/// A write transaction on the whole file.
pub(crate) struct Step<'a> {
    pub(crate) header: Header,
    pub(super) database: &'a Database,
    pub(super) outcome: Outcome,
    /// The moved items whose deletions may now be sent. They are released once their own partitions can be opened.
    pub(super) released: Vec<ItemKey>,
    /// Whether the source of a move has stopped waiting for its ETag, so that the targets must be reviewed.
    pub(super) has_echo: bool,
    random: &'a mut StdRng,
}

/// What a step has changed, besides the header.
#[derive(Default)]
pub(super) struct Outcome {
    /// The items that look different to the application.
    pub(super) changed: BTreeSet<ItemKey>,
    /// Whether another process has changed items, which `changed` does not name.
    pub(super) has_unnamed_changes: bool,
    /// The new states of partitions, in the order in which they were written.
    pub(super) states: Vec<(String, PartitionState)>,
}

/// The part of a [`Step`] that works on one partition.
pub(crate) struct PartitionStep<'s, 'a> {
    pub(crate) file: &'s mut Step<'a>,
    pub(crate) state: PartitionState,
    rows: Rows<'a>,
}

/// Why a record is stored, where that affects its bookkeeping.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause<'a> {
    /// The application of this instance has replaced all values.
    Written(&'a str),
    /// The listing after a reset has included the item, which gives even an equal base a new version.
    Relisted,
    Other,
}

impl<'a> Step<'a> {
    pub(super) fn new(database: &'a Database, header: Header, random: &'a mut StdRng) -> Self {
        Self {
            header,
            database,
            outcome: Outcome::default(),
            released: Vec::new(),
            has_echo: false,
            random,
        }
    }

    pub(crate) fn snapshot(&self) -> Snapshot<'_> {
        Snapshot {
            database: self.database,
            header: &self.header,
        }
    }

    /// Runs `action` on a partition, which is added to the file if necessary, and saves the partition's state.
    pub(crate) fn partition<T>(
        &mut self,
        key: &str,
        action: impl FnOnce(&mut PartitionStep<'_, 'a>) -> Result<T>,
    ) -> Result<T> {
        let (id, before) = self.load_partition(key)?;
        let mut step = PartitionStep {
            rows: Rows::new(self.database, id, key),
            state: before.clone(),
            file: self,
        };
        let result = action(&mut step)?;

        let state = step.state;
        if state != before {
            let update = "UPDATE troupe_k2v_partitions SET has_work = ?, json = ? WHERE id = ?";
            self.database
                .execute(update, params![state.has_work(), to_json(&state), id])?;
            self.header.unsent = self.header.unsent + state.unsent - before.unsent;
            self.header.blocked = self.header.blocked + state.blocked - before.blocked;
            self.header.work_changes += u64::from(state.has_work() && !before.has_work());
            self.outcome.states.push((key.to_owned(), state));
        }

        if std::mem::take(&mut self.has_echo) {
            self.retry(&[refusals::AWAITING_ECHO])?;
        }
        self.release_sources().map(|()| result)
    }

    /// Runs `action` on each partition of the file.
    pub(crate) fn each_partition(
        &mut self,
        mut action: impl FnMut(&mut PartitionStep<'_, 'a>) -> Result<()>,
    ) -> Result<()> {
        for (key, ()) in self.snapshot().each_partition(|_| Some(()))? {
            self.partition(&key, &mut action)?;
        }
        Ok(())
    }

    /// Returns `bytes` random bytes in hexadecimal.
    pub(crate) fn random_id(&mut self, bytes: usize) -> String {
        random_id(self.random, bytes)
    }

    pub(crate) fn new_receipt_key(&mut self) -> String {
        format!("{RECEIPT_PREFIX}{}", self.random_id(16))
    }

    /// Returns the header and the other changes of the step.
    pub(super) fn finish(mut self) -> (Header, Outcome) {
        self.header.item_changes += u64::from(!self.outcome.changed.is_empty());
        (self.header, self.outcome)
    }

    fn release_sources(&mut self) -> Result<()> {
        for source in std::mem::take(&mut self.released) {
            self.partition(&source.partition_key, |step| step.release(&source.sort_key))?;
        }
        Ok(())
    }

    fn load_partition(&mut self, key: &str) -> Result<(i64, PartitionState)> {
        let query = "SELECT id, json FROM troupe_k2v_partitions WHERE key = ?";
        if let Some((id, json)) = self
            .database
            .one(query, [key], |row| <(i64, String)>::try_from(row))?
        {
            return Ok((id, from_json(&json)?));
        }

        let state = PartitionState {
            receipt: self.new_receipt_key(),
            ..PartitionState::default()
        };
        let insertion = "INSERT INTO troupe_k2v_partitions (key, has_work, json) VALUES (?, 0, ?)";
        self.database.execute(insertion, [key, &to_json(&state)])?;
        self.outcome.states.push((key.to_owned(), state.clone()));
        Ok((self.database.0.last_insert_rowid(), state))
    }
}

impl<'a> Deref for PartitionStep<'_, 'a> {
    type Target = Rows<'a>;

    fn deref(&self) -> &Rows<'a> {
        &self.rows
    }
}

impl PartitionStep<'_, '_> {
    /// Numbers an edit that `instance` makes.
    pub(crate) fn next_edit(&mut self, instance: &str) -> Edit {
        let edit = Edit {
            instance: instance.to_owned(),
            number: self.next_edit_number(),
            values: None,
        };
        self.state.instances.note(&edit);
        edit
    }

    pub(crate) fn unsent_keys(&self) -> Result<Vec<String>> {
        Ok(self
            .oldest_unsent(self.state.unsent)?
            .into_iter()
            .map(|(key, _)| key)
            .collect())
    }

    /// Applies `change` to the record of the item `key`.
    pub(crate) fn modify(&mut self, key: &str, change: impl FnOnce(&mut Record)) -> Result<Record> {
        let old = self.record(key)?;
        let mut new = old.clone();
        change(&mut new);
        self.store(&old, new, Cause::Other)
    }

    /// Replaces the record `old` with `new`, and returns `new` with the bookkeeping fields that this method sets.
    pub(crate) fn store(
        &mut self,
        old: &Record,
        mut new: Record,
        cause: Cause<'_>,
    ) -> Result<Record> {
        self.number(old, &mut new, cause);
        self.queue(old, &mut new);
        if new == *old {
            return Ok(new);
        }
        self.put(&new)?;
        self.state.tag = None;

        let looks_different = new.local != old.local
            || new.expires != old.expires
            || new.expiries_of(&new.local) != old.expiries_of(&old.local);
        if looks_different || new.is_unsent() != old.is_unsent() {
            self.file
                .outcome
                .changed
                .insert(self.rows.item_key(&new.key));
        }
        if looks_different {
            self.log_change(&new.key)?;
        }
        if size_of(&new.base) < size_of(&old.base) {
            self.retry(code::QUOTA_EXCEEDED)?;
        }
        if old.is_unsent() || new.is_unsent() || old.departure.is_some() {
            self.review_refusals(old, &new)?;
            self.review_moves(old, &new)?;
        } else if old.is_unreadable() || new.is_unreadable() {
            self.review_refusals(old, &new)?;
        }
        Ok(new)
    }

    /// Removes the items of a partition that the device no longer holds, and keeps only what concerns its receipt.
    pub(crate) fn drop_items(&mut self) -> Result<()> {
        assert!(
            self.state.is_clean(),
            "dropping the partition would lose an edit"
        );
        self.forget_store()?;
        self.state.versions = 0;
        self.state.recovery = None;
        self.state.predecessor = None;
        self.state.contended.clear();
        self.state.receipt_etag = ABSENT.to_owned();

        let id = [self.id];
        self.database
            .execute("DELETE FROM troupe_k2v_entries WHERE partition_id = ?", id)?;
        let is_feed = self.file.header.acknowledged.is_some();
        if !is_feed {
            self.database
                .execute("DELETE FROM troupe_k2v_changes WHERE partition_id = ?", id)?;
        }
        let unreadable = self
            .database
            .execute("DELETE FROM troupe_k2v_refusals WHERE partition_id = ?", id)?;
        self.file.header.refusal_changes += unreadable;
        let deletion = "DELETE FROM troupe_k2v_items WHERE partition_id = ? RETURNING key";
        for key in self
            .database
            .all(deletion, id, |row| row.get::<_, String>(0))?
        {
            self.file.outcome.changed.insert(self.rows.item_key(&key));
            self.state.dropped_at = Some(self.file.header.item_changes + 1);
            // A feed would miss a later deletion of the item, so its reader must forget the item now.
            if is_feed {
                self.log_change(&key)?;
            }
        }
        Ok(())
    }

    fn next_edit_number(&mut self) -> u64 {
        self.file.header.last_edit += 1;
        self.file.header.last_edit
    }

    /// Sets the fields that say when the base and the local values of `new` have changed.
    fn number(&mut self, old: &Record, new: &mut Record, cause: Cause<'_>) {
        new.version = old.version;
        if cause == Cause::Relisted || new.base != old.base {
            self.state.versions += 1;
            new.version = self.state.versions;
        }
        let keeps_a_value = new.base.iter().any(|value| old.base.contains(value));
        new.first_version = if keeps_a_value {
            old.first_version
        } else {
            new.version
        };

        let is_unchanged = new.local == old.local;
        new.changed_at = if is_unchanged {
            old.changed_at
        } else {
            self.file.header.item_changes + 1
        };
        new.written_by = match cause {
            Cause::Written(instance) => instance.to_owned(),
            _ if is_unchanged => old.written_by.clone(),
            _ => String::new(),
        };
    }

    /// Sets the fields that place `new` among the unsent items, or clears them if the item is not unsent.
    fn queue(&mut self, old: &Record, new: &mut Record) {
        self.state.unsent =
            self.state.unsent + u64::from(new.is_unsent()) - u64::from(old.is_unsent());

        // A move's deletion remains one until it is confirmed, or the application sets the item again. While the base
        // is forgotten, the deletion only seems to be complete.
        let is_pending = new.is_unsent() || !new.forgotten.is_empty();
        new.departure = new.departure.filter(|_| is_pending && new.own.is_empty());

        if !new.is_unsent() {
            new.since = 0;
            new.own.clear();
            new.was_tried = false;
            new.is_in_doubt = false;
            new.is_inherited = false;
            new.expects_merge = false;
            new.edits.clear();
            new.group = 0;
            new.arriving.clear();
            new.origin = None;
            return;
        }

        new.since = if old.since > 0 {
            old.since
        } else {
            self.next_edit_number()
        };
        // If a waiting deletion held up its group, two groups could wait for each other.
        if new.departure == Some(Departure::Waiting) {
            new.group = 0;
        } else if new.group == 0 {
            new.group = old.group;
        }
    }

    fn review_refusals(&mut self, old: &Record, new: &Record) -> Result<()> {
        // The rest of a group may have been rejected only because of the item that now leaves the group.
        if old.group > 0
            && new.group == 0
            && let Some(code) = self
                .refusal_code(&new.key)?
                .filter(|code| code != code::HELD_BACK)
        {
            self.retry(&code)?;
        }
        if old.is_held_back() || (old.is_unsent() && (new.local != old.local || !new.is_unsent())) {
            self.forget_refusal(&new.key)?;
        }
        if let Some(reason) = refusals::reason_for_holding(new) {
            self.list_refusal(&new.key, &reason, new.is_unsent())?;
        }
        if old.group > 0 && (old.is_held_back() || new.departure == Some(Departure::Waiting)) {
            self.retry(code::HELD_BACK)?;
        }
        Ok(())
    }
}

pub(crate) fn random_id(random: &mut StdRng, bytes: usize) -> String {
    (0..bytes)
        .map(|_| format!("{:02x}", random.random::<u8>()))
        .collect()
}
