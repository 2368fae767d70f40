//! The bounds that a shard is started with.

use troupe_base::limits::{
    CONCURRENT_VALUES_MAX_DEFAULT, ITEM_BYTES_MAX_DEFAULT, PROPOSAL_BYTES_MAX, RECENT_CHANGES_MAX,
    TOMBSTONE_DELAY_MS_DEFAULT, WRITER_HISTORY_MAX,
};

/// The bounds of a shard. An operator may set the first two. Tests lower them all.
#[derive(Clone, Copy, Debug)]
pub struct ShardLimits {
    /// Concurrent values that one item may hold before a client write without a covering token is
    /// refused.
    pub concurrent_values_max: usize,
    /// Bytes that the concurrent values of one item may hold together before such a write is
    /// refused.
    pub item_bytes_max: usize,
    /// Commits that a shard remembers for range polls.
    pub recent_changes_max: usize,
    /// Writer ids that a shard remembers, the current one included.
    pub writer_history_max: usize,
    /// How long a tombstone is kept for range polls.
    pub tombstone_delay_ms: u64,
    /// Bytes of the items that one transaction group reads, and of those that it writes.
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
