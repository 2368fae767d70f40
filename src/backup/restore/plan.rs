//! Plans a restore: selects the backup and the target buckets, and runs the first pass, which reads
//! everything that the restore needs and changes nothing.

use super::choice::{Choice, before_loss, choose, locate, with_nearest_times};
use super::damage::{MissingExtent, MissingPart, skip_if_damaged, time_range};
use super::sorter::Sorter;
use super::source::{BucketObjects, SkippedChunks};
use super::target::{Target, TargetState};
use super::{Part, Restore, RestoreOptions, RestoreReport, RestoreTime, RestoredBucket, key_rings};
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::cluster::request::{Description, Request, RestoreMode};
use crate::data_loss::DataLoss;
use crate::error::BackupError;
use crate::meter::Meter;
use crate::record::BackupTime;
use crate::repository::Repository;
use crate::repository::names::{Backup, Name};
use crate::repository::order::PointInTime;
use futures_util::future::LocalBoxFuture;
use troupe_base::ids::BucketId;
use troupe_control::Alias;
use troupe_data_plane::ClusterHistory;

const NEWER_BUCKETS: &str =
    "Some buckets have newer backups. Restore each afterwards with `--bucket NAME --mode exact`.";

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
        for skipped in chunks {
            objects.skipped_chunks.extend(&skipped.ids);
            if self.options.partitions.overlaps(&skipped.gap) {
                let extent = MissingExtent::Items(skipped.gap);
                let missing = MissingPart::new(Some(name), extent, &skipped.objects);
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
}
