//! The keyspace `values`, which stores large values out of line, that is, separately from the row
//! of their item.
//!
//! ```text
//! hash[16] ‖ sort key ‖ writer u64 BE ‖ time u64 BE  →  the value's bytes
//! ```
//!
//! The key ends with the value's dot. A dot always identifies the same value, so these rows are
//! never updated. The value's checksum is stored in the item's row.

use troupe_causality::Dot;

pub(crate) const NAME: &str = "values";

/// Returns the key of the row that stores an out-of-line value. `item` is the key of the item's
/// row, and `dot` identifies the value within the item.
pub(crate) fn key(item: &[u8], dot: Dot) -> Vec<u8> {
    [item, &dot.writer.0.to_be_bytes(), &dot.time.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use troupe_base::ids::WriterId;

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let key = key(
            b"item",
            Dot {
                writer: WriterId(0x0102),
                time: 300,
            },
        );
        assert_eq!(hex::encode(key), "6974656d0000000000000102000000000000012c");
    }

    proptest! {
        #[test]
        fn no_two_values_have_one_key(
            a in (prop::collection::vec(0..2u8, 0..20), 0..3u64, 0..3u64),
            b in (prop::collection::vec(0..2u8, 0..20), 0..3u64, 0..3u64),
        ) {
            let key = |(item, writer, time): &(Vec<u8>, u64, u64)| {
                key(item, Dot { writer: WriterId(*writer), time: *time })
            };
            prop_assert_eq!(key(&a) == key(&b), a == b);
        }
    }
}
