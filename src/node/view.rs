//! The parts of a running node that the admin API reads.

use super::availability::Prober;
use super::rpc::Peering;
use super::servers::Certificates;
use super::upkeep::Upkeep;
use super::variables::Variables;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::{interval, timeout};
use troupe_admin::UsageError;
use troupe_admin::model::{FreeSpaceResp, ListLargestPartitionsResponse, PartitionConflicts, PartitionSize};
use troupe_anti_entropy::AntiEntropy;
use troupe_base::blocking;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::BucketId;
use troupe_base::job::{Progress, Stop};
use troupe_base::limits::SHARD_COUNT;
use troupe_control::Control;
use troupe_garbage_collection::expiries::ExpiryProgress;
use troupe_garbage_collection::tombstones::CollectionProgress;
use troupe_gateway::metrics::{CallMetrics, CountedPeers, Top};
use troupe_integrity::data_loss::DataLossStatus;
use troupe_membership::Membership;
use troupe_replication::index::IndexEntry;
use troupe_replication::{ReadError, Replicas};
use troupe_shard::Shards;
use troupe_store::journalled::NodeStore;
use troupe_store::lmdb::StoreStats;
use troupe_store::range::KeyRange;

/// A node's store and shards.
pub(super) struct StoreView {
    /// `metadata_dir`.
    pub(super) dir: PathBuf,
    pub(super) store: Arc<NodeStore>,
    pub(super) free_space: Sample<Option<FreeSpaceResp>>,
    /// The size of the store; `None` if it is unreadable.
    pub(super) tree: Sample<Option<StoreStats>>,
    pub(super) shards: Shards,
    pub(super) replicas: Replicas,
    pub(super) control: Control,
    pub(super) peering: Peering,
    pub(super) membership: Membership,
    pub(super) data_loss: DataLossStatus,
    pub(super) prober: Prober,
    pub(super) entropy: AntiEntropy,
    pub(super) tombstone_collector: Progress<CollectionProgress>,
    pub(super) expirer: Progress<ExpiryProgress>,
    pub(super) variables: Variables,
    pub(super) upkeep: Upkeep,
    /// Set when clients can connect.
    pub(super) is_open: Arc<AtomicBool>,
    /// Set when the stop begins.
    pub(super) stop: Stop,
    /// Requests of clients.
    pub(super) calls: Arc<CallMetrics>,
    pub(super) top: Arc<Top>,
    pub(super) certificates: Certificates,
    /// Requests to other nodes.
    pub(super) rpc: Arc<CountedPeers>,
}

impl StoreView {
    pub(super) fn index(&self) -> Index {
        Index { replicas: self.replicas.clone(), control: self.control.clone() }
    }
}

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
        let mut tries = interval(RETRY);
        let mut tries_left = TRIES;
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
                found.push(PartitionConflicts { partition_key: key, conflicts: counters.conflicts });
            }
        }
        Ok(found)
    }
}

/// How long a report waits for a reading. After that it shows the previous one.
const PATIENCE: Duration = Duration::from_secs(2);

/// The latest reading of a value. Readings run on a thread of their own, one at a time. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Sample<T> {
    state: Arc<Mutex<SampleState<T>>>,
    /// Held by the thread that reads.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct SampleState<T> {
    latest: T,
    reading_since: Option<Instant>,
}

impl<T: Clone + Send + 'static> Sample<T> {
    /// The result of the last reading that finished.
    pub(super) fn latest(&self) -> T {
        self.state().latest.clone()
    }

    /// Takes a new reading. Returns after [`PATIENCE`] at the latest, and at once while an earlier reading hangs.
    pub(super) async fn refresh(self, read: impl FnOnce() -> T + Send + 'static) {
        if self.state().reading_since.is_some_and(|since| since.elapsed() >= PATIENCE) {
            return;
        }
        let reading = async move {
            let turn = Arc::clone(&self.turn).lock_owned().await;
            let read = move || {
                self.state().reading_since = Some(monotonic_now());
                let latest = read();
                *self.state() = SampleState { latest, reading_since: None };
                drop(turn);
            };
            blocking::run(read).await
        };
        // Without time or without a thread, the previous reading stays.
        let _ = timeout(PATIENCE, reading).await;
    }

    fn state(&self) -> MutexGuard<'_, SampleState<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[actix_rt::test]
    async fn the_previous_reading_stays_while_the_next_one_hangs_and_no_third_begins() {
        let sample = Sample::<u8>::default();
        let (release, released) = mpsc::channel();
        sample.clone().refresh(move || released.recv().unwrap()).await;
        sample.clone().refresh(|| 9).await;
        assert_eq!(sample.latest(), 0);
        release.send(1).unwrap();
        drop(sample.turn.lock().await);
        assert_eq!(sample.latest(), 1);
    }
}
