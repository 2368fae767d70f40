//! The sort keys of receipts. A *receipt* is the item in which a device's local copy records its
//! last batch of edits. Receipts share a partition with the user's items, but are not the user's
//! data.

use std::ops::Bound;
use troupe_store::range::KeyRange;

/// The prefix of the sort key of every receipt.
pub const PREFIX: &str = "~copy/";

/// Returns whether `sort_key` is the key of a receipt.
pub fn is_receipt(sort_key: &str) -> bool {
    sort_key.starts_with(PREFIX)
}

/// Returns whether a call that selects `range` must skip the item `sort_key`. A call skips receipts
/// unless it asks for them, with a range that can contain nothing else.
pub fn is_hidden(sort_key: &str, range: &KeyRange) -> bool {
    is_receipt(sort_key) && !has_only_receipts(range)
}

fn has_only_receipts(range: &KeyRange) -> bool {
    let is_within = |bound: &Bound<Vec<u8>>| match bound {
        Bound::Included(key) | Bound::Excluded(key) => key.starts_with(PREFIX.as_bytes()),
        Bound::Unbounded => false,
    };
    is_within(&range.low) && (is_within(&range.high) || range.high == KeyRange::prefix(PREFIX).high)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_range_of_receipts_shows_a_receipt() {
        let from_a_receipt = KeyRange {
            high: Bound::Unbounded,
            ..KeyRange::prefix("~copy/")
        };
        for (range, hides) in [
            (KeyRange::all(), true),
            (KeyRange::prefix("~copy"), true),
            (from_a_receipt, true),
            (KeyRange::prefix("~copy/"), false),
            (KeyRange::prefix("~copy/0"), false),
        ] {
            assert_eq!(is_hidden("~copy/0f", &range), hides, "{range:?}");
            assert!(!is_hidden("~copy", &range) && !is_hidden("~copy0", &range));
        }
    }
}
