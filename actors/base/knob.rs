//! Knobs: limits that the simulator lowers, so that its small data sets fill pages, batches and
//! queues.
//!
//! Only the simulator calls [`lower`]. Without debug assertions, [`Knob::or`] returns its argument.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// A limit that the simulator may lower, because no guarantee depends on its value. Each variant is
/// named after a constant in [`limits`](crate::limits), and has the same unit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Knob {
    AntiEntropyListRows,
    AntiEntropyListedKeys,
    AntiEntropyRemovedRows,
    AntiEntropyScanRows,
    AntiEntropyStatesBytes,
    ChangeLogBytes,
    ChangeLogScan,
    TransactionGroupBytes,
    ConditionalQueue,
    CommitGroupBatches,
    HeadScanCost,
    IndexPageRows,
    MergeBulkBytes,
    NamedWriters,
    PageItems,
    ProposalKeptBytes,
    SentCopyBytes,
    ShardWritesInFlight,
    ShardYieldMessages,
    TombstoneStepRows,
    WatchIdIntervalBytes,
}

thread_local! {
    static LOWERED: RefCell<BTreeMap<Knob, usize>> = const { RefCell::new(BTreeMap::new()) };
}

impl Knob {
    /// Returns the value that the simulator has set for this limit on the current thread, or
    /// `usual` if there is no override.
    #[inline]
    pub fn or(self, usual: usize) -> usize {
        if !cfg!(debug_assertions) {
            return usual;
        }
        LOWERED.with_borrow(|lowered| lowered.get(&self).copied().unwrap_or(usual))
    }
}

/// Overrides the limits in `knobs` on the current thread, and resets all other limits to their
/// usual values.
pub fn lower(knobs: BTreeMap<Knob, usize>) {
    LOWERED.set(knobs);
}
