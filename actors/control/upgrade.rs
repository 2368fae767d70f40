//! Raises the cluster's format version, in two decrees.
//!
//! ```text
//! operator ─▶ decree: target ─▶ each node raises its store ── StoreRaised ──▶ first voter ─▶ decree: active
//! ```
//!
//! One decree would not do: a node may go back to the older program after any check. That program
//! refuses a raised store, so a node that has reported cannot go back. A node that went back
//! earlier keeps serving, and the second decree waits for it.

use super::command::{Command, ControlError};
use super::durable::DurableState;
use super::entities::ClusterFormat;
use super::message::ControlMessage;
use super::state::ControlState;
use super::work::{Action, Job};
use crate::layout::Layout;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::format::FormatVersion;
use troupe_base::ids::NodeId;

/// The steps between the two decrees.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    /// The format versions of the peers' stores, as reported over their present links.
    peer_stores: BTreeMap<NodeId, FormatVersion>,
}

impl Upgrade {
    pub(super) fn record_raised(&mut self, peer: NodeId, version: FormatVersion) {
        self.peer_stores.insert(peer, version);
    }

    /// Forgets the report of a peer whose link is down, because it may return with another disk.
    pub(super) fn remove_peer(&mut self, peer: NodeId) {
        self.peer_stores.remove(&peer);
    }

    /// This node's next step towards the finalised version. `in_progress` are the commands that it
    /// has not ended yet.
    pub(super) fn next_step<'c>(
        &self,
        durable: &DurableState,
        mut in_progress: impl Iterator<Item = &'c Command>,
    ) -> Option<Action> {
        let ClusterFormat {
            active,
            target: version,
        } = durable.state().format;
        if version <= active || !durable.build().contains(version) {
            return None;
        }
        if durable.store_format() < version {
            return Some(Action::Queue(Job::RaiseStore));
        }
        let first_voter = *durable.state().voters().first()?;
        // The first voter collects the reports, and activates the version once it has them all.
        if first_voter != durable.node() {
            return Some(Action::Send(
                first_voter,
                ControlMessage::StoreRaised { version },
            ));
        }

        let peers = self
            .peer_stores
            .iter()
            .filter(|(_, theirs)| **theirs >= version);
        let raised = peers
            .map(|(peer, _)| *peer)
            .chain([durable.node()])
            .collect();
        let is_in_progress =
            in_progress.any(|command| matches!(command, Command::ActivateFormat { .. }));
        let is_due = !is_in_progress && are_all(durable.state(), durable.layout(), &raised);
        is_due.then(|| Action::Submit(Box::new(Command::ActivateFormat { version, raised })))
    }
}

/// The delta of the first decree.
pub(super) fn finalize(
    state: &ControlState,
    target: FormatVersion,
) -> Result<ControlState, ControlError> {
    let active = state.format.active;
    if !matches!(target.0.checked_sub(active.0), Some(0 | 1)) {
        return Err(ControlError::WrongFormatVersion {
            given: target,
            active,
        });
    }
    Ok(ControlState {
        format: ClusterFormat { active, target },
        ..ControlState::default()
    })
}

/// The delta of the second decree. It is empty if a node has got a role since the reports were
/// counted.
pub(super) fn activate(
    state: &ControlState,
    version: FormatVersion,
    raised: &BTreeSet<NodeId>,
) -> ControlState {
    let mut delta = ControlState::default();
    if are_all(state, &state.layout(), raised) {
        delta.format = ClusterFormat {
            active: version,
            target: version,
        };
    }
    delta
}

/// Whether the stores of all nodes with a role are raised, and those of voters that have just lost
/// theirs.
fn are_all(state: &ControlState, layout: &Layout, raised: &BTreeSet<NodeId>) -> bool {
    layout
        .nodes()
        .union(&state.voters())
        .all(|node| raised.contains(node))
}
