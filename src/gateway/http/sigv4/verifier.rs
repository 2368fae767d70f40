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

/// What the verification needs to know about this server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifierConfig {
    /// The region that requests must be signed for (`s3_region`).
    pub region: String,
    /// How far a request's date may be from the server's clock, either way; whole seconds count.
    pub clock_skew_max: Duration,
}

/// An access key, as far as verification needs it.
pub trait SignerKey {
    /// The secret, as the client holds it.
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
    /// The signature can be verified only with the body.
    Unproven(Unproven<'a, K>),
}

/// Verifies the head of a request. `now_unix_s` is the server's clock in seconds since 1970, UTC;
/// `lookup` finds an access key by its id and is called at most once, after everything cheaper has
/// been checked.
///
/// # Errors
/// Any variant of [`SigV4Error`] but `PayloadMismatch`. Nothing was applied.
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
    let is_right = proof.holds_for(payload_hash, &mut scratch.canonical);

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

/// An unknown key costs the same HMACs, under a secret that no client has.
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

/// As long as a real secret. Signing with it grants nothing: without a key there is no identity to
/// authenticate as.
const DUMMY_SECRET: &str = "0000000000000000000000000000000000000000000000000000000000000000";

/// Buffers that one thread reuses between requests.
#[derive(Default)]
pub(super) struct Scratch {
    pub(super) query: CanonicalQuery,
    pub(super) canonical: Vec<u8>,
}

thread_local! {
    /// Taken out while in use, so a lookup that verifies another request finds an empty one instead
    /// of a panic.
    pub(super) static SCRATCH: Cell<Scratch> = Cell::default();
}

impl Scratch {
    fn keep(self) {
        if self.canonical.capacity() + self.query.bytes_kept() <= SCRATCH_BYTES_KEPT_MAX {
            SCRATCH.set(self);
        }
    }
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
    // Some signers send an empty variable as an empty token. Such a request must be signed with the
    // key's own secret.
    Ok(Some(token).filter(|token| !token.is_empty()))
}
