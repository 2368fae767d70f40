//! Raises the cluster's format version, in two decrees.
//!
//! ```text
//! operator ─▶ decree: target ─▶ each node raises its store ── StoreRaised ──▶ first voter ─▶ decree: active
//! ```
//!
//! One decree would not do: a node may go back to the older program after any check. That program refuses a raised
//! store, so a node that has reported cannot go back. A node that went back earlier keeps serving, and the second decree
//! waits for it.

use super::command::ControlError;
use super::merge::Merge;
use super::state::ControlState;
use crate::layout::Layout;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::format::{FormatRange, FormatVersion};
use troupe_base::ids::NodeId;
use troupe_base::mutation::{Mutation, is_on};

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
pub(super) fn are_all(state: &ControlState, layout: &Layout, raised: &BTreeSet<NodeId>) -> bool {
    layout.nodes().union(&state.voters()).all(|node| raised.contains(node))
        || is_on(Mutation::FormatActivatedWithoutAllNodes)
}
