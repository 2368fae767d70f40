use crate::command::ControlError;
use crate::layout::{
    LayoutId, LayoutParameters, LayoutVersion, NodeRole, ParameterChanges, Skipped, StagedRole,
};
use crate::merge::{Latest, Timestamp};
use crate::state::ControlState;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::NodeId;
use troupe_base::limits::{CONTROL_TEXT_BYTES_MAX, REPLICATION_FACTOR_MAX};

pub(super) fn stage(
    state: &ControlState,
    timestamp: Timestamp,
    roles: Vec<(NodeId, StagedRole)>,
    parameters: Option<ParameterChanges>,
) -> Result<ControlState, ControlError> {
    let current = state.current_layout();
    let mut delta = ControlState::default();
    for (node, change) in roles {
        let change = simplify(&current.roles, node, change)?;
        stage_role(state, &mut delta, timestamp, node, change);
    }

    if let Some(parameters) = parameters {
        if parameters
            .replication_factor
            .is_some_and(|factor| !is_factor(factor))
        {
            return Err(ControlError::ReplicationFactor);
        }
        if parameters
            .leader_zones
            .as_ref()
            .is_some_and(|zones| !are_leader_zones(zones))
        {
            return Err(ControlError::LeaderZones);
        }

        let staged = state.staged_parameters().then(parameters);
        // The first version's defaults depend on the node that applies it, so nothing can be
        // dropped as unchanged.
        let change = if current.number == 0 {
            staged
        } else {
            staged.beyond(&current.parameters)
        };
        stage_parameters(state, &mut delta, timestamp, change);
    }
    Ok(delta)
}

fn is_factor(factor: u8) -> bool {
    (1..=REPLICATION_FACTOR_MAX).contains(&usize::from(factor))
}

fn are_leader_zones(zones: &BTreeSet<String>) -> bool {
    let is_name = |zone: &String| (1..=CONTROL_TEXT_BYTES_MAX).contains(&zone.len());
    zones.len() <= REPLICATION_FACTOR_MAX && zones.iter().all(is_name)
}

/// Validates a role change for `node`, and returns it. Returns `StagedRole::Unchanged` instead if
/// the change would have no effect on `roles`.
fn simplify(
    roles: &BTreeMap<NodeId, NodeRole>,
    node: NodeId,
    change: StagedRole,
) -> Result<StagedRole, ControlError> {
    match change {
        StagedRole::Assign(role) => {
            role.check()
                .map_err(|reason| ControlError::Role { node, reason })?;
            let is_current = roles.get(&node) == Some(&role);
            Ok(if is_current {
                StagedRole::Unchanged
            } else {
                StagedRole::Assign(role)
            })
        }
        StagedRole::Remove if roles.contains_key(&node) => Ok(StagedRole::Remove),
        StagedRole::Remove | StagedRole::Unchanged => Ok(StagedRole::Unchanged),
    }
}

/// Applies the staged changes as the next version and clears them. Parameters without a staged
/// change are inherited from the previous version, or from `first` for the first version.
pub(super) fn apply(
    state: &ControlState,
    timestamp: Timestamp,
    first: &LayoutParameters,
    version: u64,
) -> Result<ControlState, ControlError> {
    let current = state.current_layout();
    if current.number.checked_add(1) != Some(version) {
        return Err(ControlError::WrongLayoutVersion {
            given: version,
            current: current.number,
        });
    }

    // Reverting clears what is staged, so its delta also shows whether anything is.
    let mut delta = revert(state, timestamp);
    if delta.staged_roles.is_empty() && delta.staged_parameters.is_none() {
        return Err(ControlError::NothingStaged);
    }

    let mut next = state.next_layout(first)?;
    if current.number == 0 {
        // The first version's id is the cluster id. The timestamp is unique, so the id is too.
        next.parent = LayoutId(Sha256::digest(timestamp.encode()).into());
        delta.voter_version = next.number;
    }
    delta.layouts.insert(next.number, Arc::new(next));
    Ok(delta)
}

/// Returns the delta that cancels layout version `version` by adding a copy of `back_to` as the
/// next version. The `dead` nodes that have no role in the copy are marked as skipped.
///
/// Fails unless `version` is the newest version and has never served reads, and `back_to` is the
/// current read version.
pub(super) fn cancel(
    state: &ControlState,
    version: u64,
    back_to: u64,
    dead: &[NodeId],
) -> Result<ControlState, ControlError> {
    let next = state
        .layout()
        .cancellation(version)
        .filter(|(read, _)| *read == back_to);
    let (_, next) = next.ok_or(ControlError::NotInProgress(version))?;

    let mut delta = ControlState::default();
    let leaving = dead.iter().filter(|node| !next.roles.contains_key(node));
    let skipped = Skipped {
        acked: next.number,
        synced: 0,
    };
    delta.skipped.extend(leaving.map(|node| (*node, skipped)));
    delta.layouts.insert(next.number, Arc::new(next));
    Ok(delta)
}

/// Returns the delta that cancels layout version `version` automatically, and records the version
/// so that operators are alerted.
pub(super) fn cancel_stalled(
    state: &ControlState,
    timestamp: Timestamp,
    version: u64,
    back_to: u64,
) -> Result<ControlState, ControlError> {
    let cancelled = Some(Latest::after(
        state.cancelled.as_ref(),
        timestamp,
        Some(version),
    ));
    Ok(ControlState {
        cancelled,
        ..cancel(state, version, back_to, &[])?
    })
}

pub(super) fn move_voter_version(state: &ControlState, version: u64) -> ControlState {
    let can_vote = state
        .layouts
        .get(&version)
        .is_some_and(|version| !version.storage_nodes().is_empty());
    let voter_version = if can_vote && version > state.voter_version {
        version
    } else {
        0
    };
    ControlState {
        voter_version,
        ..ControlState::default()
    }
}

/// Stops layout changes from waiting for dead nodes.
pub(super) fn skip_dead_nodes(
    state: &ControlState,
    timestamp: Timestamp,
    nodes: &[NodeId],
    version: u64,
    may_miss_data: bool,
) -> Result<ControlState, ControlError> {
    let current = state.current_layout();
    if version == 0 || version > current.number {
        return Err(ControlError::NoSuchLayoutVersion {
            given: version,
            current: current.number,
        });
    }

    let mut delta = ControlState::default();
    let skipped = Skipped {
        acked: version,
        synced: if may_miss_data { version } else { 0 },
    };
    delta
        .skipped
        .extend(nodes.iter().map(|node| (*node, skipped)));

    // The lost data may include revocations, so revoke all temporary credentials.
    if may_miss_data {
        delta.revoked_up_to_ms = state.revoking(None, timestamp.time_ms).revoked_up_to_ms;
    }
    Ok(delta)
}

pub(super) fn revert(state: &ControlState, timestamp: Timestamp) -> ControlState {
    let mut delta = ControlState::default();
    for node in state.staged_roles.keys() {
        stage_role(state, &mut delta, timestamp, *node, StagedRole::Unchanged);
    }
    stage_parameters(state, &mut delta, timestamp, ParameterChanges::default());
    if state.cancelled_version().is_some() {
        delta.cancelled = Some(Latest::after(state.cancelled.as_ref(), timestamp, None));
    }
    delta
}

fn stage_role(
    state: &ControlState,
    delta: &mut ControlState,
    timestamp: Timestamp,
    node: NodeId,
    change: StagedRole,
) {
    let unchanged = StagedRole::Unchanged;
    let before = delta
        .staged_roles
        .get(&node)
        .or_else(|| state.staged_roles.get(&node))
        .cloned();
    let before = before.as_ref();
    if *before.map_or(&unchanged, Latest::get) != change {
        delta
            .staged_roles
            .insert(node, Latest::after(before, timestamp, change));
    }
}

fn stage_parameters(
    state: &ControlState,
    delta: &mut ControlState,
    timestamp: Timestamp,
    change: ParameterChanges,
) {
    if state.staged_parameters() != change {
        delta.staged_parameters = Some(Latest::after(
            state.staged_parameters.as_ref(),
            timestamp,
            change,
        ));
    }
}

impl ControlState {
    /// The newest layout version.
    pub(crate) fn current_layout(&self) -> Arc<LayoutVersion> {
        self.layouts
            .values()
            .next_back()
            .cloned()
            .unwrap_or_else(|| Arc::new(LayoutVersion::empty()))
    }

    /// Returns the layout version that was cancelled automatically, or `None` if there is no such
    /// version or an operator has applied or reverted a layout change since.
    pub(crate) fn cancelled_version(&self) -> Option<u64> {
        *self.cancelled.as_ref()?.get()
    }

    /// Returns the parameter changes that are staged for the next layout version.
    pub(crate) fn staged_parameters(&self) -> ParameterChanges {
        self.staged_parameters
            .as_ref()
            .map_or_default(|staged| staged.get().clone())
    }

    /// Computes the layout version that applying the staged changes would create. `first` contains
    /// the default parameters for the first version.
    fn next_layout(&self, first: &LayoutParameters) -> Result<LayoutVersion, ControlError> {
        let staged_roles = self
            .staged_roles
            .iter()
            .map(|(node, change)| (node, change.get()));
        let current = self.current_layout();
        Ok(current.next(
            staged_roles,
            current.next_parameters(self.staged_parameters(), first),
        )?)
    }
}
