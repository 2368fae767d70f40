//! The commit history that is saved in a backup. A restored bucket stores this history as its
//! *origin*, so that the cluster can tell a subscriber of the old bucket whether the backup
//! contains everything that the subscriber has received. See `actors/polls/design/commit-history.md`.
//!
//! ```text
//! bucket   BACKUP_SEQUENCE_NUMBERS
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
use troupe_causality::{ETag, Frontier, HistoryStamp, Item, MarkerKeys, StoreChange, Value};
use troupe_control::layout::ShardSet;
use troupe_polls::stamps::fresh_stamp;
use troupe_quorum::ReadError;
use troupe_quorum::history::{covered_shards, merge_entries};
use troupe_quorum::message::{
    HistoryAnswer, HistoryEntry, HistoryPurpose, HistoryQuery, decode, encode,
};
use troupe_shard::{ItemWrite, WriteError};
use troupe_store::BACKUP_SEQUENCE_NUMBERS;

/// How long a backup waits for a slow replica's commit history, in addition to the hedge delay. The
/// wait delays no client, and each additional response lets the backup confirm more subscribers'
/// history stamps.
const SLOW_REPLICA_TIMEOUT: Duration = Duration::from_millis(500);

/// The merged commit histories of the replicas of all shards. They record which commits the
/// cluster's data contains.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterHistory {
    /// The entries for each node's newest timeline (the commits since the node last started). These
    /// entries change with every write.
    pub current: Vec<HistoryEntry>,
    /// The entries for all older timelines. There can be many, but they rarely change.
    pub past: Vec<HistoryEntry>,
}

impl ClusterHistory {
    /// Returns whether the history has no commits, so that it confirms no history stamp.
    pub fn is_empty(&self) -> bool {
        self.current.is_empty() && self.past.is_empty()
    }
}

/// The data that a backup saves so that subscribers' history stamps for one of its buckets can be
/// checked after a restore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupHistory {
    /// The id that the bucket had when it was backed up. The encryption of its seen markers and the
    /// shards of its partitions depend on this id.
    pub bucket: BucketId,
    pub marker_keys: MarkerKeys,
    /// The cluster's commit history. It was read before the backup's last items, so the backup
    /// covers the commits in it.
    pub history: ClusterHistory,
}

impl BackupHistory {
    /// Returns whether the backup contains everything that the subscriber with `stamp` has received
    /// from `shards`.
    pub fn contains(&self, stamp: &HistoryStamp, shards: &ShardSet) -> bool {
        let ClusterHistory { current, past } = &self.history;
        let with_shards = |change| {
            let mut shards = covered_shards(current, change);
            shards.extend_with(&covered_shards(past, change));
            (change, shards)
        };
        let covered: BTreeMap<_, _> = stamp.changes().map(with_shards).collect();

        // A backup reads at quorums, so it may lack a write that only one replica had. A single
        // commit after the backup may have brought that write to a majority, and thus to the
        // subscriber. So a frontier with any such commit does not count as contained.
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

/// A record of the backup from which a whole bucket was last restored. It is used to check the
/// history stamps that were issued before the restore.
#[derive(Debug, Serialize, Deserialize)]
pub struct BucketOrigin {
    pub backup: BackupHistory,
    /// The last commit of each replica when the restore finished. It is used to detect whether this
    /// cluster later loses the restored items.
    restored: Frontier,
}

impl BucketOrigin {
    /// Returns the partition that `restored` was restored from: the same partition key under the
    /// bucket id in the backup.
    pub fn partition(&self, restored: &Partition) -> Partition {
        Partition::new(self.backup.bucket, restored.key.clone())
    }

    /// Converts a history stamp that was issued for `shards` of the backed-up bucket into a stamp
    /// of this cluster.
    ///
    /// The converted stamp never lets the subscriber resume. The subscriber is told `expired` if
    /// the backup contains everything that it has received, and `lost` otherwise.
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
    /// Collects the commit history of all shards for a backup. Call this before the backup reads
    /// its last items, so that the backup covers every commit in the history.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`] unless a read quorum of each shard responds.
    pub async fn history(&self) -> Result<ClusterHistory, ReadError> {
        let answers = self.histories_of_readers().await?;
        let newest: Vec<_> = answers.iter().map(|it| it.progress.last.timeline).collect();
        let mut entries = merge_entries(answers.into_iter().map(|it| it.entries).collect());
        entries.sort_unstable();

        let is_current = |(end, _): &HistoryEntry| newest.contains(&end.timeline);
        let (current, past) = entries.into_iter().partition(is_current);
        Ok(ClusterHistory { current, past })
    }

    /// Stores `backup` as the origin of `bucket`. Call this after a restore has written the items
    /// of the backup to `bucket`. If any item is missing, the backup's history must be empty. Only a
    /// backup with a history replaces an earlier origin.
    ///
    /// # Errors
    /// The same as [`Replicas::write`].
    pub async fn set_origin(
        &self,
        bucket: BucketId,
        backup: BackupHistory,
    ) -> Result<(), WriteError> {
        let unread = |_| WriteError::NoCoordinator;
        let stamp = fresh_stamp(self.router(), used_shards().into_iter().collect());
        let restored = stamp.await.map_err(unread)?.read;

        let (partition, key) = item_of(bucket);
        let state_of = |item: &Item<'_>| (item.token_context(), item.etag() != ETag::ABSENT);
        let earlier = self.read_item(&partition, &key, usize::MAX, state_of);
        let ((context, has_origin), _) = earlier.await.map_err(unread)?;
        if has_origin && backup.history.is_empty() {
            return Ok(());
        }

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

    /// Reads the record of the backup that `bucket` was last restored from. Returns `None` if the
    /// bucket has no such record.
    ///
    /// # Errors
    /// The same as [`Replicas::read_item`].
    pub async fn origin(
        &self,
        bucket: BucketId,
        bytes_max: usize,
    ) -> Result<Option<BucketOrigin>, ReadError> {
        let (partition, key) = item_of(bucket);
        // If there are concurrent values, any of them will do, because each is from a finished
        // restore.
        let render =
            |item: &Item<'_>| decode(item.values().into_iter().find_map(Value::bytes)?).ok();
        let (origin, _) = self.read_item(&partition, &key, bytes_max, render).await?;
        Ok(origin)
    }

    /// Requests the commit history from each reachable node, for the shards in which that node
    /// serves reads.
    ///
    /// Waits for all nodes for the hedge delay plus `SLOW_REPLICA_TIMEOUT`, and after that only
    /// until a read quorum of each shard has responded.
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
