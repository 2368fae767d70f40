//! Subscriptions of polls, at a read quorum of replicas. All polls of a node that watch the same
//! thing share one subscription. Signals are lost only with their link, and subscribers are
//! notified of that.

use super::client::{Reply, RequestNumber};
use super::frame::{Ask, CallNumber, PeerAnswer, Tell, Then};
use super::machine::Inside;
use super::world::Cluster;
use crate::disk::stored_item;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, SHARDS};
use crate::local_shards::number_of;
use crate::shape::Part;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::NodeId;
use troupe_control::layout::ReplicaSet;
use troupe_polls::poll::core as poll;
use troupe_quorum::message::WireWatched;
use troupe_quorum::router::signals::{Effect, Subscriptions, Waiter};
use troupe_quorum::subscription::core::missing_subscriptions;
use troupe_shard::{Event, PollId, Watched};

/// One poll's subscriptions at replicas.
#[derive(Default)]
pub(crate) struct Watch {
    /// The read replicas when it began, and the size of the read quorum.
    pub(super) readers: Arc<[NodeId]>,
    read_quorum: usize,
    candidates: VecDeque<NodeId>,
    own: Option<PollId>,
    subscriptions: BTreeMap<Waiter, ReplicaSubscription>,
    peers: BTreeMap<Waiter, NodeId>,
    /// The replicas of the poll's last read.
    pub(super) last_read_at: Vec<NodeId>,
    is_complete: bool,
    /// Subscriptions were added after a read, and are not confirmed yet.
    is_extending: bool,
    is_refused_locally: bool,
    is_signalled: bool,
    /// Whether this node's replica returned the result of the last read of an item.
    pub(super) is_result_held_here: bool,
    /// The hashes that replicas have signalled since that read.
    pub(super) hashes: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplicaSubscription {
    Asked,
    Subscribed,
    Lost,
}

impl Watch {
    fn is_confirmed(&self) -> bool {
        self.subscriptions
            .values()
            .all(|subscription| *subscription == ReplicaSubscription::Subscribed)
    }

    /// Whether a commit was signalled, or the added subscriptions were confirmed, since the last
    /// call.
    pub(super) fn take_signal(&mut self) -> bool {
        let is_extended = self.is_confirmed() && std::mem::take(&mut self.is_extending);
        std::mem::take(&mut self.is_signalled) || is_extended
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_refused_locally
            || self
                .subscriptions
                .values()
                .any(|subscription| *subscription == ReplicaSubscription::Lost)
    }
}

/// The subscriptions of one node's polls, and the subscribers at its shards.
#[derive(Default)]
pub(crate) struct Watching {
    subscriptions: Subscriptions,
    waiters: BTreeMap<Waiter, RequestNumber>,
    listeners: BTreeMap<PollId, Listener>,
    listeners_made: u64,
}

/// A subscriber at a shard.
struct Listener {
    shard: usize,
    who: Who,
    /// The item that it watches, unless it watches a range.
    item: Option<ItemIndex>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Who {
    /// A poll of this node.
    Own(RequestNumber),
    /// Another node, with its number for the subscription.
    Node { from: usize, poll: u64 },
}

impl Cluster {
    /// Drops a poll's subscriptions and subscribes anew.
    pub(super) fn watch_begins(
        &mut self,
        node: usize,
        request: RequestNumber,
    ) -> Result<(), Violation> {
        self.watch_ends(node, request);
        let Some(poll) = self.poll_of(node, request) else {
            return Ok(());
        };
        let shard = poll.wants.shard();
        let ReplicaSet {
            nodes: readers,
            read_quorum,
            ..
        } = self.layout_of(node).read_set(SHARDS[shard]).clone();
        let candidates = self.reachable(node, &readers).into();
        if let Some(poll) = self.poll_of(node, request) {
            poll.watch = Watch {
                readers,
                read_quorum,
                candidates,
                ..Watch::default()
            };
        }
        self.watch_goes_on(node, request)
    }

    /// Adds subscriptions at the replicas of the poll's last read. Unlike the real shell, it
    /// reports a failure at once.
    pub(super) fn watch_extends(
        &mut self,
        node: usize,
        request: RequestNumber,
    ) -> Result<(), Violation> {
        let own = self.node_id(node);
        let layout = self.layout_of(node);
        let is_whole = self.shape.has(Part::PollQuorums);
        let Some(open) = self.poll_of(node, request) else {
            return Ok(());
        };
        let shard = open.wants.shard();
        let watched = open.wants.watched();
        let watch = &mut open.watch;
        let is_subscribed_at = |replica| {
            (replica == own && watch.own.is_some())
                || watch
                    .subscriptions
                    .keys()
                    .any(|waiter| watch.peers[waiter] == replica)
        };
        let quorum = if is_whole { watch.read_quorum } else { 1 };
        let missing = missing_subscriptions(&watch.last_read_at, quorum, is_subscribed_at);
        if missing.is_empty()
            || watch.is_lost()
            || layout.read_set(SHARDS[shard]).nodes != watch.readers
        {
            return Ok(());
        }
        coverage::reach(Situation::PollAddsSubscription);
        watch.is_extending = true;
        for replica in missing {
            if replica != own {
                self.joins(node, request, replica, &watched)?;
                continue;
            }
            let id = self.subscribe_locally(node, shard, Who::Own(request), watched.clone());
            if let Some(poll) = self.poll_of(node, request) {
                poll.watch.own = id;
                poll.watch.is_refused_locally = id.is_none();
            }
        }
        Ok(())
    }

    fn watch_goes_on(&mut self, node: usize, request: RequestNumber) -> Result<(), Violation> {
        let own = self.node_id(node);
        loop {
            let Some(poll) = self.poll_of(node, request) else {
                return Ok(());
            };
            let watched = poll.wants.watched();
            let shard = poll.wants.shard();
            let watch = &mut poll.watch;
            watch
                .subscriptions
                .retain(|_, subscription| *subscription != ReplicaSubscription::Lost);
            if watch.subscriptions.len() + usize::from(watch.own.is_some()) >= watch.read_quorum {
                if watch.is_confirmed() && !std::mem::replace(&mut watch.is_complete, true) {
                    return self.poll_receives(node, request, poll::Event::Subscribed);
                }
                return Ok(());
            }
            match watch.candidates.pop_front() {
                None => return self.poll_ends(node, request, Reply::Unavailable),
                Some(replica) if replica == own => {
                    if let Some(id) =
                        self.subscribe_locally(node, shard, Who::Own(request), watched)
                        && let Some(poll) = self.poll_of(node, request)
                    {
                        poll.watch.own = Some(id);
                    }
                }
                Some(replica) => self.joins(node, request, replica, &watched)?,
            }
        }
    }

    fn joins(
        &mut self,
        node: usize,
        request: RequestNumber,
        replica: NodeId,
        watched: &Watched,
    ) -> Result<(), Violation> {
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let watched = WireWatched::of(watched);
        let (waiter, effect) = process
            .watching
            .subscriptions
            .join(replica, watched.clone());
        process.watching.waiters.insert(waiter, request);
        let subscription = if effect == Some(Effect::Subscribed(waiter)) {
            ReplicaSubscription::Subscribed
        } else {
            ReplicaSubscription::Asked
        };
        if let Some(poll) = process.polls.get_mut(&request) {
            poll.watch.subscriptions.insert(waiter, subscription);
            poll.watch.peers.insert(waiter, replica);
        }
        if let Some(Effect::Subscribe { peer, poll }) = effect {
            let to = self.node_of(peer);
            self.call(
                node,
                to,
                Ask::Subscribe { poll, watched },
                Then::Subscribed { poll },
            );
        }
        Ok(())
    }

    /// Subscribes at a local shard. `None` if the shard may not vote, because it may miss writes
    /// that were acknowledged without it.
    fn subscribe_locally(
        &mut self,
        node: usize,
        shard: usize,
        who: Who,
        watched: Watched,
    ) -> Option<PollId> {
        let process = self.machines[node].process.as_mut()?;
        process.watching.listeners_made += 1;
        let poll = PollId(process.watching.listeners_made);
        let item = if let Watched::Item(key) = &watched {
            ItemIndex::of(key)
        } else {
            None
        };
        process
            .watching
            .listeners
            .insert(poll, Listener { shard, who, item });
        process.shards[shard].step(Event::Subscribe { poll, watched });
        if self.may_vote(node, shard) {
            return Some(poll);
        }
        self.unsubscribe_locally(node, |listener| listener == who);
        None
    }

    fn unsubscribe_locally(&mut self, node: usize, is_it: impl Fn(Who) -> bool) {
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        let gone: Vec<_> = process
            .watching
            .listeners
            .extract_if(.., |_, listener| is_it(listener.who))
            .collect();
        for (poll, listener) in gone {
            process.shards[listener.shard].step(Event::Unsubscribe { poll });
        }
    }

    /// Handles another node's request to subscribe.
    pub(super) fn subscription_requested(
        &mut self,
        node: usize,
        from: usize,
        call: CallNumber,
        poll: u64,
        watched: WireWatched<'static>,
    ) -> Result<(), Violation> {
        let watched = watched.open().map_err(|error| Violation {
            invariant: "what a poll sends can be read",
            what: error.to_string(),
        })?;
        let shard = match &watched {
            Watched::Item(key) => key.partition.shard(),
            Watched::Range(partition, _) => partition.shard(),
        };
        let who = Who::Node { from, poll };
        let is_subscribed = self
            .subscribe_locally(node, number_of(shard), who, watched)
            .is_some();
        self.answer_call(node, from, call, PeerAnswer::Subscribed(is_subscribed));
        Ok(())
    }

    /// Handles a replica's answer to a subscription, or its absence.
    pub(super) fn subscription_answered(
        &mut self,
        node: usize,
        peer: usize,
        poll: u64,
        is_subscribed: bool,
    ) -> Result<(), Violation> {
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let effects = process.watching.subscriptions.answered(poll, is_subscribed);
        if effects.is_empty() || !is_subscribed {
            self.tell(node, peer, Tell::Unsubscribe { poll });
        }
        self.run_subscription_effects(node, effects)
    }

    /// Handles a shard's signal of a commit.
    pub(super) fn wakes(&mut self, node: usize, poll: PollId) {
        let process = self.machines[node].process.as_mut();
        let listener = process.and_then(|process| process.watching.listeners.get(&poll));
        let item = listener.and_then(|listener| listener.item);
        match listener.map(|listener| listener.who) {
            Some(Who::Own(request)) => {
                if let Some(poll) = self.poll_of(node, request) {
                    poll.watch.is_signalled = true;
                }
                let delay_us = self.hop_us();
                self.inside(node, delay_us, Inside::WakePoll { request });
            }
            Some(Who::Node { from, poll }) => {
                let voting = item.filter(|at| self.may_vote(node, at.shard()));
                let state = voting.and_then(|at| stored_item(&self.machines[node].disk, at.key()));
                self.tell(
                    node,
                    from,
                    Tell::Signal {
                        poll,
                        hash: state.map(|item| item.state_hash()),
                    },
                );
            }
            None => {}
        }
    }

    pub(super) fn tell_arrives(
        &mut self,
        node: usize,
        from: usize,
        tell: &Tell,
    ) -> Result<(), Violation> {
        match tell {
            Tell::Signal { poll, hash } => {
                let peer = self.node_id(from);
                let Some(process) = &mut self.machines[node].process else {
                    return Ok(());
                };
                let effects = process.watching.subscriptions.signalled(peer, *poll, *hash);
                self.run_subscription_effects(node, effects)
            }
            Tell::Unsubscribe { poll } => {
                self.unsubscribe_locally(node, |who| who == Who::Node { from, poll: *poll });
                Ok(())
            }
            Tell::Control(body) => self.control_receives(node, from, body),
            Tell::Membership(body) => self.membership_receives(node, from, body),
        }
    }

    /// Ends the subscriptions over broken links, on both sides. Subscribers are notified after a
    /// delay.
    pub(super) fn links_break(&mut self) {
        for node in 0..self.machines.len() {
            for peer in (0..self.machines.len()).filter(|peer| *peer != node) {
                if self.is_linked(node, peer) && self.is_linked(peer, node) {
                    continue;
                }
                self.unsubscribe_locally(
                    node,
                    |who| matches!(who, Who::Node { from, .. } if from == peer),
                );
                let process = self.machines[node].process.as_ref();
                if process.is_some_and(|process| !process.watching.waiters.is_empty()) {
                    let delay_us = self.random.between(1, 100_000);
                    self.inside(node, delay_us, Inside::LinkIsLost { peer });
                }
            }
        }
    }

    pub(super) fn link_is_lost(&mut self, node: usize, peer: usize) -> Result<(), Violation> {
        let peer = self.node_id(peer);
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let effects = process.watching.subscriptions.link_lost(peer);
        self.run_subscription_effects(node, effects)
    }

    fn run_subscription_effects(
        &mut self,
        node: usize,
        effects: Vec<Effect>,
    ) -> Result<(), Violation> {
        for effect in effects {
            let hash = if let Effect::Wake(_, hash) = effect {
                hash
            } else {
                None
            };
            let (waiter, subscription) = match effect {
                Effect::Subscribed(waiter) => (waiter, Some(ReplicaSubscription::Subscribed)),
                Effect::Wake(waiter, _) => (waiter, None),
                Effect::Lost(waiter) => (waiter, Some(ReplicaSubscription::Lost)),
                Effect::Unsubscribe { peer, poll } => {
                    let to = self.node_of(peer);
                    self.tell(node, to, Tell::Unsubscribe { poll });
                    continue;
                }
                // Only joining has this effect, and handles it itself.
                Effect::Subscribe { .. } => continue,
            };
            let Some(process) = &mut self.machines[node].process else {
                return Ok(());
            };
            let Some(request) = process.watching.waiters.get(&waiter).copied() else {
                continue;
            };
            let Some(poll) = process.polls.get_mut(&request) else {
                continue;
            };
            if let Some(peer) = poll.watch.peers.get(&waiter) {
                poll.watch.hashes.remove(peer);
                poll.watch.hashes.extend(hash.map(|hash| (*peer, hash)));
            }
            match subscription {
                Some(subscription) => _ = poll.watch.subscriptions.insert(waiter, subscription),
                None => poll.watch.is_signalled = true,
            }
            if poll.watch.is_complete {
                self.wake_poll(node, request)?;
            } else {
                self.watch_goes_on(node, request)?;
            }
        }
        Ok(())
    }

    /// Drops a poll's subscriptions.
    pub(super) fn watch_ends(&mut self, node: usize, request: RequestNumber) {
        let Some(poll) = self.poll_of(node, request) else {
            return;
        };
        let watch = std::mem::take(&mut poll.watch);
        for waiter in watch.subscriptions.into_keys() {
            let Some(process) = &mut self.machines[node].process else {
                return;
            };
            process.watching.waiters.remove(&waiter);
            if let Some(Effect::Unsubscribe { peer, poll }) =
                process.watching.subscriptions.leave(waiter)
            {
                let to = self.node_of(peer);
                self.tell(node, to, Tell::Unsubscribe { poll });
            }
        }
        self.unsubscribe_locally(node, |who| who == Who::Own(request));
    }
}
