//! The limits of expiry and clocks.

/// The latest time of expiry, in Unix milliseconds: the end of the year 9999. A later one gets 400.
/// Most likely the client has sent milliseconds for seconds.
pub const EXPIRY_UNIX_MS_MAX: u64 = 253_402_300_799_999;

/// Time from one pass over the due values to the next. Range polls and watches learn of an expiry
/// this late. A pass that finds any costs a commit.
pub const EXPIRY_PASS_INTERVAL_MS: u64 = 100;

/// The same while no value is about to expire. Only a value with a shorter life is deleted later
/// for that.
pub const EXPIRY_IDLE_INTERVAL_MS: u64 = 1000;

/// Time after a pass that failed. The next one counts all due values again.
pub const EXPIRY_RETRY_MS: u64 = 1000;

/// Items whose expired values one step deletes.
pub const EXPIRY_STEP_ROWS: usize = 512;

/// Items of a step that are deleted in one commit. Clients' writes wait behind at most one.
pub const EXPIRY_COMMIT_ROWS: usize = 96;

/// A step whose values have been due for this long is a single commit. So the deletion catches up
/// on a disk with slow syncs.
pub const EXPIRY_LATE_MS: u64 = 30_000;

/// Bytes of expired values after which a step takes no more items. The shards read a value to
/// delete it.
pub const EXPIRY_STEP_BYTES: u64 = 4 << 20;

/// Bytes of values up to which an item is rewritten whenever one of them expires. A larger item is
/// rewritten when half of its moments of expiry have passed. Reads hide its values on time all the
/// same.
pub const EXPIRY_PROMPT_ITEM_BYTES_MAX: usize = 16 << 10;

/// A prefix of partition keys is a backlog if it has one in this many rows of a full page of due
/// rows. Other rows overtake it.
pub const EXPIRY_BACKLOG_DIVISOR: usize = 16;

/// Rows of one full page that overtake. The rest wait, so that a backlog cannot hold up the cursor
/// that passes it.
pub const EXPIRY_OUT_OF_ORDER_ROWS_MAX: usize = 64;

/// A page of the index with up to this many partitions looks up the due values of each. A longer
/// one first asks which partitions have any.
pub const EXPIRY_INDEX_LOOKUPS_MAX: usize = 64;

/// Expired values that a page of the index subtracts on the thread that serves it, which is about
/// one time slice. A page with more waits for a thread of its own.
pub const EXPIRY_INDEX_ROWS_MAX: usize = 1024;

/// After such a page, that thread pauses this many times as long as the page took. So it takes a
/// quarter of a processor at most.
pub const LONG_READ_DELAY_FACTOR: u32 = 3;

/// After each commit, the deletion of expired values pauses this many times as long as that took.
/// So it takes at most half of a committer's time.
pub const EXPIRY_DELAY_FACTOR: u32 = 1;

/// A wall clock that moves by more than this against the monotonic clock has jumped. Time servers
/// correct a running clock by less.
pub const CLOCK_JUMP_MS_MIN: u64 = 1000;

/// How long a wall clock is untrusted after a jump or a long stop, unless its peers or an operator
/// confirm it. Expired values are deleted late meanwhile.
pub const CLOCK_UNTRUSTED_MS: u64 = 60 * 60 * 1000;

/// How far a running node's clock may be set back without any request being refused. It covers
/// months of drift without a time server. Beyond it the clock counts as behind.
pub const CLOCK_CORRECTION_MS_MAX: u64 = 10 * 60_000;

/// How far `issued` in a policy and `now` in a revocation may be ahead of the node's clock.
/// Credentials from the future would escape revocations, and a revocation from the future would
/// lock its user out. Beyond it: 400.
pub const ISSUED_AHEAD_MS_MAX: u64 = 15 * 60_000;

/// How often a node saves the time that it trusts. It saves a jump within a second.
pub const CLOCK_SAVE_INTERVAL_MS: u64 = 240_000;

/// A node trusts its clock at a start if it is at most this far ahead of the saved time, as after a
/// reboot. Otherwise the saved time counts for deletions for [`CLOCK_UNTRUSTED_MS`], unless its
/// peers or an operator confirm the clock.
pub const CLOCK_START_GAP_MS_MAX: u64 = 5 * 60_000;

/// A peer's clock that seems to have fallen back by more than this is taken for a delayed message
/// at first.
pub const PEER_CLOCK_DELAY_MS_MAX: u64 = 100;

/// How long a peer's clock must seem to have fallen back before that is believed. A queue of
/// delayed messages drains sooner.
pub const PEER_CLOCK_BACKWARD_STEP_MS: u64 = 3000;
