//! Whether this node may be believed: whether it knows what the others know, and since when it may not.

use super::{ControlCore, Effect};
use crate::clock::WallMs;
use crate::control::status::{ControlStatus, Readiness};
use crate::ids::NodeId;
use crate::limits::CLOCK_OFF_MS;
use std::collections::{BTreeMap, BTreeSet};

/// What peers were heard to say.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// When each peer was last known to hold the same rows, by this node's uptime.
    agreed_ms: BTreeMap<NodeId, u64>,
    clocks_off: BTreeMap<NodeId, i64>,
    foreign: BTreeSet<NodeId>,
    reported: Option<ControlStatus>,
    /// Something that the report follows from has changed since.
    is_stale: bool,
}

impl Heard {
    /// A node that serves hears with the next tick that it may do so for longer.
    pub(super) fn agreed(&mut self, peer: NodeId, uptime_ms: u64) {
        let latest = self.agreed_ms.entry(peer).or_default();
        *latest = uptime_ms.max(*latest);
        self.is_stale |= !self.reported.as_ref().is_some_and(|status| status.readiness.serves(uptime_ms));
    }

    /// A node without a role misses changes: it has to agree anew before it serves.
    pub(super) fn forget_agreements(&mut self) {
        self.agreed_ms.clear();
        self.is_stale = true;
    }

    pub(super) fn has_agreed(&self, peer: NodeId) -> bool {
        self.agreed_ms.contains_key(&peer)
    }

    pub(super) fn foreign(&mut self, peer: NodeId) {
        self.is_stale |= self.foreign.insert(peer);
    }

    /// The layout, or what is known of this node itself, has changed.
    pub(super) fn outdate(&mut self) {
        self.is_stale = true;
    }

    pub(super) fn outdate_if(&mut self, has_changed: bool) {
        self.is_stale |= has_changed;
    }

    /// A peer's clock, as it was a moment ago.
    pub(super) fn clock(&mut self, peer: NodeId, now: WallMs, theirs_ms: u64) {
        self.is_stale |= self.foreign.remove(&peer);
        let before = self.clocks_off.get(&peer).copied();
        if now.0.abs_diff(theirs_ms) > CLOCK_OFF_MS {
            let ahead = i128::from(theirs_ms) - i128::from(now.0);
            // To the minute: a clock that is off by as much as before is no news.
            let minutes = i64::try_from(ahead / 60_000).unwrap_or(i64::MAX);
            self.clocks_off.insert(peer, minutes.saturating_mul(60_000));
        } else {
            self.clocks_off.remove(&peer);
        }
        self.is_stale |= self.clocks_off.get(&peer).copied() != before;
    }
}

impl ControlCore {
    /// Reports the node's status if it changed.
    pub(super) fn report(&mut self) -> Option<Effect> {
        if !std::mem::take(&mut self.heard.is_stale) && self.heard.reported.is_some() {
            return None;
        }
        let readiness = self.readiness();
        let Heard { clocks_off, foreign, .. } = &self.heard;
        let (clocks_off, foreign) = (clocks_off.clone(), foreign.clone());
        let status =
            ControlStatus { readiness, clocks_off, foreign, is_recovering_promises: self.recall.is_some() };
        let is_news = self.heard.reported.as_ref() != Some(&status);
        self.heard.reported = Some(status.clone());
        is_news.then_some(Effect::Report(status))
    }

    /// Whether this node may serve. Every acknowledged change is on a majority, so this node and the peers that it
    /// agreed with must intersect every majority. One of two voters therefore needs no peer.
    pub(super) fn readiness(&self) -> Readiness {
        self.readiness_with(|voters| voters.div_ceil(2) - 1)
    }

    /// Whether this node has agreed with a majority since it started, which would have revealed any lost promises.
    pub(super) fn knows_its_losses(&self) -> bool {
        self.readiness_with(|voters| voters / 2) != Readiness::Joining
    }

    /// `others` maps the number of voters to the number of other voters that a voter must agree with.
    fn readiness_with(&self, others: fn(usize) -> usize) -> Readiness {
        if !self.has_joined || self.lacks_role() {
            return Readiness::Joining;
        }
        let voters = self.state.voters();
        let needed = match voters.contains(&self.node) {
            false => voters.len() / 2 + 1,
            true if self.remembers => others(voters.len()),
            // Enough other voters to intersect every majority without this node.
            true => voters.len().div_ceil(2).min(voters.len() - 1),
        };
        match needed {
            // The node belongs to a cluster and does not hold its state yet.
            _ if voters.is_empty() && self.place.cluster.is_some() => Readiness::Joining,
            _ if voters.is_empty() => Readiness::Alone,
            0 => Readiness::Alone,
            needed => self.agreed_with(needed).map_or(Readiness::Joining, Readiness::AgreedAt),
        }
    }

    /// Since when so many of the others, or more, hold the same rows.
    fn agreed_with(&self, needed: usize) -> Option<u64> {
        let agreed = &self.heard.agreed_ms;
        if agreed.len() < needed {
            return None;
        }
        let voters = self.state.voters();
        let voters = agreed.iter().filter(|(peer, _)| **peer != self.node && voters.contains(peer));
        let mut agreed_ms: Vec<u64> = voters.map(|(_, at)| *at).collect();
        (needed <= agreed_ms.len()).then(|| *agreed_ms.select_nth_unstable_by(needed - 1, |a, b| b.cmp(a)).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::state::ControlState;
    use crate::layout::{LayoutParameters, LayoutVersion, NodeRole, StagedRole};
    use std::sync::Arc;

    /// The readiness of one of `voters` voters that agrees with `agreeing` others.
    fn readiness(voters: u8, agreeing: u8) -> Readiness {
        let role = NodeRole { zone: "here".to_owned(), capacity_bytes: Some(1_000_000), tags: Vec::new() };
        let role = StagedRole::Assign(role);
        let nodes: Vec<NodeId> = (1..=voters).map(|number| NodeId([number; 32])).collect();
        let parameters = LayoutParameters::replicated(1);
        let version =
            LayoutVersion::empty().next(nodes.iter().map(|node| (node, &role)), parameters).unwrap();
        let layouts = [(1, Arc::new(version))].into();
        let state = ControlState { electorate: 1, layouts, ..ControlState::default() };
        let mut core = ControlCore::load(nodes[0], parameters, &state.to_rows()).unwrap();
        nodes.iter().skip(1).take(usize::from(agreeing)).for_each(|node| core.heard.agreed(*node, 1));
        core.readiness()
    }

    /// Every decision needs both of two voters, so the remaining one knows every acknowledged change and keeps serving.
    #[test]
    fn a_voter_serves_while_no_change_can_be_acknowledged_without_its_knowledge() {
        let needed = |voters| (0..voters).find(|agreeing| readiness(voters, *agreeing) != Readiness::Joining);
        assert_eq!([1, 2, 3, 4, 5].map(needed), [0, 0, 1, 1, 2].map(Some));
    }
}
