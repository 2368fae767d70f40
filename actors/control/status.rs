//! Whether a node may serve requests, and the problems that it sees with its peers.

use super::merge::Merge;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::clock::WallMs;
use troupe_base::format::{FormatRange, FormatVersion};
use troupe_base::ids::NodeId;
use troupe_base::limits::{CLOCK_OFF_MS, CUT_OFF_AFTER_MS};
use troupe_base::mutation::{Mutation, is_on};

/// Whether a node serves requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readiness {
    /// The node has not caught up with the cluster yet, or has no role.
    Joining,
    /// The node agreed with enough voters at this uptime in milliseconds, and serves for [`CUT_OFF_AFTER_MS`] from
    /// then.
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
    /// Whether it serves.
    pub readiness: Readiness,
    /// Peers whose wall clock is more than [`CLOCK_OFF_MS`] off, and by how many milliseconds it is ahead.
    pub clocks_off: BTreeMap<NodeId, i64>,
    /// Peers of another cluster, whose messages are ignored.
    pub foreign: BTreeSet<NodeId>,
    /// Whether the node lost its promises, and votes on no decree until it has recovered them from the other voters.
    pub is_recovering_promises: bool,
}

/// Collects the observations that a [`ControlStatus`] is computed from, and tracks when it must be computed again.
#[derive(Debug, Default)]
pub(super) struct StatusTracker {
    /// The uptime at which each peer was last known to hold the same rows.
    agreed_ms: BTreeMap<NodeId, u64>,
    clocks_off: BTreeMap<NodeId, i64>,
    foreign: BTreeSet<NodeId>,
    reported: Option<ControlStatus>,
    /// Whether an input of the status changed since the last update.
    is_stale: bool,
}

impl StatusTracker {
    /// Records that `peer` held the same rows at `uptime_ms`. A node that already serves reports the later time at
    /// its next tick.
    pub(super) fn record_agreement(&mut self, peer: NodeId, uptime_ms: u64) {
        let latest = self.agreed_ms.entry(peer).or_default();
        *latest = uptime_ms.max(*latest);
        self.is_stale |= !self.reported.as_ref().is_some_and(|status| status.readiness.serves(uptime_ms));
    }

    /// Drops all agreements. A node without a role misses changes, so it must agree again before it serves.
    pub(super) fn clear_agreements(&mut self) {
        self.agreed_ms.clear();
        self.is_stale = true;
    }

    pub(super) fn has_agreed(&self, peer: NodeId) -> bool {
        self.agreed_ms.contains_key(&peer)
    }

    /// The latest uptime since which `needed` (at least one) of the peers that count have agreed.
    pub(super) fn agreed_with(&self, needed: usize, counts: impl Fn(NodeId) -> bool) -> Option<u64> {
        if self.agreed_ms.len() < needed {
            return None;
        }
        let counted = self.agreed_ms.iter().filter(|(peer, _)| counts(**peer));
        let mut agreed_ms: Vec<u64> = counted.map(|(_, at)| *at).collect();
        (needed <= agreed_ms.len()).then(|| *agreed_ms.select_nth_unstable_by(needed - 1, |a, b| b.cmp(a)).1)
    }

    /// Records that `peer` belongs to another cluster.
    pub(super) fn record_foreign(&mut self, peer: NodeId) {
        self.is_stale |= self.foreign.insert(peer);
    }

    /// Records the wall clock in an admitted message. Its sender is therefore not foreign.
    pub(super) fn record_clock(&mut self, peer: NodeId, now: WallMs, theirs_ms: u64) {
        self.is_stale |= self.foreign.remove(&peer);
        let before = self.clocks_off.get(&peer).copied();
        if now.0.abs_diff(theirs_ms) > CLOCK_OFF_MS {
            let ahead = i128::from(theirs_ms) - i128::from(now.0);
            // Rounded to minutes, so that a steady offset is reported only once.
            let minutes = i64::try_from(ahead / 60_000).unwrap_or(i64::MAX);
            self.clocks_off.insert(peer, minutes.saturating_mul(60_000));
        } else {
            self.clocks_off.remove(&peer);
        }
        self.is_stale |= self.clocks_off.get(&peer).copied() != before;
    }

    /// Records that the layout or this node's own state changed.
    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    pub(super) fn mark_stale_if(&mut self, has_changed: bool) {
        self.is_stale |= has_changed;
    }

    /// Whether [`StatusTracker::update`] is due.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale || self.reported.is_none()
    }

    /// Computes the status, and returns it if it differs from the last one.
    pub(super) fn update(
        &mut self,
        readiness: Readiness,
        is_recovering_promises: bool,
    ) -> Option<ControlStatus> {
        self.is_stale = false;
        let clocks_off = self.clocks_off.clone();
        let foreign = self.foreign.clone();
        let status = ControlStatus { readiness, clocks_off, foreign, is_recovering_promises };
        let has_changed = self.reported.as_ref() != Some(&status);
        self.reported = Some(status.clone());
        has_changed.then_some(status)
    }
}

/// A cluster's format version. Both fields only rise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterFormat {
    /// The version of everything that another node may read: messages, control rows, tokens and backups.
    pub active: FormatVersion,
    /// The version that was finalised. It is above `active` until every node with a role has raised its store.
    pub target: FormatVersion,
}

impl Default for ClusterFormat {
    fn default() -> ClusterFormat {
        ClusterFormat { active: FormatVersion::FIRST, target: FormatVersion::FIRST }
    }
}

impl Merge for ClusterFormat {
    fn merge_with(&mut self, other: &ClusterFormat) {
        self.active = self.active.max(other.active);
        self.target = self.target.max(other.target);
    }
}

impl ClusterFormat {
    /// The format of a new cluster. It reaches the newest version like any other, because its founders' programs may differ.
    pub(super) fn founded_by(program: FormatRange) -> ClusterFormat {
        ClusterFormat { active: program.oldest, target: program.newest }
    }

    /// The format that `program` works with. A node that lacks the cluster's row writes the oldest version that it can.
    pub(super) fn seen_by(mut self, program: FormatRange) -> ClusterFormat {
        self.merge_with(&ClusterFormat { active: program.oldest, target: program.oldest });
        self
    }

    /// The version to which `program` raises its store.
    pub(super) fn of_store(self, program: FormatRange) -> FormatVersion {
        if is_on(Mutation::StoreRaisedByTheProgram) {
            return program.newest;
        }
        self.target.clamp(program.oldest, program.newest)
    }

    /// The merged value if `other` changes this one, and otherwise the default, which has no row.
    pub(super) fn gain(self, mut other: ClusterFormat) -> ClusterFormat {
        other.merge_with(&self);
        if other == self { ClusterFormat::default() } else { other }
    }
}
