//! Scans a bucket and stores its items as *chunks*. Reads from the cluster only the chunks that the
//! repository does not have yet.
//!
//! Consecutive partitions form a *group*. The hash of a partition key decides where a group ends,
//! so a change moves only nearby boundaries (Muthitacharoen et al., "A Low-bandwidth Network File
//! System", 2001). A group's id is a hash of the keys and digests of its partitions, which are
//! available from the bucket's index. A scan can therefore find a stored group without reading its
//! items, without an earlier manifest and without the private key. A large partition is split in
//! the same way by sort key, and its id identifies an object that lists its chunks.

use super::chunks::{ChunkStore, StoredChunk};
use crate::cluster::Cluster;
use crate::cluster::request::{Keys, ListedPartition};
use crate::error::BackupError;
use crate::limits::{
    CHUNK_BYTES, ITEM_BYTES_FIXED, LOOKUPS_MAX, OBJECT_BYTES, PARTITION_GROUP_BYTES_MAX,
    REQUESTS_MAX,
};
use crate::meter::Meter;
use crate::record::Record;
use crate::repository::Repository;
use crate::repository::names::{Name, ObjectId, Scan};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use siphasher::sip::SipHasher13;
use std::pin::pin;
use tokio::sync::Semaphore;
use troupe_base::ids::{BucketId, PartitionKey};

pub(super) struct Scanner<'a> {
    pub(super) cluster: Cluster<'a>,
    pub(super) repository: &'a Repository,
    pub(super) chunks: ChunkStore<'a>,
    pub(super) meter: &'a Meter,
    pub(super) bucket: BucketId,
    /// The UTC day on which the scan was requested.
    pub(super) day: u64,
}

/// Identifies the state of a partition by its key, its digest and its number of items. The count is
/// included because it changes when an item expires.
type Version = (PartitionKey, u64, u64);

/// The objects that store a group of partitions.
struct StoredGroup {
    chunks: Vec<StoredChunk>,
    /// The object that lists the ids of `chunks`, unless the group's own id identifies its chunk.
    list: Option<ObjectId>,
}

impl Scanner<'_> {
    pub(super) async fn scan(&self, first_changes: u64) -> Result<Scan, BackupError> {
        let reads = &Semaphore::new(REQUESTS_MAX);
        let mut items = 0;
        let mut bytes = 0;
        let mut chunks = Vec::new();
        let mut lists = Vec::new();
        let stored = self.groups().map_ok(|group| async move {
            let stored = match self.find(&group).await? {
                Some(stored) => stored,
                None => {
                    let _permit = reads.acquire().await;
                    self.store(&group).await?
                }
            };
            Ok((group, stored))
        });

        let mut stored = pin!(stored.try_buffered(LOOKUPS_MAX));
        while let Some((group, part)) = stored.try_next().await? {
            items += group.iter().map(|partition| partition.items).sum::<u64>();
            bytes += group.iter().map(|partition| partition.bytes).sum::<u64>();
            chunks.extend(part.chunks);
            lists.extend(part.list);
        }

        Ok(Scan {
            baseline: self.chunks.put_baseline(chunks, lists).await?,
            day: self.day,
            inherited: Vec::new(),
            first_changes,
            items,
            bytes,
        })
    }

    fn groups(&self) -> impl Stream<Item = Result<Vec<ListedPartition>, BackupError>> {
        let partitions = self.cluster.partitions(self.bucket, "").fuse();
        stream::try_unfold((partitions, None), async |(mut partitions, large)| {
            if let Some(large) = large {
                return Ok(Some((vec![large], (partitions, None))));
            }
            let mut group = Vec::new();
            let mut bytes = 0;
            while let Some(partition) = partitions.try_next().await? {
                // A large partition forms its own group, so save it for the next step.
                if weight(&partition) >= PARTITION_GROUP_BYTES_MAX && !group.is_empty() {
                    return Ok(Some((group, (partitions, Some(partition)))));
                }
                bytes += weight(&partition);
                let is_last = bytes >= PARTITION_GROUP_BYTES_MAX
                    || is_boundary(partition.key.as_str(), weight(&partition));
                group.push(partition);
                if is_last {
                    break;
                }
            }
            Ok((!group.is_empty()).then_some((group, (partitions, None))))
        })
    }

    /// Looks up a group of partitions in the repository. Returns `None` if one of its chunks cannot
    /// be reused, or if the replicas disagree on a partition's digest.
    async fn find(&self, group: &[ListedPartition]) -> Result<Option<StoredGroup>, BackupError> {
        let version = |partition: &ListedPartition| {
            Some((partition.key.clone(), partition.digest?, partition.items))
        };
        let Some(versions) = group.iter().map(version).collect::<Option<Vec<Version>>>() else {
            return Ok(None);
        };

        let found = match self.chunks.find(self.chunks.id("group", &versions)).await? {
            Some(chunk) => Some(StoredGroup {
                chunks: vec![chunk],
                list: None,
            }),
            None => self.find_listed(self.chunks.id("list", &versions)).await?,
        };

        if found.is_some() {
            self.meter
                .advance(group.iter().map(|partition| partition.items).sum());
        }
        Ok(found)
    }

    /// Looks up the object `list` and all chunks that it lists.
    async fn find_listed(&self, list: ObjectId) -> Result<Option<StoredGroup>, BackupError> {
        let name = Name::Items(list);
        let Some(ids): Option<Vec<ObjectId>> = self.repository.get_if_readable(name).await? else {
            return Ok(None);
        };

        let lookups = stream::iter(ids).map(|id| self.chunks.find(id));
        let mut lookups = lookups.buffered(LOOKUPS_MAX);
        let mut chunks = Vec::new();
        while let Some(found) = lookups.try_next().await? {
            let Some(chunk) = found else { return Ok(None) };
            chunks.push(chunk);
        }
        Ok(Some(StoredGroup {
            chunks,
            list: Some(list),
        }))
    }

    /// Reads the items of a group of partitions from the cluster, uploads them as chunks, and
    /// returns the ids of the objects. The ids are computed from the items that were actually read,
    /// which may be newer than the index entries in `group`.
    async fn store(&self, group: &[ListedPartition]) -> Result<StoredGroup, BackupError> {
        let is_large = group
            .iter()
            .any(|partition| weight(partition) >= PARTITION_GROUP_BYTES_MAX);
        let reads: Vec<_> = group
            .iter()
            .map(|partition| (partition.key.clone(), Keys::After(None)))
            .collect();

        let mut versions = Vec::<Version>::new();
        let mut chunks = Vec::new();
        let mut records = Vec::new();
        let mut digests = Vec::new();
        let mut bytes = 0;
        let add = async |record: Record, digest: u64| {
            let items = u64::from(!record.is_deleted());
            match versions
                .last_mut()
                .filter(|last| last.0 == record.partition)
            {
                Some(last) => {
                    last.1 ^= digest;
                    last.2 += items;
                }
                None => versions.push((record.partition.clone(), digest, items)),
            }
            if record.is_deleted() {
                return Ok(());
            }

            self.meter.advance(1);
            bytes += record.weight();
            let is_last = bytes >= OBJECT_BYTES
                || (is_large && is_boundary(record.sort_key.as_str(), record.weight() as u64));
            digests.push((digest, record.values.len()));
            records.push(record);
            if is_last {
                let id = self.chunks.id("part", &digests);
                let records = std::mem::take(&mut records);
                chunks.push(self.chunks.put(id, records, &digests).await?);
                digests = Vec::new();
                bytes = 0;
            }
            Ok(())
        };
        self.cluster.read(self.bucket, &reads, add).await?;

        // A group's id does not say which items have expired, and two scans can disagree on that. A
        // base of deltas needs an exact id, so a group with expiring values gets a list too.
        let mut values = records.iter().flat_map(|record| &record.values).flatten();
        let needs_exact_id =
            self.chunks.writes_deltas() && values.any(|value| value.expires_ms.is_some());
        let is_listed = !chunks.is_empty() || needs_exact_id;
        if !records.is_empty() {
            let id = if is_listed {
                self.chunks.id("part", &digests)
            } else {
                self.chunks.id("group", &versions)
            };
            chunks.push(self.chunks.put(id, records, &digests).await?);
        }

        let list = is_listed.then(|| self.chunks.id("list", &versions));
        if let Some(list) = list {
            let ids: Vec<ObjectId> = chunks.iter().map(|chunk| chunk.id).collect();
            self.chunks.put_unencrypted(list, &ids).await?;
        }
        Ok(StoredGroup { chunks, list })
    }
}

fn weight(partition: &ListedPartition) -> u64 {
    partition.bytes + partition.items * (ITEM_BYTES_FIXED + partition.key.as_str().len()) as u64
}

/// Decides from the hash of `key` whether a chunk ends after an entry of size `bytes`. On average,
/// returns `true` once per [`CHUNK_BYTES`] of data.
fn is_boundary(key: &str, bytes: u64) -> bool {
    SipHasher13::new().hash(key.as_bytes()) % CHUNK_BYTES < bytes
}
