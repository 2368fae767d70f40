//! The limits of keys, values and tokens.

/// The number of shards into which the hash ring is divided. This cannot be changed, because a
/// partition's shard is the top ten bits of its hash, and rows on disk are ordered by that hash.
pub const SHARD_COUNT: usize = 1024;

/// The number of segments per shard. Each segment has a digest, and replicas that differ are
/// compared one segment at a time.
///
/// All shards together have 262,144 segments, which take 2 MiB of memory. A store with a million
/// partitions has about four partitions per segment.
pub const SHARD_SEGMENTS: usize = 256;

/// The maximum length of a partition key in bytes. LMDB keys are limited to 1,982 bytes, and a
/// partition row's key is `bucket[32] ‖ key`. A longer key is rejected with 400 `KeyTooLong`.
pub const PARTITION_KEY_BYTES_MAX: usize = 1024;

/// The maximum length of a sort key in bytes. An item row's key is `hash[16] ‖ key`. A longer key
/// is rejected with 400 `KeyTooLong`.
pub const SORT_KEY_BYTES_MAX: usize = 1024;

/// The default for the configurable maximum size of a value, in bytes. K2V is meant for small
/// values, and a shard keeps a value in memory while writing it. A larger value is rejected with
/// 413 `EntityTooLarge`.
pub const VALUE_BYTES_MAX_DEFAULT: usize = 1 << 20;

/// The default for the configurable maximum size of a request body, in bytes. A larger body is
/// rejected with 413 `EntityTooLarge`.
pub const BODY_BYTES_MAX_DEFAULT: usize = 64 << 20;

/// The default for the configurable maximum number of concurrent values per item. A client write
/// that would exceed it, because its causality token replaces none of the values, fails with 409
/// `TooManyConcurrentValues`. The limit does not apply to merges between replicas.
pub const CONCURRENT_VALUES_MAX_DEFAULT: usize = 256;

/// The default for the configurable maximum total size of an item's live values, in bytes. The
/// limit exists because every write to an item copies all its values in memory.
///
/// A client write that would exceed it fails with 409 `TooManyConcurrentValues`. A single value is
/// always accepted, and the limit does not apply to merges between replicas.
pub const ITEM_BYTES_MAX_DEFAULT: usize = 4 << 20;

/// The maximum size of a value that is stored inline in its item's row, in bytes.
///
/// A larger value is stored in a separate row that is written once, so later writes to the item do
/// not rewrite it. The limit is one LMDB page. With a lower limit, range reads of ordinary values
/// would read two rows per item.
pub const VALUE_WITH_ITEM_BYTES_MAX: usize = 4096;

/// The maximum size of a row in LMDB, in bytes. A node refuses to start if its configured limits
/// would allow a larger item.
pub const ROW_BYTES_MAX: u64 = u32::MAX as u64;

/// The maximum total size of the items that one batch changes in one shard, in bytes, measured
/// after the change. These items stay in memory until they are stored.
///
/// The limit is enough for the largest default request body. If exceeded, the request fails with
/// 413 `EntityTooLarge`. A single item is always accepted.
pub const BATCH_BYTES_MAX: usize = 128 << 20;

/// The maximum size of a causality token in bytes, before base64 encoding. This is enough for 255
/// writer ids. A longer token cannot have been issued by Troupe, and is rejected with 400.
pub const TOKEN_BYTES_MAX: usize = 4096;

/// The maximum number of writer ids in a causality token. A token has an 8-byte seal, and 16 bytes
/// for each writer id.
pub const TOKEN_WRITERS_MAX: usize = (TOKEN_BYTES_MAX - 8) / 16;

/// The maximum size of a seen marker in bytes, before base64 encoding. A longer marker cannot have
/// been issued by Troupe, and is rejected with 400.
pub const MARKER_BYTES_MAX: usize = 1024;
