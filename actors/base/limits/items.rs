//! The limits of keys, values and tokens.

/// Parts of the hash ring. Fixed: the shard of a partition is the top ten bits of its hash, and
/// rows on disk are ordered by that hash.
pub const SHARD_COUNT: usize = 1024;

/// Segments of a shard, each with a digest. Replicas that differ compare one segment at a time. All
/// shards together have 262,144: 2 MiB of memory, and four partitions per segment in a store of a
/// million.
pub const SHARD_SEGMENTS: usize = 256;

/// Longest partition key in bytes. LMDB keys hold 1,982 bytes, and a partition row is
/// `bucket[32] ‖ key`. Beyond it: 400 `KeyTooLong`.
pub const PARTITION_KEY_BYTES_MAX: usize = 1024;

/// Longest sort key in bytes. An item row is `hash[16] ‖ key`. Beyond it: 400 `KeyTooLong`.
pub const SORT_KEY_BYTES_MAX: usize = 1024;

/// Default for the longest value in bytes (configurable). K2V is for small values; a shard holds a
/// value in memory while it is written. Beyond it: 413 `EntityTooLarge`.
pub const VALUE_BYTES_MAX_DEFAULT: usize = 1 << 20;

/// Default for the longest request body in bytes (configurable). Beyond it: 413 `EntityTooLarge`.
pub const BODY_BYTES_MAX_DEFAULT: usize = 64 << 20;

/// Default for the concurrent values of one item (configurable). One more client write without a
/// covering token: 409 `TooManyConcurrentValues`. Merging replicas is never refused by it.
pub const CONCURRENT_VALUES_MAX_DEFAULT: usize = 256;

/// Default for the bytes of live values of one item (configurable), because every write to an item
/// copies all of them in memory. One more client write without a covering token: 409
/// `TooManyConcurrentValues`. A single value is always accepted, and merges between replicas are
/// never refused.
pub const ITEM_BYTES_MAX_DEFAULT: usize = 4 << 20;

/// Longest value in bytes that is stored inline in its item's row. A longer value is stored out of
/// line in a row that is written once, so later writes to the item do not rewrite it. One LMDB
/// page: with a lower limit, range reads of ordinary values would read two rows per item.
pub const VALUE_WITH_ITEM_BYTES_MAX: usize = 4096;

/// Longest row that LMDB holds. A node refuses to start with client limits that would allow a
/// longer item.
pub const ROW_BYTES_MAX: u64 = u32::MAX as u64;

/// Bytes of the resulting states of the items that one batch changes in one shard. They stay in
/// memory until they are stored. Enough for the largest default body. Beyond it: 413
/// `EntityTooLarge`. A single item is always accepted.
pub const BATCH_BYTES_MAX: usize = 128 << 20;

/// Longest causality token in bytes, before base64: 255 writer ids. A longer one was not issued
/// here: 400.
pub const TOKEN_BYTES_MAX: usize = 4096;

/// Writer ids that one causality token can name: 8 bytes of seal, 16 bytes for each.
pub const TOKEN_WRITERS_MAX: usize = (TOKEN_BYTES_MAX - 8) / 16;

/// Longest seen marker in bytes, before base64. A longer one was not issued here: 400.
pub const MARKER_BYTES_MAX: usize = 1024;
