//! The limits of the committer, the thread that writes the shards' batches to disk in group
//! commits.

/// The maximum bytes of rows in one group commit, not counting the group's oldest batch.
///
/// A small write waits for the running commit and then for its own commit. This limit bounds the
/// duration of both, and also the memory for LMDB's dirty pages.
pub const COMMIT_GROUP_BYTES_MAX: usize = 4 << 20;

/// The maximum number of write batches in one group commit.
pub const COMMIT_GROUP_BATCHES_MAX: usize = 1024;

/// The maximum bytes of write batches that are queued or in progress in the committer. This bounds
/// the memory used while a disk hangs. If exceeded, the write fails with 503 and is not applied. A
/// larger batch is accepted if no other batch is waiting.
pub const COMMITTER_BYTES_MAX: usize = 128 << 20;

/// The maximum number of write batches that are queued or in progress in the committer. If
/// exceeded, the write fails with 503 and is not applied.
pub const COMMITTER_BATCHES_MAX: usize = 16_384;
