//! CRC32C for rows and journal records, which can be as short as a key or as long as a value.

use crc_fast::{CrcAlgorithm, Digest};

/// The input length from which `crc-fast` is used. It processes long inputs several times as fast
/// as `crc32c`, but takes longer to set up.
const LONG_BYTES_MIN: usize = 1024;

/// Returns the CRC32C of `bytes`.
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// Returns the CRC32C of some earlier bytes, whose CRC32C is `earlier`, followed by `bytes`.
pub(crate) fn crc32c_append(earlier: u32, bytes: &[u8]) -> u32 {
    if bytes.len() < LONG_BYTES_MIN {
        return crc32c::crc32c_append(earlier, bytes);
    }

    // A CRC32C is the inverse of the state from which the computation continues.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!earlier));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_checksum_does_not_depend_on_the_implementation(
            earlier: u32,
            bytes in prop::collection::vec(any::<u8>(), 8..8 * LONG_BYTES_MIN),
            misalignment in 0..8_usize,
        ) {
            let bytes = &bytes[misalignment..];
            prop_assert_eq!(crc32c_append(earlier, bytes), crc32c::crc32c_append(earlier, bytes));
        }
    }
}
