//! Follows the change logs of buckets, and stores the changed items in numbered *change objects* in
//! the repository.

use crate::cluster::Cluster;
use crate::cluster::request::{Keys, Request};
use crate::error::BackupError;
use crate::limits::{
    BATCH_PAUSE_TIMEOUT, CHANGE_PAGES_MAX, LOOKUPS_MAX, OBJECT_BYTES, PAUSED_OBJECT_BYTES,
    REPLICA_RETRY_DELAY,
};
use crate::record::Record;
use crate::repository::Repository;
use crate::repository::names::{Name, RunId};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use tokio::time::Instant;
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_polls::bucket_watch::LoggedChanges;
use troupe_shard::LogPosition;

/// After a bucket's batch writes were paused, they may run for this multiple of the pause's
/// duration before the backup pauses them again.
const REST_FACTOR: u32 = 3;

/// Buffers the changed items of all buckets in a backup run, and uploads them as numbered change
/// objects. Each object contains items of only one bucket, so that a damaged object affects no
/// other bucket.
pub(super) struct ChangeWriter<'a> {
    repository: &'a Repository,
    run: RunId,
    pending: RefCell<BTreeMap<BucketId, Vec<Record>>>,
    pending_bytes: Cell<usize>,
    next_numbers: RefCell<BTreeMap<BucketId, u64>>,
    /// The number of change objects that this run has created for all buckets together. The object
    /// numbers of a newly tracked bucket start at this value.
    pub(super) objects: Cell<u64>,
    /// The objects that must still exist when the next manifest is written: the previous manifest,
    /// and the objects that the run has added since.
    pub(super) referenced_objects: RefCell<Vec<Name>>,
}

/// Reads the change logs of one bucket for a backup run, and tracks the position in each node's
/// log.
pub(super) struct ChangeReader {
    bucket: BucketId,
    pub(super) positions: BTreeMap<NodeId, LogPosition>,
    /// The replicas that did not return the logged items, each with the time at which its log is
    /// read again. Until then, their `positions` are used only if the other logs are not enough.
    failed_replicas: BTreeMap<NodeId, Instant>,
    /// Whether the bucket has not changed since the last successful pause of its batch writes. If
    /// so, the stored changes contain no partial batch.
    is_consistent: bool,
    /// The earliest time at which the bucket's batch writes may be paused again.
    pub(super) next_pause: Instant,
    /// The start of the current series of failed attempts to pause batch writes. Reset when a pause
    /// succeeds, or when the series is counted in `failures`.
    failing_since: Option<Instant>,
    /// The number of gaps in the change logs, at which changes may have been missed. Starting
    /// without log positions counts as a gap. A scan is valid only if it began after the last gap.
    pub(super) gaps: u64,
    /// The number of gaps in the change logs, plus the number of [`BATCH_PAUSE_TIMEOUT`] periods in
    /// which batch writes could not be paused. The run resets the count after each backup that
    /// omits no bucket.
    pub(super) failures: u32,
    /// The size of the changes that were read since the bucket's latest scan was requested. The run
    /// resets it when it requests a scan.
    pub(super) bytes: u64,
}

impl<'a> ChangeWriter<'a> {
    pub(super) fn new(repository: &'a Repository, run: RunId) -> ChangeWriter<'a> {
        let (pending, pending_bytes, next_numbers, objects, referenced_objects) =
            Default::default();
        ChangeWriter {
            repository,
            run,
            pending,
            pending_bytes,
            next_numbers,
            objects,
            referenced_objects,
        }
    }

    /// Returns the number of the change object that will contain the next change of `bucket`.
    pub(super) fn next_number(&self, bucket: BucketId) -> u64 {
        *self
            .next_numbers
            .borrow_mut()
            .entry(bucket)
            .or_insert(self.objects.get())
    }

    /// Drops the buffered changes and the object counter of a bucket that was deleted.
    pub(super) fn forget(&self, bucket: BucketId) {
        self.pending.borrow_mut().remove(&bucket);
        self.next_numbers.borrow_mut().remove(&bucket);
    }

    pub(super) async fn flush_above(&self, bytes: usize) -> Result<(), BackupError> {
        if self.pending_bytes.get() <= bytes {
            return Ok(());
        }
        self.pending_bytes.set(0);

        // Number all objects before the first upload, because another flush can start during the
        // uploads.
        let mut objects = Vec::new();
        for (bucket, records) in self.pending.take() {
            let number = self.next_number(bucket);
            self.next_numbers.borrow_mut().insert(bucket, number + 1);
            self.objects.set(self.objects.get() + 1);
            objects.push((Name::Changes(self.run, bucket, number), records));
        }
        self.referenced_objects
            .borrow_mut()
            .extend(objects.iter().map(|(name, _)| *name));

        let uploads = objects
            .iter()
            .map(|(name, records)| self.repository.put_private(*name, records));
        stream::iter(uploads)
            .buffer_unordered(LOOKUPS_MAX)
            .try_collect()
            .await
    }

    fn push(&self, bucket: BucketId, record: Record) {
        self.pending_bytes
            .set(self.pending_bytes.get() + record.weight());
        self.pending
            .borrow_mut()
            .entry(bucket)
            .or_default()
            .push(record);
    }
}

impl ChangeReader {
    pub(super) fn new(bucket: BucketId) -> ChangeReader {
        let positions = BTreeMap::new();
        let next_pause = Instant::now();
        ChangeReader {
            bucket,
            positions,
            failed_replicas: BTreeMap::new(),
            is_consistent: false,
            next_pause,
            failing_since: None,
            gaps: 0,
            failures: 0,
            bytes: 0,
        }
    }

    /// Reads the bucket's new changes into `writer`. Returns whether the changes read so far
    /// include every write that was acknowledged before this call.
    pub(super) async fn catch_up(
        &mut self,
        cluster: Cluster<'_>,
        writer: &ChangeWriter<'_>,
    ) -> Result<bool, BackupError> {
        self.follow(cluster, writer, OBJECT_BYTES).await
    }

    /// Reads new changes like [`ChangeReader::catch_up`], and if necessary briefly pauses the
    /// bucket's batch writes to read the rest. Returns whether the changes are caught up and
    /// include each acknowledged batch either completely or not at all.
    pub(super) async fn make_consistent(
        &mut self,
        cluster: Cluster<'_>,
        writer: &ChangeWriter<'_>,
    ) -> Result<bool, BackupError> {
        // Catch up twice. The second pass has less to read than the first, and leaves little to
        // read while batch writes are paused.
        for _ in 0..2 {
            if !self.catch_up(cluster, writer).await? {
                return Ok(false);
            }
            if self.is_consistent {
                return Ok(true);
            }
        }

        let bucket = self.bucket;
        let batch_pause = rand::random();
        let began = Instant::now();
        let is_caught_up = match cluster
            .ask(Request::PauseBatches {
                bucket,
                batch_pause,
            })
            .await
        {
            Ok(true) => self.follow(cluster, writer, PAUSED_OBJECT_BYTES).await,
            failed => failed,
        };
        // Release the pause before returning any error.
        let has_lasted = cluster
            .ask(Request::Release {
                bucket,
                batch_pause,
            })
            .await;
        self.is_consistent = is_caught_up? && has_lasted?;

        if self.is_consistent {
            self.failing_since = None;
        } else {
            let since = *self.failing_since.get_or_insert(began);
            if since.elapsed() > BATCH_PAUSE_TIMEOUT {
                self.failing_since = None;
                self.failures += 1;
            }
        }
        self.next_pause = Instant::now()
            + began
                .elapsed()
                .min(troupe_transactions::batch_gate::BATCH_PAUSE_MAX)
                * REST_FACTOR;
        Ok(self.is_consistent)
    }

    async fn follow(
        &mut self,
        cluster: Cluster<'_>,
        writer: &ChangeWriter<'_>,
        object_bytes: usize,
    ) -> Result<bool, BackupError> {
        let bucket = self.bucket;
        let now = Instant::now();
        self.failed_replicas.retain(|_, retry_at| now < *retry_at);
        let mut has_retried_failed = false;

        for _ in 0..CHANGE_PAGES_MAX {
            let usable = self.positions.iter();
            let usable = usable.filter(|(node, _)| !self.failed_replicas.contains_key(node));
            let positions = usable.map(|(_, position)| *position).collect();
            let LoggedChanges {
                is_continuous,
                is_caught_up,
                keys,
                mut positions,
            } = cluster.ask(Request::Changes { bucket, positions }).await?;
            if !is_continuous && !self.failed_replicas.is_empty() && !has_retried_failed {
                // The other logs are not enough, so try the failed replicas before scanning again.
                self.failed_replicas.clear();
                has_retried_failed = true;
                continue;
            }
            if !is_continuous {
                // Drop the buffered changes. They would override the next scan, although newer
                // writes may have replaced them during the gap.
                writer.pending.borrow_mut().remove(&bucket);
                self.positions = positions;
                self.failed_replicas.clear();
                self.is_consistent = false;
                self.gaps += 1;
                self.failures += 1;
                return Ok(false);
            }

            self.is_consistent &= keys.is_empty();
            let mut reads = Vec::new();
            for (partition, keys) in keys {
                let keys = Vec::from_iter(keys);
                reads.extend(
                    keys.chunks(PAGE_ITEMS_MAX)
                        .map(|keys| (partition.clone(), Keys::Logged(keys.to_vec()))),
                );
            }
            let store = async |record: Record, _| {
                self.bytes += record.weight() as u64;
                writer.push(bucket, record);
                writer.flush_above(object_bytes).await
            };
            let unread = cluster.read(bucket, &reads, store).await?;

            // If the items could not be read from a replica, its log does not prove that the backup
            // is caught up. Keep the old position in that log, and use the other logs for a while.
            positions.retain(|node, _| !self.failed_replicas.contains_key(node));
            let mut has_lost_a_log = false;
            for node in unread {
                if positions.remove(&node).is_some() {
                    let retry_at = Instant::now() + REPLICA_RETRY_DELAY;
                    self.failed_replicas.insert(node, retry_at);
                    has_lost_a_log = true;
                }
            }

            // Never drop a position. Without a position, the next call would begin at the end of
            // that node's log, and skip the entries in between.
            self.positions.extend(positions);
            if is_caught_up && !has_lost_a_log {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
