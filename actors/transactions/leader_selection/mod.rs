//! Selects the leader of a shard: ranks the replicas, and decides when a leader steps down or
//! yields its requests.
//!
//! There is no election. Each node ranks the replicas by their [`HealthRank`], and breaks ties by
//! the order in the layout. Paxos is safe even if the nodes' rankings differ, but two leaders slow
//! each other down. So a rank is based on facts that all nodes share:
//!
//! * A *past* failure counts only if the replica itself reports it in its pings.
//! * A node's own link to a replica counts only while the link does not work, and only if no third
//!   node can relay messages instead.
//!
//! This module reads no clock and sends no messages. `shell::finder` supplies its inputs.

use crate::core::Event;
use std::fmt;
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    CONDITIONAL_BACKOFFS_MS, PHASE_OVERHEAD_MS, PING_INTERVAL_BUSY_MS, STALLED_AFTER_MS,
    TAKEOVER_PHASES,
};
use troupe_base::probation::RecentHealth;
use troupe_shard::WriteError;

/// How suitable a replica is to lead a shard. The variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum HealthRank {
    Healthy,
    /// The replica works, but its disk was recently slow and is still on probation.
    WasSlow,
    /// The replica works, but most of its links failed recently and are still on probation.
    WasIsolated,
    /// A majority of the replicas commits much faster than this replica. The comparison is
    /// relative, so the leader does not change if all disks are slow.
    SlowDisk,
    /// The link to the replica has come back up, but has not yet carried a large packet. For the
    /// local node, this rank means that its working links do not reach a majority.
    LinksInDoubt,
    /// The replica has stopped responding to pings.
    Silent,
    /// The link to the replica is down and there is no relay, so no transaction is sent to the
    /// replica.
    Unreachable,
}

/// The health of this node's link to a replica.
///
/// ```text
/// Steady ─▶ Silent ─▶ Down ─▶ Unprobed ─(large packet passes)─▶ Healed ─(probation ends)─▶ Steady
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkTrust {
    Steady,
    Healed,
    /// The link is up again, but has not yet carried a large packet. A link with a wrong MTU stays
    /// in this state, because pings get through but large packets are lost.
    Unprobed,
    Silent,
    Down,
}

impl LinkTrust {
    pub(crate) fn works(self) -> bool {
        matches!(self, LinkTrust::Steady | LinkTrust::Healed)
    }

    /// Returns whether transactions should avoid this direct link, and go through a relay node
    /// whose link has the state `to_relay`.
    pub(crate) fn is_worse_than(self, to_relay: LinkTrust) -> bool {
        match self {
            LinkTrust::Steady => false,
            // The link may be flapping. Using a relay does not change any rank, so the nodes need
            // not agree on it.
            LinkTrust::Healed => to_relay == LinkTrust::Steady,
            LinkTrust::Unprobed | LinkTrust::Silent | LinkTrust::Down => to_relay.works(),
        }
    }
}

/// What this node knows about one replica of a shard, for ranking it as a leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaView {
    pub(crate) node: NodeId,
    /// The state of the direct link to the replica. Always [`LinkTrust::Steady`] for the local
    /// node.
    pub(crate) link: LinkTrust,
    /// The third node through which transactions are sent to the replica, if the direct link is
    /// avoided.
    pub(crate) relay: Option<NodeId>,
    /// The health that the replica reported in its last ping to this node or to the relay.
    pub(crate) health: RecentHealth,
    /// The measured round trip to the replica, or 0 for this node and for an unmeasured link.
    pub(crate) round_trip_ms: u64,
}

impl ReplicaView {
    pub(crate) fn is_behind_relay(&self) -> bool {
        self.relay.is_some() && !self.link.works()
    }

    /// Returns whether the replica may be asked to resolve an in-doubt proposal, which requires a
    /// working direct link.
    ///
    /// A broken link would block the proposal's clients until the link times out. A leader that is
    /// only reachable through a relay still gets the request, because the next replica forwards it.
    pub(crate) fn takes_resolutions(&self) -> bool {
        self.link.works()
    }

    pub(crate) fn answers(&self) -> bool {
        self.relay.is_some() || self.link.works()
    }
}

/// This node's view of one shard's replicas at one point in time, from which it determines the
/// leader.
#[derive(Clone, Debug)]
pub(crate) struct LeaderRanking {
    /// The local node, which need not be a replica of the shard.
    pub(crate) own: NodeId,
    /// The replicas in the shard's read set, in the layout's order of preferred leaders.
    pub(crate) replica_views: Vec<ReplicaView>,
}

impl LeaderRanking {
    /// Returns the reachable replicas in the order in which a transaction should try them as
    /// leader, best first.
    pub(crate) fn ranking(&self) -> Vec<NodeId> {
        let mut ranked: Vec<_> = self.reachable().collect();
        ranked.sort_by_key(|(_, health_rank)| *health_rank);

        debug_assert_eq!(
            ranked.first().map(|(node, _)| *node),
            self.first(),
            "transactions go first to the replica that is expected to lead"
        );
        debug_assert!(
            !self.majority_has(|replica_view| self.is_slow(replica_view)),
            "only a minority steps down for slow disks"
        );
        ranked.into_iter().map(|(node, _)| node).collect()
    }

    pub(crate) fn first(&self) -> Option<NodeId> {
        let best = self.reachable().min_by_key(|(_, health_rank)| *health_rank);
        best.map(|(node, _)| node)
    }

    pub(crate) fn is_self_preferred(&self) -> bool {
        self.first() == Some(self.own)
    }

    pub(crate) fn health_rank(&self, replica_view: &ReplicaView) -> HealthRank {
        if replica_view.node == self.own && !self.majority_has(|other| other.link.works()) {
            // The other nodes distrust the same links, so this node gives itself the rank that they
            // give it.
            return HealthRank::LinksInDoubt;
        }

        match (replica_view.link, replica_view.relay) {
            (LinkTrust::Down, None) => HealthRank::Unreachable,
            (LinkTrust::Silent, None) => HealthRank::Silent,
            (LinkTrust::Unprobed, None) => HealthRank::LinksInDoubt,
            _ if self.is_slow(replica_view) => HealthRank::SlowDisk,
            _ if replica_view.health.was_cut_off => HealthRank::WasIsolated,
            _ if replica_view.health.was_slow => HealthRank::WasSlow,
            _ => HealthRank::Healthy,
        }
    }

    /// Returns the local node's role for the shard, which determines whether it processes or
    /// returns requests. `is_stalled` is whether the local disk has stalled.
    pub(crate) fn leader_role(&self, is_stalled: bool) -> LeaderRole {
        let is_unhealthy =
            is_stalled || self.health_rank_of(self.own) == Some(HealthRank::SlowDisk);

        if is_unhealthy {
            LeaderRole::Unhealthy
        } else if self.is_self_preferred() {
            LeaderRole::Preferred
        } else {
            LeaderRole::Fallback
        }
    }

    /// Returns the replicas for which this node should look for a relay: replicas with a broken or
    /// recently recovered link that the other nodes may rank first. Without a relay, this node
    /// would use a second leader, and the two leaders would slow each other down.
    pub(crate) fn in_need_of_relay(&self) -> Vec<&ReplicaView> {
        let mut in_need = Vec::new();
        for replica_view in &self.replica_views {
            let is_healthy = self.health_rank(replica_view) == HealthRank::Healthy;
            if !replica_view.link.works() || (is_healthy && replica_view.link == LinkTrust::Healed)
            {
                in_need.push(replica_view);
            }
            if is_healthy {
                break;
            }
        }
        in_need
    }

    /// Returns the replicas that should be asked to resolve an in-doubt proposal before the local
    /// node tries, best first. `from` is the node that requested the resolution, and is excluded.
    ///
    /// Only replicas that rank above the local node are returned: one of them is probably the
    /// leader, and resolving the proposal locally would preempt it.
    pub(crate) fn better_resolvers(&self, from: NodeId) -> Vec<NodeId> {
        let ranking = self.ranking().into_iter();
        let better = ranking.take_while(|node| *node != self.own);
        better.filter(|node| *node != from).collect()
    }

    /// Returns the reachable replicas whose health rank is worse than the best replica's, each with
    /// its rank.
    pub(crate) fn passed_over(&self) -> impl Iterator<Item = (NodeId, HealthRank)> {
        let best = self.reachable().map(|(_, health_rank)| health_rank).min();
        self.reachable()
            .filter(move |(_, health_rank)| Some(*health_rank) > best)
    }

    /// Returns the reason why the shard's leader has changed from `previous` to `successor`.
    pub(crate) fn cause_of_change(&self, previous: NodeId, successor: NodeId) -> ChangeCause {
        let Some(health_rank) = self.health_rank_of(previous) else {
            return ChangeCause::Layout;
        };

        if Some(health_rank) > self.health_rank_of(successor) {
            ChangeCause::Unhealthy(health_rank)
        } else if self.first() == Some(successor) {
            ChangeCause::Outranked
        } else {
            ChangeCause::Refused
        }
    }

    /// Estimates how many milliseconds a new leader needs to decide its first group, at the current
    /// latency of the links and disks. Broken links and a minority of slow disks are ignored,
    /// because a leader avoids them.
    pub(crate) fn expected_takeover_ms(&self) -> u64 {
        let working = self.replica_views.iter().filter(|one| one.link.works());
        let round_trip_ms = working.map(|one| one.round_trip_ms).max().unwrap_or(0);

        let all = self.replica_views.iter().map(|one| one.health.commit_ms);
        let mut commits_ms: Vec<u64> = all.collect();
        commits_ms.sort_unstable();
        let commit_ms = commits_ms.get(commits_ms.len() / 2).copied().unwrap_or(0);

        // The commit times are reported by peers and could be arbitrarily large, so the sum
        // saturates.
        let phase_ms = commit_ms.saturating_add(round_trip_ms + PHASE_OVERHEAD_MS);
        TAKEOVER_PHASES * phase_ms.min(STALLED_AFTER_MS)
    }

    fn reachable(&self) -> impl Iterator<Item = (NodeId, HealthRank)> {
        let all = self
            .replica_views
            .iter()
            .map(|one| (one.node, self.health_rank(one)));
        all.filter(|(_, health_rank)| *health_rank != HealthRank::Unreachable)
    }

    fn health_rank_of(&self, node: NodeId) -> Option<HealthRank> {
        let replica_view = self.replica_views.iter().find(|one| one.node == node)?;
        Some(self.health_rank(replica_view))
    }

    fn is_slow(&self, replica_view: &ReplicaView) -> bool {
        let health = replica_view.health;
        self.majority_has(|other| other.answers() && health.is_much_slower_than(other.health))
    }

    fn majority_has(&self, property: impl Fn(&ReplicaView) -> bool) -> bool {
        let count = self
            .replica_views
            .iter()
            .filter(|one| property(one))
            .count();
        2 * count > self.replica_views.len()
    }
}

/// How a replica handles the transactions of a shard, depending on its rank and health.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaderRole {
    /// This replica ranks first, and processes all requests.
    Preferred,
    /// Another replica ranks first. This replica processes requests that fail over to it, but
    /// *yields* (returns to the sender) requests that should try the preferred leader again. See
    /// [`YieldPolicy`].
    Fallback,
    /// This replica's disk is stalled or slow. The replica *steps down*: it rejects all requests
    /// except those that no other replica would accept.
    Unhealthy,
    /// The node is shutting down. It rejects all requests except those that no other replica would
    /// accept.
    Stopping,
}

/// Decides which queued requests a replica returns to their senders, so that another leader can
/// process them.
///
/// A request that reaches a fallback leader has usually been rejected by the better-ranked
/// replicas, and would loop if it were sent back. So the request is yielded only if the ranking may
/// have changed since it arrived, or if another leader turns out to be active.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct YieldPolicy {
    /// A counter that is incremented whenever this node ranks first, backs off for a competing
    /// leader, or has handed a proposal over. A fallback leader yields the requests that were
    /// queued before the last increment.
    generation: u64,
}

/// The facts about a queued request that [`YieldPolicy`] needs to decide whether to return it to
/// its sender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueTerms {
    /// Whether the request stays queued even if this leader is unhealthy or stopping, because no
    /// other replica would accept it.
    waits_for_disk: bool,
    generation: u64,
}

impl YieldPolicy {
    /// Registers a new request, and returns the terms to store with it. `is_first` is whether this
    /// node currently ranks first. If so, the request is yielded when the node later becomes a
    /// fallback leader.
    pub(crate) fn admit(&mut self, is_first: bool, waits_for_disk: bool) -> QueueTerms {
        let generation = self.generation;
        self.generation += u64::from(is_first);
        QueueTerms {
            waits_for_disk,
            generation,
        }
    }

    /// Records the node's current role. If the node is the preferred leader, all requests queued so
    /// far are yielded when it later becomes a fallback leader.
    pub(crate) fn observe(&mut self, leader_role: LeaderRole) {
        self.generation += u64::from(leader_role == LeaderRole::Preferred);
    }

    /// Records that another leader has resolved a proposal for this node. That leader is evidently
    /// active, so a fallback leader yields the requests that were queued up to now.
    pub(crate) fn handed_over(&mut self) {
        self.generation += 1;
    }

    /// Returns the error with which a queued request should be rejected, so that its sender tries
    /// another replica. Returns `None` if the request should stay queued.
    pub(crate) fn refusal(
        self,
        leader_role: LeaderRole,
        request: QueueTerms,
    ) -> Option<WriteError> {
        match leader_role {
            LeaderRole::Fallback if request.generation < self.generation => {
                Some(WriteError::Yielded)
            }
            LeaderRole::Unhealthy if !request.waits_for_disk => Some(WriteError::Overloaded),
            LeaderRole::Stopping if !request.waits_for_disk => Some(WriteError::Stopping),
            LeaderRole::Preferred
            | LeaderRole::Fallback
            | LeaderRole::Unhealthy
            | LeaderRole::Stopping => None,
        }
    }

    /// Returns the event that interrupts the running decision of `group`, if all of its requests
    /// may be sent to another replica. The resolution of a proposal counts as a group of one
    /// request.
    pub(crate) fn interruption(
        self,
        leader_role: LeaderRole,
        group: &[QueueTerms],
    ) -> Option<Event> {
        let may_all_go = group
            .iter()
            .all(|request| self.refusal(leader_role, *request).is_some());
        match leader_role {
            LeaderRole::Unhealthy if may_all_go => Some(Event::Stalled),
            // An empty group only announces that a proposal is finished, which no other leader
            // would do.
            LeaderRole::Fallback if may_all_go && !group.is_empty() => Some(Event::Superseded),
            LeaderRole::Preferred
            | LeaderRole::Fallback
            | LeaderRole::Unhealthy
            | LeaderRole::Stopping => None,
        }
    }

    /// Records that this leader was preempted, and returns how many milliseconds it should back off
    /// to let the competing leader work.
    ///
    /// `delay_ms` is the value of [`Effect::Backoff`](crate::core::Effect::Backoff), and
    /// `takeover_ms` is the time that a new leader needs for its first group. `is_first` is whether
    /// this node ranks first.
    pub(crate) fn backoff(
        &mut self,
        is_first: bool,
        delay_ms: u64,
        takeover_ms: u64,
        random: u64,
    ) -> u64 {
        // A competitor of the preferred leader has usually gone already, or is about to yield.
        let expects_no_competitor = is_first && delay_ms == CONDITIONAL_BACKOFFS_MS[0];
        let competitor_ms = if expects_no_competitor {
            0
        } else {
            granted_ms(delay_ms, takeover_ms)
        };

        // The competitor may be a better-ranked leader that has recovered, or one that never
        // rejected these requests because their sender had a different layout. A busy competitor
        // wins every round, however short the backoffs are. So a fallback leader yields its
        // requests to the competitor.
        self.generation += 1;
        competitor_ms + random % delay_ms.max(competitor_ms / 2)
    }
}

/// Returns how many milliseconds a preempted leader leaves to the competing leader during an
/// [`Effect::Backoff`](crate::core::Effect::Backoff) of `delay_ms`. The result is at most
/// `takeover_ms`.
///
/// Two replicas usually compete only until the next ping makes their rankings agree. The competitor
/// then yields, and the rest of a long backoff would leave the shard without an active leader. So
/// the first two backoffs last about one ping interval, however slow the disks are. The limit
/// doubles with each further backoff, because a competitor that stays needs the time for a full
/// takeover.
fn granted_ms(delay_ms: u64, takeover_ms: u64) -> u64 {
    let later_backoffs = CONDITIONAL_BACKOFFS_MS.iter().skip(2);
    let doublings = later_backoffs
        .filter(|later_ms| **later_ms <= delay_ms)
        .count();
    takeover_ms.min(PING_INTERVAL_BUSY_MS << doublings)
}

/// The reason why a shard's transactions have moved from the previous leader to another replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ChangeCause {
    Unhealthy(HealthRank),
    /// The previous leader rejected a transaction before its pings reported any problem.
    Refused,
    /// A replica that precedes the previous leader in the layout's order is healthy again.
    Outranked,
    Layout,
}

/// Formats the rank as the predicate of a sentence about the replica, such as "does not answer
/// pings".
impl fmt::Display for HealthRank {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            HealthRank::Healthy => "is healthy",
            HealthRank::WasSlow => "recently had a slow disk",
            HealthRank::WasIsolated => "recently lost most of its links",
            HealthRank::SlowDisk => "has a much slower disk than the other replicas",
            HealthRank::LinksInDoubt => {
                "has links that are down or have not carried a large packet"
            }
            HealthRank::Silent => "does not answer pings",
            HealthRank::Unreachable => "cannot be reached",
        })
    }
}

/// Formats the cause as the predicate of a sentence about the previous leader, for the log.
impl fmt::Display for ChangeCause {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            ChangeCause::Unhealthy(health_rank) => {
                return fmt::Display::fmt(health_rank, formatter);
            }
            ChangeCause::Refused => {
                "rejects transactions (it is stopping or starting, or its disk is full or slow)"
            }
            ChangeCause::Outranked => "comes later in the layout's order of leaders",
            ChangeCause::Layout => "is no longer a replica of these shards",
        })
    }
}

#[cfg(test)]
mod tests;
