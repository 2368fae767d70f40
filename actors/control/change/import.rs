//! Imports access keys and buckets that another server manages. An import marks each key and bucket
//! that it creates or adopts, and changes aliases, permissions and CORS rules only for marked
//! entities.

use super::{access_key, bucket};
use crate::command::{ControlError, ImportChange};
use crate::entities::Imported;
use crate::merge::{Latest, Merge, Timestamp};
use crate::state::ControlState;

pub(super) fn import(
    state: &ControlState,
    timestamp: Timestamp,
    revision: u64,
    changes: Vec<ImportChange>,
) -> Result<ControlState, ControlError> {
    if revision != state.import_revision {
        return Err(ControlError::ImportOutdated);
    }

    let mut delta = ControlState {
        import_revision: revision.saturating_add(1),
        ..ControlState::default()
    };
    // Each change builds on those before it.
    let mut state = state.clone();
    for change in changes {
        if !touched(&state, &change)
            .iter()
            .all(|entity| state.imported.contains(entity))
        {
            return Err(ControlError::ImportOutdated);
        }
        let step = delta_of(&state, timestamp, change)?;
        state.merge_with(&step);
        delta.merge_with(&step);
    }
    Ok(delta)
}

/// Returns the keys and buckets that must already be marked as imported for `change` to be allowed.
fn touched(state: &ControlState, change: &ImportChange) -> Vec<Imported> {
    match change {
        ImportChange::Key { .. } | ImportChange::Bucket(_) => Vec::new(),
        ImportChange::Expire(key, _) => vec![Imported::Key(*key)],
        ImportChange::Cors(id, _) => vec![Imported::Bucket(*id)],
        ImportChange::Allow(key, id, _) | ImportChange::Deny(key, id, _) => {
            vec![Imported::Key(*key), Imported::Bucket(*id)]
        }
        ImportChange::Alias(key, alias, target) => {
            let replica = key.map_or_else(
                || state.global_target(alias),
                |key| state.local_target(key, alias),
            );
            replica
                .into_iter()
                .chain(*target)
                .map(Imported::Bucket)
                .chain(key.map(Imported::Key))
                .collect()
        }
    }
}

fn delta_of(
    state: &ControlState,
    timestamp: Timestamp,
    change: ImportChange,
) -> Result<ControlState, ControlError> {
    match change {
        ImportChange::Key {
            id,
            secret,
            name,
            expires_ms,
            may_create_buckets: may,
        } => {
            let delta = match state.live_key(id) {
                Ok(key) if *key.secret.get() != secret => Err(ControlError::OtherSecret(id.into())),
                Ok(_) => access_key::update(
                    state,
                    timestamp,
                    id,
                    Some(name),
                    Some(expires_ms),
                    Some(may),
                ),
                Err(_) => access_key::create(state, timestamp, id, secret, name, expires_ms, may),
            };
            Ok(ControlState {
                imported: [Imported::Key(id)].into(),
                ..delta?
            })
        }
        ImportChange::Expire(id, ms) => {
            access_key::update(state, timestamp, id, None, Some(Some(ms)), None)
        }
        ImportChange::Bucket(id) => {
            let delta = match state.live_bucket(id) {
                Ok(_) => ControlState::default(),
                Err(_) => bucket::create(state, timestamp, id, None, None)?,
            };
            Ok(ControlState {
                imported: [Imported::Bucket(id)].into(),
                ..delta
            })
        }
        ImportChange::Cors(id, rules) => bucket::set_cors_rules(state, timestamp, id, rules),
        ImportChange::Alias(None, alias, target) => {
            let target = Latest::after(state.global_aliases.get(&alias), timestamp, target);
            Ok(ControlState {
                global_aliases: [(alias, target)].into(),
                ..ControlState::default()
            })
        }
        ImportChange::Alias(Some(key), alias, target) => {
            let name = (key, alias);
            let target = Latest::after(state.local_aliases.get(&name), timestamp, target);
            Ok(ControlState {
                local_aliases: [(name, target)].into(),
                ..ControlState::default()
            })
        }
        ImportChange::Allow(key, id, which) => {
            access_key::change_permissions(state, timestamp, (key, id), which, true)
        }
        ImportChange::Deny(key, id, which) => {
            access_key::change_permissions(state, timestamp, (key, id), which, false)
        }
    }
}
