//! Verifies the head of a request.

use super::canonical::{CanonicalParts, check_all_signed};
use super::credentials::Claim;
use super::error::SigV4Error;
use super::head::{HeaderSource, Headers, RequestHead};
use super::payload::{PayloadCheck, UNSIGNED_PAYLOAD, hashing};
use super::query::{CanonicalQuery, parameter};
use super::signing_key::{Authenticated, Proof, Signer, Unproven, signing_key};
use super::{SCRATCH_BYTES_KEPT_MAX, SESSION_TOKEN_BYTES_MAX};
use std::cell::Cell;
use std::time::Duration;

/// The server settings that signature verification needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifierConfig {
    /// The region that requests must be signed for (`s3_region`).
    pub region: String,
    /// The maximum difference between a request's date and the server's clock, in either direction.
    /// Fractions of a second are ignored.
    pub clock_skew_max: Duration,
}

/// An access key that can provide its secret for signature verification.
pub trait SignerKey {
    /// Returns the secret key, in the same text form that the client uses for signing.
    fn secret(&self) -> &str;
}

impl<K: SignerKey + ?Sized> SignerKey for &K {
    fn secret(&self) -> &str {
        (**self).secret()
    }
}

/// The result of verifying the head of a request.
pub enum Authentication<'a, K> {
    /// The signature is valid.
    Proven(Authenticated<K>),
    /// The signature cannot be verified until the body has been read.
    Unproven(Unproven<'a, K>),
}

/// Verifies the signature of a request from its head, without reading the body.
///
/// `now_unix_s` is the server's clock in Unix seconds. `lookup` finds an access key by its id. It
/// is called at most once, after all cheaper checks have passed.
///
/// # Errors
/// Any variant of [`SigV4Error`] except `PayloadMismatch`. The request has had no effect.
pub fn authenticate<'a, H: HeaderSource + ?Sized, K: SignerKey>(
    head: &RequestHead<'_, H>,
    now_unix_s: i64,
    config: &'a VerifierConfig,
    lookup: impl FnOnce(&str) -> Option<K>,
) -> Result<Authentication<'a, K>, SigV4Error> {
    let mut scratch = SCRATCH.take();
    let result = verify(head, now_unix_s, config, lookup, &mut scratch);
    scratch.keep();
    result
}

fn verify<'a, H: HeaderSource + ?Sized, K: SignerKey>(
    head: &RequestHead<'_, H>,
    now_unix_s: i64,
    config: &'a VerifierConfig,
    lookup: impl FnOnce(&str) -> Option<K>,
    scratch: &mut Scratch,
) -> Result<Authentication<'a, K>, SigV4Error> {
    let mut headers = Headers::collect(head.headers)?;
    scratch.query.read(head.raw_query)?;
    let claim = Claim::read(&headers, &scratch.query)?;
    let key_id = claim.key_id_in_scope(&config.region)?;
    claim.check_clock(now_unix_s, config.clock_skew_max)?;
    let session_token = session_token(&headers, &scratch.query)?;
    let stated = headers.payload_hash.map(PayloadCheck::parse).transpose()?;

    let parts = CanonicalParts {
        method: head.method,
        raw_path: head.raw_path,
        query: &scratch.query,
        signed_headers: &claim.signed_headers,
    };
    parts.write(&mut headers, &mut scratch.canonical)?;
    check_all_signed(&headers, matches!(head.method, "PUT" | "DELETE"))?;

    let key = lookup(key_id);
    let proof = Proof {
        canonical: hashing(&scratch.canonical),
        date: claim.date,
        region: &config.region,
        key: signing_key(&signer(
            key.as_ref(),
            key_id,
            &claim,
            &config.region,
            session_token.as_deref(),
        )),
        signature: claim.signature,
    };

    // If no payload hash is stated, try an unsigned payload first, because that needs no body.
    let (payload, payload_hash) = stated.unwrap_or((PayloadCheck::Unsigned, UNSIGNED_PAYLOAD));
    let head_can_prove = stated.is_some() || claim.expires_s.is_some();
    // The canonical request is no longer needed, so its buffer is reused.
    let is_right = proof.is_valid_for(payload_hash, &mut scratch.canonical);

    let url_expires_s = claim.url_expires_s();
    match key {
        Some(key) if is_right && head_can_prove => Ok(Authentication::Proven(Authenticated {
            key,
            session_token,
            url_expires_s,
            payload,
        })),
        Some(key) if stated.is_none() => Ok(Authentication::Unproven(Unproven {
            key,
            session_token,
            url_expires_s,
            proof: Box::new(proof),
        })),
        Some(_) | None => Err(SigV4Error::AccessDenied),
    }
}

/// Collects the inputs for deriving the signing key. If the access key is unknown (`key` is
/// `None`), uses a dummy secret, so that verification does the same work as for an existing key.
pub(super) fn signer<'a, K: SignerKey>(
    key: Option<&'a K>,
    key_id: &'a str,
    claim: &Claim<'_>,
    region: &'a str,
    session_token: Option<&'a str>,
) -> Signer<'a> {
    let (key_id, secret) = match key {
        Some(key) => (key_id, key.secret()),
        None => ("", DUMMY_SECRET),
    };
    Signer {
        key_id,
        secret,
        day: claim.date.day(),
        region,
        session_token,
    }
}

/// The secret that is used in place of an unknown access key's secret. It has the length of a real
/// secret. Signing with it grants no access, because a request with an unknown key is always
/// rejected.
const DUMMY_SECRET: &str = "0000000000000000000000000000000000000000000000000000000000000000";

/// Buffers that one thread reuses between requests.
#[derive(Default)]
pub(super) struct Scratch {
    pub(super) query: CanonicalQuery,
    pub(super) canonical: Vec<u8>,
}

thread_local! {
    /// This thread's reusable buffers. They are moved out while in use, so a nested verification
    /// inside `lookup` gets empty buffers instead of panicking.
    pub(super) static SCRATCH: Cell<Scratch> = Cell::default();
}

impl Scratch {
    fn keep(self) {
        if self.canonical.capacity() + self.query.bytes_kept() <= SCRATCH_BYTES_KEPT_MAX {
            SCRATCH.set(self);
        }
    }
}

/// Returns the unverified session token from the request's header or query string, or `None` if it
/// is absent or empty. Fails if the token is in both places, is too long or is not UTF-8.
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
    // Some signers send an empty token if their environment variable is empty. Such a request must
    // be signed with the access key's own secret.
    Ok(Some(token).filter(|token| !token.is_empty()))
}
