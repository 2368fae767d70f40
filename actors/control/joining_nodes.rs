//! Ends a layout change whose new nodes have died, so that writes no longer wait for them.
//!
//! It takes two decrees. Each needs a majority of the voters to report that the nodes have been
//! *absent*: without any contact for [`JOINING_NODE_ABSENT_MS`].
//!
//! 1. The version is withdrawn. That is always safe, because the next version takes over by the
//!    usual steps.
//! 2. Those steps stop waiting for the absent new nodes. This counts only reports of voters that
//!    hold the withdrawal. A new node serves only while it has recently agreed with a majority of
//!    the voters, and so with one of these. It has therefore stopped serving, and learns of the
//!    withdrawal before it serves again.

use super::command::Command;
use super::durable::DurableState;
use super::message::ControlMessage;
use super::peers::KnownPeers;
use super::work::Action;
use crate::layout::{Layout, LayoutVersion, ReplicaSet};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::JOINING_NODE_ABSENT_MS;

/// What one voter knows of absent nodes.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// For each node with a role and without a link: this node's uptime since which there was no
    /// contact.
    since_ms: BTreeMap<NodeId, u64>,
    /// The last report of each other voter: its newest layout version, and the nodes that are
    /// absent for it.
    reports: BTreeMap<NodeId, (u64, BTreeSet<NodeId>)>,
}

impl Absences {
    /// Reports absent new nodes to the other voters. Once a majority agrees, a node that has no
    /// command under way (`is_idle`) proposes to go on without them.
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

        // Only a node with a role in the newest version, or in the one that repeats an older one,
        // can sign that.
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

    /// Takes the nodes with a role and without a link, and returns those that are absent.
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

    /// A message of `peer` has arrived.
    pub(super) fn record_contact(&mut self, peer: NodeId) {
        if self.since_ms.remove(&peer).is_some() {
            self.reports.clear();
        }
    }

    pub(super) fn record_report(&mut self, voter: NodeId, version: u64, absent: BTreeSet<NodeId>) {
        self.reports.insert(voter, (version, absent));
    }

    /// Those of `own`, this voter's absent nodes, that a majority of the voters report at this
    /// layout version.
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

/// The next step that lets writes go on without the `absent` nodes, if there is one.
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

    // The newest version is a withdrawal already. It must not wait for the absent new nodes.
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
    // A withdrawal would wait for an absent node of the older version, and writes with it. Going on
    // without that node would count it as synced although it may lack acknowledged writes, which
    // only an operator may risk.
    let would_end = absent.iter().all(|node| is_new_since(back_to, node));

    // Conditional writes need a majority in every consistency mode.
    let is_blocked = |set: &ReplicaSet| {
        set.nodes.len() - set.count(absent) < set.write_quorum.max(set.majority())
    };
    let is_needed = would_end
        && layout.never_read().contains(&version)
        && ShardIndex::all().any(|shard| layout.write_sets(shard).iter().any(is_blocked));
    is_needed.then_some(Command::CancelStalledLayout { version, back_to })
}

/// If the newest version is a withdrawal, the number of the live version that it repeats.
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
