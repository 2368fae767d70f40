//! Recounts a partition's rows, and compares the result with the partition's stored counters and
//! digest.

use std::ops::ControlFlow;
use troupe_base::ids::PartitionHash;
use troupe_store::partition::{PartitionState, StoredPartition};
use troupe_store::range::KeyRange;
use troupe_store::{Snapshot, StoreError, Write};

/// The minimum number of bytes charged for an item, which bounds the number of small items in a
/// step.
const ITEM_BYTES_MIN: usize = 256;

/// The result of a recount: a partition's stored totals, and the totals computed from its rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecountReport {
    /// The partition with its stored counters and digest.
    pub stored: StoredPartition,
    /// The counters and digest computed from the partition's rows.
    pub counted: PartitionState,
}

/// A recount of one partition that is in progress. Each step reads from a new snapshot, so that a
/// slow recount does not pin old pages.
#[derive(Debug)]
pub struct PartitionRecount {
    partition: PartitionHash,
    /// The range of sort keys that remains to be read.
    range: KeyRange,
    /// The totals counted so far. `None` before the first step, or if the partition has no rows.
    recount: Option<RecountReport>,
    /// Whether the partition changed between two steps.
    has_changed: bool,
}

/// The result of one call of [`PartitionRecount::step`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecountStep {
    /// The number of bytes that the step has read. Each item counts as at least `ITEM_BYTES_MIN`.
    pub bytes: usize,
    /// Whether the recount has reached the end of the partition.
    pub is_done: bool,
}

impl PartitionRecount {
    pub fn new(partition: PartitionHash) -> PartitionRecount {
        PartitionRecount {
            partition,
            range: KeyRange::all(),
            recount: None,
            has_changed: false,
        }
    }

    /// Reads and counts the next items of the partition, until about `bytes_max` bytes have been
    /// read.
    ///
    /// # Errors
    /// [`StoreError`] if a row cannot be read.
    pub fn step(
        &mut self,
        snapshot: &impl Snapshot,
        bytes_max: usize,
    ) -> Result<RecountStep, StoreError> {
        let Some(stored) = snapshot.partition(self.partition)? else {
            self.recount = None;
            return Ok(RecountStep {
                bytes: 0,
                is_done: true,
            });
        };

        // Each step has its own snapshot, so a write may lie between two steps.
        let state = stored.state;
        let recount = self.recount.get_or_insert_with(|| RecountReport {
            stored,
            counted: PartitionState::default(),
        });
        self.has_changed |= recount.stored.state != state;

        let mut bytes = 0;
        let mut last = None;
        snapshot.scan_items(self.partition, &self.range, &mut |sort_key, stored| {
            if bytes >= bytes_max {
                return ControlFlow::Break(());
            }
            let state = PartitionState::of(self.partition, sort_key, &stored.item);
            recount.counted = recount.counted.and(state);
            bytes += stored.item.encoded_bytes().max(ITEM_BYTES_MIN);
            last = Some(sort_key.to_owned());
            ControlFlow::Continue(())
        })?;

        // The store rejects a correction that counts more entries than rows.
        debug_assert!(
            recount.counted.counters.entries <= recount.counted.rows,
            "each counted entry has a counted row"
        );

        if let Some(last) = last {
            self.range.pass(&last);
            debug_assert!(
                !self.range.contains(&last),
                "the next step counts no item again"
            );
        }
        Ok(RecountStep {
            bytes,
            is_done: bytes < bytes_max,
        })
    }

    /// Returns whether the partition stayed unchanged during the recount. The result of the recount
    /// is valid only in that case.
    pub fn is_consistent(&self) -> bool {
        !self.has_changed
    }

    /// Returns the stored and the counted totals, or `None` if the partition has no rows.
    pub fn finish(self) -> Option<RecountReport> {
        self.recount
    }
}

impl RecountReport {
    /// Returns whether the partition has fewer rows than its stored counter says, which means that
    /// rows were lost.
    pub fn lacks_rows(&self) -> bool {
        self.counted.rows < self.stored.state.rows
    }

    /// Returns a write that adjusts the stored counters and digest to the counted values.
    fn recount(&self) -> Write {
        let partition = self.stored.partition.clone();
        let delta = self.stored.state.to(self.counted);
        Write::Recount { partition, delta }
    }

    /// Returns a write that corrects the stored counters and digest, or `None` if they are already
    /// correct.
    pub fn correction(&self) -> Option<Write> {
        (self.stored.state != self.counted).then(|| self.recount())
    }
}

#[cfg(test)]
mod tests;
