//! The limits of a simulated node. They are so low that every run reaches them.

use crate::random::Random;
use troupe_quorum::page::PageLimits;
use troupe_shard::ShardLimits;

pub(crate) const SHARD_LIMITS: ShardLimits = ShardLimits {
    concurrent_values_max: 3,
    item_bytes_max: 16,
    recent_changes_max: 4,
    writer_history_max: 3,
    tombstone_delay_ms: 100,
    restored_at_ms: 0,
    proposal_bytes_max: 150,
};

/// Milliseconds between two tombstone collection passes. A reader takes less from its first page to
/// its last.
pub(crate) const TOMBSTONE_PASS_INTERVAL_MS: [u64; 2] = [200, 2_000];

/// Journal sizes that wrap around every few groups. Some groups are larger than half of the
/// smallest one.
pub(crate) const JOURNAL_BYTES: [u64; 3] = [2 << 10, 4 << 10, 12 << 10];

/// Pages of two or three items, or of fewer where their values fill it.
pub(crate) fn page_limits(random: &mut Random) -> PageLimits {
    PageLimits {
        items_max: random.between(2, 3) as usize,
        bytes_max: *random.pick(&[16, 1_000]),
        item_bytes_max: usize::MAX,
        index_rows_max: random.between(1, 2) as usize,
    }
}
