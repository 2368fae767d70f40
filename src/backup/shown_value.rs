//! The form in which a report shows an item's value.

use crate::limits::SHOWN_VALUE_BYTES_MAX;
use crate::record::{BackupTime, Record, RecordValue};
use serde::Serialize;

/// One value of an item, or its first [`SHOWN_VALUE_BYTES_MAX`] bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ShownValue {
    #[serde(flatten)]
    pub content: ShownContent,
    /// The size of the whole value, in bytes.
    pub size: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<BackupTime>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ShownContent {
    Text(String),
    /// The hex digits of a value that is not UTF-8.
    Hex(String),
}

impl ShownValue {
    /// Returns the concurrent values of `record`. A deleted item has none.
    pub(crate) fn all_of(record: &Record) -> Vec<ShownValue> {
        record.values.iter().flatten().map(ShownValue::of).collect()
    }

    fn of(RecordValue { bytes, expires_ms }: &RecordValue) -> ShownValue {
        let content = match str::from_utf8(bytes) {
            Ok(text) => ShownContent::Text(
                text[..text.floor_char_boundary(SHOWN_VALUE_BYTES_MAX)].to_owned(),
            ),
            Err(_) => ShownContent::Hex(hex::encode(
                &bytes[..bytes.len().min(SHOWN_VALUE_BYTES_MAX)],
            )),
        };
        ShownValue {
            content,
            size: bytes.len(),
            expires: expires_ms.map(BackupTime),
        }
    }
}
