//! A bucket's partitions, as a quorum of the replicas of each shard knows them.

use crate::admin::UsageError;
use crate::admin::model::PartitionConflicts;
use std::time::Duration;
use tokio::time::interval;
use troupe_actors::control::Control;
use troupe_actors::ids::BucketId;
use troupe_actors::replication::index::shell::IndexEntry;
use troupe_actors::replication::{ReadError, Replicas};
use troupe_actors::store::range::KeyRange;

/// Between two tries.
const RETRY: Duration = Duration::from_millis(200);

/// Tries before a caller is told that too few replicas answer: five seconds of them.
const TRIES: u32 = 25;

/// Partitions that one answer names.
const CONFLICTS_MAX: usize = 1000;

/// Where they are looked up.
#[derive(Clone)]
pub(super) struct Index {
    pub(super) replicas: Replicas,
    pub(super) control: Control,
}

impl Index {
    /// Whether nobody knows of an item in it.
    pub(super) async fn holds_nothing(self, bucket: BucketId) -> Result<bool, UsageError> {
        // Right after the first layout nodes may take a moment until they vote.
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
        // Nobody could write without a layout.
        if !self.control.snapshot().layout.is_assigned() {
            return Ok(false);
        }
        let mut pages = self.replicas.index(bucket, KeyRange::all(), None);
        while let IndexEntry::Partition(_, counters) = pages.next().await? {
            if counters.entries > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Those with concurrent values, behind one of them.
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
            && let IndexEntry::Partition(key, counters) = pages.next().await?
        {
            if counters.conflicts > 0 {
                found.push(PartitionConflicts { partition_key: key, conflicts: counters.conflicts });
            }
        }
        Ok(found)
    }
}
