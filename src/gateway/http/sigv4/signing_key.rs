//! Signing keys: one per access key, UTC day and region, cached by each thread.
//!
//! Deriving one costs four HMACs, more than the rest of a verification. A cached key is used only
//! with the secret it was derived from, so a key that was deleted and imported with another secret
//! never verifies with the old one.

use super::SIGNING_KEY_SLOTS;
use super::credentials::{ALGORITHM, AmzDate, SERVICE, TERMINATOR};
use super::encode::push_hex;
use super::error::SigV4Error;
use super::payload::{BodyHash, PayloadCheck, bytes_of};
use ring::{digest, hmac};
use std::cell::RefCell;
use subtle::ConstantTimeEq;

/// A keyed HMAC-SHA256 state, so that a signature needs no key schedule.
#[derive(Clone)]
pub(super) struct SigningKey(hmac::Key);

impl SigningKey {
    /// The key of AWS Signature Version 4: the secret, then day, region, service and terminator.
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

/// Separates this use of a secret from every other.
const SESSION_CONTEXT: &str = "troupe-delegation-v1\n";

/// The secret of the temporary credentials with this session token: 64 lower-case hex digits.
///
/// It is a MAC of the token under the parent key's secret, so a valid signature also proves the
/// token.
pub fn session_secret(parent_secret: &str, session_token: &str) -> String {
    let mut mac = hmac::Context::with_key(&keyed(parent_secret.as_bytes()));
    mac.update(SESSION_CONTEXT.as_bytes());
    mac.update(session_token.as_bytes());
    hex::encode(mac.sign())
}

fn keyed(key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key)
}

/// Secret, day, region and service: what a signing key is derived from.
#[derive(Clone, Copy)]
pub(super) struct Signer<'a> {
    pub(super) key_id: &'a str,
    pub(super) secret: &'a str,
    pub(super) day: [u8; 8],
    pub(super) region: &'a str,
    /// With a session token, `secret` is the parent's.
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
    /// Compares only the server's own data, so it need not run in constant time.
    fn holds(&self, signer: &Signer<'_>) -> bool {
        self.day == signer.day
            && *self.key_id == *signer.key_id
            && *self.region == *signer.region
            && *self.secret == *signer.secret
    }
}

fn cached(slots: &mut [Option<CacheSlot>], signer: &Signer<'_>) -> SigningKey {
    let slot = &mut slots[slot_index(signer)];
    match slot {
        Some(slot) if slot.holds(signer) => slot.key.clone(),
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

/// FNV-1a over the key id and the day.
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
    /// A direct-mapped cache: colliding keys evict each other. The slot index need not be secret,
    /// because only existing keys get here and an eviction costs one derivation.
    static CACHE: RefCell<Vec<Option<CacheSlot>>> = RefCell::new((0..SIGNING_KEY_SLOTS).map(|_| None).collect());
}

/// Returns the cached signing key, or derives it. Keys of sessions are never cached: a stranger can
/// invent any number of session tokens, and they would evict the parent's key.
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

/// A signature and everything it covers, except for the payload hash, which ends the canonical
/// request.
#[derive(Clone)]
pub(super) struct Proof<'a> {
    /// The hash state after the canonical request up to the payload hash.
    pub(super) canonical: digest::Context,
    pub(super) date: AmzDate,
    pub(super) region: &'a str,
    pub(super) key: SigningKey,
    pub(super) signature: [u8; 32],
}

impl Proof<'_> {
    /// Whether the signature is right for this payload hash. Compares in constant time; `buffer` is
    /// overwritten.
    pub(super) fn holds_for(&self, payload_hash: &[u8], buffer: &mut Vec<u8>) -> bool {
        let mut canonical = self.canonical.clone();
        canonical.update(payload_hash);
        write_string_to_sign(
            buffer,
            &self.date,
            self.region,
            SERVICE,
            &bytes_of(canonical.finish()),
        );
        // Compared as words, not bytes, because each element passes an optimisation barrier.
        let words =
            |bytes: [u8; 32]| [0, 1, 2, 3].map(|at| u64::from_ne_bytes(bytes.as_chunks().0[at]));
        bool::from(words(self.key.sign(buffer)).ct_eq(&words(self.signature)))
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

/// A request with a valid head and an existing key, whose signature covers a body that has not been
/// read. Sending one needs only a key id.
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

    /// The signer of the request, if this is the body that was signed.
    ///
    /// # Errors
    /// [`SigV4Error::AccessDenied`]: a wrong secret and another body cannot be told apart.
    pub fn prove(self, body: BodyHash) -> Result<Authenticated<K>, SigV4Error> {
        let mut payload_hash = Vec::with_capacity(64);
        let mut buffer = Vec::with_capacity(256);
        push_hex(&mut payload_hash, &body.0);
        let is_right = self.proof.holds_for(&payload_hash, &mut buffer);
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
