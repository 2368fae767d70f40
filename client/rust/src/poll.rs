//! The request and result types of `PollRange`, which waits for changes in a range of sort keys.

use crate::range::bound_methods;
use serde::{Deserialize, Serialize};

use crate::error::InvalidResponse;
use crate::item::{Entry, WireEntry};
use crate::token::SeenMarker;

/// Which sort keys to watch: those with a prefix, from a start (inclusive) to an end (exclusive).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PollRange {
    /// If set, only sort keys that begin with this prefix are watched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The first sort key, included.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The end of the range, excluded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// Whether to return the ETag of each item.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub etags: bool,
}

impl PollRange {
    /// Returns a range that contains every sort key of the partition.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    bound_methods!();
}

/// The result of polling a range: the items that changed, and the seen marker for the next poll.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The current state of each changed item, including tombstones.
    pub items: Vec<Entry>,
    /// The seen marker to pass to the next poll, which then returns only later changes.
    pub marker: SeenMarker,
    /// Whether `items` is the complete content of the range instead of its changes, because the
    /// poll had no marker.
    pub is_whole: bool,
}

impl Changes {
    /// Creates an incremental result (`is_whole` is false), for example in a test. `marker` is the
    /// marker for the next poll.
    #[must_use]
    pub fn new(items: Vec<Entry>, marker: SeenMarker) -> Self {
        Self {
            items,
            marker,
            is_whole: false,
        }
    }
}

/// The body of a PollRange request.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WireQuery<'a> {
    #[serde(flatten)]
    pub(crate) range: &'a PollRange,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeout: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) seen_marker: Option<&'a SeenMarker>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireChanges {
    seen_marker: SeenMarker,
    items: Vec<WireEntry>,
}

/// Parses a `PollRange` response. `is_whole` must be true if the request had no seen marker, in
/// which case the response contains the whole range.
pub(crate) fn parse(body: &[u8], is_whole: bool) -> Result<Changes, InvalidResponse> {
    let changes: WireChanges = serde_json::from_slice(body)?;
    let items = changes
        .items
        .into_iter()
        .map(Entry::try_from)
        .collect::<Result<_, _>>()?;
    Ok(Changes {
        items,
        marker: changes.seen_marker,
        is_whole,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_names_only_what_is_asked_for() {
        let json = |query: &WireQuery<'_>| serde_json::to_string(query).unwrap();
        let all = PollRange::all();
        assert_eq!(
            json(&WireQuery {
                range: &all,
                timeout: None,
                seen_marker: None
            }),
            "{}"
        );
        let some = PollRange::all().prefix("p");
        let marker = SeenMarker::from("m");
        assert_eq!(
            json(&WireQuery {
                range: &some,
                timeout: Some(5),
                seen_marker: Some(&marker)
            }),
            r#"{"prefix":"p","timeout":5,"seenMarker":"m"}"#
        );
    }
}
