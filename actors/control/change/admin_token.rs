use crate::command::{Command, ControlError};
use crate::entities::AdminTokenState;
use crate::limits::TOKEN_CREATORS_MAX;
use crate::merge::{Latest, Lifetime, Timestamp};
use crate::names::{AdminTokenId, FreeText};
use crate::state::ControlState;
use troupe_base::limits::{ADMIN_SCOPE_MAX, CONTROL_TEXT_BYTES_MAX};

pub(super) fn create(
    state: &ControlState,
    timestamp: Timestamp,
    id: AdminTokenId,
    secret_sha256: [u8; 32],
    name: FreeText,
    expires_ms: Option<u64>,
    scope: Vec<String>,
) -> Result<ControlState, ControlError> {
    if state.admin_tokens.contains_key(&id) {
        return Err(ControlError::AdminTokenIdTaken(id));
    }
    check_scope(&scope)?;

    let token = AdminTokenState {
        secret_sha256,
        created_ms: timestamp.time_ms,
        name: Latest::new(timestamp, name),
        expires_ms: Latest::new(timestamp, expires_ms),
        scope: Latest::new(timestamp, scope),
        creators: Vec::new(),
    };
    let mut delta = ControlState::default();
    delta.admin_tokens.insert(id, Lifetime::Live(token));
    Ok(delta)
}

pub(super) fn update(
    state: &ControlState,
    timestamp: Timestamp,
    id: AdminTokenId,
    name: Option<FreeText>,
    expires_ms: Option<Option<u64>>,
    scope: Option<Vec<String>>,
) -> Result<ControlState, ControlError> {
    let before = live(state, id)?;
    let mut after = before.clone();
    if let Some(name) = name {
        after.name.set(timestamp, name);
    }
    if let Some(expires_ms) = expires_ms {
        after.expires_ms.set(timestamp, expires_ms);
    }
    if let Some(scope) = scope {
        check_scope(&scope)?;
        after.scope.set(timestamp, scope);
    }

    let mut delta = ControlState::default();
    if after != *before {
        delta.admin_tokens.insert(id, Lifetime::Live(after));
    }
    Ok(delta)
}

pub(super) fn delete(
    state: &ControlState,
    id: AdminTokenId,
    with_descendants: bool,
) -> Result<ControlState, ControlError> {
    live(state, id)?;
    let mut delta = ControlState::default();
    delta.admin_tokens.insert(id, Lifetime::Deleted);
    if with_descendants {
        delta
            .admin_tokens
            .extend(descendants(state, id).map(|id| (id, Lifetime::Deleted)));
    }
    Ok(delta)
}

/// Records the calling token and its existing ancestors as the creators of each new admin token in
/// `delta`. Fails if there would be more than `TOKEN_CREATORS_MAX` creators.
pub(super) fn with_creator(
    state: &ControlState,
    caller_id: AdminTokenId,
    caller: &AdminTokenState,
    mut delta: ControlState,
) -> Result<ControlState, ControlError> {
    for (id, token) in &mut delta.admin_tokens {
        if let Lifetime::Live(token) = token
            && !state.admin_tokens.contains_key(id)
        {
            let earlier = caller
                .creators
                .iter()
                .copied()
                .filter(|id| live(state, *id).is_ok());
            token.creators = std::iter::once(caller_id).chain(earlier).collect();
            if token.creators.len() > TOKEN_CREATORS_MAX {
                return Err(ControlError::TooManyCreators);
            }
        }
    }
    Ok(delta)
}

/// Returns the admin token `id` if it exists, has not expired at `timestamp` and may call
/// `endpoint`. Fails with `ControlError::TokenRevoked` otherwise.
pub(super) fn authorise<'s>(
    state: &'s ControlState,
    timestamp: Timestamp,
    id: AdminTokenId,
    endpoint: &str,
) -> Result<&'s AdminTokenState, ControlError> {
    let token = live(state, id).map_err(|_| ControlError::TokenRevoked)?;
    let is_in_time = token
        .expires_ms
        .get()
        .is_none_or(|expires| timestamp.time_ms < expires);
    if is_in_time && allows(token, endpoint) {
        Ok(token)
    } else {
        Err(ControlError::TokenRevoked)
    }
}

/// Prevents privilege escalation. Fails if `command` creates, updates or deletes an admin token
/// that has a wider scope or a later expiration than `caller`, before or after the command.
pub(super) fn check_within(
    state: &ControlState,
    caller: &AdminTokenState,
    command: &Command,
) -> Result<(), ControlError> {
    let covers = |scope: &[String]| scope.iter().all(|name| allows(caller, name));
    let outlives = |end: Option<u64>| {
        caller
            .expires_ms
            .get()
            .is_none_or(|own| end.is_some_and(|end| end <= own))
    };
    let manages = |id| {
        live(state, id).map(|token| covers(token.scope.get()) && outlives(*token.expires_ms.get()))
    };

    let is_within = match command {
        Command::CreateAdminToken {
            scope, expires_ms, ..
        } => covers(scope) && outlives(*expires_ms),
        Command::UpdateAdminToken {
            id,
            scope,
            expires_ms,
            ..
        } => {
            manages(*id)? && scope.as_deref().is_none_or(covers) && expires_ms.is_none_or(outlives)
        }
        Command::DeleteAdminToken {
            id,
            with_descendants,
        } => {
            manages(*id)?
                && (!with_descendants || descendants(state, *id).all(|id| manages(id) == Ok(true)))
        }
        _ => true,
    };

    if is_within {
        Ok(())
    } else {
        Err(ControlError::StrongerToken)
    }
}

fn descendants(state: &ControlState, of: AdminTokenId) -> impl Iterator<Item = AdminTokenId> {
    state
        .admin_tokens
        .iter()
        .filter_map(move |(id, token)| token.live()?.creators.contains(&of).then_some(*id))
}

fn allows(token: &AdminTokenState, endpoint: &str) -> bool {
    token
        .scope
        .get()
        .iter()
        .any(|allowed| allowed == "*" || allowed == endpoint)
}

fn live(state: &ControlState, id: AdminTokenId) -> Result<&AdminTokenState, ControlError> {
    state
        .admin_tokens
        .get(&id)
        .and_then(Lifetime::live)
        .ok_or(ControlError::NoSuchAdminToken(id))
}

fn check_scope(scope: &[String]) -> Result<(), ControlError> {
    let is_name = |name: &String| (1..=CONTROL_TEXT_BYTES_MAX).contains(&name.len());
    let fits = (1..=ADMIN_SCOPE_MAX).contains(&scope.len()) && scope.iter().all(is_name);
    if fits {
        Ok(())
    } else {
        Err(ControlError::Scope)
    }
}
