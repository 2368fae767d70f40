//! The index of a bucket over all nodes that hold parts of it: what asks, for [`crate::replication::index::core`], which decides.

use crate::ids::{BucketId, NodeId, Partition, PartitionKey, ShardIndex, SortKey};
use crate::layout::Layout;
use crate::limits::{COUNT_REPAIRS_MAX, INDEX_PAGE_ROWS_MAX};
use crate::replication::index::core::{CountedPartition, IndexRead, Next, PartitionsPage, ReadSets};
use crate::replication::index::outline::counters_of_outline;
use crate::replication::message::{Form, Message, PartitionsAnswer, WireRange};
use crate::replication::range_read::cursor::{PageLimits, Selection};
use crate::replication::range_read::merge::{ReplicaPage, merge_pages};
use crate::replication::range_read::shell::{Question, Shown};
use crate::replication::replicas::{ReadError, Replicas};
use crate::replication::serve;
use crate::store::counters::PartitionCounters;
use crate::store::range::KeyRange;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use std::borrow::Cow;
use std::collections::BTreeSet;

impl Replicas {
    /// A reader of the index over all nodes that hold parts of it.
    pub fn index(&self, bucket: BucketId, range: KeyRange, limit: Option<u64>) -> IndexPages {
        let layout = self.layout();
        let (sets, nodes) = self.read_sets(&layout);
        let read = IndexRead::new(bucket, sets, nodes, range, limit);
        IndexPages { replicas: self.clone(), reads_by: layout.reads_by(), bucket, read }
    }

    /// The replicas that are read, and all their nodes, the nearest first.
    fn read_sets(&self, layout: &Layout) -> (ReadSets, Vec<NodeId>) {
        let mut sets = ReadSets { sets: Vec::new(), by_shard: Vec::new() };
        for shard in ShardIndex::all() {
            let set = layout.read_set(shard);
            let set = (set.nodes.to_vec(), set.read_quorum);
            let known = sets.sets.iter().rposition(|known| *known == set);
            let at = known.unwrap_or_else(|| {
                sets.sets.push(set);
                sets.sets.len() - 1
            });
            // No more sets than shards.
            sets.by_shard.push(u16::try_from(at).unwrap_or(u16::MAX));
        }
        let nodes: BTreeSet<NodeId> = sets.sets.iter().flat_map(|(nodes, _)| nodes.iter().copied()).collect();
        (sets, self.nearest(&Vec::from_iter(nodes)))
    }
}

/// The index while it is read.
pub struct IndexPages {
    replicas: Replicas,
    /// The layout version whose replicas `read` asks.
    reads_by: u64,
    bucket: BucketId,
    read: IndexRead,
}

/// What comes next in an index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Listed {
    /// A partition.
    Partition(String, PartitionCounters),
    /// Nothing is left, or the limit is reached: then this is the first key that was not shown.
    End(Option<String>),
}

impl IndexPages {
    /// The next partition.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn next(&mut self) -> Result<Listed, ReadError> {
        loop {
            // Held for one step.
            let layout = self.replicas.layout();
            if std::mem::replace(&mut self.reads_by, layout.reads_by()) != layout.reads_by() {
                let (sets, nodes) = self.replicas.read_sets(&layout);
                self.read.move_to(sets, nodes);
            }
            match self.read.proceed() {
                Next::Ask(asks) => self.ask(asks).await,
                Next::Count(key, nodes) => self.count(key, &nodes).await,
                Next::Show(key, counters) => return Ok(Listed::Partition(key, counters)),
                Next::End(next) => return Ok(Listed::End(next)),
                Next::Unavailable => return Err(ReadError::Unavailable),
            }
        }
    }

    async fn ask(&mut self, asks: Vec<(NodeId, KeyRange)>) {
        let nodes: Vec<NodeId> = asks.iter().map(|(node, _)| *node).collect();
        let asks = asks.iter().map(|(node, range)| self.partitions_at(*node, range));
        for (node, page) in nodes.into_iter().zip(join_all(asks).await) {
            match page {
                Some(page) => self.read.page(node, page),
                None => self.read.failed(node),
            }
        }
    }

    fn partitions_at(&self, node: NodeId, range: &KeyRange) -> BoxFuture<'static, Option<PartitionsPage>> {
        let inner = &self.replicas.inner;
        if node == inner.node {
            let page = serve::partitions(&inner.shards, self.bucket, range, INDEX_PAGE_ROWS_MAX);
            let page = page.inspect_err(|error| log::error!("the index is read at other nodes: {error}"));
            return Box::pin(std::future::ready(page.ok().map(partitions_page)));
        }
        let rows_max = u32::try_from(INDEX_PAGE_ROWS_MAX).unwrap_or(u32::MAX);
        let question = Message::PartitionsPage { bucket: self.bucket, range: WireRange::of(range), rows_max };
        let answer = self.replicas.ask(node, &question);
        Box::pin(async move {
            let body: Bytes = answer.await.ok()?;
            PartitionsAnswer::decode(&body).ok().map(partitions_page)
        })
    }

    /// Counts a partition over the merged keys of its replicas, and has those repaired that differ.
    async fn count(&mut self, key: String, nodes: &[NodeId]) {
        let Ok(name) = PartitionKey::new(&key) else {
            return self.read.counted(key, PartitionCounters::default());
        };
        let partition = Partition::new(self.bucket, name);
        let mut selection = Selection::Range(KeyRange::all());
        let (mut counters, mut differing) = (PartitionCounters::default(), Vec::new());
        loop {
            let question = Question {
                partition: &partition,
                selection: &selection,
                limits: PageLimits::default(),
                wants_hashes: false,
            };
            let forms = std::iter::repeat(Form::Outlines);
            let mut pages = Vec::new();
            for shown in self.replicas.ask_all(nodes, forms, question).await {
                match shown {
                    Ok(Shown::States(page)) => pages.push(page),
                    Ok(Shown::Hashes(_) | Shown::Larger(_)) => return self.read.failed(nodes[pages.len()]),
                    Err(node) => return self.read.failed(node),
                }
            }
            let hashes: Vec<BTreeSet<(String, u64)>> = pages.iter().map(ReplicaPage::hashes).collect();
            let merged = merge_pages(pages, false);
            for (key, item) in &merged.items {
                counters = counters.and(counters_of_outline(item));
                let held = (key.to_string(), item.state_hash());
                if hashes.iter().any(|hashes| !hashes.contains(&held)) && differing.len() < COUNT_REPAIRS_MAX
                {
                    differing.extend(SortKey::new(key));
                }
            }
            match merged.upto {
                Some(upto) => selection.pass(&upto),
                None => break,
            }
        }
        self.repair_later(partition, differing);
        self.read.counted(key, counters);
    }

    /// A read repairs what it finds to differ.
    fn repair_later(&self, partition: Partition, keys: Vec<SortKey>) {
        let replicas = self.replicas.clone();
        self.replicas.inner.runtime.spawn(async move {
            for key in keys {
                let _ = replicas.item(&replicas.layout(), &partition, &key, usize::MAX).await;
            }
        });
    }
}

fn partitions_page(answer: PartitionsAnswer<'_>) -> PartitionsPage {
    let row = |row: crate::replication::message::PartitionRow<'_>| CountedPartition {
        key: row.key.into_owned(),
        counters: row.counters,
        digest: row.digest.0,
    };
    PartitionsPage {
        rows: answer.rows.into_iter().map(row).collect(),
        upto: answer.upto.map(Cow::into_owned),
        voteless: answer.voteless.iter().filter_map(|shard| ShardIndex::new(usize::from(*shard))).collect(),
    }
}
