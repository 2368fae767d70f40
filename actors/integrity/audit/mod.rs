//! Partition audit: recounts a partition's rows and compares the result with its stored state.

use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, PartitionHash, SortKey};
use troupe_store::partition::{PartitionState, StoredPartition};
use troupe_store::range::KeyRange;
use troupe_store::{Snapshot, StoreError, Write};

/// The minimum number of bytes charged for an item, which bounds the number of small items in a
/// step.
const ITEM_BYTES_MIN: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditReport {
    /// The partition and its stored state.
    pub stored: StoredPartition,
    /// The state computed from the intact rows.
    pub counted: PartitionState,
    /// Items whose rows are damaged, and therefore not counted.
    pub damaged: Vec<SortKey>,
}

/// An audit in progress. Each step reads from a new snapshot, so that a slow audit does not pin old
/// pages.
#[derive(Debug)]
pub struct PartitionAudit {
    partition: PartitionHash,
    /// The keys that remain to be read.
    range: KeyRange,
    /// `None` if the partition has no rows.
    audit: Option<AuditReport>,
    /// Whether the partition changed between two steps.
    has_changed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuditStep {
    /// Bytes that were read.
    pub bytes: usize,
    /// Whether it was the last step.
    pub is_done: bool,
}

impl PartitionAudit {
    pub fn new(partition: PartitionHash) -> PartitionAudit {
        PartitionAudit {
            partition,
            range: KeyRange::all(),
            audit: None,
            has_changed: false,
        }
    }

    /// Continues the audit for about `bytes_max` bytes.
    ///
    /// # Errors
    /// [`StoreError`] for any failure other than a damaged item row.
    pub fn step(
        &mut self,
        snapshot: &impl Snapshot,
        bytes_max: usize,
    ) -> Result<AuditStep, StoreError> {
        let Some(stored) = snapshot.partition(self.partition)? else {
            self.audit = None;
            return Ok(AuditStep {
                bytes: 0,
                is_done: true,
            });
        };

        // Each step has its own snapshot, so a write may lie between two steps.
        let state = stored.state;
        let audit = self.audit.get_or_insert_with(|| AuditReport {
            stored,
            counted: PartitionState::default(),
            damaged: Vec::new(),
        });
        self.has_changed |= audit.stored.state != state;

        let mut bytes = 0;
        let mut last = None;
        let mut unreadable = None;
        snapshot.scan_items(self.partition, &self.range, &mut |sort_key, scanned| {
            if bytes >= bytes_max {
                return ControlFlow::Break(());
            }
            let read = match scanned {
                Ok(stored) => {
                    let state = PartitionState::of(self.partition, sort_key, &stored.item);
                    audit.counted = audit.counted.and(state);
                    stored.item.encoded_bytes()
                }
                Err(StoreError::Corrupt { .. }) => {
                    audit.damaged.extend(SortKey::new(sort_key).ok());
                    sort_key.len()
                }
                Err(error @ StoreError::Unreadable(_)) => {
                    unreadable = Some(error);
                    return ControlFlow::Break(());
                }
            };
            bytes += read.max(ITEM_BYTES_MIN);
            last = Some(sort_key.to_owned());
            ControlFlow::Continue(())
        })?;
        if let Some(error) = unreadable {
            return Err(error);
        }

        // The store refuses a correction that leaves counters without rows.
        debug_assert!(
            audit.counted.counters.entries <= audit.counted.rows,
            "each counted entry has a counted row"
        );

        if let Some(last) = last {
            self.range.pass(&last);
            debug_assert!(
                !self.range.contains(&last),
                "the next step counts no item again"
            );
        }
        Ok(AuditStep {
            bytes,
            is_done: bytes < bytes_max,
        })
    }

    /// Whether the partition stayed unchanged during the audit. Only then is the result meaningful.
    pub fn is_consistent(&self) -> bool {
        !self.has_changed
    }

    /// The result; `None` if the partition has no rows.
    pub fn finish(self) -> Option<AuditReport> {
        self.audit
    }
}

impl AuditReport {
    /// Whether the disk silently lost rows of the partition. The stored state counts each item in
    /// `replaced` twice: with its damaged row, and with the new one. If the digest proves that this
    /// is the whole difference, nothing is lost.
    ///
    /// # Errors
    /// [`StoreError`] if one of these items cannot be read.
    pub fn lacks_rows(
        &self,
        snapshot: &impl Snapshot,
        replaced: &[SortKey],
    ) -> Result<bool, StoreError> {
        let partition = self.stored.partition.hash;
        let mut explained = self.counted;
        for sort_key in replaced {
            if let Some(stored) = snapshot.stored_item(&ItemKey {
                partition,
                sort_key: sort_key.clone(),
            })? {
                explained = explained.and(PartitionState::of(
                    partition,
                    sort_key.as_str(),
                    &stored.item,
                ));
            }
        }
        let stored = self.stored.state;
        Ok(self.counted.rows < stored.rows
            && (explained.rows, explained.digest) != (stored.rows, stored.digest))
    }

    /// The write that sets the stored state to the counted one.
    fn recount(&self) -> Write {
        let partition = self.stored.partition.clone();
        let delta = self.stored.state.to(self.counted);
        Write::Recount { partition, delta }
    }

    /// The write that corrects a wrong stored state. `None` while rows are damaged, because the
    /// right state is unknown.
    pub fn correction(&self) -> Option<Write> {
        let is_right = self.stored.state == self.counted;
        (!is_right && self.damaged.is_empty()).then(|| self.recount())
    }
}

#[cfg(test)]
mod tests;
