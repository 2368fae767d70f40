//! Reads items by their keys. Each read is remembered as the basis of the item's next edit.

use super::{Handle, OpenCopy};
use crate::file::rows::Viewpoint;
use crate::rules::key_range::KeyRange;
use crate::rules::record::{Read, Revision};
use crate::rules::value::Value;
use crate::{Basis, Error, Item, ItemKey, QueuedChange, Range, Result, limits};

/// The items of a range, and the revision at which each part of that range was read.
#[derive(Default)]
struct Listing {
    items: Vec<Item>,
    parts: Vec<(KeyRange, Revision)>,
}

impl Handle {
    /// Reads an item. A missing item is returned without values.
    pub fn get(&self, partition_key: &str, sort_key: &str) -> Result<Item> {
        self.get_many(partition_key, &[sort_key])
            .map(|mut items| items.swap_remove(0))
    }

    /// Returns an item for each of `sort_keys`, in order, including items that do not exist.
    ///
    /// A long list is read in several transactions, so other calls may change items in between.
    pub fn get_many(
        &self,
        partition_key: &str,
        sort_keys: &[impl AsRef<str>],
    ) -> Result<Vec<Item>> {
        self.0.check_partition(partition_key)?;
        sort_keys
            .iter()
            .try_for_each(|key| check_sort_key(key.as_ref()))?;

        let wall = self.0.host.wall_time();
        let mut items = Vec::with_capacity(sort_keys.len());
        for keys in sort_keys.chunks(limits::STEP_ITEMS) {
            self.0.read(|snapshot| {
                let rows = snapshot.rows(partition_key)?;
                for key in keys {
                    items.push(rows.item(key.as_ref(), Viewpoint::of(snapshot.header, wall))?);
                }
                Ok(())
            })?;
        }
        self.0.note_reads(&items);
        Ok(items)
    }

    /// Returns the existing items in a range of a partition, ordered by the bytes of their keys.
    ///
    /// A long list is read in several transactions, so other calls may change items in between.
    pub fn entries(&self, partition_key: &str, range: &Range) -> Result<Vec<Item>> {
        let Listing { items, parts } = self.0.list(partition_key, range)?;
        let (forgotten, remembered) =
            items.split_at(items.len().saturating_sub(limits::SEEN_ITEMS_MAX));

        let mut seen = self.0.seen.lock();
        for (keys, revision) in &parts {
            seen.note_listing(partition_key, keys, *revision);
        }
        if let Some(item) = forgotten.last() {
            seen.forget_upto(Revision(item.revision));
        }
        for item in remembered {
            seen.note_listed(partition_key, &item.sort_key, item.basis().into());
        }
        drop(seen);
        Ok(items)
    }

    /// Returns the same as [`entries`](Self::entries), but does not count as the application's read of these items.
    pub fn peek(&self, partition_key: &str, range: &Range) -> Result<Vec<Item>> {
        Ok(self.0.list(partition_key, range)?.items)
    }

    /// Returns the keys of the partitions that have items on this device, in ascending order.
    pub fn partitions(&self) -> Result<Vec<String>> {
        let wall = self.0.host.wall_time();
        self.0
            .read(|snapshot| snapshot.partitions_with_items(snapshot.header.expiry_time(wall)))
    }

    /// Returns the keys of the items with edits that the server has not confirmed, oldest first.
    pub fn unsent(&self) -> Result<Vec<ItemKey>> {
        self.0.read(|snapshot| snapshot.unsent_keys())
    }

    /// Returns the oldest changes of a change feed that are not acknowledged and come after the sequence number `after`.
    ///
    /// An item is queued once, for its latest change. Large items make the list shorter than `limit`, but never empty.
    pub fn queued_changes(&self, after: u64, limit: usize) -> Result<Vec<QueuedChange>> {
        // An expiry arrives as a change of its own, so the device's clock hides nothing.
        self.0.read(|snapshot| {
            snapshot.queued_changes(after, limit, Viewpoint::timeless(snapshot.header))
        })
    }

    /// Removes the changes up to and including `sequence` from the queue of a change feed.
    pub fn acknowledge(&self, sequence: u64) -> Result<()> {
        self.0.write(|step| step.acknowledge(sequence))
    }
}

impl OpenCopy {
    pub(super) fn note_reads<'a>(&self, items: impl IntoIterator<Item = &'a Item>) {
        let mut seen = self.seen.lock();
        for item in items {
            seen.note_read(&item.partition_key, &item.sort_key, item.basis().into());
        }
    }

    fn list(&self, partition_key: &str, range: &Range) -> Result<Listing> {
        self.check_partition(partition_key)?;
        let wall = self.host.wall_time();
        let limit = range.limit.unwrap_or(usize::MAX);

        let mut keys = KeyRange::of(range);
        let mut listing = Listing::default();
        while listing.items.len() < limit {
            let (page, revision) = self.read(|snapshot| {
                let viewpoint = Viewpoint::of(snapshot.header, wall);
                let page = snapshot.rows(partition_key)?.items(
                    &keys,
                    range.reverse,
                    limit - listing.items.len(),
                    viewpoint,
                )?;
                Ok((page, viewpoint.revision))
            })?;
            let Some(last) = page.last().map(|item| &item.sort_key) else {
                listing.parts.push((keys, revision));
                break;
            };

            let part = if range.reverse {
                keys.clone().at_least(last)
            } else {
                keys.clone().at_most(last)
            };
            listing.parts.push((part, revision));
            keys = keys.after(last, range.reverse);
            listing
                .items
                .extend(page.into_iter().filter(|item| !item.values.is_empty()));
        }
        Ok(listing)
    }
}

pub(super) fn check_sort_key(key: &str) -> Result<()> {
    if key.is_empty() {
        Err(Error::invalid("the sort key must not be empty"))
    } else {
        Ok(())
    }
}

impl From<Basis> for Read {
    fn from(basis: Basis) -> Self {
        Self {
            values: Some(basis.values.into_iter().map(Value).collect()),
            expires: basis.expires,
            revision: Revision(basis.revision),
        }
    }
}
