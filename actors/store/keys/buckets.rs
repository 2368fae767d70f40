//! The `buckets` keyspace, which maps a bucket's tag to its full id, for every bucket that has had
//! a partition in this store.
//!
//! ```text
//! tag[8]  →  bucket[32] ‖ checksum[2]
//! ```
//!
//! A bucket's *tag* is the first eight bytes of its id. Partition rows contain the tag instead of
//! the full id. The control plane rejects a bucket id whose tag is already in use.

use super::{short_checksum, verified};
use crate::StoreError;
use crate::rows::{Keyspace, RowView, damaged};
use troupe_base::ids::BucketId;

pub(crate) const NAME: &str = "buckets";

/// The length of a bucket's tag: the prefix of the bucket id that identifies the bucket in the
/// partition index.
pub const TAG_BYTES: usize = 8;

/// Returns a bucket's tag (the first eight bytes of its id), which is the key of the bucket's row.
pub(crate) fn tag(bucket: &BucketId) -> &[u8] {
    &bucket.0[..TAG_BYTES]
}

/// Encodes a bucket's row: the full bucket id and a checksum.
pub(crate) fn encode(bucket: BucketId) -> Vec<u8> {
    [&bucket.0[..], &short_checksum(tag(&bucket), &bucket.0)].concat()
}

/// Decodes the full bucket id from `row`, whose key is `tag`. Returns `None` if the checksum or the
/// length is wrong.
pub(crate) fn decode(tag: &[u8], row: &[u8]) -> Option<BucketId> {
    verified(tag, row)?.try_into().ok().map(BucketId)
}

/// Returns the full id of the bucket whose id begins with `tag`, or `None` if the store has no row
/// for the tag.
///
/// # Errors
/// [`StoreError`].
pub(crate) fn read(view: &impl RowView, tag: &[u8]) -> Result<Option<BucketId>, StoreError> {
    let Some(row) = view.row(Keyspace::Buckets, tag)? else {
        return Ok(None);
    };
    decode(tag, row)
        .map(Some)
        .ok_or_else(|| damaged(view, NAME, tag))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::rows::RowChange;
    use crate::tests::{MemorySnapshot, MemoryTree};
    use crate::tree::Tree;

    /// Returns a view of a tree that contains only the row of `bucket`.
    pub(in crate::keys) fn view_with(bucket: BucketId) -> MemorySnapshot {
        let tree = MemoryTree::default();
        let row = encode(bucket);
        let row = RowChange {
            keyspace: Keyspace::Buckets,
            key: tag(&bucket),
            value: Some(&row),
        };
        tree.apply(&mut std::iter::once(row)).unwrap();
        tree.view().unwrap()
    }

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let bucket = BucketId(std::array::from_fn(|at| at as u8));
        assert_eq!(tag(&bucket), [0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(verified(tag(&bucket), &encode(bucket)), Some(&bucket.0[..]));
        assert_eq!(read(&view_with(bucket), tag(&bucket)), Ok(Some(bucket)));
        assert_eq!(read(&view_with(bucket), &[7; 8]), Ok(None));
    }
}
