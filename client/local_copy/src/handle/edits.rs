//! Sets, deletes, updates, moves and reverts items.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::reads::check_sort_key;
use super::{Handle, OpenCopy};
use crate::file::rows::Viewpoint;
use crate::file::state::Header;
use crate::file::step::{Cause, PartitionStep, Step};
use crate::file::{groups, moves};
use crate::rules::receipt::RECEIPT_PREFIX;
use crate::rules::record::{Editing, Read, Record, Revision};
use crate::rules::value::{Values, values_of, without};
use crate::{Basis, Edit, Error, Item, ItemKey, Result, code};

/// An edit on its way into the file.
struct Pending {
    key: ItemKey,
    values: Values,
    /// What the application has seen of the item, if anything.
    read: Option<Read>,
    /// If the item has changed since that read: the values with which the edit was merged, and the outcome.
    merged: Option<(Values, Option<Record>)>,
}

/// The result of an attempt to store edits.
enum Attempt {
    Stored(Vec<Option<Basis>>),
    /// The edits at these positions must first be merged with these records, as they look at this time.
    Stale(Vec<(usize, Record)>, f64),
}

impl Handle {
    /// Sets or deletes items of one partition with one commit. Returns the basis for each item's next edit, or `None` if
    /// the edit has changed nothing.
    ///
    /// An edit replaces only the values of its basis. A change that has arrived since goes to the merge function, on the
    /// calling thread, or stays as a sibling.
    ///
    /// The server applies the edits together or not at all, and with them those of other calls that have edited one of
    /// the same items and are still unsent. Edits that exceed one transaction (999 items, or 3 MiB of old and new
    /// values) are sent in parts, and their deletions only after all their writes.
    ///
    /// Fails with the code `NotDownloaded` if an item's partition has left the device since the item was read.
    pub fn edit(&self, partition_key: &str, edits: Vec<Edit>) -> Result<Vec<Option<Basis>>> {
        let copy = &self.0;
        let mut keys = BTreeSet::new();
        for edit in &edits {
            copy.check_editable(partition_key, &edit.sort_key)?;
            if !keys.insert(&edit.sort_key) {
                return Err(Error::invalid(format!(
                    "one call cannot edit {:?} twice",
                    edit.sort_key
                )));
            }
        }
        if edits.is_empty() {
            return copy.read(|_| Ok(Vec::new()));
        }

        let begin = |edit: Edit| Pending {
            read: edit
                .based_on
                .map(Read::from)
                .or_else(|| copy.seen.lock().last_read(partition_key, &edit.sort_key)),
            key: ItemKey::new(partition_key, edit.sort_key),
            values: values_of(edit.value),
            merged: None,
        };
        let mut edits: Vec<_> = edits.into_iter().map(begin).collect();
        let wall = copy.host.wall_time();

        // The merge function may be slow, so it runs between steps. It runs again for an item that has changed meanwhile.
        let written = loop {
            match copy.write(|step| {
                step.partition(partition_key, |step| copy.attempt(step, &edits, wall))
            })? {
                Attempt::Stored(written) => break written,
                Attempt::Stale(records, now) => {
                    for (at, record) in records {
                        edits[at].merged = Some((
                            record.local.clone(),
                            copy.merge_edit(&edits[at], &record, now),
                        ));
                    }
                }
            }
        };

        let mut seen = copy.seen.lock();
        for (edit, basis) in edits.iter().zip(&written) {
            if let Some(basis) = basis {
                seen.note_edit(partition_key, &edit.key.sort_key, basis.clone().into());
            }
        }
        Ok(written)
    }

    /// Atomically replaces an item with the result of `change`, or deletes it, and keeps its expiry.
    ///
    /// `change` runs once, within the transaction. Any call of the local copy that it makes fails.
    pub fn update<E: From<Error>>(
        &self,
        partition_key: &str,
        sort_key: &str,
        change: impl FnOnce(Item) -> Result<Option<Bytes>, E>,
    ) -> Result<(), E> {
        let copy = &self.0;
        copy.check_editable(partition_key, sort_key)?;
        let wall = copy.host.wall_time();
        let instance = &copy.disk.instance;

        let written = copy.write(|step| {
            let viewpoint = Viewpoint::of(&step.header, wall);
            let rows = step.snapshot().rows(partition_key)?;
            let old = rows.record(sort_key)?;
            let values = match change(rows.item_of(old.clone(), viewpoint)) {
                Ok(value) => values_of(value),
                Err(error) => return Ok(Err(error)),
            };
            step.partition(partition_key, |step| {
                let editing = copy.editing(&step.file.header, wall);
                let new = old.updated(&values, &step.next_edit(instance), editing);
                let new = step.store(&old, new, Cause::Written(instance))?;
                Ok(Ok(read_after(&new, &step.file.header, wall)))
            })
        })??;
        copy.seen.lock().note_edit(partition_key, sort_key, written);
        Ok(())
    }

    /// Moves an item with its siblings and its expiry to another key. It replaces the values there that the
    /// application has seen, as [`edit`](Self::edit) does by default, and becomes a sibling of any others.
    ///
    /// The server deletes the source only after it has accepted the target. If another device has edited the source in
    /// the meantime, that edit survives there. Fails with the code `NoSuchKey` if the source does not exist.
    pub fn move_item(&self, from: &ItemKey, to: &ItemKey) -> Result<()> {
        let copy = &self.0;
        for key in [from, to] {
            copy.check_editable(&key.partition_key, &key.sort_key)?;
        }
        let wall = copy.host.wall_time();
        let target_read = copy.seen.lock().last_read(&to.partition_key, &to.sort_key);

        let written = copy.write(|step| {
            let editing = copy.editing(&step.header, wall);
            let instance = &copy.disk.instance;
            let target = step
                .snapshot()
                .rows(&to.partition_key)?
                .record(&to.sort_key)?;
            let unseen =
                target_read.map_or_default(|read| target.unseen(&read, editing.now, instance));

            let [source, mut target] =
                moves::move_item(step, from, to, &unseen, instance, editing)?;
            if unseen.is_empty() {
                return Ok([source, target].map(|record| read_after(&record, &step.header, wall)));
            }
            // The application has still not seen these values, so its next edit must not replace them either.
            target.local = without(&target.local, &unseen);
            Ok([
                read_after(&source, &step.header, wall),
                target.read(editing.now, Revision::just_before(target.changed_at)),
            ])
        })?;
        let mut seen = copy.seen.lock();
        for (key, read) in [from, to].into_iter().zip(written) {
            seen.note_edit(&key.partition_key, &key.sort_key, read);
        }
        Ok(())
    }

    /// Discards an item's unsent edits. If they turn out to have reached the server already, they are undone there too.
    ///
    /// Reverting a write also reverts the unsent deletions of its group or its move, so that a moved value is not lost.
    /// If the source of the move has another value by now, the moved values return there as siblings.
    /// An item that the server has lost is still written back, unless the server has rejected that write.
    pub fn revert(&self, partition_key: &str, sort_key: &str) -> Result<()> {
        let copy = &self.0;
        copy.check_partition(partition_key)?;
        check_sort_key(sort_key)?;
        let wall = copy.host.wall_time();

        let reverted = copy.write(|step| {
            let target = step.snapshot().rows(partition_key)?.record(sort_key)?;
            let keys = keys_to_revert(step, partition_key, sort_key)?;
            let mut deletions = keys.clone();
            deletions.retain(|key| *key != ItemKey::new(partition_key, sort_key));

            let revert = |key: ItemKey| {
                let record = step.partition(&key.partition_key, |step| {
                    let old = step.record(&key.sort_key)?;
                    let new = old.reverted(
                        &step.next_edit(&copy.disk.instance),
                        step.refusal_code(&old.key)?.as_deref(),
                    );
                    step.store(&old, new, Cause::Other)
                })?;
                Ok((key, read_after(&record, &step.header, wall)))
            };
            let reverted = keys.into_iter().map(revert).collect::<Result<Vec<_>>>()?;
            moves::return_to_origin(step, &target, &deletions, &copy.disk.instance)?;
            Ok(reverted)
        })?;

        let mut seen = copy.seen.lock();
        for (key, read) in reverted {
            if seen.last_read(&key.partition_key, &key.sort_key).is_some() {
                seen.note_edit(&key.partition_key, &key.sort_key, read);
            }
        }
        Ok(())
    }

    /// Removes from the server the values for which an item is reported as `Unreadable`. If the item has no readable
    /// value there, this device's value or deletion replaces them. [`revert`](Self::revert) cancels an unsent discard.
    pub fn discard_unreadable(&self, partition_key: &str, sort_key: &str) -> Result<()> {
        self.0.check_partition(partition_key)?;
        check_sort_key(sort_key)?;
        let discard =
            |record: &mut Record| record.discards_unreadable = record.unreadable.is_some();
        self.0.write(|step| {
            step.partition(partition_key, |step| {
                step.modify(sort_key, discard).map(drop)
            })
        })
    }
}

impl OpenCopy {
    fn check_editable(&self, partition_key: &str, sort_key: &str) -> Result<()> {
        self.check_partition(partition_key)?;
        check_sort_key(sort_key)?;
        if self.options.is_feed {
            return Err(Error::invalid("a change feed only reads"));
        }
        if sort_key.starts_with(RECEIPT_PREFIX) {
            return Err(Error::invalid(format!(
                "keys that begin with {RECEIPT_PREFIX} are reserved for LocalCopy"
            )));
        }
        Ok(())
    }

    fn editing(&self, header: &Header, wall: f64) -> Editing {
        Editing {
            now: header.expiry_time(wall),
            has_merge: self.options.merge.is_some(),
        }
    }

    fn merge_edit(&self, edit: &Pending, record: &Record, now: f64) -> Option<Record> {
        let merge = self.merger(&edit.key);
        record.merged_edit(edit.read.as_ref()?, &edit.values, now, merge.as_deref())
    }

    /// Stores all `edits`, unless some of them have not been merged with the present values of their items.
    fn attempt(
        &self,
        step: &mut PartitionStep<'_, '_>,
        edits: &[Pending],
        wall: f64,
    ) -> Result<Attempt> {
        let editing = self.editing(&step.file.header, wall);
        let instance = &self.disk.instance;
        let has_changed = |edit: &Pending, record: &Record| {
            let read = edit.read.as_ref();
            read.is_some_and(|read| record.has_changed_since(read, editing.now, instance))
        };

        let mut stale = Vec::new();
        for (at, edit) in edits.iter().enumerate() {
            let record = step.record(&edit.key.sort_key)?;
            if let Some(read) = &edit.read {
                check_not_dropped(&record, read, step.state.dropped_at)?;
            }
            if has_changed(edit, &record)
                && edit
                    .merged
                    .as_ref()
                    .is_none_or(|(with, _)| *with != record.local)
            {
                stale.push((at, record));
            }
        }
        if !stale.is_empty() {
            return Ok(Attempt::Stale(stale, editing.now));
        }

        let keys: Vec<_> = edits
            .iter()
            .map(|edit| edit.key.sort_key.as_str())
            .collect();
        let group = if keys.len() > 1 {
            groups::join(step, &keys)?
        } else {
            0
        };

        // Items are sent in the order of their edits, and deletions may have to wait for writes.
        let mut ordered: Vec<_> = edits.iter().enumerate().collect();
        ordered.sort_by_key(|(_, edit)| edit.values.is_empty());

        let mut written = vec![None; edits.len()];
        for (at, edit) in ordered {
            let old = step.record(&edit.key.sort_key)?;
            let (mut new, cause) = match edit.merged.as_ref().filter(|_| has_changed(edit, &old)) {
                None => (
                    old.edited(&edit.values, None, &step.next_edit(instance), editing),
                    Cause::Written(instance),
                ),
                Some((_, Some(outcome))) => (
                    old.edited_concurrently(outcome, &step.next_edit(instance), editing),
                    Cause::Other,
                ),
                Some((_, None)) => continue,
            };
            if group > 0 {
                new.group = group;
            }
            let changed_at = step.store(&old, new, cause)?.changed_at;

            // After a concurrent edit, the application has seen more than the change before, but not the result.
            let revision = match cause {
                Cause::Written(_) => Revision::at(changed_at.max(step.file.header.item_changes)),
                _ => Revision::just_before(changed_at),
            };
            written[at] = Some(Basis {
                values: edit.values.iter().map(|value| value.0.clone()).collect(),
                expires: vec![None; edit.values.len()],
                revision: revision.0,
            });
        }
        Ok(Attempt::Stored(written))
    }
}

/// Fails if an item has left the device with its partition since `read`. An edit would take that for a deletion.
fn check_not_dropped(record: &Record, read: &Read, dropped_at: Option<u64>) -> Result<()> {
    let is_earlier = dropped_at.is_some_and(|change| read.revision < Revision::at(change));
    let had_values = read.values.as_ref().is_none_or(|values| !values.is_empty());
    let is_missing = record.local.is_empty() && !record.is_unsent();
    if !(is_earlier && had_values && is_missing) {
        return Ok(());
    }
    let message = format!(
        "{:?} cannot be edited, because its partition has left this device since it was read: \
         include the partition, and sync",
        record.key
    );
    Err(Error::conflict(code::NOT_DOWNLOADED, message))
}

/// Returns the items whose edits end when the item `sort_key` is reverted.
fn keys_to_revert(
    step: &mut Step<'_>,
    partition_key: &str,
    sort_key: &str,
) -> Result<Vec<ItemKey>> {
    step.partition(partition_key, |step| {
        let record = step.record(sort_key)?;
        let deletions = groups::prepare_revert(step, &record)?;

        // The sources come first, because the end of their target's edit would release their deletions.
        let mut keys = step.sources_of(sort_key)?;
        keys.push(step.item_key(sort_key));
        keys.extend(deletions.iter().map(|key| step.item_key(key)));
        Ok(keys)
    })
}

/// Returns what the application has seen of a record that the current step has stored.
fn read_after(record: &Record, header: &Header, wall: f64) -> Read {
    record.read(
        header.expiry_time(wall),
        Revision::at(record.changed_at.max(header.item_changes)),
    )
}
