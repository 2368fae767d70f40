//! Turns each command into a delta or an error. These are pure functions of state, timestamp and
//! command.

mod access_key;
mod admin_token;
mod backup;
mod bucket;
pub(super) mod import;
pub(super) mod layout;
mod provision;

use super::clock_corrections::UNDATED;
use super::command::{Command, ControlError};
use super::merge::Timestamp;
use super::state::ControlState;
use super::upgrade;
use crate::layout::LayoutParameters;

/// Validates `command` against `state`, and returns the delta that applies it. The delta is empty
/// if nothing changes. `first` contains the default parameters for the first layout version.
pub(super) fn delta_of(
    state: &ControlState,
    timestamp: Timestamp,
    first: &LayoutParameters,
    command: Command,
) -> Result<ControlState, ControlError> {
    match command {
        Command::ByToken {
            token,
            endpoint,
            command,
        } => {
            let caller = admin_token::authorise(state, timestamp, token, endpoint)?;
            admin_token::check_within(state, caller, &command)?;
            admin_token::with_creator(
                state,
                token,
                caller,
                delta_of(state, timestamp, first, *command)?,
            )
        }
        Command::CreateBucket {
            id,
            global_alias,
            local_alias,
        } => bucket::create(state, timestamp, id, global_alias, local_alias),
        Command::DeleteBucket { id, closed } => bucket::delete(state, timestamp, id, closed),
        Command::UndeleteBucket { id, alias } => bucket::undelete(state, timestamp, id, alias),
        Command::CloseBucket { id } => bucket::close(state, timestamp, id),
        Command::ReopenBucket { id, closed } => bucket::reopen(state, timestamp, id, closed),
        Command::Provision { bucket, key } => provision::provision(state, timestamp, bucket, key),
        Command::Import { revision, changes } => {
            import::import(state, timestamp, revision, changes)
        }
        Command::SetCorsRules { id, rules } => bucket::set_cors_rules(state, timestamp, id, rules),
        Command::SetQuotas { id, quotas } => bucket::set_quotas(state, timestamp, id, quotas),
        Command::AddGlobalAlias { id, alias } => bucket::add_global(state, timestamp, id, alias),
        Command::RemoveGlobalAlias { id, alias } => {
            bucket::remove_global(state, timestamp, id, alias)
        }
        Command::AddLocalAlias { id, key, alias } => {
            bucket::add_local(state, timestamp, id, key, alias)
        }
        Command::RemoveLocalAlias { id, key, alias } => {
            bucket::remove_local(state, timestamp, id, key, alias)
        }
        Command::Allow {
            key,
            id,
            permissions,
        } => access_key::change_permissions(state, timestamp, (key, id), permissions, true),
        Command::AllowWithin {
            key,
            id,
            permissions,
            prefix,
        } => access_key::allow_within(state, timestamp, (key, id), permissions, prefix.as_ref()),
        Command::Deny {
            key,
            id,
            permissions,
        } => access_key::change_permissions(state, timestamp, (key, id), permissions, false),
        Command::CreateKey {
            id,
            secret,
            name,
            expires_ms,
            may_create_buckets,
            limits,
        } => {
            let delta = access_key::create(
                state,
                timestamp,
                id,
                secret,
                name,
                expires_ms,
                may_create_buckets,
            )?;
            Ok(access_key::with_limits(state, timestamp, id, limits, delta))
        }
        Command::UpdateKey {
            id,
            name,
            expires_ms,
            may_create_buckets,
            limits,
        } => {
            let delta =
                access_key::update(state, timestamp, id, name, expires_ms, may_create_buckets)?;
            Ok(access_key::with_limits(
                state,
                timestamp,
                id,
                state.limits_of(id).with(limits),
                delta,
            ))
        }
        Command::RevokeAll { key, up_to_ms } => Ok(state.revoking(key, up_to_ms)),
        Command::RevokeAllUndated { key, mark_ms } => {
            Ok(state.revoking(Some(key), UNDATED | mark_ms))
        }
        Command::RecordClockCorrection { known, now_ms } => {
            Ok(state.correcting_clock(known, now_ms))
        }
        Command::DeleteKey { id } => access_key::delete(state, timestamp, id),
        Command::CreateAdminToken {
            id,
            secret_sha256,
            name,
            expires_ms,
            scope,
        } => admin_token::create(state, timestamp, id, secret_sha256, name, expires_ms, scope),
        Command::UpdateAdminToken {
            id,
            name,
            expires_ms,
            scope,
        } => admin_token::update(state, timestamp, id, name, expires_ms, scope),
        Command::DeleteAdminToken {
            id,
            with_descendants,
        } => admin_token::delete(state, id, with_descendants),
        Command::StageLayout { roles, parameters } => {
            layout::stage(state, timestamp, roles, parameters)
        }
        Command::SkipDeadNodes {
            nodes,
            version,
            may_miss_data,
        } => layout::skip_dead_nodes(state, timestamp, &nodes, version, may_miss_data),
        Command::ApplyLayout { version } => layout::apply(state, timestamp, first, version),
        Command::CancelLayout {
            version,
            back_to,
            dead,
        } => layout::cancel(state, version, back_to, &dead),
        Command::CancelStalledLayout { version, back_to } => {
            layout::cancel_stalled(state, timestamp, version, back_to)
        }
        Command::FinalizeUpgrade { version } => upgrade::finalize(state, version),
        Command::ActivateFormat { version, raised } => {
            Ok(upgrade::activate(state, version, &raised))
        }
        Command::SetBackupNode {
            node,
            has_repository,
        } => Ok(backup::set_node(state, timestamp, node, has_repository)),
        Command::RetireBackup => Ok(backup::retire(state, timestamp)),
        Command::RevertLayout => Ok(layout::revert(state, timestamp)),
        Command::MoveVoterVersion { version } => Ok(layout::move_voter_version(state, version)),
    }
}
