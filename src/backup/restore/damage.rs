//! Describes the data that is unknown after a restore has skipped a damaged or missing object.
//!
//! | skipped object | what is unknown | what the restore does |
//! |---|---|---|
//! | a chunk, or a base of its delta | the items between the neighbouring chunks | applies only changes in that key range |
//! | a baseline | all items of the bucket's scan | applies only changes in that bucket |
//! | a change object | which items were written next | treats everything older as *possibly stale* |
//! | a manifest | the last changes | treats all items as possibly stale |
//! | a contents object | the whole backup | reads the previous backup, and treats all items as possibly stale |
//! | a catalog | names, settings and access keys | restores the items, but no keys or permissions |
//!
//! A possibly stale item is added if the cluster lacks it, but it never overwrites or deletes an
//! existing item.

use crate::error::BackupError;
use crate::record::{BackupTime, Record};
use crate::repository::names::{Backup, BucketBackup, Manifest, Name, RunId};
use crate::repository::{Repository, intact};
use futures_util::TryStreamExt;
use serde::Serialize;
use std::future::ready;
use troupe_base::ids::{PartitionKey, SortKey};

/// A part of a backup that a restore has skipped because its objects are damaged or missing.
#[derive(Clone, Debug, Serialize)]
pub struct MissingPart {
    /// The name of the affected bucket in the cluster, or `None` if all buckets are affected.
    pub bucket: Option<String>,
    #[serde(flatten)]
    pub extent: MissingExtent,
    /// The paths of the damaged or missing objects in the repository.
    pub objects: Vec<String>,
}

/// The data that the objects of a [`MissingPart`] contained.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum MissingExtent {
    /// The items in this key range are missing from the bucket's scan.
    Items(KeyGap),
    /// The writes and deletions between two times are missing, and it is unknown which items they
    /// affected. `from` is `None` if no readable backup bounds the range, which then begins at the
    /// bucket's scan.
    Writes {
        from: Option<BackupTime>,
        to: BackupTime,
    },
    /// The access keys, and the names, permissions, quotas and CORS rules of the buckets, are
    /// missing.
    Settings,
}

/// A range of item keys that excludes both of its bounds. A bound of `None` leaves that side
/// unbounded.
#[derive(Clone, Debug, Serialize)]
pub struct KeyGap {
    pub after: Option<KeyBound>,
    pub before: Option<KeyBound>,
}

/// The key of a readable item next to a [`KeyGap`]. Keys are ordered by partition key first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyBound {
    pub partition_key: PartitionKey,
    pub sort_key: SortKey,
}

impl MissingPart {
    pub(super) fn new(bucket: Option<&str>, extent: MissingExtent, objects: &[Name]) -> Self {
        MissingPart {
            bucket: bucket.map(str::to_owned),
            extent,
            objects: objects.iter().map(Name::to_string).collect(),
        }
    }
}

impl KeyBound {
    pub(super) fn of(record: &Record) -> KeyBound {
        KeyBound {
            partition_key: record.partition.clone(),
            sort_key: record.sort_key.clone(),
        }
    }

    pub(super) fn key(&self) -> (&PartitionKey, &SortKey) {
        (&self.partition_key, &self.sort_key)
    }
}

/// Converts the result of reading an object to `None` if `may_skip` is set and the object is
/// damaged or missing. Propagates all other errors, in particular I/O errors and errors caused by a
/// wrong key.
pub(super) fn skip_if_damaged<T>(
    read: Result<T, BackupError>,
    may_skip: bool,
) -> Result<Option<T>, BackupError> {
    match read {
        Err(error) if may_skip && error.is_damage() => Ok(None),
        read => read.map(Some),
    }
}

/// Returns a time range that covers all writes in the `skipped` change objects. The objects must
/// belong to `bucket` of `backup`, and be ordered oldest first.
///
/// Change objects have no timestamps. So the range begins at the last backup that ended before the
/// first skipped object, and ends at the first backup that includes the last skipped object.
pub(super) async fn time_range(
    repository: &Repository,
    backup: &Backup,
    bucket: BucketBackup<'_>,
    skipped: &[Name],
) -> Result<MissingExtent, BackupError> {
    let runs: Vec<RunId> = bucket.ranges().map(|(run, _)| run).collect();
    let position = |run, number| Some((runs.iter().position(|it| *it == run)?, number));
    let position_of = |name: Option<&Name>| match name {
        Some(Name::Changes(run, _, number)) => position(*run, *number),
        _ => None,
    };
    let first = position_of(skipped.first());
    let last = position_of(skipped.last());

    // Returns the position of the first change object that a backup does not include.
    let end_of =
        async |manifest: Manifest| {
            let other = intact(repository.backup(manifest).await)?;
            Ok::<_, BackupError>(other.and_then(|other| {
                position(manifest.run, other.bucket(bucket.id)?.followed.changes)
            }))
        };

    let mut manifests: Vec<Manifest> = repository
        .manifests()
        .try_filter(|manifest| ready(*manifest < backup.manifest && runs.contains(&manifest.run)))
        .try_collect()
        .await?;
    let includes_last = async |manifest| Ok(end_of(manifest).await? > last);
    let to = last_match(&manifests, includes_last).await?;

    manifests.reverse();
    let precedes_first = async |manifest| {
        Ok(end_of(manifest)
            .await?
            .is_some_and(|end| Some(end) <= first))
    };
    let from = last_match(&manifests, precedes_first).await?;

    Ok(MissingExtent::Writes {
        from: from.map(|manifest| manifest.complete_until),
        to: to.unwrap_or(backup.manifest).time,
    })
}

/// Returns the last manifest for which `matches` is true, using a binary search. The matching
/// manifests are assumed to precede all others. An unreadable backup can make the search return an
/// earlier match, but the result always matches.
async fn last_match(
    mut manifests: &[Manifest],
    matches: impl AsyncFn(Manifest) -> Result<bool, BackupError>,
) -> Result<Option<Manifest>, BackupError> {
    let mut found = None;
    while let (left, [middle, right @ ..]) = manifests.split_at(manifests.len() / 2) {
        if matches(*middle).await? {
            found = Some(*middle);
            manifests = right;
        } else {
            manifests = left;
        }
    }
    Ok(found)
}
