//! Idempotency keys, which give all attempts of a request the same result.
//!
//! ```text
//! id  =  Unix milliseconds in decimal ‖ "-" ‖ random hex digits
//! ```
//!
//! Replicas store a hash of the key and a fingerprint of the request, so every node must compute
//! both in the same way.

use crate::http::error::ApiError;
use crate::http::limits::{IDEMPOTENCY_KEY_DIGITS, IDEMPOTENCY_KEY_MARGIN_MS};
use sha2::{Digest, Sha256};
use troupe_base::ids::PartitionHash;
use troupe_base::limits::{IDEMPOTENCY_KEPT_MS, IDEMPOTENCY_KEY_AHEAD_MS_MAX};
use troupe_base::process::cluster_now;
use troupe_control::KeyId;
use troupe_quorum::message::transaction::Idempotency;
use troupe_store::idempotency::TransactionId;

/// Validates a request's idempotency key (`id`), and computes its hash and the request's
/// fingerprint. Returns `None` if the request has no idempotency key.
///
/// The hash includes the access key and the partition, so another access key can neither use up the
/// idempotency key nor read the stored result. `content` must contain everything that determines
/// the request's effect. It excludes the signature, because each retry is signed again.
pub(super) fn idempotency(
    id: Option<&str>,
    key: KeyId,
    partition: PartitionHash,
    content: &[&[u8]],
) -> Result<Option<Idempotency>, ApiError> {
    let Some(id) = id else { return Ok(None) };
    let (time_ms, random) = split(id).ok_or(ApiError::IdempotencyKey)?;
    if time_ms > cluster_now().0.saturating_add(IDEMPOTENCY_KEY_AHEAD_MS_MAX) {
        return Err(ApiError::IdempotencyKeyTooNew);
    }

    let key = key.to_string();
    let hash = hash_of(&[key.as_bytes(), &partition.0, random.as_bytes()]);
    Ok(Some(Idempotency {
        id: TransactionId { time_ms, hash },
        fingerprint: hash_of(content),
    }))
}

/// Returns the idempotency key of a further transaction that the request with the key `once` makes.
/// `step` numbers these transactions.
pub(super) fn idempotency_of_step(once: Idempotency, step: u64) -> Idempotency {
    let hash = hash_of(&[&once.id.hash, &step.to_be_bytes()]);
    Idempotency {
        id: TransactionId { hash, ..once.id },
        ..once
    }
}

/// Returns how many milliseconds a request may still wait, so that its last attempt happens before
/// its idempotency key expires.
pub(super) fn wait_ms_max(once: Idempotency) -> u64 {
    once.id
        .time_ms
        .saturating_add(IDEMPOTENCY_KEPT_MS - IDEMPOTENCY_KEY_MARGIN_MS)
        .saturating_sub(cluster_now().0)
}

fn split(id: &str) -> Option<(u64, &str)> {
    let (time, random) = id.split_once('-')?;
    let is_random = IDEMPOTENCY_KEY_DIGITS.contains(&random.len())
        && random.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_random && !time.starts_with('+')).then_some((time.parse().ok()?, random))
}

/// Returns the first `BYTES` bytes of the SHA-256 hash of `parts`, each prefixed with its length.
fn hash_of<const BYTES: usize>(parts: &[&[u8]]) -> [u8; BYTES] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    let hash: [u8; 32] = hasher.finalize().into();
    std::array::from_fn(|at| hash[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_of_a_request_never_change() {
        let id = format!("7-{}", "a".repeat(24));
        let key = KeyId::from_random([1; 12]);
        let once = idempotency(Some(&id), key, PartitionHash([2; 16]), &[b"Take", b"{}"])
            .unwrap()
            .unwrap();
        assert_eq!(
            (once.id.time_ms, &*hex::encode(once.id.hash)),
            (7, "5938ef32af619ac36626885157883231")
        );
        assert_eq!(hex::encode(once.fingerprint), "4704e0ccd115bf05");
        assert_eq!(
            hex::encode(idempotency_of_step(once, 1).id.hash),
            "2195fe23f687d4665263380c6c6bb27b"
        );
    }
}
