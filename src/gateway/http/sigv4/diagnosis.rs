//! Explains a signature mismatch by verifying the signature again under the assumption of each
//! common client mistake. This never admits a request.
//!
//! A mistake is reported only if the signature is valid under that assumption, so only a client
//! that knows the secret learns anything.

use super::canonical::CanonicalParts;
use super::credentials::Claim;
use super::error::SigV4Error;
use super::head::{HeaderSource, Headers, RequestHead};
use super::payload::{BodyHash, UNSIGNED_PAYLOAD, hashing};
use super::query::CanonicalQuery;
use super::signing_key::{Proof, SigningKey, signing_key};
use super::verifier::{SignerKey, VerifierConfig, session_token, signer};

/// Headers that may contain the original host that the client signed. Most proxies add
/// `x-forwarded-host`, and `k2v-client` sends `x-signed-host`.
const ORIGINAL_HOST_HEADERS: [&str; 2] = ["x-forwarded-host", "x-signed-host"];

/// The cause of a signature that does not match.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// A proxy replaced the `Host` header.
    #[error(
        "the request was signed for the host '{signed}' but arrived with the Host header '{arrived}': configure the \
         proxy to pass that header on unchanged"
    )]
    Host { signed: String, arrived: String },
    /// The client percent-encoded the path only once when signing, as S3 requires. K2V requires
    /// encoding it twice.
    #[error(
        "the signature covers the path encoded once, as for S3: for the service 'k2v', percent-encode the path a second \
         time when signing ('%20' is signed as '%2520')"
    )]
    PathEncodedOnce,
    /// The client signed an empty body although the request has a body. This is a common mistake
    /// with presigned URLs.
    #[error(
        "the signature covers an empty body, but the request has one: sign the SHA-256 of the body, or UNSIGNED-PAYLOAD \
         for a URL that takes any body"
    )]
    EmptyBody,
    /// The request has a session token but was signed with the access key's own secret. The client
    /// probably picked up a token that belongs to other credentials.
    #[error(
        "the request has a session token, but was signed with the access key's own secret: unset AWS_SESSION_TOKEN, or \
         sign with the secret that came with the token"
    )]
    StraySessionToken,
    /// No known mistake explains the mismatch. The key may be unknown, the secret may be wrong, or
    /// the request may have been changed after signing.
    #[error(
        "the access key is unknown or the signature does not match: check the key id, the secret key, and that no proxy \
         changes the request, which arrived for the host '{arrived}'"
    )]
    Unexplained { arrived: String },
}

/// Returns the access key id that a request claims, without verifying it. Returns `None` if the
/// credentials cannot be parsed.
pub fn claimed_key_id<H: HeaderSource + ?Sized>(head: &RequestHead<'_, H>) -> Option<String> {
    let mut query = CanonicalQuery::default();
    query.read(head.raw_query).ok()?;
    let claim = Claim::read(&Headers::collect(head.headers).ok()?, &query).ok()?;
    claim.credential.split('/').next().map(str::to_owned)
}

/// Returns the signing time that a request claims, in Unix seconds, without verifying it. Returns
/// `None` if the credentials cannot be parsed.
pub fn claimed_date_s<H: HeaderSource + ?Sized>(head: &RequestHead<'_, H>) -> Option<i64> {
    let mut query = CanonicalQuery::default();
    query.read(head.raw_query).ok()?;
    Some(
        Claim::read(&Headers::collect(head.headers).ok()?, &query)
            .ok()?
            .date
            .unix_s(),
    )
}

/// Determines why a request was rejected with [`SigV4Error::AccessDenied`]. `body` is the hash of
/// the received body, and is used as the payload hash only if the headers state none. An unknown
/// key takes the same amount of work as a wrong secret.
pub fn diagnose<H: HeaderSource + ?Sized, K: SignerKey>(
    head: &RequestHead<'_, H>,
    body: BodyHash,
    config: &VerifierConfig,
    lookup: impl FnOnce(&str) -> Option<K>,
) -> Result<Mismatch, SigV4Error> {
    let mut headers = Headers::collect(head.headers)?;
    let mut query = CanonicalQuery::default();
    query.read(head.raw_query)?;
    let claim = Claim::read(&headers, &query)?;
    let region = &config.region;
    let key_id = claim.key_id_in_scope(region)?;
    let key = lookup(key_id);
    let session_token = session_token(&headers, &query)?;

    let key_for =
        |session_token| signing_key(&signer(key.as_ref(), key_id, &claim, region, session_token));
    let holds_with = |signing_key: &SigningKey, canonical: &[u8], payload_hashes: &[&[u8]]| {
        let canonical = hashing(canonical);
        let Claim {
            date, signature, ..
        } = &claim;
        let proof = Proof {
            canonical,
            date: *date,
            region,
            key: signing_key.clone(),
            signature: *signature,
        };
        // Computed for an unknown key too, so that the time does not reveal which keys exist.
        let is_right = payload_hashes
            .iter()
            .any(|hash| proof.is_valid_for(hash, &mut Vec::new()));
        is_right && key.is_some()
    };
    let signing_key = key_for(session_token.as_deref());
    let holds = |canonical: &[u8], payload_hashes: &[&[u8]]| {
        holds_with(&signing_key, canonical, payload_hashes)
    };

    let signed_headers = &claim.signed_headers;
    let mut canonical = Vec::new();
    let parts = CanonicalParts {
        method: head.method,
        raw_path: head.raw_path,
        query: &query,
        signed_headers,
    };
    parts.write(&mut headers, &mut canonical)?;

    let [body_hash, empty_hash] = [body, BodyHash::of(b"")].map(|hash| hex::encode(hash.0));
    let payload_hashes = match headers.payload_hash {
        Some(stated) => vec![stated.trim_ascii()],
        None if claim.expires_s.is_some() => vec![body_hash.as_bytes(), UNSIGNED_PAYLOAD],
        None => vec![body_hash.as_bytes()],
    };

    if session_token.is_some() && holds_with(&key_for(None), &canonical, &payload_hashes) {
        return Ok(Mismatch::StraySessionToken);
    }
    if body_hash != empty_hash && holds(&canonical, &[empty_hash.as_bytes()]) {
        return Ok(Mismatch::EmptyBody);
    }
    if holds(&with_line(&canonical, "/", head.raw_path), &payload_hashes) {
        return Ok(Mismatch::PathEncodedOnce);
    }

    let arrived = first_value(&headers, "host").unwrap_or_default().to_owned();
    let mut candidates = ORIGINAL_HOST_HEADERS
        .iter()
        .filter_map(|name| first_value(&headers, name));
    let is_signed = |host: &&str| {
        holds(
            &with_line(&canonical, "host:", &format!("host:{host}")),
            &payload_hashes,
        )
    };
    Ok(match candidates.find(is_signed) {
        Some(signed) => Mismatch::Host {
            signed: signed.to_owned(),
            arrived,
        },
        None => Mismatch::Unexplained { arrived },
    })
}

/// Returns a copy of the canonical request in which each line that begins with `start` is replaced
/// by `line`.
fn with_line(canonical: &[u8], start: &str, line: &str) -> Vec<u8> {
    let lines = canonical.split(|byte| *byte == b'\n');
    let lines = lines.map(|old| {
        if old.starts_with(start.as_bytes()) {
            line.as_bytes()
        } else {
            old
        }
    });
    lines.collect::<Vec<_>>().join(&b'\n')
}

/// Returns the first comma-separated value of the header `name`. Each proxy in a chain appends a
/// value, so the first value is the client's.
fn first_value<'h>(headers: &Headers<'h>, name: &str) -> Option<&'h str> {
    let field = headers.fields.iter().find(|field| field.name == name)?;
    std::str::from_utf8(field.value)
        .ok()?
        .split(',')
        .next()
        .map(str::trim)
}
