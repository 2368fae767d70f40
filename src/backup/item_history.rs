//! Lists the values that one item has had in the backups of a repository.
//!
//! A continuous backup can have half a million manifests, so they are not all read. Consecutive
//! backups that share their contents object differ only in how many change objects they include.
//! If the oldest and the newest of them take the item from the same object, so do all between them.
//! A bisection therefore finds each backup in which the item changes.

use crate::catalog::Catalog;
use crate::error::BackupError;
use crate::limits::DOWNLOADS_MAX;
use crate::meter::Meter;
use crate::record::{BackupTime, Record};
use crate::repository::Repository;
use crate::repository::names::{Manifest, Name, ObjectId};
use crate::restore::PartitionFilter;
use crate::shown_value::ShownValue;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use std::collections::BTreeSet;
use std::future::ready;
use troupe_base::ids::{BucketId, PartitionKey, SortKey};

/// Selects an item, and how much of its history is listed.
#[derive(Clone, Debug)]
pub struct HistoryOptions {
    /// The bucket's id, or its name in the backups.
    pub bucket: String,
    pub partition: PartitionKey,
    pub sort_key: SortKey,
    /// The time before which backups are not read.
    pub since: Option<BackupTime>,
    /// The maximum number of versions.
    pub limit: usize,
}

/// The versions of an item in a repository.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ItemHistory {
    /// The versions, newest first. Empty if no backup has the bucket.
    pub versions: Vec<BackedUpVersion>,
    /// Whether the limit has cut off older versions.
    pub has_more: bool,
    /// The damaged or missing objects because of which some backups were not searched.
    pub unreadable: BTreeSet<String>,
}

/// A state that an item has in consecutive backups.
#[derive(Debug, Serialize)]
pub struct BackedUpVersion {
    /// The time of the first backup with this state.
    pub from: BackupTime,
    /// The time of the last backup with this state.
    pub until: BackupTime,
    /// The item's concurrent values. Empty if the item was absent.
    pub values: Vec<ShownValue>,
}

/// The search for one item's versions, from the newest backup to the oldest.
struct Search<'a> {
    repository: &'a Repository,
    options: &'a HistoryOptions,
    meter: &'a Meter,
    /// The bucket that last had the requested name. It is followed across a change of its name.
    bucket: Option<BucketId>,
    /// The change objects that are known not to contain the item.
    unrelated: BTreeSet<Name>,
    /// The object that was last read for the item, and the item's record in that object.
    last_read: Option<(Name, Option<Record>)>,
    /// The record of the oldest version so far, which `history` shows only in part.
    oldest: Option<Record>,
    history: ItemHistory,
}

/// Lists the versions of an item. Needs no access to the cluster.
///
/// # Errors
/// Returns a [`BackupError`] if the repository cannot be reached or decrypted. Damaged objects are
/// listed in the result instead.
pub fn item_history<'a>(
    repository: &'a Repository,
    options: &'a HistoryOptions,
    meter: &'a Meter,
) -> LocalBoxFuture<'a, Result<ItemHistory, BackupError>> {
    Box::pin(async move {
        let manifests: Vec<Manifest> = repository
            .manifests()
            .try_filter(|manifest| ready(Some(manifest.time) >= options.since))
            .try_collect()
            .await?;
        meter.begin("Searching backups", manifests.len() as u64);

        let mut search = Search {
            repository,
            options,
            meter,
            bucket: None,
            unrelated: BTreeSet::new(),
            last_read: None,
            oldest: None,
            history: ItemHistory::default(),
        };
        for series in manifests.chunk_by(|a, b| (a.run, a.contents) == (b.run, b.contents)) {
            if let Err(error) = search.series(series).await {
                let Some(object) = error.object() else {
                    return Err(error);
                };
                search.history.unreadable.insert(object.to_owned());
            }
            if search.history.has_more {
                break;
            }
        }
        Ok(search.history)
    })
}

impl Search<'_> {
    /// Adds the versions in `manifests`, which share their contents object and are ordered newest
    /// first.
    async fn series(&mut self, mut manifests: &[Manifest]) -> Result<(), BackupError> {
        let catalog = Name::Catalog(manifests[0].run, manifests[0].contents);
        let catalog: Catalog = self.repository.get(catalog).await?;
        let named = catalog.named(&self.options.bucket).map(|bucket| bucket.id);
        self.bucket = named.or(self.bucket);

        while let Some(&newest) = manifests.first()
            && !self.history.has_more
            && let Some(source) = self.source(newest).await?
        {
            // Find the end of the backups that take the item from `source`. Most items rarely
            // change, so try the oldest backup first.
            let mut last_same = 0;
            let mut first_other = manifests.len();
            let mut probe = manifests.len() - 1;
            while probe > last_same {
                if self.source(manifests[probe]).await? == Some(source) {
                    last_same = probe;
                } else {
                    first_other = probe;
                }
                probe = last_same.midpoint(first_other);
            }

            let record = self.read(source).await?;
            self.add(record, manifests[last_same].time, newest.time);
            self.meter.advance(first_other as u64);
            manifests = &manifests[first_other..];
        }
        Ok(())
    }

    /// Returns the object that determines the item's state in a backup: the newest change object
    /// with the item, or else the baseline. Returns `None` if the backup lacks the bucket.
    async fn source(&mut self, manifest: Manifest) -> Result<Option<Name>, BackupError> {
        let backup = self.repository.backup(manifest).await?;
        let Some(bucket) = self.bucket.and_then(|id| backup.bucket(id)) else {
            return Ok(None);
        };

        let mut names: Vec<Name> = bucket.changes().collect();
        names.retain(|name| !self.unrelated.contains(name));
        let Search {
            repository,
            options,
            ..
        } = *self;
        let download =
            async |name| Ok::<_, BackupError>((name, options.find_in(repository, name).await?));
        let mut downloads = stream::iter(names.into_iter().rev())
            .map(download)
            .buffered(DOWNLOADS_MAX);
        while let Some((name, record)) = downloads.try_next().await? {
            if record.is_some() {
                self.last_read = Some((name, record));
                return Ok(Some(name));
            }
            self.unrelated.insert(name);
        }
        Ok(Some(Name::Items(bucket.scan.baseline)))
    }

    /// Returns the item's record in `source`, which is a change object or a baseline.
    async fn read(&mut self, source: Name) -> Result<Option<Record>, BackupError> {
        if let Some((_, record)) = self.last_read.as_ref().filter(|(name, _)| *name == source) {
            return Ok(record.clone());
        }
        let record = match source {
            Name::Items(baseline) => self.read_baseline(baseline).await?,
            changes => self.options.find_in(self.repository, changes).await?,
        };
        self.last_read = Some((source, record.clone()));
        Ok(record)
    }

    async fn read_baseline(&self, baseline: ObjectId) -> Result<Option<Record>, BackupError> {
        let HistoryOptions {
            partition,
            sort_key,
            ..
        } = self.options.clone();
        let filter = PartitionFilter::Items(partition, BTreeSet::from([sort_key]));
        let (chunks, _) = filter.chunks(self.repository, baseline).await?;
        for chunk in chunks {
            if let Some(record) = self.options.last_of(self.repository.chunk(chunk).await?) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    /// Records that the backups from `from` until `until` have `record`.
    fn add(&mut self, record: Option<Record>, from: BackupTime, until: BackupTime) {
        let record = record.filter(|record| !record.is_deleted());
        let versions = &mut self.history.versions;
        if let Some(oldest) = versions.last_mut().filter(|_| record == self.oldest) {
            oldest.from = from;
        } else if versions.len() == self.options.limit {
            self.history.has_more = true;
        } else {
            let values = record.as_ref().map_or_default(ShownValue::all_of);
            versions.push(BackedUpVersion {
                from,
                until,
                values,
            });
            self.oldest = record;
        }
    }
}

impl HistoryOptions {
    /// Returns the item's last record in the change object `name`.
    async fn find_in(
        &self,
        repository: &Repository,
        name: Name,
    ) -> Result<Option<Record>, BackupError> {
        Ok(self.last_of(repository.get(name).await?))
    }

    /// Returns the item's last record among `records`.
    fn last_of(&self, records: Vec<Record>) -> Option<Record> {
        let key = (&self.partition, &self.sort_key);
        records.into_iter().rfind(|record| record.key() == key)
    }
}
