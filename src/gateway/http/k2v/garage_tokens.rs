//! Handles causality tokens and seen markers that Garage issued, which a client still sends if it
//! kept running during a migration from Garage.
//!
//! They describe the history of a different store, and anybody can forge them. Therefore only their
//! format is checked, and the client is treated as having seen nothing. Garage 2.2 sends these
//! formats:
//!
//! ```text
//! token     base64url of  check u64 ‖ (node u64 ‖ time u64)+      check is the XOR of the rest
//! marker    base64 of a zstd frame
//! ```
//!
//! A token of this cluster has a MAC in place of the checksum. Whether or not it is damaged, the
//! chance of mistaking it for a Garage token is 1 in 2^64.

use crate::http::error::ApiError;
use crate::http::json::BASE64;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use troupe_base::ids::{PartitionHash, SortKey};
use troupe_causality::{Context, SeenItem, SeenMarker, TokenError, TokenKey, Value};

/// The magic number of a zstd frame (RFC 8878, section 3.1.1), which identifies Garage's seen
/// markers. Its base64 encoding contains a `/`, which never occurs in a marker of this cluster.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Verifies and decodes a causality token into the item state that the client has seen. Returns
/// `None` if the token was issued by Garage.
pub(super) fn seen_item(
    tokens: &TokenKey,
    partition: PartitionHash,
    sort_key: &SortKey,
    token: &str,
) -> Result<Option<SeenItem>, ApiError> {
    unless_garages(tokens.open_seen(partition, sort_key.as_str(), token), token)
}

/// Decodes a causality token into the context of a write, which determines the values that the
/// write replaces. A token issued by Garage gives an empty context. A deletion with such a token
/// would delete nothing, so it is rejected.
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

/// Verifies and decodes a seen marker, which records what the client has seen of a range. Returns
/// `None` if the marker was issued by Garage.
pub(super) fn seen_range(
    tokens: &TokenKey,
    partition: PartitionHash,
    marker: &str,
) -> Result<Option<SeenMarker>, ApiError> {
    // Garage's markers have no size limit, so only the first bytes are decoded.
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

/// Returns whether `token` has the XOR checksum of a Garage causality token. A token of all zeros
/// is rejected: its checksum is valid, but it identifies no write.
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
