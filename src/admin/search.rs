//! Resolves search strings: full names first, then id prefixes. An ambiguous search is refused.

use super::error::AdminError;
use troupe_base::ids::NodeId;
use troupe_control::{AccessKey, AdminToken, Bucket, ControlSnapshot, KeyId};

/// The id of an access key that should exist. A malformed id names no key.
pub(super) fn key_id(id: &str) -> Result<KeyId, AdminError> {
    id.parse().map_err(|_| AdminError::NoKeyFound(id.to_owned()))
}

/// Finds a bucket by global alias, full id, local alias or id prefix. Tenants of a followed Garage choose local aliases, so one
/// must not outrank an id.
pub(super) fn bucket<'s>(snapshot: &'s ControlSnapshot, search: &str) -> Result<&'s Bucket, AdminError> {
    if let Some(bucket) = snapshot.resolve_global(search) {
        return Ok(bucket);
    }
    let mut found = snapshot.buckets();
    let is_called = |bucket: &Bucket| bucket.local_aliases.iter().any(|(_, alias)| alias.as_str() == search);
    found.retain(|bucket| is_called(bucket) || has_id_prefix(&bucket.id.to_string(), search));
    match found[..] {
        [] => Err(AdminError::NoBucketFound(search.to_owned())),
        [bucket] => Ok(bucket),
        _ => Err(AdminError::BucketAmbiguous { search: search.to_owned(), count: found.len() }),
    }
}

/// Finds an access key by id, name or id prefix. A chosen id must be whole: deleting `app-key-1` a second time must not
/// find `app-key-10`.
pub(super) fn key<'s>(snapshot: &'s ControlSnapshot, search: &str) -> Result<&'s AccessKey, AdminError> {
    if let Some(key) = snapshot.key(search) {
        return Ok(key);
    }
    let keys = snapshot.keys();
    let named: Vec<_> = keys.iter().copied().filter(|key| key.name.as_str() == search).collect();
    let found = match named.is_empty() {
        false => named,
        true => keys
            .into_iter()
            .filter(|key| key.id.looks_random() && has_id_prefix(key.id.as_str(), search))
            .collect(),
    };
    match found[..] {
        [] => Err(AdminError::NoKeyFound(search.to_owned())),
        [key] => Ok(key),
        _ => Err(AdminError::KeyAmbiguous { search: search.to_owned(), count: found.len() }),
    }
}

/// Finds an admin token by id, name or id prefix.
pub(super) fn admin_token<'s>(
    snapshot: &'s ControlSnapshot,
    search: &str,
) -> Result<&'s AdminToken, AdminError> {
    let tokens = || snapshot.admin_tokens();
    let named: Vec<_> = tokens().filter(|token| token.name.as_str() == search).collect();
    let found = match named.is_empty() {
        false => named,
        true => tokens().filter(|token| has_id_prefix(&token.id.to_string(), search)).collect(),
    };
    match found[..] {
        [] => Err(AdminError::NoTokenFound(search.to_owned())),
        [token] => Ok(token),
        _ => Err(AdminError::TokenAmbiguous { search: search.to_owned(), count: found.len() }),
    }
}

/// Parses a full node id.
pub(super) fn node(text: &str) -> Result<NodeId, AdminError> {
    text.parse().map_err(|_| AdminError::Field { field: "id", expected: "the 64 hex digits of a node id" })
}

fn has_id_prefix(id: &str, search: &str) -> bool {
    // The shortest id prefix. Two hex digits would match one id in 256 by accident.
    const SEARCH_CHARS_MIN: usize = 4;
    search.len() >= SEARCH_CHARS_MIN && id.starts_with(search)
}
