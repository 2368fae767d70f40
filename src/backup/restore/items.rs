//! The passes of a restore over the items of a bucket: sorts the changes, merges them with the
//! scan, and sends the result to a node, which compares or writes it.

use super::damage::skip_if_damaged;
use super::live::{Usage, is_transient};
use super::sorter::Entry;
use super::source::{ItemState, Records, SkippedChunks};
use super::{ListedItem, Part, Restore};
use crate::cluster::request::{ChangedItem, Keys, Request, RestoreCounts, RestoreMode};
use crate::error::BackupError;
use crate::limits::{DOWNLOADS_MAX, LISTED_ITEMS_MAX, MESSAGE_BYTES, REQUESTS_MAX};
use crate::record::Record;
use crate::repository::names::Backup;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::future::ready;
use troupe_base::ids::BucketId;
use troupe_base::limits::PAGE_ITEMS_MAX;

/// The result of one pass (planning or writing) over the items of a bucket.
#[derive(Default)]
pub(super) struct Pass {
    pub(super) counts: RestoreCounts,
    /// See [`super::RestoredBucket::possibly_stale`].
    pub(super) possibly_stale: u64,
    /// See [`super::RestoredBucket::left_out`].
    pub(super) left_out: u64,
    /// Whether the pass has left a key ring as it is.
    pub(super) has_kept_rings: bool,
    pub(super) listed: Vec<ListedItem>,
    pub(super) skipped: Vec<SkippedChunks>,
}

/// The properties that all records of one request share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Batch {
    /// Whether a skipped write may have changed or deleted the items.
    is_stale: bool,
    /// Whether the items are only compared with the cluster, so that the report can count them.
    is_left_out: bool,
}

impl Restore<'_> {
    /// Adds a deletion of every existing item to the sorter, for each bucket that is restored or
    /// compared with [`RestoreMode::Exact`]. The deletion takes effect only in that mode, and only
    /// if the backup lacks the item.
    ///
    /// An item that is created after this listing is not deleted, unless the backup contains a
    /// deletion of its key.
    pub(super) async fn sort_present_keys(&mut self) -> Result<(), BackupError> {
        let filter = &self.options.partitions;
        for part in self
            .parts
            .iter()
            .filter(|part| part.mode == RestoreMode::Exact || part.usage == Usage::Unknown)
        {
            let Some(id) = part.target.id() else { continue };
            self.meter.begin(
                "Listing the cluster's items",
                self.cluster.ask(Request::Count(vec![id])).await?,
            );

            let partitions = self
                .cluster
                .partitions(id, filter.prefix())
                .try_take_while(|listed| ready(Ok(filter.admits(&listed.key))));
            let mut reads = partitions
                .map_ok(|listed| (listed.key, Keys::After(None)))
                .try_chunks(PAGE_ITEMS_MAX);

            // Add each key as a deletion, which takes effect unless the backup contains the item.
            while let Some(reads) = reads.try_next().await.map_err(|failure| failure.1)? {
                let add = async |record: Record, _| {
                    if record.is_deleted() || !filter.selects(&record) {
                        return Ok(());
                    }
                    self.meter.advance(1);
                    let entry = Entry {
                        record: Record {
                            values: Vec::new(),
                            ..record
                        },
                        change_position: None,
                    };
                    self.sorter
                        .push(part.target.settings.id, entry)
                        .map_err(BackupError::TemporaryFile)
                };
                self.cluster.read(id, &reads, add).await?;
            }
        }
        Ok(())
    }

    /// Reads the change objects of all restored buckets into the sorter, and records the objects
    /// that are skipped because of damage.
    pub(super) async fn sort_changes(&mut self, backup: &Backup) -> Result<(), BackupError> {
        let buckets: Vec<_> = self
            .parts
            .iter()
            .enumerate()
            .filter_map(|(at, part)| Some((at, backup.bucket(part.target.settings.id)?)))
            .collect();
        let repository = self.repository;
        let may_skip = self.options.skips_damaged;
        self.meter.begin(
            "Reading changes",
            buckets.iter().map(|(_, it)| it.change_count()).sum(),
        );

        let names = buckets.iter().flat_map(|(at, bucket)| {
            let names = bucket.changes().enumerate();
            names.map(|(position, name)| (*at, position, name))
        });
        let download = async |(at, position, name)| {
            skip_if_damaged(repository.get::<Vec<Record>>(name).await, may_skip)
                .map(|changes| (at, position, name, changes))
        };
        let mut downloads = stream::iter(names).map(download).buffered(DOWNLOADS_MAX);

        while let Some((at, position, name, changes)) = downloads.try_next().await? {
            self.meter.advance(1);
            let Part {
                target, objects, ..
            } = &mut self.parts[at];
            let Some(changes) = changes else {
                objects.skipped_changes.push(name);
                objects.last_unknown_changes = objects.last_unknown_changes.max(Some(position));
                continue;
            };

            for record in changes
                .into_iter()
                .filter(|record| self.options.partitions.selects(record))
            {
                let entry = Entry {
                    record,
                    change_position: Some(position),
                };
                self.sorter
                    .push(target.settings.id, entry)
                    .map_err(BackupError::TemporaryFile)?;
            }
        }
        Ok(())
    }

    /// Restores the backed-up items of `part` into `bucket` in `mode`, or only compares them with
    /// the bucket's items if `is_dry_run` is set.
    pub(super) async fn write(
        &self,
        part: &Part,
        bucket: BucketId,
        mode: RestoreMode,
        is_dry_run: bool,
    ) -> Result<Pass, BackupError> {
        let overlay = self.sorter.entries(part.target.settings.id);
        let mut source = Records::new(
            self.repository,
            &self.options.partitions,
            &part.objects,
            overlay.map_err(BackupError::TemporaryFile)?,
            is_dry_run && self.options.skips_damaged,
        );
        let leaves_out_transient = self.leaves_out_transient(part);
        let mut rings = self.kept_rings(part, bucket);

        let pages = stream::try_unfold((&mut source, &mut rings), |(source, rings)| async move {
            let mut batches = BTreeMap::<Batch, Vec<Record>>::new();
            let mut count = 0;
            let mut bytes = 0;
            while count < PAGE_ITEMS_MAX
                && bytes < MESSAGE_BYTES
                && let Some(state) = source.next().await?
            {
                let (record, is_stale) = match state {
                    ItemState::Certain(record) => (record, false),
                    ItemState::PossiblyStale(record) => (record, true),
                };
                if rings.keeps(&record.partition).await? {
                    continue;
                }
                // A possibly stale item must neither overwrite nor delete an existing item.
                let mode = if is_stale { RestoreMode::Missing } else { mode };
                if mode == RestoreMode::Exact || !record.is_deleted() {
                    let is_left_out = leaves_out_transient && is_transient(&record, self.now);
                    let batch = Batch {
                        is_stale,
                        is_left_out,
                    };
                    count += 1;
                    bytes += record.weight();
                    batches.entry(batch).or_default().push(record);
                }
            }

            self.meter.advance(count as u64);
            let batches = batches.into_iter().map(Ok::<_, BackupError>);
            Ok::<_, BackupError>((count > 0).then_some((stream::iter(batches), (source, rings))))
        });

        let send = async |(batch, records): (Batch, Vec<Record>)| {
            let request = Request::Write {
                bucket,
                mode: if batch.is_stale {
                    RestoreMode::Missing
                } else {
                    mode
                },
                is_dry_run: is_dry_run || batch.is_left_out,
                records,
            };
            let (counts, changed) = self.cluster.ask(request).await?;
            Ok((batch, counts, changed))
        };
        let answers = pages.try_flatten().map_ok(send).try_buffered(REQUESTS_MAX);

        let mut pass = Pass::default();
        let add = |(batch, counts, changed): (Batch, RestoreCounts, Vec<ChangedItem>)| {
            pass.add(batch, counts, changed);
            ready(Ok(()))
        };
        answers.try_for_each(add).await?;
        pass.skipped = source.skipped;
        pass.has_kept_rings = rings.has_kept_any;
        Ok(pass)
    }
}

impl Pass {
    /// Adds a node's response to a batch of records.
    fn add(&mut self, batch: Batch, counts: RestoreCounts, changed: Vec<ChangedItem>) {
        if batch.is_left_out {
            self.left_out += counts.written();
            self.counts += RestoreCounts {
                added: 0,
                changed: 0,
                ..counts
            };
            return;
        }

        self.counts += counts;
        if batch.is_stale {
            self.possibly_stale += counts.added;
        }
        let room = LISTED_ITEMS_MAX - self.listed.len();
        let listed = changed.into_iter().take(room);
        self.listed
            .extend(listed.map(|item| ListedItem { item, values: None }));
    }
}
