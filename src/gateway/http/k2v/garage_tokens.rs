//! Tokens and markers that Garage issued to a client that has kept running across a move.
//!
//! They describe another store's history, and anybody can make one. So only their form is checked,
//! and their holder counts as having seen nothing. The forms, as Garage 2.2 sends them:
//!
//! ```text
//! token     base64url of  check u64 ‖ (node u64 ‖ time u64)+      check is the XOR of the rest
//! marker    base64 of a zstd frame
//! ```
//!
//! A token of this cluster has a MAC in the place of the check. Damaged or not, it passes for
//! Garage's once in 2^64 times.

use crate::http::error::ApiError;
use crate::http::json::BASE64;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use troupe_base::ids::{PartitionHash, SortKey};
use troupe_causality::{Context, SeenItem, SeenMarker, TokenError, TokenKey, Value};

/// RFC 8878, section 3.1.1. Its base64 has a `/`, which no marker of this cluster has.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// What a client has seen of an item; `None` if the token is Garage's.
pub(super) fn seen_item(
    tokens: &TokenKey,
    partition: PartitionHash,
    sort_key: &SortKey,
    token: &str,
) -> Result<Option<SeenItem>, ApiError> {
    unless_garages(tokens.open_seen(partition, sort_key.as_str(), token), token)
}

/// What a write of `value` replaces. With Garage's token that is nothing, so a deletion is refused.
pub(super) fn write_context(
    tokens: &TokenKey,
    partition: PartitionHash,
    sort_key: &SortKey,
    token: &str,
    value: &Value<'_>,
) -> Result<Context, ApiError> {
    match unless_garages(
        tokens.open_token(partition, sort_key.as_str(), token),
        token,
    )? {
        Some(context) => Ok(context),
        None if value.bytes().is_some() => Ok(Context::empty()),
        None => Err(ApiError::DeletionWithGarageToken),
    }
}

/// What a client has seen of a range; `None` if the marker is Garage's.
pub(super) fn seen_range(
    tokens: &TokenKey,
    partition: PartitionHash,
    marker: &str,
) -> Result<Option<SeenMarker>, ApiError> {
    // Garage's markers have no bound, so only their beginning is decoded.
    let head = marker.get(..8).and_then(|head| BASE64.decode(head).ok());
    if head.is_some_and(|head| head.starts_with(&ZSTD_MAGIC)) {
        return Ok(None);
    }
    Ok(Some(tokens.open_marker(partition, marker)?))
}

fn unless_garages<T>(opened: Result<T, TokenError>, token: &str) -> Result<Option<T>, ApiError> {
    match opened {
        Err(TokenError::Forged) if has_xor_check(token) => Ok(None),
        opened => Ok(Some(opened?)),
    }
}

/// A run of zeros has a right check too, but names no write.
fn has_xor_check(token: &str) -> bool {
    let bytes = URL_SAFE_NO_PAD.decode(token).unwrap_or_default();
    let words = || {
        bytes
            .as_chunks::<8>()
            .0
            .iter()
            .map(|word| u64::from_be_bytes(*word))
    };
    words().any(|word| word != 0) && words().fold(0, |xor, word| xor ^ word) == 0
}
