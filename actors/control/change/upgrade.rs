//! Raises the cluster's format version, in two decrees.
//!
//! ```text
//! operator ─▶ decree: target ─▶ each node raises its store ── StoreRaised ──▶ first voter ─▶ decree: active
//! ```
//!
//! One decree would not do: a node may go back to the older program after any check. That program refuses a raised
//! store, so a node that has reported cannot go back. A node that went back earlier keeps serving, and the second decree
//! waits for it.

use crate::cluster_format::ClusterFormat;
use crate::command::ControlError;
use crate::layout::Layout;
use crate::state::ControlState;
use std::collections::BTreeSet;
use troupe_base::format::FormatVersion;
use troupe_base::ids::NodeId;
use troupe_base::mutation::{Mutation, is_on};

/// The delta of the first decree.
pub(super) fn finalize(state: &ControlState, target: FormatVersion) -> Result<ControlState, ControlError> {
    let active = state.format.active;
    if !matches!(target.0.checked_sub(active.0), Some(0 | 1)) {
        return Err(ControlError::WrongFormatVersion { given: target, active });
    }
    Ok(ControlState { format: ClusterFormat { active, target }, ..ControlState::default() })
}

/// The delta of the second decree. It is empty if a node has got a role since the reports were counted.
pub(super) fn activate(
    state: &ControlState,
    version: FormatVersion,
    raised: &BTreeSet<NodeId>,
) -> ControlState {
    let mut delta = ControlState::default();
    if are_all(state, &state.layout(), raised) {
        delta.format = ClusterFormat { active: version, target: version };
    }
    delta
}

/// Whether the stores of all nodes with a role are raised, and those of voters that have just lost theirs.
pub(crate) fn are_all(state: &ControlState, layout: &Layout, raised: &BTreeSet<NodeId>) -> bool {
    layout.nodes().union(&state.voters()).all(|node| raised.contains(node))
        || is_on(Mutation::FormatActivatedWithoutAllNodes)
}
