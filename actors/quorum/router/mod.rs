//! How this node reaches the replicas of a shard: which ones, in which order, and with which
//! deadline.

mod calls;
pub mod signals;

pub use self::calls::{Calls, OutgoingCall};

use self::signals::RemoteSubscriptions;
use crate::error::ReadError;
use crate::history::CommitHistory;
use crate::message::{HistoryAnswer, HistoryQuery, Message, decode};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{HEDGE_MS, HEDGE_MS_DEFAULT, REPLICA_READ_TIMEOUT_S};
use troupe_base::lock;
use troupe_control::layout::{CurrentLayout, Layout};
use troupe_shard::{Shards, UnknownCause, WriteError};
use troupe_transport::{DiskState, Link, LinkState, Peers, RequestError, Subsystem};

type PeerReply = BoxFuture<'static, Result<Bytes, RequestError>>;

/// What the shells of all operations share.
pub struct Router {
    node: NodeId,
    shards: Shards,
    peers: Peers,
    layouts: CurrentLayout,
    subscriptions: RemoteSubscriptions,
    runtime: Handle,
    counts: Mutex<ReplicaCounts>,
    calls: Calls,
    history: Arc<CommitHistory>,
}

impl Router {
    /// Background tasks run on the current Tokio runtime.
    pub fn new(node: NodeId, shards: Shards, peers: Peers, layouts: CurrentLayout) -> Router {
        let runtime = Handle::current();
        let subscriptions = RemoteSubscriptions::new(Arc::clone(&peers), runtime.clone());
        let calls = Calls::new(shards.random());
        Router {
            history: Arc::new(CommitHistory::open(node, shards.clone())),
            node,
            shards,
            peers,
            layouts,
            subscriptions,
            runtime,
            counts: Mutex::default(),
            calls,
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn shards(&self) -> &Shards {
        &self.shards
    }

    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    pub fn layout(&self) -> Layout {
        (self.layouts)()
    }

    pub fn subscriptions(&self) -> &RemoteSubscriptions {
        &self.subscriptions
    }

    pub fn counts(&self) -> MutexGuard<'_, ReplicaCounts> {
        lock(&self.counts)
    }

    pub fn history(&self) -> &Arc<CommitHistory> {
        &self.history
    }

    /// What this node vouches for.
    pub async fn own_history(&self, query: &HistoryQuery) -> HistoryAnswer {
        let layout = self.layout();
        let is_in_sync = |shard: &_| {
            let is_readable =
                self.shards().may_read(*shard) || self.reads_alone(&layout, *shard) == Ok(true);
            is_readable && layout.is_replica(self.node(), *shard)
        };
        let complete = query.shards.indexes().filter(is_in_sync).collect();
        drop(layout);

        self.history().answer(query, complete).await
    }

    /// What any node vouches for, also this one. `None` if it does not answer.
    pub async fn history_of(&self, node: NodeId, query: &HistoryQuery) -> Option<HistoryAnswer> {
        if node == self.node() {
            return Some(self.own_history(query).await);
        }

        let body = self.ask(node, &Message::CommitHistory(Box::new(query.clone())));
        let answer: HistoryAnswer = decode(&body.await.ok()?).ok()?;
        self.history().hear(node, answer.progress);
        (answer.covered.len() == query.changes.len()).then_some(answer)
    }

    pub fn calls(&self) -> &Calls {
        &self.calls
    }

    /// Runs a task that continues when the request that started it is dropped.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }

    /// Whether this node is the only replica of the shard in every live layout version.
    pub fn is_sole(&self, layout: &Layout, shard: ShardIndex) -> bool {
        layout.is_sole_replica(self.node, shard)
    }

    /// Returns whether a read of the shard uses only this node's store, because this node is the
    /// only replica. Such a replica serves reads even if its disk may have been rolled back, because
    /// no peer could ever confirm it.
    ///
    /// # Errors
    /// [`ReadError::DataLost`] if the only replica is known to have lost rows. A read would return
    /// the lost items as deleted.
    pub fn reads_alone(&self, layout: &Layout, shard: ShardIndex) -> Result<bool, ReadError> {
        let is_sole = self.is_sole(layout, shard);
        if is_sole && self.shards.status(shard).is_clockless() {
            return Err(ReadError::DataLost);
        }
        Ok(is_sole)
    }

    /// The reachable replicas that a read of the shard may ask, the nearest first, and the read
    /// quorum.
    pub fn readers(&self, layout: &Layout, shard: ShardIndex) -> (Vec<NodeId>, usize) {
        let set = layout.read_set(shard);
        (self.nearest(&set.nodes), set.read_quorum)
    }

    pub fn nearest(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nearest_first(self.node, nodes, &self.peers.links(), monotonic_now())
    }

    /// Whether `node` is this one, or its link is up.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.node || self.peers.links().get(&node).is_some_and(|link| link.is_up)
    }

    /// How long a read waits before it asks one more replica: the 95th percentile of the two
    /// nearest candidates.
    pub fn hedge_delay(&self, candidates: &[NodeId]) -> Duration {
        hedge_delay(candidates, &self.peers.links())
    }

    /// Sends a read request to another node. That node may work on it for
    /// [`REPLICA_READ_TIMEOUT_S`].
    pub fn ask(&self, node: NodeId, message: &Message<'_>) -> PeerReply {
        self.ask_within(node, message, Duration::from_secs(REPLICA_READ_TIMEOUT_S))
    }

    /// Sends any request. It is on its way when this returns.
    pub fn ask_within(&self, node: NodeId, message: &Message<'_>, deadline: Duration) -> PeerReply {
        self.peers.request(
            node,
            Link::Request,
            Subsystem::Replication,
            message.encode().into(),
            deadline,
        )
    }
}

fn hedge_delay(candidates: &[NodeId], links: &BTreeMap<NodeId, LinkState>) -> Duration {
    let nearest = || candidates.iter().take(2).filter_map(|node| links.get(node));
    let round_trip_ms = nearest()
        .filter_map(|link| link.round_trip_us)
        .max()
        .unwrap_or(0)
        / 1000;
    let usual_us = nearest().filter_map(|link| link.answer_p95_us).max();
    let usual_ms = usual_us.map_or(round_trip_ms + HEDGE_MS_DEFAULT, |time_us| {
        time_us.div_ceil(1000)
    });
    Duration::from_millis(usual_ms.clamp(*HEDGE_MS.start(), round_trip_ms + HEDGE_MS.end()))
}

/// The replicas of `nodes` that can be asked at all, the nearest first. A replica whose link is
/// down is left out. One that was never timed comes after the others, then those whose links
/// are on probation, those whose disk is much slower than another peer's, those that fail every
/// write because their store's files are missing, and those that have stopped answering pings.
fn nearest_first(
    own: NodeId,
    nodes: &[NodeId],
    links: &BTreeMap<NodeId, LinkState>,
    now: Instant,
) -> Vec<NodeId> {
    // The comparison is relative, because all disks of a cluster may be slow.
    let is_slow = |link: &LinkState| {
        let health = link.condition.health;
        let mut others = nodes.iter().filter_map(|node| links.get(node));
        others.any(|other| other.is_up && health.is_much_slower_than(other.condition.health))
    };
    let distance = |node: &NodeId| match links.get(node) {
        _ if *node == own => Some(Default::default()),
        Some(link) if link.is_up => {
            let troubles = [
                link.is_suspected,
                link.condition.disk == DiskState::StoreMissing,
                is_slow(link),
                !link.is_steady(now),
            ];
            // At least 1, so that this node comes first.
            let round_trip_us = link.round_trip_us.map_or(u64::MAX, |time| time.max(1));
            Some((troubles, round_trip_us))
        }
        Some(_) | None => None,
    };

    let mut reachable: Vec<_> = nodes
        .iter()
        .filter_map(|node| Some((distance(node)?, *node)))
        .collect();
    // Ties are broken by id, in an order that differs per node, so that the load spreads over the
    // replicas.
    reachable.sort_by_key(|(distance, node)| (*distance, node.0.map(|byte| byte ^ own.0[0])));
    reachable.into_iter().map(|(_, node)| node).collect()
}

/// Counts since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaCounts {
    /// Item reads that asked one more replica after the hedge delay.
    pub hedges: u64,
    /// Read repairs that item reads sent, one for each stale replica.
    pub repairs: u64,
    /// Reads and writes of items that too few replicas answered.
    pub quorum_failures: u64,
    /// Requests with a condition that this node's clients sent. Takes are not included.
    pub conditional_writes: u64,
    /// Those of them that were refused because a condition did not hold.
    pub conditions_failed: u64,
    /// Ballots that this node began as a leader. An undisturbed leader needs one for each shard.
    pub ballots: u64,
    /// Proposals that it sent with its Prepare, to save a round trip.
    pub offers: u64,
    /// Times that it waited before its next ballot, for a rival or for a majority.
    pub leader_backoffs: u64,
    /// Proposals that it asked another leader to settle.
    pub handovers: u64,
    /// Transactions that this node sent to their leader through a third node.
    pub relayed_transactions: u64,
    /// Transactions of this node that had another leader than the one before in their shard.
    pub leader_changes: u64,
}

impl ReplicaCounts {
    /// Counts a failed write if too few replicas have answered it.
    pub fn write_failed(&mut self, error: &WriteError) {
        self.quorum_failures += u64::from(matches!(
            error,
            WriteError::NoCoordinator
                | WriteError::Unknown(UnknownCause::Replicas | UnknownCause::Remote)
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_node_is_asked_first_a_suspected_one_last_and_a_replica_without_a_link_not_at_all() {
        let node = |number| NodeId([number; 32]);
        let link = |is_up, round_trip_us| LinkState {
            is_up,
            round_trip_us,
            ..LinkState::default()
        };
        let links = BTreeMap::from([
            (node(1), link(true, Some(900))),
            (node(2), link(true, Some(200))),
            (node(3), link(false, Some(10))),
            (node(4), link(true, None)),
            (
                node(6),
                LinkState {
                    is_suspected: true,
                    ..link(true, Some(10))
                },
            ),
        ]);
        let all = [
            node(1),
            node(2),
            node(3),
            node(4),
            node(5),
            node(6),
            node(9),
        ];
        assert_eq!(
            nearest_first(node(9), &all, &links, monotonic_now()),
            [node(9), node(2), node(1), node(4), node(6)]
        );
        assert_eq!(
            nearest_first(node(8), &all[..3], &links, monotonic_now()),
            [node(2), node(1)]
        );
    }

    #[test]
    fn a_replica_with_a_slow_disk_is_asked_last_however_slow_the_usual_disks_are() {
        let [near, far, own] = [1, 2, 3].map(|number| NodeId([number; 32]));
        let link = |round_trip_us, commit_ms| {
            let mut link = LinkState {
                is_up: true,
                round_trip_us: Some(round_trip_us),
                ..LinkState::default()
            };
            link.condition.health.commit_ms = commit_ms;
            link
        };

        for usual_ms in 0..=300 {
            let order = |near_ms| {
                let links = [(near, link(100, near_ms)), (far, link(900, usual_ms))].into();
                nearest_first(own, &[near, far], &links, monotonic_now())
            };
            assert_eq!(order(usual_ms + 20), [near, far], "{usual_ms} ms");
            assert_eq!(order(3 * usual_ms + 300), [far, near], "{usual_ms} ms");
        }
    }

    #[test]
    fn a_refusal_of_one_replica_is_no_failure_of_the_quorum() {
        let mut counts = ReplicaCounts::default();
        counts.write_failed(&WriteError::InsufficientStorage(None));
        counts.write_failed(&WriteError::NoCoordinator);
        counts.write_failed(&WriteError::Unknown(UnknownCause::Replicas));
        assert_eq!(counts.quorum_failures, 2);
    }

    #[test]
    fn a_distant_replica_is_not_hedged_before_it_can_have_answered() {
        let delay_ms = |round_trip_us, answer_p95_us| {
            let link = LinkState {
                round_trip_us: Some(round_trip_us),
                answer_p95_us,
                ..LinkState::default()
            };
            hedge_delay(&[NodeId([1; 32])], &[(NodeId([1; 32]), link)].into()).as_millis()
        };
        assert_eq!(delay_ms(100, Some(900_000)), 200);
        assert_eq!(delay_ms(300_000, Some(310_000)), 310);
        assert_eq!(delay_ms(300_000, Some(900_000)), 500);
        assert_eq!(delay_ms(300_000, None), 350);
    }
}
