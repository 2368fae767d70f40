//! The limits of fair queueing and of admission control.

use super::{COMMIT_GROUP_BYTES_MAX, COMMITTER_BATCHES_MAX, COMMITTER_BYTES_MAX};

/// The maximum number of idle tenants whose past usage a fair queue remembers at one node of its
/// hierarchy. If exceeded, the tenant with the least usage is forgotten.
pub const IDLE_DEBTORS_MAX: usize = 128;

/// The CPU time that a thread spends on long-running requests before it polls for new requests, in
/// microseconds. Each poll is a system call.
pub const CPU_ROUND_US: u64 = 500;

/// The bounds for the accounting of a request's time slice, in microseconds. The scheduler expects
/// a slice to take at least the lower bound, and charges at most the upper bound, because a longer
/// slice usually means that the thread was preempted.
pub const TIME_SLICE_US: std::ops::RangeInclusive<u64> = 25..=4000;

/// The fixed cost per item for admission control and fair queueing. The cost of a write is the size
/// of its values in bytes, plus this amount for each item.
pub const ITEM_COST: usize = 1 << 10;

/// The admission cost added for each shard that a batch writes to. It equals the committer's byte
/// limit divided by its batch limit, because each shard's part takes one batch slot.
pub const PART_COST: usize = COMMITTER_BYTES_MAX / COMMITTER_BATCHES_MAX;

/// The highest cost (roughly, size in bytes) at which a write with temporary credentials counts as
/// small. A small write bypasses admission control, and is accepted even if the shard's or the
/// committer's queue is more than half full.
pub const SMALL_WRITE_COST_MAX: usize = 32 << 10;

/// The maximum total cost (roughly, size in bytes) of the medium-sized batches and transactions
/// with temporary credentials that run concurrently on a node. This equals two group commits.
/// Further writes wait. Small writes and one large write run in addition.
pub const ADMITTED_COST_MAX: usize = 2 * COMMIT_GROUP_BYTES_MAX;

/// The cost (roughly, size in bytes) from which a write counts as large, because it occupies a
/// shard's thread for milliseconds. A node runs large writes with temporary credentials one at a
/// time.
pub const LARGE_WRITE_COST_MIN: usize = 2 << 20;

/// The rate limit for large writes with temporary credentials while the node is serving other
/// requests, in cost units (roughly, bytes) per millisecond. This is about a tenth of one thread's
/// throughput.
pub const LARGE_WRITE_COST_PER_MS: usize = 32 << 10;

/// If a node has received no other request for this many milliseconds, the next large write is
/// exempt from the rate limit `LARGE_WRITE_COST_PER_MS`.
pub const LARGE_WRITE_QUIET_MS: u64 = 50;

/// How long a write with temporary credentials waits for admission, in seconds. On timeout, the
/// write fails with 503 and is not applied.
///
/// The value is based on client timeouts instead of disk speed, so that a slower cluster rejects
/// more of a backlog.
pub const ADMISSION_TIMEOUT_S: u64 = 10;

/// How long a transaction with temporary credentials waits for admission, in milliseconds: `start`
/// while a backup is pausing its bucket's batch writes, and `end` otherwise.
///
/// A waiting transaction already counts as a running batch. A longer wait would therefore delay the
/// backup, which meanwhile blocks other clients' batches.
pub const TRANSACTION_ADMISSION_MS: std::ops::Range<u64> = 100..2000;

/// The maximum cost (roughly, size in bytes) of a transaction group that other tenants may have to
/// wait for. A single transaction with a higher cost is still processed.
pub const SHARED_GROUP_COST_MAX: usize = 512 << 10;

/// The maximum number of partitions for which a shard's leader remembers that a transaction read
/// large items, in order to estimate the cost of later transactions. If exceeded, the partition
/// with the smallest read is forgotten.
pub const LARGE_READS_MAX: usize = 32;

/// How long a shard's leader remembers that a transaction read large items in a partition, in
/// milliseconds. This is longer than a transaction waits for admission.
pub const LARGE_READ_KEPT_MS: u64 = 2000 * ADMISSION_TIMEOUT_S;
