//! The limits of the store and its journal.

use super::PAGE_BYTES_MAX;

/// Snapshots that may be open at the same time in one environment: one per request that is reading
/// at that moment. Beyond it a read is answered 500.
pub const STORE_READERS_MAX: u32 = 4096;

/// Threads of a node that wait for the disk on behalf of requests. Further reads queue. At 1 ms a
/// read, this is more than most cloud volumes deliver.
pub const READER_THREADS_MAX: usize = 128;

/// The stack of such a thread, in bytes.
pub const READER_STACK_BYTES: usize = 1 << 20;

/// Seconds without work after which such a thread ends.
pub const READER_IDLE_S: u64 = 10;

/// How long a request waits for its rows to be read from the disk, in seconds. It follows the
/// patience of clients: a read needs no flush, and waits behind few. Then it fails without effect.
pub const DISK_READ_TIMEOUT_S: u64 = 10;

/// While pages are found in memory, one read in this many is checked for absent pages. About as
/// many reads wait in place before a store is found to be cold. It is prime, so that no pattern of
/// requests escapes the sample.
pub const CHECKED_READS_ONE_IN: u32 = 31;

/// Requests that a thread resumes after their wait for the disk before it looks for new ones. Fewer
/// delay cached requests less, and lower the rate of cold ones.
pub const RESUMED_READS_MAX: usize = 4;

/// After a lookup has found its leaf absent, this many lookups of leaves that were not used lately
/// go to the readers unchecked. A wrong guess costs two switches of threads.
pub const GUESSES_AFTER_MISS: u32 = 15;

/// How many leaves a store remembers as used lately, at 4 bytes each.
pub const RECENT_LEAVES: usize = 1 << 16;

/// Reads that are all checked after a start, and after a page was absent.
pub const CHECKED_READS_AFTER_MISS: u32 = 16_384;

/// Pages that a scan reads ahead: the first window, and the largest. A short range should fetch
/// little that it does not return, and a long one should keep the disk's queue full.
pub const READ_AHEAD_PAGES: std::ops::RangeInclusive<u64> = 2..=256;

/// Bytes after which a scan or a value reads ahead although the store is thought to be in memory.
pub const READ_AHEAD_AFTER_BYTES: usize = PAGE_BYTES_MAX;

/// Bytes that one system call fetches. The kernel ignores what exceeds its own read-ahead, which is
/// rarely less.
pub const READ_AHEAD_CALL_BYTES: u64 = 128 << 10;

/// How long a full committer refuses growing writes before it retries with one commit group, in
/// milliseconds.
pub const FULL_PROBE_INTERVAL_MS: u64 = 1000;

/// Bytes of each environment's map, and of the disk below it, that only deletions may use; an
/// eighth of a smaller map or disk. Less might not hold the pages that one group of deletions
/// changes. Beyond it: 507 for writes that grow.
pub const STORE_RESERVE_BYTES_MAX: u64 = 16 << 20;

/// Bytes by which an environment's file grows at a time. A commit that extends the file waits for
/// the file system's metadata, and would wait longer with a larger step.
pub const STORE_GROWTH_BYTES: u64 = 1 << 20;

/// Step in bytes in which blocks are preallocated behind the end of the tree's file, if the disk
/// has them. At most one step is unused. A smaller step would need more file system calls.
pub const STORE_RESERVATION_BYTES: u64 = 4 << 20;

/// A store is reported as full when it has no space for a value of this many bytes: an ordinary
/// write.
pub const FREE_SPACE_PROBE_BYTES: u64 = 64 << 10;

/// Bytes preallocated in addition to what rows need. LMDB copies pages on write, and one of the
/// smallest checkpoint transactions writes this much before the replaced pages are free.
pub const STORE_HEADROOM_BYTES: u64 = 1 << 20;

/// Adjacent tombstones that the store records as a deleted run. A listing visits this many rows of
/// a run before it skips the rest, and so does a commit that changes the run. It is part of the
/// store's format.
pub const DELETED_RUN_ROWS_MIN: usize = 32;

/// Adjacent tombstones outside of any run that a commit passes in search of a run's end. There are
/// that many only after the disk lost a run's row. The run then ends early, so that the committer
/// is not held up.
pub const DELETED_RUN_SEARCH_ROWS_MAX: usize = 1024;

/// Bytes of the journal, or an eighth of a smaller disk. This bounds the memory for rows that
/// are not in the tree yet (about the same size) and the recovery time. A larger journal would
/// allow larger and cheaper writes to the tree. When it is full, writes wait for a checkpoint.
pub const JOURNAL_BYTES_MAX: u64 = 64 << 20;

/// A checkpoint begins when the rows missing from the tree fill this fraction (1/n) of the journal.
/// The rest takes the writes that arrive meanwhile.
pub const CHECKPOINT_JOURNAL_PARTS: u64 = 4;

/// A checkpoint also begins when this many rows of items were removed since the last one, as
/// tombstone collection does. Until then, a scan passes each removal and the row that it hides.
pub const CHECKPOINT_ITEM_REMOVALS: usize = 4_096;

/// How long a row stays out of the tree, in milliseconds.
pub const CHECKPOINT_INTERVAL_MS: u64 = 10_000;

/// While the journal holds fewer bytes, rows wait for [`CHECKPOINT_SMALL_INTERVAL_MS`] instead. A
/// checkpoint rewrites dozens of pages even for one row.
pub const CHECKPOINT_SMALL_BYTES: u64 = 256 << 10;
pub const CHECKPOINT_SMALL_INTERVAL_MS: u64 = 120_000;

/// Bounds of the rows per checkpoint transaction (fewer when space is short). The number adapts so
/// that a transaction writes for about [`CHECKPOINT_STEP_MS`], because a commit group's sync waits
/// while the disk writes its pages.
pub const CHECKPOINT_STEP_ROWS: std::ops::RangeInclusive<usize> = 64..=16_384;

/// Bytes of rows that one transaction of a checkpoint writes, unless a single row is larger. LMDB
/// keeps the pages that it changes in memory until then.
pub const CHECKPOINT_STEP_BYTES_MAX: usize = 8 << 20;

/// Partitions whose items or names one transaction of a checkpoint writes. Each lies on a page of
/// its own, and the pages that two transactions replace stay in the file as free space.
pub const CHECKPOINT_STEP_PARTITIONS_MAX: usize = 1_024;

/// Target duration of one checkpoint transaction without its flushes, in milliseconds. If those are
/// measured to take longer, their time is the target.
pub const CHECKPOINT_STEP_MS: u64 = 100;

/// Longest delay of a commit group when the journal is nearly full, in milliseconds. The delay
/// slows writers to the rate of the checkpoints. Without it they would fill the journal and stall.
/// It adds to the group's flush, which slows writers by itself on a slow disk.
pub const BACK_PRESSURE_MS_MAX: u64 = 100;

/// The pause between two syncs of a relaxed journal, in milliseconds. A machine crash may lose the
/// writes of this pause and of two flushes.
pub const RELAXED_SYNC_INTERVAL_MS: u64 = 100;
