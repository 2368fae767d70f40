//! Turns each command into a delta or an error. These are pure functions of state, stamp and command.

mod access_key;
mod admin_token;
mod bucket;
pub(super) mod import;
pub(super) mod layout;

use super::command::{Command, ControlError};
use super::layout::Layout;
use super::merge::Stamp;
use super::state::ControlState;
use super::status::ClusterFormat;
use crate::layout::LayoutParameters;
use std::collections::BTreeSet;
use troupe_base::format::FormatVersion;
use troupe_base::ids::NodeId;
use troupe_base::mutation::{Mutation, is_on};

/// The delta that applies `command` to `state`, empty if nothing changes. `first` are the parameters of a first layout
/// version.
pub(super) fn delta_of(
    state: &ControlState,
    stamp: Stamp,
    first: LayoutParameters,
    command: Command,
) -> Result<ControlState, ControlError> {
    match command {
        Command::ByToken { token, endpoint, command } => {
            let caller = admin_token::authorise(state, stamp, token, endpoint)?;
            admin_token::check_within(state, caller, &command)?;
            admin_token::with_creator(state, token, caller, delta_of(state, stamp, first, *command)?)
        }
        Command::CreateBucket { id, global_alias, local_alias } => {
            bucket::create(state, stamp, id, global_alias, local_alias)
        }
        Command::DeleteBucket { id, closed } => bucket::delete(state, stamp, id, closed),
        Command::UndeleteBucket { id, alias } => bucket::undelete(state, stamp, id, alias),
        Command::CloseBucket { id } => bucket::close(state, stamp, id),
        Command::ReopenBucket { id, closed } => bucket::reopen(state, stamp, id, closed),
        Command::Provision { bucket, key } => import::provision(state, stamp, bucket, key),
        Command::Import { revision, changes } => import::import(state, stamp, revision, changes),
        Command::SetCorsRules { id, rules } => bucket::set_cors_rules(state, stamp, id, rules),
        Command::SetQuotas { id, quotas } => bucket::set_quotas(state, stamp, id, quotas),
        Command::AddGlobalAlias { id, alias } => bucket::add_global(state, stamp, id, alias),
        Command::RemoveGlobalAlias { id, alias } => bucket::remove_global(state, stamp, id, alias),
        Command::AddLocalAlias { id, key, alias } => bucket::add_local(state, stamp, id, key, alias),
        Command::RemoveLocalAlias { id, key, alias } => bucket::remove_local(state, stamp, id, key, alias),
        Command::Allow { key, id, permissions } => {
            access_key::change_permissions(state, stamp, (key, id), permissions, true)
        }
        Command::AllowWithin { key, id, permissions, prefix } => {
            access_key::allow_within(state, stamp, (key, id), permissions, prefix.as_ref())
        }
        Command::Deny { key, id, permissions } => {
            access_key::change_permissions(state, stamp, (key, id), permissions, false)
        }
        Command::CreateKey { id, secret, name, expires_ms, may_create_buckets, limits } => {
            let delta = access_key::create(state, stamp, id, secret, name, expires_ms, may_create_buckets)?;
            Ok(access_key::with_limits(state, stamp, id, limits, delta))
        }
        Command::UpdateKey { id, name, expires_ms, may_create_buckets, limits } => {
            let delta = access_key::update(state, stamp, id, name, expires_ms, may_create_buckets)?;
            Ok(access_key::with_limits(state, stamp, id, state.limits_of(id).with(limits), delta))
        }
        Command::Revoke { key, revocations } => access_key::revoke(state, stamp, key, revocations),
        Command::DeleteKey { id } => access_key::delete(state, stamp, id),
        Command::CreateAdminToken { id, secret_sha256, name, expires_ms, scope } => {
            admin_token::create(state, stamp, id, secret_sha256, name, expires_ms, scope)
        }
        Command::UpdateAdminToken { id, name, expires_ms, scope } => {
            admin_token::update(state, stamp, id, name, expires_ms, scope)
        }
        Command::DeleteAdminToken { id, with_descendants } => {
            admin_token::delete(state, id, with_descendants)
        }
        Command::StageLayout { roles, parameters } => layout::stage(state, stamp, roles, parameters),
        Command::SkipDeadNodes { nodes, version, may_miss_data } => {
            layout::skip_dead_nodes(state, &nodes, version, may_miss_data)
        }
        Command::ApplyLayout { version } => layout::apply(state, stamp, first, version),
        Command::WithdrawLayout { version, back_to, dead } => {
            layout::withdraw(state, version, back_to, &dead)
        }
        Command::WithdrawStalledLayout { version, back_to } => {
            layout::withdraw_stalled(state, stamp, version, back_to)
        }
        Command::FinalizeUpgrade { version } => finalize(state, version),
        Command::ActivateFormat { version, raised } => Ok(activate(state, version, &raised)),
        Command::RevertLayout => Ok(layout::revert(state, stamp)),
        Command::MoveElectorate { version } => Ok(layout::move_electorate(state, version)),
    }
}

// Raises the cluster's format version, in two decrees.
//
// ```text
// operator ─▶ decree: target ─▶ each node raises its store ── StoreRaised ──▶ first voter ─▶ decree: active
// ```
//
// One decree would not do: a node may go back to the older program after any check. That program refuses a raised
// store, so a node that has reported cannot go back. A node that went back earlier keeps serving, and the second decree
// waits for it.

/// The delta of the first decree.
pub(super) fn finalize(state: &ControlState, target: FormatVersion) -> Result<ControlState, ControlError> {
    let active = state.format.active;
    if !matches!(target.0.checked_sub(active.0), Some(0 | 1)) {
        return Err(ControlError::WrongFormatVersion { given: target, active });
    }
    Ok(ControlState { format: ClusterFormat { active, target }, ..ControlState::default() })
}

/// The delta of the second decree. It is empty if a node has got a role since the reports were counted.
fn activate(state: &ControlState, version: FormatVersion, raised: &BTreeSet<NodeId>) -> ControlState {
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
