//! Reads a bucket's partitions from a quorum of the replicas of each shard.

use std::time::Duration;
use tokio::time::interval;
use troupe_admin::UsageError;
use troupe_admin::model::{ListLargestPartitionsResponse, PartitionConflicts, PartitionSize};
use troupe_base::ids::BucketId;
use troupe_base::limits::SHARD_COUNT;
use troupe_control::Control;
use troupe_replication::index::shell::IndexEntry;
use troupe_replication::{ReadError, Replicas};
use troupe_store::range::KeyRange;

/// The delay between attempts.
const RETRY: Duration = Duration::from_millis(200);

/// Attempts before the call fails because too few replicas respond: five seconds in total.
const TRIES: u32 = 25;

/// The most partitions in one response.
const CONFLICTS_MAX: usize = 1000;

/// Reads the partition index of buckets.
#[derive(Clone)]
pub(super) struct Index {
    pub(super) replicas: Replicas,
    pub(super) control: Control,
}

impl Index {
    /// Whether the bucket has no items.
    pub(super) async fn holds_nothing(self, bucket: BucketId) -> Result<bool, UsageError> {
        // Right after the first layout, replicas may need a moment before they can be read.
        let (mut tries, mut tries_left) = (interval(RETRY), TRIES);
        loop {
            tries.tick().await;
            tries_left -= 1;
            match self.has_items(bucket).await {
                Err(ReadError::Unavailable) if tries_left > 0 => {}
                found => return Ok(!found?),
            }
        }
    }

    async fn has_items(&self, bucket: BucketId) -> Result<bool, ReadError> {
        // Without a layout, nothing can have been written.
        if !self.control.snapshot().layout.is_assigned() {
            return Ok(false);
        }
        let mut pages = self.replicas.index(bucket, KeyRange::all(), None);
        while let IndexEntry::Partition(_, counters, _) = pages.next().await? {
            if counters.entries > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The largest of the first `scan` partitions, by one replica of each shard.
    pub(super) async fn largest(
        self,
        bucket: BucketId,
        scan: u64,
    ) -> Result<ListLargestPartitionsResponse, UsageError> {
        let found = self.replicas.largest_partitions(bucket, scan).await;
        if found.shards.len() < SHARD_COUNT {
            return Err(ReadError::Unavailable.into());
        }
        let sizes = found.largest.into_iter().map(|(stored_bytes, partition_key, state)| PartitionSize {
            partition_key,
            entries: state.counters.entries,
            bytes: state.counters.bytes,
            tombstones: state.tombstones(),
            stored_bytes,
        });
        Ok(ListLargestPartitionsResponse {
            partitions: sizes.collect(),
            scanned: found.partitions,
            complete: found.upto.is_none(),
        })
    }

    /// The partitions with concurrent values, starting after the given one.
    pub(super) async fn conflicts(
        self,
        bucket: BucketId,
        after: Option<String>,
    ) -> Result<Vec<PartitionConflicts>, UsageError> {
        let (mut found, mut range) = (Vec::new(), KeyRange::all());
        if !self.control.snapshot().layout.is_assigned() {
            return Ok(found);
        }
        if let Some(after) = after {
            range.pass(&after);
        }
        let mut pages = self.replicas.index(bucket, range, None);
        while found.len() < CONFLICTS_MAX
            && let IndexEntry::Partition(key, counters, _) = pages.next().await?
        {
            if counters.conflicts > 0 {
                found.push(PartitionConflicts { partition_key: key, conflicts: counters.conflicts });
            }
        }
        Ok(found)
    }
}
