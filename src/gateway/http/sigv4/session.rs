//! The session token of temporary credentials. Nothing here reads what the token says.

use super::error::SigV4Error;
use super::head::Headers;
use super::limits::SESSION_TOKEN_BYTES_MAX;
use super::query::{CanonicalQuery, parameter};

/// The unverified session token of a request, from its header or its query.
pub(super) fn session_token(
    headers: &Headers<'_>,
    query: &CanonicalQuery,
) -> Result<Option<String>, SigV4Error> {
    let token = match (headers.session_token, query.has(parameter::SESSION_TOKEN)) {
        (None, false) => return Ok(None),
        (Some(_), true) => return Err(SigV4Error::CredentialsTwice),
        (Some(header), false) => String::from_utf8(header.trim_ascii().to_vec()).ok(),
        (None, true) => query.one(parameter::SESSION_TOKEN)?,
    };
    let token = token
        .filter(|token| token.len() <= SESSION_TOKEN_BYTES_MAX)
        .ok_or(SigV4Error::InvalidSessionToken)?;
    // Some signers send an empty variable as an empty token. Such a request must be signed with the key's own secret.
    Ok(Some(token).filter(|token| !token.is_empty()))
}
