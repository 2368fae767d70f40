//! Scans a bucket and stores its items as *chunks*. Reads from the cluster only the chunks that the
//! repository does not have yet.
//!
//! Consecutive partitions form a *group*. The hash of a partition key decides where a group ends,
//! so a change moves only nearby boundaries (Muthitacharoen et al., "A Low-bandwidth Network File
//! System", 2001). A group's id is a hash of the keys and digests of its partitions, which are
//! available from the bucket's index. A scan can therefore find a stored group without reading its
//! items, without an earlier manifest and without the private key. A large partition is split in
//! the same way by sort key, and its id identifies an object that lists its chunks.

use super::audit::ChunkAudit;
use crate::cluster::Cluster;
use crate::cluster::request::{Keys, ListedPartition};
use crate::error::BackupError;
use crate::limits::{
    CHUNK_BYTES, ITEM_BYTES_FIXED, LOOKUPS_MAX, OBJECT_BYTES, PARTITION_GROUP_BYTES_MAX,
    REQUESTS_MAX,
};
use crate::meter::Meter;
use crate::record::Record;
use crate::repository::encryption::Recipient;
use crate::repository::names::{Baseline, Name, ObjectId, Scan};
use crate::repository::{Repository, intact};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;
use siphasher::sip::SipHasher13;
use std::pin::pin;
use tokio::sync::Semaphore;
use troupe_base::ids::{BucketId, PartitionKey};

pub(super) struct Scanner<'a> {
    pub(super) cluster: Cluster<'a>,
    pub(super) repository: &'a Repository,
    pub(super) audit: &'a ChunkAudit<'a>,
    pub(super) meter: &'a Meter,
    pub(super) bucket: BucketId,
    /// The UTC day on which the scan was requested.
    pub(super) day: u64,
}

/// Identifies the state of a partition by its key, its digest and its number of items. The count is
/// included because it changes when an item expires.
type Version = (PartitionKey, u64, u64);

impl Scanner<'_> {
    pub(super) async fn scan(&self, first_changes: u64) -> Result<Scan, BackupError> {
        let reads = &Semaphore::new(REQUESTS_MAX);
        let mut items = 0;
        let mut bytes = 0;
        let mut baseline = Baseline::default();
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
            baseline.chunks.extend(part.chunks);
            baseline.lists.extend(part.lists);
        }

        let id = self.put_ids(self.id("base", &baseline), &baseline).await?;
        // Check the chunks, because the disk may have been swapped during the scan. Later checks
        // before a manifest look up only the baseline, not its chunks.
        let chunks = baseline.chunks.iter().copied().map(Name::Items);
        self.repository.check_present(chunks).await?;
        Ok(Scan {
            baseline: id,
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

    /// Looks up a group of partitions in the repository, and returns the ids of its objects.
    /// Returns `None` if an object is missing or damaged, or if the replicas disagree on a partition's digest.
    async fn find(&self, group: &[ListedPartition]) -> Result<Option<Baseline>, BackupError> {
        let version = |partition: &ListedPartition| {
            Some((partition.key.clone(), partition.digest?, partition.items))
        };
        let Some(versions) = group.iter().map(version).collect::<Option<Vec<Version>>>() else {
            return Ok(None);
        };

        let chunk = self.id("group", &versions);
        let list = self.id("list", &versions);
        let found = if self.audit.is_reusable(chunk, self.day).await? {
            Baseline {
                chunks: vec![chunk],
                lists: Vec::new(),
            }
        } else if let Some(chunks) = self
            .repository
            .get_if_intact::<Vec<ObjectId>>(Name::Items(list))
            .await?
            && self.audit.are_reusable(&chunks, self.day).await?
        {
            Baseline {
                chunks,
                lists: vec![list],
            }
        } else {
            return Ok(None);
        };

        self.meter
            .advance(group.iter().map(|partition| partition.items).sum());
        Ok(Some(found))
    }

    /// Reads the items of a group of partitions from the cluster, uploads them as chunks, and
    /// returns the ids of the objects. The ids are computed from the items that were actually read,
    /// which may be newer than the index entries in `group`.
    async fn store(&self, group: &[ListedPartition]) -> Result<Baseline, BackupError> {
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
                chunks.push(self.put_chunk(self.id("part", &digests), &records).await?);
                records = Vec::new();
                digests = Vec::new();
                bytes = 0;
            }
            Ok(())
        };
        self.cluster.read(self.bucket, &reads, add).await?;

        let is_split = !chunks.is_empty();
        if !records.is_empty() {
            let id = if is_split {
                self.id("part", &digests)
            } else {
                self.id("group", &versions)
            };
            chunks.push(self.put_chunk(id, &records).await?);
        }
        let lists = if is_split {
            vec![self.put_ids(self.id("list", &versions), &chunks).await?]
        } else {
            Vec::new()
        };
        Ok(Baseline { chunks, lists })
    }

    async fn put_chunk(&self, id: ObjectId, records: &[Record]) -> Result<ObjectId, BackupError> {
        if !self.audit.is_reusable(id, self.day).await? {
            self.repository
                .put_private(Name::Items(id), &records)
                .await?;
        }
        Ok(id)
    }

    async fn put_ids(&self, id: ObjectId, ids: &impl Serialize) -> Result<ObjectId, BackupError> {
        if intact(self.repository.content(Name::Items(id)).await)?.is_none() {
            self.repository.put(Name::Items(id), ids).await?;
        }
        Ok(id)
    }

    /// Computes an object id by hashing `kind`, the recipient, the bucket id and `versions`.
    ///
    /// The recipient is included so that a backup never reuses an object that was encrypted to an
    /// earlier key. The digests in `versions` are hashes of dots (write identifiers), not of
    /// values, so an id cannot be used to confirm a guessed value.
    fn id(&self, kind: &str, versions: &impl Serialize) -> ObjectId {
        ObjectId::of(&(
            kind,
            self.repository.recipient.as_ref().map(Recipient::as_str),
            self.bucket,
            versions,
        ))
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
