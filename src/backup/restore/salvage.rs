//! Substitutes for a damaged manifest or catalog, built from the objects that are still readable.

use crate::catalog::{BucketEntry, Catalog};
use crate::error::BackupError;
use crate::limits::PREDECESSORS_MAX;
use crate::record::BackupTime;
use crate::repository::names::{Backup, Contents, Followed, Manifest, ManifestBody, Name};
use crate::repository::order::PointInTime;
use crate::repository::{Repository, intact};
use futures_util::{StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// Reconstructs the backup of a damaged `manifest` from its `contents` object.
///
/// Only the manifest records where the changes end, so the result includes only the changes that an
/// earlier backup of the same run includes. Also returns the time until which the result contains
/// all writes, if that is known.
pub(super) async fn backup_without_manifest(
    repository: &Repository,
    manifest: Manifest,
    contents: Contents,
) -> Result<(Backup, Option<BackupTime>), BackupError> {
    let mut earlier = repository
        .written_manifests(manifest.point())
        .take(PREDECESSORS_MAX);
    let mut previous = None;
    while previous.is_none()
        && let Some(other) = earlier.try_next().await?
    {
        if other.run == manifest.run && other < manifest {
            previous = intact(repository.backup(other).await)?;
        }
    }

    let previous_end = |id| Some(previous.as_ref()?.bucket(id)?.followed.changes);
    let buckets = contents.buckets.iter().map(|(id, scan)| Followed {
        changes: previous_end(*id).unwrap_or(0).max(scan.first_changes),
        bytes: 0,
        positions: BTreeMap::new(),
    });
    let body = ManifestBody {
        recorded: previous
            .as_ref()
            .map_or(0, |previous| previous.body.recorded),
        buckets: buckets.collect(),
        current_history: Vec::new(),
    };

    let has_all_buckets = contents
        .buckets
        .keys()
        .all(|id| previous_end(*id).is_some());
    let complete_until = previous
        .filter(|_| has_all_buckets)
        .map(|previous| previous.manifest.complete_until);
    let backup = Backup::new(manifest, body, contents)
        .ok_or_else(|| BackupError::Damaged(Name::Manifest(manifest).to_string()))?;
    Ok((backup, complete_until))
}

/// Builds a substitute for the damaged catalog of `manifest`. The substitute lists the buckets of
/// `contents` with their global aliases. It has no access keys or permissions, because any that
/// came from another backup may have been revoked.
///
/// A bucket gets the aliases that it has in the `present` cluster, or otherwise in another backup.
/// It never gets an alias that now belongs to a different bucket, because the restore would then
/// write into that bucket based on a guess.
pub(super) async fn catalog_of_names(
    repository: &Repository,
    manifest: Manifest,
    contents: &Contents,
    present: &Catalog,
) -> Result<Catalog, BackupError> {
    let mut others = Vec::new();
    for until in [manifest.point(), PointInTime::END] {
        others.extend(newest_readable_catalog(repository, until).await?);
    }

    let mut catalog = Catalog::default();
    for &id in contents.buckets.keys() {
        let backed_up = others.iter().find_map(|other| other.bucket(id));
        let known = present
            .bucket(id)
            .filter(|bucket| !bucket.may_be_unfinished())
            .or(backed_up);
        let mut aliases = known.map_or_else(Vec::new, |known| known.aliases.clone());
        aliases.retain(|alias| {
            let owner = present.named(alias).or_else(|| catalog.named(alias));
            owner.is_none_or(|owner| owner.id == id)
        });
        catalog.buckets.push(BucketEntry {
            aliases,
            is_imported: backed_up.is_some_and(|bucket| bucket.is_imported),
            ..BucketEntry::new(id, String::new())
        });
    }
    Ok(catalog)
}

/// Returns the newest catalog at or before `until` that is intact and can be decrypted with the
/// repository's keys. Tries at most [`PREDECESSORS_MAX`] catalogs.
async fn newest_readable_catalog(
    repository: &Repository,
    until: PointInTime,
) -> Result<Option<Catalog>, BackupError> {
    let mut manifests = repository.written_manifests(until);
    let mut tried = BTreeSet::new();
    while tried.len() < PREDECESSORS_MAX
        && let Some(manifest) = manifests.try_next().await?
    {
        let name = Name::Catalog(manifest.run, manifest.contents);
        if tried.insert(name) {
            match repository.get_if_intact(name).await {
                Ok(None) | Err(BackupError::NoIdentity) => {}
                read => return read,
            }
        }
    }
    Ok(None)
}
