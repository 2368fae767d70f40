//! Server-side verification of AWS Signature Version 4, for the service `k2v`.
//!
//! A request is verified in two steps, because its body arrives after its head:
//!
//! ```text
//! head ─▶ authenticate ─┬▶ Proven { key, payload }           who signed, and what the body must be
//! body ─────────────────┼─▶ payload.check ─▶ Ok               only now may anything be parsed from the body
//!                       │
//!                       └▶ Unproven                          nothing states the payload hash
//! body ───────────────────▶ prove ─▶ key                     only now is it known who signed
//! ```
//!
//! Guarantees:
//! - The path is signed as received, percent-encoded once more. It is never normalised or decoded.
//! - The signature covers every authentication header (`host`, `x-amz-*`), and the condition of a
//!   write.
//! - With a session token, only the secret that is derived from that token is accepted.
//! - An unknown key and a wrong signature cause the same response and the same amount of work, so
//!   keys cannot be enumerated. However, a client that already knows a key id can confirm that the
//!   key exists, because the server waits for a long body without a stated hash only if it does.
//! - No input causes a panic, and the work is bounded by the HTTP parser's limits on the request
//!   head.

mod canonical;
mod credentials;
mod diagnosis;
mod encode;
mod error;
mod head;
mod payload;
mod query;
mod signing_key;
#[cfg(test)]
mod tests;
mod verifier;

pub use diagnosis::{Mismatch, claimed_date_s, claimed_key_id, diagnose};
pub(crate) use encode::{ESCAPED_IN_QUERY, escapes_are_complete};
pub use error::{MalformedPart, SigV4Error};
pub use head::{HeaderSource, RequestHead};
pub use payload::{BodyHash, PayloadCheck};
pub use signing_key::{Authenticated, Unproven, session_secret};
pub use verifier::{Authentication, SignerKey, VerifierConfig, authenticate};

/// The maximum lifetime of a presigned URL, in seconds: one week, as at AWS. A request with a
/// longer or zero lifetime fails with 400.
const PRESIGNED_EXPIRES_S_MAX: u32 = 604_800;

/// The number of signing keys that each thread caches. An evicted key is derived again in about 2
/// µs, so callers do not notice the limit. 256 full slots take about 100 KiB per thread.
const SIGNING_KEY_SLOTS: usize = 256;

/// The maximum size of a scratch buffer that is kept for reuse. A larger buffer is freed, so that
/// one large request head does not occupy memory indefinitely.
const SCRATCH_BYTES_KEPT_MAX: usize = 16 * 1024;

/// The maximum length of a session token. It is enough for a prefix of 1,024 bytes even if JSON
/// escapes every non-ASCII character, and fits into the head of an HTTP/2 request. If exceeded, the
/// request fails with 400 `InvalidToken`.
pub const SESSION_TOKEN_BYTES_MAX: usize = 8192;
