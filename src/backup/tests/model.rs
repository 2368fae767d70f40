//! A model of a cluster as backups see it. Batch writes take time, change logs overflow, pauses of
//! batch writes expire, pages are short and responses get lost.

use crate::catalog::{BucketEntry, Catalog, GrantEntry, KeyEntry};
use crate::cluster::request::{Description, ItemsPage, Keys, ListedPartition, Request};
use crate::record::{Record, RecordValue, encode};
use crate::repository::names::RunId;
use crate::{BackupError, BackupRequest, BackupTime, ChangedItem, ClusterAccess, RestoreCounts};
use futures_util::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::format::{FormatVersion, SUPPORTED};
use troupe_base::ids::{BucketId, ClusterId, NodeId, PartitionKey, SortKey};
use troupe_data_plane::ClusterHistory;
use troupe_polls::bucket_watch::LoggedChanges;
use troupe_shard::{LogId, LogPosition};

pub(super) const BUCKET: BucketId = BucketId([1; 32]);

/// Its log always has a gap.
const FLOODED: BucketId = BucketId([2; 32]);

/// It has the same items as [`BUCKET`].
pub(super) const TWIN: BucketId = BucketId([3; 32]);

pub(super) type Key = (PartitionKey, SortKey);
pub(super) type Items = BTreeMap<Key, Vec<u8>>;

type Interceptor = Box<dyn FnMut(&Request, Vec<u8>) -> Result<Vec<u8>, BackupError>>;

/// A way in which the cluster misleads a backup, as the same mistake in the backup would.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Flaw {
    PauseIgnored,
    ExpiredPauseConfirmed,
    GapConcealed,
    DigestWithoutVersions,
}

pub(super) struct Model {
    pub(super) id: ClusterId,
    pub(super) has_flooded_bucket: Cell<bool>,
    pub(super) has_twin: Cell<bool>,
    pub(super) format: Cell<FormatVersion>,
    pub(super) flaw: Option<Flaw>,
    /// How many of a hundred requests meet each kind of fault.
    pub(super) faults: Cell<u32>,
    pub(super) items_read: Cell<usize>,
    /// The state after each batch, with the times at which that began and ended.
    pub(super) history: RefCell<Vec<(BackupTime, BackupTime, Items)>>,
    pub(super) notes: RefCell<BTreeMap<RunId, u64>>,
    /// Whether it refuses notes.
    pub(super) is_full: Cell<bool>,
    pub(super) keys: RefCell<Vec<KeyEntry>>,
    /// By how much the answer to the next release of a hold is late.
    pub(super) stall: Cell<Duration>,
    /// See [`Model::intercept`].
    interceptor: RefCell<Interceptor>,
    rng: RefCell<StdRng>,
    /// With their digests.
    rows: RefCell<BTreeMap<Key, (Vec<u8>, u64)>>,
    log: RefCell<(u64, Vec<Key>)>,
    holds: RefCell<Vec<u64>>,
    is_writing: Cell<bool>,
}

pub(super) fn key(partition: u32, item: u32) -> Key {
    (
        PartitionKey::new(&format!("p{partition:03}")).unwrap(),
        SortKey::new(&format!("s{item:04}")).unwrap(),
    )
}

impl Model {
    pub(super) fn new(seed: u64) -> Model {
        let mut rng = StdRng::seed_from_u64(seed);
        let (faults, items_read, rows, log, holds, is_writing, notes, is_full) = Default::default();
        let history = RefCell::new(vec![(BackupTime(0), BackupTime(0), Items::new())]);
        Model {
            id: ClusterId(rng.random()),
            has_flooded_bucket: Cell::new(false),
            has_twin: Cell::new(false),
            format: Cell::new(SUPPORTED.newest),
            flaw: None,
            faults,
            items_read,
            history,
            notes,
            is_full,
            keys: RefCell::default(),
            stall: Cell::default(),
            interceptor: RefCell::new(Box::new(|_, answer| Ok(answer))),
            rng: rng.into(),
            rows,
            log,
            holds,
            is_writing,
        }
    }

    /// A cluster with the same id, items and notes, and a log of its own.
    pub(super) fn copy(&self) -> Model {
        let log = RefCell::new((u64::MAX / 2, Vec::new()));
        Model {
            id: self.id,
            rows: self.rows.clone(),
            notes: self.notes.clone(),
            log,
            ..Model::new(99)
        }
    }

    /// From now on, `change` sees each request with its answer, and can replace that.
    pub(super) fn intercept(
        &self,
        change: impl FnMut(&Request, Vec<u8>) -> Result<Vec<u8>, BackupError> + 'static,
    ) {
        *self.interceptor.borrow_mut() = Box::new(change);
    }

    pub(super) fn below(&self, bound: u32) -> u32 {
        self.rng.borrow_mut().random_range(0..bound)
    }

    pub(super) async fn pause(&self, ms_max: u32) {
        sleep(Duration::from_millis(self.below(ms_max).into())).await;
    }

    pub(super) fn items(&self) -> Items {
        self.rows
            .borrow()
            .iter()
            .map(|(key, (value, _))| (key.clone(), value.clone()))
            .collect()
    }

    /// A deleted item leaves no row, so a partition can return to an earlier digest.
    pub(super) fn set(&self, key: Key, value: Option<Vec<u8>>) {
        self.log.borrow_mut().1.push(key.clone());
        let digest = if self.flaw == Some(Flaw::DigestWithoutVersions) {
            0
        } else {
            self.rng.borrow_mut().random()
        };
        match value {
            Some(value) => self.rows.borrow_mut().insert(key, (value, digest)),
            None => self.rows.borrow_mut().remove(&key),
        };
    }

    /// A value that was hidden is shown again, which no log names.
    pub(super) fn show_again(&self, key: Key, value: Vec<u8>) {
        self.set(key, Some(value));
        self.log.borrow_mut().1.pop();
    }

    pub(super) async fn write_random_batch(&self, partitions: u32, items: u32) {
        while !self.holds.borrow().is_empty() && self.flaw != Some(Flaw::PauseIgnored) {
            sleep(Duration::from_millis(5)).await;
            if self.has_fault() {
                self.holds.take();
            }
        }
        self.is_writing.set(true);
        let began = BackupTime::now();
        for _ in 0..=self.below(4) {
            let value = (self.below(4) > 0).then(|| self.below(u32::MAX).to_be_bytes().to_vec());
            self.set(key(self.below(partitions), self.below(items)), value);
            self.pause(20).await;
        }
        self.is_writing.set(false);
        self.history
            .borrow_mut()
            .push((began, BackupTime::now(), self.items()));
    }

    fn has_fault(&self) -> bool {
        self.below(100) < self.faults.get()
    }

    async fn answer(&self, request: &Request) -> Vec<u8> {
        match request {
            Request::Describe { .. } => {
                let mut catalog = Catalog {
                    buckets: vec![BucketEntry::new(BUCKET, "mail".to_owned())],
                    keys: self.keys.borrow().clone(),
                    ..Catalog::default()
                };
                catalog.buckets.extend(
                    self.has_flooded_bucket
                        .get()
                        .then(|| BucketEntry::new(FLOODED, "flooded".to_owned())),
                );
                catalog.buckets.extend(
                    self.has_twin
                        .get()
                        .then(|| BucketEntry::new(TWIN, "twin".to_owned())),
                );
                encode(&Description {
                    cluster: self.id,
                    now_ms: BackupTime::now().0,
                    catalog,
                })
            }
            Request::Now => encode(&BackupTime::now().0),
            Request::ActiveFormat => encode(&self.format.get()),
            Request::Count(_) => encode(&self.rows.borrow().len()),
            Request::Partitions { prefix, after, .. } => {
                encode(&self.partitions(prefix, after.as_ref()))
            }
            Request::Items { reads, .. } => {
                let reads = reads.iter().take(1 + self.below(4) as usize);
                encode(
                    &reads
                        .map(|(partition, keys)| self.page(partition, keys))
                        .collect::<Vec<_>>(),
                )
            }
            Request::Changes {
                bucket: FLOODED, ..
            } => encode(&LoggedChanges::default()),
            Request::Changes { positions, .. } => encode(&self.changes(positions.first())),
            Request::PauseBatches { batch_pause, .. } => {
                self.holds.borrow_mut().push(*batch_pause);
                while self.is_writing.get() {
                    sleep(Duration::from_millis(1)).await;
                }
                encode(&true)
            }
            Request::Release { batch_pause, .. } => {
                let has_lasted = self
                    .holds
                    .borrow_mut()
                    .extract_if(.., |held| held == batch_pause)
                    .count()
                    > 0;
                if !self.stall.get().is_zero() {
                    sleep(self.stall.take()).await;
                }
                encode(&(has_lasted || self.flaw == Some(Flaw::ExpiredPauseConfirmed)))
            }
            Request::Write {
                records,
                is_dry_run,
                ..
            } => {
                assert!(records.is_sorted_by(|a, b| a.key() < b.key()));
                for Record {
                    partition,
                    sort_key,
                    mut values,
                } in records.iter().filter(|_| !is_dry_run).cloned()
                {
                    self.set(
                        (partition, sort_key),
                        values.pop().flatten().map(|value| value.bytes),
                    );
                }
                encode(&(RestoreCounts::default(), Vec::<ChangedItem>::new()))
            }
            Request::RecordSequenceNumber { .. } if self.is_full.get() => encode(&false),
            Request::RecordSequenceNumber { run, number } => {
                self.notes.borrow_mut().insert(*run, *number);
                encode(&true)
            }
            Request::History => encode(&ClusterHistory::default()),
            Request::DeletedKeys => encode(&Vec::<String>::new()),
            Request::Denied(..) => encode(&Vec::<(String, troupe_control::Permissions)>::new()),
            Request::FormerGrants(_) => encode(&None::<Vec<GrantEntry>>),
            Request::RecordedSequenceNumber(run) => {
                encode(&Some(self.notes.borrow().get(run).copied().unwrap_or(0)))
            }
            Request::CreateKey(_) | Request::RestrictKey { .. } => encode(&true),
            Request::Configure(_) => encode(&Vec::<String>::new()),
            Request::CreateBucket(_) => encode(&true),
            Request::SetOrigin(..) => encode(&()),
        }
    }

    fn partitions(&self, prefix: &str, after: Option<&PartitionKey>) -> Vec<ListedPartition> {
        let mut sums: BTreeMap<PartitionKey, (u64, u64, u64)> = BTreeMap::new();
        for ((key, _), (value, digest)) in self.rows.borrow().iter() {
            let sum = sums.entry(key.clone()).or_default();
            *sum = (sum.0 + 1, sum.1 + value.len() as u64, sum.2 ^ digest);
        }
        let listed = sums
            .into_iter()
            .filter(|(key, _)| Some(key) > after && key.as_str().starts_with(prefix));
        let listed = listed.map(|(key, (items, bytes, digest))| ListedPartition {
            key,
            items,
            bytes,
            digest: (!self.has_fault()).then_some(digest),
        });
        listed.take(1 + self.below(8) as usize).collect()
    }

    fn page(&self, partition: &PartitionKey, keys: &Keys) -> ItemsPage {
        let is_asked = |key| match keys {
            Keys::After(last) => Some(key) > last.as_ref(),
            Keys::Logged(keys) => keys.contains(key),
        };
        let rows = self.rows.borrow();
        let mut asked = rows
            .iter()
            .filter(|(key, _)| key.0 == *partition && is_asked(&key.1))
            .map(|(key, (bytes, digest))| {
                let values = vec![Some(RecordValue {
                    bytes: bytes.clone(),
                    expires_ms: None,
                })];
                (
                    Record {
                        partition: partition.clone(),
                        sort_key: key.1.clone(),
                        values,
                    },
                    *digest,
                )
            });
        let items: Vec<_> = asked.by_ref().take(self.below(12) as usize).collect();
        self.items_read.set(self.items_read.get() + items.len());
        ItemsPage {
            items,
            is_last: asked.next().is_none(),
            ..ItemsPage::default()
        }
    }

    fn changes(&self, from: Option<&LogPosition>) -> LoggedChanges {
        let (id, log) = &mut *self.log.borrow_mut();
        *id += u64::from(self.has_fault());
        let start = from
            .filter(|from| from.log.0 == *id)
            .map(|from| from.offset as usize);
        let end = start.map_or(log.len(), |start| log.len().min(start + 30));
        let mut changes = LoggedChanges {
            is_continuous: start.is_some()
                || (from.is_some() && self.flaw == Some(Flaw::GapConcealed)),
            is_caught_up: end == log.len(),
            keys: BTreeMap::new(),
            positions: [(
                NodeId([0; 32]),
                LogPosition {
                    log: LogId(*id),
                    offset: end as u64,
                },
            )]
            .into(),
        };
        for (partition, key) in log[start.unwrap_or(end)..end].iter().cloned() {
            changes.keys.entry(partition).or_default().insert(key);
        }
        changes
    }
}

impl ClusterAccess for Model {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async {
            self.pause(10).await;
            let answer = self
                .answer(&BackupRequest::decode(&request.encode())?.0)
                .await;
            self.pause(10).await;
            if self.has_fault() {
                Err(BackupError::Unavailable("the answer was lost".to_owned()))
            } else {
                (self.interceptor.borrow_mut())(&request.0, answer)
            }
        })
    }
}
