//! The limits of the store's maintenance, and of quotas.

use super::CUT_OFF_AFTER_MS;

/// What a copy of a store leaves free on the disk, in bytes: the store itself may need it.
pub const COPY_FREE_BYTES_MIN: u64 = 64 << 20;

/// Initial map size of a copy, and the least that a full map grows by, in bytes: about two
/// transactions.
pub const COPY_MAP_STEP_BYTES: usize = 16 << 20;

/// A large copy's map grows by this fraction (1/n). Each growth repeats one transaction.
pub const COPY_MAP_GROWTH_PARTS: usize = 8;

/// A store whose configured map exceeds the address space takes this fraction (1/n) of it. The rest
/// is for a snapshot, a compaction and the process itself. Beyond the map: 507.
pub const ADDRESS_SPACE_PARTS: u64 = 4;

/// Bytes that a scrub or a recount reads from one snapshot. Pages freed while a snapshot is open
/// cannot be reused.
pub const RECOUNT_STEP_BYTES: usize = 4 << 20;

/// Default for the bytes of items that a scrub or a recount reads per second: a tenth of what an
/// ordinary disk reads.
pub const REPAIR_BYTES_PER_S: u64 = 32 << 20;

/// The bytes of `data.mdb` that one step of a page check reads. Checkpoints wait for the step.
pub const PAGE_CHECK_STEP_BYTES: usize = 1 << 20;

/// After this many starts without a clean stop or a finished page check, a store verifies all pages
/// before it opens. Fewer would make a large store start slowly after ordinary power cuts.
pub const UNCLEAN_STARTS_MAX: u32 = 3;

/// `data.sums` is kept this many pages ahead of `data.mdb`, which takes 64 KiB. That is more than
/// one transaction of a checkpoint adds.
pub const CHECKSUM_FILE_HEADROOM_PAGES: u64 = 16 << 10;

/// The most items in one transaction of a salvage. Each may change a different page of the index.
pub const SALVAGE_STEP_ITEMS_MAX: usize = 16_384;

/// The most ranges of lost keys that the report of a salvage lists. Further ones are only counted.
pub const SALVAGE_REPORT_LINES_MAX: usize = 100_000;

/// The most lines of that report that are also logged.
pub const SALVAGE_LOG_LINES_MAX: usize = 50;

/// The most damaged stores whose files a node keeps. If the store is damaged once more before the
/// node has recovered, the node stops instead of filling a failing disk with copies.
pub const DAMAGED_STORES_MAX: usize = 3;

/// Bytes of pages that the background page check reads per second: 100 GB in seven hours. Requests
/// do not wait for the check, so it can leave the disk and the page cache to them.
pub const PAGE_CHECK_BYTES_PER_S: u64 = 4 << 20;

/// The background page check sleeps at least this many times as long as it has worked. On a slow
/// disk, this limits the check more than [`PAGE_CHECK_BYTES_PER_S`] does.
pub const PAGE_CHECK_INTERVAL_FACTOR: u32 = 4;

/// The longest pause of background work that rests in proportion to its last step, in milliseconds.
/// A step that calls for more has met a stalled disk or a stopped process. Its length then says
/// nothing about the load, and the work would stand still for as long again after the fault.
pub const REST_MS_MAX: u64 = 10_000;

/// Rows of the summary that a checkpoint's transaction may write for each ordinary row that it may
/// write. A checkpoint of few partitions then needs no further transaction, and a full tree still
/// gets small ones.
pub const SUMMARY_STEP_ROWS: usize = 8;

/// What a quota charges for each item besides its keys and siblings, in bytes: about the hash, head
/// and context of its row.
pub const QUOTA_ITEM_BYTES: i64 = 48;

/// A repeated deletion removes nothing and adds a tombstone. It needs no quota while its item has
/// at most this many siblings.
pub const QUOTA_FREE_SIBLINGS_MAX: usize = 4;

/// The keys and users whose usage a node remembers, at about 300 bytes and a prefix each. Beyond
/// it, the node forgets those without a write in flight, and counts them again at their next write.
pub const QUOTA_SCOPES_MAX: usize = 1 << 15;

/// Between their counts of a key's or a user's usage, all nodes together admit the room that was
/// left, divided by this.
pub const QUOTA_CREDIT_DIVISOR: u64 = 8;

/// A write has an older count of its key's or user's usage renewed in the background. Milliseconds.
pub const QUOTA_COUNT_AGE_MS_MAX: u64 = 10_000;

/// Partitions that a node counts in one step. No write waits for the renewal of a longer count.
pub const QUOTA_PAGE_ROWS: usize = 1024;

/// The pause after a longer count, in milliseconds for each of its steps: many times as long as the
/// step takes.
pub const QUOTA_PAGE_DELAY_MS: u64 = 50;

/// What a new job reserves for the parts of its key that the leader adds. Bytes.
pub const QUOTA_JOB_KEY_BYTES: usize = 64;

/// Tombstones and each kind of outcomes have an *allowance* beside a quota: as many bytes, and at
/// least this many. That is a day of 20 jobs a second. Beyond it: `QuotaExceeded` for new items, or
/// 429 for new requests with an id.
pub const QUOTA_ALLOWANCE_BYTES_MIN: u64 = 1 << 30;

/// The same for a user: a day of two jobs a second, and the outcomes of a steady 20 requests a
/// second, each with 100 operations or 6 kB of returned values.
pub const QUOTA_USER_ALLOWANCE_BYTES_MIN: u64 = 128 << 20;

/// Tombstones beyond a quota, and each kind of outcomes, may take a node's free space divided by
/// this.
pub const FREE_SPACE_DIVISOR: u64 = 8;

/// The bytes of tombstones that a quota of items alone allows for each item.
pub const QUOTA_TOMBSTONE_BYTES: u64 = 256;

/// The bytes that the revocations of an access key may take, or its own limit of stored bytes if it
/// has one. That is about four million prefixes and subjects. Beyond it: 403, except for an
/// operator.
pub const REVOCATION_BYTES_DEFAULT: u64 = 1 << 30;

/// The least that they may take, however small that limit is.
pub const REVOCATION_BYTES_MIN: u64 = 1 << 20;

/// How often a node reads the revocations of the users whose requests are under way. Two reads may
/// fail within [`CUT_OFF_AFTER_MS`].
pub const REVOCATION_REFRESH_MS: u64 = CUT_OFF_AFTER_MS / 4;

/// How many of these reads run at once.
pub const REVOCATION_READS_MAX: usize = 1024;

/// After so many new users, a node forgets the revocations of those without a request, and reads
/// them again when needed.
pub const REVOCATION_USERS_MAX: usize = 1 << 15;

/// The largest partitions that a count names.
pub const LARGEST_PARTITIONS_MAX: usize = 20;
