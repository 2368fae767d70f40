//! Which replica leads a shard: the ranking, and when a leader steps down or yields.
//!
//! There is no election. Each node ranks the replicas by their [`HealthRank`], and equally fit ones by
//! the layout's order. Paxos is safe whatever the rankings are, but two leaders slow each other
//! down. So a rank rests on facts that all nodes share:
//!
//! * What has failed *earlier* counts only as the replica itself reports it in its pings.
//! * A node's own links count only while they do not work, and only if no relay makes up for them.
//!
//! This core reads no clock and sends nothing. `shell::finder` supplies its inputs.

use crate::core::Event;
use std::fmt;
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    CONDITIONAL_BACKOFFS_MS, PHASE_OVERHEAD_MS, PING_INTERVAL_BUSY_MS, STALLED_AFTER_MS,
    TAKEOVER_PHASES,
};
use troupe_base::probation::RecentHealth;
use troupe_shard::WriteError;

/// How well a replica can lead, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum HealthRank {
    Healthy,
    /// It works, and its disk is on probation.
    WasSlow,
    /// It works, and most of its links are on probation.
    WasCutOff,
    /// A majority commits much sooner. Disks that are all slow therefore move no leader.
    SlowDisk,
    /// Its link has returned, and has carried no large packet since. Of this node itself: its
    /// working links make no majority.
    LinksInDoubt,
    /// It has stopped answering pings.
    Silent,
    /// It is not asked at all.
    Unreachable,
}

/// This node's link to a replica.
///
/// ```text
/// Steady ─▶ Silent ─▶ Down ─▶ Untried ─(a large packet passes)─▶ Healed ─(probation ends)─▶ Steady
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkTrust {
    Steady,
    Healed,
    /// A link with a wrong MTU stays here: it answers pings, and loses the large packets.
    Untried,
    Silent,
    Down,
}

impl LinkTrust {
    pub(crate) fn works(self) -> bool {
        matches!(self, LinkTrust::Steady | LinkTrust::Healed)
    }

    /// Whether transactions avoid this link in favour of a relay behind the link `to_relay`.
    pub(crate) fn is_worse_than(self, to_relay: LinkTrust) -> bool {
        match self {
            LinkTrust::Steady => false,
            // It may be flapping. The detour changes no rank, so it need not be agreed.
            LinkTrust::Healed => to_relay == LinkTrust::Steady,
            LinkTrust::Untried | LinkTrust::Silent | LinkTrust::Down => to_relay.works(),
        }
    }
}

/// What this node knows of one replica of a shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaView {
    pub(crate) node: NodeId,
    /// [`LinkTrust::Steady`] for this node itself.
    pub(crate) link: LinkTrust,
    /// The third node through which transactions reach it.
    pub(crate) relay: Option<NodeId>,
    /// From its last ping, to this node or to the relay.
    pub(crate) health: RecentHealth,
    /// The measured round trip to the replica, or 0 for this node and for an unmeasured link.
    pub(crate) round_trip_ms: u64,
}

impl ReplicaView {
    pub(crate) fn is_behind_relay(&self) -> bool {
        self.relay.is_some() && !self.link.works()
    }

    /// Returns whether a proposal may be sent to the replica for settlement. A link that does not
    /// work would hold up the proposal's clients until the link is given up. A leader behind a
    /// relay is reached through the next replica, which passes the proposal on.
    pub(crate) fn takes_resolutions(&self) -> bool {
        self.link.works()
    }

    pub(crate) fn answers(&self) -> bool {
        self.relay.is_some() || self.link.works()
    }
}

/// The replicas of one shard, as one node sees them at one moment.
#[derive(Clone, Debug)]
pub(crate) struct LeaderRanking {
    /// This node. It need not be a replica.
    pub(crate) own: NodeId,
    /// The shard's read set, in the layout's order of leaders.
    pub(crate) replica_views: Vec<ReplicaView>,
}

impl LeaderRanking {
    /// The replicas to which a transaction is brought, one after the other.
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

    pub(crate) fn is_own_first(&self) -> bool {
        self.first() == Some(self.own)
    }

    pub(crate) fn health_rank(&self, replica_view: &ReplicaView) -> HealthRank {
        if replica_view.node == self.own && !self.majority_has(|other| other.link.works()) {
            // The others distrust the same links, so this node ranks itself as they do.
            return HealthRank::LinksInDoubt;
        }

        match (replica_view.link, replica_view.relay) {
            (LinkTrust::Down, None) => HealthRank::Unreachable,
            (LinkTrust::Silent, None) => HealthRank::Silent,
            (LinkTrust::Untried, None) => HealthRank::LinksInDoubt,
            _ if self.is_slow(replica_view) => HealthRank::SlowDisk,
            _ if replica_view.health.was_cut_off => HealthRank::WasCutOff,
            _ if replica_view.health.was_slow => HealthRank::WasSlow,
            _ => HealthRank::Healthy,
        }
    }

    /// What this node does with the shard's requests. `is_stalled` is the state of its disk.
    pub(crate) fn leader_role(&self, is_stalled: bool) -> LeaderRole {
        let is_unhealthy =
            is_stalled || self.health_rank_of(self.own) == Some(HealthRank::SlowDisk);

        if is_unhealthy {
            LeaderRole::Unhealthy
        } else if self.is_own_first() {
            LeaderRole::Preferred
        } else {
            LeaderRole::Fallback
        }
    }

    /// The replicas for which this node should look for a relay: those that the other nodes may
    /// rank first. Leading beside one of them would slow both down.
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

    /// The replicas that are asked to settle a proposal of `from` before this node does so itself,
    /// which would interrupt them.
    pub(crate) fn better_resolvers(&self, from: NodeId) -> Vec<NodeId> {
        let ranking = self.ranking().into_iter();
        let better = ranking.take_while(|node| *node != self.own);
        better.filter(|node| *node != from).collect()
    }

    /// The replicas that are less fit than the first.
    pub(crate) fn passed_over(&self) -> impl Iterator<Item = (NodeId, HealthRank)> {
        let best = self.reachable().map(|(_, health_rank)| health_rank).min();
        self.reachable()
            .filter(move |(_, health_rank)| Some(*health_rank) > best)
    }

    /// Why `successor` has decided a transaction, when `previous` decided the one before.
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

    /// Returns how long a leader needs for its first group at the present speed of the links and
    /// disks. Broken links and a minority of slow disks do not count, because a leader avoids them.
    pub(crate) fn expected_takeover_ms(&self) -> u64 {
        let working = self.replica_views.iter().filter(|one| one.link.works());
        let round_trip_ms = working.map(|one| one.round_trip_ms).max().unwrap_or(0);

        let all = self.replica_views.iter().map(|one| one.health.commit_ms);
        let mut commits_ms: Vec<u64> = all.collect();
        commits_ms.sort_unstable();
        let commit_ms = commits_ms.get(commits_ms.len() / 2).copied().unwrap_or(0);

        // Peers report their commit times, so the sum must not overflow.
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

/// What a replica does with the requests of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaderRole {
    /// It ranks first, and decides them all.
    Preferred,
    /// Another replica ranks first. This one decides the requests which that one has refused, and
    /// *yields* the others to it.
    Fallback,
    /// Its disk has stalled or is slow. It *steps down*: it keeps only the requests that no other
    /// replica would take.
    Unhealthy,
    /// The node is stopping, and steps down likewise.
    Stopping,
}

/// Decides which of its queued requests a replica gives up.
///
/// A request that reaches a substitute has mostly been refused by the better leaders, and would go
/// round in a circle if it were sent back. So it is yielded only if those may have changed since it
/// came, or if another leader turns out to be at work.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct YieldPolicy {
    /// Rises whenever this node ranks first, pauses for a rival, or has handed a proposal over.
    generation: u64,
}

/// The terms on which a request was queued.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueTerms {
    /// Whether it stays even with an unfit leader, because no other replica would take it.
    waits_for_disk: bool,
    generation: u64,
}

impl YieldPolicy {
    /// Notes a new request.
    pub(crate) fn admit(&mut self, is_first: bool, waits_for_disk: bool) -> QueueTerms {
        let generation = self.generation;
        self.generation += u64::from(is_first);
        QueueTerms {
            waits_for_disk,
            generation,
        }
    }

    /// Notes the present role.
    pub(crate) fn observe(&mut self, leader_role: LeaderRole) {
        self.generation += u64::from(leader_role == LeaderRole::Preferred);
    }

    /// Notes that another leader has settled a proposal of this node. That leader is at work, so a
    /// substitute yields the requests that were queued during the hand-over.
    pub(crate) fn handed_over(&mut self) {
        self.generation += 1;
    }

    /// The error with which a queued request is sent on to another replica; `None` if it stays.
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

    /// The event that interrupts the decision of `group`, if all its requests may go elsewhere.
    /// A settlement counts as a group of one request.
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
            // An empty group only reports a finished proposal, which no other leader would do.
            LeaderRole::Fallback if may_all_go && !group.is_empty() => Some(Event::Superseded),
            LeaderRole::Preferred
            | LeaderRole::Fallback
            | LeaderRole::Unhealthy
            | LeaderRole::Stopping => None,
        }
    }

    /// Notes that the leader was outbid, and returns how many milliseconds it leaves to its rival.
    /// `delay_ms` is that of [`Effect::Backoff`](crate::core::Effect::Pause), and `takeover_ms` what
    /// a new leader needs for its first group.
    pub(crate) fn backoff(
        &mut self,
        is_first: bool,
        delay_ms: u64,
        takeover_ms: u64,
        random: u64,
    ) -> u64 {
        // The rival of the first leader has mostly gone, or is about to yield.
        let expects_no_competitor = is_first && delay_ms == CONDITIONAL_BACKOFFS_MS[0];
        let competitor_ms = if expects_no_competitor {
            0
        } else {
            granted_ms(delay_ms, takeover_ms)
        };

        // The rival may be a better leader that works again, or one that has never refused these
        // requests, because their node had another layout. If it is busy it wins every turn, however
        // short the turns are. So the requests go to it.
        self.generation += 1;
        competitor_ms + random % delay_ms.max(competitor_ms / 2)
    }
}

/// Returns the time that an outbid leader grants its rival, in the pause
/// [`Effect::Backoff`](crate::core::Effect::Pause) of `delay_ms`. That is at most `takeover_ms`.
///
/// Two replicas mostly compete only until the next ping makes their rankings agree. The rival then
/// yields, and the rest of a long pause would stop the shard. So the first two pauses last about as
/// long as the wait for a ping, however slow the disks are. The limit doubles with each further
/// pause, because a rival that stays needs the time of a whole takeover.
fn granted_ms(delay_ms: u64, takeover_ms: u64) -> u64 {
    let later_backoffs = CONDITIONAL_BACKOFFS_MS.iter().skip(2);
    let doublings = later_backoffs
        .filter(|later_ms| **later_ms <= delay_ms)
        .count();
    takeover_ms.min(PING_INTERVAL_BUSY_MS << doublings)
}

/// Why a shard's transactions have left their previous leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ChangeCause {
    Unhealthy(HealthRank),
    /// It has refused a transaction, before its pings told why.
    Refused,
    /// A replica that comes before it is fit again.
    Outranked,
    Layout,
}

/// Completes a sentence whose subject is the replica.
impl fmt::Display for HealthRank {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            HealthRank::Healthy => "is fit",
            HealthRank::WasSlow => "had a slow disk lately",
            HealthRank::WasCutOff => "lost most of its links lately",
            HealthRank::SlowDisk => "has a much slower disk than the other replicas",
            HealthRank::LinksInDoubt => {
                "has links that are down or have not carried a large packet"
            }
            HealthRank::Silent => "does not answer pings",
            HealthRank::Unreachable => "cannot be reached",
        })
    }
}

/// Completes a sentence whose subject is the previous leader.
impl fmt::Display for ChangeCause {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            ChangeCause::Unhealthy(health_rank) => {
                return fmt::Display::fmt(health_rank, formatter);
            }
            ChangeCause::Refused => "refuses them (it stops, starts, or its disk is full or slow)",
            ChangeCause::Outranked => "comes later in their order of leaders",
            ChangeCause::Layout => "no longer holds them",
        })
    }
}

#[cfg(test)]
mod tests;
