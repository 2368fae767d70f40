//! Checksums over each shard's rows in `shards`: its metadata and its register. One more covers all
//! rows of the control plane.
//!
//! A hidden row leaves no trace. The tree therefore keeps the XOR of the rows' checksums for each
//! shard, and updates it in the transaction that changes them. Opening the store reads these rows
//! anyway, and verifies them. The sums are valid only if the row `sums` equals the row `applied`,
//! with which they are always written.
//!
//! ```text
//! "sums"             →  the row "applied" as it was then
//! "sums" ‖ group u8  →  sum u64 BE [64] of the group's shards ‖ CRC32C of them, u32 BE
//! "sums" ‖ ff        →  sum u64 BE of the control plane ‖ CRC32C of it, u32 BE
//! ```
//!
//! The rows are short enough to fit into a tree that has only single free pages left.

use crate::keys::environment::{SUMS_KEY, decode_u64s, encode_u64s};
use crate::keys::shards;
use crate::rows::{Keyspace, RowChange, RowView};
use crate::{FailureCause, StoreError};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::ops::Bound;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::SHARD_COUNT;

const GROUP_SHARDS: usize = 64;
const CONTROL_GROUP: u8 = 0xff;

/// One sum for each shard, and one for the control plane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ShardSums {
    shards: Vec<u64>,
    control: u64,
}

impl Default for ShardSums {
    fn default() -> ShardSums {
        ShardSums {
            shards: vec![0; SHARD_COUNT],
            control: 0,
        }
    }
}

impl ShardSums {
    /// The sums of the rows that `view` returns.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub(crate) fn of(view: &impl RowView) -> Result<ShardSums, StoreError> {
        let mut sums = ShardSums::default();
        for row in view.range(
            Keyspace::Shards,
            (Bound::Unbounded, Bound::Unbounded),
            false,
        )? {
            let (key, row) = row?;
            sums.toggle(key, row);
        }
        for row in view.range(
            Keyspace::Control,
            (Bound::Unbounded, Bound::Unbounded),
            false,
        )? {
            let (key, row) = row?;
            sums.toggle_control(key, row);
        }
        Ok(sums)
    }

    /// A CRC would not do: it is linear, so the same flip in two rows would cancel out.
    fn toggle_control(&mut self, key: &[u8], row: &[u8]) {
        let hash = Sha256::new()
            .chain_update((key.len() as u64).to_be_bytes())
            .chain_update(key)
            .chain_update(row)
            .finalize();
        self.control ^= u64::from_be_bytes(std::array::from_fn(|at| hash[at]));
    }

    /// Verifies the rows of the control plane, whose sums are `found`.
    ///
    /// # Errors
    /// [`FailureCause::ControlDamaged`].
    pub(crate) fn verify_control(&self, found: &ShardSums) -> Result<(), StoreError> {
        if self.control != found.control {
            return Err(StoreError::Unreadable(FailureCause::ControlDamaged.into()));
        }
        Ok(())
    }

    /// Adds a row to its shard's sum, or removes it again.
    fn toggle(&mut self, key: &[u8], row: &[u8]) {
        if let Some(shard) = shards::shard_of(key) {
            let of_key = crc32c::crc32c_append(Keyspace::Shards as u32, key);
            self.shards[shard.index()] ^=
                u64::from(of_key) << 32 | u64::from(crc32c::crc32c_append(of_key, row));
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
        for RowChange {
            keyspace,
            key,
            value,
        } in changes
        {
            let toggle = match keyspace {
                Keyspace::Shards => ShardSums::toggle,
                Keyspace::Control => ShardSums::toggle_control,
                _ => continue,
            };
            view.row(keyspace, key)?
                .into_iter()
                .chain(value)
                .for_each(|row| toggle(self, key, row));
        }
        Ok(())
    }

    /// The shards whose sums differ.
    pub(crate) fn differing(&self, other: &ShardSums) -> BTreeSet<ShardIndex> {
        ShardIndex::all()
            .filter(|shard| self.shards[shard.index()] != other.shards[shard.index()])
            .collect()
    }

    /// Encodes the rows that differ from `before`, or all rows without it.
    pub(crate) fn rows_since(&self, before: Option<&ShardSums>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let control = before
            .is_none_or(|before| before.control != self.control)
            .then(|| (key(CONTROL_GROUP), encode_u64s([self.control])));
        let groups = self
            .shards
            .as_chunks::<GROUP_SHARDS>()
            .0
            .iter()
            .zip((0..).step_by(GROUP_SHARDS));
        let before = |first: usize| before.and_then(|before| before.shards[first..].first_chunk());
        let changed = groups.filter(|(sums, first)| before(*first) != Some(*sums));
        changed
            .map(|(sums, first)| (key((first / GROUP_SHARDS) as u8), encode_u64s(*sums)))
            .chain(control)
            .collect()
    }

    /// Reads the stored sums. A missing or damaged row yields sums that almost certainly mismatch.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    pub(crate) fn read(view: &impl RowView) -> Result<ShardSums, StoreError> {
        let mut sums = Vec::with_capacity(SHARD_COUNT);
        for group in 0..(SHARD_COUNT / GROUP_SHARDS) as u8 {
            let row = view.row(Keyspace::Environment, &key(group))?;
            sums.extend(
                row.and_then(decode_u64s)
                    .unwrap_or([u64::MAX; GROUP_SHARDS]),
            );
        }
        let [control] = view
            .row(Keyspace::Environment, &key(CONTROL_GROUP))?
            .and_then(decode_u64s)
            .unwrap_or([u64::MAX]);
        Ok(ShardSums {
            shards: sums,
            control,
        })
    }
}

fn key(group: u8) -> Vec<u8> {
    [SUMS_KEY, &[group]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::MemoryTree;
    use crate::tree::Tree;
    use proptest::prelude::*;

    fn sums(rows: &[(u16, u8)]) -> ShardSums {
        let mut sums = ShardSums::default();
        rows.iter()
            .for_each(|(shard, row)| sums.toggle(&(shard % 1024).to_be_bytes(), &[*row]));
        sums
    }

    fn write(tree: &MemoryTree, rows: &[(Vec<u8>, Vec<u8>)]) {
        let change = |(key, row)| RowChange {
            keyspace: Keyspace::Environment,
            key,
            value: Some(row),
        };
        tree.apply(
            &mut rows
                .iter()
                .map(|(key, row)| (&key[..], &row[..]))
                .map(change),
        )
        .unwrap();
    }

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let rows = sums(&[(1, 7), (0x0302, 8)]).rows_since(Some(&ShardSums::default()));
        // A dot stands for a sum of 0.
        let scanned = |row: &[u8]| hex::encode(row).replace(&"0".repeat(16), ".");
        let rows: Vec<_> = rows
            .iter()
            .map(|(key, row)| (hex::encode(key), scanned(row)))
            .collect();
        let first = format!(".37ed5c484d229f95{}8afdfcae", ".".repeat(62));
        let second = format!("..105a0725cdf8cb5b{}fa1d5061", ".".repeat(61));
        assert_eq!(
            rows,
            [
                ("73756d7300".to_owned(), first),
                ("73756d730c".to_owned(), second)
            ]
        );
        let row = encode_u64s([7; GROUP_SHARDS]);
        assert_eq!(decode_u64s(&row), Some([7; GROUP_SHARDS]));
        for at in 0..row.len() {
            let mut damaged = row.clone();
            damaged[at] ^= 1;
            assert_eq!(decode_u64s::<GROUP_SHARDS>(&damaged), None, "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn checksums_are_read_as_they_were_written_and_updated(rows: Vec<(u16, u8)>, more: Vec<(u16, u8)>) {
            let tree = MemoryTree::default();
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
            let _ = decode_u64s::<GROUP_SHARDS>(&row);
        }
    }
}
