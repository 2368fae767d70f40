//! Finds buckets, access keys and admin tokens by name or id prefix. A search with several matches
//! is rejected.

use super::error::AdminError;
use troupe_base::ids::NodeId;
use troupe_control::{AccessKey, AdminToken, Bucket, ControlSnapshot, KeyId};

/// Parses the id of an access key that is expected to exist. A malformed id is reported as "not
/// found".
pub(super) fn key_id(id: &str) -> Result<KeyId, AdminError> {
    id.parse()
        .map_err(|_| AdminError::NoKeyFound(id.to_owned()))
}

/// Finds a bucket by global alias or full id, or else by local alias or id prefix.
///
/// A local alias must not take precedence over an id, because the users of a Garage cluster that
/// Troupe follows can choose their own local aliases.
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

/// Finds an access key by full id, or else by name, or else by id prefix.
///
/// Prefixes match only randomly generated ids. Otherwise, deleting `app-key-1` a second time would
/// delete `app-key-10`.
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
    // The minimum length of an id prefix. Two hex digits would match one id in 256 by accident.
    const SEARCH_CHARS_MIN: usize = 4;
    search.len() >= SEARCH_CHARS_MIN && id.starts_with(search)
}
