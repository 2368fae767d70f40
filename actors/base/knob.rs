//! Knobs: limits that the simulator lowers, so that its few items fill pages, batches and queues.
//!
//! Only the simulator calls [`lower`]. Without debug assertions, [`Knob::or`] returns its argument.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// A limit on whose value no guarantee depends. Each is named after its constant in
/// [`limits`](crate::limits), and has that unit.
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
    ShardWritesInFlight,
    ShardYieldMessages,
    TombstoneStepRows,
    WatchIdIntervalBytes,
}

thread_local! {
    static LOWERED: RefCell<BTreeMap<Knob, usize>> = const { RefCell::new(BTreeMap::new()) };
}

impl Knob {
    /// The simulator's value on this thread, or else `usual`.
    #[inline]
    pub fn or(self, usual: usize) -> usize {
        if !cfg!(debug_assertions) {
            return usual;
        }
        LOWERED.with_borrow(|lowered| lowered.get(&self).copied().unwrap_or(usual))
    }
}

/// Gives these knobs a value on this thread, and all others their usual one.
pub fn lower(knobs: BTreeMap<Knob, usize>) {
    LOWERED.set(knobs);
}
