//! Restores buckets, keys and permissions with the commands that an operator would give.

use crate::catalog::{BucketEntry, KeyEntry};
use crate::error::BackupError;
use crate::limits::DECREE_REVOCATIONS_MAX;
use std::num::NonZeroU64;
use troupe_base::ids::BucketId;
use troupe_control::{
    Command, Control, ControlError, ImportChange, Imported, LimitChanges, NameError, Permissions, Quotas,
};

/// Returns whether the bucket exists now.
pub(super) async fn create_bucket(control: &Control, id: BucketId) -> Result<bool, BackupError> {
    match control.change(Command::CreateBucket { id, global_alias: None, local_alias: None }).await {
        Err(ControlError::BucketIdTaken(_)) => Ok(control.snapshot().bucket(id).is_some()),
        created => Ok(created.map(|()| true)?),
    }
}

/// Returns whether the key exists now.
pub(super) async fn create_key(control: &Control, key: &KeyEntry) -> Result<bool, BackupError> {
    let (id, name) = (key.id.parse()?, key.name.parse()?);
    let secret = key.secret.as_ref().ok_or(BackupError::Protocol)?.parse()?;
    let KeyEntry { expires_ms, may_create_buckets, limits, .. } = *key;
    let snapshot = control.snapshot();
    // An import would update a key that exists, which a follower may have revoked meanwhile.
    let command = if key.is_imported && snapshot.key_by_id(id).is_none() {
        let changes = vec![ImportChange::Key { id, secret, name, expires_ms, may_create_buckets }];
        Command::Import { revision: snapshot.import_revision, changes }
    } else {
        Command::CreateKey { id, secret, name, expires_ms, may_create_buckets, limits }
    };
    drop(snapshot);
    match control.change(command).await {
        Err(ControlError::KeyIdTaken(id)) => Ok(control.snapshot().key_by_id(*id).is_some()),
        created => Ok(created.map(|()| true)?),
    }
}

/// Adds the restrictions that a key lacks, and lifts none. Returns whether the key exists.
pub(super) async fn restrict_key(control: &Control, key: &KeyEntry) -> Result<bool, BackupError> {
    let Some(commands) = restrictions(control, key) else { return Ok(false) };
    for command in commands {
        control.change(command).await?;
    }
    Ok(true)
}

fn restrictions(control: &Control, key: &KeyEntry) -> Option<Vec<Command>> {
    let (control, mut commands) = (control.snapshot(), Vec::new());
    let present = control.key(&key.id)?;
    let id = present.id;
    // Without the mark, the key would outlive its deletion in Garage.
    if key.is_imported && !control.imported.contains(&Imported::Key(id)) {
        let changes = vec![ImportChange::Key {
            id,
            secret: present.secret.clone(),
            name: present.name.clone(),
            expires_ms: present.expires_ms,
            may_create_buckets: present.may_create_buckets,
        }];
        commands.push(Command::Import { revision: control.import_revision, changes });
    }
    let lacking = |present: Option<NonZeroU64>, wanted: Option<NonZeroU64>| {
        wanted.filter(|_| present.is_none()).map(Some)
    };
    let limits = LimitChanges {
        requests_per_second: lacking(present.limits.requests_per_second, key.limits.requests_per_second),
        bytes_per_second: lacking(present.limits.bytes_per_second, key.limits.bytes_per_second),
        stored_bytes: lacking(present.limits.stored_bytes, key.limits.stored_bytes),
    };
    let expires_ms = key.expiry_before(present.expires_ms).map(Some);
    if expires_ms.is_some() || limits != LimitChanges::default() {
        commands.push(Command::UpdateKey { id, name: None, expires_ms, may_create_buckets: None, limits });
    }
    for revocations in key.revocations.chunks(DECREE_REVOCATIONS_MAX) {
        commands.push(Command::Revoke { key: id, revocations: revocations.to_vec() });
    }
    Some(commands)
}

/// Returns the aliases that belong to other buckets.
pub(super) async fn configure(control: &Control, wanted: &BucketEntry) -> Result<Vec<String>, BackupError> {
    let mut taken = Vec::new();
    for command in commands(control, wanted)? {
        match control.change(command).await {
            Err(ControlError::AliasTaken(alias)) => taken.push(alias.to_string()),
            Err(ControlError::NoSuchKey(_)) => {}
            changed => changed?,
        }
    }
    Ok(taken)
}

/// The commands for what the bucket lacks. They change no quota, rule or prefix that is set.
fn commands(control: &Control, wanted: &BucketEntry) -> Result<Vec<Command>, BackupError> {
    let (control, id, mut commands) = (control.snapshot(), wanted.id, Vec::new());
    let present = control.bucket(id).ok_or(ControlError::NoSuchBucket(id))?;
    let quotas = Quotas {
        bytes_max: present.quotas.bytes_max.or(wanted.quotas.bytes_max),
        items_max: present.quotas.items_max.or(wanted.quotas.items_max),
    };
    if quotas != present.quotas {
        commands.push(Command::SetQuotas { id, quotas });
    }
    if present.cors_rules.is_empty() && !wanted.cors_rules.is_empty() {
        commands.push(Command::SetCorsRules { id, rules: wanted.cors_rules.clone() });
    }
    for grant in &wanted.grants {
        let Some(key) = control.key(&grant.key) else { continue };
        let (held, wanted, none) = (key.permissions(id), grant.permissions, Permissions::default());
        let parts = [
            (Permissions { read: wanted.read && !held.read, ..none }, grant.read_prefix.clone()),
            (Permissions { write: wanted.write && !held.write, ..none }, grant.write_prefix.clone()),
            (Permissions { owner: wanted.owner && !held.owner, ..none }, None),
        ];
        let parts = parts.into_iter().filter(|(permissions, _)| permissions.any());
        commands.extend(parts.map(|(permissions, prefix)| Command::AllowWithin {
            key: key.id,
            id,
            permissions,
            prefix,
        }));
    }
    for (key, alias) in &wanted.local_aliases {
        let name = (key.parse()?, alias.parse()?);
        if !present.local_aliases.contains(&name) {
            commands.push(Command::AddLocalAlias { id, key: name.0, alias: name.1 });
        }
    }
    for alias in &wanted.aliases {
        let alias = alias.parse()?;
        if !present.global_aliases.contains(&alias) {
            commands.push(Command::AddGlobalAlias { id, alias });
        }
    }
    if wanted.is_imported {
        commands.push(Command::Import {
            revision: control.import_revision,
            changes: vec![ImportChange::Bucket(id)],
        });
    }
    Ok(commands)
}

impl From<ControlError> for BackupError {
    fn from(error: ControlError) -> BackupError {
        match error {
            ControlError::NoMajority { .. }
            | ControlError::Undecided { .. }
            | ControlError::Unconfirmed { .. }
            | ControlError::Busy
            | ControlError::ImportOutdated
            | ControlError::Stopped => BackupError::Unavailable(error.to_string()),
            _ => BackupError::Refused(error.to_string()),
        }
    }
}

impl From<NameError> for BackupError {
    fn from(error: NameError) -> BackupError {
        BackupError::Refused(error.to_string())
    }
}
