//! The row check: finds item rows that the disk lost silently.
//!
//! A checksum reveals a damaged row. A flipped bit in a key or in a branch page hides a row instead, and the shard
//! clock would then declare the missing values overwritten. The check detects this by comparing the rows with each
//! partition's row count and digest, which are stored in other B-trees.

use super::audit::PartitionAudit;
use crate::digest::item_digest;
use crate::keys::{items, names};
use crate::partition::{PartitionDelta, PartitionState};
use crate::rows::{Keyspace, RowView};
use crate::segments::Segment;
use crate::{StoreError, Write};
use std::ops::Bound;
use troupe_base::ids::{Partition, PartitionHash, ShardIndex, SortKey};
use troupe_base::mutation::{Mutation, is_on};

/// The result of checking some partitions of a shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VerifiedRows {
    /// Writes that correct the partitions whose rows differ from their stored state.
    pub corrections: Vec<Write>,
    /// The partition after which the check continues; `None` at the end of the shard.
    pub next: Option<PartitionHash>,
}

/// Checks a shard's partitions after `after` against their rows, for about `rows_max` rows.
///
/// # Errors
/// [`StoreError`] for any failure other than a damaged item row.
pub(crate) fn verify(
    view: &impl RowView,
    shard: ShardIndex,
    after: Option<PartitionHash>,
    rows_max: usize,
) -> Result<VerifiedRows, StoreError> {
    let mut verified = VerifiedRows::default();
    if is_on(Mutation::MissingRowsVouchedFor) {
        return Ok(verified);
    }
    let high = Segment { shard, index: u8::MAX }.high();
    let first = Bound::Included(Segment { shard, index: 0 }.first().0.to_vec());
    // No sort key begins with this byte, because it is not valid UTF-8.
    let after_items = after.map(|after| Bound::Excluded([&after.0[..], &[u8::MAX]].concat()));
    let after_names = after.map(|after| Bound::Excluded(after.0.to_vec()));
    let low = after_items.unwrap_or_else(|| first.clone());
    let mut rows = view.range(Keyspace::Items, (low, high.clone()), false)?.peekable();
    let mut read = 0;
    for row in view.range(Keyspace::Names, (after_names.unwrap_or(first), high), false)? {
        let (key, row) = row?;
        let hash = names::hash_of(key).ok_or_else(|| StoreError::corrupt(names::NAME, key))?;
        let stored = names::read_partition(view, hash, row)?;
        let mut found = RowTally::default();
        let is_up_to_it = |key: &[u8]| items::hash_of(key).is_none_or(|at| at <= hash);
        while let Some(row) = rows.next_if(|row| row.as_ref().map_or(true, |(key, _)| is_up_to_it(key))) {
            let (key, row) = row?;
            read += 1;
            match items::hash_of(key) == Some(hash) {
                true => found.add(hash, key, row),
                false => verified.corrections.extend(without_names(key, row)),
            }
        }
        if found.differs_from(stored.state) {
            let mut audit = PartitionAudit::new(hash);
            audit.step(view, usize::MAX)?;
            verified.corrections.extend(audit.finish().map(|audit| audit.recount()));
        }
        read += 1;
        if read >= rows_max {
            verified.next = Some(hash);
            return Ok(verified);
        }
    }
    for row in rows {
        let (key, row) = row?;
        verified.corrections.extend(without_names(key, row));
    }
    Ok(verified)
}

/// Removes an item whose partition has no row in `names`: it cannot be sent to other replicas, and its partition looks
/// empty. A damaged row is kept, because its key may be what is damaged.
fn without_names(key: &[u8], row: &[u8]) -> Option<Write> {
    let sort_key = SortKey::new(items::sort_key(key)?).ok()?;
    let hash = items::hash_of(key).filter(|_| items::decode(key, row).is_ok())?;
    // The item is not counted in any partition.
    Some(Write::RemoveItem {
        partition: Partition::unnamed(hash),
        sort_key,
        delta: PartitionDelta::default(),
        replaces_out_of_line: true,
        schedule: Vec::new(),
    })
}

/// The rows found for one partition.
#[derive(Default)]
struct RowTally {
    rows: u64,
    digest: u64,
    /// Damaged rows with an intact key. Readers of these items get an error, so they are not missing.
    damaged: u64,
}

impl RowTally {
    fn add(&mut self, partition: PartitionHash, key: &[u8], row: &[u8]) {
        match (items::decode(key, row), items::sort_key(key)) {
            (Ok((stored, _)), Some(sort_key)) => {
                self.rows += 1;
                self.digest ^= item_digest(partition, sort_key, &stored.item);
            }
            _ => self.damaged += u64::from(items::has_intact_key(key, row)),
        }
    }

    fn differs_from(&self, state: PartitionState) -> bool {
        let is_explained = self.damaged > 0 && self.rows + self.damaged == state.rows;
        (self.rows, self.digest) != (state.rows, state.digest) && !is_explained
    }
}
