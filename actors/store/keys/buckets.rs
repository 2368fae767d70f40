//! The id of every bucket that has had a partition here, by its tag.
//!
//! ```text
//! tag[8]  →  bucket[32] ‖ checksum[2]
//! ```
//!
//! A bucket's tag is the first eight bytes of its id. The rows of partitions have the tag instead
//! of the id. The control plane refuses an id whose tag is taken.

use super::{short_checksum, verified};
use crate::StoreError;
use crate::rows::{Keyspace, RowView, damaged};
use troupe_base::ids::BucketId;

pub(crate) const NAME: &str = "buckets";

/// The bytes of an id by which the index tells buckets apart.
pub const TAG_BYTES: usize = 8;

/// A bucket's tag, which is the key of its row.
pub(crate) fn tag(bucket: &BucketId) -> &[u8] {
    &bucket.0[..TAG_BYTES]
}

/// The row's content.
pub(crate) fn encode(bucket: BucketId) -> Vec<u8> {
    [&bucket.0[..], &short_checksum(tag(&bucket), &bucket.0)].concat()
}

/// The inverse of [`encode`]; `None` if the row is damaged.
pub(crate) fn decode(tag: &[u8], row: &[u8]) -> Option<BucketId> {
    verified(tag, row)?.try_into().ok().map(BucketId)
}

/// The bucket with this tag; `None` if it has no row.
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

    /// A view that knows one bucket.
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
