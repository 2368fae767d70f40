//! The bounds of signature verification.

/// The longest lifetime of a presigned URL: a week, as at AWS. A longer or zero lifetime is answered with 400.
pub(super) const PRESIGNED_EXPIRES_S_MAX: u32 = 604_800;

/// Signing keys that each thread caches. An evicted key is derived again in about 2 µs, so callers do not notice the
/// limit. 256 full slots take about 100 KiB per thread.
pub(super) const SIGNING_KEY_SLOTS: usize = 256;

/// A scratch buffer that grew beyond this is freed instead of reused, so that one large request head does not hold
/// memory indefinitely.
pub(super) const SCRATCH_BYTES_KEPT_MAX: usize = 16 * 1024;

/// The longest session token. It has room for a prefix of 1,024 bytes in which JSON escapes every character that is not
/// ASCII, and fits into the head of an HTTP/2 request. A longer one is answered with 400 `InvalidToken`.
pub const SESSION_TOKEN_BYTES_MAX: usize = 8192;
