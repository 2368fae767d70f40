//! Answers the admin API's queries about the items stored in the cluster.

use futures_util::future::LocalBoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::interval;
use troupe_admin::limits::BUCKETS_PER_REQUEST_MAX;
use troupe_admin::model::{ListLargestPartitionsResponse, PartitionConflicts, PartitionSize};
use troupe_admin::{BucketRead, BucketUsage, StoredData};
use troupe_backup::{BackupError, BackupRequest, BackupService, ClusterAccess};
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_base::limits::SHARD_COUNT;
use troupe_base::process::cluster_now;
use troupe_control::{AccessKey, Control, Revocation};
use troupe_data_plane::Replicas;
use troupe_data_plane::quota::QuotaScope;
use troupe_quorum::ReadError;
use troupe_quorum::index::IndexEntry;
use troupe_quorum::message::transaction::IdempotencyPool;
use troupe_shard::WriteError;
use troupe_store::partition::PartitionState;
use troupe_store::range::KeyRange;
use troupe_store::totals::Growth;

/// The interval between attempts of a query for which too few replicas are available.
const RETRY: Duration = Duration::from_millis(200);

/// The number of attempts after which a query fails because too few replicas respond. The attempts
/// take about five seconds in total.
const TRIES: u32 = 25;

/// The maximum number of partitions with conflicts that are listed in one response.
const CONFLICTS_MAX: usize = 1000;

pub(super) struct ClusterData {
    pub(super) replicas: Replicas,
    pub(super) control: Control,
    pub(super) backups: BackupService,
}

impl StoredData for ClusterData {
    fn usage(&self, bucket: BucketId) -> BucketRead<'_, BucketUsage> {
        // Retry, because calls that change a bucket or a permission also return its usage, and
        // should not fail after their change has been applied.
        Box::pin(retried(move || async move {
            let mut found = self.replicas.bucket_totals(&[bucket]).await;
            let usage = found.held.remove(&bucket).unwrap_or_default().into();
            if found.shards.len() == SHARD_COUNT {
                Ok(usage)
            } else {
                Err(ReadError::Unavailable)
            }
        }))
    }

    fn usage_by_bucket(
        &self,
        buckets: Vec<BucketId>,
    ) -> LocalBoxFuture<'_, BTreeMap<BucketId, BucketUsage>> {
        Box::pin(async move {
            let mut usage = BTreeMap::new();
            for buckets in buckets.chunks(BUCKETS_PER_REQUEST_MAX) {
                let found = self.replicas.bucket_totals(buckets).await;
                if found.shards.len() == SHARD_COUNT {
                    usage.extend(
                        found
                            .held
                            .into_iter()
                            .map(|(bucket, total)| (bucket, total.into())),
                    );
                }
            }
            usage
        })
    }

    fn is_empty(&self, bucket: BucketId) -> BucketRead<'_, bool> {
        Box::pin(retried(move || async move {
            // Without a layout, nothing can have been written.
            if !self.control.snapshot().layout.is_assigned() {
                return Ok(true);
            }
            let mut pages = self.replicas.index(bucket, KeyRange::all(), None);
            while let IndexEntry::Partition(_, counters, _) = pages.next().await? {
                if counters.entries > 0 {
                    return Ok(false);
                }
            }
            Ok(true)
        }))
    }

    fn conflicts(
        &self,
        bucket: BucketId,
        after: Option<String>,
    ) -> BucketRead<'_, Vec<PartitionConflicts>> {
        Box::pin(async move {
            let mut found = Vec::new();
            let mut range = KeyRange::all();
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
                    found.push(PartitionConflicts {
                        partition_key: key,
                        conflicts: counters.conflicts,
                    });
                }
            }
            Ok(found)
        })
    }

    fn largest_partitions(
        &self,
        bucket: BucketId,
        scan: u64,
    ) -> BucketRead<'_, ListLargestPartitionsResponse> {
        Box::pin(async move {
            let found = self.replicas.largest_partitions(bucket, scan).await;
            if found.shards.len() < SHARD_COUNT {
                return Err(ReadError::Unavailable);
            }

            let sizes = found
                .largest
                .into_iter()
                .filter_map(|(_, key, state)| partition_size(bucket, key, state));
            Ok(ListLargestPartitionsResponse {
                partitions: sizes.collect(),
                scanned: found.partitions,
                complete: found.upto.is_none(),
            })
        })
    }

    fn stored_bytes_of_key(&self, key: &AccessKey) -> LocalBoxFuture<'_, u64> {
        let scope = QuotaScope::of_key(key);
        Box::pin(async move {
            self.replicas.recount_key(&scope).await;
            self.replicas.stored_bytes_of_key(&scope)
        })
    }

    fn idempotency_bytes(&self, pool: IdempotencyPool) -> LocalBoxFuture<'_, u64> {
        Box::pin(self.replicas.idempotency_bytes(pool))
    }

    fn revoke(&self, revocation: Revocation) -> LocalBoxFuture<'_, Result<(), WriteError>> {
        Box::pin(self.replicas.revoke(revocation, cluster_now(), None))
    }

    fn serve_backup<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        self.backups.call(request)
    }
}

/// Builds the admin API's size report for the partition `key`. Returns `None` if `key`, which
/// another node reported, is not a valid partition key.
fn partition_size(bucket: BucketId, key: String, state: PartitionState) -> Option<PartitionSize> {
    let partition = Partition::new(bucket, PartitionKey::new(&key).ok()?);
    let charged = Growth::of(&partition, PartitionState::default().to(state));
    Some(PartitionSize {
        partition_key: key,
        entries: state.counters.entries,
        bytes: state.counters.bytes,
        tombstones: state.tombstones(),
        stored_bytes: charged.bytes.unsigned_abs(),
        tombstone_bytes: charged.tombstone_bytes.unsigned_abs(),
    })
}

/// Runs `query`, and retries it for up to `TRIES` attempts while it fails with
/// `ReadError::Unavailable`. Right after the first layout is applied, replicas may need a moment
/// before they serve reads.
async fn retried<T, F: Future<Output = Result<T, ReadError>>>(
    query: impl Fn() -> F,
) -> Result<T, ReadError> {
    let mut tries = interval(RETRY);
    for _ in 0..TRIES {
        tries.tick().await;
        match query().await {
            Err(ReadError::Unavailable) => {}
            answer => return answer,
        }
    }
    Err(ReadError::Unavailable)
}
