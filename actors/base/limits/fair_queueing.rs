//! The limits of fair queueing and of admission.

use super::{COMMIT_GROUP_BYTES_MAX, COMMITTER_BATCHES_MAX, COMMITTER_BYTES_MAX};

/// The accounts without waiting work whose past use one fork of a fair queue remembers. Beyond it,
/// the smallest debt is forgiven.
pub const IDLE_DEBTORS_MAX: usize = 128;

/// Microseconds that a thread gives to long requests before it looks for new ones. Each look is a
/// system call.
pub const CPU_ROUND_US: u64 = 500;

/// The least that a time slice of a request is expected to take, and the most that it is charged,
/// in microseconds. During a longer one the system has usually run another thread.
pub const TIME_SLICE_US: std::ops::RangeInclusive<u64> = 25..=4000;

/// The cost of a write is the bytes of its values, and this much for each item.
pub const ITEM_COST: usize = 1 << 10;

/// The cost of each shard that a batch writes to: the least that a part takes of the committer.
pub const PART_COST: usize = COMMITTER_BYTES_MAX / COMMITTER_BATCHES_MAX;

/// The cost up to which a user's write needs no admission, and may use the second half of a shard's
/// or the committer's bytes.
pub const SMALL_WRITE_COST_MAX: usize = 32 << 10;

/// The cost of users' batches and transactions that run on a node at once, besides small ones and
/// one large one: two commits of the committer. Further ones wait.
pub const ADMITTED_COST_MAX: usize = 2 * COMMIT_GROUP_BYTES_MAX;

/// The cost from which a write holds a shard's thread for milliseconds. Those of users run one at a
/// time on a node.
pub const LARGE_WRITE_COST_MIN: usize = 2 << 20;

/// The pace of users' large writes while the node has other requests: about a tenth of what one
/// thread can do.
pub const LARGE_WRITE_COST_PER_MS: usize = 32 << 10;

/// Milliseconds without another request after which the next large write need not keep that pace.
pub const LARGE_WRITE_QUIET_MS: u64 = 50;

/// Seconds that a user's write waits for admission. It follows the patience of clients, not the
/// disk: a slower cluster should refuse more of a backlog. Beyond it: 503, nothing applied.
pub const ADMISSION_TIMEOUT_S: u64 = 10;

/// The same for a transaction, in milliseconds: while a backup waits for its bucket, and otherwise.
/// It counts as a running batch already, so the backup would hold back the batches of others.
pub const TRANSACTION_ADMISSION_MS: std::ops::Range<u64> = 100..2000;

/// The cost of a group of transactions that other accounts may have to wait for, unless a single
/// one costs more.
pub const SHARED_GROUP_COST_MAX: usize = 512 << 10;

/// Partitions with large items that the leader of one shard remembers. Beyond it, the one with the
/// smallest is forgotten.
pub const LARGE_READS_MAX: usize = 32;

/// Milliseconds for which it remembers them: longer than a transaction waits for admission.
pub const LARGE_READ_KEPT_MS: u64 = 2000 * ADMISSION_TIMEOUT_S;
