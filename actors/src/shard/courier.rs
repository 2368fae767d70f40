//! What the shards of one thread send: batches to the lanes, merges to other nodes.
//!
//! A batch over many partitions is one of each for each of its shards. What is sent at about the same time shares a message, and a merge its
//! answer, too: what a message costs on its way, at both ends, is shared by all of them.

use super::mail::{Mail, PeerAnswered};
use super::message::{MergeAnswer, MergeRequest};
use super::short_clock::Omitted;
use super::{BatchId, States, short_clock};
use crate::causality::Context;
use crate::ids::{ActorId, NodeId, ShardIndex};
use crate::limits::{
    MERGE_BULK_BYTES_MIN, MERGES_PER_MESSAGE_MAX, PIECE_BYTES_MAX, UNSHARED_ACTORS_MERGES_MAX,
    WRITE_TIMEOUT_S,
};
use crate::store::lane::{LaneHandle, Persist};
use crate::transport::{Link, OnOutcome, Peers, Subsystem};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;

/// Takes what the shards of one thread send.
pub(super) struct Courier {
    sender: Arc<MergeSender>,
    bags: RefCell<BTreeMap<NodeId, Bag>>,
    /// A node has few lanes.
    batches: RefCell<Vec<(LaneHandle, Vec<Persist>)>>,
    /// Whether it is about to set out.
    sets_out: Cell<bool>,
}

/// What goes to one node next.
#[derive(Default)]
struct Bag {
    body: Vec<u8>,
    merges: Vec<Sent>,
}

/// A merge that was sent. When it is dropped, its shard is told what became of it.
struct Sent {
    batch: BatchId,
    peer: NodeId,
    is_durable: bool,
    shard: Arc<Mail>,
    /// What to send again if the peer cannot restore a shortened clock.
    whole: Option<(ShardIndex, Arc<States>)>,
}

impl Drop for Sent {
    fn drop(&mut self) {
        let Sent { batch, peer, is_durable: durable, .. } = *self;
        self.shard.answered(PeerAnswered { batch, peer, durable });
    }
}

impl Courier {
    pub(super) fn new(peers: Peers) -> Courier {
        let sender = Arc::new(MergeSender { peers, unshared: Mutex::default() });
        Courier { sender, bags: RefCell::default(), batches: RefCell::default(), sets_out: Cell::new(false) }
    }

    /// Has a lane store a batch. Call it on a thread of actors.
    pub(super) fn persist(self: &Rc<Self>, lane: &LaneHandle, persist: Persist) {
        let mut batches = self.batches.borrow_mut();
        match batches.iter_mut().find(|(of, _)| of.is_same(lane)) {
            Some((_, batches)) => batches.push(persist),
            None => batches.push((lane.clone(), vec![persist])),
        }
        drop(batches);
        self.set_out_soon();
    }

    /// Has its turn after every shard that has something to do now.
    fn set_out_soon(self: &Rc<Self>) {
        if !self.sets_out.replace(true) {
            let courier = Rc::clone(self);
            actix_rt::spawn(async move { courier.set_out() });
        }
    }

    fn set_out(&self) {
        self.sets_out.set(false);
        for (peer, bag) in self.bags.take() {
            self.carry(peer, bag.body.into(), bag.merges);
        }
        self.hand_over_batches();
    }

    fn hand_over_batches(&self) {
        for (lane, batches) in &mut *self.batches.borrow_mut() {
            if !batches.is_empty() {
                lane.send_all(std::mem::take(batches));
            }
        }
    }

    /// Has other replicas of a shard merge a batch. Call it on a thread of actors.
    pub(super) fn send(
        self: &Rc<Self>,
        shard: ShardIndex,
        states: States,
        batch: BatchId,
        to: Vec<NodeId>,
        mail: &Arc<Mail>,
    ) {
        let states = Arc::new(states);
        // Peers that get the same clock share the bytes.
        let (mut body, mut encoded) = (Bytes::new(), None);
        for peer in to {
            let short = self.sender.shorten(peer, shard, &states.clock);
            let whole = short.is_some().then(|| (shard, Arc::clone(&states)));
            if encoded.as_ref() != Some(&short) {
                body = MergeRequest::encode_short(shard, &states, short.clone()).into();
                encoded = Some(short);
            }
            let merge = Sent { batch, peer, is_durable: false, shard: Arc::clone(mail), whole };
            if body.len() > PIECE_BYTES_MAX {
                self.carry(peer, body.clone(), vec![merge]);
            } else {
                self.put(peer, &body, merge);
            }
        }
    }

    fn put(self: &Rc<Self>, peer: NodeId, body: &[u8], merge: Sent) {
        let mut bags = self.bags.borrow_mut();
        let bag = bags.entry(peer).or_default();
        let is_full =
            bag.body.len() + body.len() > PIECE_BYTES_MAX || bag.merges.len() >= MERGES_PER_MESSAGE_MAX;
        let full = if is_full { std::mem::take(bag) } else { Bag::default() };
        bag.body.extend_from_slice(body);
        bag.merges.push(merge);
        drop(bags);
        if is_full {
            self.carry(peer, full.body.into(), full.merges);
        }
        self.set_out_soon();
    }

    fn carry(&self, peer: NodeId, body: Bytes, merges: Vec<Sent>) {
        // What other nodes are told of is on its way to this node's disk, even if the thread stops now.
        self.hand_over_batches();
        self.sender.send(peer, body, merges);
    }
}

/// Sends merges, and repeats those whose shortened clock the peer cannot restore.
struct MergeSender {
    peers: Peers,
    unshared: Mutex<BTreeMap<(NodeId, ShardIndex), Unshared>>,
}

/// The actors of a shard that either this node or a peer had closed when the peer last listed its own.
struct Unshared {
    actors: BTreeSet<ActorId>,
    merges_left: u32,
}

impl MergeSender {
    fn shorten(&self, peer: NodeId, shard: ShardIndex, clock: &Context) -> Option<(Context, Omitted)> {
        let mut all = self.unshared.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(unshared) = all.get_mut(&(peer, shard)) else {
            return short_clock::shorten(clock, &BTreeSet::new());
        };
        let short = short_clock::shorten(clock, &unshared.actors);
        unshared.merges_left -= 1;
        if unshared.merges_left == 0 {
            all.remove(&(peer, shard));
        }
        short
    }

    fn send(self: &Arc<Self>, peer: NodeId, body: Bytes, merges: Vec<Sent>) {
        let link = if body.len() < MERGE_BULK_BYTES_MIN { Link::Request } else { Link::Bulk };
        let deadline = Duration::from_secs(WRITE_TIMEOUT_S);
        let (sender, runtime) = (Arc::clone(self), Handle::current());
        let on_outcome: OnOutcome = Box::new(move |outcome| {
            let answers = outcome.ok().and_then(|body| MergeAnswer::decode_all(&body, merges.len()).ok());
            for (mut merge, answer) in merges.into_iter().zip(answers.unwrap_or_default()) {
                merge.is_durable = answer == MergeAnswer::Stored;
                if let MergeAnswer::OtherClosedActors(theirs) = answer {
                    let sender = Arc::clone(&sender);
                    runtime.spawn(async move { sender.repeat(merge, theirs) });
                }
            }
        });
        // What is not sent is dropped: its shards hear that it is not durable.
        let _ = self.peers.ask(peer, link, Subsystem::Merge, body, deadline, on_outcome);
    }

    /// Sends a merge once more, with the whole clock, to a peer that has closed `theirs`.
    fn repeat(self: &Arc<Self>, mut merge: Sent, theirs: Vec<ActorId>) {
        let Some((shard, states)) = merge.whole.take() else { return };
        let actors = short_clock::unshared(&states.clock, theirs);
        let unshared = Unshared { actors, merges_left: UNSHARED_ACTORS_MERGES_MAX };
        self.unshared.lock().unwrap_or_else(PoisonError::into_inner).insert((merge.peer, shard), unshared);
        self.send(merge.peer, MergeRequest::encode(shard, &states).into(), vec![merge]);
    }
}
