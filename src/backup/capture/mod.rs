//! Creates backups.
//!
//! Scanning a large bucket takes a long time, so the result of the scan, the *baseline*, does not
//! reflect a single point in time. A backup run therefore starts to follow the bucket's change logs
//! before the scan, and stores the current state of each item that appears in them. The run reads
//! the last changes while the bucket's batch writes are paused, and then writes a *manifest*, which
//! references all objects of the backup. This is the pre-copy technique of Clark et al., "Live
//! Migration of Virtual Machines", 2005.
//!
//! A one-off backup ends after its first manifest, while a continuous backup keeps writing
//! manifests. A new continuous run resumes from the newest manifest, and scans only the buckets
//! whose change logs no longer reach back to that manifest.

mod audit;
mod changes;
mod chunks;
mod delta;
mod scan;

use super::catalog::{BucketEntry, Catalog};
use super::clone_detection::{self, Precedence};
use super::cluster::Cluster;
use super::cluster::request::{Description, Request};
use super::error::BackupError;
use super::limits::{
    FAILURES_MAX, FOLLOW_INTERVAL, HEARTBEAT, IDLE_SEQUENCE_NUMBER_INTERVAL, INHERITED_RUNS_MAX,
    ITEM_BYTES_FIXED, OBJECT_BYTES, OMIT_AFTER, REQUESTS_MAX, RESCAN_BYTES_MIN, RETRY_BACKOFF,
    SPAN_GAP,
};
use super::meter::Meter;
use super::record::BackupTime;
use super::repository::claim::{ClaimRights, Marker};
use super::repository::layer::has_deltas;
use super::repository::lease::{Leases, Purpose};
use super::repository::names::{
    Backup, BucketBackup, Contents, Followed, Manifest, ManifestBody, Name, Scan,
};
use super::repository::order::PointInTime;
use super::repository::{Repository, intact};
use audit::{ChunkAudit, verify_periodically};
use changes::{ChangeReader, ChangeWriter};
use chunks::{ChunkStore, find_parents};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt, stream};
use scan::Scanner;
use serde::Serialize;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};
use troupe_base::ids::{BucketId, ClusterId, NodeId};
use troupe_base::limits::CLOCK_CORRECTION_MS_MAX;
use troupe_data_plane::ClusterHistory;

/// The options of a one-off or continuous backup.
#[derive(Clone, Default)]
pub struct BackupOptions {
    /// The names or ids of the buckets to back up. If empty, all buckets are backed up.
    pub buckets: Vec<String>,
    /// Include the secrets of access keys even if the backup is not encrypted.
    pub has_plaintext_secrets: bool,
    /// Allow initializing a new repository at a location that this cluster has used before but that
    /// is now empty. By default this is an error, because the disk may just not be mounted.
    pub is_repository_new: bool,
    /// Allow switching the repository to a different encryption key. By default, a recipient that
    /// differs from the repository's current key is an error.
    pub is_key_new: bool,
}

impl BackupOptions {
    pub(crate) fn rights(&self) -> ClaimRights {
        ClaimRights {
            may_begin: self.is_repository_new,
            may_change_key: self.is_key_new,
        }
    }
}

/// A summary of a completed backup.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CreatedBackup {
    /// The backup contains every write that was acknowledged before this cluster time.
    pub complete_until: BackupTime,
    /// The backup contains no write that began after this time.
    pub time: BackupTime,
    /// The number of buckets in the backup.
    pub buckets: usize,
    /// The number of items that the scans of the buckets found. Changes after the scans are not
    /// counted.
    pub items: u64,
    /// The number of bytes that were uploaded to the repository.
    pub uploaded_bytes: u64,
    pub encrypted: bool,
    /// Whether the backup contains the secrets of access keys.
    pub secrets: bool,
}

/// Creates a one-off backup of `cluster` in `repository`.
///
/// # Errors
/// Returns a [`BackupError`] on failure. The next backup reuses the chunks that were already
/// uploaded. If the key was to be changed, the repository keeps its old key unless a backup with
/// the new key was completed.
pub fn create<'a>(
    cluster: Cluster<'a>,
    repository: &'a Repository,
    options: &'a BackupOptions,
    meter: &'a Meter,
) -> LocalBoxFuture<'a, Result<CreatedBackup, BackupError>> {
    Box::pin(async move {
        let Description {
            cluster: id,
            catalog,
            ..
        } = cluster.describe(false).await?;
        // Reject an unknown bucket name before the repository is touched.
        selected(&catalog, options)?;
        let marker =
            clone_detection::claim(cluster, id, repository, None, options.rights()).await?;

        let back_up = async |leases: &Leases<'_>| {
            let run = BackupRun {
                cluster,
                id,
                leases,
                options,
                meter,
                interval: Duration::ZERO,
                shipper: None,
                may_resume: false,
            };
            leases
                .keep_during(run.capture(&mut ControlFlow::Break))
                .await
        };
        let leases = Leases::new(repository);
        let backup = back_up(&leases).await?;
        if marker != Marker::OfOldKey {
            return Ok(backup);
        }

        // Until `mark` records the new key, a run with the old key could start a newer backup,
        // which the new key could not decrypt. In that case, back up again: a backup that starts
        // after `mark` is ordered after all backups with the old key.
        repository.mark().await?;
        if may_be_superseded(&leases).await? {
            return back_up(&Leases::new(repository)).await;
        }
        Ok(backup)
    })
}

/// Returns whether another backup run has written a newer backup than the run that owns `leases`,
/// or is still running and may write one.
async fn may_be_superseded(leases: &Leases<'_>) -> Result<bool, BackupError> {
    // Check the leases before the manifests, because a run releases its leases only after it has
    // written its manifest.
    let (_, others) = leases.in_force().await?;
    let newest = leases.repository.newest(PointInTime::END).await?;

    let is_another_running = others.iter().any(|lease| lease.purpose != Purpose::Prune);
    Ok(is_another_running || newest.is_some_and(|newest| newest.run != leases.run))
}

/// The parameters of a backup run, which is either a one-off backup or one node's continuous
/// backup. The repository must already be claimed for the cluster `id`.
#[derive(Clone, Copy)]
pub(crate) struct BackupRun<'a> {
    pub(crate) cluster: Cluster<'a>,
    pub(crate) id: ClusterId,
    pub(crate) leases: &'a Leases<'a>,
    pub(crate) options: &'a BackupOptions,
    pub(crate) meter: &'a Meter,
    /// The interval between two backups, or zero for a one-off backup.
    pub(crate) interval: Duration,
    /// The node that runs the continuous backup, or `None` for a one-off backup.
    pub(crate) shipper: Option<NodeId>,
    /// Whether the run may build on the newest continuous backup instead of scanning all buckets.
    pub(crate) may_resume: bool,
}

struct RunState<'a> {
    run: BackupRun<'a>,
    writer: ChangeWriter<'a>,
    buckets: BTreeMap<BucketId, BucketState>,
    /// The last backup that this run has written, and its catalog.
    written: Option<(Backup, Catalog)>,
    /// The newest manifest that this run has written or seen in the repository. The next backup is
    /// ordered after it.
    predecessor: Option<Manifest>,
    /// The last manifest sequence number that this run has asked the cluster to record.
    sequence_number: u64,
    /// When the cluster last confirmed that it had recorded a manifest sequence number.
    recorded: Option<Instant>,
    /// The UTC day ([`BackupTime::day`]) of the cluster time in the latest iteration of the run.
    day: u64,
    /// The latest cluster time that the run has seen, in Unix milliseconds. Values that expired up
    /// to this time may be missing from the stored scans and changes.
    hidden_upto_ms: u64,
    /// The start time of the last iteration that completed a backup.
    last_backup: Option<Instant>,
    /// The start time of the last iteration that completed a backup without omitting a bucket.
    /// Initially the start of the run.
    last_backup_of_all: Instant,
    started: Instant,
    /// When clone detection is due next. It runs before the first manifest that is written after
    /// this time.
    next_check: Instant,
}

struct BucketState {
    reader: ChangeReader,
    /// The bucket's last completed scan, or `None` if there is no valid scan.
    scan: Option<Scan>,
    /// Receives the result of the scan that is in progress. Dropping the receiver cancels the scan.
    scanning: Option<oneshot::Receiver<Scan>>,
}

struct ScanOrder {
    bucket: BucketId,
    day: u64,
    first_changes: u64,
    /// Whether the bucket has no valid scan yet, so that no backup can include the bucket until
    /// this scan ends.
    is_urgent: bool,
    done: oneshot::Sender<Scan>,
}

impl<'a> BackupRun<'a> {
    /// Runs the backup loop until `on_backup` returns `Break`, and returns that value. `on_backup`
    /// is called after each completed backup, except for backups that had to omit a bucket.
    pub(crate) async fn capture(
        self,
        on_backup: &mut dyn FnMut(CreatedBackup) -> ControlFlow<CreatedBackup>,
    ) -> Result<CreatedBackup, BackupError> {
        // Take the lease before writing the first object, so that a prune sees this run.
        self.leases.take(Purpose::Scan).await?;
        let writer = ChangeWriter::new(self.leases.repository, self.leases.run);
        let (buckets, hidden_upto_ms) = if self.may_resume {
            self.resume(&writer).await?
        } else {
            (BTreeMap::new(), 0)
        };
        let mut state = RunState {
            run: self,
            writer,
            buckets,
            written: None,
            predecessor: None,
            sequence_number: 0,
            recorded: None,
            day: 0,
            hidden_upto_ms,
            last_backup: None,
            last_backup_of_all: Instant::now(),
            started: Instant::now(),
            next_check: Instant::now(),
        };

        // Urgent and routine scans have separate permits, so that a new bucket does not wait for
        // the daily scan of a large bucket.
        let permits = [Semaphore::new(1), Semaphore::new(1)];
        let all_scanned = Notify::new();
        let mut scans = FuturesUnordered::new();
        let newest = Cell::new(None);
        let mut verify_periodically = pin!(verify_periodically(self.leases.repository, &newest));
        let mut pause = Duration::ZERO;

        loop {
            // The scans and the periodic verification make progress while an iteration waits or
            // runs.
            let backup;
            (backup, pause) = {
                let mut round = pin!(async {
                    let _ = timeout(pause, all_scanned.notified()).await;
                    state.round().await
                });
                loop {
                    tokio::select! {
                        biased;
                        result = &mut round => break result?,
                        Err(error) = &mut verify_periodically => return Err(error),
                        Some(scanned) = scans.next() => {
                            scanned?;
                            if scans.is_empty() {
                                all_scanned.notify_one();
                            }
                        }
                    }
                }
            };

            if let Some(ControlFlow::Break(backup)) = backup.map(&mut *on_backup) {
                return Ok(backup);
            }
            newest.set(state.written.as_ref().map(|(backup, _)| backup.manifest));
            let orders = state.order_scans();
            if !orders.is_empty() {
                scans.push(self.scan_all(orders, &permits));
            }
        }
    }

    /// Loads the newest continuous backup, so that this run can continue from it without
    /// rescanning. Returns the state of each of its buckets, and its `complete_until` time in Unix
    /// milliseconds.
    ///
    /// Returns no buckets and zero if there is no such backup, if one of its objects is missing, or
    /// if only one of that backup and this run is encrypted.
    async fn resume(
        self,
        writer: &ChangeWriter<'_>,
    ) -> Result<(BTreeMap<BucketId, BucketState>, u64), BackupError> {
        let repository = self.leases.repository;
        self.exclude_prunes().await?;
        let newest = repository.newest_shipped().await?;
        let newest =
            newest.filter(|newest| newest.contents.is_encrypted == repository.recipient.is_some());

        let mut buckets = BTreeMap::new();
        let mut time_ms = 0;
        if let Some(newest) = newest
            && intact(repository.check_complete(newest.manifest).await)?.is_some()
        {
            writer
                .referenced_objects
                .replace(vec![Name::Manifest(newest.manifest)]);
            time_ms = newest.manifest.complete_until.0;
            for bucket in newest.buckets() {
                buckets.insert(
                    bucket.id,
                    BucketState::resumed(bucket, writer.next_number(bucket.id)),
                );
            }
        }
        Ok((buckets, time_ms))
    }

    async fn exclude_prunes(self) -> Result<(), BackupError> {
        while self
            .leases
            .take(Purpose::Scan)
            .await?
            .1
            .iter()
            .any(|lease| lease.purpose == Purpose::Prune)
        {
            self.meter.begin("Waiting for a prune to end", 0);
            sleep(RETRY_BACKOFF).await;
        }
        Ok(())
    }

    fn has_secrets(self) -> bool {
        self.leases.repository.recipient.is_some() || self.options.has_plaintext_secrets
    }

    async fn scan_all(
        self,
        orders: Vec<ScanOrder>,
        permits: &[Semaphore; 2],
    ) -> Result<(), BackupError> {
        let BackupRun {
            cluster,
            leases,
            meter,
            ..
        } = self;
        self.exclude_prunes().await?;
        let buckets: Vec<BucketId> = orders.iter().map(|order| order.bucket).collect();

        // A continuous backup writes no deltas, because they would keep deleted values in its
        // repository for longer.
        let writes_deltas = self.shipper.is_none() && has_deltas(cluster.active_format().await?);
        let parents = if writes_deltas {
            find_parents(leases.repository, &buckets).await?
        } else {
            BTreeMap::new()
        };
        meter.begin("Reading items", cluster.ask(Request::Count(buckets)).await?);

        let audit = &ChunkAudit::new(leases.repository);
        for ScanOrder {
            bucket,
            day,
            first_changes,
            is_urgent,
            mut done,
        } in orders
        {
            let _permit = permits[usize::from(is_urgent)].acquire().await;
            let mut chunks = ChunkStore::new(leases.repository, audit, bucket, day);
            if writes_deltas {
                chunks.enable_deltas(parents.get(&bucket)).await?;
            }
            let scanner = Scanner {
                cluster,
                repository: leases.repository,
                chunks,
                meter,
                bucket,
                day,
            };
            tokio::select! {
                biased;
                () = done.closed() => {}
                scan = scanner.scan(first_changes) => { let _ = done.send(scan?); }
            }
        }

        meter.begin("Reading the last changes", 0);
        Ok(())
    }
}

impl RunState<'_> {
    /// Runs one iteration of the backup loop: stores the new changes of all buckets, and completes
    /// a backup if one is due. Returns the backup if it includes all selected buckets, and the
    /// delay until the next iteration.
    async fn round(&mut self) -> Result<(Option<CreatedBackup>, Duration), BackupError> {
        let BackupRun {
            cluster,
            options,
            interval,
            ..
        } = self.run;
        // Accept only scans that have ended before batch writes are paused. A scan that ends later
        // may have read part of a later batch.
        self.buckets
            .values_mut()
            .for_each(BucketState::receive_scan);

        // The first backup must also be ordered after the backups that other runs have made during
        // its scans.
        if self.written.is_none() && !self.is_scanning() {
            self.predecessor = self.run.leases.repository.newest(PointInTime::END).await?;
        }

        let began = Instant::now();
        let Description {
            cluster: id,
            now_ms,
            catalog,
        } = cluster.describe(self.run.has_secrets()).await?;
        if id != self.run.id {
            return Err(BackupError::Refused(
                "the node has joined another cluster meanwhile".to_owned(),
            ));
        }
        let ids = selected(&catalog, options)?;

        self.track(&ids);
        self.follow_time(now_ms).await?;

        let is_ready =
            |bucket: &BucketState| bucket.scan.is_some() && began >= bucket.reader.next_pause;
        // One bucket whose changes cannot be captured must not prevent the backups of the other
        // buckets.
        let may_omit =
            !interval.is_zero() && self.last_backup_of_all.elapsed() > interval + OMIT_AFTER;
        let has_interval_passed = self.last_backup.is_none_or(|last| began >= last + interval);
        let is_due = has_interval_passed && (may_omit || self.buckets.values().all(is_ready));

        // Read the commit history before the items. Otherwise the history could cover writes that
        // are missing from the backup.
        let history = if is_due {
            cluster.ask(Request::History).await?
        } else {
            ClusterHistory::default()
        };

        let rounds = self.buckets.iter_mut().map(async |(id, bucket)| {
            let (is_consistent, bytes) = bucket
                .follow(cluster, &self.writer, is_due && is_ready(bucket))
                .await?;
            Ok::<_, BackupError>((is_consistent.then_some(*id), bytes))
        });
        let results: Vec<_> = stream::iter(rounds)
            .buffer_unordered(REQUESTS_MAX)
            .try_collect()
            .await?;
        let consistent: Vec<BucketId> = results.iter().filter_map(|(id, _)| *id).collect();

        let mut backup = None;
        if is_due && consistent.len() == ids.len() {
            backup = Some(
                self.complete(catalog, history, &consistent, BackupTime(now_ms), began)
                    .await?,
            );
            self.last_backup_of_all = began;
            self.buckets
                .values_mut()
                .for_each(|bucket| bucket.reader.failures = 0);
            if !self.is_scanning() {
                self.run.leases.release(Purpose::Scan).await;
            }
        } else {
            self.report_failures(&catalog)?;
            if may_omit && !consistent.is_empty() {
                self.complete(catalog, history, &consistent, BackupTime(now_ms), began)
                    .await?;
            }
        }

        let is_busy = results
            .iter()
            .any(|(_, bytes)| *bytes > 2 * OBJECT_BYTES as u64);
        Ok((backup, self.pause(is_busy)))
    }

    /// Makes `ids` the set of tracked buckets: starts to follow the new buckets, and drops the
    /// state of buckets that were deleted.
    fn track(&mut self, ids: &[BucketId]) {
        let mut known = std::mem::take(&mut self.buckets);
        for id in ids {
            let bucket = known.remove(id).unwrap_or_else(|| BucketState::new(*id));
            self.buckets.insert(*id, bucket);
        }
        for deleted in known.into_keys() {
            self.writer.forget(deleted);
        }
    }

    /// Records the current cluster time `now_ms`, and discards all scans if the time has moved
    /// backwards by more than `CLOCK_CORRECTION_MS_MAX`.
    ///
    /// The scans may lack values that appeared expired while the clock was ahead. When these values
    /// become visible again, no change log reports them.
    async fn follow_time(&mut self, now_ms: u64) -> Result<(), BackupError> {
        if now_ms + CLOCK_CORRECTION_MS_MAX < self.hidden_upto_ms {
            // Upload the buffered changes now, so that they precede the next scans and cannot
            // override them.
            self.writer.flush_above(0).await?;
            self.buckets
                .values_mut()
                .for_each(BucketState::discard_scans);
            self.hidden_upto_ms = 0;
        }

        self.hidden_upto_ms = self.hidden_upto_ms.max(now_ms);
        self.day = BackupTime(now_ms).day();
        Ok(())
    }

    fn is_scanning(&self) -> bool {
        self.buckets
            .values()
            .any(|bucket| bucket.scanning.is_some())
    }

    /// Returns the delay until the next iteration of the backup loop. The delay is zero if
    /// `is_busy`, which means that the last iteration read many changes.
    fn pause(&self, is_busy: bool) -> Duration {
        if is_busy {
            return Duration::ZERO;
        }
        let due = self.last_backup.map(|last| last + self.run.interval);
        let until_due = due.and_then(|due| due.checked_duration_since(Instant::now()));
        until_due.unwrap_or(RETRY_BACKOFF).min(FOLLOW_INTERVAL)
    }

    /// Checks for buckets with more than `FAILURES_MAX` failures (gaps in the change log, or
    /// repeated failures to pause batch writes).
    ///
    /// A one-off backup fails with `BackupError::Outpaced`. A continuous backup logs a warning,
    /// resets the count and keeps trying.
    fn report_failures(&mut self, catalog: &Catalog) -> Result<(), BackupError> {
        for (id, bucket) in self
            .buckets
            .iter_mut()
            .filter(|(_, bucket)| bucket.reader.failures > FAILURES_MAX)
        {
            let error =
                BackupError::Outpaced(catalog.bucket(*id).map_or_default(BucketEntry::name));
            if self.run.interval.is_zero() {
                return Err(error);
            }
            log::warn!("{error}");
            bucket.reader.failures = 0;
        }
        Ok(())
    }

    /// Completes a backup of the buckets `ids`: uploads the buffered changes, the catalog and
    /// contents if they changed, and the manifest. If nothing has changed, the manifest is written
    /// only once per `HEARTBEAT`.
    ///
    /// `began` is the start of the current iteration, and `complete_until` is the cluster time that
    /// was read just after it.
    async fn complete(
        &mut self,
        mut catalog: Catalog,
        history: ClusterHistory,
        ids: &[BucketId],
        complete_until: BackupTime,
        began: Instant,
    ) -> Result<CreatedBackup, BackupError> {
        let BackupRun {
            cluster,
            leases,
            interval,
            ..
        } = self.run;
        let repository = leases.repository;

        // The cluster's time is rounded down to a millisecond, and `time` must be an upper bound.
        let time = BackupTime(cluster.ask(Request::Now).await?).plus(Duration::from_millis(1));
        let last = self.written.as_ref().map(|(last, _)| last);
        // If the clock moved backwards during this iteration, the two times are not comparable.
        if time <= complete_until {
            return Err(BackupError::Refused(
                "the cluster's time has moved backwards: try again".to_owned(),
            ));
        }

        self.writer.flush_above(0).await?;
        let contents = self.contents(ids);
        if !contents.is_whole {
            catalog.narrow_secrets_to(ids);
        }
        // Omit the secret marker keys from a backup of selected buckets. They are valid for all
        // buckets, and a history stamp forged with them would sign out all users.
        if !self.run.options.buckets.is_empty() && self.run.has_secrets() {
            catalog.marker_keys = catalog.marker_keys.map(|keys| keys.portable());
        }
        catalog.past_history = history.past;
        let followed = contents.buckets.keys().map(|id| self.followed(*id));
        let mut body = ManifestBody {
            recorded: last.map_or(0, |last| last.body.recorded),
            buckets: followed.collect(),
            current_history: history.current,
        };

        // A backup continues the span of the previous backup unless it is late, belongs to another
        // generation, or differs in whether it contains all buckets.
        let previous = self.last_backup.replace(began);
        let is_in_time = previous.is_some_and(|last| last.elapsed() < interval + SPAN_GAP);
        let is_known = self
            .written
            .as_ref()
            .is_some_and(|(last, known)| last.contents == contents && *known == catalog);
        let mut manifest = Manifest {
            generation: 0,
            complete_until,
            time,
            run: leases.run,
            ordinal: 0,
            contents: last.map_or(0, |last| last.manifest.contents + u64::from(!is_known)),
            changes: self.writer.objects.get(),
        };
        if let Some(predecessor) = self.predecessor {
            manifest.follow(predecessor)?;
        }
        let in_span = last
            .filter(|last| is_in_time && last.contents.is_whole == contents.is_whole)
            .filter(|last| last.manifest.generation == manifest.generation);
        manifest.ordinal = in_span.map_or(0, |last| last.manifest.ordinal + 1);

        if !is_known {
            self.describe(manifest, &catalog, &contents).await?;
        }
        repository
            .check_present(self.writer.referenced_objects.clone().take())
            .await?;

        let buckets = contents.buckets.len();
        let items = contents.buckets.values().map(|scan| scan.items).sum();
        let Contents {
            is_encrypted: encrypted,
            has_secrets: secrets,
            ..
        } = contents;

        // While nothing changes, a manifest is written only as a heartbeat.
        let is_idle = is_known && in_span.is_some_and(|last| last.body == body);
        let is_heartbeat_due = last.is_some_and(|last| time.since(last.manifest.time) >= HEARTBEAT);
        if !is_idle || is_heartbeat_due {
            self.publish(manifest, &mut body, is_idle).await?;
            self.written = Some((
                Backup {
                    manifest,
                    body,
                    contents,
                },
                catalog,
            ));
        }

        let uploaded_bytes = repository.uploaded_bytes.get();
        Ok(CreatedBackup {
            complete_until,
            time,
            buckets,
            items,
            uploaded_bytes,
            encrypted,
            secrets,
        })
    }

    async fn describe(
        &self,
        manifest: Manifest,
        catalog: &Catalog,
        contents: &Contents,
    ) -> Result<(), BackupError> {
        let repository = self.run.leases.repository;
        let names =
            [Name::Catalog, Name::Contents].map(|name| name(manifest.run, manifest.contents));
        let baselines = contents
            .buckets
            .values()
            .map(|scan| Name::Items(scan.baseline));
        self.writer
            .referenced_objects
            .borrow_mut()
            .extend(baselines.chain(names));
        repository.put_private(names[0], catalog).await?;
        repository.put(names[1], contents).await
    }

    /// Builds the contents object for a backup of the buckets `ids`, which lists the latest scan of
    /// each bucket.
    fn contents(&self, ids: &[BucketId]) -> Contents {
        let scan = |id: &BucketId| Some((*id, self.buckets[id].scan.clone()?));
        let omits_none = ids.len() == self.buckets.len();
        Contents {
            is_whole: self.run.options.buckets.is_empty() && omits_none,
            is_encrypted: self.run.leases.repository.recipient.is_some(),
            has_secrets: self.run.has_secrets(),
            shipper: self.run.shipper,
            buckets: ids.iter().filter_map(scan).collect(),
        }
    }

    /// Returns the manifest entry that records how far the changes of `bucket` have been stored.
    fn followed(&self, bucket: BucketId) -> Followed {
        let reader = &self.buckets[&bucket].reader;
        Followed {
            changes: self.writer.next_number(bucket),
            bytes: reader.bytes,
            positions: reader.positions.clone(),
        }
    }

    /// Commits a backup: records a new manifest sequence number in the cluster, and then writes the
    /// manifest and its commit marker. Runs clone detection first if that is due. If `is_idle`, a
    /// number is recorded only once per `IDLE_SEQUENCE_NUMBER_INTERVAL`.
    ///
    /// Deletes the manifest again and fails if the lease has lapsed or a referenced object has
    /// disappeared.
    async fn publish(
        &mut self,
        manifest: Manifest,
        body: &mut ManifestBody,
        is_idle: bool,
    ) -> Result<(), BackupError> {
        let BackupRun {
            cluster, leases, ..
        } = self.run;
        if Instant::now() >= self.next_check {
            // The interval starts short and grows, so that two clones that start at the same time
            // soon detect each other.
            self.next_check = Instant::now() + self.started.elapsed().min(HEARTBEAT);
            let precedence = match self.written {
                Some(_) => Precedence::Established,
                None => Precedence::None,
            };
            let newest = clone_detection::check(cluster, leases.repository, precedence).await?;
            // After another run's backup, record a number even if nothing has changed. If that run
            // was a clone's, the clone then sees that it has diverged.
            if newest.is_some_and(|newest| newest.run != leases.run) {
                self.recorded = None;
            }
            self.predecessor = self.predecessor.max(newest);
        }
        self.predecessor = self.predecessor.max(Some(manifest));

        if !is_idle
            || self
                .recorded
                .is_none_or(|at| at.elapsed() > IDLE_SEQUENCE_NUMBER_INTERVAL)
        {
            self.sequence_number += 1;
            if cluster.record(manifest.run, self.sequence_number).await? {
                body.recorded = self.sequence_number;
                self.recorded = Some(Instant::now());
            }
        }

        leases.repository.confirm_claim().await?;
        leases.check()?;
        let name = Name::Manifest(manifest);
        leases.repository.put(name, &*body).await?;

        // Check the objects again: the disk may have been swapped in the meantime, or a prune may
        // have missed both the lease and the manifest.
        let referenced_objects = self.writer.referenced_objects.replace(vec![name]);
        let present = leases.repository.check_present(referenced_objects).await;
        if let Err(error) = leases.check().and(present) {
            return leases.repository.delete(&[name]).await.and(Err(error));
        }
        leases
            .repository
            .put(Name::CommitMarker(manifest), &())
            .await
    }

    /// Returns a scan request for each bucket that needs a scan, and marks these buckets as being
    /// scanned. Buckets without a valid scan come first.
    ///
    /// A continuous backup rescans a bucket when too many changes or runs have accumulated since
    /// its last scan. It also rescans all buckets at the start of each UTC day, so that one backup
    /// per day depends on only a few changes.
    fn order_scans(&mut self) -> Vec<ScanOrder> {
        let day = self.day;
        let is_continuous = self.written.is_some();
        let due = self.buckets.iter_mut().filter(|(_, bucket)| {
            let is_old = |scan: &Scan| {
                let baseline_bytes = scan
                    .bytes
                    .saturating_add(scan.items.saturating_mul(ITEM_BYTES_FIXED as u64));
                scan.day != day
                    || scan.inherited.len() >= INHERITED_RUNS_MAX
                    || bucket.reader.bytes > baseline_bytes.max(RESCAN_BYTES_MIN)
            };
            bucket.scanning.is_none()
                && bucket
                    .scan
                    .as_ref()
                    .is_none_or(|scan| is_continuous && is_old(scan))
        });

        let order = |(id, bucket): (&BucketId, &mut BucketState)| {
            let (done, scanning) = oneshot::channel();
            bucket.scanning = Some(scanning);
            bucket.reader.bytes = 0;
            let first_changes = self.writer.next_number(*id);
            ScanOrder {
                bucket: *id,
                day,
                first_changes,
                is_urgent: bucket.scan.is_none(),
                done,
            }
        };
        let mut orders: Vec<ScanOrder> = due.map(order).collect();
        orders.sort_by_key(|order| !order.is_urgent);
        orders
    }
}

impl BucketState {
    fn new(id: BucketId) -> BucketState {
        BucketState {
            reader: ChangeReader::new(id),
            scan: None,
            scanning: None,
        }
    }

    fn resumed(bucket: BucketBackup<'_>, first_changes: u64) -> BucketState {
        let mut reader = ChangeReader::new(bucket.id);
        reader.positions.clone_from(&bucket.followed.positions);
        reader.bytes = bucket.followed.bytes.min(u64::MAX / 2);
        let scan = Scan {
            inherited: bucket.ranges().collect(),
            first_changes,
            ..*bucket.scan
        };
        BucketState {
            reader,
            scan: Some(scan),
            scanning: None,
        }
    }

    fn discard_scans(&mut self) {
        self.scan = None;
        self.scanning = None;
    }

    fn receive_scan(&mut self) {
        if let Some(Ok(scan)) = self.scanning.as_mut().map(oneshot::Receiver::try_recv) {
            self.scan = Some(scan);
            self.scanning = None;
        }
    }

    /// Reads the bucket's new changes into `writer`. If `is_due`, also tries to reach a consistent
    /// point, at which no batch write is partly captured. Discards the bucket's scans if the change
    /// log has a gap.
    ///
    /// Returns whether `is_due` was set and a consistent point was reached, and the number of bytes
    /// read.
    async fn follow(
        &mut self,
        cluster: Cluster<'_>,
        writer: &ChangeWriter<'_>,
        is_due: bool,
    ) -> Result<(bool, u64), BackupError> {
        let gaps = self.reader.gaps;
        let bytes = self.reader.bytes;
        let reader = &mut self.reader;
        let is_consistent = if is_due {
            reader.make_consistent(cluster, writer).await?
        } else {
            reader.catch_up(cluster, writer).await?
        };
        if reader.gaps != gaps {
            self.discard_scans();
        }
        Ok((is_consistent && is_due, self.reader.bytes - bytes))
    }
}

fn selected(catalog: &Catalog, options: &BackupOptions) -> Result<Vec<BucketId>, BackupError> {
    let named = |name: &String| {
        catalog
            .named(name)
            .ok_or_else(|| BackupError::NoSuchBucket(name.clone()))
    };
    let named = options
        .buckets
        .iter()
        .map(named)
        .collect::<Result<Vec<_>, _>>()?;
    let buckets = catalog
        .buckets
        .iter()
        .filter(|bucket| named.is_empty() || named.contains(bucket));
    Ok(buckets.map(|bucket| bucket.id).collect())
}
