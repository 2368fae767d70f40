//! Batches and sends the output of all shards on one thread: commit batches to the committer,
//! merges to other nodes, and responses to callers.
//!
//! A client batch over many partitions produces all three for every shard that it touches. Outputs
//! that are produced at about the same time share one message, and merges also share one response.
//! This amortises the cost of a message at both ends.

use super::message::{MergeAnswer, MergeRequest, MergedProposal};
use super::request::{ReplyTo, WriteResult};
use super::short_clock::{self, Omitted};
use super::{Acceptors, BatchId, States};
use actix::{Message, Recipient};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use troupe_base::ids::{NodeId, ShardIndex, WriterId};
use troupe_base::knob::Knob;
use troupe_base::limits::{
    MERGE_BULK_BYTES_MIN, MERGES_PER_MESSAGE_MAX, PEER_TICK_MS, PIECE_BYTES_MAX,
    UNSHARED_WRITERS_MERGES_MAX, WRITE_TIMEOUT_S,
};
use troupe_base::lock;
use troupe_base::request_context::CorrelationIds;
use troupe_base::request_context::RequestContext;
use troupe_causality::Context;
use troupe_store::committer::{Batch, CommitterHandle};
use troupe_transport::{Link, OnResult, Peers, Subsystem, wait_for_peers};

/// A message that tells a shard whether another replica has durably stored one of its batches.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct PeerAnswered {
    pub(super) batch: BatchId,
    pub(super) peer: NodeId,
    pub(super) durable: bool,
}

/// The item states of one batch, to be sent to the shard's other replicas.
pub(super) struct OutgoingMerge {
    pub(super) shard: ShardIndex,
    pub(super) batch: BatchId,
    pub(super) states: States,
    /// If the batch stores a chosen proposal, the replicas that already have the proposal, and the
    /// proposal's item states.
    pub(super) chosen: Option<(Acceptors, Arc<States>)>,
}

/// Buffers the commit batches, merges and responses of all shards on one thread, and flushes them
/// after every runnable shard has had its time slice.
pub(super) struct BatchSender {
    sender: Arc<MergeSender>,
    peer_batches: RefCell<BTreeMap<NodeId, PeerBatch>>,
    committer: CommitterHandle,
    batches: RefCell<Vec<Batch>>,
    replies: RefCell<Vec<(ReplyTo, WriteResult)>>,
    is_flush_scheduled: Cell<bool>,
}

/// The merges that are buffered for one peer, to be sent in a single message.
#[derive(Default)]
struct PeerBatch {
    body: Vec<u8>,
    merges: Vec<PendingMerge>,
}

/// A merge that is waiting for a peer's response. Dropping it reports `is_durable` to the shard
/// that sent the merge.
struct PendingMerge {
    batch: BatchId,
    peer: NodeId,
    /// The ids of the client requests that caused the merge. They are sent along for the peer's
    /// log.
    ids: CorrelationIds,
    is_durable: bool,
    shard: Arc<Recipient<PeerAnswered>>,
    /// The shard and the complete states, kept in order to resend the merge if the peer cannot
    /// restore the omitted parts. `None` if nothing was omitted.
    whole: Option<(ShardIndex, Arc<States>)>,
}

impl Drop for PendingMerge {
    fn drop(&mut self) {
        let PendingMerge {
            batch,
            peer,
            is_durable: durable,
            ..
        } = *self;
        // The mailbox is unbounded, so this fails only if the shard has stopped.
        let _ = self.shard.try_send(PeerAnswered {
            batch,
            peer,
            durable,
        });
    }
}

impl BatchSender {
    pub(super) fn new(peers: Peers, committer: CommitterHandle) -> BatchSender {
        let sender = Arc::new(MergeSender {
            peers,
            unshared: Mutex::default(),
        });
        BatchSender {
            sender,
            peer_batches: RefCell::default(),
            committer,
            batches: RefCell::default(),
            replies: RefCell::default(),
            is_flush_scheduled: Cell::new(false),
        }
    }

    /// Returns a future that completes after one tick (`PEER_TICK_MS`) of the timeout for peer
    /// responses. Time during which a link is working through a backlog does not count.
    pub(super) fn peer_tick(&self) -> impl Future<Output = ()> + use<> {
        let peers = Arc::clone(&self.sender.peers);
        async move {
            wait_for_peers(
                &*peers,
                Duration::from_millis(PEER_TICK_MS),
                std::future::pending::<()>(),
            )
            .await;
        }
    }

    /// Queues a batch for the committer.
    pub(super) fn persist(self: &Rc<Self>, batch: Batch) {
        self.schedule_flush();
        self.batches.borrow_mut().push(batch);
    }

    /// Queues the response to a request until the next flush. Responses are sent together, so that
    /// the thread which they wake can forward them in one message.
    pub(super) fn answer(self: &Rc<Self>, to: ReplyTo, result: WriteResult) {
        self.schedule_flush();
        self.replies.borrow_mut().push((to, result));
    }

    fn schedule_flush(self: &Rc<Self>) {
        if self.is_flush_scheduled.replace(true) {
            return;
        }
        let sender = Rc::clone(self);
        actix::spawn(async move {
            // Yield first. A newly spawned task runs before the shards that other threads have
            // woken, whereas a task that has yielded runs after them.
            tokio::task::yield_now().await;
            sender.is_flush_scheduled.set(false);
            sender.flush();
        });
    }

    fn flush(&self) {
        for (peer, peer_batch) in self.peer_batches.take() {
            self.send_now(peer, peer_batch.body.into(), peer_batch.merges);
        }
        self.flush_within_node();
    }

    fn flush_within_node(&self) {
        self.flush_committer();
        self.replies
            .take()
            .into_iter()
            .for_each(|(to, result)| to.send(result));
    }

    fn flush_committer(&self) {
        let batches = self.batches.take();
        if !batches.is_empty() {
            self.committer.send_all(batches);
        }
    }

    /// Encodes a merge and queues it for each replica in `to`, omitting the data that the replica
    /// already has. A large merge is sent immediately. The result for each replica is delivered to
    /// `address`.
    pub(super) fn send(
        self: &Rc<Self>,
        outgoing: OutgoingMerge,
        to: Vec<NodeId>,
        ids: &CorrelationIds,
        address: &Arc<Recipient<PeerAnswered>>,
    ) {
        let OutgoingMerge {
            shard,
            batch,
            states,
            chosen,
        } = outgoing;
        self.schedule_flush();
        let states = Arc::new(states);

        // Reuse the encoded body for consecutive peers for which the same parts are omitted.
        let mut body = Bytes::new();
        let mut encoded = None;
        let has_copies = chosen
            .as_ref()
            .is_some_and(|(_, proposed)| !proposed.copies.is_empty());
        for peer in to {
            // Omit what the peer already has: old entries of the shard clock, the values of a
            // proposal that it has accepted, and copies of stored values.
            let short = self.sender.shorten(peer, shard, &states.clock);
            let proposal = chosen.as_ref().map(|(acceptors, proposed)| {
                let id = acceptors.id;
                let is_omitted = acceptors.nodes.contains(&peer);
                (MergedProposal { id, is_omitted }, &**proposed)
            });
            let omits_values = proposal.is_some_and(|(proposal, _)| proposal.is_omitted);
            let is_shortened = short.is_some() || omits_values || has_copies;
            let form = Some((short.clone(), omits_values));
            if encoded != form {
                body = MergeRequest::encode_short(shard, &states, short, proposal).into();
                encoded = form;
            }

            let whole = is_shortened.then(|| (shard, Arc::clone(&states)));
            let merge = PendingMerge {
                batch,
                peer,
                ids: ids.clone(),
                is_durable: false,
                shard: Arc::clone(address),
                whole,
            };

            // A merge with copies becomes large when the peer restores them.
            if body.len() > PIECE_BYTES_MAX || has_copies {
                self.send_now(peer, body.clone(), vec![merge]);
            } else {
                self.enqueue(peer, &body, merge);
            }
        }
    }

    fn enqueue(&self, peer: NodeId, body: &[u8], merge: PendingMerge) {
        let mut peer_batches = self.peer_batches.borrow_mut();
        let peer_batch = peer_batches.entry(peer).or_default();
        let is_full = peer_batch.body.len() + body.len() > PIECE_BYTES_MAX
            || peer_batch.merges.len() >= MERGES_PER_MESSAGE_MAX;
        let full = if is_full {
            std::mem::take(peer_batch)
        } else {
            PeerBatch::default()
        };

        peer_batch.body.extend_from_slice(body);
        peer_batch.merges.push(merge);
        drop(peer_batches);
        if is_full {
            self.send_now(peer, full.body.into(), full.merges);
        }
    }

    fn send_now(&self, peer: NodeId, body: Bytes, merges: Vec<PendingMerge>) {
        // Anything sent to other nodes must already be queued at the local committer, even if this
        // thread stops right afterwards.
        self.flush_committer();
        self.sender.send(peer, body, merges);
    }
}

/// Flushes the buffered commit batches and responses, because the thread may stop between a shard's
/// time slice and the next flush. Merges are not sent, because the links are closed by then.
impl Drop for BatchSender {
    fn drop(&mut self) {
        self.flush_within_node();
    }
}

/// Sends merges to peers, and resends a merge in full if the peer cannot restore its omitted parts.
struct MergeSender {
    peers: Peers,
    unshared: Mutex<BTreeMap<(NodeId, ShardIndex), UnsharedWriters>>,
}

/// The writer ids whose entries in a shard clock differed between this node and a peer, when the
/// peer last returned its clock. The next `merges_left` merges to that peer include these entries
/// explicitly.
struct UnsharedWriters {
    writers: BTreeSet<WriterId>,
    merges_left: u32,
}

impl MergeSender {
    fn shorten(
        &self,
        peer: NodeId,
        shard: ShardIndex,
        clock: &Context,
    ) -> Option<(Context, Omitted)> {
        let mut all = lock(&self.unshared);
        let Some(unshared) = all.get_mut(&(peer, shard)) else {
            return short_clock::shorten(clock, &BTreeSet::new());
        };
        let short = short_clock::shorten(clock, &unshared.writers);
        unshared.merges_left -= 1;
        if unshared.merges_left == 0 {
            all.remove(&(peer, shard));
        }
        short
    }

    fn send(self: &Arc<Self>, peer: NodeId, body: Bytes, merges: Vec<PendingMerge>) {
        let link = if body.len() < Knob::MergeBulkBytes.or(MERGE_BULK_BYTES_MIN) {
            Link::Request
        } else {
            Link::Bulk
        };

        let deadline = Duration::from_secs(WRITE_TIMEOUT_S);
        let sender = Arc::clone(self);
        let runtime = Handle::current();
        let ids: CorrelationIds = merges.iter().flat_map(|merge| merge.ids.iter()).collect();
        let on_result: OnResult = Box::new(move |result| {
            let (_, answers) = result
                .ok()
                .and_then(|body| MergeAnswer::decode_all(&body, merges.len()).ok())
                .unwrap_or_default();
            for (mut merge, answer) in merges.into_iter().zip(answers) {
                merge.is_durable = answer == MergeAnswer::Stored;
                let theirs = match answer {
                    MergeAnswer::OtherClock(theirs) => Some(theirs),
                    MergeAnswer::OtherProposal => None,
                    MergeAnswer::Stored | MergeAnswer::Refused(_) => continue,
                };

                // The peer could not restore what was left out.
                let sender = Arc::clone(&sender);
                runtime.spawn(async move { sender.repeat(merge, theirs) });
            }
        });

        // Merges that cannot be sent are dropped, which reports them to their shards as not
        // durable.
        let _ = RequestContext::new(ids).enter(|| {
            self.peers
                .ask(peer, link, Subsystem::Merge, body, deadline, on_result)
        });
    }

    /// Resends a merge with nothing omitted. If the peer has returned its shard clock as `theirs`,
    /// also records which entries differ, so that later merges do not omit them.
    fn repeat(self: &Arc<Self>, mut merge: PendingMerge, theirs: Option<Context>) {
        let Some((shard, states)) = merge.whole.take() else {
            return;
        };
        if let Some(theirs) = theirs {
            let writers = short_clock::unshared(&states.clock, &theirs);
            let unshared = UnsharedWriters {
                writers,
                merges_left: UNSHARED_WRITERS_MERGES_MAX,
            };
            lock(&self.unshared).insert((merge.peer, shard), unshared);
        }

        self.send(
            merge.peer,
            MergeRequest::encode(shard, &states).into(),
            vec![merge],
        );
    }
}
