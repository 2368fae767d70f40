//! The binary encoding of an item, which is used both on disk and between nodes.
//!
//! ```text
//! item    = branches varint ‖ branch* ‖ (writer varint ‖ time varint)*   the pairs are single overwritten dots
//! branch  = writer u64 LE ‖ seen varint ‖ siblings varint ‖ sibling*
//! sibling = time varint ‖ value
//! value   = 0                                          a tombstone
//!         | 1 ‖ length varint ‖ bytes
//!         | 2 ‖ length varint ‖ bytes ‖ expiry varint   bytes that expire
//!         | 3 ‖ expiry varint                           the tombstone of an expired value
//! expiry  = Unix milliseconds + 2^48 × the time to live in seconds, or 0 for an absolute time
//!         + 2^80 × the milliseconds by which an untrusted clock was ahead, nearly always 0
//! ```
//!
//! `seen` is encoded as 0 if it equals the newest sibling's time, as in nearly every item.
//! Otherwise `seen` is larger than that time.

use super::Dot;
use super::item::{Branch, Item, Sibling};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use troupe_base::ids::WriterId;
use troupe_base::limits::TOKEN_WRITERS_MAX;

impl Serialize for Branch<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let seen = if self.newest_time() == Some(self.seen) {
            0
        } else {
            self.seen
        };
        // Writer ids are random, so a varint would only be longer than eight bytes.
        (self.writer.0.to_le_bytes(), seen, &self.siblings).serialize(serializer)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Branch<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Branch<'a>, D::Error> {
        let (writer, seen, siblings) =
            <([u8; 8], u64, Vec<Sibling<'a>>)>::deserialize(deserializer)?;
        let newest = siblings.last().map_or(0, |last| last.time);
        if (1..=newest).contains(&seen) {
            return Err(serde::de::Error::custom(
                "`seen` is neither 0 nor above the newest sibling's time",
            ));
        }
        Ok(Branch {
            writer: WriterId(u64::from_le_bytes(writer)),
            seen: seen.max(newest),
            siblings,
        })
    }
}

impl Serialize for Item<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut parts = serializer.serialize_tuple(1 + self.overwritten.len())?;
        parts.serialize_element(&self.branches)?;
        self.overwritten
            .iter()
            .try_for_each(|dot| parts.serialize_element(&(dot.writer, dot.time)))?;
        parts.end()
    }
}

impl<'a> Item<'a> {
    /// Encodes the item into a vector of exactly the right size.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.encoded_bytes()];
        self.encode_into(&mut bytes);
        bytes
    }

    /// Encodes the item into `bytes`, which must be [`Item::encoded_bytes`] long.
    pub fn encode_into(&self, bytes: &mut [u8]) {
        // Serialising into a slice copies each value at once, while `Extend` would copy it byte by
        // byte.
        postcard::to_slice(self, bytes).expect("the buffer is as long as the item");
    }

    /// Returns the length of the encoded item in bytes, without copying the values.
    pub fn encoded_bytes(&self) -> usize {
        postcard::serialized_size(self).expect("an item is made of what postcard knows")
    }

    /// Returns an upper bound on the encoded size of an item that has `values` siblings, whose
    /// values have `bytes` bytes in total. The bound assumes as many writer ids as a causality
    /// token can contain.
    pub const fn encoded_bytes_max(values: u64, bytes: u64) -> u64 {
        // A 64-bit varint takes up to 10 bytes, a length up to 5 and an expiry up to 19. A writer
        // id takes 8 bytes, and a value's kind takes 1.
        const WRITER: u64 = 8 + 10 + 10;
        const SIBLING: u64 = 10 + 1 + 5 + 19;
        let siblings = values.saturating_mul(SIBLING).saturating_add(bytes);
        siblings.saturating_add(10 + TOKEN_WRITERS_MAX as u64 * WRITER)
    }

    /// Decodes an item that borrows its values from `bytes`. Returns `None` if the bytes are
    /// malformed.
    pub fn decode(bytes: &'a [u8]) -> Option<Item<'a>> {
        let (branches, mut rest) = postcard::take_from_bytes::<Vec<Branch<'a>>>(bytes).ok()?;
        let mut item = Item {
            branches,
            ..Item::empty()
        };
        if !item.is_well_formed() {
            return None;
        }

        // The overwritten dots must be sorted, and must not be covered by a branch.
        while !rest.is_empty() {
            let ((writer, time), after) = postcard::take_from_bytes(rest).ok()?;
            rest = after;
            let dot = Dot { writer, time };
            if item.covers(dot) || item.overwritten.last() > Some(&dot) {
                return None;
            }
            item.overwritten.insert(dot);
        }
        Some(item)
    }

    pub(super) fn is_well_formed(&self) -> bool {
        self.branches.is_sorted_by(|a, b| a.writer < b.writer)
            && self
                .branches
                .iter()
                .all(|branch| branch.siblings.is_sorted_by(|a, b| a.time < b.time))
    }
}
