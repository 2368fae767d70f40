//! Verifies a signature once the payload hash is known.

use super::credentials::{ALGORITHM, SERVICE, TERMINATOR};
use super::date::AmzDate;
use super::encode::push_hex;
use super::error::SigV4Error;
use super::payload::{BodyHash, PayloadCheck};
use super::signing_key::SigningKey;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// A signature and everything it covers, except for the payload hash, which ends the canonical request.
#[derive(Clone)]
pub(super) struct Proof<'a> {
    /// The hash state after the canonical request up to the payload hash.
    pub(super) canonical: Sha256,
    pub(super) date: AmzDate,
    pub(super) region: &'a str,
    pub(super) key: SigningKey,
    pub(super) signature: [u8; 32],
}

impl Proof<'_> {
    /// Whether the signature is right for this payload hash. Compares in constant time; `buffer` is overwritten.
    pub(super) fn holds_for(&self, payload_hash: &[u8], buffer: &mut Vec<u8>) -> bool {
        let canonical = self.canonical.clone().chain_update(payload_hash).finalize().into();
        write_string_to_sign(buffer, &self.date, self.region, SERVICE, &canonical);
        // Words, because the comparison of each element passes an optimisation barrier.
        let words = |bytes: [u8; 32]| [0, 1, 2, 3].map(|at| u64::from_ne_bytes(bytes.as_chunks().0[at]));
        bool::from(words(self.key.clone().sign(buffer)).ct_eq(&words(self.signature)))
    }
}

/// A request that was signed with a key that exists.
#[derive(Debug)]
pub struct Authenticated<K> {
    /// The key that signed, as the lookup gave it.
    pub key: K,
    /// The session token whose secret signed. It restricts what `key` may do.
    pub session_token: Option<String>,
    /// For a presigned URL: the first second in which it is refused, since 1970.
    pub url_expires_s: Option<u64>,
    /// The check that the body must pass.
    pub payload: PayloadCheck,
}

/// A request with a valid head and an existing key, whose signature covers a body that has not been read. Sending one
/// needs only a key id.
#[must_use = "nothing is proven before the body is there"]
pub struct Unproven<'a, K> {
    pub(super) key: K,
    pub(super) session_token: Option<String>,
    pub(super) url_expires_s: Option<u64>,
    pub(super) proof: Box<Proof<'a>>,
}

impl<'a, K> Unproven<'a, K> {
    /// Replaces the key, so that it need not stay borrowed while the body arrives.
    pub fn map<L>(self, map: impl FnOnce(K) -> L) -> Unproven<'a, L> {
        let Unproven { key, session_token, url_expires_s, proof } = self;
        Unproven { key: map(key), session_token, url_expires_s, proof }
    }

    /// The signer of the request, if this is the body that was signed.
    ///
    /// # Errors
    /// [`SigV4Error::AccessDenied`]: a wrong secret and another body cannot be told apart.
    pub fn prove(self, body: BodyHash) -> Result<Authenticated<K>, SigV4Error> {
        let (mut payload_hash, mut buffer) = (Vec::with_capacity(64), Vec::with_capacity(256));
        push_hex(&mut payload_hash, &body.0);
        let is_right = self.proof.holds_for(&payload_hash, &mut buffer);
        let Unproven { key, session_token, url_expires_s, .. } = self;
        if is_right {
            Ok(Authenticated { key, session_token, url_expires_s, payload: PayloadCheck::Unsigned })
        } else {
            Err(SigV4Error::AccessDenied)
        }
    }
}

pub(super) fn write_string_to_sign(
    out: &mut Vec<u8>,
    date: &AmzDate,
    region: &str,
    service: &str,
    request_hash: &[u8; 32],
) {
    out.clear();
    for part in [ALGORITHM.as_bytes(), b"\n", date.text(), b"\n", &date.day()] {
        out.extend_from_slice(part);
    }
    for part in ["/", region, "/", service, "/", TERMINATOR, "\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    push_hex(out, request_hash);
}
