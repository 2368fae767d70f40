//! The client with which backups and restores access a cluster through one of its nodes.

pub(crate) mod node;
pub(crate) mod request;
mod write;

use super::error::BackupError;
use super::limits::{CLUSTER_TIMEOUT, REQUEST_TIMEOUT, RETRY_BACKOFF};
use super::record::{Record, decode};
use super::repository::names::RunId;
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, TryStreamExt, stream};
use request::{BackupRequest, Description, ItemsPage, Keys, ListedPartition, Request};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep, timeout};
use troupe_base::format::FormatVersion;
use troupe_base::ids::{BucketId, NodeId, PartitionKey, SortKey};
use troupe_base::limits::PAGE_ITEMS_MAX;

/// A transport that delivers backup requests to a node's [`super::BackupService`].
pub trait ClusterAccess {
    /// Sends `request` and returns the encoded response. If this fails with
    /// [`BackupError::Unavailable`], the caller retries the request.
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>>;
}

/// A client for the cluster that is being backed up or restored. It retries requests while the
/// cluster is unavailable.
#[derive(Clone, Copy)]
pub struct Cluster<'a>(pub &'a dyn ClusterAccess);

impl<'a> Cluster<'a> {
    pub(crate) async fn ask<T: DeserializeOwned>(self, request: Request) -> Result<T, BackupError> {
        let request = BackupRequest(request);
        let began = Instant::now();
        loop {
            let silent = |_| {
                Err(BackupError::Unavailable(
                    "the node does not answer: try another one".to_owned(),
                ))
            };
            match timeout(REQUEST_TIMEOUT, self.0.call(&request))
                .await
                .unwrap_or_else(silent)
            {
                Err(BackupError::Unavailable(_)) if began.elapsed() < CLUSTER_TIMEOUT => {
                    sleep(RETRY_BACKOFF).await;
                }
                answer => return decode(&answer?).ok_or(BackupError::Protocol),
            }
        }
    }

    pub(crate) async fn describe(self, with_secrets: bool) -> Result<Description, BackupError> {
        self.ask(Request::Describe { with_secrets }).await
    }

    /// Returns the cluster's active format version.
    pub(crate) async fn active_format(self) -> Result<FormatVersion, BackupError> {
        match self.ask(Request::ActiveFormat).await {
            Err(error @ BackupError::Unavailable(_)) => Err(error),
            // A node of the first release rejects this request. Any other cause of the error also
            // fails the next request.
            format => Ok(format.unwrap_or(FormatVersion::FIRST)),
        }
    }

    /// Records `number` for `run` in the cluster. Returns whether a write quorum has stored it.
    pub(crate) async fn record(self, run: RunId, number: u64) -> Result<bool, BackupError> {
        self.ask(Request::RecordSequenceNumber { run, number })
            .await
    }

    /// Returns the number that is recorded for `run`, which is zero if there is none. Returns
    /// `None` if too few replicas respond to be certain.
    pub(crate) async fn recorded(self, run: RunId) -> Result<Option<u64>, BackupError> {
        self.ask(Request::RecordedSequenceNumber(run)).await
    }

    /// Streams the non-empty partitions of `bucket` whose keys begin with `prefix`, in ascending
    /// order.
    pub(crate) fn partitions(
        self,
        bucket: BucketId,
        prefix: &'a str,
    ) -> impl Stream<Item = Result<ListedPartition, BackupError>> + Unpin + 'a {
        let pages = stream::try_unfold(None, move |after| async move {
            let page: Vec<ListedPartition> = self
                .ask(Request::Partitions {
                    bucket,
                    prefix: prefix.to_owned(),
                    after,
                })
                .await?;
            let last = page.last().map(|last| last.key.clone());
            Ok::<_, BackupError>(
                last.map(|last| (stream::iter(page.into_iter().map(Ok)), Some(last))),
            )
        });
        Box::pin(pages.try_flatten())
    }

    /// Reads the items that `reads` select, and passes each item and its digest to `emit`, in
    /// order. A key in `Keys::Logged` that has no stored row is passed as a deleted item.
    ///
    /// Returns the replicas that did not respond to at least one `Keys::Logged` read.
    pub(crate) async fn read(
        self,
        bucket: BucketId,
        mut reads: &[(PartitionKey, Keys)],
        mut emit: impl AsyncFnMut(Record, u64) -> Result<(), BackupError>,
    ) -> Result<BTreeSet<NodeId>, BackupError> {
        let mut unread = BTreeSet::new();
        while !reads.is_empty() {
            for mut page in self
                .pages(bucket, reads.iter().take(PAGE_ITEMS_MAX).cloned().collect())
                .await?
            {
                let (partition, keys) = reads.split_off_first().ok_or(BackupError::Protocol)?;
                let (mut last, mut awaited): (_, &[SortKey]) = match keys {
                    Keys::After(last) => (last.clone(), &[]),
                    Keys::Logged(keys) => (None, keys),
                };
                let deleted = |key: &SortKey| Record {
                    partition: partition.clone(),
                    sort_key: key.clone(),
                    values: Vec::new(),
                };

                loop {
                    unread.append(&mut page.unread);
                    for (record, digest) in page.items {
                        // The requested keys that sort before this item have no row, so emit them
                        // as deleted.
                        while let Some(key) = awaited.split_off_first() {
                            if *key == record.sort_key {
                                break;
                            }
                            emit(deleted(key), 0).await?;
                        }
                        last = Some(record.sort_key.clone());
                        emit(record, digest).await?;
                    }

                    let rest = match keys {
                        _ if page.is_last => break,
                        Keys::After(_) => Keys::After(last.clone()),
                        Keys::Logged(_) => Keys::Logged(awaited.to_vec()),
                    };
                    page = self
                        .pages(bucket, vec![(partition.clone(), rest)])
                        .await?
                        .swap_remove(0);
                }

                for gone in awaited {
                    emit(deleted(gone), 0).await?;
                }
            }
        }
        Ok(unread)
    }

    /// Requests one page of items for each of `reads`. The node may serve only the first few reads,
    /// but the result always contains at least one page.
    async fn pages(
        self,
        bucket: BucketId,
        reads: Vec<(PartitionKey, Keys)>,
    ) -> Result<Vec<ItemsPage>, BackupError> {
        let pages: Vec<ItemsPage> = self.ask(Request::Items { bucket, reads }).await?;
        if pages.is_empty() {
            Err(BackupError::Protocol)
        } else {
            Ok(pages)
        }
    }
}
