//! The limits of the actors of shards.

use super::REPLICATION_FACTOR_MAX;

/// How far a shard's durable watermark is set ahead of its newest dot, in milliseconds of dot time.
/// A larger step saves disk writes and costs nothing, as dots are 64 bits wide.
pub const WATERMARK_STEP_MS: u64 = 60_000;

/// Writer ids of past epochs that a shard keeps. A seen marker that names an older one is answered
/// with the whole range, once.
pub const WRITER_HISTORY_MAX: usize = 4096;

/// Timelines of other stores that a node vouches for: about one for each of their starts. A
/// subscriber whose stamp relies on older ones is told `lost`, which keeps its data.
pub const HISTORY_ENTRIES_MAX: usize = 4096;

/// Changes that a shard keeps in memory so that a poll of a range need not read the range again. A
/// poll that lags further behind reads the range from disk. About 100 bytes each with keys of usual
/// length: 26 MB if every shard is full of them.
pub const RECENT_CHANGES_MAX: usize = 256;

/// Requests queued for one shard. Beyond it: 503, nothing applied. Requests of polls wait for a
/// free slot instead.
pub const SHARD_REQUESTS_MAX: usize = 4096;

/// Requests that a shard handles before it yields to the other shards of its thread.
pub const SHARD_YIELD_MESSAGES: usize = 16;

/// Bytes of new states that a shard builds before it yields to the other shards of its thread:
/// about 0.1 ms of copying. The write that crosses the limit is finished first.
pub const SHARD_YIELD_BYTES: usize = 256 << 10;

/// Writes of one shard that may wait for the disk. Beyond it: 503, nothing applied.
pub const SHARD_WRITES_IN_FLIGHT_MAX: usize = 4096;

/// Bytes of new states of one shard that may wait for the disk, so that one busy item cannot fill
/// the committer. Beyond it: 503, nothing applied. A larger batch is accepted when nothing else is
/// in flight.
pub const SHARD_BYTES_IN_FLIGHT_MAX: usize = 32 << 20;

/// How long a write waits for the disk, in seconds: longer than any disk takes that still works,
/// shorter than most clients wait. Its wait for other replicas starts anew while a link has a
/// backlog ([`super::LINK_BACKLOG_MS`]). Beyond it: 503, and the write may or may not be kept.
pub const WRITE_TIMEOUT_S: u64 = 30;

/// Milliseconds between two ticks at which a shard checks the replicas that it waits for. A backlog
/// on a link puts the tick off.
pub const PEER_TICK_MS: u64 = 1000;

/// Ticks within which a replica must answer a batch: as long as a client waits. After that the
/// replica counts as "not durable": 503 if the quorum needs it, and the write may or may not be
/// kept.
pub const PEER_TICKS_MAX: u32 = 30;

/// Open writer ids that a replica tracks per shard: those of other replicas, and ended ones that
/// wait for comparisons. Items keep their context entries for further writer ids until a slot is
/// free.
pub const OPEN_WRITERS_MAX: usize = 1024;

/// Writer ids in the clock of one message between replicas: far more than any number of crashes
/// creates. Beyond it the message is refused.
pub const CLOCK_WRITERS_MAX: usize = 1 << 20;

/// The newest open writer ids that a merge always names: one for each replica, and the register's.
/// A digest stands for the others.
pub const NAMED_WRITERS_MAX: usize = REPLICATION_FACTOR_MAX + 1;

/// Consecutive merges of a shard that name the writer ids whose entries differ between two
/// replicas. The next merge assumes that the entries have become equal, and takes a second round
/// trip if that is wrong.
pub const UNSHARED_WRITERS_MERGES_MAX: u32 = 64;

/// Size in bytes from which a merge uses the bulk link, so that it delays no request.
pub const MERGE_BULK_BYTES_MIN: usize = 1 << 20;

/// Merges in one message. A message with more is malformed.
pub const MERGES_PER_MESSAGE_MAX: usize = 1024;

/// Pollers that may be subscribed to one shard. Beyond it: 503.
pub const SHARD_POLLERS_MAX: usize = 65_536;
