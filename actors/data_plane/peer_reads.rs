//! Serves other nodes' read requests from this node's replicas, and encodes the responses.

use crate::totals;
use std::borrow::Cow;
use std::pin::pin;
use troupe_base::ids::{BucketId, ItemKey, NodeId, PartitionHash, SortKey, WriterId};
use troupe_base::tenant::cpu::time_sliced;
use troupe_control::layout::ShardSet;
use troupe_quorum::ReadError;
use troupe_quorum::local_replica::{self, PageReply, PageRequest, Pages, Vote};
use troupe_quorum::message::{
    ChangedKeysAnswer, DigestAnswer, Message, MessageError, PageAnswer, PageForm, PageRows,
    PartitionRow, PartitionsAnswer, StateAnswer, WireClock, WireHash, WireItem, WireQuery,
    WireRange, WireSelection, WireState, encode,
};
use troupe_quorum::page::PageLimits;
use troupe_quorum::page::items::PageQuery;
use troupe_quorum::page::partitions::PartitionsPage;
use troupe_quorum::router::Router;
use troupe_store::StoreError;
use troupe_store::timelines::StoreProgress;
use troupe_transport::Refusal;

/// An encoded response, or the reason why the request was rejected.
type Answer = Result<Vec<u8>, Refusal>;

/// The handler for read requests from the node `from`.
pub(crate) struct PeerReads<'r> {
    router: &'r Router,
    from: NodeId,
}

impl<'r> PeerReads<'r> {
    pub(crate) fn new(router: &'r Router, from: NodeId) -> PeerReads<'r> {
        PeerReads { router, from }
    }

    /// Executes the read request `message` and returns the encoded response. Rejects any other kind
    /// of message with `Refusal::NotServed`.
    pub(crate) async fn answer(&self, message: Message<'_>) -> Answer {
        let shards = self.router.shards();

        match message {
            Message::ItemDigest {
                partition,
                sort_key,
            } => self.item_digest(partition, sort_key).await,
            Message::ItemState {
                partition,
                sort_key,
                bytes_max,
            } => self.item_state(partition, sort_key, bytes_max).await,
            Message::ItemsPage {
                partition,
                queries,
                bytes_max,
                item_bytes_max,
                form,
            } => {
                let limits = PageLimits {
                    bytes_max: bytes_max as usize,
                    item_bytes_max: saturated(item_bytes_max),
                    ..PageLimits::default()
                };
                self.items_page(partition, &queries, limits, form).await
            }
            Message::PartitionsPage {
                bucket,
                range,
                rows_max,
            } => self.partitions_page(bucket, range, rows_max).await,
            Message::ChangedKeys {
                partition,
                selection,
                marker,
            } => self.changed_keys(partition, selection, marker).await,
            Message::ChangeLog {
                bucket,
                from,
                prefix,
                bytes_max,
            } => {
                let page = shards
                    .change_logs()
                    .read(bucket, from, prefix, bytes_max as usize);
                page.map(|page| encode(&page)).ok_or(Refusal::NotServed)
            }
            Message::BucketTotals { buckets, shards } => {
                let totals::BucketCount { held, shards, .. } =
                    totals::own(self.router, &buckets, &shards);
                Ok(encode(&totals::CollectedTotals { held, shards }))
            }
            Message::RangeTotals {
                bucket,
                range,
                shards,
                rows_max,
            } => self.range_totals(bucket, range, &shards, rows_max).await,
            _ => Err(Refusal::NotServed),
        }
    }

    async fn item_digest(&self, partition: [u8; 16], sort_key: &str) -> Answer {
        let key = self.or_malformed(item_key(partition, sort_key))?;
        let vote = self.or_failed(local_replica::item_hash(self.router.shards(), &key).await)?;
        let answer = DigestAnswer {
            may_vote: vote.counts,
            hash: vote.reply.map(WireHash),
        };
        Ok(answer.encode())
    }

    async fn item_state(&self, partition: [u8; 16], sort_key: &str, bytes_max: u64) -> Answer {
        let key = self.or_malformed(item_key(partition, sort_key))?;
        let shards = self.router.shards();
        let answer = local_replica::item_state(shards, &key, saturated(bytes_max), |vote| {
            let (item, clock) = &vote.reply;
            let answer = StateAnswer {
                may_vote: vote.counts,
                clock: WireClock::of(clock),
                item: WireState::of(item),
            };
            answer.encode()
        });
        self.or_failed(time_sliced(pin!(answer)).await)
    }

    async fn items_page(
        &self,
        partition: [u8; 16],
        queries: &[WireQuery<'_>],
        limits: PageLimits,
        form: PageForm,
    ) -> Answer {
        let open = |query: &WireQuery<'_>| self.or_malformed(query.selection.clone().open());
        let selections = queries.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        let queries = queries.iter().zip(&selections).map(|(query, selection)| {
            PageQuery::new(selection, query.items_max as usize, query.with_tombstones)
        });
        let request = PageRequest {
            partition: PartitionHash(partition),
            queries: &queries.collect::<Vec<_>>(),
            limits,
        };

        let shards = self.router.shards();
        let pages = local_replica::pages(shards, request, form, |vote| {
            encode_pages(&vote, shards.store().timelines().progress())
        });
        self.or_failed(time_sliced(pin!(pages)).await)
    }

    async fn partitions_page(
        &self,
        bucket: BucketId,
        range: WireRange<'_>,
        rows_max: u32,
    ) -> Answer {
        let range = self.or_malformed(range.open())?;
        let shards = self.router.shards();
        let page = local_replica::partitions(shards, bucket, &range, rows_max as usize);
        self.or_failed(time_sliced(pin!(page)).await.map(encode_partitions))
    }

    async fn changed_keys(
        &self,
        partition: [u8; 16],
        selection: WireSelection<'_>,
        marker: Vec<(WriterId, u64)>,
    ) -> Answer {
        let selection = self.or_malformed(selection.open())?;
        let shards = self.router.shards();
        let page =
            local_replica::changed_keys(shards, PartitionHash(partition), &selection, marker);

        match time_sliced(pin!(page)).await {
            Ok(page) => {
                let answer = ChangedKeysAnswer {
                    upto: page.upto.as_deref(),
                    keys: page.keys.iter().map(String::as_str).collect(),
                };
                Ok(answer.encode())
            }
            Err(ReadError::Store(error)) => self.or_failed(Err(error)),
            Err(_) => Err(Refusal::Stopping),
        }
    }

    async fn range_totals(
        &self,
        bucket: BucketId,
        range: WireRange<'_>,
        shards: &ShardSet,
        rows_max: u32,
    ) -> Answer {
        let range = self.or_malformed(range.open())?;
        let page = totals::own_page(self.router, bucket, range, shards, rows_max as usize).await;
        page.map(|page| encode(&page)).ok_or(Refusal::Failed)
    }

    fn or_malformed<T>(&self, opened: Result<T, MessageError>) -> Result<T, Refusal> {
        opened.map_err(|error| malformed(self.from, error))
    }

    fn or_failed<T>(&self, read: Result<T, StoreError>) -> Result<T, Refusal> {
        read.map_err(|error| {
            log::error!("cannot serve a read of {}: {error}", self.from);
            Refusal::Failed
        })
    }
}

fn encode_pages(vote: &Vote<PageReply<'_>>, progress: StoreProgress) -> Vec<u8> {
    let (clock, rows) = match &vote.reply.pages {
        Pages::States(clock, pages) => {
            let pages = pages.iter().map(|page| {
                let rows = page
                    .items
                    .iter()
                    .map(|(key, item)| (key.as_ref(), WireItem::of(item)));
                (page.upto.as_deref(), rows.collect())
            });
            (WireClock::of(clock), PageRows::States(pages.collect()))
        }
        Pages::Hashes(pages) => {
            let pages = pages.iter().map(|page| {
                let rows = page
                    .rows
                    .iter()
                    .map(|(key, hash)| (key.as_str(), WireHash(*hash)));
                (page.upto.as_deref(), rows.collect())
            });
            (WireClock::default(), PageRows::Hashes(pages.collect()))
        }
        Pages::TooLarge(bytes) => (WireClock::default(), PageRows::TooLarge(*bytes as u64)),
    };

    PageAnswer {
        may_vote: vote.counts,
        clock,
        omitted: vote.reply.omitted.map(WireHash),
        rows,
        progress,
    }
    .encode()
}

fn encode_partitions(page: PartitionsPage) -> Vec<u8> {
    let voteless = page
        .voteless
        .iter()
        .filter_map(|shard| u16::try_from(shard.index()).ok())
        .collect();
    let rows = page.rows.into_iter();
    let rows = rows.map(|row| PartitionRow {
        key: row.key.into(),
        counters: row.counters,
        digest: WireHash(row.digest),
    });
    PartitionsAnswer {
        voteless,
        upto: page.upto.map(Cow::Owned),
        rows: rows.collect(),
    }
    .encode()
}

pub(crate) fn item_key(partition: [u8; 16], sort_key: &str) -> Result<ItemKey, MessageError> {
    let sort_key = SortKey::new(sort_key).map_err(|_| MessageError::Malformed)?;
    Ok(ItemKey {
        partition: PartitionHash(partition),
        sort_key,
    })
}

fn saturated(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

pub(crate) fn malformed(from: NodeId, error: MessageError) -> Refusal {
    log::debug!("cannot decode a request from {from}: {error}");
    Refusal::Malformed
}
