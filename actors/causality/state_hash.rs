//! The hashes of an item: the state hashes with which replicas compare their states, and the `ETag`
//! that clients see.

use super::Dot;
use super::item::{Item, Value};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

impl Item<'_> {
    /// Returns a hash of the siblings' dots, and of which siblings are tombstones. Returns 0 for an
    /// item without siblings, such as an item that has no row.
    ///
    /// The context is not hashed: equal contexts do not imply equal states, and equal states may
    /// have different contexts because shard clocks differ. The values are not hashed because a dot
    /// identifies its value. Nodes exchange this hash, so the algorithm must never change. The hash
    /// needs no key because clients cannot choose dots.
    ///
    /// Reads compare this hash between replicas. The hash changes when a value is replaced by its
    /// expiry tombstone, as it does for any other deletion.
    pub fn state_hash(&self) -> u64 {
        self.hash_with(self.siblings(), is_deleted)
    }

    /// Like [`Item::state_hash`], but hashes only the siblings that are visible to a reader.
    fn shown_hash(&self) -> u64 {
        self.hash_with(self.shown_siblings(), is_deleted)
    }

    /// Like [`Item::state_hash`], but hashes each value's kind as it was originally written,
    /// including its expiry time. This hash does not change when a value expires, so anti-entropy
    /// finds no difference between replicas that delete the value at different times.
    pub fn written_hash(&self) -> u64 {
        self.hash_with(self.siblings(), |value| match value {
            Value::Bytes(_) => 0,
            Value::Tombstone => 1,
            Value::Expiring(_, expiry) | Value::Expired(expiry) => 2 + expiry.unix_ms(),
        })
    }

    fn hash_with<'v>(
        &self,
        siblings: impl Iterator<Item = (Dot, &'v Value<'v>)>,
        kind: impl Fn(&Value<'_>) -> u64,
    ) -> u64 {
        let mut hash = 0;
        for (dot, value) in siblings {
            hash = mixed(hash, dot.writer.0);
            hash = mixed(hash, dot.time);
            hash = mixed(hash, kind(value));
        }
        hash
    }
}

fn is_deleted(value: &Value<'_>) -> u64 {
    u64::from(value.bytes().is_none())
}

/// Mixes one word into the hash with the finaliser of `SplitMix64` (Steele, Lea, Flood: "Fast
/// Splittable Pseudorandom Number Generators", 2014, after Stafford's variant 13).
fn mixed(hash: u64, word: u64) -> u64 {
    let mut z = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// An entity tag that identifies a version of an item, and is the same on every replica. Its text
/// form is 16 hexadecimal digits in double quotes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ETag(#[serde(with = "postcard::fixint::le")] pub u64);

/// The error for text that does not have the format of Troupe's [`ETag`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an ETag is 16 lower-case hexadecimal digits in double quotes")]
pub struct MalformedETag;

impl ETag {
    /// The tag of every item that has no value. Deleted items share it with items that were never
    /// written, so garbage-collecting a tombstone does not change an item's tag.
    pub const ABSENT: ETag = ETag(0);

    /// A tag that matches no item. It replaces a client-supplied tag that Troupe cannot have
    /// issued.
    pub const UNMATCHED: ETag = ETag(u64::MAX);

    /// Parses a tag from 16 lower-case hexadecimal digits without quotes.
    pub fn from_digits(digits: &str) -> Result<ETag, MalformedETag> {
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if digits.len() != 16 || !digits.bytes().all(is_digit) {
            return Err(MalformedETag);
        }
        u64::from_str_radix(digits, 16)
            .map(ETag)
            .map_err(|_| MalformedETag)
    }

    /// Returns the tag as text, including the quotes. This does not allocate, because every read
    /// calls it.
    pub fn to_ascii(self) -> [u8; 18] {
        let mut text = [b'"'; 18];
        hex::encode_to_slice(self.0.to_be_bytes(), &mut text[1..17])
            .expect("8 bytes are 16 digits");
        text
    }
}

impl fmt::Display for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.to_ascii()))
    }
}

impl FromStr for ETag {
    type Err = MalformedETag;

    fn from_str(text: &str) -> Result<ETag, MalformedETag> {
        let digits = text
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        ETag::from_digits(digits.ok_or(MalformedETag)?)
    }
}

impl Item<'_> {
    /// Returns the item's entity tag: [`ETag::ABSENT`] if the item has only tombstones, and
    /// otherwise a hash of the dots that are visible to a reader. Dots are never reused, so writing
    /// the same bytes again results in a different tag.
    pub fn etag(&self) -> ETag {
        if self.is_tombstone() {
            ETag::ABSENT
        } else {
            ETag(self.shown_hash().clamp(1, u64::MAX - 1))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_has_exactly_one_text() {
        assert_eq!(ETag(0xab).to_string(), r#""00000000000000ab""#);
        assert_eq!(r#""00000000000000ab""#.parse(), Ok(ETag(0xab)));
        for text in [
            "00000000000000ab",
            r#""00000000000000AB""#,
            r#""+0000000000000ab""#,
            r#""ab""#,
            "\"",
            "",
        ] {
            assert_eq!(text.parse::<ETag>(), Err(MalformedETag), "{text}");
        }
    }
}
