//! Resolves the proposals that their leaders have left open, so that each ends up either finished
//! or aborted.

use super::{LeaderQueues, QueuedResolution, submit};
use crate::leader_selection::LeaderRanking;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{PROPOSAL_IDLE_MS, PROPOSAL_REMINDER_TICKS, RESOLVE_TIMEOUT_S};
use troupe_base::process::used_shards;
use troupe_quorum::message::transaction::Resolution;
use troupe_quorum::message::{Message, decode};
use troupe_quorum::router::Router;
use troupe_shard::{ProposalId, Register};

/// Resolves (finishes or aborts) the open proposal in `register` at the request of the node `from`,
/// and returns the result.
///
/// The request is first forwarded to the better-ranked replicas. This node acts as the leader only
/// if they all fail, because it would otherwise preempt the active leader. With an empty
/// `register`, this only finishes whichever proposal is open.
pub async fn resolve(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    from: NodeId,
    shard: ShardIndex,
    register: Register,
) -> Resolution {
    // A reference to the layout keeps its version from being retired, so drop it before waiting.
    let layout = router.layout();
    let version = layout.version().number;
    let leader_ranking = queues.finder().leader_ranking(router, &layout, shard);
    drop(layout);

    let request = Message::Resolve {
        version,
        shard,
        register: Box::new(register.clone()),
    };
    let passing = queues.of(shard).passed_on.begin(from, register.accepted);
    let has_circled = passing.is_none() && from != router.node();
    let better = if has_circled {
        Vec::new()
    } else {
        leader_ranking.better_resolvers(from)
    };
    // A request can take seconds to fail, so the ranking is checked again before each request. If
    // this node has become the leader meanwhile, another replica would preempt this node.
    let better = better.into_iter().filter(|node| {
        let finder = queues.finder();
        let current = finder.leader_ranking(router, &router.layout(), shard);
        current.better_resolvers(from).contains(node)
    });
    let deadline = resolve_deadline(&leader_ranking, queues.of(shard).pace.takeover_ms());
    let resolution = resolve_at(router, queues, better, &request, deadline).await;
    if resolution != Resolution::Failed {
        return resolution;
    }

    let (answer, answered) = oneshot::channel();
    let is_preferred = queues.finder().is_preferred(router, shard);
    submit(router, queues, shard, |queue| {
        if queue.takes_resolution() {
            let terms = queue.yield_policy.admit(is_preferred, false);
            queue.resolutions.push_back(QueuedResolution {
                register,
                terms,
                answer,
            });
        }
    });
    answered.await.unwrap_or(Resolution::Failed)
}

/// The resolution requests of one shard that this node is currently forwarding, each identified by
/// its sender and proposal.
///
/// Nodes may rank each other differently, so a request can be forwarded in a cycle. A node that
/// receives the same request from the same sender again resolves the proposal itself.
#[derive(Default)]
pub(super) struct PassedOn(Vec<Weak<(NodeId, ProposalId)>>);

impl PassedOn {
    /// Registers a forwarded resolution request until the returned guard is dropped. Returns `None`
    /// if the same request from the same sender is already registered.
    fn begin(&mut self, from: NodeId, proposal: ProposalId) -> Option<Arc<(NodeId, ProposalId)>> {
        self.0.retain(|other| other.strong_count() > 0);
        let passing = Arc::new((from, proposal));
        let mut others = self.0.iter().filter_map(Weak::upgrade);
        if others.any(|other| other == passing) {
            return None;
        }

        self.0.push(Arc::downgrade(&passing));
        Some(passing)
    }
}

/// Returns the timeout for asking another leader to resolve a proposal. `measured_ms` is the
/// takeover time estimated from this node's own latencies, which is 0 if the node has not led the
/// shard recently.
pub(super) fn resolve_deadline(leader_ranking: &LeaderRanking, measured_ms: u64) -> Duration {
    let work_ms = leader_ranking.expected_takeover_ms().max(2 * measured_ms);
    Duration::from_secs(RESOLVE_TIMEOUT_S) + Duration::from_millis(work_ms)
}

/// Sends a [`Message::Resolve`] to each of `nodes` in order, until one does not fail. Skips nodes
/// without a working direct link. Returns [`Resolution::Failed`] if all nodes fail.
pub(super) async fn resolve_at(
    router: &Router,
    queues: &LeaderQueues,
    nodes: impl IntoIterator<Item = NodeId>,
    request: &Message<'_>,
    deadline: Duration,
) -> Resolution {
    for node in nodes {
        if !queues
            .finder()
            .replica_view(router, node)
            .takes_resolutions()
        {
            continue;
        }

        let answer = router.ask_within(node, request, deadline).await;
        match answer
            .ok()
            .and_then(|body| decode::<Resolution>(&body).ok())
        {
            Some(Resolution::Failed) | None => {}
            Some(resolution) => return resolution,
        }
    }
    Resolution::Failed
}

/// Runs the background task that finishes proposals which stay open in this node's registers. These
/// are the proposals of a failed leader, and the last proposal before a shard becomes idle.
///
/// The task sleeps while no proposal is open, and ends when the router is dropped.
pub(crate) async fn finish_idle_proposals(
    router: Weak<Router>,
    queues: LeaderQueues,
    accepted: Arc<Notify>,
) {
    // For each shard with an open proposal: the proposal, the replica that ranks first, and the
    // number of ticks for which both have stayed the same. The count restarts when the leader
    // changes, because a node that briefly ranks itself first would otherwise preempt the active
    // leader.
    let mut open = BTreeMap::<ShardIndex, ((ProposalId, Option<NodeId>), u32)>::new();
    loop {
        sleep(Duration::from_millis(PROPOSAL_IDLE_MS)).await;
        let Some(router) = router.upgrade() else {
            return;
        };

        let before = std::mem::take(&mut open);
        for shard in used_shards() {
            let register = router.shards().register(shard);
            if register.open.is_none() {
                continue;
            }
            let leader_ranking = queues
                .finder()
                .leader_ranking(&router, &router.layout(), shard);
            let leader = leader_ranking.first();
            let seen = (register.accepted, leader);
            let unchanged = before.get(&shard).filter(|(earlier, _)| *earlier == seen);
            let ticks = unchanged.map_or(0, |(_, ticks)| ticks + 1);
            let was_due = resolve_if_due(&router, &queues, shard, register, leader, ticks);
            open.insert(shard, (seen, if was_due { 0 } else { ticks }));
        }

        drop(router);
        if open.is_empty() {
            accepted.notified().await;
        }
    }
}

/// Starts resolving the open proposal in `register` in the background, if it has been unchanged for
/// enough `ticks`. Returns whether the proposal was due, even if the resolution was skipped because
/// the shard is busy or its leader is behind a relay.
///
/// If the resolution fails, the proposal stays open and becomes due again later.
fn resolve_if_due(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    shard: ShardIndex,
    register: Register,
    leader: Option<NodeId>,
    ticks: u32,
) -> bool {
    // The leader acts first. The other replicas wait longer, and then ask the leader to resolve the
    // proposal.
    let finder = queues.finder();
    let is_leader = leader == Some(router.node());
    let grace_ticks = if is_leader {
        0
    } else {
        PROPOSAL_REMINDER_TICKS
    };
    if ticks <= grace_ticks {
        return false;
    }

    // A leader that is reachable through a relay is still active, and finishes or outranks the
    // proposal by itself.
    let is_direct = leader.is_some_and(|node| !finder.replica_view(router, node).is_behind_relay());
    let is_idle = queues.of(shard).term.is_some();
    if is_direct && is_idle {
        // The leader's own Prepare finds the proposal, and no node is waiting to learn its status.
        let register = if is_leader {
            Register::default()
        } else {
            register
        };
        let router = Arc::clone(router);
        let queues = queues.clone();
        tokio::spawn(
            async move { resolve(&router, &queues, router.node(), shard, register).await },
        );
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resolution_that_returns_from_the_same_sender_is_not_passed_on_again() {
        let [sender, other] = [1, 2].map(|number| NodeId([number; 32]));
        let proposal = ProposalId::default();
        let later = ProposalId {
            time: 1,
            ..proposal
        };
        let mut passed_on = PassedOn::default();

        let passing = passed_on.begin(sender, proposal);
        assert!(passing.is_some());
        assert!(passed_on.begin(sender, proposal).is_none());
        assert!(passed_on.begin(other, proposal).is_some());
        assert!(passed_on.begin(sender, later).is_some());

        drop(passing);
        assert!(passed_on.begin(sender, proposal).is_some());
    }
}
