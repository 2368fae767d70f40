//! The layout of item rows.
//!
//! ```text
//! hash[16] ‖ sort key  →  2 ‖ checksum u32 BE ‖ changed u64 BE ‖ postcard(Item)
//!                         3 ‖ checksum u32 BE ‖ changed u64 BE ‖ n u32 BE ‖ (sibling u32 BE ‖ checksum u32 BE)[n] ‖ postcard(Item)
//! ```
//!
//! The second kind of row omits the values of n siblings, which it lists by ascending zero-based
//! index. These values are empty in the encoded item, and are stored *out of line* in separate rows
//! ([`values`](super::values)). Their checksums are stored in the item's row.
//!
//! A partition is a contiguous range of rows in sort key order. Segments and shards are contiguous
//! too, because the top bits of the hash select them. The checksum is the CRC32C of the key and the
//! rest of the row, so a row under the wrong key counts as damaged.

use super::raw_bounds;
use crate::range::KeyRange;
use crate::{SequenceNumber, StoreError, StoredItem};
use bytes::Bytes;
use std::ops::Bound;
use troupe_base::ids::{PartitionHash, SortKey};
use troupe_base::limits::SORT_KEY_BYTES_MAX;
use troupe_causality::Item;

pub(crate) const NAME: &str = "items";

const HASH_BYTES: usize = 16;

/// The first byte of an item row that contains all of the item's values.
const INLINE: u8 = 2;

/// The first byte of an item row whose large values are stored in separate rows (out of line).
const OUT_OF_LINE: u8 = 3;

const CHECKSUM_AT: usize = 1;
const CHANGED_AT: usize = 5;
const ITEM_AT: usize = 13;
const REFERENCES_AT: usize = 17;
const REFERENCE_BYTES: usize = 8;

/// An encoded item row. Clones share the bytes, which are copied only by the commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemRow(Bytes);

impl ItemRow {
    /// Encodes `item` with all values inline. `changed` is the sequence number of the change.
    /// `partition` and `sort_key` are included in the row's checksum.
    pub fn new(
        partition: PartitionHash,
        sort_key: &SortKey,
        changed: SequenceNumber,
        item: &Item<'_>,
    ) -> ItemRow {
        let mut row = vec![0; ITEM_AT + item.encoded_bytes()];
        item.encode_into(&mut row[ITEM_AT..]);
        row[0] = INLINE;
        row[CHANGED_AT..ITEM_AT].copy_from_slice(&changed.0.to_be_bytes());
        let key = crc32c::crc32c_append(crc32c::crc32c(&partition.0), sort_key.as_str().as_bytes());
        let checksum = checksum(key, &row);
        row[CHECKSUM_AT..CHANGED_AT].copy_from_slice(&checksum.to_be_bytes());
        ItemRow(Bytes::from(row))
    }

    /// Returns the whole encoded row, including its header.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the encoded item, without the row's header.
    pub fn item(&self) -> Bytes {
        self.0.slice(ITEM_AT..)
    }

    /// Returns the sequence number of the item's change on this node.
    pub fn changed(&self) -> SequenceNumber {
        SequenceNumber(changed(&self.0))
    }
}

/// A reference from an item's row to a large value that is stored in a separate row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OutOfLineValue {
    /// The index of the value among the item's siblings (concurrent values).
    pub(crate) sibling: u32,
    /// The CRC32C of the value's bytes.
    pub(crate) checksum: u32,
}

/// Encodes the row under `key` for an item whose large values are stored in separate rows.
/// `references` lists these values, which must already be empty in `item`.
pub(crate) fn encode_out_of_line(
    key: &[u8],
    changed: SequenceNumber,
    references: &[OutOfLineValue],
    item: &Item<'_>,
) -> Vec<u8> {
    let item_at = REFERENCES_AT + references.len() * REFERENCE_BYTES;
    let mut row = vec![0; item_at + item.encoded_bytes()];
    item.encode_into(&mut row[item_at..]);
    row[0] = OUT_OF_LINE;
    row[CHANGED_AT..ITEM_AT].copy_from_slice(&changed.0.to_be_bytes());
    // The count is less than the row's length, which is less than 2^32.
    row[ITEM_AT..REFERENCES_AT].copy_from_slice(&(references.len() as u32).to_be_bytes());
    let (places, _) = row[REFERENCES_AT..item_at].as_chunks_mut::<REFERENCE_BYTES>();
    for (place, reference) in places.iter_mut().zip(references) {
        place[..4].copy_from_slice(&reference.sibling.to_be_bytes());
        place[4..].copy_from_slice(&reference.checksum.to_be_bytes());
    }
    let checksum = checksum(crc32c::crc32c(key), &row);
    row[CHECKSUM_AT..CHANGED_AT].copy_from_slice(&checksum.to_be_bytes());
    row
}

/// Verifies and decodes the item row under `key`. Also returns the references to the values that
/// are stored in separate rows (out of line), which are empty in the returned item.
///
/// # Errors
/// [`StoreError::Corrupt`] if the checksum does not match the key and content, or if the row is
/// malformed.
pub(crate) fn decode<'r>(
    key: &[u8],
    row: &'r [u8],
) -> Result<(StoredItem<'r>, Vec<OutOfLineValue>), StoreError> {
    let is_intact = row.len() > ITEM_AT
        && row[CHECKSUM_AT..CHANGED_AT] == checksum(crc32c::crc32c(key), row).to_be_bytes();
    let parts = if is_intact { split(row) } else { None };
    let (references, item) = parts.ok_or_else(|| corrupt(key))?;
    let item = Item::decode(item).ok_or_else(|| corrupt(key))?;
    Ok((
        StoredItem {
            changed: SequenceNumber(changed(row)),
            item,
        },
        references,
    ))
}

/// Decodes a freshly encoded inline row, without verifying it.
pub(crate) fn decode_inline(row: &[u8]) -> Option<(SequenceNumber, Item<'_>)> {
    Some((
        SequenceNumber(changed(row)),
        Item::decode(row.get(ITEM_AT..)?)?,
    ))
}

/// Splits a row into its out-of-line references and the encoded item.
fn split(row: &[u8]) -> Option<(Vec<OutOfLineValue>, &[u8])> {
    match *row.first()? {
        INLINE => Some((Vec::new(), row.get(ITEM_AT..)?)),
        OUT_OF_LINE => {
            let count = u32::from_be_bytes(*row.get(ITEM_AT..)?.first_chunk()?) as usize;
            let item_at = REFERENCES_AT.checked_add(count.checked_mul(REFERENCE_BYTES)?)?;
            let (list, _) = row
                .get(REFERENCES_AT..item_at)?
                .as_chunks::<REFERENCE_BYTES>();
            let references = list.iter().map(|&[a, b, c, d, e, f, g, h]| OutOfLineValue {
                sibling: u32::from_be_bytes([a, b, c, d]),
                checksum: u32::from_be_bytes([e, f, g, h]),
            });
            Some((references.collect(), row.get(item_at..)?))
        }
        _ => None,
    }
}

/// Returns the corruption error for the item row under `key`. The error names the partition's hash
/// and the sort key.
pub(crate) fn corrupt(key: &[u8]) -> StoreError {
    match (hash_of(key), sort_key(key)) {
        (Some(hash), Some(sort_key)) => StoreError::Corrupt {
            keyspace: NAME,
            key: format!("{} {sort_key:?}", hex::encode(hash.0)),
        },
        (Some(_) | None, None) | (None, Some(_)) => StoreError::corrupt(NAME, key),
    }
}

/// Computes an item row's checksum, which covers the row's key and all of `row` except the checksum
/// field. `key` is the CRC32C of the row's key. `row` must be at least as long as its header.
fn checksum(key: u32, row: &[u8]) -> u32 {
    crc32c::crc32c_append(
        crc32c::crc32c_append(key, &row[..CHECKSUM_AT]),
        &row[CHANGED_AT..],
    )
}

fn changed(row: &[u8]) -> u64 {
    row.get(CHANGED_AT..)
        .and_then(<[u8]>::first_chunk)
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Overwrites the buffer `key` with an item's row key: the partition hash followed by the sort key.
pub(crate) fn write_key(key: &mut Vec<u8>, partition: PartitionHash, sort_key: &str) {
    key.clear();
    key.extend_from_slice(&partition.0);
    key.extend_from_slice(sort_key.as_bytes());
}

/// The sort key in a row's key; `None` if the key is malformed.
pub(crate) fn sort_key(key: &[u8]) -> Option<&str> {
    let sort_key = std::str::from_utf8(key.get(HASH_BYTES..)?).ok()?;
    (1..=SORT_KEY_BYTES_MAX)
        .contains(&sort_key.len())
        .then_some(sort_key)
}

/// The partition hash in a row's key; `None` if the key is too short.
pub(crate) fn hash_of(key: &[u8]) -> Option<PartitionHash> {
    key.first_chunk().copied().map(PartitionHash)
}

/// Returns the raw key bounds for a partition's items whose sort keys are in `range`.
pub(crate) fn bounds(
    partition: PartitionHash,
    range: &KeyRange,
) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    raw_bounds(&partition.0, SORT_KEY_BYTES_MAX, range)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use troupe_base::ids::WriterId;
    use troupe_causality::{Context, Dot, Item, Value};

    fn key(partition: [u8; 16], sort_key: &str) -> Vec<u8> {
        let mut key = vec![9; 40];
        write_key(&mut key, PartitionHash(partition), sort_key);
        key
    }

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let key = key(
            [
                0x79, 0xf0, 0xb9, 0x21, 0xe7, 0x15, 0xcd, 0xb1, 0x8c, 9, 0x7e, 0x3e, 0x1a, 0x4b,
                0x9e, 0x16,
            ],
            "üx",
        );
        assert_eq!(hex::encode(key), "79f0b921e715cdb18c097e3e1a4b9e16c3bc78");
        let mut item = Item::empty();
        let context = Context::empty();
        item.write(
            Dot {
                writer: WriterId(0x0102),
                time: 300,
            },
            &context,
            Value::Bytes(b"ab".as_slice().into()),
        );
        item.write(
            Dot {
                writer: WriterId(0x0102),
                time: 301,
            },
            &context,
            Value::Tombstone,
        );
        assert_eq!(
            hex::encode(item.encode()),
            "0102010000000000000002ac0201026162ad0200"
        );
        let row = ItemRow::new(
            PartitionHash([7; 16]),
            &SortKey::new("s").unwrap(),
            SequenceNumber(301),
            &item,
        );
        assert_eq!(
            hex::encode(row.as_bytes()),
            "02b1b797ea000000000000012d0102010000000000000002ac0201026162ad0200"
        );
    }

    #[test]
    fn the_bytes_of_a_row_with_out_of_line_values_never_change() {
        let mut item = Item::empty();
        let empty = Value::Bytes(b"".as_slice().into());
        item.write(
            Dot {
                writer: WriterId(1),
                time: 2,
            },
            &Context::empty(),
            empty,
        );
        let references = vec![OutOfLineValue {
            sibling: 0,
            checksum: 0x0102_0304,
        }];
        let row = encode_out_of_line(b"key", SequenceNumber(301), &references, &item);
        assert_eq!(
            hex::encode(&row),
            "033c7aa7b4000000000000012d0000000100000000010203040101000000000000000001020100"
        );
        assert_eq!(
            decode(b"key", &row),
            Ok((
                StoredItem {
                    changed: SequenceNumber(301),
                    item
                },
                references
            ))
        );
        for at in 0..row.len() {
            let mut damaged = row.clone();
            damaged[at] ^= 0x80;
            assert!(decode(b"key", &damaged).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_row_without_a_sort_key_is_not_an_item() {
        assert_eq!(sort_key(&[1; 15]), None);
        assert_eq!(sort_key(&[1; 16]), None);
        assert_eq!(sort_key(&[&[1; 16][..], &[0xff]].concat()), None);
    }

    proptest! {
        #[test]
        fn a_key_is_read_as_it_was_written(partition: [u8; 16], name in "\\PC{1,200}") {
            let key = key(partition, &name);
            prop_assert_eq!(sort_key(&key), Some(name.as_str()));
        }

        #[test]
        fn a_row_is_read_as_it_was_written(partition: [u8; 16], name in "\\PC{1,20}", time in 1..u64::MAX, at: u64) {
            let key = key(partition, &name);
            let sort_key = SortKey::new(&name).unwrap();
            let mut item = Item::empty();
            item.write(Dot { writer: WriterId(1), time }, &Context::empty(), Value::Bytes(b"v".as_slice().into()));
            let row = ItemRow::new(PartitionHash(partition), &sort_key, SequenceNumber(at), &item);
            let encoded = row.item();
            prop_assert_eq!(Item::decode(&encoded), Some(item.clone()));
            prop_assert_eq!(row.changed(), SequenceNumber(at));
            prop_assert_eq!(decode(&key, row.as_bytes()), Ok((StoredItem { changed: SequenceNumber(at), item }, Vec::new())));
        }

        #[test]
        fn a_row_with_any_one_bit_changed_is_corrupt_and_so_is_one_under_another_key(
            at: prop::sample::Index, bit in 0..8u8,
        ) {
            let sort_key = SortKey::new("s").unwrap();
            let mut item = Item::empty();
            item.write(Dot { writer: WriterId(1), time: 1 }, &Context::empty(), Value::Bytes(b"v".as_slice().into()));
            let row = ItemRow::new(PartitionHash([7; 16]), &sort_key, SequenceNumber(1), &item);
            prop_assert!(decode(&key([7; 16], "t"), row.as_bytes()).is_err());
            let mut damaged = row.as_bytes().to_vec();
            let at = at.index(damaged.len());
            damaged[at] ^= 1 << bit;
            let key = key([7; 16], "s");
            prop_assert_eq!(decode(&key, &damaged), Err(corrupt(&key)));
            damaged.truncate(at);
            prop_assert!(decode(&key, &damaged).is_err());
        }

        #[test]
        fn rows_are_ordered_by_hash_and_then_by_the_bytes_of_the_sort_key(
            a in (any::<[u8; 16]>(), "\\PC{1,8}"), b in (any::<[u8; 16]>(), "\\PC{1,8}"), same_place: bool,
        ) {
            let b = if same_place { (a.0, b.1) } else { b };
            prop_assert_eq!(key(a.0, &a.1).cmp(&key(b.0, &b.1)), (a.0, a.1.as_bytes()).cmp(&(b.0, b.1.as_bytes())));
        }
    }
}
