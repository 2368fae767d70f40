use super::{access_key, alias};
use crate::command::ControlError;
use crate::cors::{CorsRule, check_cors_rules};
use crate::entities::{BucketState, Quotas};
use crate::merge::{Latest, Lifetime, Merge, Stamp};
use crate::names::{Alias, KeyId};
use crate::snapshot::Permissions;
use crate::state::ControlState;
use troupe_base::ids::BucketId;

pub(super) fn create(
    state: &ControlState,
    stamp: Stamp,
    id: BucketId,
    global_alias: Option<Alias>,
    local_alias: Option<(KeyId, Alias, Permissions)>,
) -> Result<ControlState, ControlError> {
    if state.buckets.contains_key(&id) {
        return Err(ControlError::BucketIdTaken(id));
    }
    let bucket = BucketState { created_ms: stamp.time_ms, cors_rules: Latest::unset(Vec::new()) };
    let mut delta = ControlState::default();
    delta.buckets.insert(id, Lifetime::Live(bucket));
    if let Some(alias) = global_alias {
        delta.merge_with(&alias::link_global(state, stamp, id, alias)?);
    }
    if let Some((key, alias, permissions)) = local_alias {
        delta.merge_with(&alias::link_local(state, stamp, id, key, alias)?);
        delta.merge_with(&access_key::set_permissions(state, stamp, (key, id), permissions, true));
    }
    Ok(delta)
}

/// Deletes a bucket. Its aliases become free at once, and its permissions are ignored from now on.
pub(super) fn delete(
    state: &ControlState,
    stamp: Stamp,
    id: BucketId,
    closed: Option<Stamp>,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    if closed.is_some_and(|closed| state.closed_at(id) != Some(closed)) {
        return Err(ControlError::NotClosed(id));
    }
    let mut delta = ControlState::default();
    delta.buckets.insert(id, Lifetime::Deleted);
    for (alias, target) in &state.global_aliases {
        if *target.get() == Some(id) {
            delta.global_aliases.insert(alias.clone(), Latest::after(Some(target), stamp, None));
        }
    }
    for (name, target) in &state.local_aliases {
        if *target.get() == Some(id) {
            delta.local_aliases.insert(name.clone(), Latest::after(Some(target), stamp, None));
        }
    }
    Ok(delta)
}

/// Closes a bucket. A closed bucket gets a new stamp, so that a deletion that began earlier can no longer finish.
pub(super) fn close(state: &ControlState, stamp: Stamp, id: BucketId) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    Ok(set_closing(state, stamp, id, true))
}

pub(super) fn reopen(
    state: &ControlState,
    stamp: Stamp,
    id: BucketId,
    closed: Stamp,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    match state.closed_at(id) {
        Some(now) if now == closed => Ok(set_closing(state, stamp, id, false)),
        Some(_) | None => Err(ControlError::NotClosed(id)),
    }
}

fn set_closing(state: &ControlState, stamp: Stamp, id: BucketId, is_closing: bool) -> ControlState {
    let mut delta = ControlState::default();
    delta.closing.insert(id, Latest::after(state.closing.get(&id), stamp, is_closing));
    delta
}

pub(super) fn set_quotas(
    state: &ControlState,
    stamp: Stamp,
    id: BucketId,
    quotas: Quotas,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    let mut delta = ControlState::default();
    delta.quotas.insert(id, Latest::after(state.quotas.get(&id), stamp, quotas));
    Ok(delta)
}

pub(super) fn set_cors_rules(
    state: &ControlState,
    stamp: Stamp,
    id: BucketId,
    rules: Vec<CorsRule>,
) -> Result<ControlState, ControlError> {
    check_cors_rules(&rules)?;
    let before = state.live_bucket(id)?;
    let mut after = before.clone();
    after.cors_rules.set(stamp, rules);
    let mut delta = ControlState::default();
    if after != *before {
        delta.buckets.insert(id, Lifetime::Live(after));
    }
    Ok(delta)
}

impl ControlState {
    /// When a bucket was closed, if it is.
    pub(crate) fn closed_at(&self, id: BucketId) -> Option<Stamp> {
        self.closing.get(&id).filter(|closing| *closing.get()).map(Latest::stamp)
    }

    pub(super) fn live_bucket(&self, id: BucketId) -> Result<&BucketState, ControlError> {
        self.buckets.get(&id).and_then(Lifetime::live).ok_or(ControlError::NoSuchBucket(id))
    }
}
