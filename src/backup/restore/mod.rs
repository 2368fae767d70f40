//! Restores a backup into a running cluster in two passes. The first pass reads and checks
//! everything that the second pass needs, and changes nothing.
//!
//! ```text
//! chunks of the baseline (sorted) ─────────────────────┐
//! changes, and for `exact` the cluster's keys ─▶ sort ─┴─▶ merge ─▶ count ─▶ (confirmation) ─▶ write
//! ```
//!
//! With [`RestoreOptions::skips_damaged`], the first pass also decides which objects are skipped.
//! The module `damage` describes the rules. The module `live` has the rules for buckets that
//! clients are using, `access` restores keys and permissions, and `items` runs the two passes.

mod access;
mod choice;
mod damage;
mod items;
mod key_rings;
mod live;
mod provenance;
mod salvage;
mod sorter;
mod source;
mod target;
mod values;

pub use damage::{KeyBound, KeyGap, MissingExtent, MissingPart};
pub use source::PartitionFilter;
pub use values::{ListedItem, ValueChange};

use super::catalog::{BucketEntry, Catalog, KeyEntry};
use super::cluster::Cluster;
use super::cluster::request::{Description, Request, RestoreCounts, RestoreMode};
use super::data_loss::DataLoss;
use super::error::BackupError;
use super::meter::Meter;
use super::record::BackupTime;
use super::repository::Repository;
use super::repository::names::{Backup, Name};
use super::repository::order::PointInTime;
use choice::{Choice, before_loss, choose, locate, with_nearest_times};
use damage::{skip_if_damaged, time_range};
use futures_util::TryStreamExt;
use futures_util::future::LocalBoxFuture;
use items::Pass;
use live::Usage;
use serde::Serialize;
use sorter::Sorter;
use source::{BucketObjects, SkippedChunks};
use std::future::ready;
use std::time::Duration;
use target::{Target, TargetState};
use troupe_base::ids::BucketId;
use troupe_causality::MarkerKeys;
use troupe_control::Alias;
use troupe_data_plane::{BackupHistory, ClusterHistory};

const NEWER_BUCKETS: &str =
    "Some buckets have newer backups. Restore each afterwards with `--bucket NAME --mode exact`.";

const NO_MARKER_KEYS: &str = "Release 0.1.0 made this backup without secrets or with --bucket, so local copies will not \
     recognise the restored buckets, and will stop syncing until their applications accept them. \
     For a planned move, finalise the upgrade and make a new backup.";

/// Selects the backup and the data to restore, and how existing data is treated.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The bucket to restore, given by its id, its name in the backup, or otherwise its current
    /// name. `None` restores all buckets and access keys into an empty cluster.
    pub bucket: Option<String>,
    pub partitions: PartitionFilter,
    /// If set, the items are restored into a new bucket with this name. No access key gets
    /// permissions on the new bucket.
    pub into: Option<Alias>,
    /// Restore the newest backup that was made at or before this time. `None` selects the newest
    /// backup, or the last backup before a recent loss of data if only missing items are restored.
    pub at: Option<RestoreTime>,
    /// How to treat the items that already exist in the cluster. `None` means
    /// [`RestoreMode::Missing`], but is rejected for a whole bucket that clients have been using.
    pub mode: Option<RestoreMode>,
    /// Whether to restore expiring items and jobs into a bucket that clients have been using,
    /// although they may have been closed or finished since the backup.
    pub restores_expiring_and_jobs: bool,
    /// Whether to restore access keys and permissions as they are in the backup, even if they were
    /// revoked later.
    pub restores_revoked_access: bool,
    /// Whether to skip damaged and missing objects instead of failing. [`RestoreReport::missing`]
    /// lists what they contained.
    pub skips_damaged: bool,
}

/// The time to restore to, either absolute or relative to the current cluster time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreTime {
    At(BackupTime),
    /// The time that lies this long before the current cluster time.
    Ago(Duration),
}

/// Describes what a restore plans to do, or what it has done.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreReport {
    /// The backup contains every write that was acknowledged before this time.
    pub complete_until: BackupTime,
    /// The backup contains no write that began after this time.
    pub time: BackupTime,
    /// The time that `--at` requested, or the current cluster time if none was given.
    pub requested_time: BackupTime,
    /// The time to pass to `--at` in order to repeat this restore.
    ///
    /// It differs from `time` if an earlier backup is used in place of an unreadable backup. A
    /// restore at `time` would not know that later writes are missing, and would overwrite them.
    #[serde(skip)]
    pub selected_time: BackupTime,
    /// Whether the restore has passed over newer backups because they were made after the cluster
    /// had lost data.
    #[serde(skip)]
    pub is_before_loss: bool,
    pub buckets: Vec<RestoredBucket>,
    /// The ids of the access keys that the restore creates.
    pub keys: Vec<String>,
    /// The permissions that the restore grants, formatted like `GK31… on mail: read, write`.
    pub grants: Vec<String>,
    /// Warnings about effects of the restore that the operator may not expect.
    pub warnings: Vec<String>,
    /// The parts of the backup that are skipped because of damage. Empty if the restore is
    /// complete.
    pub missing: Vec<MissingPart>,
}

/// What a restore plans to do, or has done, to one bucket.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredBucket {
    /// The name of the restored bucket in the cluster.
    pub name: String,
    pub new: bool,
    #[serde(flatten)]
    pub items: RestoreCounts,
    /// The number of added items that may be outdated, because a write in a skipped part of the
    /// backup may have changed or deleted them.
    pub possibly_stale: u64,
    /// The number of expiring items and jobs that are not restored, because clients may have closed
    /// or finished them since the backup.
    pub left_out: u64,
    /// The first [`crate::limits::LISTED_ITEMS_MAX`] items that the restore plans to write.
    pub listed: Vec<ListedItem>,
}

/// A restore that has been planned and checked, but has not changed the cluster yet.
pub struct Restore<'a> {
    cluster: Cluster<'a>,
    repository: &'a Repository,
    options: &'a RestoreOptions,
    meter: &'a Meter,
    /// Whether the backup was made from the cluster that it is being restored into.
    is_same_cluster: bool,
    present: Catalog,
    /// The cluster time at which the plan was made.
    now: BackupTime,
    parts: Vec<Part>,
    keys: Vec<KeyEntry>,
    /// The backed-up access keys whose restrictions are applied to the cluster, including keys that
    /// an operator or an interrupted restore has already created. Empty unless the backup comes
    /// from a different cluster.
    restricted_keys: Vec<KeyEntry>,
    /// The time of the repository's newest backup. If the cluster time is earlier than this, the
    /// cluster's clocks may be behind.
    newest_backup: BackupTime,
    /// The latest issue time of temporary credentials according to the backups, if it was ahead of
    /// the cluster time. See [`Catalog::issued_ahead_ms`].
    issued_ahead_ms: Option<u64>,
    /// The keys that are needed to read the backed-up cluster's history stamps, if the backup
    /// contains them. See [`BackupHistory`].
    marker_keys: Option<MarkerKeys>,
    history: ClusterHistory,
    /// The recent loss of data from which the selected bucket has not been restored yet.
    loss: Option<DataLoss>,
    sorter: Sorter,
    report: RestoreReport,
}

/// The plan for restoring one bucket.
struct Part {
    target: Target,
    mode: RestoreMode,
    usage: Usage,
    objects: BucketObjects,
}

impl<'a> Restore<'a> {
    /// Plans a restore: selects the backup, reads every object that the restore needs, and counts
    /// the items that would change. Does not modify the cluster.
    ///
    /// # Errors
    /// Returns a [`BackupError`] if no suitable backup can be read, or if it cannot be restored
    /// into this cluster with `options`.
    pub fn plan(
        cluster: Cluster<'a>,
        repository: &'a Repository,
        options: &'a RestoreOptions,
        meter: &'a Meter,
    ) -> LocalBoxFuture<'a, Result<Restore<'a>, BackupError>> {
        Box::pin(async move {
            let Description {
                cluster: id,
                catalog: present,
                ..
            } = cluster.describe(false).await?;

            let now = BackupTime(cluster.ask(Request::Now).await?);
            let at = options.at.map(|at| match at {
                RestoreTime::At(time) => time,
                RestoreTime::Ago(span) => now.minus(span),
            });
            let requested_time = at.unwrap_or(now);
            let newest = repository.newest(PointInTime::END).await?;
            let newest_backup = newest.map_or(now, |newest| newest.time);
            let (until, warnings) = locate(repository, at, now, newest_backup).await?;

            let bucket = options.bucket.as_ref().and_then(|name| present.named(name));
            let loss = match bucket {
                Some(bucket) => DataLoss::pending(cluster, bucket.id, now).await?,
                None => None,
            };
            let before_loss =
                before_loss(repository, options, &present, loss, newest_backup).await?;
            let until = before_loss.unwrap_or(until);

            let planned = async {
                let Choice {
                    backup,
                    catalog,
                    selected_time,
                    has_newer_buckets,
                    missing_settings,
                    missing_writes,
                } = choose(repository, options, until, &present, requested_time).await?;
                let lacks_last_writes = missing_writes.is_some();
                let report = RestoreReport {
                    complete_until: backup.manifest.complete_until,
                    time: backup.manifest.time,
                    requested_time,
                    selected_time,
                    is_before_loss: before_loss.is_some(),
                    buckets: Vec::new(),
                    keys: Vec::new(),
                    grants: Vec::new(),
                    warnings,
                    missing: missing_settings.into_iter().chain(missing_writes).collect(),
                };
                let mut restore = Restore {
                    cluster,
                    repository,
                    options,
                    meter,
                    is_same_cluster: repository.cluster.get() == Some(id),
                    present,
                    now,
                    parts: Vec::new(),
                    keys: Vec::new(),
                    restricted_keys: Vec::new(),
                    newest_backup,
                    issued_ahead_ms: catalog.issued_ahead_ms,
                    marker_keys: catalog.marker_keys.clone(),
                    history: ClusterHistory {
                        current: backup.body.current_history.clone(),
                        past: catalog.past_history.clone(),
                    },
                    loss,
                    sorter: Sorter::default(),
                    report,
                };

                restore.check_provenance(&backup).await?;
                restore.prepare(&backup, catalog, lacks_last_writes).await?;

                if options.bucket.is_none() && has_newer_buckets {
                    restore.report.warnings.push(NEWER_BUCKETS.to_owned());
                }
                restore.warn_of_source();
                Ok(restore)
            };

            match planned.await {
                Err(error) if options.skips_damaged => {
                    Err(with_nearest_times(repository, until, error).await)
                }
                Err(error) => {
                    Err(with_nearest_times(repository, until, error.with_advice_to_skip()).await)
                }
                planned => planned,
            }
        })
    }

    /// Returns what [`Restore::apply`] would do if the cluster did not change in the meantime.
    pub fn report(&self) -> &RestoreReport {
        &self.report
    }

    /// Executes the planned restore, and returns a report of what was done. Compares each item with
    /// the cluster again before writing it. Skips exactly the objects that the plan has skipped,
    /// and fails on any other damaged object.
    ///
    /// # Errors
    /// Returns a [`BackupError`] on failure. The restore may then be partly applied, and it is safe
    /// to plan and apply the same restore again. Changes nothing if [`Restore::check_mode`] fails.
    pub fn apply(mut self) -> LocalBoxFuture<'a, Result<RestoreReport, BackupError>> {
        Box::pin(async move {
            self.check_mode()?;
            self.meter.begin(
                "Restoring items",
                self.meter.read().map_or(0, |compared| compared.done),
            );

            self.restore_keys().await?;

            for (at, part) in self.parts.iter().enumerate() {
                let id = part.target.open(self.cluster, &self.present).await?;
                let pass = self.write(part, id, part.mode, false).await;
                let pass = pass.map_err(BackupError::with_advice_to_skip)?;
                self.report.buckets[at].items = pass.counts;
                self.report.buckets[at].possibly_stale = pass.possibly_stale;
                self.report.buckets[at].left_out = pass.left_out;
                self.adopt_history(part, id, &pass).await?;
                self.settle_loss(part, id).await?;

                // A bucket that is in use keeps its current permissions, so that restoring its
                // items does not bring back a revoked permission.
                if part.target.is_new() || self.options.bucket.is_none() {
                    let original = part.target.settings.clone();
                    let settings = BucketEntry {
                        id,
                        is_imported: original.is_imported && id == original.id,
                        ..original
                    };
                    let taken: Vec<String> = self.cluster.ask(Request::Configure(settings)).await?;
                    for alias in taken {
                        self.report.warnings.push(format!(
                            "The bucket {id} did not get the name `{alias}`, which another bucket has."
                        ));
                    }
                }
            }
            self.check_no_writes_meanwhile()?;
            Ok(self.report)
        })
    }

    /// Records that the bucket `id` has been restored from the recent loss of data, if the restore
    /// has covered the whole bucket with a complete backup from before the loss.
    async fn settle_loss(&self, part: &Part, id: BucketId) -> Result<(), BackupError> {
        let is_whole =
            self.options.partitions == PartitionFilter::All && part.objects.is_complete();
        match self.loss {
            Some(loss) if is_whole && loss.bucket == id && self.report.time <= loss.time => {
                loss.settle(self.cluster).await
            }
            _ => Ok(()),
        }
    }

    /// Makes the restored bucket `id` adopt the backup's commit history, so that it recognizes the
    /// history stamps of clients' local copies. Does nothing if the backup lacks the marker keys,
    /// if only some partitions are restored, or if the bucket is restored in place.
    ///
    /// Unless the bucket now contains all items of the backup, it adopts an empty history, so that
    /// devices recognize it but are told `lost`. Otherwise they would delete the missing items from
    /// their local copies, which may be the last copies.
    async fn adopt_history(
        &self,
        part: &Part,
        id: BucketId,
        pass: &Pass,
    ) -> Result<(), BackupError> {
        let has_all_partitions = self.options.partitions == PartitionFilter::All;
        let Some(marker_keys) = self.marker_keys.clone().filter(|_| has_all_partitions) else {
            return Ok(());
        };

        // A restore in place consists of ordinary writes, so the bucket keeps its current history.
        let source = part.target.settings.id;
        if self.is_same_cluster && id == source {
            return Ok(());
        }

        let has_all_items = pass.counts.kept == 0 && pass.left_out == 0 && !pass.has_kept_rings;
        let is_whole = has_all_items && part.objects.is_complete();
        let backup = BackupHistory {
            bucket: source,
            marker_keys,
            history: if is_whole {
                self.history.clone()
            } else {
                ClusterHistory::default()
            },
        };
        self.cluster.ask(Request::SetOrigin(id, backup)).await
    }

    /// Completes the plan: determines the target buckets, access keys and grants, sorts the
    /// changes, and counts the affected items in a dry run.
    ///
    /// `lacks_last_writes` means that the last writes of the backup were skipped as unreadable, so
    /// all of its items are treated as possibly stale.
    async fn prepare(
        &mut self,
        backup: &Backup,
        catalog: Catalog,
        lacks_last_writes: bool,
    ) -> Result<(), BackupError> {
        let Restore {
            repository,
            options,
            meter,
            ..
        } = *self;

        let mut records = 0_u64;
        for source in &catalog.buckets {
            let damaged = || BackupError::Damaged(Name::Manifest(backup.manifest).to_string());
            let scan = backup
                .contents
                .buckets
                .get(&source.id)
                .ok_or_else(damaged)?;
            let target = Target::find(
                &self.present,
                source,
                options.bucket.as_deref(),
                options.into.as_ref().map(Alias::as_str),
            )?;
            self.check_no_other_partitions(&target).await?;

            // An interrupted restore may have written items from a different backup, so a leftover
            // bucket that no key can access is restored in `Exact` mode.
            let is_private = matches!(
                target.state,
                TargetState::Unfinished {
                    is_private: true,
                    ..
                }
            );
            let chunks = options.partitions.chunks(repository, scan.baseline).await;
            let mut objects = match skip_if_damaged(chunks, options.skips_damaged)? {
                Some((chunks, all)) => {
                    let items = scan.items / all.max(1) as u64 * chunks.len() as u64;
                    records = records.saturating_add(items);
                    BucketObjects {
                        chunks,
                        ..BucketObjects::default()
                    }
                }
                None => BucketObjects::without_baseline(scan.baseline),
            };
            objects.last_unknown_changes = lacks_last_writes.then_some(usize::MAX);
            let usage = self.usage_of(target.state).await?;
            self.parts.push(Part {
                target,
                usage,
                mode: if is_private {
                    RestoreMode::Exact
                } else {
                    options.mode.unwrap_or(RestoreMode::Missing)
                },
                objects,
            });
        }
        if options.bucket.is_none() {
            self.check_empty().await?;
        }

        self.plan_access(catalog, backup.manifest).await?;
        self.warn_of_side_effects();

        self.sort_present_keys().await?;
        self.sort_changes(backup).await?;
        self.resolve_usage(records).await?;

        // A dry run reads every object that the restore needs, and counts the changes.
        meter.begin("Comparing items", records);
        for at in 0..self.parts.len() {
            let part = &self.parts[at];
            // If the bucket does not exist yet, compare with the id zero, which no bucket has.
            let id = part.target.id().unwrap_or(BucketId([0; 32]));
            let pass = self.write(part, id, part.mode, true).await?;
            if pass.has_kept_rings {
                self.report.warnings.push(key_rings::RINGS_KEPT.to_owned());
            }
            let existing = part
                .target
                .id()
                .and_then(|id| self.present.bucket(id))
                .filter(|_| !part.target.is_new());
            let bucket = RestoredBucket {
                name: existing.unwrap_or(&part.target.settings).name(),
                new: part.target.is_new(),
                items: pass.counts,
                possibly_stale: pass.possibly_stale,
                left_out: pass.left_out,
                listed: pass.listed,
            };
            self.record_skipped(at, &bucket.name, pass.skipped, backup)
                .await?;
            self.report.buckets.push(bucket);
        }
        Ok(())
    }

    /// Records the `chunks` that the first pass has skipped for the bucket `self.parts[at]`, so
    /// that the second pass skips them too. Adds the bucket's skipped chunks and change objects to
    /// the report, under the bucket name `name`.
    async fn record_skipped(
        &mut self,
        at: usize,
        name: &str,
        chunks: Vec<SkippedChunks>,
        backup: &Backup,
    ) -> Result<(), BackupError> {
        let Part {
            target, objects, ..
        } = &mut self.parts[at];
        for SkippedChunks { ids, gap } in chunks {
            objects.skipped_chunks.extend(&ids);
            if self.options.partitions.overlaps(&gap) {
                let names: Vec<Name> = ids.into_iter().map(Name::Items).collect();
                let missing = MissingPart::new(Some(name), MissingExtent::Items(gap), &names);
                self.report.missing.push(missing);
            }
        }

        let changes = &objects.skipped_changes;
        if !changes.is_empty()
            && let Some(bucket) = backup.bucket(target.settings.id)
        {
            let extent = time_range(self.repository, backup, bucket, changes).await?;
            let missing = MissingPart::new(Some(name), extent, changes);
            self.report.missing.push(missing);
        }

        // Items from the interrupted restore are kept, because they may be the last copies of items
        // whose objects have been damaged since.
        if matches!(target.state, TargetState::Unfinished { .. }) && !objects.is_complete() {
            self.report.warnings.push(format!(
                "Where the backup is unreadable, `{name}` keeps the items that an interrupted restore has written, \
                 even if that restore was of another backup."
            ));
        }
        Ok(())
    }

    fn warn_of_source(&mut self) {
        if let Some(loss) = self.loss.filter(|loss| loss.time < self.report.time) {
            self.report.warnings.push(format!(
                "This backup lacks the items that the cluster lost before {0}. To restore them, use `--at {0}`.",
                loss.time
            ));
        }
        let is_settings = |missing: &MissingPart| matches!(missing.extent, MissingExtent::Settings);
        let has_catalog = !self.report.missing.iter().any(is_settings);
        if !self.is_same_cluster && has_catalog && self.marker_keys.is_none() {
            self.report.warnings.push(NO_MARKER_KEYS.to_owned());
        }
        if !self.is_same_cluster && self.options.bucket.is_some() {
            self.report
                .warnings
                .push("The backup is of another cluster than this one.".to_owned());
        }
    }

    /// Checks that the cluster is empty enough for a restore of all buckets, and fails with
    /// `BackupError::NotEmpty` otherwise.
    ///
    /// The cluster must not be the cluster that was backed up. Only the restore's target buckets
    /// may contain items, because an interrupted restore can have left them.
    async fn check_empty(&self) -> Result<(), BackupError> {
        if self.is_same_cluster {
            return Err(BackupError::NotEmpty(
                "this is the cluster that was backed up".to_owned(),
            ));
        }

        for bucket in &self.present.buckets {
            let targets = self.parts.iter().map(|part| part.target.id());
            match targets.filter(|id| *id == Some(bucket.id)).count() {
                0 => {}
                1 => continue,
                // Two backed-up buckets would be merged, and the access keys of each could read the
                // items of the other.
                _ => {
                    return Err(BackupError::NotEmpty(format!(
                        "its bucket `{}` has the id of one bucket of the backup, or its name, and the name of another",
                        bucket.name()
                    )));
                }
            }

            let first_partition = self.cluster.partitions(bucket.id, "").try_next().await?;
            if first_partition.is_some() {
                return Err(BackupError::NotEmpty(format!(
                    "this one has items in `{}`",
                    bucket.name()
                )));
            }
        }
        Ok(())
    }

    /// For a restore of selected partitions with `--into`, fails if an interrupted restore has left
    /// other partitions in the `target` bucket.
    ///
    /// Such a partial copy is often given to the user who owns these partitions, so it must contain
    /// no other data. Deleting the other partitions would not suffice, because their keys would
    /// remain visible as tombstones.
    async fn check_no_other_partitions(&self, target: &Target) -> Result<(), BackupError> {
        let filter = &self.options.partitions;
        let is_partial_copy = self.options.into.is_some() && *filter != PartitionFilter::All;
        let Some(id) = target.id().filter(|_| is_partial_copy) else {
            return Ok(());
        };

        let partitions = self.cluster.partitions(id, "");
        let is_whole = !matches!(filter, PartitionFilter::Items(..));
        let has_others =
            partitions.try_any(|listed| ready(!is_whole || !filter.admits(&listed.key)));
        if has_others.await? {
            return Err(BackupError::Refused(format!(
                "an interrupted restore into `{}` has left other partitions than the chosen ones in the \
                 bucket {id}: give --into another name",
                target.settings.name()
            )));
        }
        Ok(())
    }

    fn warn_of_side_effects(&mut self) {
        let RestoreOptions {
            partitions, into, ..
        } = self.options;
        for Part { target, .. } in &self.parts {
            let name = target.settings.name();
            if let Some(original) = self.present.bucket(target.settings.id)
                && matches!(target.state, TargetState::Existing(id) if id != original.id)
            {
                self.report.warnings.push(format!(
                    "`{name}` is now another bucket than in the backup. For the original, use `--bucket {}`.",
                    original.name()
                ));
            }
            if target.is_new() && into.is_none() && *partitions != PartitionFilter::All {
                let rest = match target.id() {
                    Some(_) => ", and what an interrupted restore has left of others",
                    None => "",
                };
                self.report.warnings.push(format!(
                    "The bucket `{name}` returns with only the chosen partitions{rest}."
                ));
            }
        }
    }
}
