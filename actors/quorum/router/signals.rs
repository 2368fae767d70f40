//! The I/O shell around [`Subscriptions`]: subscribes to commits at other nodes, and wakes this
//! node's pollers.

use crate::message::{Message, SubscribeAnswer, WireWatched};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use troupe_base::ids::NodeId;
use troupe_base::limits::SUBSCRIBE_TIMEOUT_MS;
use troupe_base::lock;
use troupe_transport::{Link, Peers, Subsystem};

/// This node's subscriptions to commits at other nodes. Clones share their state.
#[derive(Clone)]
pub struct RemoteSubscriptions {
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
    /// Wakes the poller. All subscriptions of the same poller share this `Notify`.
    notify: Arc<Notify>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Flags {
    is_subscribed: bool,
    is_signalled: bool,
    is_lost: bool,
    /// The hash of the watched item's state from the replica's last signal.
    hash: Option<u64>,
}

/// One poller's handle to a subscription at one replica, which other pollers may share. The
/// subscription ends when its last handle is dropped.
pub struct Subscriber {
    peer: NodeId,
    waiter: Waiter,
    state: Arc<SubscriberState>,
    owner: RemoteSubscriptions,
}

impl RemoteSubscriptions {
    pub(crate) fn new(peers: Peers, runtime: Handle) -> RemoteSubscriptions {
        RemoteSubscriptions {
            table: Arc::default(),
            peers,
            runtime,
        }
    }

    /// Subscribes to commits of `watched` at `peer`, sharing an existing subscription if there is
    /// one. `notify` fires when the replica confirms or rejects the subscription, on each commit,
    /// and when the subscription is lost.
    pub fn join(
        &self,
        peer: NodeId,
        watched: WireWatched<'static>,
        notify: &Arc<Notify>,
    ) -> Subscriber {
        let state = Arc::new(SubscriberState {
            flags: Mutex::default(),
            notify: Arc::clone(notify),
        });
        let mut table = self.lock();
        let (waiter, effect) = table.subscriptions.join(peer, watched.clone());
        table.waiters.insert(waiter, Arc::clone(&state));
        drop(table);

        match effect {
            Some(Effect::Subscribe { peer, poll }) => self.subscribe(peer, poll, watched),
            Some(effect) => self.run([effect]),
            None => {}
        }
        Subscriber {
            peer,
            waiter,
            state,
            owner: self.clone(),
        }
    }

    /// Handles a commit signal from `peer`, by waking all pollers of the subscription `poll`.
    pub fn signalled(&self, peer: NodeId, poll: u64, hash: Option<u64>) {
        let effects = self.lock().subscriptions.signalled(peer, poll, hash);
        self.run(effects);
    }

    /// Handles the loss of the link to `peer`: ends all subscriptions at that peer and wakes their
    /// pollers.
    pub fn link_lost(&self, peer: NodeId) {
        let effects = self.lock().subscriptions.link_lost(peer);
        self.run(effects);
    }

    /// Sends the subscribe request to `peer`. The response is handled in a separate task, because
    /// other pollers may still share the subscription after the first poller has gone.
    fn subscribe(&self, peer: NodeId, poll: u64, watched: WireWatched<'static>) {
        let body = Bytes::from(Message::Subscribe { poll, watched }.encode());
        let deadline = Duration::from_millis(SUBSCRIBE_TIMEOUT_MS);
        let answer =
            self.peers
                .request(peer, Link::Request, Subsystem::Replication, body, deadline);

        let owner = self.clone();
        self.runtime.spawn(async move {
            let answer = answer
                .await
                .ok()
                .and_then(|body| SubscribeAnswer::decode(&body).ok());
            // A replica that does not count towards read quorums may miss acknowledged writes.
            let is_subscribed = answer == Some(SubscribeAnswer::Subscribed { may_vote: true });
            let effects = owner.lock().subscriptions.answered(poll, is_subscribed);

            // The replica may have a subscription that no poller waits for any more, or that does
            // not count towards the quorum.
            if effects.is_empty() || !is_subscribed {
                owner.unsubscribe(peer, poll);
            }
            owner.run(effects);
        });
    }

    fn unsubscribe(&self, peer: NodeId, poll: u64) {
        let body = Bytes::from(Message::Unsubscribe { poll }.encode());
        // If this message is lost, the replica sends useless signals until the link goes down.
        let _ = self.peers.tell(peer, Subsystem::Replication, body);
    }

    fn run(&self, effects: impl IntoIterator<Item = Effect>) {
        for effect in effects {
            match effect {
                Effect::Subscribed(waiter) => {
                    self.update(waiter, |flags| flags.is_subscribed = true);
                }
                Effect::Wake(waiter, hash) => {
                    self.update(waiter, |flags| {
                        flags.is_signalled = true;
                        flags.hash = hash;
                    });
                }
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
            change(&mut lock(&state.flags));
            state.notify.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }
}

impl Subscriber {
    pub(crate) fn peer(&self) -> NodeId {
        self.peer
    }

    /// Returns whether the replica has confirmed the subscription and the subscription is still
    /// active.
    pub fn is_subscribed(&self) -> bool {
        let flags = self.flags();
        flags.is_subscribed && !flags.is_lost
    }

    /// Returns whether the subscription has ended or was rejected.
    pub fn is_lost(&self) -> bool {
        self.flags().is_lost
    }

    /// Returns whether a commit was signalled since the last call, and clears the signal.
    pub fn take_signal(&self) -> bool {
        let mut flags = lock(&self.state.flags);
        std::mem::take(&mut flags.is_signalled)
    }

    /// Returns the item's state hash from the replica's last signal. Returns `None` if there is no
    /// such hash or the subscription has ended.
    pub(crate) fn hash(&self) -> Option<u64> {
        let flags = self.flags();
        flags.hash.filter(|_| !flags.is_lost)
    }

    pub(crate) fn forget_hash(&self) {
        lock(&self.state.flags).hash = None;
    }

    fn flags(&self) -> Flags {
        *lock(&self.state.flags)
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

/// Identifies one poller that waits on a shared subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Waiter(pub u64);

/// An action that [`Subscriptions`] asks its caller to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a subscribe request to `peer`. Then pass the result to [`Subscriptions::answered`],
    /// which notifies all waiters.
    Subscribe {
        peer: NodeId,
        /// The subscription's number, which is never reused.
        poll: u64,
    },
    /// Send an unsubscribe message to `peer`, because the subscription's last waiter has left.
    Unsubscribe {
        peer: NodeId,
        /// The number of the subscription to end.
        poll: u64,
    },
    /// Tell the waiter that it is subscribed, so that every later commit will wake it.
    Subscribed(Waiter),
    /// Wake the waiter because of a commit. May include the hash of the watched item's state after
    /// the commit.
    Wake(Waiter, Option<u64>),
    /// Tell the waiter that its subscription has ended or was rejected.
    Lost(Waiter),
}

/// A replica, and the item, range or bucket that is watched there.
type Target = (NodeId, WireWatched<'static>);

#[derive(Debug)]
struct Shared {
    target: Target,
    is_subscribed: bool,
    waiters: BTreeSet<Waiter>,
}

/// The state machine that tracks this node's subscriptions at other nodes. Pollers that watch the
/// same target at the same node share one subscription.
#[derive(Debug, Default)]
pub struct Subscriptions {
    next_poll: u64,
    next_waiter: u64,
    shared: BTreeMap<u64, Shared>,
    by_target: BTreeMap<Target, u64>,
    of_waiter: BTreeMap<Waiter, u64>,
}

impl Subscriptions {
    /// Adds a poller that waits for commits of `watched` at `peer`. Returns the poller's id and the
    /// effect to perform, which is `None` if a shared subscription is still waiting for its
    /// confirmation.
    pub fn join(
        &mut self,
        peer: NodeId,
        watched: WireWatched<'static>,
    ) -> (Waiter, Option<Effect>) {
        let waiter = Waiter(self.next_waiter);
        self.next_waiter += 1;

        let target = (peer, watched);
        let known = self.by_target.get(&target).copied();
        let poll = known.unwrap_or(self.next_poll);
        self.of_waiter.insert(waiter, poll);
        if let Some(shared) = self.shared.get_mut(&poll) {
            shared.waiters.insert(waiter);
            let effect = shared.is_subscribed.then_some(Effect::Subscribed(waiter));
            return (waiter, effect);
        }

        self.next_poll += 1;
        self.by_target.insert(target.clone(), poll);
        let shared = Shared {
            target,
            is_subscribed: false,
            waiters: BTreeSet::from([waiter]),
        };
        self.shared.insert(poll, shared);
        (waiter, Some(Effect::Subscribe { peer, poll }))
    }

    /// Records the result of an [`Effect::Subscribe`], and returns the effects that notify the
    /// subscription's waiters.
    pub fn answered(&mut self, poll: u64, is_subscribed: bool) -> Vec<Effect> {
        if !is_subscribed {
            return self.end(poll);
        }
        let Some(shared) = self.shared.get_mut(&poll) else {
            return Vec::new();
        };
        shared.is_subscribed = true;
        shared
            .waiters
            .iter()
            .copied()
            .map(Effect::Subscribed)
            .collect()
    }

    /// Handles a commit signal from `peer`, and returns the effects that wake the waiters of the
    /// subscription `poll`.
    pub fn signalled(&self, peer: NodeId, poll: u64, hash: Option<u64>) -> Vec<Effect> {
        let shared = self
            .shared
            .get(&poll)
            .filter(|shared| shared.target.0 == peer);
        shared
            .into_iter()
            .flat_map(|shared| &shared.waiters)
            .map(|waiter| Effect::Wake(*waiter, hash))
            .collect()
    }

    /// Ends all subscriptions at `peer` because its link was lost, and returns the effects that
    /// notify their waiters.
    pub fn link_lost(&mut self, peer: NodeId) -> Vec<Effect> {
        let lost = self
            .shared
            .iter()
            .filter(|(_, shared)| shared.target.0 == peer);
        let lost: Vec<u64> = lost.map(|(poll, _)| *poll).collect();
        lost.into_iter().flat_map(|poll| self.end(poll)).collect()
    }

    /// Removes a poller. If it was the last waiter of its subscription, returns the effect that
    /// unsubscribes.
    pub fn leave(&mut self, waiter: Waiter) -> Option<Effect> {
        let poll = self.of_waiter.remove(&waiter)?;
        let shared = self.shared.get_mut(&poll)?;
        shared.waiters.remove(&waiter);
        if !shared.waiters.is_empty() {
            return None;
        }
        let peer = shared.target.0;
        self.end(poll);
        Some(Effect::Unsubscribe { peer, poll })
    }

    fn end(&mut self, poll: u64) -> Vec<Effect> {
        let Some(shared) = self.shared.remove(&poll) else {
            return Vec::new();
        };
        self.by_target.remove(&shared.target);
        shared
            .waiters
            .iter()
            .for_each(|waiter| _ = self.of_waiter.remove(waiter));
        shared.waiters.into_iter().map(Effect::Lost).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    fn item(key: &str) -> WireWatched<'static> {
        WireWatched::Item {
            partition: [1; 16],
            sort_key: key.to_owned().into(),
        }
    }

    #[test]
    fn pollers_of_the_same_item_share_one_subscription_at_each_replica() {
        let mut subscriptions = Subscriptions::default();
        let (first, effect) = subscriptions.join(node(1), item("a"));
        assert_eq!(
            effect,
            Some(Effect::Subscribe {
                peer: node(1),
                poll: 0
            })
        );
        let (second, effect) = subscriptions.join(node(1), item("a"));
        assert_eq!(
            effect, None,
            "the answer to the first is the answer to both"
        );
        assert_eq!(
            subscriptions.answered(0, true),
            [Effect::Subscribed(first), Effect::Subscribed(second)]
        );
        let (third, effect) = subscriptions.join(node(1), item("a"));
        assert_eq!(effect, Some(Effect::Subscribed(third)));
        let (_, effect) = subscriptions.join(node(2), item("a"));
        assert_eq!(
            effect,
            Some(Effect::Subscribe {
                peer: node(2),
                poll: 1
            })
        );
        assert_eq!(
            subscriptions.signalled(node(1), 0, Some(7)),
            [first, second, third].map(|waiter| Effect::Wake(waiter, Some(7)))
        );
        assert_eq!(
            subscriptions.signalled(node(2), 0, None),
            [],
            "a number is the replica's own"
        );
        assert_eq!(
            (subscriptions.leave(first), subscriptions.leave(second)),
            (None, None)
        );
        assert_eq!(
            subscriptions.leave(third),
            Some(Effect::Unsubscribe {
                peer: node(1),
                poll: 0
            })
        );
        assert_eq!(subscriptions.signalled(node(1), 0, None), []);
    }

    #[test]
    fn a_lost_link_and_a_refusal_notify_all_waiters() {
        let mut subscriptions = Subscriptions::default();
        let (first, _) = subscriptions.join(node(1), item("a"));
        let (second, _) = subscriptions.join(node(1), item("b"));
        subscriptions.answered(0, true);
        assert_eq!(subscriptions.answered(1, false), [Effect::Lost(second)]);
        assert_eq!(subscriptions.link_lost(node(2)), []);
        assert_eq!(subscriptions.link_lost(node(1)), [Effect::Lost(first)]);
        assert_eq!(
            subscriptions.answered(0, true),
            [],
            "a late answer has no waiter"
        );
        assert_eq!(subscriptions.leave(first), None);
        let (_, effect) = subscriptions.join(node(1), item("a"));
        assert_eq!(
            effect,
            Some(Effect::Subscribe {
                peer: node(1),
                poll: 2
            })
        );
    }
}
