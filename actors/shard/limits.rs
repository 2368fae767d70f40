//! The configurable limits of a shard.

use troupe_base::limits::{
    CONCURRENT_VALUES_MAX_DEFAULT, ITEM_BYTES_MAX_DEFAULT, PROPOSAL_BYTES_MAX, RECENT_CHANGES_MAX,
    TOMBSTONE_DELAY_MS_DEFAULT, WRITER_HISTORY_MAX,
};

/// The limits that a shard enforces. Operators can configure `concurrent_values_max`,
/// `item_bytes_max` and `tombstone_delay_ms`. Tests may lower any limit.
#[derive(Clone, Copy, Debug)]
pub struct ShardLimits {
    /// The maximum number of concurrent values in one item. A client write that would leave more
    /// values is rejected.
    pub concurrent_values_max: usize,
    /// The maximum total size in bytes of one item's concurrent values. A client write that would
    /// exceed it is rejected, unless it leaves only a single value.
    pub item_bytes_max: usize,
    /// The number of recent commits that a shard keeps in memory, so that range polls can avoid a
    /// scan.
    pub recent_changes_max: usize,
    /// The maximum number of its own writer ids that a shard remembers, including the current
    /// writer id.
    pub writer_history_max: usize,
    /// The minimum time in milliseconds for which a tombstone is kept, so that range polls can
    /// report the deletion.
    pub tombstone_delay_ms: u64,
    /// The maximum size in bytes of the items that one transaction group (one Paxos proposal)
    /// reads, and separately of the items that it writes.
    pub proposal_bytes_max: usize,
}

impl Default for ShardLimits {
    fn default() -> ShardLimits {
        ShardLimits {
            concurrent_values_max: CONCURRENT_VALUES_MAX_DEFAULT,
            item_bytes_max: ITEM_BYTES_MAX_DEFAULT,
            recent_changes_max: RECENT_CHANGES_MAX,
            writer_history_max: WRITER_HISTORY_MAX,
            tombstone_delay_ms: TOMBSTONE_DELAY_MS_DEFAULT,
            proposal_bytes_max: PROPOSAL_BYTES_MAX,
        }
    }
}
