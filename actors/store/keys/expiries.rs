//! The expiry schedule: one row for each item and each time at which some of the item's values
//! expire.
//!
//! ```text
//! Unix milliseconds u64 BE ‖ hash[16] ‖ sort key  →  entries ‖ conflicts ‖ values ‖ bytes      (zigzag varints)
//! hash[16] ‖ Unix milliseconds u64 BE ‖ sort key  →  the same, in a second keyspace
//! ```
//!
//! A row contains the change of the partition's counters at that time.

use crate::partition::CountersDelta;
use crate::rows::RowBounds;
use std::ops::Bound;
use troupe_base::clock::WallMs;
use troupe_base::ids::PartitionHash;
use troupe_causality::Expiry;

pub(crate) const NAME: &str = "expiries";

/// The name of the keyspace with a second copy of the expiry schedule, ordered by partition.
pub(crate) const BY_PARTITION: &str = "partition-expiries";

/// Returns the key of an item's row for time `at` in the expiry schedule.
pub(crate) fn key(at: Expiry, partition: PartitionHash, sort_key: &str) -> Vec<u8> {
    [
        &at.unix_ms().to_be_bytes()[..],
        &partition.0,
        sort_key.as_bytes(),
    ]
    .concat()
}

/// Turns the result of [`key`] into the key of the same row in [`BY_PARTITION`].
pub(crate) fn by_partition(mut key: Vec<u8>) -> Vec<u8> {
    key[..size_of::<u64>() + size_of::<PartitionHash>()].rotate_left(size_of::<u64>());
    key
}

/// Returns the key bounds of a partition's rows in [`BY_PARTITION`] that are due at `now`.
pub(crate) fn due_bounds(partition: PartitionHash, now: WallMs) -> RowBounds {
    let high = [&partition.0[..], &now.0.saturating_add(1).to_be_bytes()].concat();
    (Bound::Included(partition.0.to_vec()), Bound::Excluded(high))
}

/// Splits a key of the expiry schedule into the expiry time, the partition hash and the sort key.
/// Returns `None` if the key is malformed.
pub(crate) fn split_key(key: &[u8]) -> Option<(Expiry, PartitionHash, &str)> {
    let (at, item) = key.split_first_chunk()?;
    let (hash, sort_key) = item.split_first_chunk()?;
    Some((
        Expiry::at_ms(u64::from_be_bytes(*at))?,
        PartitionHash(*hash),
        str::from_utf8(sort_key).ok()?,
    ))
}

/// Encodes `delta` as the content of a row in the expiry schedule.
pub(crate) fn encode(delta: CountersDelta) -> Vec<u8> {
    let CountersDelta {
        entries,
        conflicts,
        values,
        bytes,
    } = delta;
    postcard::to_vec(&[entries, conflicts, values, bytes]).expect("postcard knows numbers")
}

/// Decodes the content of a row in the expiry schedule. Returns `None` if the row is malformed.
pub(crate) fn decode(row: &[u8]) -> Option<CountersDelta> {
    let [entries, conflicts, values, bytes] = postcard::from_bytes::<[i64; 4]>(row).ok()?;
    Some(CountersDelta {
        entries,
        conflicts,
        values,
        bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use troupe_base::limits::EXPIRY_UNIX_MS_MAX;

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let key = key(Expiry::at_ms(300).unwrap(), PartitionHash([7; 16]), "sk");
        assert_eq!(
            hex::encode(by_partition(key.clone())),
            "07070707070707070707070707070707000000000000012c736b"
        );
        assert_eq!(
            hex::encode(key),
            "000000000000012c07070707070707070707070707070707736b"
        );
        let delta = CountersDelta {
            entries: -1,
            conflicts: 0,
            values: -1,
            bytes: -100,
        };
        assert_eq!(hex::encode(encode(delta)), "010001c701");
    }

    proptest! {
        #[test]
        fn a_row_survives_a_round_trip(
            at in 0..=EXPIRY_UNIX_MS_MAX, hash: [u8; 16], sort_key: String, numbers: [i64; 4],
        ) {
            let at = Expiry::at_ms(at).unwrap();
            let hash = PartitionHash(hash);
            let raw = key(at, hash, &sort_key);
            prop_assert_eq!(split_key(&raw), Some((at, hash, sort_key.as_str())));
            let [entries, conflicts, values, bytes] = numbers;
            let delta = CountersDelta { entries, conflicts, values, bytes };
            prop_assert_eq!(decode(&encode(delta)), Some(delta));
        }
    }
}
