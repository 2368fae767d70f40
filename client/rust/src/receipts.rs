//! Keeps receipts out of listings. A *receipt* is the item in which a local copy records its
//! device's last batch.

use crate::range::{KeyRange, Page};

/// The prefix of the sort key of every receipt, the item in which a device's local copy records its
/// last batch of edits.
///
/// Listings, watches, takes and range deletions skip receipts, unless their range has this prefix.
/// The calls of the K2V protocol, such as [`read_batch`](crate::Bucket::read_batch), do not.
pub const RECEIPT_PREFIX: &str = "~copy/";

/// The smallest key that is greater than the key of every receipt.
const AFTER_RECEIPTS: &str = "~copy0";

pub(crate) fn is_receipt(sort_key: &str) -> bool {
    sort_key.starts_with(RECEIPT_PREFIX)
}

/// Removes the receipts from `page`, which is a page of `range`, and makes the next page begin
/// beyond them. Returns `page` unchanged if the range's prefix asks for receipts.
pub(crate) fn skip_receipts<T>(
    mut page: Page<T>,
    range: &KeyRange,
    sort_key: fn(&T) -> &str,
) -> Page<T> {
    if range.prefix.as_deref().is_some_and(is_receipt) {
        return page;
    }

    page.items.retain(|item| !is_receipt(sort_key(item)));
    if page.next_start.as_deref().is_some_and(is_receipt) {
        let beyond = if range.reverse {
            RECEIPT_PREFIX
        } else {
            AFTER_RECEIPTS
        };
        page.next_start = Some(beyond.into());
    }
    page
}
