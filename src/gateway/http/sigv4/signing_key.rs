//! Derives and caches signing keys. There is one signing key per access key, UTC day and region,
//! and each thread has its own cache.
//!
//! Deriving a key costs four HMACs, which is more than the rest of a verification. A cached key is
//! used only with the secret that it was derived from. If an access key is deleted and imported
//! again with a different secret, the old secret is therefore never accepted.

use super::SIGNING_KEY_SLOTS;
use super::credentials::{ALGORITHM, AmzDate, SERVICE, TERMINATOR};
use super::encode::push_hex;
use super::error::SigV4Error;
use super::payload::{BodyHash, PayloadCheck, bytes_of};
use ring::{digest, hmac};
use std::cell::RefCell;
use subtle::ConstantTimeEq;

/// A derived signing key, stored as an initialised HMAC-SHA256 state so that each signature skips
/// the key setup.
#[derive(Clone)]
pub(super) struct SigningKey(hmac::Key);

impl SigningKey {
    /// Derives an AWS Signature Version 4 signing key from `secret`, by chaining HMACs over the
    /// day, the region, the service and `aws4_request`.
    pub(super) fn derive(secret: &str, day: [u8; 8], region: &str, service: &str) -> Self {
        let mut key = keyed(&[b"AWS4", secret.as_bytes()].concat());
        for part in [
            &day[..],
            region.as_bytes(),
            service.as_bytes(),
            TERMINATOR.as_bytes(),
        ] {
            key = keyed(hmac::sign(&key, part).as_ref());
        }
        Self(key)
    }

    pub(super) fn sign(&self, string_to_sign: &[u8]) -> [u8; 32] {
        bytes_of(hmac::sign(&self.0, string_to_sign))
    }
}

/// The domain separation prefix for deriving session secrets. It keeps this use of an access key's
/// secret distinct from all other uses.
const SESSION_CONTEXT: &str = "troupe-delegation-v1\n";

/// Derives the secret key of the temporary credentials that have `session_token`, as 64 lower-case
/// hex digits.
///
/// The secret is a MAC of the token under the parent access key's secret, so a valid request
/// signature also proves that the token is authentic.
pub fn session_secret(parent_secret: &str, session_token: &str) -> String {
    let mut mac = hmac::Context::with_key(&keyed(parent_secret.as_bytes()));
    mac.update(SESSION_CONTEXT.as_bytes());
    mac.update(session_token.as_bytes());
    hex::encode(mac.sign())
}

fn keyed(key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key)
}

/// The inputs for deriving a signing key, or for finding it in the cache.
#[derive(Clone, Copy)]
pub(super) struct Signer<'a> {
    pub(super) key_id: &'a str,
    pub(super) secret: &'a str,
    pub(super) day: [u8; 8],
    pub(super) region: &'a str,
    /// The request's session token, if any. If set, `secret` is the secret of the parent access
    /// key, from which the session's secret is derived.
    pub(super) session_token: Option<&'a str>,
}

struct CacheSlot {
    key_id: Box<str>,
    secret: Box<str>,
    day: [u8; 8],
    region: Box<str>,
    key: SigningKey,
}

impl CacheSlot {
    /// Returns whether this slot caches the signing key for `signer`. The comparison need not take
    /// constant time, because both secrets come from the server's own data.
    fn is_for(&self, signer: &Signer<'_>) -> bool {
        self.day == signer.day
            && *self.key_id == *signer.key_id
            && *self.region == *signer.region
            && *self.secret == *signer.secret
    }
}

fn cached(slots: &mut [Option<CacheSlot>], signer: &Signer<'_>) -> SigningKey {
    let slot = &mut slots[slot_index(signer)];
    match slot {
        Some(slot) if slot.is_for(signer) => slot.key.clone(),
        Some(_) | None => {
            let key = SigningKey::derive(signer.secret, signer.day, signer.region, SERVICE);
            *slot = Some(CacheSlot {
                key_id: signer.key_id.into(),
                secret: signer.secret.into(),
                day: signer.day,
                region: signer.region.into(),
                key: key.clone(),
            });
            key
        }
    }
}

/// Returns the cache slot for a signer, from an FNV-1a hash of the key id and the day.
fn slot_index(signer: &Signer<'_>) -> usize {
    let hash = signer
        .key_id
        .bytes()
        .chain(signer.day)
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
    (hash >> 32) as usize % SIGNING_KEY_SLOTS
}

thread_local! {
    /// This thread's direct-mapped cache of signing keys, in which colliding keys evict each other.
    /// The slot index need not be secret, because only existing access keys and one dummy key are
    /// cached, and an eviction costs just one derivation.
    static CACHE: RefCell<Vec<Option<CacheSlot>>> = RefCell::new((0..SIGNING_KEY_SLOTS).map(|_| None).collect());
}

/// Returns the signing key from the cache, or derives it. Keys for session tokens are never cached,
/// because an unauthenticated client can invent any number of tokens, which would evict the parent
/// access key's entry.
pub(super) fn signing_key(signer: &Signer<'_>) -> SigningKey {
    match signer.session_token {
        None => CACHE.with_borrow_mut(|slots| cached(slots, signer)),
        Some(token) => SigningKey::derive(
            &session_secret(signer.secret, token),
            signer.day,
            signer.region,
            SERVICE,
        ),
    }
}

/// A request's signature and all inputs needed to verify it, except for the payload hash, which
/// comes last in the canonical request.
#[derive(Clone)]
pub(super) struct Proof<'a> {
    /// The SHA-256 state after hashing the canonical request up to, but not including, the payload
    /// hash.
    pub(super) canonical: digest::Context,
    pub(super) date: AmzDate,
    pub(super) region: &'a str,
    pub(super) key: SigningKey,
    pub(super) signature: [u8; 32],
}

impl Proof<'_> {
    /// Returns whether the signature is valid for `payload_hash`, using a constant-time comparison.
    /// `buffer` is scratch space and is overwritten.
    pub(super) fn is_valid_for(&self, payload_hash: &[u8], buffer: &mut Vec<u8>) -> bool {
        let mut canonical = self.canonical.clone();
        canonical.update(payload_hash);
        write_string_to_sign(
            buffer,
            &self.date,
            self.region,
            SERVICE,
            &bytes_of(canonical.finish()),
        );
        // Compare four words instead of 32 bytes, which is faster because each element passes
        // through an optimisation barrier.
        let words =
            |bytes: [u8; 32]| [0, 1, 2, 3].map(|at| u64::from_ne_bytes(bytes.as_chunks().0[at]));
        bool::from(words(self.key.sign(buffer)).ct_eq(&words(self.signature)))
    }
}

/// The result of authenticating a request whose signature is valid for an existing access key.
#[derive(Debug)]
pub struct Authenticated<K> {
    /// The access key that signed the request, as returned by the `lookup` function.
    pub key: K,
    /// The session token, if the request was signed with temporary credentials. The token restricts
    /// the permissions of `key`.
    pub session_token: Option<String>,
    /// The first Unix second in which the presigned URL is rejected as expired. `None` if the
    /// request is not presigned.
    pub url_expires_s: Option<u64>,
    /// The check that the body must pass.
    pub payload: PayloadCheck,
}

/// A request whose signature cannot be verified until its body has been read, because no header
/// states the payload hash. The head is well-formed and the access key exists, but the request is
/// not authenticated: anybody who knows a key id can send one.
#[must_use = "nothing is proven before the body is there"]
pub struct Unproven<'a, K> {
    pub(super) key: K,
    pub(super) session_token: Option<String>,
    pub(super) url_expires_s: Option<u64>,
    pub(super) proof: Box<Proof<'a>>,
}

impl<'a, K> Unproven<'a, K> {
    /// Converts the access key with `map`, for example to an owned value, so that the key need not
    /// stay borrowed while the body is received.
    pub fn map<L>(self, map: impl FnOnce(K) -> L) -> Unproven<'a, L> {
        let Unproven {
            key,
            session_token,
            url_expires_s,
            proof,
        } = self;
        Unproven {
            key: map(key),
            session_token,
            url_expires_s,
            proof,
        }
    }

    /// Verifies the signature with the hash of the received body, and returns the authenticated
    /// signer.
    ///
    /// # Errors
    /// [`SigV4Error::AccessDenied`] if the signature does not match. A wrong secret cannot be
    /// distinguished from a modified body.
    pub fn prove(self, body: BodyHash) -> Result<Authenticated<K>, SigV4Error> {
        let mut payload_hash = Vec::with_capacity(64);
        let mut buffer = Vec::with_capacity(256);
        push_hex(&mut payload_hash, &body.0);
        let is_right = self.proof.is_valid_for(&payload_hash, &mut buffer);
        let Unproven {
            key,
            session_token,
            url_expires_s,
            ..
        } = self;
        if is_right {
            Ok(Authenticated {
                key,
                session_token,
                url_expires_s,
                payload: PayloadCheck::Unsigned,
            })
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

#[cfg(test)]
mod tests {
    use super::*;

    const SIGNER: Signer<'static> = Signer {
        key_id: "GKaa",
        secret: "first",
        day: *b"20260101",
        region: "garage",
        session_token: None,
    };

    #[track_caller]
    fn check_is_what_a_derivation_gives(signer: Signer<'_>) {
        let derived = SigningKey::derive(signer.secret, signer.day, signer.region, SERVICE);
        assert_eq!(signing_key(&signer).sign(b"text"), derived.sign(b"text"));
    }

    #[test]
    fn a_cached_key_is_never_used_for_another_secret_day_region_or_key() {
        for _ in 0..2 {
            check_is_what_a_derivation_gives(SIGNER);
            check_is_what_a_derivation_gives(Signer {
                secret: "second",
                ..SIGNER
            });
            check_is_what_a_derivation_gives(Signer {
                day: *b"20260102",
                ..SIGNER
            });
            check_is_what_a_derivation_gives(Signer {
                region: "elsewhere",
                ..SIGNER
            });
            check_is_what_a_derivation_gives(Signer {
                key_id: "GKbb",
                ..SIGNER
            });
        }
    }

    #[test]
    fn a_session_neither_uses_nor_replaces_the_cached_key_of_its_parent() {
        let parent = signing_key(&SIGNER).sign(b"text");
        assert_ne!(
            signing_key(&Signer {
                session_token: Some("e30"),
                ..SIGNER
            })
            .sign(b"text"),
            parent
        );
        CACHE.with_borrow(|cache| {
            let cached: Vec<_> = cache
                .iter()
                .flatten()
                .map(|slot| slot.key.clone().sign(b"text"))
                .collect();
            assert_eq!(cached, [parent]);
        });
    }

    #[test]
    fn more_keys_than_slots_still_all_sign_right() {
        for round in 0..2 {
            for n in 0..3 * SIGNING_KEY_SLOTS {
                let key_id = format!("GK{n}");
                let secret = format!("secret {n} {round}");
                check_is_what_a_derivation_gives(Signer {
                    key_id: &key_id,
                    secret: &secret,
                    ..SIGNER
                });
            }
        }
        CACHE.with_borrow(|cache| assert_eq!(cache.len(), SIGNING_KEY_SLOTS));
    }

    /// `printf 'troupe-delegation-v1\ne30' | openssl dgst -sha256 -hmac secret`
    #[test]
    fn the_secret_of_a_session_never_changes() {
        assert_eq!(
            session_secret("secret", "e30"),
            "0648fae6877448ef476554a4cdd75715af873ce267e90053dee3a1f08385c100"
        );
    }
}
