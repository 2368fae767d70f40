//! A range of keys, for listings and batches.

use serde::Serialize;

use crate::error::InvalidArgument;

/// The methods that set the bounds of a type with the fields `prefix`, `start` and `end`.
macro_rules! bound_methods {
    () => {
        /// Only keys that begin with `prefix`.
        #[must_use]
        pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
            self.prefix = Some(prefix.into());
            self
        }

        /// Starts at this key, included.
        #[must_use]
        pub fn start(mut self, start: impl Into<String>) -> Self {
            self.start = Some(start.into());
            self
        }

        /// Stops before this key.
        #[must_use]
        pub fn end(mut self, end: impl Into<String>) -> Self {
            self.end = Some(end.into());
            self
        }
    };
}
pub(crate) use bound_methods;

/// Which keys to list: those with a prefix, from a start (inclusive) to an end (exclusive), up to a
/// limit.
///
/// In reverse, keys come from the highest down: `start` is then the highest key wanted, and `end`
/// must lie below it. With a prefix, `start` must begin with it.
///
/// ```
/// use k2v_client::KeyRange;
/// let range = KeyRange::all().prefix("2026-").limit(10).reverse();
/// assert_eq!(range.prefix.as_deref(), Some("2026-"));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeyRange {
    /// Only keys that begin with this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The first key wanted, included.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The end of the range, excluded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The maximum number of results; `None` means all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// From the highest key down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reverse: bool,
}

impl KeyRange {
    /// Every key.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    bound_methods!();

    /// The maximum number of results.
    #[must_use]
    pub fn limit(mut self, limit: u64) -> Self {
        self.limit = Some(limit);
        self
    }

    /// From the highest key down.
    #[must_use]
    pub fn reverse(mut self) -> Self {
        self.reverse = true;
        self
    }
}

/// Refuses an empty prefix, start or end of a range whose items will be deleted. It could select
/// more than was meant.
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
