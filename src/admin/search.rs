//! Resolves search strings: full names first, then id prefixes. An ambiguous search is refused.

use super::error::AdminError;
use troupe_base::ids::NodeId;
use troupe_control::{AccessKey, AdminToken, Bucket, ControlSnapshot, KeyId};

/// The id of an access key that should exist. A malformed id names no key.
pub(super) fn key_id(id: &str) -> Result<KeyId, AdminError> {
    id.parse()
        .map_err(|_| AdminError::NoKeyFound(id.to_owned()))
}

/// Finds a bucket by global alias, full id, local alias or id prefix. Tenants of a followed Garage
/// choose local aliases, so one must not outrank an id.
pub(super) fn bucket<'s>(
    snapshot: &'s ControlSnapshot,
    search: &str,
) -> Result<&'s Bucket, AdminError> {
    if let Some(bucket) = snapshot.resolve_global(search) {
        return Ok(bucket);
    }
    let mut found = snapshot.buckets();
    let is_called = |bucket: &Bucket| {
        bucket
            .local_aliases
            .iter()
            .any(|(_, alias)| alias.as_str() == search)
    };
    found.retain(|bucket| is_called(bucket) || has_id_prefix(&bucket.id.to_string(), search));
    only(&found, "buckets", search, AdminError::NoBucketFound)
}

/// Finds an access key by id, name or id prefix. A chosen id must be whole: deleting `app-key-1` a
/// second time must not find `app-key-10`.
pub(super) fn key<'s>(
    snapshot: &'s ControlSnapshot,
    search: &str,
) -> Result<&'s AccessKey, AdminError> {
    if let Some(key) = snapshot.key(search) {
        return Ok(key);
    }
    let mut found = snapshot.keys();
    let is_name = found.iter().any(|key| key.name.as_str() == search);
    found.retain(|key| match is_name {
        true => key.name.as_str() == search,
        false => key.id.looks_random() && has_id_prefix(key.id.as_str(), search),
    });
    only(&found, "access keys", search, AdminError::NoKeyFound)
}

/// Finds an admin token by id, name or id prefix.
pub(super) fn admin_token<'s>(
    snapshot: &'s ControlSnapshot,
    search: &str,
) -> Result<&'s AdminToken, AdminError> {
    let mut found: Vec<_> = snapshot
        .admin_tokens()
        .filter(|token| token.name.as_str() == search)
        .collect();
    if found.is_empty() {
        found.extend(
            snapshot
                .admin_tokens()
                .filter(|token| has_id_prefix(&token.id.to_string(), search)),
        );
    }
    only(&found, "admin tokens", search, AdminError::NoTokenFound)
}

/// Parses a full node id.
pub(super) fn node(text: &str) -> Result<NodeId, AdminError> {
    text.parse().map_err(|_| AdminError::Field {
        field: "id",
        expected: "the 64 hex digits of a node id",
    })
}

fn only<T: Copy>(
    found: &[T],
    things: &'static str,
    search: &str,
    none: fn(String) -> AdminError,
) -> Result<T, AdminError> {
    match found {
        [] => Err(none(search.to_owned())),
        [one] => Ok(*one),
        _ => Err(AdminError::Ambiguous {
            things,
            search: search.to_owned(),
            count: found.len(),
        }),
    }
}

fn has_id_prefix(id: &str, search: &str) -> bool {
    // The shortest id prefix. Two hex digits would match one id in 256 by accident.
    const SEARCH_CHARS_MIN: usize = 4;
    search.len() >= SEARCH_CHARS_MIN && id.starts_with(search)
}
