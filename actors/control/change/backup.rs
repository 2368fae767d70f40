//! Tracks which nodes are configured for continuous backup. The set is kept when it becomes empty,
//! so that a backup that has stopped can be distinguished from a backup that was never configured.

use crate::merge::{Latest, Timestamp};
use crate::state::ControlState;
use std::collections::BTreeSet;
use troupe_base::ids::NodeId;

pub(super) fn set_node(
    state: &ControlState,
    timestamp: Timestamp,
    node: NodeId,
    has_repository: bool,
) -> ControlState {
    let mut nodes = state.backup_nodes().cloned();
    if has_repository {
        nodes.get_or_insert_default().insert(node);
    } else if let Some(nodes) = &mut nodes {
        nodes.remove(&node);
    }
    replace(state, timestamp, nodes)
}

pub(super) fn retire(state: &ControlState, timestamp: Timestamp) -> ControlState {
    replace(state, timestamp, None)
}

fn replace(
    state: &ControlState,
    timestamp: Timestamp,
    nodes: Option<BTreeSet<NodeId>>,
) -> ControlState {
    let is_changed = state.backup_nodes() != nodes.as_ref();
    ControlState {
        backup_nodes: is_changed
            .then(|| Latest::after(state.backup_nodes.as_ref(), timestamp, nodes)),
        ..ControlState::default()
    }
}

impl ControlState {
    pub(crate) fn backup_nodes(&self) -> Option<&BTreeSet<NodeId>> {
        self.backup_nodes.as_ref()?.get().as_ref()
    }
}
