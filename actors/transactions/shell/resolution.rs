//! Settles the proposals that their leaders have left open: afterwards each is finished or void.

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

/// Settles the open proposal of a register for the node `from`. This node leads only if no better
/// leader can, because it would interrupt that one. With an empty register, it only finishes
/// whatever is open.
pub async fn resolve(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    from: NodeId,
    shard: ShardIndex,
    register: Register,
) -> Resolution {
    // A layout that is held keeps its version from retiring, so it is not held over the wait.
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
    let deadline = resolve_deadline(&leader_ranking, queues.of(shard).pace.takeover_ms());
    let resolution = resolve_at(router, queues, better, &request, deadline).await;
    if resolution != Resolution::Failed {
        return resolution;
    }

    let (answer, answered) = oneshot::channel();
    let is_first = queues.finder().is_first(router, shard);
    submit(router, queues, shard, |queue| {
        if queue.takes_resolution() {
            let terms = queue.yield_policy.admit(is_first, false);
            queue.resolutions.push_back(QueuedResolution {
                register,
                terms,
                answer,
            });
        }
    });
    answered.await.unwrap_or(Resolution::Failed)
}

/// The settlements of one shard that this node is passing on, each with its sender.
///
/// Nodes may rank each other differently, so a settlement can travel in a circle. A node that
/// receives it from the same sender again settles the proposal itself.
#[derive(Default)]
pub(super) struct PassedOn(Vec<Weak<(NodeId, ProposalId)>>);

impl PassedOn {
    /// Records a settlement until the result is dropped. Returns `None` if it is recorded already.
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

/// Returns how long another leader may take to settle a proposal. `measured_ms` is the time of a
/// takeover by this node's own waits, which is 0 if it has not led the shard recently.
pub(super) fn resolve_deadline(leader_ranking: &LeaderRanking, measured_ms: u64) -> Duration {
    let work_ms = leader_ranking.expected_takeover_ms().max(2 * measured_ms);
    Duration::from_secs(RESOLVE_TIMEOUT_S) + Duration::from_millis(work_ms)
}

/// Sends a [`Message::Resolve`] to other nodes in turn, until one has settled the proposal.
pub(super) async fn resolve_at(
    router: &Router,
    queues: &LeaderQueues,
    nodes: Vec<NodeId>,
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

/// Finishes the proposals that stay open at this node: those of a leader that has failed, and each
/// last one before a shard falls idle. The task sleeps while there is none, and ends with the
/// router.
pub(crate) async fn finish_idle_proposals(
    router: Weak<Router>,
    queues: LeaderQueues,
    accepted: Arc<Notify>,
) {
    // Each open proposal with the replica that ranks first, and for how many ticks both have stayed
    // the same. The count restarts with a new leader, because a node that ranks itself first only
    // for a moment would otherwise interrupt the leader that is at work.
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

/// Returns whether a proposal that was left alone for `ticks` is due. A settlement that fails
/// leaves it open, and it comes due again.
fn resolve_if_due(
    router: &Arc<Router>,
    queues: &LeaderQueues,
    shard: ShardIndex,
    register: Register,
    leader: Option<NodeId>,
    ticks: u32,
) -> bool {
    // The leader gets the first chance. The other replicas only remind it.
    let finder = queues.finder();
    let is_leader = leader == Some(router.node());
    let time_limit = if is_leader {
        0
    } else {
        PROPOSAL_REMINDER_TICKS
    };
    if ticks <= time_limit {
        return false;
    }

    // A leader that answers through a third node finishes or outranks the proposal by itself.
    let is_direct = leader.is_some_and(|node| !finder.replica_view(router, node).is_behind_relay());
    let is_idle = queues.of(shard).term.is_some();
    if is_direct && is_idle {
        // The leader's own Prepare finds the proposal, and no node waits for a verdict.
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
