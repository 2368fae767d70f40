//! Compares the partitions of several replicas, and repairs those that differ.
//!
//! A cursor that is placed at the end of a change log skips everything that the replica has already
//! committed, including writes that no other replica has yet. A comparison that begins after the
//! cursor was placed finds each such write, and stores it at a write quorum. From then on, every
//! quorum read returns the write, and every read quorum of logs has recorded it.

use crate::range_poll::{Repaired, repair_page};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey, ShardIndex};
use troupe_base::limits::{CHANGE_BYTES_FIXED, WATCH_INDEX_BYTES_MAX};
use troupe_control::layout::Layout;
use troupe_quorum::ReadError;
use troupe_quorum::index::partitions_at;
use troupe_quorum::page::key_order::{accept_if_in_order, is_page_of_range};
use troupe_quorum::page::partitions::PartitionsPage;
use troupe_quorum::router::Router;
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

/// The state of a partition in a few words, which the replicas store with the partition's items.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionSummary {
    /// The digest of the partition's values and tombstones. It does not change when a value expires.
    pub digest: u64,
    /// The counters of the values that have not expired.
    pub counters: PartitionCounters,
}

/// A partition that has a value at some replica. It has a summary if the compared replicas agree,
/// and if every read quorum includes one of them.
pub(crate) type ComparedPartition = (Partition, Option<PartitionSummary>);

/// A comparison of a range of partitions, in ascending order of their keys. It proceeds in batches
/// of about [`WATCH_INDEX_BYTES_MAX`], and holds no `Layout` between steps.
pub(crate) struct Comparison {
    bucket: BucketId,
    /// The partition keys that have not been read yet. `None` at the end of the range.
    rest: Option<KeyRange>,
    batch: Vec<ComparedPartition>,
    /// The partitions of `batch` on which the replicas differ, each with the sort keys that remain
    /// to be repaired.
    differing: VecDeque<(Partition, KeyRange)>,
}

/// The result of one step of a [`Comparison`].
pub(crate) enum Compared {
    /// The next partitions, all of which have been repaired if necessary. The list is empty while
    /// repairs are in progress.
    Partitions(Vec<ComparedPartition>),
    /// These nodes did not respond, or serve no reads. The step has made no progress, and can be
    /// repeated without these nodes.
    Failed(BTreeSet<NodeId>),
    /// The whole range has been compared.
    End,
}

impl Comparison {
    pub(crate) fn new(bucket: BucketId, range: KeyRange) -> Comparison {
        Comparison {
            bucket,
            rest: Some(range).filter(|range| !range.is_empty()),
            batch: Vec::new(),
            differing: VecDeque::new(),
        }
    }

    /// Reads one batch of the partition index at all `nodes`, or repairs one page of items among
    /// them. `nodes` must include a read quorum of every shard.
    ///
    /// # Errors
    /// [`ReadError::TooLarge`] if an item exceeds `item_bytes_max`, [`ReadError::Unavailable`] or
    /// [`ReadError::DataLost`]. The step can be repeated.
    pub(crate) async fn step(
        &mut self,
        router: &Router,
        nodes: &BTreeSet<NodeId>,
        item_bytes_max: usize,
    ) -> Result<Compared, ReadError> {
        let failed = match self.rest.clone() {
            _ if !self.differing.is_empty() => self.repair(router, nodes, item_bytes_max).await?,
            Some(rest) => self.read_index(router, nodes, rest).await?,
            None => return Ok(Compared::End),
        };

        Ok(if !failed.is_empty() {
            Compared::Failed(failed)
        } else if self.differing.is_empty() {
            Compared::Partitions(std::mem::take(&mut self.batch))
        } else {
            Compared::Partitions(Vec::new())
        })
    }

    /// Discards the summaries of the current batch's partitions that satisfy `has_changed`.
    pub(crate) fn forget_summaries(&mut self, has_changed: impl Fn(&Partition) -> bool) {
        for (partition, summary) in &mut self.batch {
            summary.take_if(|_| has_changed(partition));
        }
    }

    /// Returns the bytes of memory that the current batch uses.
    pub(crate) fn pending_bytes(&self) -> usize {
        let keys = self.batch.iter().map(|(partition, _)| &partition.key);
        keys.map(key_bytes).sum()
    }

    /// Reads the next batch from the keys in `rest`. Returns the nodes that have failed.
    async fn read_index(
        &mut self,
        router: &Router,
        nodes: &BTreeSet<NodeId>,
        mut rest: KeyRange,
    ) -> Result<BTreeSet<NodeId>, ReadError> {
        let layout = router.layout();
        let read = async |node: &NodeId| {
            let page = partitions_at(router, *node, self.bucket, &rest).await?;
            let keys = page.rows.iter().map(|row| row.key.as_str());
            let is_in_order = is_page_of_range(&rest, keys, page.upto.as_deref());
            accept_if_in_order(*node, is_in_order).then_some((*node, page))
        };
        let pages = join_all(nodes.iter().map(read)).await;
        let mut pages: BTreeMap<_, _> = pages.into_iter().flatten().collect();

        for shard in ShardIndex::all() {
            let set = layout.read_set(shard);
            if set.count(nodes) < set.read_quorum {
                return Err(ReadError::Unavailable);
            }
            if !router.reads_alone(&layout, shard)? {
                pages.retain(|node, page| {
                    !page.voteless.contains(&shard) || !set.nodes.contains(node)
                });
            }
        }
        if pages.len() < nodes.len() {
            let failed = nodes.iter().filter(|node| !pages.contains_key(node));
            return Ok(failed.copied().collect());
        }

        self.rest = self.add_batch(&layout, &pages).and_then(|upto| {
            rest.pass(&upto);
            (!rest.is_empty()).then_some(rest)
        });
        Ok(BTreeSet::new())
    }

    /// Merges the nodes' `pages` into a batch. Returns the key up to which the batch is complete, or
    /// `None` if the batch reaches the end of the range.
    fn add_batch(
        &mut self,
        layout: &Layout,
        pages: &BTreeMap<NodeId, PartitionsPage>,
    ) -> Option<String> {
        let upto = pages.values().filter_map(|page| page.upto.as_ref()).min();
        let rows = pages.values().flat_map(|page| &page.rows);
        let keys: BTreeSet<&String> = rows.map(|row| &row.key).collect();

        let mut bytes = 0;
        for key in keys {
            if upto.is_some_and(|upto| key > upto) {
                break;
            }
            if let Ok(key) = PartitionKey::new(key) {
                bytes += key_bytes(&key);
                self.add(layout, pages, Partition::new(self.bucket, key));
            }
            if bytes >= WATCH_INDEX_BYTES_MAX {
                return Some(key.clone());
            }
        }
        upto.cloned()
    }

    /// Adds `partition` to the batch, unless only former replicas of its shard list it.
    fn add(
        &mut self,
        layout: &Layout,
        pages: &BTreeMap<NodeId, PartitionsPage>,
        partition: Partition,
    ) {
        let summary_in = |page: &PartitionsPage| {
            let key = partition.key.as_str();
            let at = page.rows.binary_search_by(|row| row.key.as_str().cmp(key));
            let row = &page.rows[at.ok()?];
            Some(PartitionSummary {
                digest: row.digest,
                counters: row.counters,
            })
        };
        let set = layout.read_set(partition.shard());
        let replicas = set.nodes.iter().filter_map(|node| pages.get(node));
        let summaries: Vec<_> = replicas.map(summary_in).collect();
        let Some(first) = summaries.iter().copied().flatten().next() else {
            return;
        };

        let agree = summaries.iter().all(|summary| *summary == Some(first));
        if !agree {
            self.differing
                .push_back((partition.clone(), KeyRange::all()));
        }
        // Otherwise a client could be given the summary of a state that its next read does not return.
        let meets_every_quorum = summaries.len() + set.read_quorum > set.nodes.len();
        let summary = (agree && meets_every_quorum).then_some(first);
        self.batch.push((partition, summary));
    }

    /// Repairs the next page of the first differing partition. Returns the nodes that have failed.
    async fn repair(
        &mut self,
        router: &Router,
        nodes: &BTreeSet<NodeId>,
        item_bytes_max: usize,
    ) -> Result<BTreeSet<NodeId>, ReadError> {
        let Some((partition, rest)) = self.differing.front_mut() else {
            return Ok(BTreeSet::new());
        };
        match repair_page(router, partition, nodes, rest.clone(), item_bytes_max).await? {
            Repaired::Page(Some(unread)) => *rest = unread,
            Repaired::Page(None) => _ = self.differing.pop_front(),
            Repaired::Failed(failed) => return Ok(failed),
        }
        Ok(BTreeSet::new())
    }
}

fn key_bytes(key: &PartitionKey) -> usize {
    CHANGE_BYTES_FIXED + key.as_str().len()
}
