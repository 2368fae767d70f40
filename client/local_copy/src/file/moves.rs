//! Moves an item so that the server always has it in at least one place.
//!
//! A move writes its *target* and deletes its *source*. Within a partition, both edits form a group, which is sent
//! atomically. Otherwise the deletion waits until the target has nothing more to send. If an unsent target is moved on,
//! its sources wait for the new target, because the server may never get the item in the place between.
//!
//! A new value at the source does not wait, because the two writes of a swap would wait for each other. The target
//! remembers its *origin* instead, to which a revert returns the moved values.
//!
//! The target is not sent while a source lacks the ETag of the device's own write. Otherwise another device could move
//! the item back, and the new ETag would look like the echo of that write.

use rusqlite::params;

use super::groups;
use super::refusals::AWAITING_ECHO;
use super::rows::{Rows, item_key_in};
use super::step::{Cause, PartitionStep, Step};
use crate::rules::record::{Departure, Editing, Record};
use crate::rules::value::{Value, latest, without};
use crate::{Error, ItemKey, Result, code};

/// Moves the visible values of the item `from` to `to`, and returns the two new records. The moved values replace those
/// of the target, except for `kept`.
pub(crate) fn move_item(
    step: &mut Step<'_>,
    from: &ItemKey,
    to: &ItemKey,
    kept: &[Value],
    instance: &str,
    editing: Editing,
) -> Result<[Record; 2]> {
    let source = step
        .snapshot()
        .rows(&from.partition_key)?
        .record(&from.sort_key)?;
    let values = source.shown(editing.now);
    if values.is_empty() {
        let message = format!(
            "{:?} cannot be moved, because it does not exist",
            from.sort_key
        );
        return Err(Error::conflict(code::NO_SUCH_KEY, message));
    }
    if from == to {
        return Ok([source.clone(), source]);
    }
    let expires = latest(source.expiries_of(&values));
    let is_on_server = source.is_sent || !source.base.is_empty() || !source.forgotten.is_empty();
    let place = || Box::new([from.partition_key.clone(), from.sort_key.clone()]);
    let origin = source.origin.or_else(|| is_on_server.then(place));

    // Siblings need several batches, so their deletion cannot be in the same batch.
    let has_one_value = values.len() == 1 && without(kept, &values).is_empty();
    let is_atomic = from.partition_key == to.partition_key && has_one_value;
    let target = step.partition(&to.partition_key, |step| {
        let group = if is_atomic {
            groups::join(step, &[&from.sort_key, &to.sort_key])?
        } else {
            0
        };
        let old = step.record(&to.sort_key)?;
        let mut new = old.moved_here(&values, kept, expires, &step.next_edit(instance), editing);
        new.origin = origin;
        new.group = new.group.max(group);
        step.store(
            &old,
            new,
            if kept.is_empty() {
                Cause::Written(instance)
            } else {
                Cause::Other
            },
        )
    })?;
    let departure = if target.is_unsent() && !is_atomic {
        Departure::Waiting
    } else {
        Departure::Ready
    };

    if target.is_unsent() {
        let earlier = step
            .snapshot()
            .rows(&from.partition_key)?
            .sources_of(&from.sort_key)?;
        for origin in earlier.iter().filter(|_| !is_atomic) {
            let wait = |record: &mut Record| record.departure = Some(Departure::Waiting);
            step.partition(&origin.partition_key, |step| {
                step.modify(&origin.sort_key, wait)
            })?;
        }
        for origin in &earlier {
            link(step, origin, to)?;
        }
    }

    let source = step.partition(&from.partition_key, |step| {
        let old = step.record(&from.sort_key)?;
        let mut new = old.edited(&[], None, &step.next_edit(instance), editing);
        new.departure = Some(departure);
        new.arriving.clear();
        new.origin = None;
        if is_atomic {
            new.group = target.group;
        }
        step.store(&old, new, Cause::Written(instance))
    })?;
    if source.departure.is_some() && target.is_unsent() {
        link(step, from, to)?;
    }
    Ok([source, target])
}

/// Returns the values that were moved to the reverted record `target` to their origin, unless the origin is among the
/// items whose deletions were `restored`.
pub(crate) fn return_to_origin(
    step: &mut Step<'_>,
    target: &Record,
    restored: &[ItemKey],
    instance: &str,
) -> Result<()> {
    let Some([partition_key, sort_key]) = target.origin.as_deref() else {
        return Ok(());
    };
    if restored.contains(&ItemKey::new(partition_key, sort_key)) {
        return Ok(());
    }
    step.partition(partition_key, |step| {
        let old = step.record(sort_key)?;
        let new = old.returned_from(target, &step.next_edit(instance));
        step.store(&old, new, Cause::Other).map(drop)
    })
}

/// Holds back the records of `unit` if one of them is the target of a move whose source waits for its ETag. Returns
/// whether it has.
pub(crate) fn hold_for_echo(step: &mut PartitionStep<'_, '_>, unit: &[Record]) -> Result<bool> {
    let mut must_wait = false;
    for target in unit.iter().filter(|record| !record.arriving.is_empty()) {
        for source in step.sources_of(&target.key)? {
            let snapshot = step.file.snapshot();
            let rows = snapshot.rows(&source.partition_key)?;
            must_wait |= rows.record(&source.sort_key)?.awaits_echo();
        }
    }
    if must_wait {
        for record in unit {
            step.refuse(&record.key, &Error::conflict(AWAITING_ECHO, ""))?;
        }
    }
    Ok(must_wait)
}

fn link(step: &mut Step<'_>, source: &ItemKey, target: &ItemKey) -> Result<()> {
    let row = params![
        source.partition_key,
        source.sort_key,
        target.partition_key,
        target.sort_key
    ];
    step.header.refusal_changes += 1;
    step.database
        .execute("REPLACE INTO troupe_k2v_moves VALUES (?, ?, ?, ?)", row)
        .map(drop)
}

impl Rows<'_> {
    /// Returns the deleted items whose values have been moved to the unsent item `key`.
    pub(crate) fn sources_of(&self, key: &str) -> Result<Vec<ItemKey>> {
        let query = "SELECT source_partition, source_key FROM troupe_k2v_moves
                     WHERE target_partition = ? AND target_key = ?";
        self.database
            .all(query, [&*self.partition_key, key], item_key_in)
    }
}

impl PartitionStep<'_, '_> {
    /// Ends the moves that the change of a record from `old` to `new` has completed or made pointless.
    pub(super) fn review_moves(&mut self, old: &Record, new: &Record) -> Result<()> {
        self.file.has_echo |= old.awaits_echo() && !new.awaits_echo();
        let key = [&*self.partition_key, new.key.as_str()];
        if old.departure.is_some() && new.departure.is_none() {
            self.database.execute(
                "DELETE FROM troupe_k2v_moves WHERE source_partition = ? AND source_key = ?",
                key,
            )?;
        }
        if !new.is_unsent() {
            let deletion =
                "DELETE FROM troupe_k2v_moves WHERE target_partition = ? AND target_key = ?
                            RETURNING source_partition, source_key";
            let sources = self.database.all(deletion, key, item_key_in)?;
            self.file.released.extend(sources);
        }
        Ok(())
    }

    /// Lets the deletion of the moved item `key` be sent.
    pub(super) fn release(&mut self, key: &str) -> Result<()> {
        self.modify(key, |record| {
            record.departure = record.departure.and(Some(Departure::Ready));
        })
        .map(drop)
    }
}
