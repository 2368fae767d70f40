//! Prints JSON lists in the format of Garage's older `k2v-cli`. The output is streamed, because a
//! range may not fit in memory.
//!
//! ```json
//! {
//!   "next_key": null,
//!   "values": [
//!     {
//!       "causality": "…",
//!       "sort_key": "…",
//!       "value": ["…", null]
//!     }
//!   ]
//! }
//! ```
//!
//! Fields are in alphabetical order, each nesting level is indented by two spaces, and there is no
//! trailing line feed.

use crate::failure::Failure;
use crate::output::{Out, sorted};
use k2v_client::{Entry, Value};
use serde::Serialize;

/// The field printed before the values of a list: the start key of the next page, or the seen
/// marker of a poll.
#[derive(Clone, Debug)]
pub(super) enum Head {
    NextKey(Option<String>),
    SeenMarker(String),
}

/// The JSON form of one item in the output of `read-range` and `poll-range`.
#[derive(Debug, Serialize)]
pub(super) struct EntryJson {
    causality: String,
    sort_key: String,
    value: Vec<Value>,
}

impl From<Entry> for EntryJson {
    fn from(entry: Entry) -> Self {
        let Entry { sort_key, item } = entry;
        Self {
            causality: item.token.into(),
            sort_key,
            value: sorted(item.values),
        }
    }
}

/// Prints a JSON list incrementally, in the format of Garage's older `k2v-cli`.
pub(super) struct JsonList {
    is_empty: bool,
}

impl JsonList {
    pub(super) fn begin(out: &mut Out, head: &Head) -> Result<Self, Failure> {
        match head {
            Head::NextKey(key) => {
                out.text("{\n  \"next_key\": ")?;
                out.json(key)?;
            }
            Head::SeenMarker(marker) => {
                out.text("{\n  \"seen_marker\": ")?;
                out.json(marker)?;
            }
        }
        out.text(",\n  \"values\": [")?;
        Ok(Self { is_empty: true })
    }

    pub(super) fn push(&mut self, out: &mut Out, value: &impl Serialize) -> Result<(), Failure> {
        out.text(if self.is_empty { "\n    " } else { ",\n    " })?;
        self.is_empty = false;
        out.json_indented(value, 4)
    }

    pub(super) fn finish(self, out: &mut Out) -> Result<(), Failure> {
        out.text(if self.is_empty { "]\n}" } else { "\n  ]\n}" })
    }
}
