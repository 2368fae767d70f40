//! Follows the change logs of buckets, and stores the changed items in numbered objects.

use crate::cluster::Cluster;
use crate::cluster::request::{Keys, Request};
use crate::error::BackupError;
use crate::limits::{
    BATCH_PAUSE_TIMEOUT, CHANGE_PAGES_MAX, HELD_OBJECT_BYTES, LOOKUPS_MAX, OBJECT_BYTES,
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

/// After a hold, batches run this many times as long before the next one.
const REST_FACTOR: u32 = 3;

/// The changes of all buckets of a run. Each bucket has objects of its own, so that damage stays
/// within it.
pub(super) struct ChangeWriter<'a> {
    repository: &'a Repository,
    run: RunId,
    pending: RefCell<BTreeMap<BucketId, Vec<Record>>>,
    pending_bytes: Cell<usize>,
    next_numbers: RefCell<BTreeMap<BucketId, u64>>,
    /// The objects of all buckets so far. A new bucket begins with this number.
    pub(super) objects: Cell<u64>,
    /// What the next manifest builds on: the last one, and what the run has added since.
    pub(super) referenced_objects: RefCell<Vec<Name>>,
}

/// Where a run stands in the changes of one bucket.
pub(super) struct ChangeReader {
    bucket: BucketId,
    pub(super) positions: BTreeMap<NodeId, LogPosition>,
    /// Whether nothing has changed since a hold, so that no batch is stored in part.
    is_consistent: bool,
    /// Until then, the batches must not be held again.
    pub(super) next_pause: Instant,
    /// Since when holds have failed without counting as a setback.
    failing_since: Option<Instant>,
    /// How often changes may have been missed, which includes a start without positions. A scan
    /// counts only if it began after the last gap.
    pub(super) gaps: u64,
    /// Gaps, and times of [`BATCH_PAUSE_TIMEOUT`] in which all holds failed. The run resets it.
    pub(super) failures: u32,
    /// Bytes of the changes since the latest scan was ordered. The run resets it.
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

    /// The number of the object that takes the bucket's next change.
    pub(super) fn next_number(&self, bucket: BucketId) -> u64 {
        *self
            .next_numbers
            .borrow_mut()
            .entry(bucket)
            .or_insert(self.objects.get())
    }

    /// Forgets a bucket that was deleted.
    pub(super) fn forget(&self, bucket: BucketId) {
        self.pending.borrow_mut().remove(&bucket);
        self.next_numbers.borrow_mut().remove(&bucket);
    }

    pub(super) async fn flush_above(&self, bytes: usize) -> Result<(), BackupError> {
        if self.pending_bytes.get() <= bytes {
            return Ok(());
        }
        self.pending_bytes.set(0);

        // All get their numbers before the first upload, during which another flush may begin.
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
            is_consistent: false,
            next_pause,
            failing_since: None,
            gaps: 0,
            failures: 0,
            bytes: 0,
        }
    }

    /// Stores changes. Returns whether they include every write that was acknowledged before the
    /// call.
    pub(super) async fn catch_up(
        &mut self,
        cluster: Cluster<'_>,
        writer: &ChangeWriter<'_>,
    ) -> Result<bool, BackupError> {
        self.follow(cluster, writer, OBJECT_BYTES).await
    }

    /// Like [`ChangeReader::catch_up`], and the changes also include each acknowledged batch whole
    /// or not at all.
    pub(super) async fn make_consistent(
        &mut self,
        cluster: Cluster<'_>,
        writer: &ChangeWriter<'_>,
    ) -> Result<bool, BackupError> {
        // The second pass has less to read than the first, and leaves little for the hold.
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
            Ok(true) => self.follow(cluster, writer, HELD_OBJECT_BYTES).await,
            failed => failed,
        };
        // The hold is released before any error is returned.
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
                .min(troupe_transactions::batch_gate::BATCH_PAUSE)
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
        for _ in 0..CHANGE_PAGES_MAX {
            let positions = self.positions.values().copied().collect();
            let LoggedChanges {
                is_continuous,
                is_caught_up,
                keys,
                mut positions,
            } = cluster.ask(Request::Changes { bucket, positions }).await?;
            if !is_continuous {
                // The pending changes would override the next scan, although newer writes may have
                // replaced them during the gap.
                writer.pending.borrow_mut().remove(&bucket);
                self.positions = positions;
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

            // A log proves nothing about items that were not read at its replica. The other logs
            // must suffice.
            let has_lost_a_log = unread.iter().any(|node| self.positions.contains_key(node));
            positions.retain(|node, _| !unread.contains(node));
            self.positions = positions;
            if is_caught_up && !has_lost_a_log {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
