//! The limits of expiry and clocks.

/// The latest allowed expiry time, in Unix milliseconds: the end of the year 9999. A later time is
/// rejected with 400, because the client has most likely sent milliseconds instead of seconds.
pub const EXPIRY_UNIX_MS_MAX: u64 = 253_402_300_799_999;

/// The interval between passes that delete expired values, in milliseconds. Range polls and watches
/// may learn of an expiry this much later. A pass that finds expired values costs a commit.
pub const EXPIRY_PASS_INTERVAL_MS: u64 = 100;

/// The interval between passes that delete expired values while no value is about to expire, in
/// milliseconds. The longer interval only delays the deletion of new values with a shorter time to
/// live.
pub const EXPIRY_IDLE_INTERVAL_MS: u64 = 1000;

/// The delay after a failed pass of deleting expired values, in milliseconds. The next pass
/// recounts all expired values.
pub const EXPIRY_RETRY_MS: u64 = 1000;

/// The maximum number of items from which one step of the expiry pass deletes expired values.
pub const EXPIRY_STEP_ROWS: usize = 512;

/// The maximum number of items from which expired values are deleted in one commit while the store
/// takes other writes. A client's write waits behind at most one such commit.
pub const EXPIRY_COMMIT_ROWS: usize = 96;

/// If a store has committed no other item for this many milliseconds, a whole step of the expiry
/// pass is written in one commit, which saves flushes. Only the first write after such a pause can
/// wait behind a whole step.
pub const EXPIRY_QUIET_MS: u64 = 100;

/// If values expired at least this many milliseconds ago, a whole step of the expiry pass is
/// written in one commit instead of several. This lets deletion catch up on a disk with slow syncs.
pub const EXPIRY_LATE_MS: u64 = 30_000;

/// The bytes of expired values after which a step of the expiry pass takes no more items. The size
/// matters because a shard must read a value to delete it.
pub const EXPIRY_STEP_BYTES: u64 = 4 << 20;

/// The total size of an item's values up to which the item is rewritten each time one of the values
/// expires, in bytes. A larger item is rewritten only when half of its expiry times have passed. In
/// both cases, reads hide expired values on time.
pub const EXPIRY_PROMPT_ITEM_BYTES_MAX: usize = 16 << 10;

/// A partition key prefix counts as an expiry backlog if it accounts for at least this fraction
/// (1/n) of a full page of expired rows. Rows outside such a backlog are deleted first.
pub const EXPIRY_BACKLOG_DIVISOR: usize = 16;

/// The maximum number of rows from one full page of expired rows that are deleted out of order,
/// ahead of an expiry backlog. The remaining rows wait, so that a backlog cannot slow down the
/// cursor that scans past it.
pub const EXPIRY_OUT_OF_ORDER_ROWS_MAX: usize = 64;

/// If a page of a bucket's index has at most this many partitions, the expired values of each
/// partition are looked up directly, to subtract them from the counters. A larger page first finds
/// out which partitions have expired values.
pub const EXPIRY_INDEX_LOOKUPS_MAX: usize = 64;

/// The maximum number of expired values that are subtracted from the counters of one index page on
/// the thread that serves the request. This is about one time slice. A page with more expired
/// values waits for a separate thread.
pub const EXPIRY_INDEX_ROWS_MAX: usize = 1024;

/// After a long read (an index page with many expired values), the thread that ran it sleeps this
/// many times as long as the read took. Such reads therefore use at most a quarter of a CPU core.
pub const LONG_READ_DELAY_FACTOR: u32 = 3;

/// After each commit, the deletion of expired values sleeps this many times as long as the commit
/// took. It therefore uses at most half of the committer's time.
pub const EXPIRY_DELAY_FACTOR: u32 = 1;

/// A change of the wall clock relative to the monotonic clock counts as a jump if it exceeds this
/// many milliseconds. Time servers adjust a running clock by less.
pub const CLOCK_JUMP_MS_MIN: u64 = 1000;

/// How long a wall clock is untrusted after a jump or a long downtime, in milliseconds, unless the
/// node's peers or an operator confirm the clock. Meanwhile, the deletion of expired values is
/// delayed.
pub const CLOCK_UNTRUSTED_MS: u64 = 60 * 60 * 1000;

/// How far a running node's clock may move backwards without causing requests to be rejected, in
/// milliseconds. This covers months of drift without a time server. After a larger step, the clock
/// counts as behind, and the node no longer trusts it to tell the time.
pub const CLOCK_CORRECTION_MS_MAX: u64 = 10 * 60_000;

/// How far `issued` in a credentials policy and `now` in a revocation may be ahead of the node's
/// clock, in milliseconds. A later time is rejected with 400.
///
/// Credentials dated in the future would escape revocations, and a revocation dated in the future
/// would lock its user out.
pub const ISSUED_AHEAD_MS_MAX: u64 = 15 * 60_000;

/// The interval at which a node persists its trusted time, in milliseconds. After a clock jump, the
/// time is persisted within a second.
pub const CLOCK_SAVE_INTERVAL_MS: u64 = 240_000;

/// At startup, a node trusts its clock if the clock is at most this many milliseconds ahead of the
/// saved time, as after a reboot.
///
/// Otherwise, expired values are deleted according to the saved time for [`CLOCK_UNTRUSTED_MS`],
/// unless the node's peers or an operator confirm the clock.
pub const CLOCK_START_GAP_MS_MAX: u64 = 5 * 60_000;

/// If a peer's clock report is earlier than expected by more than this many milliseconds, the
/// report is at first ignored as a delayed message.
pub const PEER_CLOCK_DELAY_MS_MAX: u64 = 100;

/// How long a peer's clock reports must keep showing an unexpectedly early time before the node
/// accepts that the clock has moved backwards, in milliseconds. A queue of delayed messages drains
/// in less time.
pub const PEER_CLOCK_BACKWARD_STEP_MS: u64 = 3000;
