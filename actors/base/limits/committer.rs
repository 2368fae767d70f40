//! The limits of the committer.

/// Bytes of rows that one transaction takes from the committer's queue in addition to its oldest
/// batch. A small write waits for the running transaction and for its own. This limit bounds both,
/// and also LMDB's dirty pages in memory.
pub const COMMIT_GROUP_BYTES_MAX: usize = 4 << 20;

/// Batches that one transaction takes from the committer's queue before it commits.
pub const COMMIT_GROUP_BATCHES_MAX: usize = 1024;

/// Bytes of batches that the committer holds between arrival and answer: the memory that a hung
/// disk can cost. Beyond it: 503, nothing applied. A larger batch is accepted when nothing else
/// waits.
pub const COMMITTER_BYTES_MAX: usize = 128 << 20;

/// Batches that the committer holds between arrival and answer. Beyond it: 503, nothing applied.
pub const COMMITTER_BATCHES_MAX: usize = 16_384;
