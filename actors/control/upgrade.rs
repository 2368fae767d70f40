//! Upgrades the cluster's format version, in two decrees (changes agreed by Paxos).
//!
//! ```text
//! operator ─▶ decree: target ─▶ each node raises its store ── StoreRaised ──▶ first voter ─▶ decree: active
//! ```
//!
//! One decree is not enough, because a node could be downgraded to the older build after any check.
//! The older build refuses to open an upgraded store, so a node that has reported `StoreRaised` can
//! no longer be downgraded. A node that was downgraded earlier keeps serving, and the second decree
//! waits for it.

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

/// Drives a format upgrade from its finalisation to its activation, and tracks which peers have
/// upgraded their stores.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    /// The format version of each peer's store, as reported over the current connection to that
    /// peer.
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

    /// Returns this node's next action in a finalised format upgrade: upgrading its own store,
    /// reporting that to the voter with the lowest id, or, on that voter, activating the version.
    /// Returns `None` if there is nothing to do.
    ///
    /// `in_progress` are this node's queued and proposed commands, which are checked to avoid a
    /// duplicate activation.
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

/// Returns the delta that sets the cluster's target format version, which is the first step of an
/// upgrade. Fails unless `target` is the active version or its successor.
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

/// Returns the delta that makes `version` the active format version, which is the last step of an
/// upgrade. The delta is empty if `raised` lacks a required node, which happens if a node was given
/// a role after the reports were collected.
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

/// Returns whether `raised`, the nodes that have upgraded their stores, includes every node with a
/// role and every voter. A voter may have just lost its role.
fn are_all(state: &ControlState, layout: &Layout, raised: &BTreeSet<NodeId>) -> bool {
    layout
        .nodes()
        .union(&state.voters())
        .all(|node| raised.contains(node))
}
