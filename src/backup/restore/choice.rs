//! Selects the backup that a restore uses.

use super::RestoreOptions;
use super::damage::{MissingExtent, MissingPart, skip_if_damaged};
use super::salvage::{backup_without_manifest, catalog_of_names};
use crate::catalog::{BucketEntry, Catalog};
use crate::cluster::request::RestoreMode;
use crate::data_loss::DataLoss;
use crate::error::BackupError;
use crate::record::BackupTime;
use crate::repository::Repository;
use crate::repository::names::{Backup, Manifest, Name};
use crate::repository::order::PointInTime;
use futures_util::TryStreamExt;

const FROM_THE_FUTURE: &str = "The newest backup is dated in the future. If this cluster's clocks \
    are behind, set them. If they are right, run `troupe repair trust-clock` after the restore. \
    Until then, keys that are restored from another cluster accept no temporary credentials.";

/// The backup that a restore has selected, and the parts that it had to skip to read the backup.
pub(super) struct Choice {
    pub(super) backup: Backup,
    /// The backup's catalog, narrowed to the buckets that are restored.
    pub(super) catalog: Catalog,
    /// The time of the backup that the restore options select. It differs from the time of `backup`
    /// if the selected backup is unreadable and `backup` is an earlier substitute.
    pub(super) selected_time: BackupTime,
    /// Whether a newer backup was passed over because it contains only some of the buckets.
    pub(super) has_newer_buckets: bool,
    /// Set if the backup's catalog was skipped as damaged, so that access keys and bucket settings
    /// cannot be restored.
    pub(super) missing_settings: Option<MissingPart>,
    /// Set if a manifest or a whole backup was skipped as damaged. Describes the time range in
    /// which writes to any bucket may be missing.
    pub(super) missing_writes: Option<MissingPart>,
}

/// The unreadable backups that a restore with `--skip-damaged` has passed over.
#[derive(Default)]
struct SkippedBackups {
    /// The time of the newest skipped backup, and the error to report if no earlier backup can
    /// replace it.
    newest: Option<(BackupTime, BackupError)>,
    objects: Vec<Name>,
}

/// Converts the requested time `at` to a position in the order of backups. `None` selects the
/// position after all backups. `newest` is the time of the newest backup.
///
/// Also returns warnings if the newest backup is dated in the future, or if `at` is ambiguous
/// because a clock moved backwards. Fails if `at` is in the future.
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
        // Neither the cluster nor any backup has reached this time yet, so it was probably given in
        // the wrong time zone.
        if at.age_at(now.max(newest)).is_none() {
            return Err(BackupError::Future(at, now));
        }
        warnings.extend(matches.iter().skip(1).map(|other| {
            format!(
                "A clock was moved backwards, so the time that you gave may also mean the backup of {}. \
                 `troupe backup list` shows their order.",
                other.time
            )
        }));
    }
    Ok((PointInTime::among(&matches, at), warnings))
}

/// Returns the position just before `loss` if the restore should use a backup from there, because
/// the newer backups, up to the time `newest`, lack the lost items.
///
/// This applies only if the operator gave no time, and the restore only adds missing items to the
/// bucket itself. In the other modes, an older backup would roll back more than was asked for.
pub(super) async fn before_loss(
    repository: &Repository,
    options: &RestoreOptions,
    present: &Catalog,
    loss: Option<DataLoss>,
    newest: BackupTime,
) -> Result<Option<PointInTime>, BackupError> {
    let only_adds = options.mode.is_none_or(|mode| mode == RestoreMode::Missing);
    let may_go_back = only_adds && options.at.is_none() && options.into.is_none();
    let Some(loss) = loss.filter(|loss| may_go_back && loss.time < newest) else {
        return Ok(None);
    };

    let until = PointInTime::among(&repository.matches(loss.time).await?, loss.time);
    match choose(repository, options, until, present, loss.time).await {
        // The bucket is newer than the loss, or its earlier backups have been pruned.
        Err(BackupError::NoBackup { .. } | BackupError::NotInBackup { .. }) => Ok(None),
        // Any other error is reported when the backup is selected.
        _ => Ok(Some(until)),
    }
}

/// Returns the newest backup at or before `until` that contains the bucket named in `options`, or
/// all buckets if none is named. `present` is the cluster's current catalog, and `asked` is the
/// requested time, for error messages.
///
/// A damaged backup is an error, unless `options.skips_damaged` is set. In that case, an earlier
/// backup is used only if the items of the damaged backup cannot be located, and the result reports
/// the missing writes.
pub(super) async fn choose(
    repository: &Repository,
    options: &RestoreOptions,
    until: PointInTime,
    present: &Catalog,
    asked: BackupTime,
) -> Result<Choice, BackupError> {
    let bucket = options.bucket.as_deref();
    let may_skip = options.skips_damaged;
    let mut manifests = repository.written_manifests(until);
    let mut passed = None;
    let mut skipped = SkippedBackups::default();
    let mut has_newer_buckets = false;
    while let Some(manifest) = manifests.try_next().await? {
        // Consecutive backups with the same catalog would be passed over for the same reason.
        let catalog_id = (manifest.run, manifest.contents);
        if passed == Some(catalog_id) {
            continue;
        }
        passed = Some(catalog_id);

        let Some(contents) = skip_if_damaged(repository.contents(manifest).await, may_skip)? else {
            let name = Name::Contents(manifest.run, manifest.contents);
            skipped.add(manifest, name, BackupError::ContentsLost(name.to_string()));
            continue;
        };

        let catalog_name = Name::Catalog(manifest.run, manifest.contents);
        let catalog = skip_if_damaged(repository.get(catalog_name).await, may_skip)?;
        let is_catalog_lost = catalog.is_none();
        let mut catalog = match catalog {
            Some(catalog) => catalog,
            None => catalog_of_names(repository, manifest, &contents, present).await?,
        };
        // The catalog of a partial backup also lists buckets whose items are not in the backup.
        // Remove them.
        catalog
            .buckets
            .retain(|entry| contents.is_whole || contents.buckets.contains_key(&entry.id));

        let has_bucket = bucket.is_some_and(|name| narrow_to_bucket(&mut catalog, name, present));
        match bucket {
            _ if has_bucket => {}
            // The backup may contain the bucket under a name that was lost with the catalog.
            Some(name) if is_catalog_lost => {
                let error = BackupError::NamesLost {
                    object: catalog_name.to_string(),
                    name: name.to_owned(),
                    names: bucket_names(&catalog),
                };
                skipped.add(manifest, catalog_name, error);
                continue;
            }
            // This partial backup lacks a requested bucket, so try an earlier backup.
            _ if !contents.is_whole => {
                has_newer_buckets = true;
                continue;
            }
            Some(name) => {
                return Err(skipped.error_or(BackupError::NotInBackup {
                    name: name.to_owned(),
                    time: manifest.time,
                    names: bucket_names(&catalog),
                }));
            }
            None => {}
        }

        let (backup, from) = match skip_if_damaged(repository.backup(manifest).await, may_skip)? {
            Some(backup) => (backup, Some(manifest.complete_until)),
            None => {
                skipped.objects.push(Name::Manifest(manifest));
                backup_without_manifest(repository, manifest, contents).await?
            }
        };
        let to = skipped.newest.map_or(manifest.time, |(time, _)| time);
        return Ok(Choice {
            backup,
            catalog,
            selected_time: to,
            has_newer_buckets,
            missing_settings: is_catalog_lost
                .then(|| MissingPart::new(None, MissingExtent::Settings, &[catalog_name])),
            missing_writes: (!skipped.objects.is_empty()).then(|| {
                MissingPart::new(None, MissingExtent::Writes { from, to }, &skipped.objects)
            }),
        });
    }

    let what = bucket.map_or("of the whole cluster".to_owned(), |name| {
        format!("of the bucket `{name}`")
    });
    Err(skipped.error_or(BackupError::NoBackup { what, at: asked }))
}

impl SkippedBackups {
    fn add(&mut self, manifest: Manifest, object: Name, error: BackupError) {
        self.newest.get_or_insert((manifest.time, error));
        self.objects.push(object);
    }

    /// Returns the error of the newest skipped backup, or `other` if none was skipped.
    fn error_or(self, other: BackupError) -> BackupError {
        self.newest.map_or(other, |(_, error)| error)
    }
}

/// Narrows `catalog` to the bucket called `name`. Looks up the name in `catalog` first, and then in
/// `present`, the cluster's current catalog. Returns `false` and changes nothing if `catalog` has
/// no such bucket.
fn narrow_to_bucket(catalog: &mut Catalog, name: &str, present: &Catalog) -> bool {
    let found = catalog
        .named(name)
        .or_else(|| catalog.bucket(present.named(name)?.id));
    let Some(id) = found.map(|bucket| bucket.id) else {
        return false;
    };
    catalog.narrow_to(&[id]);

    // The name that the operator gave determines the target bucket. If it identifies the same
    // bucket in the cluster, use that bucket's current global aliases, even if it has none, because
    // the aliases in the backup may now belong to another bucket.
    if let Some(same) = present
        .named(name)
        .filter(|same| same.id == id && !same.may_be_unfinished())
    {
        catalog.buckets[0].aliases.clone_from(&same.aliases);
    }
    catalog.buckets[0]
        .aliases
        .sort_by_key(|alias| alias != name);
    true
}

fn bucket_names(catalog: &Catalog) -> String {
    let names: Vec<String> = catalog.buckets.iter().map(BucketEntry::name).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

/// If `error` reports an unusable object, adds the times of the nearest backups before and after
/// `asked` that do not need the object. Returns other errors unchanged.
///
/// Uses a binary search, because the backups that need an object are consecutive, apart from
/// interleaved backups of other runs.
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

    // Run a binary search on each side. Both sides are sorted by distance from `asked`.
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
