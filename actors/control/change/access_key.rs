use crate::command::ControlError;
use crate::entities::{ItemPermission, KeyState, Limits, PermissionState};
use crate::merge::{Latest, Lifetime, Timestamp};
use crate::names::{FreeText, KeyId, SecretKey};
use crate::snapshot::{Permissions, Prefixes};
use crate::state::ControlState;
use troupe_base::ids::{BucketId, PartitionKey};

pub(super) fn create(
    state: &ControlState,
    timestamp: Timestamp,
    id: KeyId,
    secret: SecretKey,
    name: FreeText,
    expires_ms: Option<u64>,
    may_create_buckets: bool,
) -> Result<ControlState, ControlError> {
    if state.keys.contains_key(&id) {
        return Err(ControlError::KeyIdTaken(id.into()));
    }
    let key = KeyState {
        secret: Latest::new(timestamp, secret),
        created_ms: timestamp.time_ms,
        name: Latest::new(timestamp, name),
        expires_ms: Latest::new(timestamp, expires_ms),
        may_create_buckets: Latest::new(timestamp, may_create_buckets),
    };
    let mut delta = ControlState::default();
    delta.keys.insert(id, Lifetime::Live(key));
    Ok(delta)
}

pub(super) fn update(
    state: &ControlState,
    timestamp: Timestamp,
    id: KeyId,
    name: Option<FreeText>,
    expires_ms: Option<Option<u64>>,
    may_create_buckets: Option<bool>,
) -> Result<ControlState, ControlError> {
    let before = state.live_key(id)?;
    let mut after = before.clone();
    if let Some(name) = name {
        after.name.set(timestamp, name);
    }
    if let Some(expires_ms) = expires_ms {
        after.expires_ms.set(timestamp, expires_ms);
    }
    if let Some(may) = may_create_buckets {
        after.may_create_buckets.set(timestamp, may);
    }

    let mut delta = ControlState::default();
    if after != *before {
        delta.keys.insert(id, Lifetime::Live(after));
    }
    Ok(delta)
}

/// Adds the key's new limits to `delta`, if they change.
pub(super) fn with_limits(
    state: &ControlState,
    timestamp: Timestamp,
    id: KeyId,
    limits: Limits,
    mut delta: ControlState,
) -> ControlState {
    if limits != state.limits_of(id) {
        delta.key_limits.insert(
            id,
            Latest::after(state.key_limits.get(&id), timestamp, limits),
        );
    }
    delta
}

/// Returns the delta that deletes an access key. Its local aliases are removed too, so that they no
/// longer count as names of a bucket.
pub(super) fn delete(
    state: &ControlState,
    timestamp: Timestamp,
    id: KeyId,
) -> Result<ControlState, ControlError> {
    state.live_key(id)?;
    let mut delta = ControlState::default();
    delta.keys.insert(id, Lifetime::Deleted);
    for (name, target) in &state.local_aliases {
        if name.0 == id && target.get().is_some() {
            delta
                .local_aliases
                .insert(name.clone(), Latest::after(Some(target), timestamp, None));
        }
    }
    Ok(delta)
}

pub(super) fn change_permissions(
    state: &ControlState,
    timestamp: Timestamp,
    who: (KeyId, BucketId),
    change: Permissions,
    allowed: bool,
) -> Result<ControlState, ControlError> {
    state.live_key(who.0)?;
    state.live_bucket(who.1)?;
    Ok(set_permissions(state, timestamp, who, change, allowed))
}

/// Like [`change_permissions`], without checking that the key and the bucket exist.
pub(super) fn set_permissions(
    state: &ControlState,
    timestamp: Timestamp,
    who: (KeyId, BucketId),
    change: Permissions,
    allowed: bool,
) -> ControlState {
    set_registers(state, timestamp, who, change, allowed, |own, other| {
        let inherited = if allowed && !own.is_allowed() {
            other.prefix()
        } else {
            None
        };
        own.prefix().or(inherited).cloned()
    })
}

pub(super) fn allow_within(
    state: &ControlState,
    timestamp: Timestamp,
    who: (KeyId, BucketId),
    change: Permissions,
    prefix: Option<&PartitionKey>,
) -> Result<ControlState, ControlError> {
    state.live_key(who.0)?;
    state.live_bucket(who.1)?;
    if change.owner && prefix.is_some() {
        return Err(ControlError::OwnerWithPrefix);
    }
    Ok(set_registers(
        state,
        timestamp,
        who,
        change,
        true,
        |_, _| prefix.cloned(),
    ))
}

/// Returns the delta that grants or revokes (`allowed`) the permissions selected in `change`, for
/// the key and bucket in `who`.
///
/// `prefix` computes the new prefix of the read or write permission. Its arguments are the previous
/// value of that permission and the previous value of its counterpart (write or read).
fn set_registers(
    state: &ControlState,
    timestamp: Timestamp,
    who: (KeyId, BucketId),
    change: Permissions,
    allowed: bool,
    prefix: impl Fn(&ItemPermission, &ItemPermission) -> Option<PartitionKey>,
) -> ControlState {
    let nothing = || {
        let denied = || Latest::unset(ItemPermission::Denied);
        PermissionState {
            read: denied(),
            write: denied(),
            owner: Latest::unset(false),
        }
    };
    let before = state.permissions.get(&who).cloned().unwrap_or_else(nothing);
    let read = before.read.get();
    let write = before.write.get();

    let mut after = before.clone();
    if change.read {
        after
            .read
            .set(timestamp, ItemPermission::new(allowed, prefix(read, write)));
    }
    if change.write {
        after
            .write
            .set(timestamp, ItemPermission::new(allowed, prefix(write, read)));
    }
    if change.owner {
        after.owner.set(timestamp, allowed);
    }

    let mut delta = ControlState::default();
    if after != before {
        delta.permissions.insert(who, after);
    }
    delta
}

impl PermissionState {
    pub fn get(&self) -> Permissions {
        let read = self.read.get().is_allowed();
        let write = self.write.get().is_allowed();
        Permissions {
            read,
            write,
            owner: *self.owner.get(),
        }
    }

    /// Returns the permissions that were explicitly revoked, as opposed to never granted.
    pub(crate) fn denied(&self) -> Permissions {
        let held = self.get();
        Permissions {
            read: !held.read && self.read.timestamp() != Timestamp::ZERO,
            write: !held.write && self.write.timestamp() != Timestamp::ZERO,
            owner: !held.owner && self.owner.timestamp() != Timestamp::ZERO,
        }
    }

    /// Returns the partition-key prefixes to which the granted read and write permissions are
    /// restricted.
    pub fn prefixes(&self) -> Prefixes {
        let of = |permission: &ItemPermission| {
            permission
                .prefix()
                .filter(|_| permission.is_allowed())
                .cloned()
        };
        Prefixes {
            read: of(self.read.get()),
            write: of(self.write.get()),
        }
    }
}

impl ControlState {
    pub(crate) fn limits_of(&self, key: KeyId) -> Limits {
        self.key_limits
            .get(&key)
            .map_or_default(|limits| *limits.get())
    }

    pub(super) fn live_key(&self, id: KeyId) -> Result<&KeyState, ControlError> {
        self.keys
            .get(&id)
            .and_then(Lifetime::live)
            .ok_or_else(|| ControlError::NoSuchKey(id.into()))
    }
}
