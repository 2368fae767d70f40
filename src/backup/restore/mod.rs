//! Writes a backup into a running cluster, in two passes. The first reads and checks all that the
//! second needs, and changes nothing.
//!
//! ```text
//! chunks of the baseline (sorted) ─────────────────────┐
//! changes, and for `exact` the cluster's keys ─▶ sort ─┴─▶ merge ─▶ count ─▶ (confirmation) ─▶ write
//! ```

mod choice;
mod sorter;
mod source;
mod target;

pub use source::PartitionFilter;

use super::catalog::{BucketEntry, Catalog, GrantEntry, KeyEntry};
use super::cluster::Cluster;
use super::cluster::request::{
    ChangedItem, Description, Keys, Request, RestoreCounts, RestoreMode,
};
use super::error::BackupError;
use super::history;
use super::limits::{DOWNLOADS_MAX, LISTED_ITEMS_MAX, MESSAGE_BYTES, REQUESTS_MAX};
use super::meter::Meter;
use super::record::{BackupTime, Record, decode};
use super::repository::names::{Backup, Manifest, Name, ObjectId};
use super::repository::order::PointInTime;
use super::repository::{Repository, intact};
use choice::{choose, locate, with_nearest_times};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use sorter::{Entry, Sorter};
use source::Records;
use std::collections::BTreeSet;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;
use target::{Target, TargetState};
use troupe_base::ids::BucketId;
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::MarkerKeys;
use troupe_control::{Alias, Permissions};
use troupe_replication::{BackupHistory, ClusterHistory};

const NEWER_BUCKETS: &str =
    "Some buckets have newer backups. Restore each afterwards with `--bucket NAME --mode exact`.";

const NO_MARKER_KEYS: &str = "The backup holds no secrets or was made with --bucket, so all local \
    copies will take this restore for a loss, and write back what was deleted since their last \
    sync. For a planned move, back up all buckets, encrypted or with --plain-secrets.";

const SIGNED_OUT: &str = "Temporary credentials from before the restore are refused, in all buckets \
    of the keys that it restores.";

const NOTHING_TO_REVIVE: &str = "--revive-access has no effect: only a deleted bucket or a whole \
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
    pub asked: BackupTime,
    pub buckets: Vec<RestoredBucket>,
    /// The ids of the access keys that are created.
    pub keys: Vec<String>,
    /// The permissions that are given, such as `GK31… on mail: read, write`.
    pub grants: Vec<String>,
    /// What the operator may not expect.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct RestoredBucket {
    /// Its name in the cluster.
    pub name: String,
    pub new: bool,
    #[serde(flatten)]
    pub items: RestoreCounts,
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
    chunks: Vec<ObjectId>,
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
            let asked = at.unwrap_or(now);
            let newest = repository.newest(PointInTime::END).await?;
            let newest_backup = newest.map_or(now, |newest| newest.time);
            let (until, warnings) = locate(repository, at, now, newest_backup).await?;

            let planned = async {
                let (backup, catalog) = choose(
                    repository,
                    options.bucket.as_deref(),
                    until,
                    &present,
                    asked,
                )
                .await?;
                let report = RestoreReport {
                    complete_until: backup.manifest.complete_until,
                    time: backup.manifest.time,
                    asked,
                    buckets: Vec::new(),
                    keys: Vec::new(),
                    grants: Vec::new(),
                    warnings,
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

                restore.prepare(&backup, catalog).await?;

                let newest = repository.newest(until).await?;
                if options.bucket.is_none() && newest != Some(backup.manifest) {
                    restore.report.warnings.push(NEWER_BUCKETS.to_owned());
                }
                restore.warn_of_source(&backup).await?;
                Ok(restore)
            };

            match planned.await {
                Err(error) => Err(with_nearest_times(repository, until, error).await),
                planned => planned,
            }
        })
    }

    /// What [`Restore::apply`] would do if the cluster stayed as it is.
    pub fn report(&self) -> &RestoreReport {
        &self.report
    }

    /// Carries out the restore. It compares each item again before it writes it.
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
                let (counts, _) = self.write(part, id, false).await?;
                self.report.buckets[at].items = counts;
                self.adopt_history(part, id, counts).await?;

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
        let is_whole = self.options.partitions == PartitionFilter::All && counts.kept == 0;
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

    async fn prepare(&mut self, backup: &Backup, mut catalog: Catalog) -> Result<(), BackupError> {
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
            let (chunks, all) = options.partitions.chunks(repository, scan.baseline).await?;
            records = records.saturating_add(scan.items / all.max(1) as u64 * chunks.len() as u64);
            self.parts.push(Part {
                target,
                mode: if is_private {
                    RestoreMode::Exact
                } else {
                    options.mode
                },
                chunks,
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
            self.report.warnings.push(NOTHING_TO_REVIVE.to_owned());
        }
        self.warn_of_side_effects();

        self.sort_present_keys().await?;
        self.sort_changes(backup).await?;

        // A dry run reads every object that the restore needs, and counts the changes.
        meter.begin("Comparing items", records);
        for part in &self.parts {
            // No bucket has the id zero.
            let (items, listed) = self
                .write(part, part.target.id().unwrap_or(BucketId([0; 32])), true)
                .await?;
            let existing = part
                .target
                .id()
                .and_then(|id| self.present.bucket(id))
                .filter(|_| !part.target.is_new());
            let name = existing.unwrap_or(&part.target.settings).name();
            self.report.buckets.push(RestoredBucket {
                name,
                new: part.target.is_new(),
                items,
                listed,
            });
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
            format!("The key {key} has lost access since the backup, and does not regain it without --revive-access.")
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
            && history::is_unknown(self.cluster, backup.manifest, &backup.body).await?
        {
            self.report.warnings.push(FOREIGN.to_owned());
        }
        if self.repository.has(Name::Fork).await? {
            self.report.warnings.push(FORKED.to_owned());
        }
        if !self.is_same_cluster && self.marker_keys.is_none() {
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
                        overrides_baseline: false,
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

    async fn sort_changes(&mut self, backup: &Backup) -> Result<(), BackupError> {
        let buckets: Vec<_> = self
            .parts
            .iter()
            .filter_map(|part| backup.bucket(part.target.settings.id))
            .collect();
        let repository = self.repository;
        self.meter.begin(
            "Reading changes",
            buckets.iter().map(|bucket| bucket.change_count()).sum(),
        );

        let names = buckets
            .iter()
            .flat_map(|bucket| bucket.changes().map(|name| (bucket.id, name)));
        let download = async |(bucket, name)| {
            repository
                .content(name)
                .await
                .map(|content| (bucket, name, content))
        };
        let mut objects = stream::iter(names).map(download).buffered(DOWNLOADS_MAX);

        while let Some((bucket, name, content)) = objects.try_next().await? {
            let changes: Vec<Record> =
                decode(&content).ok_or_else(|| BackupError::Damaged(name.to_string()))?;
            for record in changes
                .into_iter()
                .filter(|record| self.options.partitions.admits(&record.partition))
            {
                self.sorter
                    .push(
                        bucket,
                        Entry {
                            record,
                            overrides_baseline: true,
                        },
                    )
                    .map_err(BackupError::TemporaryFile)?;
            }
            self.meter.advance(1);
        }
        Ok(())
    }

    async fn write(
        &self,
        part: &Part,
        bucket: BucketId,
        is_dry_run: bool,
    ) -> Result<(RestoreCounts, Vec<ChangedItem>), BackupError> {
        let source = Records::new(
            self.repository,
            &self.options.partitions,
            &part.chunks,
            &self.sorter,
            part.target.settings.id,
        )?;

        let requests = stream::try_unfold(source, |mut source| async move {
            let mut records = Vec::new();
            let mut bytes = 0;
            while records.len() < PAGE_ITEMS_MAX
                && bytes < MESSAGE_BYTES
                && let Some(record) = source.next().await?
            {
                if part.mode == RestoreMode::Exact || !record.is_deleted() {
                    bytes += record.weight();
                    records.push(record);
                }
            }
            self.meter.advance(records.len() as u64);
            Ok((!records.is_empty()).then_some((
                Request::Write {
                    bucket,
                    mode: part.mode,
                    is_dry_run,
                    records,
                },
                source,
            )))
        });

        let answers = requests.map_ok(|request| {
            self.cluster
                .ask::<(RestoreCounts, Vec<ChangedItem>)>(request)
        });
        let mut answers = pin!(answers.try_buffered(REQUESTS_MAX));

        let mut counts = RestoreCounts::default();
        let mut listed = Vec::new();
        while let Some((counted, changed)) = answers.try_next().await? {
            counts += counted;
            listed.extend(changed.into_iter().take(LISTED_ITEMS_MAX - listed.len()));
        }
        Ok((counts, listed))
    }
}

fn stays_deleted(key: &KeyEntry) -> String {
    format!(
        "The key {} ({:?}) was deleted in this cluster, and stays deleted.",
        key.id, key.name
    )
}
