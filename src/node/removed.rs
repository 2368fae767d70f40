//! Rejects the connections of nodes that an operator has removed from the layout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::NodeId;
use troupe_base::job;
use troupe_control::layout::{LayoutVersion, StagedRole};
use troupe_control::{Control, ControlSnapshot};
use troupe_transport::Goodbye;
use troupe_transport::tcp::Tcp;

/// Disconnects and rejects the nodes that were removed from the layout, and readmits nodes that
/// have been given or staged a role again.
///
/// Does this once immediately, and returns a future that repeats it every second. The future also
/// notifies the control plane if peers reject the local node as removed.
pub(super) fn exclude_removed(
    own: NodeId,
    control: Control,
    tcp: Arc<Tcp>,
) -> impl Future<Output = ()> {
    // The file of known peers may still exclude a node that was given a role again just before this
    // process ended.
    let mut excluded = tcp.known().removed;
    let mut update = move |control: &Control, tcp: &Tcp| {
        let mut removed = removed_by(&control.snapshot());
        removed.remove(&own);
        // Act only on changes, so that a removed node that an operator has since reconnected stays
        // connected.
        removed
            .difference(&excluded)
            .for_each(|node| tcp.forget(*node));
        excluded
            .difference(&removed)
            .for_each(|node| tcp.readmit(*node));
        excluded = removed;
    };

    // The first update runs at once, before the caller starts the links.
    update(&control, &tcp);
    async move {
        loop {
            job::next_second().await;
            update(&control, &tcp);
            if !control.is_current()
                && tcp
                    .rejections()
                    .iter()
                    .any(|(_, why)| *why == Goodbye::Removed)
            {
                control.turned_away().await;
            }
        }
    }
}

/// Returns the nodes that an operator removed from the layout and that are no longer needed,
/// because they have handed over their shards and no longer vote in the control plane.
pub(super) fn removed_by(snapshot: &ControlSnapshot) -> BTreeSet<NodeId> {
    let layout = &snapshot.layout;
    // Nodes that still vote are still needed.
    let needed = layout.nodes().union(&snapshot.voters).copied().collect();
    removed(
        &snapshot.layout_history,
        layout.oldest_live(),
        &needed,
        &snapshot.staged_roles,
    )
}

/// Returns the nodes that had a role in a retired layout version (older than `oldest_live`), but
/// are not in `live` and have no staged role assignment.
fn removed(
    history: &[Arc<LayoutVersion>],
    oldest_live: u64,
    live: &BTreeSet<NodeId>,
    staged: &BTreeMap<NodeId, StagedRole>,
) -> BTreeSet<NodeId> {
    let retired = history
        .iter()
        .filter(|version| version.number < oldest_live);
    let nodes = retired.flat_map(|version| version.roles.keys());
    let is_to_come = |node: &NodeId| matches!(staged.get(node), Some(StagedRole::Assign(_)));
    nodes
        .filter(|node| !live.contains(node) && !is_to_come(node))
        .copied()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_control::layout::NodeRole;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);

    fn role() -> NodeRole {
        NodeRole {
            zone: "z".to_owned(),
            capacity_bytes: None,
            tags: Vec::new(),
        }
    }

    fn version(number: u64, nodes: &[NodeId]) -> Arc<LayoutVersion> {
        let roles = nodes.iter().map(|node| (*node, role())).collect();
        Arc::new(LayoutVersion {
            number,
            roles,
            ..LayoutVersion::empty()
        })
    }

    #[test]
    fn a_node_is_removed_once_no_live_version_and_no_staged_change_has_it() {
        let history = [version(1, &[A, B]), version(2, &[A])];
        let both = BTreeSet::from([A, B]);
        let one = BTreeSet::from([A]);
        let nothing = BTreeMap::new();
        assert_eq!(
            removed(&history, 1, &both, &nothing),
            BTreeSet::new(),
            "it hands over what it has"
        );
        assert_eq!(removed(&history, 2, &one, &nothing), BTreeSet::from([B]));
        let back = BTreeMap::from([(B, StagedRole::Assign(role()))]);
        assert_eq!(removed(&history, 2, &one, &back), BTreeSet::new());
        assert_eq!(removed(&history[..1], 1, &both, &nothing), BTreeSet::new());
    }
}
