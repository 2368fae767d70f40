//! The limits of anti-entropy and tombstone collection.

/// The interval between digest comparisons of a shard's replicas, in milliseconds. Comparing equal
/// replicas costs about 60 bytes for each shard that has changed, and one hash for all other
/// shards. Replicas diverge when messages are lost or nodes are down.
pub const ANTI_ENTROPY_INTERVAL_MS: u64 = 20_000;

/// The delay before anti-entropy retries a failed repair, or repeats a repair that a new replica
/// needs to get in sync, in milliseconds.
pub const ANTI_ENTROPY_RETRY_MS: u64 = 1_000;

/// How long anti-entropy sends no items to a replica whose disk is full, in milliseconds. After
/// that, a single message probes for free space.
pub const ANTI_ENTROPY_FULL_BACKOFF_MS: u64 = 30_000;

/// How long a difference between replicas must persist before it is repaired, in milliseconds, in
/// addition to the round trip of the second check.
///
/// A write in flight to the other replica looks like a difference until it is committed. If the
/// commit takes longer than this delay, the repair may send the write a second time, which is
/// harmless.
pub const ANTI_ENTROPY_RECHECK_MS: u64 = 100;

/// The timeout for another replica to process one anti-entropy request, in milliseconds. It is
/// longer than a commit on a busy disk. If exceeded, the repair is aborted and retried later.
pub const ANTI_ENTROPY_ASK_MS: u64 = 30_000;

/// The maximum number of shards that this node repairs concurrently. Each repair keeps up to
/// [`ANTI_ENTROPY_PAGES_IN_FLIGHT`] pages of items in memory.
pub const ANTI_ENTROPY_REPAIRS_MAX: usize = 8;

/// The maximum number of repairs in progress, including repairs that are only waiting to recheck a
/// difference. Each repair keeps its keys in memory: 200 KiB, or 2 MiB with the longest keys.
pub const ANTI_ENTROPY_REPAIRS_BEGUN_MAX: usize = 64;

/// The largest span (key range) that a replica lists key by key during a repair, in items. For a
/// larger span, the replica returns one digest for each group of this many items.
pub const ANTI_ENTROPY_LIST_ROWS: usize = 128;

/// The maximum number of items that a replica scans for one anti-entropy response. This is a few
/// milliseconds of work.
pub const ANTI_ENTROPY_SCAN_ROWS_MAX: usize = 8_192;

/// The maximum number of spans (key ranges) in one anti-entropy request.
pub const ANTI_ENTROPY_SPANS_MAX: usize = 64;

/// The maximum number of keys in one anti-entropy request for items, and of item states in one
/// message. With the longest keys, this is 2 MiB.
pub const ANTI_ENTROPY_KEYS_MAX: usize = 2_048;

/// The maximum number of keys in one response that lists spans (key ranges): 2 MiB with the longest
/// keys. Spans that do not fit are requested again.
pub const ANTI_ENTROPY_LISTED_KEYS_MAX: usize = 2_048;

/// The maximum size of the item states in one anti-entropy message, in bytes. A single larger state
/// is still sent.
pub const ANTI_ENTROPY_STATES_BYTES_MAX: usize = 1 << 20;

/// The number of pages of items that one repair may have in flight or being merged. With two, the
/// next page is read while the previous page is stored.
pub const ANTI_ENTROPY_PAGES_IN_FLIGHT: usize = 2;

/// The maximum number of concurrent disk reads by anti-entropy, each of which builds a page of
/// items. Further reads wait, so that most reader threads stay available for clients.
pub const ANTI_ENTROPY_READS_MAX: usize = 8;

/// How long anti-entropy throttles itself in favor of clients after a client request, in
/// milliseconds.
pub const ANTI_ENTROPY_YIELD_MS: u64 = 1_000;

/// The number of items that anti-entropy merges in one step while it is throttled in favor of
/// clients. A step takes about a millisecond on a shard's thread, so a client's write waits no
/// longer than that.
pub const ANTI_ENTROPY_CHUNK_ITEMS: usize = 256;

/// The bytes of item states that anti-entropy merges in one step while it is throttled in favor of
/// clients. A single larger state is still merged.
pub const ANTI_ENTROPY_CHUNK_BYTES: usize = 256 << 10;

/// The longest sleep after a throttled anti-entropy step, as a multiple of the step's duration.
/// Anti-entropy sleeps one step duration for each client request that arrived during the step, so
/// with this cap it still runs a quarter of the time.
pub const ANTI_ENTROPY_RESTS_MAX: u32 = 3;

/// The longest time for which the merge of one page of items is throttled in favor of clients, in
/// milliseconds.
///
/// After that, the page is merged at full speed, so that a repair finishes under any load:
/// [`ANTI_ENTROPY_REPAIRS_MAX`] repairs together process at least 4,000 items or 2 MiB per second.
/// This must be well below [`ANTI_ENTROPY_ASK_MS`].
pub const ANTI_ENTROPY_PAGE_YIELD_MS_MAX: u64 = 4_000;

/// The window over which the transfer rate of a new replica's sync is averaged to estimate the
/// remaining time, in milliseconds.
pub const ANTI_ENTROPY_RATE_WINDOW_MS: u64 = 30_000;

/// The maximum number of queued anti-entropy requests from other replicas. Further requests are
/// rejected as busy, and the sender retries later.
pub const ANTI_ENTROPY_INBOX_MAX: usize = 256;

/// Milliseconds between two progress reports of anti-entropy.
pub const ANTI_ENTROPY_PROGRESS_MS: u64 = 1000;

/// The number of rows deleted per commit when a node removes its replica of a shard.
pub const ANTI_ENTROPY_REMOVED_ROWS: usize = 256;

/// Milliseconds between two anti-entropy ticks.
pub const ANTI_ENTROPY_TICK_MS: u64 = 50;

/// The interval between anti-entropy ticks while no work is due and the layout is not changing, in
/// milliseconds. Anti-entropy may take this long to notice a new link or layout.
pub const ANTI_ENTROPY_IDLE_TICK_MS: u64 = 500;

/// The interval between anti-entropy ticks while repairs are running, in milliseconds. It is short
/// because most repairs take less time than a normal tick.
pub const ANTI_ENTROPY_BUSY_TICK_MS: u64 = 10;

/// The maximum number of item batches received from other replicas that anti-entropy has passed to
/// the shards and that are not stored yet. If exceeded, the sender aborts its repair and retries
/// later.
pub const ANTI_ENTROPY_PUSHES_MAX: usize = 64;

/// Default for how long a tombstone stays visible to subscribers before it is collected, in
/// milliseconds. A subscriber that has not polled for longer must start over.
pub const TOMBSTONE_DELAY_MS_DEFAULT: u64 = 24 * 60 * 60 * 1000;

/// The number of tombstone collection passes over all shards within one tombstone delay (the time
/// for which tombstones are kept). A tombstone is collected one or two passes after its delay has
/// ended.
pub const TOMBSTONE_PASSES_PER_DELAY: u32 = 24;

/// The minimum and maximum interval between two passes of tombstone collection, in milliseconds. A
/// pass reads one row for each partition.
pub const TOMBSTONE_PASS_INTERVAL_MS: [u64; 2] = [1_000, 3_600_000];

/// The number of rows that one step of tombstone collection reads. This is a few milliseconds of
/// work.
pub const TOMBSTONE_STEP_ROWS: usize = 4_096;

/// After each step, tombstone collection sleeps this many times as long as the step took. It
/// therefore uses at most a tenth of a CPU core.
pub const TOMBSTONE_DELAY_FACTOR: u32 = 9;
