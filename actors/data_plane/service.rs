//! Handles requests from other nodes. Reads are served by [`PeerReads`], and writes and
//! subscriptions by the shards.

use crate::peer_reads::{PeerReads, item_key, malformed};
use crate::revocation_cache::RevocationCache;
use crate::subscribers::{LinkEpoch, RemotePoll, Subscribers};
use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{BucketId, ItemKey, NodeId, PartitionHash, ShardIndex, SortKey};
use troupe_base::limits::SIGNAL_RETRY_MS;
use troupe_base::tenant::cpu::time_sliced;
use troupe_causality::SeenMarker;
use troupe_control::layout::LayoutLag;
use troupe_polls::bucket_watch::subscribe_to_log;
use troupe_quorum::local_replica;
use troupe_quorum::message::transaction::RequestResult;
use troupe_quorum::message::{
    AwaitedState, ChangesAnswer, Message, MessageError, RegisterAnswer, SubscribeAnswer, WireHash,
    WireSince, WireTransaction, WireWatched, WireWrite, WriteAnswer, encode,
};
use troupe_quorum::router::Router;
use troupe_quorum::write::{WriteMode, Writer};
use troupe_shard::{
    BatchPart, Changes, PollError, Quota, Register, RegisterRequest, Since, UnknownCause, Watched,
    WriteError,
};
use troupe_store::range::KeyRange;
use troupe_transactions::{Forwarder, Transactions, resolve};
use troupe_transport::{NotSent, PeerService, Refusal, Subsystem};

/// The error for a cancelled transaction. Its outcome is unknown, because the leader may already
/// have proposed it.
const CANCELLED: WriteError = WriteError::Unknown(UnknownCause::Remote);

/// The service that handles replication requests from other nodes.
pub struct ReplicaService {
    inner: Arc<Inner>,
}

struct Inner {
    router: Arc<Router>,
    transactions: Arc<Transactions>,
    revocations: Arc<RevocationCache>,
    subscribers: Subscribers,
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
                subscribers: Subscribers::default(),
            }),
        }
    }
}

impl PeerService for ReplicaService {
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let inner = Arc::clone(&self.inner);
        let epoch = inner.subscribers.link_epoch();
        Box::pin(async move { inner.answer(from, epoch, &body).await.map(Bytes::from) })
    }

    fn on_tell(&self, from: NodeId, body: Bytes) {
        match Message::decode(&body) {
            Ok(Message::Signal { poll, hash }) => {
                self.inner
                    .router
                    .subscriptions()
                    .signalled(from, poll, hash.map(|hash| hash.0));
            }
            Ok(Message::Unsubscribe { poll }) => self.inner.subscribers.remove(from, poll),
            Ok(Message::Cancel { call }) => self.inner.router.calls().cancel(from, call),
            Ok(Message::EarlyResults { proposal, results }) => {
                let calls = &self.inner.transactions.forwarded;
                calls.receive(from, proposal, results);
            }
            Ok(Message::Revoked(revocation)) => self.inner.revocations.learn(*revocation),
            Ok(message) => log::debug!("{from} sent a request as a one-way message: {message:?}"),
            Err(error) => log::debug!("cannot decode a one-way message from {from}: {error}"),
        }
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        if is_up {
            self.inner.router.history().link_changed(peer);
        }
        self.inner.transactions.batch_gate.link(peer, is_up);
        let finder = self.inner.transactions.leaders.finder();
        finder.link_changed(&self.inner.router, peer, is_up);
        if !is_up {
            self.inner.router.subscriptions().link_lost(peer);
            self.inner.router.calls().link_lost(peer);
            self.inner.subscribers.link_lost(peer);
        }
    }
}

impl Inner {
    async fn answer(
        &self,
        from: NodeId,
        epoch: LinkEpoch,
        body: &[u8],
    ) -> Result<Vec<u8>, Refusal> {
        let message = Message::decode(body).map_err(|error| malformed(from, error))?;

        match message {
            Message::Coordinate {
                version,
                writes,
                wants_item_versions,
                quota,
            } => {
                let mode = WriteMode::Commit {
                    wants_item_versions,
                };
                let written = self.write(from, version, writes, quota, mode);
                self.router.calls().serve(pin!(written)).await?
            }
            Message::Check {
                version,
                writes,
                quota,
            } => {
                self.write(from, version, writes, quota, WriteMode::DryRun)
                    .await
            }

            Message::Transact {
                version,
                call,
                waits_for_disk,
                relay_to,
                transaction,
            } => {
                let sender = Forwarder { node: from, call };
                self.transact(sender, version, waits_for_disk, relay_to, transaction)
                    .await
            }
            Message::Register {
                version,
                shard,
                request,
            } => Ok(self.ask_register(version, shard, request).await.encode()),
            Message::RegisterWithoutCopies {
                version,
                shard,
                request,
                copies,
            } => {
                let shards = self.router.shards();
                let restored = time_sliced(pin!(shards.restore_request(request, &copies))).await;
                let answer = restored.map(|request| self.ask_register(version, shard, request));
                Ok(encode(&OptionFuture::from(answer).await))
            }
            Message::Resolve {
                version,
                shard,
                register,
            } => self.resolve(from, version, shard, *register).await,
            Message::Probe { leader, padding } => self.probe(leader, padding).await,
            Message::PauseBatches {
                bucket,
                batch_pause,
                is_held,
                nodes,
            } => {
                let has_succeeded =
                    self.transactions
                        .set_pause(&nodes, bucket, batch_pause, is_held);
                Ok(encode(&has_succeeded.await))
            }
            Message::CommitHistory(query) => Ok(encode(&self.router.own_history(&query).await)),
            Message::IdempotencyBytes { pool } => Ok(encode(
                &self.transactions.leaders.idempotency_budget().bytes(pool),
            )),

            Message::Subscribe { poll, watched } => {
                let answer = self
                    .subscribe(
                        RemotePoll {
                            node: from,
                            poll,
                            epoch,
                        },
                        watched,
                    )
                    .await;
                answer.map_err(|error| malformed(from, error))
            }
            Message::Changes {
                partition,
                range,
                marker,
                awaited,
            } => {
                let range = range.open().map_err(|error| malformed(from, error))?;
                let marker = SeenMarker { seen: marker };
                self.changes(PartitionHash(partition), range, marker, awaited)
                    .await
            }

            Message::ItemDigest { .. }
            | Message::ItemState { .. }
            | Message::Items { .. }
            | Message::ItemsPage { .. }
            | Message::PartitionsPage { .. }
            | Message::ChangedKeys { .. }
            | Message::ChangeLog { .. }
            | Message::BucketTotals { .. }
            | Message::RangeTotals { .. } => {
                PeerReads::new(&self.router, from).answer(message).await
            }

            // These are one-way messages.
            Message::Cancel { .. }
            | Message::EarlyResults { .. }
            | Message::Revoked(_)
            | Message::Unsubscribe { .. }
            | Message::Signal { .. } => Err(Refusal::NotServed),
        }
    }

    /// Runs another node's transaction as the shard's leader, or relays it to the leader `relay_to`
    /// if that is set. Returns the encoded result.
    async fn transact(
        &self,
        sender: Forwarder,
        version: u64,
        waits_for_disk: bool,
        relay_to: Option<NodeId>,
        transaction: WireTransaction<'_>,
    ) -> Result<Vec<u8>, Refusal> {
        let Forwarder { node: from, call } = sender;
        let transaction = Arc::new(transaction.open().map_err(|error| malformed(from, error))?);
        let layout = self.router.layout();
        if layout.version().number < version {
            return Ok(encode(&RequestResult::Err(WriteError::NotHere)));
        }

        let decided =
            self.transactions
                .serve(&layout, &transaction, waits_for_disk, sender, relay_to);
        let result = self
            .router
            .calls()
            .serve_unless_cancelled((from, call), pin!(decided))
            .await?;

        // A cancelled transaction may already have been proposed, so it can still take effect.
        if result.is_none() {
            self.transactions
                .batch_gate
                .record_undecided(transaction.partition.shard());
        }
        Ok(encode(&result.unwrap_or(Err(CANCELLED))))
    }

    async fn ask_register(
        &self,
        version: u64,
        shard: ShardIndex,
        request: RegisterRequest,
    ) -> RegisterAnswer {
        let node = self.router.node();
        let shards = self.router.shards();

        // The leader may learn before this node that this node has become a replica of the shard,
        // so wait briefly. A node that had no shards before must also wait until its peers have
        // verified it.
        let is_kept = || self.router.layout().keeps(node, shard);
        let is_new = || !self.router.layout().read_set(shard).nodes.contains(&node);
        let is_ready = || is_kept() && !(shards.is_held_back(shard) && is_new());
        LayoutLag::default().until(is_ready).await;

        // A leader that knows only retired layout versions was skipped as dead during a layout
        // change. Its majorities are no longer valid, so reject its request.
        if !is_kept() || version < self.router.layout().oldest_live() {
            return RegisterAnswer(Err(WriteError::NotHere));
        }

        RegisterAnswer(time_sliced(pin!(shards.ask_register(shard, request, false))).await)
    }

    async fn resolve(
        &self,
        from: NodeId,
        version: u64,
        shard: ShardIndex,
        register: Register,
    ) -> Result<Vec<u8>, Refusal> {
        let layout = self.router.layout();
        // Reject a former replica, because its proposal may have a higher ballot than the proposals
        // that were chosen without it.
        let is_current = (layout.oldest_live()..=layout.version().number).contains(&version);
        if !is_current || !layout.is_replica(from, shard) {
            return Err(Refusal::NotServed);
        }
        drop(layout);

        let leaders = &self.transactions.leaders;
        let resolved = resolve(&self.router, leaders, from, shard, register);
        Ok(encode(&self.router.calls().serve(resolved).await?))
    }

    async fn probe(&self, leader: NodeId, padding: &str) -> Result<Vec<u8>, Refusal> {
        let answer = if leader == self.router.node() {
            padding.into()
        } else {
            let finder = self.transactions.leaders.finder();
            let health = finder.offer_relay(&self.router, leader).await;
            encode(&health.ok_or(Refusal::NotServed)?)
        };

        // A node that is shutting down rejects probes, just as it rejects transactions.
        self.router.calls().serve(async { answer }).await
    }

    /// Coordinates (or, in a dry run, checks) writes that another node has forwarded, using this
    /// node's own layout. Responds with `WriteError::NotHere` if that layout is older than the
    /// sender's `version`.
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

        let writer = Writer {
            router: &self.router,
            quota,
        };
        let layout = self.router.layout();
        let result = match layout.version().number >= version {
            true => writer.write_here(&layout, part, mode).await,
            false => Err(WriteError::NotHere),
        };

        if let Err(error @ WriteError::Unreadable(_)) = &result {
            log::error!("rejected a write from {from}: {}", error.with_source());
        }
        Ok(WriteAnswer(result).encode())
    }

    async fn changes(
        &self,
        partition: PartitionHash,
        range: KeyRange,
        marker: SeenMarker,
        awaited: Option<AwaitedState<'_>>,
    ) -> Result<Vec<u8>, Refusal> {
        let shards = self.router.shards();
        let could_vote = shards.may_read(partition.shard());
        let mut changes = shards
            .changes(partition, range.clone(), marker.clone())
            .await;

        // The requesting node has committed a state that is probably about to arrive here. Wait
        // briefly for it.
        if let Some(awaited) = awaited
            && let Some(keys) = recent_keys(&changes)
            && keys.iter().all(|key| key.as_str() != awaited.sort_key)
        {
            let wait = Duration::from_millis(awaited.wait_ms.into());
            // The response is correct whether or not the state arrives in time.
            let _ = tokio::time::timeout(wait, self.await_state(partition, awaited)).await;
            changes = shards.changes(partition, range, marker).await;
        }

        let hashes = match recent_keys(&changes) {
            Some(keys) if !keys.is_empty() => {
                time_sliced(pin!(local_replica::key_hashes(shards, partition, keys))).await
            }
            Some(_) | None => Vec::new(),
        };
        let hashes = hashes.into_iter().map(WireHash).collect();

        let may_vote = could_vote && shards.may_read(partition.shard());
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
            progress: shards.store().timelines().progress(),
        }
        .encode())
    }

    /// Waits for the next commit of the item that `awaited` names. Returns immediately if the local
    /// replica already has the awaited state.
    async fn await_state(&self, partition: PartitionHash, awaited: AwaitedState<'_>) {
        let shards = self.router.shards();
        let Ok(key) = item_key(partition.0, awaited.sort_key) else {
            return;
        };
        let Ok(subscription) = shards.subscribe(Watched::Item(key.clone())).await else {
            return;
        };

        // Read after subscribing, so that no commit falls between the two.
        let own = local_replica::item_hash(shards, &key).await;
        if own.is_ok_and(|vote| vote.reply != Some(awaited.hash.0)) {
            subscription.changed().await;
        }
    }

    async fn subscribe(
        &self,
        remote: RemotePoll,
        watched: WireWatched<'_>,
    ) -> Result<Vec<u8>, MessageError> {
        let answer = match watched {
            WireWatched::Bucket { bucket } => self.subscribe_to_bucket(remote, bucket),
            WireWatched::Item { .. } | WireWatched::Range { .. } => {
                self.subscribe_at_shard(remote, watched.open()?).await
            }
        };
        Ok(answer.encode())
    }

    /// Subscribes another node to this node's change log for `bucket`.
    ///
    /// The subscription always counts towards a quorum, even if a local replica has lost earlier
    /// data, because a change log contains every commit since the log was created.
    fn subscribe_to_bucket(&self, remote: RemotePoll, bucket: BucketId) -> SubscribeAnswer {
        let router = Arc::clone(&self.router);
        let appended = subscribe_to_log(&self.router, bucket);
        self.keep_signalling(remote, async move {
            loop {
                appended.notified().await;
                signal(&router, remote.node, remote.poll, None).await;
            }
        });
        SubscribeAnswer::Subscribed { may_vote: true }
    }

    /// Spawns `signals`, the task that notifies `remote` of commits, and keeps it running until the
    /// subscription ends.
    fn keep_signalling(
        &self,
        remote: RemotePoll,
        signals: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = self.router.spawn(signals).abort_handle();
        self.subscribers.insert(remote, task);
    }

    async fn subscribe_at_shard(&self, remote: RemotePoll, watched: Watched) -> SubscribeAnswer {
        let shards = self.router.shards();
        let shard = watched.shard();
        let item = match &watched {
            Watched::Item(key) => Some(key.clone()),
            Watched::Range(..) => None,
        };

        match shards.subscribe(watched).await {
            Ok(subscription) => {
                let router = Arc::clone(&self.router);
                self.keep_signalling(remote, async move {
                    loop {
                        subscription.changed().await;
                        signal(&router, remote.node, remote.poll, item.as_ref()).await;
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
}

/// Notifies the node `to` of a commit for its subscription `poll`, including the state hash of
/// `item` if one is given.
///
/// If the link's queue is full, this retries, and the single delayed notification covers all
/// commits until then. If the link is down, the notification is dropped, because the other node
/// detects the lost link itself.
async fn signal(router: &Router, to: NodeId, poll: u64, item: Option<&ItemKey>) {
    loop {
        // Boxed to keep the future of a waiting subscription small.
        let vote = OptionFuture::from(
            item.map(|key| Box::pin(local_replica::item_hash(router.shards(), key))),
        );
        let hash = vote
            .await
            .and_then(|vote| vote.ok()?.counted()?)
            .map(WireHash);

        let body = Message::Signal { poll, hash }.encode().into();
        match router.peers().tell(to, Subsystem::Replication, body) {
            Err(NotSent::QueueFull) => {
                tokio::time::sleep(Duration::from_millis(SIGNAL_RETRY_MS)).await;
            }
            Ok(()) | Err(NotSent::NoLink | NotSent::TooLong | NotSent::Stopping) => return,
        }
    }
}

/// Returns the changed keys if the shard could list them from its in-memory record of recent
/// changes, and `None` otherwise.
fn recent_keys(changes: &Result<Changes, PollError>) -> Option<&[SortKey]> {
    match &changes.as_ref().ok()?.since {
        Since::Recent(keys) => Some(keys),
        Since::Everything | Since::Unseen => None,
    }
}
