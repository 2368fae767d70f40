//! Whether a node may serve requests, and the problems that it sees with its peers.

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

/// Whether a node serves requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// The node has not caught up with the cluster yet, or has no role.
    Joining,
    /// The node agreed with enough voters at this uptime in milliseconds, and serves for
    /// [`CUT_OFF_AFTER_MS`] from then.
    AgreedAt(u64),
    /// The node needs no agreement, because nothing can be decided without it.
    Alone,
}

impl Readiness {
    /// Whether requests are served at this time of the node's uptime.
    pub fn serves(self, uptime_ms: u64) -> bool {
        match self {
            Readiness::Joining => false,
            Readiness::AgreedAt(at_ms) => uptime_ms.saturating_sub(at_ms) < CUT_OFF_AFTER_MS,
            Readiness::Alone => true,
        }
    }
}

/// A node's readiness, and the problems that it sees with its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlStatus {
    pub readiness: Readiness,
    /// Whether it serves whatever its readiness, with the keys that it knows, because its
    /// consistency mode asks for that.
    pub serves_when_cut_off: bool,
    /// Peers of another cluster, whose messages are ignored.
    pub foreign: BTreeSet<NodeId>,
    /// Whether the node lost its promises, and votes on no decree until it has recovered them from
    /// the other voters.
    pub is_recovering_promises: bool,
    /// The buckets that are closed by a decree which this node has received, but not stored.
    pub closed_buckets: BTreeSet<BucketId>,
}

/// Collects the observations that a [`ControlStatus`] is computed from, and tracks when it must be
/// computed again.
#[derive(Debug, Default)]
pub(super) struct StatusTracker {
    /// Whether the local state does not count as the cluster's yet. The node must first agree with
    /// a peer.
    is_joining: bool,
    /// Whether this node may lack rows that it has confirmed. Agreeing with such a node proves
    /// nothing.
    may_have_lost_data: bool,
    /// Whether a peer has refused this node as removed since it last agreed with one.
    is_turned_away: bool,
    /// For each peer, the latest uptime at which it held nothing that this node lacks.
    agreed_ms: BTreeMap<NodeId, u64>,
    /// The same for single hash buckets.
    buckets_agreed_ms: BTreeMap<NodeId, BTreeMap<u8, u64>>,
    foreign: BTreeSet<NodeId>,
    /// For each bucket, the last unstored decree about its deletion, and whether that closes it.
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

    /// Records that this node holds what `peer` held in some buckets. Returns the uptime for which
    /// that is true of all.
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

    /// Records that this node holds what `peer` held at `uptime_ms`. A node that already serves
    /// reports the later time at its next tick.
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

    /// Drops all agreements. A node without a role misses changes, so it must agree again before it
    /// serves.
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

    /// Records that a message of `peer` was admitted, so that it is not foreign.
    pub(super) fn record_admitted(&mut self, peer: NodeId) {
        self.is_stale |= self.foreign.remove(&peer);
    }

    /// Records a chosen decree on its arrival, because a full or slow disk may not store it before
    /// a bucket that it closes is deleted.
    pub(super) fn record_decree(&mut self, decree: &Decree) {
        for (bucket, closing) in ControlState::from_peer(&decree.rows).closing {
            let last = self.closings.entry(bucket).or_default();
            *last = (decree.number, *closing.get() != Closing::Open).max(*last);
        }
    }

    /// Records that the layout or this node's own state changed.
    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// The status, if it differs from the last one that was returned.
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

    /// The last report is still true: each change of its inputs has marked it as stale.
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

    /// Whether the acceptor may answer for a decree number. The node must first agree with a
    /// majority, which reveals lost promises. The first decree has no voters to ask.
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

    /// Whether this node may serve. Every acknowledged change is on a majority, so this node and
    /// the peers that it agreed with must intersect every majority. One of two voters therefore
    /// needs no peer.
    fn readiness(&self, durable: &DurableState, peers: &KnownPeers) -> Readiness {
        self.readiness_with(durable, peers, |voters| voters.div_ceil(2) - 1)
    }

    /// Whether every live version has a mode that prefers availability, and this node is an
    /// established member. A new node is none until its version votes, because the voters rely on
    /// it to stop when it is cut off (`joining_nodes.rs`).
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

    /// `others` maps the number of voters to the number of other voters that a voter must agree
    /// with.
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

    /// The latest uptime since which `needed` (at least one) of the peers that count have agreed.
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
