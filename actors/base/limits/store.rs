//! The limits of the store and its journal.

use super::PAGE_BYTES_MAX;

/// The maximum number of concurrently open read snapshots in one LMDB environment. Each request
/// that is currently reading uses one snapshot. If exceeded, the read fails with 500.
pub const STORE_READERS_MAX: u32 = 4096;

/// The maximum number of reader threads per node, which wait for the disk on behalf of requests.
/// Further reads are queued. At 1 ms per read, this allows more reads than most cloud volumes can
/// serve.
pub const READER_THREADS_MAX: usize = 128;

/// The stack size of a disk reader thread, in bytes.
pub const READER_STACK_BYTES: usize = 1 << 20;

/// How long a disk reader thread stays idle before it exits, in seconds.
pub const READER_IDLE_S: u64 = 10;

/// How long a request waits for its rows to be read from disk, in seconds. On timeout, the request
/// fails without any effect. The value is based on client timeouts, because a read needs no flush
/// and rarely waits for one.
pub const DISK_READ_TIMEOUT_S: u64 = 10;

/// While a store appears to be cached, one in this many reads checks whether its pages are in the
/// page cache.
///
/// About this many reads can therefore block their thread before the store is detected as cold. The
/// number is prime, so that no periodic request pattern evades the sampling.
pub const CHECKED_READS_ONE_IN: u32 = 31;

/// The number of requests that a thread resumes after their disk reads before it polls for new
/// requests. A lower value delays cached requests less, but reduces the throughput of uncached
/// requests.
pub const RESUMED_READS_MAX: usize = 4;

/// After a lookup has found its B-tree leaf missing from the page cache, this many lookups of
/// leaves that were not used recently go directly to the reader threads, without checking the
/// cache. A wrong guess costs two thread switches.
pub const GUESSES_AFTER_MISS: u32 = 15;

/// The number of recently used B-tree leaves that a store remembers, and assumes to be cached. Each
/// takes 4 bytes.
pub const RECENT_LEAVES: usize = 1 << 16;

/// The number of consecutive reads that all check whether their pages are in the page cache, after
/// startup and after each cache miss. After that, only a sample of reads is checked.
pub const CHECKED_READS_AFTER_MISS: u32 = 16_384;

/// The initial and the maximum read-ahead window of a scan, in pages. The window starts small, so
/// that a short range fetches few unneeded pages, and grows, so that a long range keeps the disk's
/// queue full.
pub const READ_AHEAD_PAGES: std::ops::RangeInclusive<u64> = 2..=256;

/// The number of bytes after which a scan, or the read of a large value, uses read-ahead even if
/// the store is assumed to be cached.
pub const READ_AHEAD_AFTER_BYTES: usize = PAGE_BYTES_MAX;

/// The number of bytes requested by one read-ahead system call. The kernel ignores the part of a
/// request that exceeds its own read-ahead size, which is rarely smaller than this.
pub const READ_AHEAD_CALL_BYTES: u64 = 128 << 10;

/// After the store was found full, how long the committer rejects writes that need more space
/// before it tries one commit group again, in milliseconds.
pub const FULL_PROBE_INTERVAL_MS: u64 = 1000;

/// The space in each LMDB environment's map, and on its disk, that is reserved for deletions, in
/// bytes. The reserve is at most an eighth of the map or disk.
///
/// A smaller reserve might not fit the pages that one group of deletions changes. When only the
/// reserve is left, writes that need more space fail with 507.
pub const STORE_RESERVE_BYTES_MAX: u64 = 16 << 20;

/// The step by which an LMDB environment's file grows, in bytes. A commit that extends the file
/// waits for a file system metadata update, and would wait longer with a larger step.
pub const STORE_GROWTH_BYTES: u64 = 1 << 20;

/// The step in which disk blocks are preallocated past the end of the LMDB data file, if the disk
/// has space, in bytes. At most one step is unused. A smaller step would need more file system
/// calls.
pub const STORE_RESERVATION_BYTES: u64 = 4 << 20;

/// A store is reported as full when it has no space for a value of this many bytes, which
/// represents an ordinary write.
pub const FREE_SPACE_PROBE_BYTES: u64 = 64 << 10;

/// The bytes preallocated in addition to the space that rows need. LMDB copies pages on write, so
/// even a minimal checkpoint transaction writes this much before the replaced pages become free.
pub const STORE_HEADROOM_BYTES: u64 = 1 << 20;

/// The minimum number of consecutive tombstones that the store records as a *deleted run*, which
/// listings can skip.
///
/// A listing visits this many rows of a run before it skips the rest, and so does a commit that
/// changes the run. This value is part of the store's on-disk format.
pub const DELETED_RUN_ROWS_MIN: usize = 32;

/// The maximum number of consecutive tombstones outside any recorded deleted run (a range that
/// listings skip) that a commit scans to find the end of a run.
///
/// So many unrecorded tombstones exist only if the disk has lost a run's row. The run then ends
/// early, so that the scan does not delay the committer.
pub const DELETED_RUN_SEARCH_ROWS_MAX: usize = 1024;

/// The size of the journal (write-ahead log) in bytes, or an eighth of the disk if that is less.
/// When the journal is full, writes wait for a checkpoint.
///
/// The size bounds the recovery time, and the memory for rows that are not in LMDB yet (about the
/// same size). A larger journal would allow larger and more efficient writes to LMDB.
pub const JOURNAL_BYTES_MAX: u64 = 64 << 20;

/// A checkpoint begins when the rows that are not in LMDB yet fill this fraction (1/n) of the
/// journal. The rest of the journal absorbs the writes that arrive during the checkpoint.
pub const CHECKPOINT_JOURNAL_PARTS: u64 = 4;

/// A checkpoint also begins when this many item rows have been removed since the last checkpoint,
/// for example by tombstone collection. Until the checkpoint, a scan must step over each removal
/// and the removed row.
pub const CHECKPOINT_ITEM_REMOVALS: usize = 4_096;

/// How long a row normally stays only in the journal before a checkpoint writes it to LMDB, in
/// milliseconds.
pub const CHECKPOINT_INTERVAL_MS: u64 = 10_000;

/// While the journal contains fewer bytes than this, checkpoints use the longer interval
/// [`CHECKPOINT_SMALL_INTERVAL_MS`], because a checkpoint rewrites dozens of pages even for one
/// row.
pub const CHECKPOINT_SMALL_BYTES: u64 = 256 << 10;
/// The checkpoint interval while the journal contains less than [`CHECKPOINT_SMALL_BYTES`], in
/// milliseconds.
pub const CHECKPOINT_SMALL_INTERVAL_MS: u64 = 120_000;

/// The bounds of the number of rows per LMDB transaction of a checkpoint. Fewer rows are written
/// when space is short.
///
/// The number adapts so that a transaction writes for about [`CHECKPOINT_STEP_MS`], because the
/// sync of a commit group must wait while the disk writes the transaction's pages.
pub const CHECKPOINT_STEP_ROWS: std::ops::RangeInclusive<usize> = 64..=16_384;

/// The maximum bytes of rows in one LMDB transaction of a checkpoint. A single larger row is still
/// written. LMDB keeps the modified pages in memory until the transaction commits.
pub const CHECKPOINT_STEP_BYTES_MAX: usize = 8 << 20;

/// The maximum number of partitions whose items or names one LMDB transaction of a checkpoint
/// writes. Each partition modifies a different page, and the pages replaced by two transactions
/// stay in the file as free space.
pub const CHECKPOINT_STEP_PARTITIONS_MAX: usize = 1_024;

/// The target duration of one LMDB transaction of a checkpoint, excluding its flushes, in
/// milliseconds. If the flushes are measured to take longer, their duration becomes the target.
pub const CHECKPOINT_STEP_MS: u64 = 100;

/// The maximum delay added to a commit group when the journal is nearly full, in milliseconds.
///
/// This back pressure slows writers to the rate of the checkpoints. Without it, they would fill the
/// journal and stall. The delay is in addition to the group's flush, which already slows writers on
/// a slow disk.
pub const BACK_PRESSURE_MS_MAX: u64 = 100;

/// The interval between two syncs of the journal with `relaxed` durability, in milliseconds. A
/// machine crash may lose the writes made during this interval and two flushes.
pub const RELAXED_SYNC_INTERVAL_MS: u64 = 100;
