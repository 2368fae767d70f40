//! Writes a backup into a running cluster, in two passes. The first reads and checks all that the
//! second needs, and changes nothing.
//!
//! ```text
//! chunks of the baseline (sorted) ─────────────────────┐
//! changes, and for `exact` the cluster's keys ─▶ sort ─┴─▶ merge ─▶ count ─▶ (confirmation) ─▶ write
//! ```
//!
//! With [`RestoreOptions::skips_damaged`], the first pass also decides which objects are skipped.
//! The module `damage` has the rules.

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

const NO_MARKER_KEYS: &str = "The backup holds no secrets or was made with --bucket, so all local \
    copies will take this restore for a loss, and write back what was deleted since their last \
    sync. For a planned move, back up all buckets, encrypted or with --plaintext-secrets.";

const SIGNED_OUT: &str = "Temporary credentials from before the restore are refused, in all buckets \
    of the keys that it restores.";

const NO_REVOKED_ACCESS: &str = "--restore-revoked-access has no effect: only a deleted bucket or a whole \
    cluster gets permissions from a backup. `troupe bucket allow` gives them.";

const FORKED: &str = "Two copies of the cluster have used this repository, and this backup may be of either. Check that \
                      it is the right one, with --dry-run or --into.";

const FOREIGN: &str = "This cluster does not remember the backup: a copy of it has made that, or it was set back to an earlier state.";

#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The id of a bucket, its name in the backup, or else its name now; `None` for everything,
    /// into an empty cluster.
    pub bucket: Option<String>,
    pub partitions: PartitionFilter,
    /// The name of a new bucket, which gets no permissions.
    pub into: Option<Alias>,
    /// The newest backup from this time or before is restored; `None` for the newest of all.
    pub at: Option<RestoreTime>,
    /// What happens to the items that the cluster holds.
    pub mode: RestoreMode,
    /// Whether keys and permissions return as the backup has them, although they were revoked
    /// later.
    pub revives_access: bool,
    /// Whether to skip damaged and missing objects instead of failing. [`RestoreReport::missing`]
    /// lists what they contained.
    pub skips_damaged: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreTime {
    At(BackupTime),
    /// So long before the cluster's time.
    Ago(Duration),
}

/// What a restore would do, or has done.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreReport {
    /// The backup holds every write that was acknowledged before this time.
    pub complete_until: BackupTime,
    /// The backup holds no write that began after this time.
    pub time: BackupTime,
    /// The time that was asked for, or else the cluster's time.
    pub requested_time: BackupTime,
    /// The time with which `--at` repeats this restore. It differs from `time` if an earlier backup
    /// takes the place of an unreadable one: a restore at `time` would not know that writes are
    /// missing, and would overwrite them.
    #[serde(skip)]
    pub selected_time: BackupTime,
    pub buckets: Vec<RestoredBucket>,
    /// The ids of the access keys that are created.
    pub keys: Vec<String>,
    /// The permissions that are given, such as `GK31… on mail: read, write`.
    pub grants: Vec<String>,
    /// What the operator may not expect.
    pub warnings: Vec<String>,
    /// The parts of the backup that are skipped. Empty if the restore is complete.
    pub missing: Vec<MissingPart>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredBucket {
    /// Its name in the cluster.
    pub name: String,
    pub new: bool,
    #[serde(flatten)]
    pub items: RestoreCounts,
    /// The number of added items that a missing write may have changed or deleted.
    pub possibly_stale: u64,
    /// The first [`LISTED_ITEMS_MAX`] items that the plan would write.
    pub listed: Vec<ChangedItem>,
}

/// A restore that is planned.
pub struct Restore<'a> {
    cluster: Cluster<'a>,
    repository: &'a Repository,
    options: &'a RestoreOptions,
    meter: &'a Meter,
    /// Whether the backup is of this cluster.
    is_same_cluster: bool,
    present: Catalog,
    parts: Vec<Part>,
    keys: Vec<KeyEntry>,
    /// The keys of another cluster, also those that an operator or an interrupted restore has
    /// created.
    restricted_keys: Vec<KeyEntry>,
    /// The time of the repository's newest backup. A clock that shows less may be behind.
    newest_backup: BackupTime,
    /// See [`Catalog::issued_ahead_ms`].
    issued_ahead_ms: Option<u64>,
    /// See [`BackupHistory`].
    marker_keys: Option<MarkerKeys>,
    history: ClusterHistory,
    sorter: Sorter,
    report: RestoreReport,
}

/// The restore of one bucket.
struct Part {
    target: Target,
    mode: RestoreMode,
    objects: BucketObjects,
}

/// The result of one pass over the items of a bucket.
#[derive(Default)]
struct Pass {
    counts: RestoreCounts,
    /// See [`RestoredBucket::possibly_stale`].
    possibly_stale: u64,
    listed: Vec<ChangedItem>,
    skipped: Vec<SkippedChunks>,
}

impl<'a> Restore<'a> {
    /// Chooses the backup, reads it, and counts what would change.
    ///
    /// # Errors
    /// [`BackupError`]. Nothing was changed.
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

    /// What [`Restore::apply`] would do if the cluster stayed as it is.
    pub fn report(&self) -> &RestoreReport {
        &self.report
    }

    /// Carries out the restore. It compares each item again before it writes it. It skips
    /// exactly the objects that the plan has skipped, and fails on any other damaged object.
    ///
    /// # Errors
    /// [`BackupError`]. A part may be restored, and the same restore can be planned and applied
    /// again.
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

            // Before any permission, so that revoked credentials never work.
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

                // A bucket that is in use keeps its permissions: one that was revoked must not
                // return with the items.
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

    /// Only for a bucket that now has all items of the backup. Devices delete what it lacks, and
    /// they may hold the last copies.
    async fn adopt_history(
        &self,
        part: &Part,
        id: BucketId,
        counts: RestoreCounts,
    ) -> Result<(), BackupError> {
        let is_whole = self.options.partitions == PartitionFilter::All
            && counts.kept == 0
            && part.objects.is_complete();
        let Some(marker_keys) = self.marker_keys.clone().filter(|_| is_whole) else {
            return Ok(());
        };

        // A restore in place consists of ordinary writes, and the bucket keeps its origin.
        let source = part.target.settings.id;
        if self.is_same_cluster && id == source {
            return Ok(());
        }

        let backup = BackupHistory {
            bucket: source,
            marker_keys,
            history: self.history.clone(),
        };
        self.cluster.ask(Request::SetOrigin(id, backup)).await
    }

    /// Completes the plan. If the backup `lacks_last_writes`, all of its items are possibly stale.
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

            // The interrupted restore may have been of another time.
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

        // Access is restored only with a whole cluster, or with a bucket that was deleted.
        let is_recreated =
            options.into.is_none() && self.parts.iter().any(|part| part.target.is_new());
        if options.bucket.is_none() || is_recreated {
            if options.revives_access {
                self.warn_of_kept_expirations(&catalog.keys);
            } else {
                self.keep_revoked(&mut catalog, backup.manifest).await?;
            }
            self.learn_issued_ahead().await?;
            let deleted = self.cluster.ask(Request::DeletedKeys).await?;
            self.plan_keys(catalog.keys, &deleted);
            self.plan_grants();
        } else if options.revives_access {
            self.report.warnings.push(NO_REVOKED_ACCESS.to_owned());
        }
        self.warn_of_side_effects();

        self.sort_present_keys().await?;
        self.sort_changes(backup).await?;

        // A dry run reads every object that the restore needs, and counts the changes.
        meter.begin("Comparing items", records);
        for at in 0..self.parts.len() {
            let part = &self.parts[at];
            // No bucket has the id zero.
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

    /// Records the `chunks` that the first pass has skipped in the part at index `at`, so that the
    /// second pass skips them too. Adds all that the part lacks to the report, under `name`.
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

        // The leftovers may be the last copies of items whose objects were damaged in the meantime.
        if matches!(target.state, TargetState::Unfinished { .. }) && !objects.is_complete() {
            self.report.warnings.push(format!(
                "Where the backup is unreadable, `{name}` keeps the items that an interrupted restore has written, \
                 even if that restore was of another backup."
            ));
        }
        Ok(())
    }

    /// Temporary credentials from after the chosen backup must be refused too, also if its keys are
    /// revived.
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

    /// Items go back in time, but revocations do not. So this takes away what is lacking in the
    /// newest backups that follow the `chosen` one, whatever their times, what a bucket lacked
    /// when it was deleted in this cluster, and what this cluster has denied on one that exists.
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

        // In the cluster that was backed up, a restore changes no key.
        if let Some(newest) = newest.filter(|_| !self.is_same_cluster) {
            let throttled = catalog.throttle_keys(&newest);
            self.report.warnings.extend(throttled.into_iter().map(|key| {
                format!("The key {key} got lower limits after the backup, and returns with those. `troupe key set` changes them.")
            }));
        }
        Ok(())
    }

    /// Reads the backups after `chosen`, the newest first, until it has seen the last state of all
    /// keys and of each bucket's grants. Returns the catalog of the newest one that it could read.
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

            // A forged manifest could pass an old catalog off as the newest.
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

    /// A restore lifts no restriction of a key that exists.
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

            // A permission that is held stays as it is, also within its prefix.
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
        // Unlike the mark of a fork, this cannot be deleted from the repository.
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

    /// The buckets of the backup may hold items, which an interrupted restore has left.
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
                // The keys of each would get the items of the other.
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

    /// A copy of some partitions is often handed to their user, so it must hold no others. Deleting
    /// those that an interrupted restore has left would still show their keys, as tombstones.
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

        // The cluster that was backed up can lack a key only because it has deleted it.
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

    /// For [`RestoreMode::Exact`]. An item that is created after this is not deleted, unless the
    /// backup names its key.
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

            // Each key enters as a deletion, which stands unless the backup has the item.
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

    /// Reads the changes of all parts into the sorter, and records the objects that are skipped.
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

    /// Writes the items of `part` into `bucket`, or only compares them if `is_dry_run` is set.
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
                // A possibly stale item must not overwrite a live one.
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
