//! The stored form of the [summary](crate::summary), which has the item count and digest of each
//! segment and the totals of each bucket. The summary is stored in rows of the keyspace
//! `environment`, and a journal record stores its changes to the summary in one row.
//!
//! ```text
//! "segments" ‖ shard u16 BE             →  postcard [(index u8, rows varint, digest u64 LE)] ‖ checksum
//! "totals" ‖ bucket[32] ‖ shard u16 BE  →  postcard(BucketTotal) ‖ checksum
//! "has-summary"                         →  1
//! "summary", only in the journal        →  postcard: [(shard varint, index u8, rows varint, digest u64 LE)],
//!                                                    [(bucket, [(shard varint, BucketTotal)])]
//! ```
//!
//! The tree omits segments and totals that are zero. Each checksum is the CRC32C of the key and the
//! content, as u32 BE. The row with a shard's segments takes at most one page, so it can be written
//! even if the tree has no contiguous free pages left.

use super::shards;
use crate::range::successor_of_prefix;
use crate::rows::RowBounds;
use crate::segments::{Segment, SegmentSum, ShardSegments, SummaryChange};
use crate::totals::BucketTotal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::Bound;
use troupe_base::ids::{BucketId, ShardIndex};
use troupe_base::limits::SHARD_SEGMENTS;

pub(crate) const SEGMENTS: &[u8] = b"segments";
pub(crate) const TOTALS: &[u8] = b"totals";
pub(crate) const CHANGE_KEY: &[u8] = b"summary";
/// The key of the row which records that the tree has a complete summary for all shards. If this
/// row is absent, a missing segment sum or bucket total means "unknown" instead of zero.
pub(crate) const COMPLETE_KEY: &[u8] = b"has-summary";

type ChangeRow = (
    Vec<(u16, u8, SegmentSum)>,
    Vec<([u8; 32], Vec<(u16, BucketTotal)>)>,
);

/// Returns the key range of all rows whose keys begin with `prefix`, which is [`SEGMENTS`] or
/// [`TOTALS`].
pub(crate) fn bounds(prefix: &[u8]) -> RowBounds {
    (
        Bound::Included(prefix.to_vec()),
        successor_of_prefix(prefix).map_or(Bound::Unbounded, Bound::Excluded),
    )
}

pub(crate) fn segments_key(shard: ShardIndex) -> Vec<u8> {
    [SEGMENTS, &shards::key(shard)].concat()
}

pub(crate) fn totals_key(bucket: BucketId, shard: ShardIndex) -> Vec<u8> {
    [TOTALS, &bucket.0, &shards::key(shard)].concat()
}

/// Returns the shard in the last two bytes of a "segments" or "totals" key, or `None` if the key is
/// malformed.
pub(crate) fn shard_of(key: &[u8]) -> Option<ShardIndex> {
    shards::shard_of(key.last_chunk::<2>()?)
}

/// Encodes the item counts and digests of a shard's segments, with a checksum. Returns `None` if
/// all segments are empty, in which case no row is stored.
pub(crate) fn encode_segments(key: &[u8], segments: &ShardSegments) -> Option<Vec<u8>> {
    let all = (0..=u8::MAX).zip(segments.iter().copied());
    let used: Vec<(u8, SegmentSum)> = all
        .filter(|(_, sum)| *sum != SegmentSum::default())
        .collect();
    (!used.is_empty()).then(|| seal(key, &used))
}

/// Decodes the item counts and digests of a shard's segments. Returns `None` if the row is damaged.
pub(crate) fn decode_segments(key: &[u8], row: &[u8]) -> Option<ShardSegments> {
    let mut segments = [SegmentSum::default(); SHARD_SEGMENTS];
    for (index, sum) in unseal::<Vec<(u8, SegmentSum)>>(key, row)? {
        segments[usize::from(index)] = sum;
    }
    Some(segments)
}

/// Encodes a bucket's totals for one shard, with a checksum. Returns `None` if the totals are zero,
/// in which case no row is stored.
pub(crate) fn encode_total(key: &[u8], total: BucketTotal) -> Option<Vec<u8>> {
    (total != BucketTotal::default()).then(|| seal(key, &total))
}

/// Decodes a "totals" row into the bucket's id and the bucket's totals for one shard. Returns
/// `None` if the row is damaged.
pub(crate) fn decode_total(key: &[u8], row: &[u8]) -> Option<(BucketId, BucketTotal)> {
    Some((
        BucketId(*key.strip_prefix(TOTALS)?.first_chunk()?),
        unseal(key, row)?,
    ))
}

pub(crate) fn encode_change(change: &SummaryChange) -> Vec<u8> {
    let number = |shard| u16::from_be_bytes(shards::key(shard));
    let segments = change
        .segments
        .iter()
        .map(|(at, sum)| (number(at.shard), at.index, *sum));
    let mut row: ChangeRow = (segments.collect(), Vec::new());
    for (&(bucket, shard), &total) in &change.totals {
        match row.1.last_mut() {
            Some((last, totals)) if *last == bucket.0 => totals.push((number(shard), total)),
            Some(_) | None => row.1.push((bucket.0, vec![(number(shard), total)])),
        }
    }
    to_bytes(&row)
}

/// Decodes the summary change in `row` and merges it into `change`, overwriting the older entries
/// for the same segments and totals. Returns `None` if the row is malformed.
pub(crate) fn decode_change(row: &[u8], change: &mut SummaryChange) -> Option<()> {
    let (segments, buckets): ChangeRow = postcard::from_bytes(row).ok()?;
    for (shard, index, sum) in segments {
        change.segments.insert(
            Segment {
                shard: ShardIndex::new(shard.into())?,
                index,
            },
            sum,
        );
    }
    for (bucket, totals) in buckets {
        for (shard, total) in totals {
            change
                .totals
                .insert((BucketId(bucket), ShardIndex::new(shard.into())?), total);
        }
    }
    Some(())
}

fn to_bytes(content: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(content).expect("a vector takes every byte, and a summary is lists of numbers")
}

fn seal(key: &[u8], content: &impl Serialize) -> Vec<u8> {
    let mut row = to_bytes(content);
    row.extend(checksum(key, &row));
    row
}

fn unseal<T: DeserializeOwned>(key: &[u8], row: &[u8]) -> Option<T> {
    let (body, _) = row
        .split_last_chunk()
        .filter(|(body, sum)| **sum == checksum(key, body))?;
    postcard::from_bytes(body).ok()
}

fn checksum(key: &[u8], body: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), body).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let bucket = BucketId([7; 32]);
        let shard = ShardIndex::new(0x0102).unwrap();
        let sum = SegmentSum {
            rows: 300,
            digest: 5,
        };
        let total = BucketTotal {
            partitions: 1,
            stored_items: 300,
            ..BucketTotal::default()
        };
        let key = segments_key(shard);
        let mut segments = [SegmentSum::default(); SHARD_SEGMENTS];
        assert_eq!(encode_segments(&key, &segments), None);
        segments[9] = sum;
        let row = encode_segments(&key, &segments).unwrap();
        assert_eq!(
            hex::encode(&row[..row.len() - 4]),
            "0109ac020500000000000000"
        );
        assert_eq!(
            (shard_of(&key), decode_segments(&key, &row)),
            (Some(shard), Some(segments))
        );
        assert_eq!(
            decode_segments(&segments_key(ShardIndex::FIRST), &row),
            None,
            "it is another shard's"
        );
        let key = totals_key(bucket, shard);
        let row = encode_total(&key, total).unwrap();
        assert_eq!(hex::encode(&row[..row.len() - 4]), "0100000000ac020000");
        assert_eq!(
            (shard_of(&key), decode_total(&key, &row)),
            (Some(shard), Some((bucket, total)))
        );
        let segments = [(Segment { shard, index: 9 }, sum)].into();
        let change = SummaryChange {
            segments,
            totals: [((bucket, shard), total)].into(),
        };
        let row = encode_change(&change);
        let mut read = SummaryChange::default();
        let expected = format!(
            "01820209ac02050000000000000001{}0182020100000000ac020000",
            "07".repeat(32)
        );
        assert_eq!(hex::encode(&row), expected);
        assert_eq!((decode_change(&row, &mut read), read), (Some(()), change));
    }

    #[test]
    fn the_segments_of_a_shard_fit_into_one_page() {
        let segments = [SegmentSum {
            rows: u32::MAX,
            digest: u64::MAX,
        }; SHARD_SEGMENTS];
        assert!(encode_segments(b"", &segments).unwrap().len() < 4000);
    }

    proptest! {
        #[test]
        fn any_row_is_read_without_panic(key: Vec<u8>, row: Vec<u8>) {
            let _ = (shard_of(&key), decode_segments(&key, &row), decode_total(&key, &row));
            let _ = decode_change(&row, &mut SummaryChange::default());
        }
    }
}
