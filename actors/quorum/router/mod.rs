//! Routes requests to the replicas of a shard: chooses the replicas, their order, and the timeout.

mod calls;
pub mod signals;

pub use self::calls::{Calls, OutgoingCall};

use self::signals::RemoteSubscriptions;
use crate::error::ReadError;
use crate::history::CommitHistory;
use crate::item_read::batches::ReadBatches;
use crate::message::{HistoryAnswer, HistoryQuery, Message, decode};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use troupe_base::clock::monotonic_now;
use troupe_base::format::{ActiveFormat, FormatVersion};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{HEDGE_MS, HEDGE_MS_DEFAULT, REPLICA_READ_TIMEOUT_S};
use troupe_base::lock;
use troupe_control::layout::{CurrentLayout, Layout};
use troupe_shard::{Shards, UnknownCause, WriteError};
use troupe_transport::{DiskState, Link, LinkState, Peers, RequestError, Subsystem};

type PeerReply = BoxFuture<'static, Result<Bytes, RequestError>>;

/// The shared context of all replicated operations on a node: the local shards, the links to peers,
/// the current layout, and counters.
pub struct Router {
    node: NodeId,
    shards: Shards,
    peers: Peers,
    layouts: CurrentLayout,
    format: ActiveFormat,
    subscriptions: RemoteSubscriptions,
    runtime: Handle,
    counts: Mutex<ReplicaCounts>,
    calls: Calls,
    read_batches: ReadBatches,
    history: Arc<CommitHistory>,
}

impl Router {
    /// Creates the router of the local node `node`. Background tasks run on the current Tokio
    /// runtime.
    pub fn new(
        node: NodeId,
        shards: Shards,
        peers: Peers,
        layouts: CurrentLayout,
        format: ActiveFormat,
    ) -> Router {
        let runtime = Handle::current();
        let subscriptions = RemoteSubscriptions::new(Arc::clone(&peers), runtime.clone());
        let calls = Calls::new(shards.random());
        Router {
            history: Arc::new(CommitHistory::open(node, shards.clone())),
            node,
            shards,
            peers,
            layouts,
            format,
            subscriptions,
            runtime,
            counts: Mutex::default(),
            calls,
            read_batches: ReadBatches::default(),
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

    /// Returns the cluster's active format version.
    pub fn format(&self) -> FormatVersion {
        (self.format)()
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

    /// Answers `query` from this node's own commit history.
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

    /// Queries the commit history of `node`, which may be this node. Returns `None` if there is no
    /// valid response.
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

    pub(crate) fn read_batches(&self) -> &ReadBatches {
        &self.read_batches
    }

    /// Runs a task that continues when the request that started it is dropped.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }

    /// Returns whether this node is the only replica of the shard in every live layout version.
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

    /// Returns the reachable replicas that serve reads of the shard, nearest first, and the size of
    /// the read quorum.
    pub fn readers(&self, layout: &Layout, shard: ShardIndex) -> (Vec<NodeId>, usize) {
        let set = layout.read_set(shard);
        (self.nearest(&set.nodes), set.read_quorum)
    }

    pub fn nearest(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nearest_first(self.node, nodes, &self.peers.links(), monotonic_now())
    }

    /// Returns whether `node` is the local node, or the link to it is up.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.node || self.peers.links().get(&node).is_some_and(|link| link.is_up)
    }

    /// Returns how long a read waits before it sends a hedged request to one more replica. This is
    /// the higher 95th-percentile response time of the first two `candidates`, clamped to a fixed
    /// range.
    pub fn hedge_delay(&self, candidates: &[NodeId]) -> Duration {
        hedge_delay(candidates, &self.peers.links())
    }

    /// Sends a read request to another node, with a timeout of [`REPLICA_READ_TIMEOUT_S`].
    pub fn ask(&self, node: NodeId, message: &Message<'_>) -> PeerReply {
        ask(&self.peers, node, message)
    }

    /// Sends `message` to another node with the timeout `deadline`. The request is sent
    /// immediately, even if the returned future is not polled.
    pub fn ask_within(&self, node: NodeId, message: &Message<'_>, deadline: Duration) -> PeerReply {
        ask_within(&self.peers, node, message, deadline)
    }
}

/// Like [`Router::ask`], for a task that has only the node's transport.
pub(crate) fn ask(peers: &Peers, node: NodeId, message: &Message<'_>) -> PeerReply {
    ask_within(
        peers,
        node,
        message,
        Duration::from_secs(REPLICA_READ_TIMEOUT_S),
    )
}

fn ask_within(peers: &Peers, node: NodeId, message: &Message<'_>, deadline: Duration) -> PeerReply {
    let body = message.encode().into();
    peers.request(node, Link::Request, Subsystem::Replication, body, deadline)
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

/// Returns the reachable replicas among `nodes`, in order of preference. Replicas whose link is
/// down are omitted.
///
/// The local node `own` comes first, followed by the healthy peers by round-trip time, with
/// unmeasured peers last. Then come, in this order: peers whose link is on probation after a recent
/// failure, peers whose disk is much slower than another peer's, peers that fail every write
/// because their store's files are missing, and peers that have stopped responding to pings.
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

/// Counters of replication events since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaCounts {
    /// The number of item reads that queried an additional replica after the hedge delay.
    pub hedges: u64,
    /// The number of read repairs that item and range reads have sent, one per repaired replica.
    pub repairs: u64,
    /// The number of item reads and writes that failed because too few replicas responded.
    pub quorum_failures: u64,
    /// The number of requests with a condition that this node's clients have sent. Takes are not
    /// included.
    pub conditional_writes: u64,
    /// The number of conditional requests that were rejected because a condition was not met.
    pub conditions_failed: u64,
    /// The number of Paxos ballots that this node has started as a leader. A leader without
    /// competition needs one ballot per shard.
    pub ballots: u64,
    /// The number of proposals that this node has sent together with its Paxos Prepare, to save a
    /// round trip.
    pub offers: u64,
    /// The number of times that this node, as a leader, backed off before its next ballot because
    /// of a competing leader or a missing majority.
    pub leader_backoffs: u64,
    /// The number of in-doubt proposals that this node has asked another leader to resolve.
    pub handovers: u64,
    /// The number of transactions that this node has sent to their leader through a third node.
    pub relayed_transactions: u64,
    /// The number of this node's transactions that had a different leader than the previous
    /// transaction in the same shard.
    pub leader_changes: u64,
}

impl ReplicaCounts {
    /// Increments `quorum_failures` if `error` means that too few replicas responded to a write.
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
