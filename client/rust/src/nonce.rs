//! Random names for requests, jobs and the holders of locks.

use rand::TryRng;
use rand::rngs::SysRng;

/// 128 random bits in hex. They come from the system if it has any, because a forked process would
/// repeat the output of its parent's generator.
pub(crate) fn nonce() -> String {
    let mut bytes = [0; 16];
    if SysRng.try_fill_bytes(&mut bytes).is_err() {
        bytes = rand::random();
    }
    hex::encode(bytes)
}
