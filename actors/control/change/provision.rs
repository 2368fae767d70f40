//! The initial bucket and key of a cluster. Every node requests them at every start, and they are
//! created once.

use super::{access_key, bucket};
use crate::command::ControlError;
use crate::merge::{Lifetime, Merge, Timestamp};
use crate::names::{Alias, FreeText, KeyId, SecretKey};
use crate::snapshot::Permissions;
use crate::state::ControlState;
use troupe_base::ids::BucketId;

pub(super) fn provision(
    state: &ControlState,
    timestamp: Timestamp,
    bucket: Option<(Alias, BucketId)>,
    key: Option<(KeyId, SecretKey, FreeText)>,
) -> Result<ControlState, ControlError> {
    let mut delta = ControlState::default();
    let name = bucket.as_ref().map(|(name, _)| name.clone());
    if let Some((name, id)) = bucket {
        delta.merge_with(&provision_bucket(state, timestamp, name, id)?);
    }

    let Some((id, secret, text)) = key else {
        return Ok(delta);
    };
    delta.merge_with(&provision_key(state, timestamp, id, secret, text)?);

    let Some(name) = name else { return Ok(delta) };
    let mut after = state.clone();
    after.merge_with(&delta);
    delta.merge_with(&grant(&after, timestamp, id, &name));
    Ok(delta)
}

fn provision_bucket(
    state: &ControlState,
    timestamp: Timestamp,
    name: Alias,
    id: BucketId,
) -> Result<ControlState, ControlError> {
    let Some(mut delta) = mark(state, format!("bucket {name}")) else {
        return Ok(ControlState::default());
    };
    if state.global_target(&name).is_none() {
        delta.merge_with(&bucket::create(state, timestamp, id, Some(name), None)?);
    }
    Ok(delta)
}

fn provision_key(
    state: &ControlState,
    timestamp: Timestamp,
    id: KeyId,
    secret: SecretKey,
    text: FreeText,
) -> Result<ControlState, ControlError> {
    match state.keys.get(&id).map(Lifetime::live) {
        Some(Some(key)) if *key.secret.get() != secret => {
            return Err(ControlError::OtherSecret(id.into()));
        }
        Some(_) | None => {}
    }
    let Some(mut delta) = mark(state, format!("key {id}")) else {
        return Ok(ControlState::default());
    };
    if !state.keys.contains_key(&id) {
        delta.merge_with(&access_key::create(
            state, timestamp, id, secret, text, None, false,
        )?);
    }
    Ok(delta)
}

/// Grants the key all permissions on the bucket, if both exist.
fn grant(state: &ControlState, timestamp: Timestamp, key: KeyId, name: &Alias) -> ControlState {
    let bucket = state
        .global_target(name)
        .filter(|_| state.live_key(key).is_ok());
    let (Some(bucket), Some(mut delta)) = (bucket, mark(state, format!("grant {key} {name}")))
    else {
        return ControlState::default();
    };
    delta.merge_with(&access_key::set_permissions(
        state,
        timestamp,
        (key, bucket),
        Permissions::ALL,
        true,
    ));
    delta
}

/// Returns a delta that records the provisioning step `what` as done, or `None` if it is already
/// recorded.
fn mark(state: &ControlState, what: String) -> Option<ControlState> {
    let is_new = !state.provisioned.contains(&what);
    is_new.then(|| ControlState {
        provisioned: [what].into(),
        ..ControlState::default()
    })
}
