//! The limits of the shard actors.

use super::REPLICATION_FACTOR_MAX;

/// How far a shard's persisted watermark is set ahead of the time of its newest dot (write
/// identifier), in milliseconds. After a restart, new dots begin above the watermark.
///
/// A larger step saves disk writes and costs nothing, because dot times have 64 bits.
pub const WATERMARK_STEP_MS: u64 = 60_000;

/// The maximum number of writer ids from past epochs that a shard remembers. A poll whose seen
/// marker refers to an older writer id gets the whole range, once.
pub const WRITER_HISTORY_MAX: usize = 4096;

/// The maximum number of other stores' timelines that a node keeps in its commit history. A store
/// begins about one timeline per start.
///
/// If a subscriber's history stamp depends on a timeline that was dropped, the subscriber is told
/// `lost`, and therefore keeps its own data.
pub const HISTORY_ENTRIES_MAX: usize = 4096;

/// The number of recent changes that a shard keeps in memory, so that a range poll need not reread
/// the range. A poll that lags further behind reads the range from disk. Each change takes about
/// 100 bytes with typical keys, which is 26 MB if all shards are at the limit.
pub const RECENT_CHANGES_MAX: usize = 256;

/// The maximum number of requests queued for one shard. If exceeded, a request fails with 503 and
/// is not applied. Requests from polls wait for a free slot instead.
pub const SHARD_REQUESTS_MAX: usize = 4096;

/// The number of requests that a shard handles before it yields to the other shards on its thread.
pub const SHARD_YIELD_MESSAGES: usize = 16;

/// The bytes of new item states that a shard builds before it yields to the other shards on its
/// thread. This is about 0.1 ms of copying. The write that crosses the limit is finished first.
pub const SHARD_YIELD_BYTES: usize = 256 << 10;

/// The maximum number of writes of one shard that may be waiting for the disk. If exceeded, the
/// write fails with 503 and is not applied.
pub const SHARD_WRITES_IN_FLIGHT_MAX: usize = 4096;

/// The maximum bytes of new item states of one shard that may be waiting for the disk, so that one
/// hot item cannot fill the committer. If exceeded, the write fails with 503 and is not applied. A
/// larger batch is accepted if nothing else is in flight.
pub const SHARD_BYTES_IN_FLIGHT_MAX: usize = 32 << 20;

/// How long a write waits for the disk, in seconds. On timeout, the write fails with 503, and may
/// or may not be applied.
///
/// This is longer than any working disk needs, and shorter than most client timeouts. The wait for
/// other replicas is extended while a link has a backlog ([`super::LINK_BACKLOG_MS`]).
pub const WRITE_TIMEOUT_S: u64 = 30;

/// The interval between the ticks at which a shard checks on the replicas whose acknowledgements it
/// awaits, in milliseconds. A backlog on a link postpones the tick.
pub const PEER_TICK_MS: u64 = 1000;

/// The number of ticks (`PEER_TICK_MS`) within which a replica must acknowledge a replication
/// batch, which matches a client's timeout. After that, the batch counts as not durable at that
/// replica. If the quorum needs the replica, the write fails with 503, and may or may not be
/// applied.
pub const PEER_TICKS_MAX: u32 = 30;

/// The maximum number of open writer ids that a replica tracks per shard. These are the ids of
/// other replicas, and retired ids that still await an anti-entropy comparison. For further writer
/// ids, items keep their own context entries until a slot is free.
pub const OPEN_WRITERS_MAX: usize = 1024;

/// The maximum number of writer ids in the shard clock of one message between replicas. This is far
/// more than crashes can create in practice. A message with more is rejected.
pub const CLOCK_WRITERS_MAX: usize = 1 << 20;

/// The number of newest open writer ids that a replication message always lists explicitly in its
/// shard clock: one for each replica, and one for conditional writes. The remaining writer ids are
/// represented by a digest.
pub const NAMED_WRITERS_MAX: usize = REPLICATION_FACTOR_MAX + 1;

/// After two replicas' shard clocks were found to differ, the number of consecutive replication
/// messages that list the differing writer ids explicitly. The next message assumes that the
/// entries have become equal, and needs a second round trip if they have not.
pub const UNSHARED_WRITERS_MERGES_MAX: u32 = 64;

/// The size from which a merge (a batch of items sent to another replica) uses the bulk link, in
/// bytes, so that it does not delay requests.
pub const MERGE_BULK_BYTES_MIN: usize = 1 << 20;

/// The maximum number of merges (batches of items for one shard) in one replication message. A
/// message with more is malformed.
pub const MERGES_PER_MESSAGE_MAX: usize = 1024;

/// The maximum number of polls subscribed to one shard. If exceeded, the poll fails with 503.
pub const SHARD_POLLERS_MAX: usize = 65_536;
