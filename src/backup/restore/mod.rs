//! Restores a backup into a running cluster in two passes. The first pass reads and checks
//! everything that the second pass needs, and changes nothing.
//!
//! ```text
//! chunks of the baseline (sorted) ─────────────────────┐
//! changes, and for `exact` the cluster's keys ─▶ sort ─┴─▶ merge ─▶ count ─▶ (confirmation) ─▶ write
//! ```
//!
//! With [`RestoreOptions::skips_damaged`], the first pass also decides which objects are skipped.
//! The module `damage` describes the rules.

mod choice;
mod damage;
mod salvage;
mod sorter;
mod source;
mod target;

pub use damage::{KeyBound, KeyGap, MissingExtent, MissingPart};
pub use source::PartitionFilter;

use super::catalog::{BucketEntry, Catalog, GrantEntry, KeyEntry};
use super::clone_detection;
use super::cluster::Cluster;
use super::cluster::request::{
    ChangedItem, Description, Keys, Request, RestoreCounts, RestoreMode,
};
use super::error::BackupError;
use super::limits::{DOWNLOADS_MAX, LISTED_ITEMS_MAX, MESSAGE_BYTES, REQUESTS_MAX};
use super::meter::Meter;
use super::record::{BackupTime, Record};
use super::repository::names::{Backup, Manifest, Name};
use super::repository::order::PointInTime;
use super::repository::{Repository, intact};
use choice::{Choice, choose, locate, with_nearest_times};
use damage::{skip_if_damaged, time_range};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use sorter::{Entry, Sorter};
use source::{BucketObjects, ItemState, Records, SkippedChunks};
use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;
use target::{Target, TargetState};
use troupe_base::ids::BucketId;
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::MarkerKeys;
use troupe_control::{Alias, Permissions};
use troupe_data_plane::{BackupHistory, ClusterHistory};

const NEWER_BUCKETS: &str =
    "Some buckets have newer backups. Restore each afterwards with `--bucket NAME --mode exact`.";

const NO_MARKER_KEYS: &str = "Release 0.1.0 made this backup without secrets or with --bucket, so local copies will not \
     recognise the restored buckets, and will stop syncing until their applications accept them. \
     For a planned move, finalise the upgrade and make a new backup.";

const SIGNED_OUT: &str = "Temporary credentials from before the restore are refused, in all buckets \
    of the keys that it restores.";

const NO_REVOKED_ACCESS: &str = "--restore-revoked-access has no effect: only a deleted bucket or a whole \
    cluster gets permissions from a backup. `troupe bucket allow` gives them.";

const FORKED: &str = "Two copies of the cluster have used this repository, and this backup may be of either. Check that \
                      it is the right one, with --dry-run or --into.";

const FOREIGN: &str = "This cluster does not remember the backup: either a clone of the cluster made it, or the \
     cluster was rolled back to an earlier state.";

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
    /// backup.
    pub at: Option<RestoreTime>,
    /// How to treat the items that already exist in the cluster.
    pub mode: RestoreMode,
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
    /// The first [`LISTED_ITEMS_MAX`] items that the restore plans to write.
    pub listed: Vec<ChangedItem>,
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
    sorter: Sorter,
    report: RestoreReport,
}

/// The plan for restoring one bucket.
struct Part {
    target: Target,
    mode: RestoreMode,
    objects: BucketObjects,
}

/// The result of one pass (planning or writing) over the items of a bucket.
#[derive(Default)]
struct Pass {
    counts: RestoreCounts,
    /// The number of added items that a skipped write may have changed or deleted. See
    /// [`RestoredBucket::possibly_stale`].
    possibly_stale: u64,
    listed: Vec<ChangedItem>,
    skipped: Vec<SkippedChunks>,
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
                    sorter: Sorter::default(),
                    report,
                };

                restore.prepare(&backup, catalog, lacks_last_writes).await?;

                if options.bucket.is_none() && has_newer_buckets {
                    restore.report.warnings.push(NEWER_BUCKETS.to_owned());
                }
                restore.warn_of_source(&backup).await?;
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
    /// to plan and apply the same restore again.
    pub fn apply(mut self) -> LocalBoxFuture<'a, Result<RestoreReport, BackupError>> {
        Box::pin(async move {
            self.meter.begin(
                "Restoring items",
                self.meter.read().map_or(0, |compared| compared.done),
            );

            for key in &self.keys {
                let is_created: bool = self.cluster.ask(Request::CreateKey(key.clone())).await?;
                if !is_created {
                    self.report.keys.retain(|id| *id != key.id);
                    self.report
                        .grants
                        .retain(|grant| grant.split(' ').next() != Some(&key.id));
                    self.report.warnings.push(stays_deleted(key));
                }
            }

            // Restrict the keys before granting any permission, so that revoked credentials never
            // work.
            for key in &self.restricted_keys {
                self.cluster
                    .ask::<bool>(Request::RestrictKey {
                        key: key.clone(),
                        newest_backup_ms: self.newest_backup.0,
                        issued_ahead_ms: self.issued_ahead_ms,
                    })
                    .await?;
            }

            for (at, part) in self.parts.iter().enumerate() {
                let id = part.target.open(self.cluster, &self.present).await?;
                let pass = self.write(part, id, false).await;
                let pass = pass.map_err(BackupError::with_advice_to_skip)?;
                self.report.buckets[at].items = pass.counts;
                self.report.buckets[at].possibly_stale = pass.possibly_stale;
                self.adopt_history(part, id, pass.counts).await?;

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
            Ok(self.report)
        })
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
        counts: RestoreCounts,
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

        let is_whole = counts.kept == 0 && part.objects.is_complete();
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
        mut catalog: Catalog,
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
            self.parts.push(Part {
                target,
                mode: if is_private {
                    RestoreMode::Exact
                } else {
                    options.mode
                },
                objects,
            });
        }
        if options.bucket.is_none() {
            self.check_empty().await?;
        }

        // Keys and permissions are restored only with a whole cluster, or with a bucket that was
        // deleted.
        let is_recreated =
            options.into.is_none() && self.parts.iter().any(|part| part.target.is_new());
        if options.bucket.is_none() || is_recreated {
            if options.restores_revoked_access {
                self.warn_of_kept_expirations(&catalog.keys);
            } else {
                self.keep_revoked(&mut catalog, backup.manifest).await?;
            }
            self.learn_issued_ahead().await?;
            let deleted = self.cluster.ask(Request::DeletedKeys).await?;
            self.plan_keys(catalog.keys, &deleted);
            self.plan_grants();
        } else if options.restores_revoked_access {
            self.report.warnings.push(NO_REVOKED_ACCESS.to_owned());
        }
        self.warn_of_side_effects();

        self.sort_present_keys().await?;
        self.sort_changes(backup).await?;

        // A dry run reads every object that the restore needs, and counts the changes.
        meter.begin("Comparing items", records);
        for at in 0..self.parts.len() {
            let part = &self.parts[at];
            // If the bucket does not exist yet, compare with the id zero, which no bucket has.
            let pass = self
                .write(part, part.target.id().unwrap_or(BucketId([0; 32])), true)
                .await?;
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

    /// Raises `issued_ahead_ms` to the value in the newest backup's catalog, if that catalog is
    /// readable.
    ///
    /// Temporary credentials that were issued after the selected backup must be revoked too, even
    /// with `--restore-revoked-access`.
    async fn learn_issued_ahead(&mut self) -> Result<(), BackupError> {
        let Some(newest) = self.repository.newest(PointInTime::END).await? else {
            return Ok(());
        };
        let name = Name::Catalog(newest.run, newest.contents);
        let catalog = match self.repository.get_if_intact::<Catalog>(name).await {
            Err(BackupError::NoIdentity) => None,
            read => read?,
        };
        let ahead_ms = catalog.and_then(|catalog| catalog.issued_ahead_ms);
        self.issued_ahead_ms = self.issued_ahead_ms.max(ahead_ms);
        Ok(())
    }

    /// Removes from the planned access keys and grants all access that was revoked after the backup
    /// `chosen`, and adds warnings about it to the report. A restore rolls back items, but not
    /// revocations.
    ///
    /// Access counts as revoked if:
    ///
    /// * the newest backups that follow `chosen` lack it, regardless of their times,
    /// * the bucket lacked it when the bucket was deleted in this cluster, or
    /// * this cluster has explicitly denied it on the existing bucket.
    async fn keep_revoked(
        &mut self,
        catalog: &mut Catalog,
        chosen: Manifest,
    ) -> Result<(), BackupError> {
        let keys = catalog.keys.clone();
        let newest = self.restrict_to_later_backups(catalog, chosen).await?;

        let mut revoked: BTreeSet<&str> = keys
            .iter()
            .filter(|key| !catalog.keys.contains(key))
            .map(|key| key.id.as_str())
            .collect();
        for (Part { target, .. }, source) in self.parts.iter_mut().zip(&catalog.buckets) {
            let former: Option<Vec<GrantEntry>> = self
                .cluster
                .ask(Request::FormerGrants(source.clone()))
                .await?;
            if let Some(former) = former {
                target.settings.restrict_grants(&former);
            }

            let denied: Vec<(String, Permissions)> = self
                .cluster
                .ask(Request::Denied(source.clone(), target.id()))
                .await?;
            for (key, permissions) in denied {
                target.settings.take_away(&key, permissions);
            }

            let grants = &mut target.settings.grants;
            grants.retain(|grant| catalog.keys.iter().any(|key| key.id == grant.key));
            revoked.extend(
                source
                    .grants
                    .iter()
                    .filter(|grant| !grants.contains(grant))
                    .map(|grant| grant.key.as_str()),
            );
        }

        self.report.warnings.extend(revoked.into_iter().map(|key| {
            format!("The key {key} has lost access since the backup, and does not regain it without --restore-revoked-access.")
        }));

        // A restore into the cluster that was backed up changes no access key, so limits are
        // lowered only in a different cluster.
        if let Some(newest) = newest.filter(|_| !self.is_same_cluster) {
            let throttled = catalog.throttle_keys(&newest);
            self.report.warnings.extend(throttled.into_iter().map(|key| {
                format!("The key {key} got lower limits after the backup, and returns with those. `troupe key set` changes them.")
            }));
        }
        Ok(())
    }

    /// Restricts the access keys in `catalog`, and the planned grants, to the access that later
    /// backups still contain. Returns the newest readable catalog after `chosen`, if there is one.
    ///
    /// Reads the backups after `chosen`, newest first, until it has found the latest state of the
    /// keys and of each restored bucket's grants.
    async fn restrict_to_later_backups(
        &mut self,
        catalog: &mut Catalog,
        chosen: Manifest,
    ) -> Result<Option<Catalog>, BackupError> {
        let repository = self.repository;
        let mut newest = None;
        let mut pending: Vec<&mut BucketEntry> = self
            .parts
            .iter_mut()
            .map(|part| &mut part.target.settings)
            .collect();
        let mut seen = BTreeSet::from([(chosen.run, chosen.contents)]);
        let mut unread = None;

        let mut manifests = repository.written_manifests(PointInTime::END);
        while !(newest.is_some() && pending.is_empty())
            && let Some(manifest) = manifests
                .try_next()
                .await?
                .filter(|manifest| *manifest > chosen)
        {
            if seen.contains(&(manifest.run, manifest.contents)) {
                continue;
            }

            // Authenticate the manifest too, because a forged manifest could present an old catalog
            // as the newest.
            let read = async {
                repository.content(Name::Manifest(manifest)).await?;
                repository
                    .get::<Catalog>(Name::Catalog(manifest.run, manifest.contents))
                    .await
            };
            let later = match read.await {
                Err(BackupError::NoIdentity) => return Err(BackupError::RevocationsEncrypted),
                read => intact(read)?,
            };
            let Some(later) = later else {
                unread.get_or_insert(manifest.time);
                continue;
            };
            seen.insert((manifest.run, manifest.contents));

            pending.retain_mut(|bucket| {
                let same = later
                    .bucket(bucket.id)
                    .or_else(|| later.named(&bucket.name()));
                if let Some(same) = same {
                    bucket.restrict_grants(&same.grants);
                }
                same.is_none()
            });
            if newest.is_none() {
                catalog.restrict_keys(&later);
                newest = Some(later);
            }
        }

        self.report.warnings.extend(unread.map(|time| {
            format!("The backup of {time} cannot be read: what it revokes may return.")
        }));
        Ok(newest)
    }

    /// Adds a warning for each of `keys` that exists in the cluster with an earlier expiration time
    /// than in the backup. The earlier time remains, because a restore never lifts a restriction of
    /// an existing key.
    fn warn_of_kept_expirations(&mut self, keys: &[KeyEntry]) {
        for key in keys {
            let present = self.present.keys.iter().find(|it| it.id == key.id);
            if let Some(expires_ms) = present.and_then(|it| it.expiry_before(key.expires_ms)) {
                self.report.warnings.push(format!(
                    "The key {} keeps its expiration: {}. `troupe key set` changes it.",
                    key.id,
                    BackupTime(expires_ms)
                ));
            }
        }
    }

    fn plan_grants(&mut self) {
        for Part { target, .. } in &self.parts {
            let held = target
                .id()
                .and_then(|id| self.present.bucket(id))
                .map_or(&[][..], |bucket| &bucket.grants);

            // A permission that the key already has stays unchanged, including its prefix.
            let mut lacking = target.settings.clone();
            for grant in held {
                lacking.take_away(&grant.key, grant.permissions);
            }

            for grant in &lacking.grants {
                let mut keys = self.present.keys.iter().chain(&self.keys);
                if keys.any(|key| key.id == grant.key) {
                    let name = target.settings.name();
                    self.report.grants.push(format!(
                        "{} on {name}: {}",
                        grant.key,
                        grant.describe()
                    ));
                }
            }
        }
    }

    async fn warn_of_source(&mut self, backup: &Backup) -> Result<(), BackupError> {
        // Ask the cluster too: unlike the `fork` marker, its sequence numbers cannot be deleted
        // from the repository.
        if self.is_same_cluster
            && clone_detection::is_unknown(self.cluster, backup.manifest, &backup.body).await?
        {
            self.report.warnings.push(FOREIGN.to_owned());
        }
        if self.repository.has(Name::Fork).await? {
            self.report.warnings.push(FORKED.to_owned());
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
        Ok(())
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
        let has_others = partitions.try_any(|listed| ready(!filter.admits(&listed.key)));
        if has_others.await? {
            return Err(BackupError::Refused(format!(
                "an interrupted restore into `{}` has left other partitions than the chosen ones in the \
                 bucket {id}: give --into another name",
                target.settings.name()
            )));
        }
        Ok(())
    }

    fn plan_keys(&mut self, keys: Vec<KeyEntry>, deleted: &BTreeSet<String>) {
        if !self.is_same_cluster {
            self.restricted_keys.clone_from(&keys);
        }
        for key in &self.restricted_keys {
            let present = self
                .present
                .keys
                .iter()
                .find(|present| present.id == key.id);
            if let Some(expires_ms) =
                present.and_then(|present| key.expiry_before(present.expires_ms))
            {
                self.report.warnings.push(format!(
                    "The key {} gets its expiration from the backup: {}. `troupe key set` changes it.",
                    key.id,
                    BackupTime(expires_ms)
                ));
            }
        }

        // If the cluster that was backed up lacks a key, the key must have been deleted.
        for key in keys
            .into_iter()
            .filter(|key| self.present.keys.iter().all(|present| present.id != key.id))
        {
            if self.is_same_cluster || deleted.contains(&key.id) {
                self.report.warnings.push(stays_deleted(&key));
            } else if key.secret.is_some() {
                self.report.keys.push(key.id.clone());
                self.keys.push(key);
            } else {
                self.report.warnings.push(format!(
                    "The backup lacks the secret of the key {0} ({1:?}). To restore its permissions, run `troupe key import \
                     {0} SECRET` before the restore.",
                    key.id, key.name
                ));
            }
        }

        if !self.restricted_keys.is_empty() {
            self.report.warnings.push(SIGNED_OUT.to_owned());
        }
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

    /// For each bucket that is restored with [`RestoreMode::Exact`], adds a deletion of every
    /// existing item to the sorter. The deletion takes effect only if the backup lacks the item.
    ///
    /// An item that is created after this listing is not deleted, unless the backup contains a
    /// deletion of its key.
    async fn sort_present_keys(&mut self) -> Result<(), BackupError> {
        let filter = &self.options.partitions;
        for part in self
            .parts
            .iter()
            .filter(|part| part.mode == RestoreMode::Exact)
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
                    if record.is_deleted() {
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
    async fn sort_changes(&mut self, backup: &Backup) -> Result<(), BackupError> {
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
                .filter(|record| self.options.partitions.admits(&record.partition))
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

    /// Restores the backed-up items of `part` into `bucket`, or only compares them with the
    /// bucket's items if `is_dry_run` is set.
    async fn write(
        &self,
        part: &Part,
        bucket: BucketId,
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

        let pages = stream::try_unfold(&mut source, |source| async move {
            let mut certain = Vec::new();
            let mut stale = Vec::new();
            let mut bytes = 0;
            while certain.len() + stale.len() < PAGE_ITEMS_MAX
                && bytes < MESSAGE_BYTES
                && let Some(state) = source.next().await?
            {
                let (record, records, may_delete) = match state {
                    ItemState::Certain(it) => (it, &mut certain, part.mode == RestoreMode::Exact),
                    ItemState::PossiblyStale(it) => (it, &mut stale, false),
                };
                if may_delete || !record.is_deleted() {
                    bytes += record.weight();
                    records.push(record);
                }
            }

            let count = certain.len() + stale.len();
            self.meter.advance(count as u64);
            let batches = [(certain, false), (stale, true)]
                .into_iter()
                .filter(|(records, _)| !records.is_empty())
                .map(Ok::<_, BackupError>);
            Ok::<_, BackupError>((count > 0).then_some((stream::iter(batches), source)))
        });

        let send = async |(records, is_stale)| {
            let request = Request::Write {
                bucket,
                // A possibly stale item must not overwrite an existing item.
                mode: if is_stale {
                    RestoreMode::Missing
                } else {
                    part.mode
                },
                is_dry_run,
                records,
            };
            let (counts, changed): (RestoreCounts, Vec<ChangedItem>) =
                self.cluster.ask(request).await?;
            Ok((counts, changed, is_stale))
        };
        let answers = pages.try_flatten().map_ok(send).try_buffered(REQUESTS_MAX);

        let mut pass = Pass::default();
        let add = |(counts, changed, is_stale): (RestoreCounts, Vec<ChangedItem>, bool)| {
            pass.counts += counts;
            if is_stale {
                pass.possibly_stale += counts.added;
            }
            let room = LISTED_ITEMS_MAX - pass.listed.len();
            pass.listed.extend(changed.into_iter().take(room));
            ready(Ok(()))
        };
        answers.try_for_each(add).await?;
        pass.skipped = source.skipped;
        Ok(pass)
    }
}

fn stays_deleted(key: &KeyEntry) -> String {
    format!(
        "The key {} ({:?}) was deleted in this cluster, and stays deleted.",
        key.id, key.name
    )
}
