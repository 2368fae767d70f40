//! Interprets the parameters of a listing: the key range, the direction and the limit.

use crate::http::json::{push_bool, push_optional};
use std::cmp::Ordering;
use std::ops::Bound;
use troupe_base::ids::{KeyError, SortKey};
use troupe_base::limits::{PARTITION_KEY_BYTES_MAX, SORT_KEY_BYTES_MAX};
use troupe_store::range::KeyRange;

/// The range parameters that ReadIndex, ReadBatch, DeleteBatch and PollRange share. A missing field
/// and `null` are equivalent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// Selects only keys that begin with this prefix.
    pub prefix: Option<String>,
    /// The key at which the listing begins, inclusive. In a reverse listing, this is the highest
    /// key.
    pub start: Option<String>,
    /// The key at which the listing stops, exclusive.
    pub end: Option<String>,
    /// The maximum number of keys to return, counted after filtering.
    pub limit: Option<u64>,
    /// Whether to list keys in descending order.
    pub reverse: bool,
}

/// An error for invalid or contradictory listing parameters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListingError {
    /// The `start` key does not begin with `prefix`.
    #[error("Start key '{start}' does not start with prefix '{prefix}'")]
    StartOutsidePrefix { start: String, prefix: String },
    /// A query for a single item lacks `start`, or also has other range parameters.
    #[error(
        "a query with 'singleItem' needs 'start' and takes none of 'prefix', 'end', 'limit', 'reverse'"
    )]
    SingleItem,
    /// A deleting call has an empty `prefix`. This is rejected because it often comes from an unset
    /// variable, and would delete every key.
    #[error("'prefix' is empty, so nothing was deleted: leave it out if every key is meant")]
    EmptyPrefix,
    /// The single item's key is empty or too long.
    #[error(transparent)]
    Key(#[from] KeyError),
}

impl Listing {
    /// Returns the key range that the parameters select. Fails if `start` does not begin with
    /// `prefix`.
    pub fn range(&self) -> Result<KeyRange, ListingError> {
        let mut range = KeyRange::prefix(self.prefix.as_deref().unwrap_or_default());
        range.descending = self.reverse;

        if let Some(start) = &self.start {
            let prefix = self.prefix.as_deref().unwrap_or_default();
            if !start.starts_with(prefix) {
                return Err(ListingError::StartOutsidePrefix {
                    start: start.clone(),
                    prefix: prefix.to_owned(),
                });
            }
            let start = Bound::Included(start.as_bytes().to_vec());
            if self.reverse {
                range.high = start;
            } else {
                range.low = start;
            }
        }

        if let Some(end) = &self.end {
            let end = end.as_bytes();
            if self.reverse {
                range.low = higher_low(range.low, end);
            } else {
                range.high = lower_high(range.high, end);
            }
        }

        Ok(shorten(range, KEY_BYTES_MAX))
    }

    /// Returns the key range for a call that deletes items. Like `range`, but rejects an empty
    /// `prefix`.
    pub(super) fn range_to_delete(&self) -> Result<KeyRange, ListingError> {
        if self.prefix.as_deref() == Some("") {
            Err(ListingError::EmptyPrefix)
        } else {
            self.range()
        }
    }

    /// Returns the key range that the parameters select, restricted to the keys of `within`.
    pub(crate) fn range_within(&self, within: KeyRange) -> Result<KeyRange, ListingError> {
        let mut range = self.range()?;
        if is_tighter(&within.low, &range.low, Ordering::Greater) {
            range.low = within.low;
        }
        if is_tighter(&within.high, &range.high, Ordering::Less) {
            range.high = within.high;
        }
        Ok(range)
    }
}

/// Returns whether `bound` admits no key that `other` excludes. `inwards` is how a key within the
/// range compares to these bounds: `Greater` for lower bounds, and `Less` for upper bounds.
fn is_tighter(bound: &Bound<Vec<u8>>, other: &Bound<Vec<u8>>, inwards: Ordering) -> bool {
    use Bound::{Excluded, Included, Unbounded};
    match (bound, other) {
        (_, Unbounded) => true,
        (Unbounded, _) => false,
        (Included(key), Excluded(other)) => key.cmp(other) == inwards,
        (Excluded(key), Excluded(other)) | (Included(key) | Excluded(key), Included(other)) => {
            key.cmp(other) != inwards.reverse()
        }
    }
}

/// The maximum length of a listed key, whether it is a partition key or a sort key.
const KEY_BYTES_MAX: usize = if PARTITION_KEY_BYTES_MAX > SORT_KEY_BYTES_MAX {
    PARTITION_KEY_BYTES_MAX
} else {
    SORT_KEY_BYTES_MAX
};

/// Truncates bounds that are longer than `bytes_max`, the maximum key length, because the store
/// does not accept them. The range still selects the same keys, since no key lies between a
/// truncated bound and the original.
fn shorten(range: KeyRange, bytes_max: usize) -> KeyRange {
    let cut = |bound: Bound<Vec<u8>>, cut_bound: fn(Vec<u8>) -> Bound<Vec<u8>>| match bound {
        Bound::Included(key) | Bound::Excluded(key) if key.len() > bytes_max => {
            cut_bound(key[..bytes_max].to_vec())
        }
        bound => bound,
    };
    KeyRange {
        low: cut(range.low, Bound::Excluded),
        high: cut(range.high, Bound::Included),
        descending: range.descending,
    }
}

/// Returns the higher of two lower bounds: `low`, which comes from the prefix, and the exclusive
/// bound `end` of a reverse listing.
fn higher_low(low: Bound<Vec<u8>>, end: &[u8]) -> Bound<Vec<u8>> {
    match low {
        Bound::Included(low) if low.as_slice() > end => Bound::Included(low),
        Bound::Included(_) | Bound::Excluded(_) | Bound::Unbounded => Bound::Excluded(end.to_vec()),
    }
}

/// Returns the lower of two upper bounds: `high`, and the exclusive bound `end`.
fn lower_high(high: Bound<Vec<u8>>, end: &[u8]) -> Bound<Vec<u8>> {
    match high {
        Bound::Excluded(high) if high.as_slice() < end => Bound::Excluded(high),
        Bound::Included(_) | Bound::Excluded(_) | Bound::Unbounded => Bound::Excluded(end.to_vec()),
    }
}

/// Returns the range that contains only the key `start`. Fails if `start` is missing or invalid, or
/// if any other listing parameter is set.
pub(super) fn single_item(listing: &Listing) -> Result<KeyRange, ListingError> {
    let Listing {
        prefix: None,
        start: Some(start),
        end: None,
        limit: None,
        reverse: false,
    } = listing
    else {
        return Err(ListingError::SingleItem);
    };
    let key = SortKey::new(start)?.as_str().as_bytes().to_vec();
    Ok(KeyRange {
        low: Bound::Included(key.clone()),
        high: Bound::Included(key),
        descending: false,
    })
}

/// Appends the request's range parameters to a JSON response, as `"prefix":…,"start":…,"end":…`.
pub(super) fn push_bounds(out: &mut Vec<u8>, listing: &Listing) {
    out.extend_from_slice(br#""prefix":"#);
    push_optional(out, listing.prefix.as_deref());
    out.extend_from_slice(br#","start":"#);
    push_optional(out, listing.start.as_deref());
    out.extend_from_slice(br#","end":"#);
    push_optional(out, listing.end.as_deref());
}

/// Closes the JSON list of results, appends the pagination fields `more` and `nextStart`, and
/// closes the enclosing object.
pub(super) fn push_tail(out: &mut Vec<u8>, next_start: Option<&str>) {
    out.extend_from_slice(br#"],"more":"#);
    push_bool(out, next_start.is_some());
    out.extend_from_slice(br#","nextStart":"#);
    push_optional(out, next_start);
    out.push(b'}');
}

#[cfg(test)]
mod tests;
