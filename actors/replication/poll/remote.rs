//! The shell around [`Subscriptions`]: subscribes at other nodes, and wakes this node's pollers.

use crate::message::{Message, SubscribeAnswer, WireWatched};
use crate::poll::subscriptions::{Effect, Subscriptions, Waiter};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use troupe_base::ids::NodeId;
use troupe_base::limits::SUBSCRIBE_TIMEOUT_MS;
use troupe_transport::{Link, Peers, Subsystem};

/// One node's subscriptions at other nodes. Clones share their state.
#[derive(Clone)]
pub(crate) struct RemoteSubscriptions {
    table: Arc<Mutex<Table>>,
    peers: Peers,
    runtime: Handle,
}

#[derive(Default)]
struct Table {
    subscriptions: Subscriptions,
    waiters: BTreeMap<Waiter, Arc<SubscriberState>>,
}

/// The state of one poller's subscription at one replica.
#[derive(Debug, Default)]
struct SubscriberState {
    flags: Mutex<Flags>,
    /// Shared by all subscriptions of the poller.
    notify: Arc<Notify>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Flags {
    is_subscribed: bool,
    is_signalled: bool,
    is_lost: bool,
}

/// One poller's part in a subscription at one replica. Dropping it unsubscribes.
pub(crate) struct Subscriber {
    peer: NodeId,
    waiter: Waiter,
    state: Arc<SubscriberState>,
    owner: RemoteSubscriptions,
}

impl RemoteSubscriptions {
    pub(crate) fn new(peers: Peers, runtime: Handle) -> RemoteSubscriptions {
        RemoteSubscriptions { table: Arc::default(), peers, runtime }
    }

    /// Subscribes at `peer`. `notify` fires when the replica confirms or refuses, and at each commit.
    pub(crate) fn join(
        &self,
        peer: NodeId,
        watched: WireWatched<'static>,
        notify: &Arc<Notify>,
    ) -> Subscriber {
        let state = Arc::new(SubscriberState { flags: Mutex::default(), notify: Arc::clone(notify) });
        let mut table = self.lock();
        let (waiter, effect) = table.subscriptions.join(peer, watched.clone());
        table.waiters.insert(waiter, Arc::clone(&state));
        drop(table);
        match effect {
            Some(Effect::Subscribe { peer, poll }) => self.subscribe(peer, poll, watched),
            Some(effect) => self.run([effect]),
            None => {}
        }
        Subscriber { peer, waiter, state, owner: self.clone() }
    }

    /// A replica signalled a commit.
    pub(crate) fn signalled(&self, peer: NodeId, poll: u64) {
        let effects = self.lock().subscriptions.signalled(peer, poll);
        self.run(effects);
    }

    /// The link to a replica went down.
    pub(crate) fn link_lost(&self, peer: NodeId) {
        let effects = self.lock().subscriptions.link_lost(peer);
        self.run(effects);
    }

    /// Runs as its own task, because other pollers may share the subscription after the first one has gone.
    fn subscribe(&self, peer: NodeId, poll: u64, watched: WireWatched<'static>) {
        let body = Bytes::from(Message::Subscribe { poll, watched }.encode());
        let deadline = Duration::from_millis(SUBSCRIBE_TIMEOUT_MS);
        let answer = self.peers.request(peer, Link::Request, Subsystem::Replication, body, deadline);
        let owner = self.clone();
        self.runtime.spawn(async move {
            let answer = answer.await.ok().and_then(|body| SubscribeAnswer::decode(&body).ok());
            // A replica that may not vote may miss acknowledged writes.
            let is_subscribed = answer == Some(SubscribeAnswer::Subscribed { may_vote: true });
            let effects = owner.lock().subscriptions.answered(poll, is_subscribed);
            if effects.is_empty() || !is_subscribed {
                owner.unsubscribe(peer, poll);
            }
            owner.run(effects);
        });
    }

    fn unsubscribe(&self, peer: NodeId, poll: u64) {
        let body = Bytes::from(Message::Unsubscribe { poll }.encode());
        // If this is lost, the replica sends useless signals until the link ends.
        let _ = self.peers.tell(peer, Subsystem::Replication, body);
    }

    fn run(&self, effects: impl IntoIterator<Item = Effect>) {
        for effect in effects {
            match effect {
                Effect::Subscribed(waiter) => self.update(waiter, |flags| flags.is_subscribed = true),
                Effect::Wake(waiter) => self.update(waiter, |flags| flags.is_signalled = true),
                Effect::Lost(waiter) => self.update(waiter, |flags| flags.is_lost = true),
                Effect::Unsubscribe { peer, poll } => self.unsubscribe(peer, poll),
                // Only `join` produces this effect, and handles it itself.
                Effect::Subscribe { .. } => {}
            }
        }
    }

    fn update(&self, waiter: Waiter, change: impl FnOnce(&mut Flags)) {
        let state = self.lock().waiters.get(&waiter).cloned();
        if let Some(state) = state {
            change(&mut state.flags.lock().unwrap_or_else(PoisonError::into_inner));
            state.notify.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subscriber {
    pub(crate) fn peer(&self) -> NodeId {
        self.peer
    }

    /// Whether the replica signals each commit.
    pub(crate) fn is_subscribed(&self) -> bool {
        let flags = self.flags();
        flags.is_subscribed && !flags.is_lost
    }

    /// Whether the subscription ended or was refused.
    pub(crate) fn is_lost(&self) -> bool {
        self.flags().is_lost
    }

    /// Whether a commit was signalled since the last call.
    pub(crate) fn take_signal(&self) -> bool {
        let mut flags = self.state.flags.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut flags.is_signalled)
    }

    fn flags(&self) -> Flags {
        *self.state.flags.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut table = self.owner.lock();
        table.waiters.remove(&self.waiter);
        let effect = table.subscriptions.leave(self.waiter);
        drop(table);
        self.owner.run(effect);
    }
}
