//! Lists the partitions of a bucket with exact counters.

pub mod core;

use self::core::{IndexRead, IndexStep, ReadSets};
use crate::error::ReadError;
use crate::item_read;
use crate::local_replica::{self, PageRequest};
use crate::message::{Message, PageForm, PartitionRow, PartitionsAnswer, WireRange};
use crate::page::items::PageQuery;
use crate::page::merge::{ReplicaPage, merge_pages};
use crate::page::outline::counters_of_outline;
use crate::page::partitions::{CountedPartition, LocalIndexReader, LocalIndexStep, PartitionsPage};
use crate::page::{PageLimits, Selection};
use crate::range_read::fetch::{PageFailure, state_pages};
use crate::repair::RepairTime;
use crate::router::Router;
use futures_util::future::join_all;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, ShardIndex, SortKey};
use troupe_base::limits::COUNT_REPAIRS_MAX;
use troupe_control::layout::Layout;
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

/// An iterator over a bucket's partitions. It holds no `Layout` between entries, and adapts to
/// layout changes.
pub struct IndexPages {
    router: Arc<Router>,
    bucket: BucketId,
    state: State,
}

enum State {
    /// The fast path while this node is the only replica of all shards. Otherwise a quorum read
    /// continues with the unread range `rest` and the remaining `limit`.
    Sole {
        reader: LocalIndexReader,
        rest: KeyRange,
        limit: Option<u64>,
    },
    /// A listing at read quorums. `reads_by` is the layout version whose replicas `read` queries.
    Quorum { read: Box<IndexRead>, reads_by: u64 },
}

/// One result of a listing of a bucket's partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IndexEntry {
    /// A partition's key and counters, and its digest if the replicas agree on it.
    Partition(String, PartitionCounters, Option<u64>),
    /// The end of the listing. If the limit ended the listing, contains the first key that was not
    /// returned.
    End(Option<String>),
}

impl IndexPages {
    pub fn new(
        router: Arc<Router>,
        bucket: BucketId,
        rest: KeyRange,
        limit: Option<u64>,
    ) -> IndexPages {
        let reader = LocalIndexReader::new(&rest, limit);
        IndexPages {
            router,
            bucket,
            state: State::Sole {
                reader,
                rest,
                limit,
            },
        }
    }

    /// Returns the next partition, or the end of the listing.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`], [`ReadError::DataLost`] or [`ReadError::Store`].
    pub async fn next(&mut self) -> Result<IndexEntry, ReadError> {
        loop {
            if let Some(entry) = self.step().await? {
                return Ok(entry);
            }
        }
    }

    /// Performs one step of the listing. Returns `None` if the step produced no entry, for example
    /// because it only fetched a page or recounted a partition.
    async fn step(&mut self) -> Result<Option<IndexEntry>, ReadError> {
        let router = &self.router;
        let bucket = self.bucket;
        let (reader, rest, limit) = match &mut self.state {
            State::Sole {
                reader,
                rest,
                limit,
            } => (reader, rest, limit),
            State::Quorum { read, reads_by } => {
                return step_at_quorum(router, bucket, read, reads_by).await;
            }
        };

        match reader.proceed() {
            LocalIndexStep::Ask(range) => {
                let layout = router.layout();
                if reads_all_alone(router, &layout)? {
                    read_own_page(router, bucket, &range, reader).await?;
                } else {
                    let (sets, nodes) = read_sets(router, &layout);
                    let read = IndexRead::new(bucket, sets, nodes, rest.clone(), *limit);
                    self.state = State::Quorum {
                        read: Box::new(read),
                        reads_by: layout.reads_by(),
                    };
                }
                Ok(None)
            }
            LocalIndexStep::Emit(key, partition) => {
                rest.pass(&key);
                *limit = limit.map(|limit| limit.saturating_sub(1));
                let entry = IndexEntry::Partition(key, partition.counters, Some(partition.digest));
                Ok(Some(entry))
            }
            LocalIndexStep::End(next) => Ok(Some(IndexEntry::End(next))),
        }
    }
}

/// Returns whether [`Router::reads_alone`] holds for every shard. Any shard may have partitions of
/// the bucket, so one that has lost rows fails the listing.
fn reads_all_alone(router: &Router, layout: &Layout) -> Result<bool, ReadError> {
    for shard in ShardIndex::all() {
        if !router.reads_alone(layout, shard)? {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn read_own_page(
    router: &Router,
    bucket: BucketId,
    range: &KeyRange,
    reader: &mut LocalIndexReader,
) -> Result<(), ReadError> {
    let shards = router.shards();
    let rows_max = PageLimits::default().index_rows_max;
    let page = local_replica::fetch_index_page(shards, bucket, range, rows_max).await?;
    let has_more = page.upto.is_some();
    reader.page(page);

    // Yield, because any number of consecutive pages may contain only empty partitions.
    if has_more {
        tokio::task::yield_now().await;
    }
    Ok(())
}

async fn step_at_quorum(
    router: &Arc<Router>,
    bucket: BucketId,
    read: &mut IndexRead,
    reads_by: &mut u64,
) -> Result<Option<IndexEntry>, ReadError> {
    // Hold the layout for one step only.
    let layout = router.layout();
    if *reads_by != layout.reads_by() {
        *reads_by = layout.reads_by();
        let (sets, nodes) = read_sets(router, &layout);
        read.move_to(sets, nodes);
    }

    match read.proceed() {
        IndexStep::Ask(asks) => {
            Box::pin(ask_all(router, bucket, read, asks)).await;
            Ok(None)
        }
        IndexStep::Count(key, nodes) => {
            match Box::pin(recount(router, bucket, &key, &nodes)).await {
                Ok(counters) => read.counted(key, counters),
                Err(PageFailure::Replica(node)) => read.failed(node),
                // Outlines have no size limit.
                Err(PageFailure::TooLarge(_)) => return Err(ReadError::Unavailable),
            }
            Ok(None)
        }
        IndexStep::Emit(key, counters, digest) => {
            Ok(Some(IndexEntry::Partition(key, counters, digest)))
        }
        IndexStep::End(next) => Ok(Some(IndexEntry::End(next))),
        IndexStep::Unavailable => Err(ReadError::Unavailable),
    }
}

/// Returns the read sets of all shards, and the reachable nodes in those sets, nearest first.
pub fn read_sets(router: &Router, layout: &Layout) -> (ReadSets, Vec<NodeId>) {
    let mut sets = ReadSets {
        sets: Vec::new(),
        by_shard: Vec::new(),
    };
    for shard in ShardIndex::all() {
        let set = layout.read_set(shard);
        let set = (set.nodes.to_vec(), set.read_quorum);
        let known = sets.sets.iter().rposition(|known| *known == set);
        let at = known.unwrap_or_else(|| {
            sets.sets.push(set);
            sets.sets.len() - 1
        });
        // There are no more sets than shards.
        sets.by_shard.push(u16::try_from(at).unwrap_or(u16::MAX));
    }

    let nodes: BTreeSet<NodeId> = sets
        .sets
        .iter()
        .flat_map(|(nodes, _)| nodes.iter().copied())
        .collect();
    (sets, router.nearest(&Vec::from_iter(nodes)))
}

async fn ask_all(
    router: &Router,
    bucket: BucketId,
    read: &mut IndexRead,
    asks: Vec<(NodeId, KeyRange)>,
) {
    let pages = join_all(
        asks.iter()
            .map(|(node, range)| partitions_at(router, *node, bucket, range)),
    )
    .await;
    for ((node, _), page) in asks.into_iter().zip(pages) {
        match page {
            Some(page) => read.page(node, page),
            None => read.failed(node),
        }
    }
}

/// Reads the first page of the partitions in `range` that `node` stores. Returns `None` if the node
/// does not return a page.
pub async fn partitions_at(
    router: &Router,
    node: NodeId,
    bucket: BucketId,
    range: &KeyRange,
) -> Option<PartitionsPage> {
    let rows_max = PageLimits::default().index_rows_max;
    if node == router.node() {
        let page = local_replica::partitions(router.shards(), bucket, range, rows_max).await;
        return local_replica::or_log(page);
    }

    let rows_max = u32::try_from(rows_max).unwrap_or(u32::MAX);
    let message = Message::PartitionsPage {
        bucket,
        range: WireRange::of(range),
        rows_max,
    };
    let body = router.ask(node, &message).await.ok()?;
    let answer = PartitionsAnswer::decode(&body).ok()?;

    let row = |row: PartitionRow<'_>| CountedPartition {
        key: row.key.into_owned(),
        counters: row.counters,
        digest: row.digest.0,
    };
    Some(PartitionsPage {
        rows: answer.rows.into_iter().map(row).collect(),
        upto: answer.upto.map(Cow::into_owned),
        voteless: answer
            .voteless
            .iter()
            .filter_map(|shard| ShardIndex::new(usize::from(*shard)))
            .collect(),
    })
}

/// Computes the counters of the partition `key` by merging its items from `nodes`. Only outlines
/// (value lengths and hashes) are transferred. Also starts a background read repair of items that
/// differ.
async fn recount(
    router: &Arc<Router>,
    bucket: BucketId,
    key: &str,
    nodes: &[NodeId],
) -> Result<PartitionCounters, PageFailure> {
    let Ok(key) = PartitionKey::new(key) else {
        return Ok(PartitionCounters::default());
    };
    let partition = Partition::new(bucket, key);
    let mut selection = Selection::Range(KeyRange::all());
    let mut counters = PartitionCounters::default();
    let mut differing = Vec::new();

    loop {
        let limits = PageLimits::default();
        let queries = &[PageQuery::new(&selection, limits.items_max, true)];
        let request = PageRequest {
            partition: partition.hash,
            queries,
            limits,
        };
        let pages = state_pages(router, nodes, PageForm::Outlines, request).await?;
        let hashes: Vec<BTreeSet<(String, u64)>> = pages.iter().map(ReplicaPage::hashes).collect();
        let mut merged = merge_pages(pages, false);

        let now = router.shards().time().now();
        for (key, item) in &mut merged.items {
            // Compute the hash first, because expiring values changes it.
            let state = (key.to_string(), item.state_hash());
            item.expire(now);
            counters = counters.and(counters_of_outline(item));

            let differs = hashes.iter().any(|hashes| !hashes.contains(&state));
            if differs && differing.len() < COUNT_REPAIRS_MAX {
                differing.extend(SortKey::new(key));
            }
        }

        match merged.upto {
            Some(upto) => selection.pass(&upto),
            None => break,
        }
    }

    router.spawn(repair(Arc::clone(router), partition, differing));
    Ok(counters)
}

/// Reads each of `sort_keys` at a quorum, to trigger read repair of stale replicas. Errors are
/// ignored.
async fn repair(router: Arc<Router>, partition: Partition, sort_keys: Vec<SortKey>) {
    for sort_key in sort_keys {
        let key = ItemKey {
            partition: partition.hash,
            sort_key,
        };
        let _ = item_read::read(
            &router,
            &partition,
            &key,
            usize::MAX,
            RepairTime::BeforeAnswer,
            |_| (),
        )
        .await;
    }
}
