//! The limits of the lane.

/// Bytes of rows that one transaction takes from the lane's queue in addition to its oldest batch.
/// A small write waits for the running transaction and for its own. This limit bounds both, and
/// also LMDB's dirty pages in memory.
pub const GROUP_BYTES_MAX: usize = 4 << 20;

/// Batches that one transaction takes from the lane's queue before it commits.
pub const GROUP_BATCHES_MAX: usize = 1024;

/// Bytes of batches that the lane holds between arrival and answer: the memory that a hung disk can
/// cost. Beyond it: 503, nothing applied. A larger batch is accepted when nothing else waits.
pub const LANE_BYTES_MAX: usize = 128 << 20;

/// Batches that the lane holds between arrival and answer. Beyond it: 503, nothing applied.
pub const LANE_BATCHES_MAX: usize = 16_384;
