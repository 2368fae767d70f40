//! The payload hash that a signature covers.

use super::encode::hex_32;
use super::error::SigV4Error;
use actix_web::http::header::HeaderMap;
use ring::digest;
use std::sync::LazyLock;

pub(super) const UNSIGNED_PAYLOAD: &[u8] = b"UNSIGNED-PAYLOAD";

/// The SHA-256 hash of an empty body, cached because every request without a body uses it.
static EMPTY_SHA256: LazyLock<[u8; 32]> = LazyLock::new(|| bytes_of(hashing(&[]).finish()));

/// The SHA-256 of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BodyHash(pub(super) [u8; 32]);

impl BodyHash {
    /// Hashes the whole body.
    pub fn of(body: &[u8]) -> BodyHash {
        BodyHash(if body.is_empty() {
            *EMPTY_SHA256
        } else {
            bytes_of(hashing(body).finish())
        })
    }

    /// Returns the hash in the header `x-amz-content-sha256`, if there is one. A request is
    /// admitted only if its body has this hash.
    pub(crate) fn stated(headers: &HeaderMap) -> Option<BodyHash> {
        let text = headers.get("x-amz-content-sha256")?.as_bytes();
        hex_32(text.trim_ascii()).map(BodyHash)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Returns a SHA-256 context that has already hashed `prefix`. Signatures use `ring` instead of
/// `sha2`, because `ring` also has assembly code for CPUs without SHA instructions.
pub(super) fn hashing(prefix: &[u8]) -> digest::Context {
    let mut context = digest::Context::new(&digest::SHA256);
    context.update(prefix);
    context
}

pub(super) fn bytes_of(sha256: impl AsRef<[u8]>) -> [u8; 32] {
    sha256.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// The check that a request's body must pass after its head has been authenticated. The body must
/// not be parsed until it has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "the body is not trusted before it is checked"]
pub enum PayloadCheck {
    /// The body must have this SHA-256.
    Sha256([u8; 32]),
    /// No check is needed, because the signature does not cover the body, or because
    /// `Unproven::prove` has already verified the body.
    Unsigned,
}

impl PayloadCheck {
    /// Checks that the complete `body` has the hash that was signed.
    ///
    /// # Errors
    /// [`SigV4Error::PayloadMismatch`] if the hash differs.
    pub fn check(&self, body: &[u8]) -> Result<(), SigV4Error> {
        let Self::Sha256(signed) = self else {
            return Ok(());
        };
        // The sender knows both hashes, so the comparison need not take constant time.
        if BodyHash::of(body).0 == *signed {
            Ok(())
        } else {
            Err(SigV4Error::PayloadMismatch)
        }
    }

    /// Parses the value of `x-amz-content-sha256`. Also returns its text for the canonical request.
    pub(super) fn parse(header: &[u8]) -> Result<(Self, &[u8]), SigV4Error> {
        let text = header.trim_ascii();
        if text == UNSIGNED_PAYLOAD {
            return Ok((Self::Unsigned, text));
        }
        if text.starts_with(b"STREAMING-") {
            return Err(SigV4Error::StreamingPayload);
        }
        let digest = hex_32(text).ok_or(SigV4Error::InvalidPayloadHash)?;
        Ok((Self::Sha256(digest), text))
    }
}
