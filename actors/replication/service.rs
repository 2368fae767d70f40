//! Answers the requests of other nodes: reads through [`local_replica`], writes and subscriptions
//! through the shards.

use crate::revocation_cache::RevocationCache;
use crate::totals;
use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::AbortHandle;
use troupe_base::account::processor::in_turns;
use troupe_base::ids::{BucketId, ItemKey, NodeId, PartitionHash, SortKey};
use troupe_base::limits::SIGNAL_RETRY_MS;
use troupe_causality::SeenMarker;
use troupe_polls::bucket_watch::subscribe_to_log;
use troupe_quorum::ReadError;
use troupe_quorum::history::{self, StoreProgress};
use troupe_quorum::local_replica::{self, PageReply, PageRequest, Pages, Vote};
use troupe_quorum::message::{
    AwaitedState, ChangedKeysAnswer, ChangesAnswer, DigestAnswer, Message, MessageError,
    PageAnswer, PageRows, PartitionRow, PartitionsAnswer, RegisterAnswer, StateAnswer,
    SubscribeAnswer, WireClock, WireHash, WireItem, WireQuery, WireSince, WireState, WireWatched,
    WireWrite, WriteAnswer, encode,
};
use troupe_quorum::page::PageLimits;
use troupe_quorum::page::items::PageQuery;
use troupe_quorum::page::partitions::PartitionsPage;
use troupe_quorum::router::Router;
use troupe_quorum::write::{WriteMode, Writer};
use troupe_shard::{
    BatchPart, Changes, PollError, Quota, Since, UnknownCause, Watched, WriteError,
};
use troupe_store::StoreError;
use troupe_store::range::KeyRange;
use troupe_store::segments::SegmentSet;
use troupe_transactions::{Forwarder, Transactions, settle};
use troupe_transport::{NotSent, PeerService, Refusal, Subsystem};

/// The outcome of a withdrawn request, which may have been proposed already.
const WITHDRAWN: WriteError = WriteError::Unknown(UnknownCause::Remote);

/// The service that other nodes send their replication requests to.
pub struct ReplicaService {
    inner: Arc<Inner>,
}

struct Inner {
    router: Arc<Router>,
    transactions: Arc<Transactions>,
    revocations: Arc<RevocationCache>,
    /// The tasks that signal commits to other nodes, by node and subscription number.
    subscribers: Mutex<BTreeMap<(NodeId, u64), AbortHandle>>,
}

impl ReplicaService {
    pub(super) fn new(
        router: Arc<Router>,
        transactions: Arc<Transactions>,
        revocations: Arc<RevocationCache>,
    ) -> ReplicaService {
        ReplicaService {
            inner: Arc::new(Inner {
                router,
                transactions,
                revocations,
                subscribers: Mutex::default(),
            }),
        }
    }
}

impl PeerService for ReplicaService {
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.answer(from, &body).await.map(Bytes::from) })
    }

    fn on_tell(&self, from: NodeId, body: Bytes) {
        match Message::decode(&body) {
            Ok(Message::Signal { poll, hash }) => {
                self.inner
                    .router
                    .subscriptions()
                    .signalled(from, poll, hash.map(|hash| hash.0));
            }
            Ok(Message::Unsubscribe { poll }) => {
                self.inner
                    .subscribers()
                    .remove(&(from, poll))
                    .as_ref()
                    .map(AbortHandle::abort);
            }
            Ok(Message::Withdraw { call }) => self.inner.router.calls().withdraw(from, call),
            Ok(Message::EarlyOutcomes { proposal, outcomes }) => {
                let calls = &self.inner.transactions.forwarded;
                calls.receive(from, proposal, outcomes);
            }
            Ok(Message::Revoked(revocation)) => self.inner.revocations.learn(*revocation),
            Ok(message) => log::debug!("{from} sent a request as a one-way message: {message:?}"),
            Err(error) => log::debug!("cannot decode a one-way message from {from}: {error}"),
        }
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        self.inner.transactions.batch_gate.link(peer, is_up);
        let finder = self.inner.transactions.leaders.finder();
        finder.link_changed(&self.inner.router, peer, is_up);
        if !is_up {
            self.inner.router.subscriptions().link_lost(peer);
            self.inner.router.calls().link_lost(peer);
            let mut subscribers = self.inner.subscribers();
            let of_peer = subscribers.extract_if((peer, 0)..=(peer, u64::MAX), |_, _| true);
            of_peer.for_each(|(_, task)| task.abort());
        }
    }
}

impl Inner {
    async fn answer(&self, from: NodeId, body: &[u8]) -> Result<Vec<u8>, Refusal> {
        let malformed = |error| malformed(from, error);
        let failed = |error| failed(from, &error);
        let message = Message::decode(body).map_err(malformed)?;
        let shards = self.router.shards();
        if let Some(partition) = message.partition_of_rows()
            && !shards
                .is_soon_verified(partition.shard(), SegmentSet::of([partition]))
                .await
        {
            return Err(Refusal::Busy);
        }
        match message {
            Message::Coordinate {
                version,
                writes,
                wants_receipts,
                quota,
            } => {
                let written = self.write(
                    from,
                    version,
                    writes,
                    quota,
                    WriteMode::Commit { wants_receipts },
                );
                self.router.calls().serve(written).await?
            }
            Message::Settle {
                version,
                shard,
                register,
            } => {
                let layout = self.router.layout();
                // The proposal of a former replica may outrank the registers of those that were
                // made without it.
                let is_current =
                    (layout.oldest_live()..=layout.version().number).contains(&version);
                if !is_current || !layout.is_holder(from, shard) {
                    return Err(Refusal::NotServed);
                }
                drop(layout);
                let settled = settle(
                    &self.router,
                    &self.transactions.leaders,
                    from,
                    shard,
                    *register,
                );
                Ok(encode(&self.router.calls().serve(settled).await?))
            }
            Message::Check {
                version,
                writes,
                quota,
            } => {
                self.write(from, version, writes, quota, WriteMode::DryRun)
                    .await
            }
            Message::Register {
                version,
                shard,
                request,
            } => {
                let layout = self.router.layout();
                // A leader that knows only retired versions was skipped as dead, and its majorities
                // mean nothing.
                let is_served =
                    layout.is_holder(self.router.node(), shard) && layout.oldest_live() <= version;
                drop(layout);
                let reply = if is_served {
                    in_turns(pin!(shards.ask_register(shard, request, false))).await
                } else {
                    Err(WriteError::NotHere)
                };
                Ok(RegisterAnswer(reply).encode())
            }
            Message::ItemDigest {
                partition,
                sort_key,
            } => {
                let key = item_key(partition, sort_key).map_err(malformed)?;
                let vote = local_replica::item_hash(shards, &key)
                    .await
                    .map_err(failed)?;
                Ok(DigestAnswer {
                    may_vote: vote.counts,
                    hash: vote.reply.map(WireHash),
                }
                .encode())
            }
            Message::ItemState {
                partition,
                sort_key,
                bytes_max,
            } => {
                let key = item_key(partition, sort_key).map_err(malformed)?;
                let answer =
                    local_replica::item_state(shards, &key, saturated(bytes_max), |vote| {
                        let item = WireState::of(&vote.reply.0);
                        let clock = WireClock::of(&vote.reply.1);
                        StateAnswer {
                            may_vote: vote.counts,
                            clock,
                            item,
                        }
                        .encode()
                    });
                in_turns(pin!(answer)).await.map_err(failed)
            }
            Message::ItemsPage {
                partition,
                queries,
                bytes_max,
                item_bytes_max,
                form,
            } => {
                let bytes_max = bytes_max as usize;
                let item_bytes_max = saturated(item_bytes_max);
                let limits = PageLimits {
                    bytes_max,
                    item_bytes_max,
                    ..PageLimits::default()
                };
                let open =
                    |query: &WireQuery<'_>| query.selection.clone().open().map_err(malformed);
                let selections = queries.iter().map(open).collect::<Result<Vec<_>, _>>()?;
                let queries = queries.iter().zip(&selections).map(|(query, selection)| {
                    PageQuery::new(selection, query.items_max as usize, query.with_tombstones)
                });
                let partition = PartitionHash(partition);
                let queries = &queries.collect::<Vec<_>>();
                let request = PageRequest {
                    partition,
                    queries,
                    limits,
                };
                let pages = local_replica::pages(shards, request, form, |vote| {
                    encode_pages(&vote, self.router.history().progress())
                });
                in_turns(pin!(pages)).await.map_err(failed)
            }
            Message::PartitionsPage {
                bucket,
                range,
                rows_max,
            } => {
                let range = range.open().map_err(malformed)?;
                let page = local_replica::partitions(shards, bucket, &range, rows_max as usize);
                in_turns(pin!(page))
                    .await
                    .map(encode_partitions)
                    .map_err(failed)
            }
            Message::Subscribe { poll, watched } => {
                self.subscribe(from, poll, watched).await.map_err(malformed)
            }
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
            Message::Changes {
                partition,
                range,
                marker,
                awaited,
            } => {
                let range = range.open().map_err(malformed)?;
                self.changes(
                    PartitionHash(partition),
                    range,
                    SeenMarker { seen: marker },
                    awaited,
                )
                .await
            }
            Message::ChangedKeys {
                partition,
                selection,
                marker,
            } => {
                let selection = selection.open().map_err(malformed)?;
                let page = local_replica::changed_keys(
                    shards,
                    PartitionHash(partition),
                    &selection,
                    marker,
                );
                match in_turns(pin!(page)).await {
                    Ok(page) => {
                        let keys = page.keys.iter().map(String::as_str).collect();
                        Ok(ChangedKeysAnswer {
                            upto: page.upto.as_deref(),
                            keys,
                        }
                        .encode())
                    }
                    Err(ReadError::Store(error)) => Err(failed(error)),
                    Err(_) => Err(Refusal::Stopping),
                }
            }
            Message::BucketTotals { buckets, shards } => {
                Ok(encode(&totals::own(&self.router, &buckets, &shards)))
            }
            Message::History(query) => Ok(encode(&history::answer(&self.router, &query))),
            Message::OutcomeBytes { pool } => {
                Ok(encode(&self.transactions.leaders.outcomes().bytes(pool)))
            }
            Message::RangeTotals {
                bucket,
                range,
                shards,
                rows_max,
            } => {
                let range = range.open().map_err(malformed)?;
                let page =
                    totals::own_page(&self.router, bucket, range, &shards, rows_max as usize).await;
                page.map(|page| encode(&page)).ok_or(Refusal::Failed)
            }
            Message::HoldBatches {
                bucket,
                hold,
                is_held,
                nodes,
            } => Ok(encode(
                &self
                    .transactions
                    .set_hold(&nodes, bucket, hold, is_held)
                    .await,
            )),
            Message::Transact {
                version,
                call,
                waits_for_disk,
                relay_to,
                transaction,
            } => {
                let transaction = Arc::new(transaction.open().map_err(malformed)?);
                let layout = self.router.layout();
                if layout.version().number < version {
                    return Err(Refusal::NotServed);
                }
                let sender = Forwarder { node: from, call };
                let decided = self.transactions.serve(
                    &layout,
                    &transaction,
                    waits_for_disk,
                    sender,
                    relay_to,
                );
                let outcome = self
                    .router
                    .calls()
                    .serve_unless_withdrawn((from, call), decided)
                    .await?;
                if outcome.is_none() {
                    self.transactions
                        .batch_gate
                        .note_undecided(transaction.partition.shard());
                }
                Ok(encode(&outcome.unwrap_or(Err(WITHDRAWN))))
            }
            Message::Probe { leader, padding } if leader == self.router.node() => {
                self.router.calls().serve(async { padding.into() }).await
            }
            Message::Probe { leader, .. } => {
                let finder = self.transactions.leaders.finder();
                let health = finder.offer_relay(&self.router, leader).await;
                let answer = encode(&health.ok_or(Refusal::NotServed)?);
                self.router.calls().serve(async { answer }).await
            }
            Message::Withdraw { .. }
            | Message::EarlyOutcomes { .. }
            | Message::Revoked(_)
            | Message::Unsubscribe { .. }
            | Message::Signal { .. } => Err(Refusal::NotServed),
        }
    }

    /// Coordinates writes of another node's client, by this node's own layout.
    async fn write(
        &self,
        from: NodeId,
        version: u64,
        writes: Vec<WireWrite<'_>>,
        quota: Option<Quota>,
        mode: WriteMode,
    ) -> Result<Vec<u8>, Refusal> {
        let (shard, writes) =
            WireWrite::open_all(writes).map_err(|error| malformed(from, error))?;
        let part = BatchPart {
            shard,
            writes: Arc::new(writes),
        };
        let layout = self.router.layout();
        let outcome = match layout.version().number >= version {
            true => {
                Writer {
                    router: &self.router,
                    quota,
                }
                .write_here(&layout, part, mode)
                .await
            }
            false => Err(WriteError::NoCoordinator),
        };
        if let Err(error @ WriteError::Unreadable(_)) = &outcome {
            log::error!("a write of {from} was refused: {}", error.with_source());
        }
        Ok(WriteAnswer(outcome).encode())
    }

    async fn changes(
        &self,
        partition: PartitionHash,
        range: KeyRange,
        marker: SeenMarker,
        awaited: Option<AwaitedState<'_>>,
    ) -> Result<Vec<u8>, Refusal> {
        let shards = self.router.shards();
        let mut changes = shards
            .changes(partition, range.clone(), marker.clone())
            .await;
        if let (
            Some(awaited),
            Ok(Changes {
                since: Since::Recent(keys),
                ..
            }),
        ) = (awaited, &changes)
            && keys.iter().all(|key| key.as_str() != awaited.sort_key)
        {
            let wait = Duration::from_millis(awaited.wait_ms.into());
            // The report is true whether or not the state has come.
            let _ = tokio::time::timeout(wait, self.await_state(partition, awaited)).await;
            changes = shards.changes(partition, range, marker).await;
        }
        let hashes = match &changes {
            Ok(Changes {
                since: Since::Recent(keys),
                ..
            }) if !keys.is_empty() => {
                in_turns(pin!(local_replica::key_hashes(shards, partition, keys))).await
            }
            Ok(_) | Err(_) => Vec::new(),
        };
        let hashes = hashes.into_iter().map(WireHash).collect();
        let may_vote = shards.may_read(partition.shard());
        let reach = changes
            .as_ref()
            .ok()
            .and_then(|changes| changes.marker.seen.first().copied());
        let since = match changes.as_ref().map(|changes| &changes.since) {
            Ok(Since::Everything) => WireSince::Everything,
            Ok(Since::Recent(keys)) => {
                WireSince::Recent(keys.iter().map(|key| key.as_str().into()).collect())
            }
            Ok(Since::Unseen) => WireSince::Unseen,
            Err(PollError::MarkerExpired) => WireSince::Expired,
            Err(PollError::TooMany | PollError::Stopping | PollError::MarkerLost) => {
                return Err(Refusal::Stopping);
            }
        };
        Ok(ChangesAnswer {
            may_vote,
            reach,
            since,
            hashes,
            progress: self.router.history().progress(),
        }
        .encode())
    }

    /// Waits for the next commit of an item, unless this replica holds the awaited state.
    async fn await_state(&self, partition: PartitionHash, awaited: AwaitedState<'_>) {
        let shards = self.router.shards();
        let Ok(key) = item_key(partition.0, awaited.sort_key) else {
            return;
        };
        let Ok(subscription) = shards.subscribe(Watched::Item(key.clone())).await else {
            return;
        };
        if local_replica::item_hash(shards, &key)
            .await
            .is_ok_and(|vote| vote.reply != Some(awaited.hash.0))
        {
            subscription.changed().await;
        }
    }

    async fn subscribe(
        &self,
        from: NodeId,
        poll: u64,
        watched: WireWatched<'_>,
    ) -> Result<Vec<u8>, MessageError> {
        let answer = match watched {
            WireWatched::Bucket { bucket } => self.subscribe_to_bucket(from, poll, bucket),
            WireWatched::Item { .. } | WireWatched::Range { .. } => {
                self.subscribe_at_shard(from, poll, watched.open()?).await
            }
        };
        Ok(answer.encode())
    }

    /// A change log has every commit since it began, so it counts even if a replica has lost
    /// earlier data.
    fn subscribe_to_bucket(&self, from: NodeId, poll: u64, bucket: BucketId) -> SubscribeAnswer {
        let router = Arc::clone(&self.router);
        let appended = subscribe_to_log(&self.router, bucket);
        self.keep_signalling(from, poll, async move {
            loop {
                appended.notified().await;
                signal(&router, from, poll, None).await;
            }
        });
        SubscribeAnswer::Subscribed { may_vote: true }
    }

    /// Runs `signals` until the subscription ends.
    fn keep_signalling(
        &self,
        to: NodeId,
        poll: u64,
        signals: impl Future<Output = ()> + Send + 'static,
    ) {
        let earlier = self
            .subscribers()
            .insert((to, poll), self.router.spawn(signals).abort_handle());
        earlier.as_ref().map(AbortHandle::abort);
    }

    async fn subscribe_at_shard(
        &self,
        from: NodeId,
        poll: u64,
        watched: Watched,
    ) -> SubscribeAnswer {
        let shards = self.router.shards();
        let shard = watched.shard();
        let item = match &watched {
            Watched::Item(key) => Some(key.clone()),
            Watched::Range(..) => None,
        };
        match shards.subscribe(watched).await {
            Ok(subscription) => {
                let router = Arc::clone(&self.router);
                self.keep_signalling(from, poll, async move {
                    loop {
                        subscription.changed().await;
                        signal(&router, from, poll, item.as_ref()).await;
                    }
                });
                SubscribeAnswer::Subscribed {
                    may_vote: shards.may_read(shard),
                }
            }
            Err(PollError::TooMany) => SubscribeAnswer::TooMany,
            Err(PollError::Stopping | PollError::MarkerExpired | PollError::MarkerLost) => {
                SubscribeAnswer::Stopping
            }
        }
    }

    fn subscribers(&self) -> MutexGuard<'_, BTreeMap<(NodeId, u64), AbortHandle>> {
        self.subscribers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Signals a commit to the node `to`. If the link's queue is full, one later signal stands for all
/// commits until then. If the link is down, the other node notices that itself.
async fn signal(router: &Router, to: NodeId, poll: u64, item: Option<&ItemKey>) {
    loop {
        // Boxed, so that a waiting subscription does not carry the memory for it.
        let vote = OptionFuture::from(
            item.map(|key| Box::pin(local_replica::item_hash(router.shards(), key))),
        );
        let hash = vote
            .await
            .and_then(|vote| vote.ok()?.counted()?)
            .map(WireHash);
        match router.peers().tell(
            to,
            Subsystem::Replication,
            Message::Signal { poll, hash }.encode().into(),
        ) {
            Err(NotSent::QueueFull) => {
                tokio::time::sleep(Duration::from_millis(SIGNAL_RETRY_MS)).await;
            }
            Ok(()) | Err(NotSent::NoLink | NotSent::TooLong | NotSent::Stopping) => return,
        }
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

fn item_key(partition: [u8; 16], sort_key: &str) -> Result<ItemKey, MessageError> {
    let sort_key = SortKey::new(sort_key).map_err(|_| MessageError::Malformed)?;
    Ok(ItemKey {
        partition: PartitionHash(partition),
        sort_key,
    })
}

fn saturated(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn malformed(from: NodeId, error: MessageError) -> Refusal {
    log::debug!("cannot decode a request from {from}: {error}");
    Refusal::Malformed
}

fn failed(from: NodeId, error: &StoreError) -> Refusal {
    log::error!("cannot serve a read of {from}: {error}");
    Refusal::Failed
}
