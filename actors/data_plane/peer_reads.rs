//! Serves other nodes' read requests from this node's replicas, and encodes the responses.

use crate::totals;
use futures_util::future::join_all;
use std::borrow::Cow;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;
use troupe_base::ids::{BucketId, ItemKey, NodeId, PartitionHash, SortKey, WriterId};
use troupe_base::limits::READ_BATCH_BYTES_MAX;
use troupe_base::tenant::cpu::time_sliced;
use troupe_causality::{Context, Item};
use troupe_control::layout::ShardSet;
use troupe_quorum::ReadError;
use troupe_quorum::local_replica::{self, PageReply, PageRequest, Pages, Vote};
use troupe_quorum::message::{
    ChangedKeysAnswer, DigestAnswer, ItemsAnswer, Message, MessageError, PageAnswer, PageForm,
    PageRows, PartitionRow, PartitionsAnswer, StateAnswer, WireClock, WireHash, WireItem,
    WireItemRead, WireQuery, WireRange, WireSelection, WireState, encode,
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
            } => {
                let key = self.or_malformed(item_key(partition, sort_key))?;
                self.item_digest(&key).await
            }
            Message::ItemState {
                partition,
                sort_key,
                bytes_max,
            } => {
                let key = self.or_malformed(item_key(partition, sort_key))?;
                self.item_state(&key, bytes_max).await
            }
            Message::Items { reads, wait_ms } => {
                time_sliced(pin!(self.items(&reads, wait_ms))).await
            }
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

    /// Reads several items. Leaves out each item that cannot be read or is not in memory after
    /// `wait_ms`, and the items that follow once [`READ_BATCH_BYTES_MAX`] have been read.
    async fn items(&self, reads: &[WireItemRead<'_>], wait_ms: u16) -> Answer {
        let shards = self.router.shards();
        let open = |read: &WireItemRead<'_>| item_key(read.partition, read.sort_key);
        let keys: Vec<ItemKey> = self.or_malformed(reads.iter().map(open).collect())?;

        let mut is_fetched = vec![false; reads.len()];
        let fetches = keys
            .iter()
            .zip(&mut is_fetched)
            .map(async |(key, is_fetched)| {
                *is_fetched = local_replica::fetch_item(shards, key).done().await.is_ok();
            });
        let _ = timeout(Duration::from_millis(wait_ms.into()), join_all(fetches)).await;
        let fetched = (0..reads.len()).filter(|at| is_fetched[*at]);

        let mut answers = vec![Vec::new(); reads.len()];
        let mut bytes_left = READ_BATCH_BYTES_MAX;
        let mut hashed = Vec::new();
        for at in fetched {
            match reads[at].bytes_max.map(saturated) {
                None => hashed.push(at),
                Some(_) if bytes_left == 0 => {}
                Some(bytes_max) => {
                    let state =
                        local_replica::fetched_state(shards, &keys[at], bytes_max, |vote| {
                            let answer = encode_state(&vote);
                            let bytes = vote.reply.0.err().unwrap_or(answer.len());
                            bytes_left = bytes_left.saturating_sub(bytes);
                            answer
                        });
                    answers[at] = state.unwrap_or_default();
                }
            }
        }

        let hashed_keys: Vec<&ItemKey> = hashed.iter().map(|at| &keys[*at]).collect();
        let votes = local_replica::fetched_hashes(shards, &hashed_keys, &mut bytes_left);
        for (at, vote) in hashed.into_iter().zip(self.or_failed(votes)?) {
            answers[at] = vote.map_or_default(|vote| encode_digest(&vote));
        }

        let answers: ItemsAnswer<'_> = answers.iter().map(Vec::as_slice).collect();
        Ok(answers.encode())
    }

    async fn item_digest(&self, key: &ItemKey) -> Answer {
        let vote = self.or_failed(local_replica::item_hash(self.router.shards(), key).await)?;
        Ok(encode_digest(&vote))
    }

    async fn item_state(&self, key: &ItemKey, bytes_max: u64) -> Answer {
        let shards = self.router.shards();
        let answer = local_replica::item_state(shards, key, saturated(bytes_max), |vote| {
            encode_state(&vote)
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

fn encode_digest(vote: &Vote<Option<u64>>) -> Vec<u8> {
    let answer = DigestAnswer {
        may_vote: vote.counts,
        hash: vote.reply.map(WireHash),
    };
    answer.encode()
}

fn encode_state(vote: &Vote<(Result<Item<'_>, usize>, Context)>) -> Vec<u8> {
    let (item, clock) = &vote.reply;
    let answer = StateAnswer {
        may_vote: vote.counts,
        clock: WireClock::of(clock),
        item: WireState::of(item),
    };
    answer.encode()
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
