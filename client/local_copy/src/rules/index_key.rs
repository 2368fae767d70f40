//! The keys of indexes, and their encoding as bytes that sort like the keys.
//!
//! ```text
//! null, false, true   01, 02, 03
//! number              04, then binary64 in big-endian order: all bits inverted if negative, else the sign bit set
//! text                05, then each byte of UTF-8 plus one, then 00
//! key                 its parts
//! entry               its key, 00, the partition key as text, the sort key as text
//! ```

use super::key_range::KeyRange;
use crate::{Error, ItemKey, Range, Result};

/// A key in an index. Keys are ordered part by part, and a key sorts before its extensions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IndexKey(pub Vec<KeyPart>);

/// One part of an [`IndexKey`]. The kinds sort in this order.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyPart {
    /// The lowest part.
    Null,
    /// `false` sorts before `true`.
    Bool(bool),
    /// A number other than NaN. -0 equals 0.
    Number(f64),
    /// Text, ordered by code point.
    Text(String),
}

const END: u8 = 0;
const NULL: u8 = 1;
const FALSE: u8 = 2;
const TRUE: u8 = 3;
const NUMBER: u8 = 4;
const TEXT: u8 = 5;
const SIGN: u64 = 1 << 63;

impl IndexKey {
    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for part in &self.0 {
            match part {
                KeyPart::Null => bytes.push(NULL),
                KeyPart::Bool(false) => bytes.push(FALSE),
                KeyPart::Bool(true) => bytes.push(TRUE),
                KeyPart::Number(number) if number.is_nan() => {
                    return Err(Error::invalid("an index key cannot contain NaN"));
                }
                KeyPart::Number(number) => {
                    // Adding zero turns -0 into 0.
                    let bits = (number + 0.0).to_bits();
                    bytes.push(NUMBER);
                    bytes.extend(if bits & SIGN == 0 { bits | SIGN } else { !bits }.to_be_bytes());
                }
                KeyPart::Text(text) => push_text(&mut bytes, text),
            }
        }
        Ok(bytes)
    }

    /// Returns the entry of `item` under this key.
    pub(crate) fn entry(&self, item: &ItemKey) -> Result<Vec<u8>> {
        let mut bytes = self.encode()?;
        bytes.push(END);
        push_text(&mut bytes, &item.partition_key);
        push_text(&mut bytes, &item.sort_key);
        Ok(bytes)
    }

    /// Returns the key of an entry, or `None` if the entry is damaged.
    pub(crate) fn of_entry(mut entry: &[u8]) -> Option<Self> {
        let mut parts = Vec::new();
        loop {
            parts.push(match *entry.split_off_first()? {
                END => return Some(Self(parts)),
                NULL => KeyPart::Null,
                FALSE => KeyPart::Bool(false),
                TRUE => KeyPart::Bool(true),
                NUMBER => {
                    let bits = u64::from_be_bytes(entry.split_off(..8)?.try_into().ok()?);
                    KeyPart::Number(f64::from_bits(if bits & SIGN == 0 {
                        !bits
                    } else {
                        bits ^ SIGN
                    }))
                }
                TEXT => {
                    let length = entry.iter().position(|byte| *byte == END)?;
                    let text = entry.split_off(..=length)?[..length]
                        .iter()
                        .map(|byte| byte - 1);
                    KeyPart::Text(String::from_utf8(text.collect()).ok()?)
                }
                _ => return None,
            });
        }
    }
}

/// Returns the entries whose keys are within the bounds of `range`. A prefix consists of whole parts.
pub(crate) fn entries_within(range: &Range<IndexKey>) -> Result<KeyRange> {
    // The entries of a key begin with that key and `END`, so they lie between the key and its first extension.
    let beyond = |key: &IndexKey| key.encode().map(|bytes| [bytes, vec![NULL]].concat());

    let mut entries = KeyRange::default();
    if let Some(prefix) = &range.prefix {
        entries = entries.with_prefix(prefix.encode()?);
    }
    if let Some(start) = &range.start {
        entries = if range.reverse {
            entries.below(beyond(start)?)
        } else {
            entries.at_least(start.encode()?)
        };
    }
    if let Some(end) = &range.end {
        entries = if range.reverse {
            entries.at_least(beyond(end)?)
        } else {
            entries.below(end.encode()?)
        };
    }
    Ok(entries)
}

fn push_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.push(TEXT);
    bytes.extend(text.bytes().map(|byte| byte + 1));
    bytes.push(END);
}

impl<Part: Into<KeyPart>, const N: usize> From<[Part; N]> for IndexKey {
    fn from(parts: [Part; N]) -> Self {
        Self(parts.map(Into::into).into())
    }
}

impl From<bool> for KeyPart {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<f64> for KeyPart {
    fn from(number: f64) -> Self {
        Self::Number(number)
    }
}

impl From<i32> for KeyPart {
    fn from(number: i32) -> Self {
        Self::Number(number.into())
    }
}

impl From<u32> for KeyPart {
    fn from(number: u32) -> Self {
        Self::Number(number.into())
    }
}

impl From<&str> for KeyPart {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for KeyPart {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn key_of(case: &Value) -> IndexKey {
        let part = |part: &Value| match part {
            Value::Null => KeyPart::Null,
            Value::Bool(value) => KeyPart::Bool(*value),
            Value::Number(number) => KeyPart::Number(number.as_f64().unwrap()),
            Value::String(text) => KeyPart::Text(text.clone()),
            special => KeyPart::Number(special["number"].as_str().unwrap().parse().unwrap()),
        };
        IndexKey(case.as_array().unwrap().iter().map(part).collect())
    }

    #[test]
    fn keys_and_entries_have_the_bytes_of_the_shared_vectors() {
        let vectors: Value =
            serde_json::from_str(include_str!("../../../../tests/vectors/index-keys.json"))
                .unwrap();
        let cases = |name: &str| vectors[name].as_array().unwrap();

        for case in cases("keys").iter().chain(cases("aliases")) {
            let key = key_of(&case["key"]);
            assert_eq!(hex::encode(key.encode().unwrap()), case["hex"], "{key:?}");
            assert_eq!(
                IndexKey::of_entry(&key.entry(&ItemKey::new("p", "s")).unwrap()),
                Some(key)
            );
        }
        for case in cases("entries") {
            let item = ItemKey::new(
                case["partitionKey"].as_str().unwrap(),
                case["sortKey"].as_str().unwrap(),
            );
            assert_eq!(
                hex::encode(key_of(&case["key"]).entry(&item).unwrap()),
                case["hex"]
            );
        }
        assert!(
            cases("refused")
                .iter()
                .all(|key| key_of(key).encode().is_err())
        );
    }
}
