//! Determines whether a node may serve requests, and collects the problems that it has detected
//! with its peers.
//!
//! A node *agrees* with a peer at a given time if a digest exchange shows that the node has every
//! row that the peer had at that time.

use super::decree::Decree;
use super::durable::DurableState;
use super::entities::Closing;
use super::exchange::BUCKETS;
use super::limits::START_WITHOUT_PEERS_MS;
use super::message::BucketsAsOf;
use super::peers::KnownPeers;
use super::state::ControlState;
use crate::layout::Consistency;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::limits::CUT_OFF_AFTER_MS;

/// Whether a node's control-plane state is recent enough for the node to serve requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// The node has not caught up with the cluster yet, or has no role.
    Joining,
    /// The node was in sync with enough voters at this uptime, in milliseconds. It may serve
    /// requests for [`CUT_OFF_AFTER_MS`] from then.
    AgreedAt(u64),
    /// The node may always serve requests, because no change can be decided without it, so that its
    /// state cannot be stale.
    Alone,
}

impl Readiness {
    /// Returns whether this readiness allows serving requests when the node's uptime is
    /// `uptime_ms`.
    pub fn serves(self, uptime_ms: u64) -> bool {
        match self {
            Readiness::Joining => false,
            Readiness::AgreedAt(at_ms) => uptime_ms.saturating_sub(at_ms) < CUT_OFF_AFTER_MS,
            Readiness::Alone => true,
        }
    }
}

/// A node's readiness to serve requests, and the problems that it has detected with its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlStatus {
    pub readiness: Readiness,
    /// Whether the node serves requests regardless of `readiness`, with possibly stale access keys.
    /// This can be true only in the `degraded` and `dangerous` consistency modes.
    pub serves_when_cut_off: bool,
    /// Peers of another cluster, whose messages are ignored.
    pub foreign: BTreeSet<NodeId>,
    /// Whether the node has lost its Paxos promises and is recovering them from the other voters.
    /// It does not vote until the recovery ends.
    pub is_recovering_promises: bool,
    /// The buckets that are closed or deleted by a change that this node has received but not
    /// stored yet.
    pub closed_buckets: BTreeSet<BucketId>,
}

/// Collects the observations that a [`ControlStatus`] is computed from, and tracks when it must be
/// computed again.
#[derive(Debug, Default)]
pub(super) struct StatusTracker {
    /// Whether the node still has to sync with a peer before its local state can be treated as the
    /// cluster's state.
    is_joining: bool,
    /// Whether this node may have lost rows that it once confirmed. If so, peers must not conclude
    /// from matching this node that they are up to date.
    may_have_lost_data: bool,
    /// Whether a peer has rejected this node as removed from the layout. Cleared when this node
    /// next syncs with a peer.
    is_turned_away: bool,
    /// For each peer, the latest local uptime in milliseconds as of which this node is known to
    /// have all of that peer's rows.
    agreed_ms: BTreeMap<NodeId, u64>,
    /// For each peer and hash bucket, the latest local uptime in milliseconds as of which this node
    /// is known to have all of the peer's rows in that hash bucket.
    buckets_agreed_ms: BTreeMap<NodeId, BTreeMap<u8, u64>>,
    foreign: BTreeSet<NodeId>,
    /// For each bucket, the number of the newest received but unstored decree that closes, deletes
    /// or reopens it, and whether the bucket rejects writes after that decree.
    closings: BTreeMap<BucketId, (u64, bool)>,
    reported: Option<ControlStatus>,
    /// Whether an input of the status changed since the last update.
    is_stale: bool,
}

impl StatusTracker {
    pub(super) fn has_joined(&self) -> bool {
        !self.is_joining
    }

    pub(super) fn set_joined(&mut self, has_joined: bool) {
        self.is_joining = !has_joined;
        self.is_stale = true;
    }

    pub(super) fn is_intact(&self) -> bool {
        !self.may_have_lost_data
    }

    pub(super) fn set_intact(&mut self, is_intact: bool) {
        self.may_have_lost_data = !is_intact;
        self.is_stale = true;
    }

    /// Records that this node has all rows that `peer` had in the hash buckets of `held`. Returns
    /// the latest uptime as of which that is true for every hash bucket, or `None` if some hash
    /// bucket has never been in sync.
    pub(super) fn record_buckets(&mut self, peer: NodeId, held: &BucketsAsOf) -> Option<u64> {
        let agreed_ms = self.buckets_agreed_ms.entry(peer).or_default();
        for bucket in &held.buckets {
            let latest = agreed_ms.entry(*bucket).or_default();
            *latest = held.asked_ms.max(*latest);
        }
        agreed_ms
            .values()
            .min()
            .copied()
            .filter(|_| agreed_ms.len() == BUCKETS)
    }

    /// Records that this node has all rows that `peer` had at the local uptime `uptime_ms`. If the
    /// node is already serving, the published status is updated only at the next tick.
    pub(super) fn record_agreement(&mut self, peer: NodeId, uptime_ms: u64) {
        let latest = self.agreed_ms.entry(peer).or_default();
        *latest = uptime_ms.max(*latest);
        self.is_turned_away = false;
        self.is_stale |= !self.is_ready(uptime_ms);
    }

    /// Whether the last reported readiness lets the node serve at this uptime.
    pub(super) fn is_ready(&self, uptime_ms: u64) -> bool {
        self.reported
            .as_ref()
            .is_some_and(|status| status.readiness.serves(uptime_ms))
    }

    pub(super) fn record_turned_away(&mut self) {
        self.is_turned_away = true;
        self.is_stale = true;
    }

    /// Forgets when this node was last in sync with each peer. Called when the node has no role: it
    /// then misses changes, so it must sync again before it serves requests.
    pub(super) fn clear_agreements(&mut self) {
        self.agreed_ms.clear();
        self.buckets_agreed_ms.clear();
        self.is_stale = true;
    }

    pub(super) fn has_agreed(&self, peer: NodeId) -> bool {
        self.agreed_ms.contains_key(&peer)
    }

    /// Records that `peer` belongs to another cluster.
    pub(super) fn record_foreign(&mut self, peer: NodeId) {
        self.is_stale |= self.foreign.insert(peer);
    }

    /// Records that a message from `peer` was accepted, and removes the peer from the set of nodes
    /// that belong to another cluster.
    pub(super) fn record_admitted(&mut self, peer: NodeId) {
        self.is_stale |= self.foreign.remove(&peer);
    }

    /// Records which buckets a chosen decree closes, deletes or reopens, as soon as the decree
    /// arrives. Writes to a closed bucket must stop immediately, because a full or slow disk may
    /// not store the decree before the bucket is deleted.
    pub(super) fn record_decree(&mut self, decree: &Decree) {
        for (bucket, closing) in ControlState::from_peer(&decree.rows).closing {
            let last = self.closings.entry(bucket).or_default();
            *last = (decree.number, *closing.get() != Closing::Open).max(*last);
        }
    }

    /// Marks the status for recomputation by the next call of `report`.
    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// Recomputes the status if its inputs may have changed. Returns the status if it differs from
    /// the last returned status, and `None` otherwise.
    pub(super) fn report(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        is_recovering_promises: bool,
        uptime_ms: u64,
    ) -> Option<ControlStatus> {
        self.is_stale |= !self.closings.is_empty();
        if !self.is_stale && self.reported.is_some() {
            return None;
        }
        self.is_stale = false;

        self.closings
            .retain(|_, (number, _)| *number > durable.decided());
        let closed = self.closings.iter().filter(|(_, (_, closes))| *closes);

        let readiness = self.readiness(durable, peers);
        let serves_when_cut_off =
            uptime_ms >= START_WITHOUT_PEERS_MS && self.may_serve_cut_off(durable);
        let foreign = self.foreign.clone();
        let status = ControlStatus {
            readiness,
            serves_when_cut_off,
            foreign,
            is_recovering_promises,
            closed_buckets: closed.map(|(bucket, _)| *bucket).collect(),
        };

        let has_changed = self.reported.as_ref() != Some(&status);
        self.reported = Some(status.clone());
        has_changed.then_some(status)
    }

    /// Checks in debug builds that the last reported status is still consistent with its inputs. A
    /// failure means that an input changed without marking the status as stale.
    pub(super) fn assert_invariants(&self, durable: &DurableState, peers: &KnownPeers) {
        if !cfg!(debug_assertions) {
            return;
        }

        let Some(reported) = &self.reported else {
            return;
        };
        let is_member = self.has_joined() && !peers.lacks_role(durable);
        debug_assert!(
            is_member || reported.readiness == Readiness::Joining,
            "a node is ready only if it has joined and has a role"
        );
        debug_assert!(
            !reported.serves_when_cut_off || (self.has_joined() && !self.is_turned_away),
            "a node that is joining or removed does not serve when cut off"
        );
        debug_assert_eq!(
            reported.foreign.len(),
            self.foreign.len(),
            "each peer of another cluster is reported"
        );
    }

    /// Returns whether the local acceptor may respond to Paxos requests for decree `number`.
    ///
    /// The node must first have synced with a majority of the voters, because that reveals whether
    /// it has lost promises. For the first decree there are no voters yet, so the node only needs
    /// to have finished joining without finding a cluster.
    pub(super) fn may_promise(
        &self,
        durable: &DurableState,
        peers: &KnownPeers,
        number: u64,
    ) -> bool {
        match number {
            1 => self.has_joined() && durable.cluster().is_none(),
            _ => self.readiness_with(durable, peers, |voters| voters / 2) != Readiness::Joining,
        }
    }

    /// Computes whether this node's state is recent enough to serve requests.
    ///
    /// Every acknowledged change is stored on a majority of the voters, so this node and the peers
    /// that it has synced with must together intersect every majority. In a cluster with two
    /// voters, a voter therefore needs no peer.
    fn readiness(&self, durable: &DurableState, peers: &KnownPeers) -> Readiness {
        self.readiness_with(durable, peers, |voters| voters.div_ceil(2) - 1)
    }

    /// Returns whether this node may keep serving requests while it is partitioned from the voters.
    /// Every live layout version must be in `degraded` or `dangerous` mode, and the node must be an
    /// established member that has not been told of its removal.
    ///
    /// A joining node is not established until the nodes of its layout version have become the
    /// voters, because automatic cancellation relies on the node to stop serving during a partition
    /// (see `joining_nodes.rs`).
    fn may_serve_cut_off(&self, durable: &DurableState) -> bool {
        let state = durable.state();
        let is_member = state.layouts.contains_key(&state.voter_version)
            && state
                .layouts
                .range(state.voter_version..)
                .all(|(_, version)| version.roles.contains_key(&durable.node()));
        let has_state = self.has_joined() && durable.decided() > 0;
        let mut modes = durable
            .layout()
            .live_versions()
            .map(|version| version.parameters.consistency);
        is_member
            && has_state
            && !self.is_turned_away
            && modes.all(|mode| mode != Consistency::Consistent)
    }

    /// Computes the readiness from the times at which this node was last in sync with each voter.
    ///
    /// `others` maps the total number of voters to the number of other voters that this node must
    /// have synced with. It applies only if this node is a voter and has not lost data.
    fn readiness_with(
        &self,
        durable: &DurableState,
        peers: &KnownPeers,
        others: fn(usize) -> usize,
    ) -> Readiness {
        if self.is_joining || peers.lacks_role(durable) {
            return Readiness::Joining;
        }

        let voters = durable.state().voters();
        let needed = match voters.contains(&durable.node()) {
            false => voters.len() / 2 + 1,
            true if self.is_intact() => others(voters.len()),
            // Enough other voters to intersect every majority without this node.
            true => voters.len().div_ceil(2).min(voters.len() - 1),
        };

        if voters.is_empty() && durable.cluster().is_some() {
            // The node belongs to a cluster and does not hold its state yet.
            return Readiness::Joining;
        }
        if voters.is_empty() || needed == 0 {
            return Readiness::Alone;
        }

        let is_other_voter = |peer| peer != durable.node() && voters.contains(&peer);
        self.agreed_with(needed, is_other_voter)
            .map_or(Readiness::Joining, Readiness::AgreedAt)
    }

    /// Returns the latest uptime as of which this node was in sync with at least `needed` of the
    /// peers for which `counts` is true, or `None` if there are too few such peers. `needed` must
    /// be at least 1.
    fn agreed_with(&self, needed: usize, counts: impl Fn(NodeId) -> bool) -> Option<u64> {
        if self.agreed_ms.len() < needed {
            return None;
        }
        let counted = self.agreed_ms.iter().filter(|(peer, _)| counts(**peer));
        let mut agreed_ms: Vec<u64> = counted.map(|(_, at)| *at).collect();
        (needed <= agreed_ms.len()).then(|| {
            *agreed_ms
                .select_nth_unstable_by(needed - 1, |a, b| b.cmp(a))
                .1
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ControlState;
    use crate::layout::{LayoutParameters, LayoutVersion, NodeRole, StagedRole};
    use std::sync::Arc;

    /// The readiness of one of `voters` voters that agrees with `agreeing` others.
    fn readiness(voters: u8, agreeing: u8) -> Readiness {
        let role = NodeRole {
            zone: "here".to_owned(),
            capacity_bytes: Some(1_000_000),
            tags: Vec::new(),
        };
        let role = StagedRole::Assign(role);
        let nodes: Vec<NodeId> = (1..=voters).map(|number| NodeId([number; 32])).collect();
        let parameters = LayoutParameters::replicated(1);
        let version = LayoutVersion::empty()
            .next(nodes.iter().map(|node| (node, &role)), parameters)
            .unwrap();
        let layouts = [(1, Arc::new(version))].into();
        let state = ControlState {
            voter_version: 1,
            layouts,
            ..ControlState::default()
        };
        let durable = DurableState::load(nodes[0], &state.to_rows()).unwrap();
        let mut status = StatusTracker::default();
        nodes
            .iter()
            .skip(1)
            .take(usize::from(agreeing))
            .for_each(|node| status.record_agreement(*node, 1));
        status.readiness(&durable, &KnownPeers::new(&durable))
    }

    /// Every decision needs both of two voters, so the remaining one knows every acknowledged
    /// change and keeps serving.
    #[test]
    fn a_voter_serves_while_no_change_can_be_acknowledged_without_its_knowledge() {
        let needed = |voters| {
            (0..voters).find(|agreeing| readiness(voters, *agreeing) != Readiness::Joining)
        };
        assert_eq!([1, 2, 3, 4, 5].map(needed), [0, 0, 1, 1, 2].map(Some));
    }
}
