//! Which nodes are trusted with secrets, items and changes.

use super::state::ControlState;
use std::collections::BTreeSet;
use std::sync::Arc;
use troupe_base::ids::{ClusterId, NodeId};

/// The nodes that one node trusts, by its own copy of the layout. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trusted {
    /// There is no cluster yet, and so there are no keys or items to protect.
    Anyone,
    /// The nodes with a role in a layout version that is still in use.
    Nodes(Arc<BTreeSet<NodeId>>),
}

impl Trusted {
    /// Whether `node` is trusted.
    pub fn contains(&self, node: NodeId) -> bool {
        match self {
            Trusted::Anyone => true,
            Trusted::Nodes(nodes) => nodes.contains(&node),
        }
    }

    /// The nodes with a role in version `oldest` or a later one.
    pub(super) fn of(state: &ControlState, cluster: Option<ClusterId>, oldest: u64) -> Trusted {
        if cluster.is_none() && state.layouts.is_empty() {
            return Trusted::Anyone;
        }
        let nodes = state.layouts.range(oldest..).flat_map(|(_, version)| version.roles.keys().copied());
        Trusted::Nodes(Arc::new(nodes.collect()))
    }
}
