//! The session token of temporary credentials, and the secret that belongs to it.
//!
//! The secret is a MAC of the token under the parent key's secret, so a valid signature also proves the token. Nothing
//! here reads what the token says.

use super::error::SigV4Error;
use super::head::Headers;
use super::limits::SESSION_TOKEN_BYTES_MAX;
use super::query::{CanonicalQuery, parameter};
use super::signing_key::keyed;
use hmac::Mac;

/// Separates this use of a secret from every other.
const CONTEXT: &str = "troupe-delegation-v1\n";

/// The secret of the temporary credentials with this session token: 64 lower-case hex digits.
pub fn session_secret(parent_secret: &str, session_token: &str) -> String {
    let mac = keyed(parent_secret.as_bytes()).chain_update(CONTEXT).chain_update(session_token);
    hex::encode(mac.finalize().into_bytes())
}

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

#[cfg(test)]
mod tests {
    use super::*;

    /// `printf 'troupe-delegation-v1\ne30' | openssl dgst -sha256 -hmac secret`
    #[test]
    fn the_secret_of_a_session_never_changes() {
        assert_eq!(
            session_secret("secret", "e30"),
            "0648fae6877448ef476554a4cdd75715af873ce267e90053dee3a1f08385c100"
        );
    }
}
