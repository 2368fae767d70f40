//! Checksums over each shard's rows in `shards`: its metadata and its register.
//!
//! A hidden row leaves no trace. The tree therefore keeps the XOR of the rows' checksums for each shard, and updates it
//! in the transaction that changes them. Opening the store reads these rows anyway, and verifies them. The sums are
//! valid only if the row `sums` equals the row `applied`, with which
//! they are always written.
//!
//! ```text
//! "sums"             →  the row "applied" as it was then
//! "sums" ‖ group u8  →  sum u64 BE [64] of the group's shards ‖ CRC32C of them, u32 BE
//! ```
//!
//! The rows are short enough to fit into a tree that has only single free pages left.

use crate::StoreError;
use crate::keys::environment::SUMS_KEY;
use crate::keys::shards;
use crate::rows::{Keyspace, RowChange, RowView};
use std::collections::BTreeSet;
use std::ops::Bound;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::SHARD_COUNT;

const GROUP_SHARDS: usize = 64;

/// One sum for each shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ShardSums(Vec<u64>);

impl Default for ShardSums {
    fn default() -> ShardSums {
        ShardSums(vec![0; SHARD_COUNT])
    }
}

impl ShardSums {
    /// The sums of the rows that `view` returns.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub(crate) fn of(view: &impl RowView) -> Result<ShardSums, StoreError> {
        let mut sums = ShardSums::default();
        for row in view.range(Keyspace::Shards, (Bound::Unbounded, Bound::Unbounded), false)? {
            let (key, row) = row?;
            sums.toggle(key, row);
        }
        Ok(sums)
    }

    /// Adds a row to its shard's sum, or removes it again.
    fn toggle(&mut self, key: &[u8], row: &[u8]) {
        if let Some(shard) = shards::shard_of(key) {
            let of_key = crc32c::crc32c_append(Keyspace::Shards as u32, key);
            self.0[shard.index()] ^= u64::from(of_key) << 32 | u64::from(crc32c::crc32c_append(of_key, row));
        }
    }

    /// Updates the sums for `changes`. `view` is the tree before them.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub(crate) fn follow<'r>(
        &mut self,
        view: &impl RowView,
        changes: impl Iterator<Item = RowChange<'r>>,
    ) -> Result<(), StoreError> {
        for RowChange { keyspace, key, value } in changes {
            if keyspace == Keyspace::Shards {
                let old = view.row(keyspace, key)?;
                old.into_iter().chain(value).for_each(|row| self.toggle(key, row));
            }
        }
        Ok(())
    }

    /// The shards whose sums differ.
    pub(crate) fn differing(&self, other: &ShardSums) -> BTreeSet<ShardIndex> {
        ShardIndex::all().filter(|shard| self.0[shard.index()] != other.0[shard.index()]).collect()
    }

    /// Encodes the rows that differ from `before`, or all rows without it.
    pub(crate) fn rows_since(&self, before: Option<&ShardSums>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let before = |first: usize| before.map(|before| &before.0[first..first + GROUP_SHARDS]);
        let groups = self.0.chunks_exact(GROUP_SHARDS).zip((0..).step_by(GROUP_SHARDS));
        let changed = groups.filter(|(sums, first)| before(*first) != Some(*sums));
        changed.map(|(sums, first)| (key((first / GROUP_SHARDS) as u8), encode(sums))).collect()
    }

    /// Reads the stored sums. A missing or damaged row yields sums that almost certainly mismatch.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub(crate) fn read(view: &impl RowView) -> Result<ShardSums, StoreError> {
        let mut sums = Vec::with_capacity(SHARD_COUNT);
        for group in 0..(SHARD_COUNT / GROUP_SHARDS) as u8 {
            let row = view.row(Keyspace::Environment, &key(group))?;
            sums.extend(row.and_then(decode).unwrap_or([u64::MAX; GROUP_SHARDS]));
        }
        Ok(ShardSums(sums))
    }
}

fn key(group: u8) -> Vec<u8> {
    [SUMS_KEY, &[group]].concat()
}

fn encode(sums: &[u64]) -> Vec<u8> {
    let mut row: Vec<u8> = sums.iter().flat_map(|sum| sum.to_be_bytes()).collect();
    row.extend(crc32c::crc32c(&row).to_be_bytes());
    row
}

fn decode(row: &[u8]) -> Option<[u64; GROUP_SHARDS]> {
    let (body, sum) = row.split_last_chunk()?;
    let (sums, _) = body.as_chunks::<8>();
    let sums: Vec<u64> = sums.iter().map(|sum| u64::from_be_bytes(*sum)).collect();
    sums.try_into().ok().filter(|_| u32::from_be_bytes(*sum) == crc32c::crc32c(body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Epoch;
    use crate::memory::MemoryTree;
    use crate::tree::Tree;
    use proptest::prelude::*;

    fn sums(rows: &[(u16, u8)]) -> ShardSums {
        let mut sums = ShardSums::default();
        rows.iter().for_each(|(shard, row)| sums.toggle(&(shard % 1024).to_be_bytes(), &[*row]));
        sums
    }

    fn write(tree: &MemoryTree, rows: &[(Vec<u8>, Vec<u8>)]) {
        let change = |(key, row)| RowChange { keyspace: Keyspace::Environment, key, value: Some(row) };
        tree.apply(&mut rows.iter().map(|(key, row)| (&key[..], &row[..])).map(change)).unwrap();
    }

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let rows = sums(&[(1, 7), (0x0302, 8)]).rows_since(Some(&ShardSums::default()));
        // A sum that is 0 as a point.
        let scanned = |row: &[u8]| hex::encode(row).replace(&"0".repeat(16), ".");
        let rows: Vec<_> = rows.iter().map(|(key, row)| (hex::encode(key), scanned(row))).collect();
        let first = format!(".37ed5c484d229f95{}8afdfcae", ".".repeat(62));
        let second = format!("..105a0725cdf8cb5b{}fa1d5061", ".".repeat(61));
        assert_eq!(rows, [("73756d7300".to_owned(), first), ("73756d730c".to_owned(), second)]);
        let row = encode(&[7; GROUP_SHARDS]);
        assert_eq!(decode(&row), Some([7; GROUP_SHARDS]));
        for at in 0..row.len() {
            let mut damaged = row.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn checksums_are_read_as_they_were_written_and_updated(rows: Vec<(u16, u8)>, more: Vec<(u16, u8)>) {
            let tree = MemoryTree::new(Epoch(1));
            let first = sums(&rows);
            write(&tree, &first.rows_since(None));
            prop_assert_eq!(&ShardSums::read(&tree.view().unwrap()), &Ok(first.clone()));
            let second = sums(&[rows, more].concat());
            write(&tree, &second.rows_since(Some(&first)));
            prop_assert_eq!(ShardSums::read(&tree.view().unwrap()), Ok(second));
        }

        #[test]
        fn a_missing_row_changes_the_checksum_of_its_shard(
            rows in prop::collection::btree_set((0..1024_u16, any::<u8>()), 1..20), missing: prop::sample::Index,
        ) {
            let mut rows: Vec<_> = rows.into_iter().collect();
            let whole = sums(&rows);
            let (shard, _) = rows.remove(missing.index(rows.len()));
            let lost = whole.differing(&sums(&rows));
            prop_assert_eq!(lost.into_iter().map(ShardIndex::index).collect::<Vec<_>>(), [usize::from(shard)]);
        }

        #[test]
        fn any_row_is_read_without_panic(row: Vec<u8>) {
            let _ = decode(&row);
        }
    }
}
