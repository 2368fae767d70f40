//! The limits of anti-entropy and tombstone collection.

/// How often replicas compare a shard, in milliseconds. Comparing equal replicas costs about 60
/// bytes for each shard that has changed, and one hash for all others. Lasting differences come
/// from lost messages and stopped nodes.
pub const ANTI_ENTROPY_INTERVAL_MS: u64 = 20_000;

/// Milliseconds until a comparison is repeated that failed, or that a shard needs to become
/// complete.
pub const ANTI_ENTROPY_RETRY_MS: u64 = 1_000;

/// Milliseconds for which a replica with a full disk is sent no states. After that, one message
/// probes for free space.
pub const ANTI_ENTROPY_FULL_BACKOFF_MS: u64 = 30_000;

/// How long a difference must last before it is repaired, in milliseconds: writes in flight to the
/// other replica look like differences for as long as a commit takes. The round trip of the second
/// look adds to it. On a disk that is slower than both, a round may send a write in flight a second
/// time, which changes nothing.
pub const ANTI_ENTROPY_RECHECK_MS: u64 = 100;

/// How long another replica may work on one request, in milliseconds: more than a busy disk takes
/// for a commit. Beyond it the round ends, and another one begins later.
pub const ANTI_ENTROPY_ASK_MS: u64 = 30_000;

/// Shards that this node repairs at the same time. Each holds up to [`ANTI_ENTROPY_COPY_PAGES`]
/// pages of states.
pub const ANTI_ENTROPY_REPAIRS_MAX: usize = 8;

/// Rounds in progress, including those that pause before they recheck a difference. Each holds its
/// keys: 200 KiB, or 2 MiB with the longest keys.
pub const ANTI_ENTROPY_REPAIRS_BEGUN_MAX: usize = 64;

/// Spans with at most this many items are listed key by key. Longer ones are returned as digests of
/// runs of this length.
pub const ANTI_ENTROPY_LIST_ROWS: usize = 128;

/// Items that are read for one answer: some milliseconds of work.
pub const ANTI_ENTROPY_SCAN_ROWS_MAX: usize = 8_192;

/// Spans in one request.
pub const ANTI_ENTROPY_SPANS_MAX: usize = 64;

/// Keys in one request for items, and states in one message: 2 MiB with the longest keys.
pub const ANTI_ENTROPY_KEYS_MAX: usize = 2_048;

/// Keys in one answer about spans: 2 MiB with the longest keys. The remaining spans are requested
/// again.
pub const ANTI_ENTROPY_LISTED_KEYS_MAX: usize = 2_048;

/// Bytes of states in one message, unless a single one is larger.
pub const ANTI_ENTROPY_STATES_BYTES_MAX: usize = 1 << 20;

/// Pages of a round's copy that are on their way or being merged: one is read while the one before
/// it is stored.
pub const ANTI_ENTROPY_COPY_PAGES: usize = 2;

/// Reads of anti-entropy that may wait for the disk at the same time. Each builds a page of states.
/// The others wait, so that most readers stay free for clients.
pub const ANTI_ENTROPY_READS_MAX: usize = 8;

/// Milliseconds after a client's request for which anti-entropy yields to clients.
pub const ANTI_ENTROPY_YIELD_MS: u64 = 1_000;

/// Items that anti-entropy merges at a time while it yields: about a millisecond of a shard's
/// thread, which is how long a client's write waits behind them.
pub const ANTI_ENTROPY_CHUNK_ITEMS: usize = 256;

/// The same in bytes, unless a single state is larger.
pub const ANTI_ENTROPY_CHUNK_BYTES: usize = 256 << 10;

/// While it yields, anti-entropy rests as long as a step took for each client request that arrived
/// during the step, and at most this many times. So it keeps a quarter of the time.
pub const ANTI_ENTROPY_RESTS_MAX: u32 = 3;

/// Milliseconds for which a page of states yields. After that it goes ahead, so that a repair ends
/// under any load: with [`ANTI_ENTROPY_REPAIRS_MAX`] rounds, at 4,000 items or 2 MiB a second or
/// more. Well below [`ANTI_ENTROPY_ASK_MS`].
pub const ANTI_ENTROPY_PAGE_YIELD_MS_MAX: u64 = 4_000;

/// Milliseconds over which the rate of a fill is averaged, for the time that is left.
pub const ANTI_ENTROPY_RATE_WINDOW_MS: u64 = 30_000;

/// Queued anti-entropy requests of other replicas. Beyond it: refused as busy, and retried later.
pub const ANTI_ENTROPY_INBOX_MAX: usize = 256;

/// Milliseconds between two progress reports of anti-entropy.
pub const ANTI_ENTROPY_PROGRESS_MS: u64 = 1000;

/// Rows that one transaction deletes from a shard that is being removed.
pub const ANTI_ENTROPY_REMOVED_ROWS: usize = 256;

/// Milliseconds between two anti-entropy ticks.
pub const ANTI_ENTROPY_TICK_MS: u64 = 50;

/// The same while nothing is due and the layout is not changing. A new link or layout waits this
/// long.
pub const ANTI_ENTROPY_IDLE_TICK_MS: u64 = 500;

/// The same while rounds are running: most rounds take less time than a normal tick.
pub const ANTI_ENTROPY_BUSY_TICK_MS: u64 = 10;

/// Batches of states from other replicas that anti-entropy has passed to the shards and that are
/// not stored yet. Beyond it the sender's round ends, and begins again later.
pub const ANTI_ENTROPY_PUSHES_MAX: usize = 64;

/// Default for how long a tombstone stays visible to subscribers before it is collected, in
/// milliseconds. A subscriber that has not polled for longer must start over.
pub const TOMBSTONE_DELAY_MS_DEFAULT: u64 = 24 * 60 * 60 * 1000;

/// Passes of tombstone collection over all shards per tombstone delay. A tombstone is collected one
/// or two passes after its delay.
pub const TOMBSTONE_PASSES_PER_DELAY: u32 = 24;

/// The shortest and the longest time between two passes, in milliseconds. A pass reads a row for
/// each partition.
pub const TOMBSTONE_PASS_INTERVAL_MS: [u64; 2] = [1_000, 3_600_000];

/// Rows that one step of tombstone collection reads: a few milliseconds of work.
pub const TOMBSTONE_STEP_ROWS: usize = 4_096;

/// After each step, tombstone collection pauses this many times as long as the step took. It thus
/// uses a tenth of a core.
pub const TOMBSTONE_DELAY_FACTOR: u32 = 9;
