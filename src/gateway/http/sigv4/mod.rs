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
//! - The signature covers every authentication header (`host`, `x-amz-*`), and the condition of a write.
//! - With a session token, only the secret that is derived from that token is accepted.
//! - An unknown key and a wrong signature get the same response for the same work, so keys cannot be enumerated. A
//!   client that already knows a key id can see that it exists, because only then does the server wait for a long body
//!   whose hash is not stated.
//! - No input causes a panic, or more work than the HTTP parser's limits on the head allow.

mod canonical;
mod credentials;
mod date;
mod diagnosis;
mod encode;
mod error;
mod head;
mod limits;
mod payload;
mod proof;
mod query;
mod session;
mod signing_key;
#[cfg(test)]
mod tests;
mod verifier;

pub use diagnosis::{Mismatch, claimed_key_id, diagnose};
pub(crate) use encode::escapes_are_complete;
pub use error::{MalformedPart, SigV4Error};
pub use head::{HeaderSource, RequestHead};
pub use limits::SESSION_TOKEN_BYTES_MAX;
pub use payload::{BodyHash, PayloadCheck};
pub use proof::{Authenticated, Unproven};
pub use signing_key::session_secret;
pub use verifier::{Authentication, SignerKey, VerifierConfig, authenticate};
