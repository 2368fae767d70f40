//! The wire forms of key ranges and key lists.
//!
//! ```text
//! range      low bound ‖ high bound ‖ descending bool
//! bound      0 included | 1 excluded, each with len ‖ bytes | 2 unbounded
//! selection  0 range | 1 [key]
//! query      selection ‖ items varint ‖ with tombstones bool
//! ```

use super::MessageError;
use crate::page::Selection;
use crate::page::items::PageQuery;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::ops::Bound;
use troupe_base::ids::SortKey;
use troupe_base::limits::SORT_KEY_BYTES_MAX;
use troupe_store::range::KeyRange;

/// The wire form of a [`KeyRange`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct WireRange<'a> {
    #[serde(borrow)]
    low: WireBound<'a>,
    #[serde(borrow)]
    high: WireBound<'a>,
    descending: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
enum WireBound<'a> {
    Included(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>),
    Excluded(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>),
    Unbounded,
}

impl<'a> WireBound<'a> {
    fn of(bound: &'a Bound<Vec<u8>>) -> WireBound<'a> {
        match bound {
            Bound::Included(key) => WireBound::Included(Cow::Borrowed(key)),
            Bound::Excluded(key) => WireBound::Excluded(Cow::Borrowed(key)),
            Bound::Unbounded => WireBound::Unbounded,
        }
    }

    fn open(self) -> Result<Bound<Vec<u8>>, MessageError> {
        // The upper bound of a prefix range is never longer than the prefix, so the limit for keys
        // applies to bounds too.
        let key = |key: Cow<'a, [u8]>| match key.len() {
            ..=SORT_KEY_BYTES_MAX => Ok(key.into_owned()),
            _ => Err(MessageError::Bound("bytes of a key")),
        };
        Ok(match self {
            WireBound::Included(bytes) => Bound::Included(key(bytes)?),
            WireBound::Excluded(bytes) => Bound::Excluded(key(bytes)?),
            WireBound::Unbounded => Bound::Unbounded,
        })
    }
}

impl<'a> WireRange<'a> {
    /// Converts `range` to its wire form, borrowing the bounds.
    pub fn of(range: &'a KeyRange) -> WireRange<'a> {
        WireRange {
            low: WireBound::of(&range.low),
            high: WireBound::of(&range.high),
            descending: range.descending,
        }
    }

    /// Converts `range` to its wire form, copying the bounds.
    pub fn owned(range: &KeyRange) -> WireRange<'static> {
        let bound = |bound: &Bound<Vec<u8>>| match bound {
            Bound::Included(key) => WireBound::Included(Cow::Owned(key.clone())),
            Bound::Excluded(key) => WireBound::Excluded(Cow::Owned(key.clone())),
            Bound::Unbounded => WireBound::Unbounded,
        };
        WireRange {
            low: bound(&range.low),
            high: bound(&range.high),
            descending: range.descending,
        }
    }

    /// Validates the received range and converts it to a `KeyRange`.
    ///
    /// # Errors
    /// [`MessageError::Bound`] if a bound exceeds the maximum key length.
    pub fn open(self) -> Result<KeyRange, MessageError> {
        Ok(KeyRange {
            low: self.low.open()?,
            high: self.high.open()?,
            descending: self.descending,
        })
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum WireSelection<'a> {
    /// Every key of a range.
    Range(#[serde(borrow)] WireRange<'a>),
    /// These keys, in the order in which they are read.
    Keys(#[serde(borrow)] Vec<Cow<'a, str>>),
}

impl<'a> WireSelection<'a> {
    /// Converts `selection` to its wire form, borrowing the keys.
    pub fn of(selection: &'a Selection) -> WireSelection<'a> {
        match selection {
            Selection::Range(range) => WireSelection::Range(WireRange::of(range)),
            Selection::Keys(keys) => {
                WireSelection::Keys(keys.iter().map(|key| Cow::Borrowed(key.as_str())).collect())
            }
        }
    }

    /// Validates the received selection and converts it to a `Selection`.
    ///
    /// # Errors
    /// [`MessageError`] if a key or a bound is invalid, or the keys are not sorted.
    pub fn open(self) -> Result<Selection, MessageError> {
        match self {
            WireSelection::Range(range) => Ok(Selection::Range(range.open()?)),
            WireSelection::Keys(keys) => {
                let keys = keys
                    .iter()
                    .map(|key| SortKey::new(key).map_err(|_| MessageError::Malformed));
                let keys = keys.collect::<Result<Vec<_>, _>>()?;
                let is_ordered = keys.is_sorted_by(|a, b| a < b) || keys.is_sorted_by(|a, b| a > b);
                if is_ordered {
                    Ok(Selection::Keys(keys))
                } else {
                    Err(MessageError::Malformed)
                }
            }
        }
    }
}

/// The wire form of a [`PageQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WireQuery<'a> {
    #[serde(borrow)]
    pub selection: WireSelection<'a>,
    /// The maximum number of items to return. Must be at least 1.
    pub items_max: u32,
    /// Whether to include deleted items (tombstones).
    pub with_tombstones: bool,
}

impl<'a> WireQuery<'a> {
    /// Converts `query` to its wire form, borrowing the keys.
    pub fn of(query: &PageQuery<'a>) -> WireQuery<'a> {
        WireQuery {
            selection: WireSelection::of(query.selection),
            items_max: u32::try_from(query.items_max).unwrap_or(u32::MAX),
            with_tombstones: query.with_tombstones,
        }
    }
}
