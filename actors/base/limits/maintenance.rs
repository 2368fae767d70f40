//! The limits of the store's maintenance, and of quotas.

use super::CUT_OFF_AFTER_MS;

/// The disk space that must stay free when a store is copied, in bytes, because the live store may
/// need it.
pub const COPY_FREE_BYTES_MIN: u64 = 64 << 20;

/// The initial LMDB map size when a store is copied, and the minimum by which a full map grows, in
/// bytes. This is enough for about two LMDB transactions.
pub const COPY_MAP_STEP_BYTES: usize = 16 << 20;

/// When a large store is copied, the full LMDB map of the new store grows by this fraction (1/n).
/// Each growth retries one LMDB transaction.
pub const COPY_MAP_GROWTH_PARTS: usize = 8;

/// If a store's configured map size exceeds the address space, the store maps this fraction (1/n)
/// of the address space instead. The rest is left for an on-disk snapshot, a compaction and the
/// process itself. When the map is full, writes fail with 507.
pub const ADDRESS_SPACE_PARTS: u64 = 4;

/// The number of bytes that a scrub or a recount reads from one read snapshot. The step is limited
/// because LMDB cannot reuse pages that are freed while a snapshot is open.
pub const RECOUNT_STEP_BYTES: usize = 4 << 20;

/// The default rate at which a scrub or a recount reads items, in bytes per second. This is a tenth
/// of an ordinary disk's throughput.
pub const REPAIR_BYTES_PER_S: u64 = 32 << 20;

/// The number of bytes of `data.mdb` that one step of the page checksum verification reads.
/// Checkpoints wait while a step runs.
pub const PAGE_CHECK_STEP_BYTES: usize = 1 << 20;

/// After this many starts without a clean shutdown or a completed page check, a store verifies all
/// its pages before it opens. With a lower limit, a large store would start slowly after ordinary
/// power failures.
pub const UNCLEAN_STARTS_MAX: u32 = 3;

/// The number of pages beyond the end of `data.mdb` for which the checksum file `data.sums` is
/// preallocated. This takes 64 KiB, and covers more pages than one LMDB transaction of a checkpoint
/// adds.
pub const CHECKSUM_FILE_HEADROOM_PAGES: u64 = 16 << 10;

/// The maximum number of items per LMDB transaction when a damaged store is salvaged. Each item may
/// modify a different page of the index.
pub const SALVAGE_STEP_ITEMS_MAX: usize = 16_384;

/// The maximum number of lost key ranges listed in the report after a damaged store is salvaged.
/// Further ranges are only counted.
pub const SALVAGE_REPORT_LINES_MAX: usize = 100_000;

/// The maximum number of lines of a salvage report (the list of key ranges lost from a damaged
/// store) that are also logged.
pub const SALVAGE_LOG_LINES_MAX: usize = 50;

/// The maximum number of damaged stores whose files a node keeps. If the store is damaged once more
/// before the node has recovered, the latest files are deleted, so that copies do not fill the
/// disk.
pub const DAMAGED_STORES_MAX: usize = 3;

/// The rate at which the background page check reads the store, in bytes per second: 100 GB in
/// seven hours. No request waits for the check, so it runs slowly to leave the disk and the page
/// cache to requests.
pub const PAGE_CHECK_BYTES_PER_S: u64 = 4 << 20;

/// The background page check sleeps at least this many times as long as it has worked. On a slow
/// disk, this limits the check more than [`PAGE_CHECK_BYTES_PER_S`] does.
pub const PAGE_CHECK_INTERVAL_FACTOR: u32 = 4;

/// The maximum sleep of background work that is throttled in proportion to the duration of its last
/// step, in milliseconds.
///
/// A step that would need a longer sleep was delayed by a stalled disk or a stopped process, and
/// says nothing about the load. Without the cap, the work would stay idle long after the fault has
/// ended.
pub const REST_MS_MAX: u64 = 10_000;

/// The number of summary rows (segment digests and bucket totals) that one LMDB transaction of a
/// checkpoint may write, as a multiple of its limit for ordinary rows.
///
/// A checkpoint of a few partitions then needs no extra LMDB transaction, while transactions still
/// stay small when the tree is nearly full.
pub const SUMMARY_STEP_ROWS: usize = 8;

/// The fixed number of bytes that a quota charges for each item, in addition to its keys and
/// values. This approximates the hash, header and context in the item's row.
pub const QUOTA_ITEM_BYTES: i64 = 48;

/// A repeated deletion of an item is exempt from quotas while the item has at most this many
/// siblings. The exemption is limited because such a deletion removes nothing and adds a tombstone.
pub const QUOTA_FREE_SIBLINGS_MAX: usize = 4;

/// The maximum number of access keys and users whose quota usage a node caches. Each entry takes
/// about 300 bytes plus a prefix. If exceeded, the node evicts the entries without a write in
/// flight, and recounts their usage at their next write.
pub const QUOTA_SCOPES_MAX: usize = 1 << 15;

/// Limits how much is written between two counts of an access key's or a user's quota usage. All
/// nodes together admit at most this fraction (1/n) of the quota that was left at the last count.
pub const QUOTA_CREDIT_DIVISOR: u64 = 8;

/// The maximum age of the cached quota usage of an access key or user, in milliseconds. A write
/// that finds an older count triggers a recount in the background.
pub const QUOTA_COUNT_AGE_MS_MAX: u64 = 10_000;

/// The number of partitions that a node scans in one step when it counts quota usage. If a count
/// needs more than one step, it is refreshed in the background instead of making a write wait.
pub const QUOTA_PAGE_ROWS: usize = 1024;

/// The minimum delay between two counts of the same quota usage, in milliseconds for each
/// `QUOTA_PAGE_ROWS` partitions scanned. This is many times as long as the scan takes.
pub const QUOTA_PAGE_DELAY_MS: u64 = 50;

/// The bytes of quota that a new queue job reserves for the parts of its key that the leader adds.
pub const QUOTA_JOB_KEY_BYTES: usize = 64;

/// The minimum size of an *allowance*, in bytes. Tombstones and each kind of idempotency record are
/// not charged to a quota, but to a separate allowance of the same size as the quota.
///
/// This minimum is enough for a day of 20 jobs per second. If an allowance is exhausted, new items
/// fail with `QuotaExceeded`, or new requests with an idempotency key fail with 429.
pub const QUOTA_ALLOWANCE_BYTES_MIN: u64 = 1 << 30;

/// The minimum size of a user's allowances, in bytes: the space for tombstones and for each kind of
/// idempotency record, which is separate from the user's quota.
///
/// This is enough for a day of two jobs per second, and for the idempotency records of a steady 20
/// requests per second, each with 100 operations or 6 kB of returned values.
pub const QUOTA_USER_ALLOWANCE_BYTES_MIN: u64 = 128 << 20;

/// The fraction (1/n) of a node's free disk space that may be used by tombstones in excess of a
/// quota, and by each kind of idempotency record.
pub const FREE_SPACE_DIVISOR: u64 = 8;

/// If a quota limits only the number of items, this many bytes of tombstones are allowed for each
/// item of the quota.
pub const QUOTA_TOMBSTONE_BYTES: u64 = 256;

/// The maximum storage for an access key's revocations in bytes, if the key has no limit on stored
/// bytes. Otherwise the key's limit applies.
///
/// This is enough for about four million revoked prefixes and subjects. If exceeded, a revocation
/// fails with 403, unless an operator makes it.
pub const REVOCATION_BYTES_DEFAULT: u64 = 1 << 30;

/// The minimum storage allowed for an access key's revocations in bytes, even if the key's limit on
/// stored bytes is lower.
pub const REVOCATION_BYTES_MIN: u64 = 1 << 20;

/// The interval at which a node rereads the revocations of users with requests in flight, in
/// milliseconds. Two consecutive reads can fail before the cached revocations are older than
/// [`CUT_OFF_AFTER_MS`].
pub const REVOCATION_REFRESH_MS: u64 = CUT_OFF_AFTER_MS / 4;

/// The maximum number of concurrent reads that refresh users' cached revocations.
pub const REVOCATION_READS_MAX: usize = 1024;

/// Each time this many users have been added to a node's revocation cache, the node evicts the
/// users without a request in flight. Their revocations are read again when needed.
pub const REVOCATION_USERS_MAX: usize = 1 << 15;

/// The number of largest partitions that are reported when a bucket's usage is counted.
pub const LARGEST_PARTITIONS_MAX: usize = 20;
