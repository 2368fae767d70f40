//! Random identifiers for idempotency keys, job names and lock holders.

use rand::TryRng;
use rand::rngs::SysRng;

/// Returns 128 random bits as hex.
///
/// The bits come from the operating system if possible, because a forked process would repeat the
/// output of its parent's random number generator.
pub(crate) fn nonce() -> String {
    let mut bytes = [0; 16];
    if SysRng.try_fill_bytes(&mut bytes).is_err() {
        bytes = rand::random();
    }
    hex::encode(bytes)
}
