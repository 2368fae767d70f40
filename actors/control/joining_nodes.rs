//! Automatically cancels a layout change whose joining nodes have died, so that writes no longer
//! wait for them.
//!
//! This takes two decrees. For each decree, a majority of the voters must report that the nodes are
//! *absent*, which means that there has been no contact for [`JOINING_NODE_ABSENT_MS`].
//!
//! 1. The first decree cancels the layout version. This is always safe, because the replacement
//!    version takes over by the usual steps of a layout change.
//! 2. The second decree stops those steps from waiting for the absent joining nodes. Only reports
//!    from voters that have stored the cancellation count. A joining node serves requests only
//!    while it has recently synced with a majority of the voters, which includes one of the
//!    reporting voters. The node has therefore stopped serving, and learns of the cancellation
//!    before it serves again.

use super::command::Command;
use super::durable::DurableState;
use super::message::ControlMessage;
use super::peers::KnownPeers;
use super::work::Action;
use crate::layout::{Layout, LayoutVersion, ReplicaSet};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::JOINING_NODE_ABSENT_MS;

/// Tracks which nodes have been unreachable from this voter, and which nodes the other voters
/// report as unreachable.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// For each disconnected node with a role: the local uptime in milliseconds since which there
    /// has been no contact.
    since_ms: BTreeMap<NodeId, u64>,
    /// The last report from each other voter: that voter's newest layout version, and the nodes
    /// that it considers absent.
    reports: BTreeMap<NodeId, (u64, BTreeSet<NodeId>)>,
}

impl Absences {
    /// Reports to the other voters which joining nodes have been unreachable for too long, if these
    /// nodes block a layout change. Once a majority agrees, also submits the command that proceeds
    /// without the nodes, provided that this node has no command in progress (`is_idle`).
    pub(super) fn tick(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        uptime_ms: u64,
        is_idle: bool,
    ) -> Vec<Action> {
        let node = durable.node();
        let layout = durable.layout();
        let nodes = self.absent(
            uptime_ms,
            layout
                .nodes()
                .into_iter()
                .filter(|other| !peers.reaches(*other)),
        );
        let voters = durable.state().voters();
        let version = layout.version().number;
        if !voters.contains(&node) || next_step(layout, &voters, &nodes).is_none() {
            return Vec::new();
        }

        // The cancellation can be signed only by a node with a role in the newest version or in the
        // version that is restored.
        let may_sign = layout.version().roles.contains_key(&node)
            || layout
                .cancellation(version)
                .is_some_and(|(_, next)| next.roles.contains_key(&node));
        let mut actions = Vec::new();
        if may_sign && is_idle {
            let agreed = self.agreed(&nodes, &voters, version);
            actions.extend(
                next_step(layout, &voters, &agreed)
                    .map(Box::new)
                    .map(Action::Submit),
            );
        }

        let report = ControlMessage::Absent { version, nodes };
        actions.extend(
            voters
                .intersection(peers.linked())
                .map(|voter| Action::Send(*voter, report.clone())),
        );
        actions
    }

    /// Updates the set of disconnected nodes to `unlinked`, and returns the nodes that have had no
    /// contact for at least `JOINING_NODE_ABSENT_MS`.
    fn absent(
        &mut self,
        uptime_ms: u64,
        unlinked: impl Iterator<Item = NodeId>,
    ) -> BTreeSet<NodeId> {
        let since = |node| (node, self.since_ms.get(&node).copied().unwrap_or(uptime_ms));
        self.since_ms = unlinked.map(since).collect();
        let absent = self
            .since_ms
            .iter()
            .filter(|(_, since)| uptime_ms.saturating_sub(**since) >= JOINING_NODE_ABSENT_MS);
        absent.map(|(node, _)| *node).collect()
    }

    /// Records that a message from `peer` has arrived. If the peer was tracked as disconnected,
    /// resets its timer and discards the other voters' reports.
    pub(super) fn record_contact(&mut self, peer: NodeId) {
        if self.since_ms.remove(&peer).is_some() {
            self.reports.clear();
        }
    }

    pub(super) fn record_report(&mut self, voter: NodeId, version: u64, absent: BTreeSet<NodeId>) {
        self.reports.insert(voter, (version, absent));
    }

    /// Returns the nodes in `own`, the nodes that this voter considers absent, that a majority of
    /// `voters` (including this voter) report as absent at layout version `version`.
    fn agreed(
        &self,
        own: &BTreeSet<NodeId>,
        voters: &BTreeSet<NodeId>,
        version: u64,
    ) -> BTreeSet<NodeId> {
        let reports = voters.iter().filter_map(|voter| self.reports.get(voter));
        let reports = reports.filter(|(reported_at, _)| *reported_at == version);
        let others_needed = voters.len() / 2;
        let is_agreed = |node: &&NodeId| {
            reports
                .clone()
                .filter(|(_, absent)| absent.contains(node))
                .count()
                >= others_needed
        };
        own.iter().filter(is_agreed).copied().collect()
    }
}

/// Returns the next command that lets writes proceed without the unreachable nodes in `absent`:
/// first the cancellation of the layout change, and then skipping the nodes. Returns `None` if
/// neither step is needed and safe.
fn next_step(
    layout: &Layout,
    voters: &BTreeSet<NodeId>,
    absent: &BTreeSet<NodeId>,
) -> Option<Command> {
    if absent.is_empty() {
        return None;
    }
    let version = layout.version().number;
    let is_new_since = |number: u64, node: &NodeId| {
        let mut older = layout
            .live_versions()
            .filter(|older| older.number <= number);
        !voters.contains(node) && !older.any(|older| older.roles.contains_key(node))
    };

    // The newest version is already a cancellation. It must not wait for the absent joining nodes.
    if let Some(repeated) = repeated_version(layout) {
        let is_awaited = |node: &NodeId| {
            layout
                .progress(*node)
                .is_none_or(|at| at.skipped.acked < version)
        };
        let nodes = absent
            .iter()
            .filter(|node| is_new_since(repeated, node) && is_awaited(node));
        let nodes: Vec<NodeId> = nodes.copied().collect();
        return (!nodes.is_empty()).then_some(Command::SkipDeadNodes {
            nodes,
            version,
            may_miss_data: false,
        });
    }

    let back_to = layout.reads_by();
    // If a node of the older version is absent, the cancellation would wait for it, and writes
    // would stay blocked. Skipping that node would count it as synced although it may lack
    // acknowledged writes. Only an operator may take that risk.
    let would_end = absent.iter().all(|node| is_new_since(back_to, node));

    // Transactions need a majority in every consistency mode.
    let is_blocked = |set: &ReplicaSet| {
        set.nodes.len() - set.count(absent) < set.write_quorum.max(set.majority())
    };
    let is_needed = would_end
        && layout.never_read().contains(&version)
        && ShardIndex::all().any(|shard| layout.write_sets(shard).iter().any(is_blocked));
    is_needed.then_some(Command::CancelStalledLayout { version, back_to })
}

/// If the newest layout version is a cancellation, that is, a copy of an older live version,
/// returns the number of that older version.
fn repeated_version(layout: &Layout) -> Option<u64> {
    let newest = layout.version();
    let is_repeated = |older: &LayoutVersion| {
        older.number < newest.number
            && older.number <= layout.reads_by()
            && (&older.roles, &older.parameters, &older.assignment)
                == (&newest.roles, &newest.parameters, &newest.assignment)
    };
    layout
        .live_versions()
        .filter(|older| is_repeated(older))
        .map(|older| older.number)
        .last()
}
