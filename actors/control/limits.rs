//! Bounds on access keys and admin tokens.

/// The shortest id of an access key, as in Garage. Below it: 400.
pub(crate) const KEY_ID_CHARS_MIN: usize = 8;

/// The longest id of an access key, as in AWS IAM. Requests carry ids by value. Beyond it: 400.
pub(crate) const KEY_ID_CHARS_MAX: usize = 128;

/// The shortest secret key, as in Garage. Below it: 400.
pub(crate) const SECRET_CHARS_MIN: usize = 16;

/// The longest secret key. Every node holds all secrets in memory. Beyond it: 400.
pub(crate) const SECRET_CHARS_MAX: usize = 256;

/// The longest chain of existing admin tokens above a new one. Each token stores its chain. Beyond it: 400.
pub(crate) const TOKEN_CREATORS_MAX: usize = 64;

/// The most prefixes of one key whose revocations are kept apart. Every node holds them in memory. Beyond it, the oldest
/// revocation applies to all of the key's temporary credentials.
pub(crate) const KEY_REVOCATIONS_MAX: u16 = 10_000;
