//! The history that a backup carries, and that a restored bucket adopts as its *origin*. See
//! `docs/design/history.md`.
//!
//! ```text
//! bucket   the notes of backups
//! item     the restored bucket's id, and "origin"  →  postcard: BucketOrigin
//! ```

use crate::replicas::Replicas;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, ShardIndex, SortKey};
use troupe_base::process::used_shards;
use troupe_causality::{Frontier, HistoryStamp, Item, MarkerKeys, StoreChange, Value};
use troupe_control::layout::ShardSet;
use troupe_polls::stamps::fresh_stamp;
use troupe_quorum::ReadError;
use troupe_quorum::history::{covered_shards, merge_entries};
use troupe_quorum::message::{
    HistoryAnswer, HistoryEntry, HistoryPurpose, HistoryQuery, decode, encode,
};
use troupe_shard::{ItemWrite, WriteError};
use troupe_store::BACKUP_SEQUENCE_NUMBERS;

/// How long a backup waits for a slow replica beyond the hedge delay. No client waits with it, and
/// each answer lets it vouch for more stamps.
const SLOW_REPLICA_TIMEOUT: Duration = Duration::from_millis(500);

/// What the replicas of all shards vouch for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterHistory {
    /// The entries for each node's newest timeline. They change with every write.
    pub current: Vec<HistoryEntry>,
    /// The others. They are many, and seldom change.
    pub past: Vec<HistoryEntry>,
}

/// What a backup knows of the stamps that were issued for one of its buckets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupHistory {
    /// The bucket's id in the backup. Its seals and its partitions' shards depend on that.
    pub bucket: BucketId,
    pub marker_keys: MarkerKeys,
    /// It was read before the backup's last items.
    pub history: ClusterHistory,
}

impl BackupHistory {
    /// Whether the backup has all that the holder of `stamp` has received of `shards`.
    pub fn contains(&self, stamp: &HistoryStamp, shards: &ShardSet) -> bool {
        let ClusterHistory { current, past } = &self.history;
        let with_shards = |change| {
            let mut shards = covered_shards(current, change);
            shards.extend_with(&covered_shards(past, change));
            (change, shards)
        };
        let covered: BTreeMap<_, _> = stamp.changes().map(with_shards).collect();

        // A backup reads quorums, so it may lack a write that only one replica had. A single later
        // change can have brought that write to a majority, and so to the subscriber.
        let is_later = |change: &StoreChange| {
            let mut timelines = current.iter().map(|(end, _)| end.timeline);
            covered[change].is_empty() && timelines.any(|it| it == change.timeline)
        };
        let has = |frontier: &Frontier, shard| {
            frontier.needed > 0
                && !frontier.changes.iter().any(|(_, it)| is_later(it))
                && frontier.missing(|it| covered[&it].contains(shard)) == 0
        };
        shards
            .indexes()
            .all(|shard| has(&stamp.read, shard) || has(stamp.received(), shard))
    }
}

/// The backup that a bucket was last restored from as a whole.
#[derive(Debug, Serialize, Deserialize)]
pub struct BucketOrigin {
    pub backup: BackupHistory,
    /// Covers the restored items, because this cluster may lose them too.
    restored: Frontier,
}

impl BucketOrigin {
    /// The partition of the backup that became `restored`.
    pub fn partition(&self, restored: &Partition) -> Partition {
        Partition::new(self.backup.bucket, restored.key.clone())
    }

    /// Turns a stamp for these shards of the backup into one of this cluster. Its holder is told of
    /// an expiry if it has lost nothing, and of a loss otherwise.
    pub fn translate(&self, stamp: &HistoryStamp, shards: &ShardSet) -> HistoryStamp {
        let is_contained = self.backup.contains(stamp, shards);
        HistoryStamp {
            read: Frontier::GONE,
            idle_since: is_contained.then(|| self.restored.clone()),
            issued: WallMs(0),
        }
    }
}

impl Replicas {
    /// The history for a backup that has yet to read its last items.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`] unless a read quorum of each shard answers.
    pub async fn history(&self) -> Result<ClusterHistory, ReadError> {
        let answers = self.histories_of_readers().await?;
        let newest: Vec<_> = answers.iter().map(|it| it.progress.last.timeline).collect();
        let mut entries = merge_entries(answers.into_iter().map(|it| it.entries).collect());
        entries.sort_unstable();

        let is_current = |(end, _): &HistoryEntry| newest.contains(&end.timeline);
        let (current, past) = entries.into_iter().partition(is_current);
        Ok(ClusterHistory { current, past })
    }

    /// Records that every item of `backup` has been written to `bucket`.
    ///
    /// # Errors
    /// As [`Replicas::write`].
    pub async fn set_origin(
        &self,
        bucket: BucketId,
        backup: BackupHistory,
    ) -> Result<(), WriteError> {
        let unread = |_| WriteError::NoCoordinator;
        let stamp = fresh_stamp(self.router(), used_shards().into_iter().collect());
        let restored = stamp.await.map_err(unread)?.read;

        let (partition, key) = item_of(bucket);
        let context_of = |item: &Item<'_>| item.token_context();
        let earlier = self.read_item(&partition, &key, usize::MAX, context_of);
        let (context, _) = earlier.await.map_err(unread)?;

        let shard = partition.shard();
        let write = ItemWrite {
            partition,
            sort_key: key.sort_key,
            context,
            value: Value::Bytes(encode(&BucketOrigin { backup, restored }).into()),
        };
        self.write(&self.layout(), shard, Arc::new(vec![write]))
            .await?;
        Ok(())
    }

    /// `None` unless the bucket was restored.
    ///
    /// # Errors
    /// As [`Replicas::read_item`].
    pub async fn origin(
        &self,
        bucket: BucketId,
        bytes_max: usize,
    ) -> Result<Option<BucketOrigin>, ReadError> {
        let (partition, key) = item_of(bucket);
        // Each sibling is of a restore that has finished.
        let render =
            |item: &Item<'_>| decode(item.values().into_iter().find_map(Value::bytes)?).ok();
        let (origin, _) = self.read_item(&partition, &key, bytes_max, render).await?;
        Ok(origin)
    }

    /// Asks each node about the shards that are read there.
    async fn histories_of_readers(&self) -> Result<Vec<HistoryAnswer>, ReadError> {
        let router = self.router();
        let layout = self.layout();
        let mut readers: BTreeMap<NodeId, ShardSet> = BTreeMap::new();
        for shard in used_shards() {
            for node in layout.read_set(shard).nodes.iter() {
                readers.entry(*node).or_default().insert(shard);
            }
        }

        let nodes = router.nearest(&Vec::from_iter(readers.keys().copied()));
        let ask = |&node: &NodeId| {
            let query = HistoryQuery {
                shards: readers[&node],
                changes: Vec::new(),
                purpose: HistoryPurpose::Adoption,
            };
            async move { router.history_of(node, &query).await }
        };
        let mut pending: FuturesUnordered<_> = nodes.iter().map(ask).collect();

        let time_limit = tokio::time::sleep(router.hedge_delay(&nodes) + SLOW_REPLICA_TIMEOUT);
        let in_time: Vec<_> = pending.by_ref().take_until(time_limit).collect().await;
        let mut answers: Vec<HistoryAnswer> = in_time.into_iter().flatten().collect();

        let has_quorum = |answers: &[HistoryAnswer], shard: ShardIndex| {
            let complete = answers.iter().filter(|it| it.complete.contains(shard));
            complete.count() >= layout.read_set(shard).read_quorum
        };
        for shard in used_shards() {
            while !has_quorum(&answers, shard) {
                answers.extend(pending.next().await.ok_or(ReadError::Unavailable)?);
            }
        }
        Ok(answers)
    }
}

fn item_of(bucket: BucketId) -> (Partition, ItemKey) {
    let name = PartitionKey::new(&bucket.to_string()).expect("an id is short");
    let partition = Partition::new(BACKUP_SEQUENCE_NUMBERS, name);
    let key = ItemKey {
        partition: partition.hash,
        sort_key: SortKey::new("origin").expect("it is short"),
    };
    (partition, key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_causality::{NodeTag, Timeline};

    fn change((timeline, commit_number): (u64, u64)) -> StoreChange {
        let timeline = Timeline::new(timeline);
        StoreChange {
            timeline,
            commit_number,
        }
    }

    /// The stamp agrees with the backup on two replicas, and names `third` for the other.
    fn is_contained(third: (u64, u64)) -> bool {
        let entry = |end| (change(end), ShardSet::ALL);
        let backup = BackupHistory {
            bucket: BucketId([1; 32]),
            marker_keys: MarkerKeys::default(),
            history: ClusterHistory {
                current: [(1, 40), (2, 25), (3, 16)].map(entry).into(),
                past: vec![entry((4, 10))],
            },
        };

        let nodes = (0..3).map(|node| NodeTag::of(NodeId([node; 32])));
        let changes = nodes.zip([(1, 40), (2, 25), third].map(change)).collect();
        let stamp = HistoryStamp {
            read: Frontier { changes, needed: 2 },
            idle_since: None,
            issued: WallMs(0),
        };
        backup.contains(&stamp, &ShardSet::ALL)
    }

    #[test]
    fn a_backup_does_not_confirm_a_stamp_that_is_later_at_one_replica() {
        assert!(is_contained((3, 16)));
        assert!(!is_contained((3, 17)));
    }

    #[test]
    fn a_backup_confirms_a_stamp_although_one_disk_had_gone_back_or_died() {
        assert!(is_contained((4, 11)));
        assert!(is_contained((5, 11)));
    }
}
