//! A range of keys, for listings and batches.

use serde::Serialize;

use crate::error::InvalidArgument;

/// Generates the builder methods `prefix`, `start` and `end` for a type that has fields with these
/// names.
macro_rules! bound_methods {
    () => {
        /// Restricts the range to keys that begin with `prefix`.
        #[must_use]
        pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
            self.prefix = Some(prefix.into());
            self
        }

        /// Starts the range at the key `start`, inclusive.
        #[must_use]
        pub fn start(mut self, start: impl Into<String>) -> Self {
            self.start = Some(start.into());
            self
        }

        /// Ends the range at the key `end`, exclusive.
        #[must_use]
        pub fn end(mut self, end: impl Into<String>) -> Self {
            self.end = Some(end.into());
            self
        }
    };
}
pub(crate) use bound_methods;

/// The range of keys to list, given by an optional prefix, start (inclusive), end (exclusive) and
/// limit.
///
/// With `reverse`, keys are listed in descending order, so `start` is the highest key and `end`
/// must be lower than `start`. If both a prefix and `start` are set, `start` must begin with the
/// prefix.
///
/// ```
/// use k2v_client::KeyRange;
/// let range = KeyRange::all().prefix("2026-").limit(10).reverse();
/// assert_eq!(range.prefix.as_deref(), Some("2026-"));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeyRange {
    /// If set, only keys that begin with this prefix are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The key at which the range starts, inclusive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The end of the range, excluded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The maximum number of results; `None` means all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Whether to list keys in descending order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reverse: bool,
}

impl KeyRange {
    /// Returns a range that contains every key.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    bound_methods!();

    /// Sets the maximum number of results.
    #[must_use]
    pub fn limit(mut self, limit: u64) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Lists keys in descending order.
    #[must_use]
    pub fn reverse(mut self) -> Self {
        self.reverse = true;
        self
    }
}

/// Returns an error if the prefix, start or end of a range to delete is an empty string. An empty
/// bound could select, and so delete, more items than the caller intended.
pub(crate) fn check_bounds(bounds: [&Option<String>; 3]) -> Result<(), InvalidArgument> {
    let mut named = ["prefix", "start", "end"].into_iter().zip(bounds);
    match named.find(|(_, bound)| bound.as_deref() == Some("")) {
        Some((name, _)) => Err(InvalidArgument::EmptyBound { name }),
        None => Ok(()),
    }
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "new fields belong in the items")]
pub struct Page<T> {
    /// The results, in key order (descending in reverse).
    pub items: Vec<T>,
    /// The `start` of the next page; `None` if this was the last.
    pub next_start: Option<String>,
}
