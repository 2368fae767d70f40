//! Finds the items with values that are due, a page at a time.

use crate::causality::Expiry;
use crate::clock::WallMs;
use crate::ids::{ItemKey, ShardIndex, SortKey};
use crate::limits::{EXPIRY_STEP_BYTES, EXPIRY_STEP_ROWS};
use crate::store::schedule::ScheduleKey;
use crate::store::{Snapshot, StoreError};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The result of one step of an [`ExpiryPass`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DuePage {
    /// The time of the page's first row.
    pub oldest: Expiry,
    /// The rows, by shard.
    pub rows: BTreeMap<ShardIndex, Vec<ScheduleKey>>,
}

/// A pass over the schedule of one store. A row that cannot be handled now is left to the next pass, and holds up no other.
#[derive(Clone, Debug)]
pub struct ExpiryPass {
    upto: WallMs,
    after: Option<ScheduleKey>,
}

impl ExpiryPass {
    /// A pass over the rows that are due at `upto`.
    pub fn new(upto: WallMs) -> ExpiryPass {
        ExpiryPass { upto, after: None }
    }

    /// The next [`EXPIRY_STEP_ROWS`] rows, or fewer if their values have [`EXPIRY_STEP_BYTES`]. `None` at the end.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn next_page(&mut self, snapshot: &impl Snapshot) -> Result<Option<DuePage>, StoreError> {
        let (mut keys, mut bytes) = (Vec::new(), 0_u64);
        snapshot.scan_due(self.after.as_ref(), self.upto, &mut |row| {
            let item =
                SortKey::new(row.sort_key).map(|sort_key| ItemKey { partition: row.partition, sort_key });
            keys.extend(item.map(|item| ScheduleKey { at: row.at, item }));
            bytes = bytes.saturating_add(row.delta.bytes.unsigned_abs());
            let is_full = keys.len() >= EXPIRY_STEP_ROWS || bytes >= EXPIRY_STEP_BYTES;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let Some(first) = keys.first() else { return Ok(None) };
        let mut page = DuePage { oldest: first.at, rows: BTreeMap::new() };
        self.after = keys.last().cloned();
        for key in keys {
            page.rows.entry(key.item.partition.shard()).or_default().push(key);
        }
        Ok(Some(page))
    }
}
