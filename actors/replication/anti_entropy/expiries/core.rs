//! Finds the items with values that are due, a page at a time.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use troupe_base::clock::WallMs;
use troupe_base::ids::{ItemKey, ShardIndex, SortKey};
use troupe_base::limits::{EXPIRY_STEP_BYTES, EXPIRY_STEP_ROWS};
use troupe_causality::Expiry;
use troupe_store::schedule::ScheduleKey;
use troupe_store::totals::ExpiredTotals;
use troupe_store::{Snapshot, StoreError};

/// The result of one step of an [`ExpiryPass`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DuePage {
    /// The time of the page's first row.
    pub oldest: Expiry,
    /// The rows, by shard.
    pub rows: BTreeMap<ShardIndex, Vec<ScheduleKey>>,
    /// What their values count in the totals of their buckets.
    pub totals: ExpiredTotals,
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

    /// Goes on to the rows that are due at `upto`.
    pub fn extend_to(&mut self, upto: WallMs) {
        self.upto = self.upto.max(upto);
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
            keys.extend(item.map(|item| (ScheduleKey { at: row.at, item }, row.delta)));
            bytes = bytes.saturating_add(row.delta.bytes.unsigned_abs());
            let is_full = keys.len() >= EXPIRY_STEP_ROWS || bytes >= EXPIRY_STEP_BYTES;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let Some((first, _)) = keys.first() else { return Ok(None) };
        let mut page = DuePage { oldest: first.at, rows: BTreeMap::new(), totals: ExpiredTotals::new() };
        self.after = keys.last().map(|(key, _)| key.clone());
        for of_partition in keys.chunk_by(|(a, _), (b, _)| a.item.partition == b.item.partition) {
            let hash = of_partition[0].0.item.partition;
            // If the partition's row is damaged, the shard reports that, and other partitions must not wait for it.
            let Ok(Some(stored)) = snapshot.partition(hash) else { continue };
            let sum = page.totals.entry((stored.partition.bucket, hash.shard())).or_default();
            *sum = of_partition.iter().fold(*sum, |sum, (_, delta)| sum.checked_add(*delta).unwrap_or(sum));
        }
        for (key, _) in keys {
            page.rows.entry(key.item.partition.shard()).or_default().push(key);
        }
        Ok(Some(page))
    }
}
