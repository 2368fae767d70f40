//! AWS Signature Version 4, the server's side, for the service `k2v`.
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
//! - The path is signed as received, encoded once more. It is never normalised or decoded.
//! - The signature covers every authentication header (`host`, `x-amz-*`), and the condition of a
//!   write.
//! - With a session token, only the secret that is derived from that token is accepted.
//! - An unknown key and a wrong signature get the same response for the same work, so keys cannot
//!   be enumerated. A client that already knows a key id can see that it exists, because only then
//!   does the server wait for a long body whose hash is not stated.
//! - No input causes a panic, or more work than the HTTP parser's limits on the head allow.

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

/// The longest lifetime of a presigned URL: a week, as at AWS. A longer or zero lifetime is
/// answered with 400.
const PRESIGNED_EXPIRES_S_MAX: u32 = 604_800;

/// Signing keys that each thread caches. An evicted key is derived again in about 2 µs, so callers
/// do not notice the limit. 256 full slots take about 100 KiB per thread.
const SIGNING_KEY_SLOTS: usize = 256;

/// A scratch buffer that grew beyond this is freed instead of reused, so that one large request
/// head does not hold memory indefinitely.
const SCRATCH_BYTES_KEPT_MAX: usize = 16 * 1024;

/// The longest session token. It has room for a prefix of 1,024 bytes in which JSON escapes every
/// character that is not ASCII, and fits into the head of an HTTP/2 request. A longer one is
/// answered with 400 `InvalidToken`.
pub const SESSION_TOKEN_BYTES_MAX: usize = 8192;
