//! Reads JSON lines. Detects pretty-printed JSON, in which a single line can look like a record
//! although it is only part of a larger object.

use super::fault::Fault;
use super::input::{Input, Lines, Place, RECORD_BYTES_MAX, ReadError};
use super::record::Record;
use serde::de::IgnoredAny;

pub(crate) struct JsonlReader {
    lines: Lines,
    /// The previous line, if it ended in the middle of a JSON value.
    unclosed: Option<Vec<u8>>,
}

impl JsonlReader {
    pub(super) fn new(input: Input) -> Self {
        Self {
            lines: Lines::new(input, RECORD_BYTES_MAX),
            unclosed: None,
        }
    }

    pub(super) fn read(&mut self) -> Result<Option<(Place, Record)>, ReadError> {
        let Some((place, text)) = self.lines.read(|text| Ok(text.to_vec()))? else {
            return Ok(None);
        };
        if let Some(previous) = self.unclosed.take()
            && may_continue(previous, &text)
        {
            return Err(ReadError::Broken(place, Fault::Continued));
        }

        let record = Record::parse(&text);
        if record.is_err() && is_unclosed(&text) {
            self.unclosed = Some(text);
            return Err(ReadError::Invalid(place, Fault::Unclosed));
        }
        place.locate(record).map(Some)
    }
}

/// Returns whether the line `next` could continue the incomplete JSON on the line `unclosed`.
///
/// Returns false only if `next` starts with `{` and an object cannot appear at that point of
/// `unclosed`. The earlier line was then just truncated.
fn may_continue(mut unclosed: Vec<u8>, next: &[u8]) -> bool {
    unclosed.push(b'{');
    !next.trim_ascii_start().starts_with(b"{") || is_unclosed(&unclosed)
}

fn is_unclosed(json: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(json).is_err_and(|error| error.is_eof())
}
