//! Ranges of a tree that cannot be read, as if their pages had failed their checksums.

use crate::store::MemorySnapshot;
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use troupe_base::lock;
use troupe_store::rows::{Keyspace, RowBounds, RowIter, RowView};
use troupe_store::salvage::Gap;
use troupe_store::{FailureCause, StoreError};

/// The damage of one tree. It outlasts the processes that open the tree.
#[derive(Debug, Default)]
pub struct Damage {
    gaps: Mutex<Vec<Gap>>,
    is_detected: AtomicBool,
    false_report: OnceLock<StoreError>,
}

impl Damage {
    /// Makes a range unreadable, also in the views that are already open.
    pub fn add(&self, gap: Gap) {
        lock(&self.gaps).push(gap);
    }

    /// The unreadable ranges.
    pub fn gaps(&self) -> Vec<Gap> {
        lock(&self.gaps).clone()
    }

    /// Whether a read or a transaction has touched an unreadable range.
    pub fn is_detected(&self) -> bool {
        self.is_detected.load(Ordering::Relaxed)
    }

    /// Detects the damage, if there is any, as the background page check does sooner or later.
    pub fn check_all_pages(&self) {
        if !lock(&self.gaps).is_empty() {
            self.detect();
        }
    }

    /// The first error that was passed to [`RowView::report_damage`]. The readable rows of this tree
    /// are always intact, so any such report is a bug.
    pub fn false_report(&self) -> Option<&StoreError> {
        self.false_report.get()
    }

    /// Fails if `key` lies in an unreadable range.
    pub(super) fn check_key(&self, keyspace: Keyspace, key: &[u8]) -> Result<(), StoreError> {
        let is_hit = lock(&self.gaps)
            .iter()
            .any(|gap| contains(gap, keyspace, key));
        if is_hit { Err(self.detect()) } else { Ok(()) }
    }

    /// The first unreadable range that a scan between `bounds` reaches.
    fn first_gap(&self, keyspace: Keyspace, bounds: &RowBounds, descending: bool) -> Option<Gap> {
        let gaps = lock(&self.gaps);
        let reached = gaps
            .iter()
            .filter(|gap| gap.keyspace == keyspace && overlaps(gap, bounds));
        let first = match descending {
            false => reached.min_by_key(|gap| &gap.low),
            true => reached.max_by_key(|gap| (gap.high.is_none(), &gap.high)),
        };
        first.cloned()
    }

    fn detect(&self) -> StoreError {
        self.is_detected.store(true, Ordering::Relaxed);
        let cause = io::Error::other("a page does not match its checksum");
        StoreError::Unreadable(FailureCause::Io(cause).into())
    }
}

/// Whether the row `key` of `keyspace` lies in `gap`.
pub fn contains(gap: &Gap, keyspace: Keyspace, key: &[u8]) -> bool {
    gap.keyspace == keyspace && &gap.low[..] <= key && is_below_end(gap, key)
}

fn is_below_end(gap: &Gap, key: &[u8]) -> bool {
    gap.high.as_deref().is_none_or(|high| key < high)
}

fn overlaps(gap: &Gap, (low, high): &RowBounds) -> bool {
    let begins_below_end = match low {
        Bound::Included(low) | Bound::Excluded(low) => is_below_end(gap, low),
        Bound::Unbounded => true,
    };
    let reaches_start = match high {
        Bound::Included(high) => gap.low <= *high,
        Bound::Excluded(high) => gap.low < *high,
        Bound::Unbounded => true,
    };
    begins_below_end && reaches_start
}

/// A view of a tree whose reads fail in the unreadable ranges.
pub struct DamagedView {
    pub(super) rows: MemorySnapshot,
    pub(super) damage: Arc<Damage>,
}

impl RowView for DamagedView {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        self.damage.check_key(keyspace, key)?;
        self.rows.row(keyspace, key)
    }

    /// A scan returns the rows before the first unreadable range, then one error, and then ends. A
    /// caller that ignores the error therefore sees a range that is too short.
    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        let gap = self.damage.first_gap(keyspace, &bounds, descending);
        let rows = self.rows.range(keyspace, bounds, descending)?;
        let Some(gap) = gap else {
            return Ok(rows);
        };

        let is_before = move |key: &[u8]| match descending {
            false => key < &gap.low[..],
            true => !is_below_end(&gap, key),
        };
        let readable =
            rows.take_while(move |row| row.as_ref().is_ok_and(|(key, _)| is_before(key)));
        Ok(Box::new(
            readable.chain(std::iter::once_with(|| Err(self.damage.detect()))),
        ))
    }

    fn report_damage(&self, error: &StoreError) {
        self.damage.false_report.get_or_init(|| error.clone());
    }
}
