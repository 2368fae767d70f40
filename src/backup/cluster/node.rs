//! The node's side of the requests. It reads and writes through [`Replicas`], as the gateway does.

use super::access::ClusterAccess;
use super::request::{BackupRequest, Description, ItemsPage, Keys, ListedPartition, Request};
use super::settings;
use super::write::{self, reader_of, values_of};
use crate::catalog::Catalog;
use crate::error::BackupError;
use crate::limits::{ITEM_BYTES_FIXED, MESSAGE_BYTES, PARTITION_READS_MAX};
use crate::record::{Record, encode};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use troupe_base::clock::wall_now;
use troupe_base::ids::{BucketId, ClusterId, NodeId, Partition, PartitionKey, SortKey};
use troupe_base::limits::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX};
use troupe_causality::Item;
use troupe_control::{Control, Trusted};
use troupe_replication::index::shell::IndexEntry;
use troupe_replication::range_read::core::ReadProgress;
use troupe_replication::range_read::cursor::{PageLimits, Selection};
use troupe_replication::{ReadError, Replicas};
use troupe_store::digest::item_digest;
use troupe_store::range::KeyRange;

/// Answers the requests of backups and restores. Its caller has authorised them.
#[derive(Clone)]
pub struct BackupService {
    /// This node.
    pub node: NodeId,
    /// For items.
    pub replicas: Replicas,
    /// For buckets and keys.
    pub control: Control,
}

impl ClusterAccess for BackupService {
    fn call<'a>(&'a self, request: &'a BackupRequest) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(self.answer(&request.0))
    }
}

impl BackupService {
    /// The cluster and its nodes, if this node serves it.
    pub(crate) fn membership(&self) -> Result<(ClusterId, Vec<NodeId>), BackupError> {
        let control = self.control.snapshot();
        match (control.cluster, &control.trusted) {
            (Some(cluster), Trusted::Nodes(nodes)) if nodes.contains(&self.node) => match self.control.serves() {
                true => Ok((cluster, nodes.iter().copied().collect())),
                false => Err(BackupError::Unavailable("the node has not reached the other nodes".to_owned())),
            },
            _ => Err(BackupError::Refused(
                "this node has no role in a layout: give it one with `troupe layout assign`, or use another node".to_owned(),
            )),
        }
    }

    async fn answer(&self, request: &Request) -> Result<Vec<u8>, BackupError> {
        let (BackupService { replicas, control, .. }, (cluster, nodes)) = (self, self.membership()?);
        Ok(match request {
            Request::Describe { with_secrets } => {
                let (now_ms, catalog) = (wall_now().0, Catalog::of(&control.snapshot(), *with_secrets));
                encode(&Description { cluster, now_ms, catalog })
            }
            Request::Now => encode(&wall_now().0),
            Request::Count(buckets) => {
                let totals = replicas.bucket_totals(buckets).await.held;
                encode(&totals.values().map(|total| total.counters.entries).sum::<u64>())
            }
            Request::Partitions { bucket, prefix, after } => {
                encode(&self.partitions(*bucket, prefix, after.as_ref()).await?)
            }
            Request::Items { bucket, reads } => encode(&self.pages(*bucket, reads).await?),
            Request::Changes { bucket, positions } => {
                encode(&replicas.logged_changes(*bucket, positions, MESSAGE_BYTES).await?)
            }
            Request::Hold { bucket, hold } => encode(&replicas.hold_batches(&nodes, *bucket, *hold).await),
            Request::Release { bucket, hold } => {
                encode(&replicas.release_batches(&nodes, *bucket, *hold).await)
            }
            Request::Write { bucket, mode, is_dry_run, records } => {
                let is_open =
                    || control.snapshot().bucket(*bucket).is_some_and(|bucket| bucket.closed.is_none());
                let (counts, writes) = write::plan(replicas, *bucket, is_open(), *mode, records).await?;
                match is_dry_run {
                    true => {}
                    false if is_open() => write::store(replicas, writes).await?,
                    false => return Err(BackupError::NoSuchBucket(bucket.to_string())),
                }
                encode(&counts)
            }
            Request::CreateBucket(id) => encode(&settings::create_bucket(control, *id).await?),
            Request::CreateKey(key) => encode(&settings::create_key(control, key).await?),
            Request::RestrictKey(key) => encode(&settings::restrict_key(control, key).await?),
            Request::Configure(bucket) => encode(&settings::configure(control, bucket).await?),
        })
    }

    async fn partitions(
        &self,
        bucket: BucketId,
        prefix: &str,
        after: Option<&PartitionKey>,
    ) -> Result<Vec<ListedPartition>, BackupError> {
        let mut range = KeyRange::prefix(prefix);
        after.inspect(|after| range.pass(after.as_str()));
        let (mut index, mut page, mut bytes) = (self.replicas.index(bucket, range, None), Vec::new(), 0);
        while bytes < PAGE_BYTES_MAX
            && let IndexEntry::Partition(key, counters, digest) = index.next().await?
        {
            bytes += ITEM_BYTES_FIXED + key.len();
            let key = PartitionKey::new(&key).map_err(|_| BackupError::Protocol)?;
            page.push(ListedPartition { key, items: counters.entries, bytes: counters.bytes, digest });
        }
        Ok(page)
    }

    async fn pages(
        &self,
        bucket: BucketId,
        reads: &[(PartitionKey, Keys)],
    ) -> Result<Vec<ItemsPage>, BackupError> {
        let read = reads
            .iter()
            .take(PAGE_ITEMS_MAX)
            .map(|(key, keys)| self.page(Partition::new(bucket, key.clone()), keys, reads.len() == 1));
        let (mut read, mut pages, mut bytes) =
            (stream::iter(read).buffered(PARTITION_READS_MAX), Vec::new(), 0);
        while bytes < MESSAGE_BYTES
            && let Some(page) = read.try_next().await?
        {
            bytes += page.items.iter().map(|(record, _)| record.weight()).sum::<usize>();
            pages.push(page);
        }
        Ok(pages)
    }

    /// Only a read that `is_alone` gets large items and a long page, which bounds the memory of concurrent reads.
    async fn page(
        &self,
        partition: Partition,
        keys: &Keys,
        is_alone: bool,
    ) -> Result<ItemsPage, BackupError> {
        let mut reader = reader_of(match keys {
            Keys::After(last) => {
                let mut range = KeyRange::all();
                last.iter().for_each(|last| range.pass(last.as_str()));
                Selection::Range(range)
            }
            Keys::Logged(keys) => Selection::Keys(keys.clone()),
        })?;
        let (bytes_max, item_bytes_max) =
            if is_alone { (MESSAGE_BYTES, usize::MAX) } else { (2 * PAGE_BYTES_MAX, PAGE_BYTES_MAX) };
        let (limits, mut page, mut bytes) =
            (PageLimits { item_bytes_max, ..PageLimits::default() }, ItemsPage::default(), 0);
        while !page.is_last && bytes < bytes_max {
            let emit = &mut |key: &str, item: &Item<'_>| {
                let Ok(sort_key) = SortKey::new(key) else { return };
                let record = Record { partition: partition.key.clone(), sort_key, values: values_of(item) };
                bytes += record.weight();
                page.items.push((record, item_digest(partition.hash, key, item)));
            };
            let progress = match keys {
                Keys::After(_) => self.replicas.read_page(&partition, &mut reader, limits, emit).await,
                Keys::Logged(_) => {
                    self.replicas.read_logged(&partition, &mut reader, limits, &mut page.unread, emit).await
                }
            };
            match progress {
                Err(ReadError::TooLarge(_)) => break,
                progress => page.is_last = progress? != ReadProgress::More,
            }
        }
        Ok(page)
    }
}
