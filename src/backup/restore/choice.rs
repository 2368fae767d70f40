//! Which backup a restore takes.

use crate::catalog::{BucketEntry, Catalog};
use crate::error::BackupError;
use crate::record::BackupTime;
use crate::repository::Repository;
use crate::repository::names::{Backup, Name};
use crate::repository::order::PointInTime;
use futures_util::TryStreamExt;

const FROM_THE_FUTURE: &str = "The newest backup is dated in the future. If this cluster's clocks \
    are behind, set them. If they are right, run `troupe repair trust-clock` after the restore. \
    Until then, keys that are restored from another cluster accept no temporary credentials.";

/// The place of `at` among the backups, and warnings about the clocks that have dated them.
pub(super) async fn locate(
    repository: &Repository,
    at: Option<BackupTime>,
    now: BackupTime,
    newest: BackupTime,
) -> Result<(PointInTime, Vec<String>), BackupError> {
    let mut warnings = Vec::new();
    if newest.age_at(now).is_none() {
        warnings.push(FROM_THE_FUTURE.to_owned());
    }
    let Some(at) = at else {
        return Ok((PointInTime::END, warnings));
    };

    let matches = repository.matches(at).await?;
    let is_exact = matches.first().is_some_and(|best| best.time == at);
    if !is_exact {
        // No clock has shown this time yet, so it is probably in the wrong zone.
        if at.age_at(now.max(newest)).is_none() {
            return Err(BackupError::Future(at, now));
        }
        warnings.extend(matches.iter().skip(1).map(|other| {
            format!(
                "A clock was set back, so the time that you gave may also mean the backup of {}. \
                 `troupe backup list` shows their order.",
                other.time
            )
        }));
    }
    Ok((PointInTime::among(&matches, at), warnings))
}

/// The newest backup up to `until` that has the `bucket`, or all buckets, and its catalog
/// narrowed to that. A damaged backup is an error, and is never passed over for an older one.
pub(super) async fn choose(
    repository: &Repository,
    bucket: Option<&str>,
    until: PointInTime,
    present: &Catalog,
    asked: BackupTime,
) -> Result<(Backup, Catalog), BackupError> {
    let mut manifests = repository.written_manifests(until);
    let mut passed = None;
    while let Some(manifest) = manifests.try_next().await? {
        // Consecutive backups with the same catalog would be passed over for the same reason.
        let catalog_id = (manifest.run, manifest.contents);
        if passed == Some(catalog_id) {
            continue;
        }
        passed = Some(catalog_id);

        let contents = repository.contents(manifest).await?;
        let mut catalog: Catalog = repository
            .get(Name::Catalog(manifest.run, manifest.contents))
            .await?;
        // A backup of some buckets also lists those whose items it lacks.
        catalog
            .buckets
            .retain(|entry| contents.is_whole || contents.buckets.contains_key(&entry.id));
        let find = |name: &str| {
            catalog
                .named(name)
                .or_else(|| catalog.bucket(present.named(name)?.id))
        };

        match bucket.map(|name| (name, find(name).map(|bucket| bucket.id))) {
            Some((name, Some(id))) => {
                catalog.narrow_to(&[id]);
                // The name that the operator gave decides which bucket of the cluster is meant.
                // So one that has lost its global names must not go by those of the backup.
                if let Some(same) = present
                    .named(name)
                    .filter(|same| same.id == id && !same.may_be_unfinished())
                {
                    catalog.buckets[0].aliases.clone_from(&same.aliases);
                }
                catalog.buckets[0]
                    .aliases
                    .sort_by_key(|alias| alias != name);
            }
            // A backup of some buckets cannot restore the others.
            _ if !contents.is_whole => continue,
            Some((name, None)) => {
                let names: Vec<String> = catalog.buckets.iter().map(BucketEntry::name).collect();
                let names = if names.is_empty() {
                    "none".to_owned()
                } else {
                    names.join(", ")
                };
                return Err(BackupError::NotInBackup {
                    name: name.to_owned(),
                    time: manifest.time,
                    names,
                });
            }
            None => {}
        }
        return Ok((repository.backup(manifest).await?, catalog));
    }

    let what = bucket.map_or("of the whole cluster".to_owned(), |name| {
        format!("of the bucket `{name}`")
    });
    Err(BackupError::NoBackup { what, at: asked })
}

/// If `error` is about an object, adds the backups before and after `asked` that do not need it.
/// Those that need it are consecutive, except for the backups of other runs among them.
pub(super) async fn with_nearest_times(
    repository: &Repository,
    asked: PointInTime,
    error: BackupError,
) -> BackupError {
    let Some(lost) = error.object().and_then(Name::parse) else {
        return error;
    };
    let Ok(manifests) = repository.manifests().try_collect::<Vec<_>>().await else {
        return error;
    };

    let (mut later, earlier): (Vec<_>, Vec<_>) = manifests
        .into_iter()
        .partition(|manifest| manifest.point() > asked);
    later.reverse();

    // A binary search on each side, which is ordered by the distance from `asked`.
    let mut times = Vec::new();
    for mut side in [&earlier[..], &later[..]] {
        let mut nearest = None;
        while let Some(&middle) = side.get(side.len() / 2) {
            if repository
                .needed(middle)
                .await
                .is_ok_and(|names| !names.contains(&lost))
            {
                nearest = Some(middle.time.to_string());
                side = &side[..side.len() / 2];
            } else {
                side = &side[side.len() / 2 + 1..];
            }
        }
        times.extend(nearest);
    }

    if times.is_empty() {
        error
    } else {
        BackupError::Unrestorable {
            source: Box::new(error),
            times: times.join(" and "),
        }
    }
}
