//! A range of keys and the direction in which it is read.

use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// A range of keys in byte order, with a scan direction. The bounds are bytes because the upper
/// bound of a prefix need not be valid UTF-8.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRange {
    pub low: Bound<Vec<u8>>,
    pub high: Bound<Vec<u8>>,
    /// Whether the range is read from its high end down.
    pub descending: bool,
}

impl KeyRange {
    /// Returns the ascending range of all keys.
    pub fn all() -> KeyRange {
        KeyRange {
            low: Bound::Unbounded,
            high: Bound::Unbounded,
            descending: false,
        }
    }

    /// Returns the ascending range of the keys that begin with `prefix`.
    pub fn prefix(prefix: &str) -> KeyRange {
        KeyRange {
            low: Bound::Included(prefix.as_bytes().to_vec()),
            high: successor_of_prefix(prefix.as_bytes()).map_or(Bound::Unbounded, Bound::Excluded),
            descending: false,
        }
    }

    /// Whether `key` lies in the range.
    pub fn contains(&self, key: &str) -> bool {
        let key = key.as_bytes();
        let above_low = match &self.low {
            Bound::Included(low) => key >= low.as_slice(),
            Bound::Excluded(low) => key > low.as_slice(),
            Bound::Unbounded => true,
        };
        let below_high = match &self.high {
            Bound::Included(high) => key <= high.as_slice(),
            Bound::Excluded(high) => key < high.as_slice(),
            Bound::Unbounded => true,
        };
        above_low && below_high
    }

    /// Returns whether the low bound is above the high bound, or equal to it with either bound
    /// excluded. No key lies in such a range.
    pub fn is_empty(&self) -> bool {
        match (&self.low, &self.high) {
            (Bound::Included(low), Bound::Included(high)) => low > high,
            (Bound::Included(low), Bound::Excluded(high))
            | (Bound::Excluded(low), Bound::Included(high)) => low >= high,
            (Bound::Excluded(low), Bound::Excluded(high)) => low >= high,
            (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        }
    }

    /// Moves the start of the scan to just after `key`, in the range's direction.
    pub fn pass(&mut self, key: &str) {
        self.begin(Bound::Excluded(key.as_bytes().to_vec()));
    }

    /// Moves the start of the scan to `key` (inclusive), in the range's direction.
    pub fn begin_at(&mut self, key: &str) {
        self.begin(Bound::Included(key.as_bytes().to_vec()));
    }

    /// Moves the end of the scan to `key` (inclusive), in the range's direction.
    pub fn end_at(&mut self, key: &str) {
        let end = if self.descending {
            &mut self.low
        } else {
            &mut self.high
        };
        *end = Bound::Included(key.as_bytes().to_vec());
    }

    /// Sets the bound at which a scan starts: `high` for a descending range, otherwise `low`.
    pub(super) fn begin(&mut self, bound: Bound<Vec<u8>>) {
        if self.descending {
            self.high = bound;
        } else {
            self.low = bound;
        }
    }
}

/// Returns the smallest byte string that is greater than every string that begins with `prefix`, or
/// `None` if there is no such string.
pub(crate) fn successor_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let kept = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut successor = prefix[..=kept].to_vec();
    successor[kept] += 1;
    Some(successor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_range_holds_exactly_the_keys_that_begin_with_it() {
        let range = KeyRange::prefix("ü");
        assert!(range.contains("ü") && range.contains("ü\u{10ffff}"));
        assert!(!range.contains("ý") && !range.contains("u"));
        assert_eq!(KeyRange::prefix("").high, Bound::Unbounded);
    }

    #[test]
    fn a_range_advances_past_a_key_in_either_direction() {
        let mut range = KeyRange::all();
        range.pass("m");
        assert!(!range.contains("m") && range.contains("m\0") && !range.contains("a"));
        let mut range = KeyRange {
            descending: true,
            ..KeyRange::all()
        };
        range.pass("m");
        assert!(!range.contains("m") && range.contains("lz") && !range.contains("n"));
    }
}
