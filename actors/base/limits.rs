//! Most limits of the engine, each with its reason and with what a caller sees at the limit.
//!
//! A time that waits for a peer or a disk follows a measurement, or says why it is a constant. A
//! constant must hold on a *slow cluster*: round trips of 110 ms, uplinks of 2 Mbit/s, and flushes
//! of 250 ms. A commit takes up to 0.5 s there, because it waits for the one before it.

// ---- Keys, values and tokens ----

/// Slices of the hash ring. Fixed: the shard of a partition is the top ten bits of its hash, and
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

// ---- Shards ----

/// How far a shard's durable watermark is set ahead of its newest dot, in milliseconds of dot time.
/// A larger step saves disk writes and costs nothing, as dots are 64 bits wide.
pub const WATERMARK_STEP_MS: u64 = 60_000;

/// Writer ids of past epochs that a shard keeps. A seen marker that names an older one is answered
/// with the whole range, once.
pub const WRITER_HISTORY_MAX: usize = 4096;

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
/// the lane. Beyond it: 503, nothing applied. A larger batch is accepted when nothing else is in
/// flight.
pub const SHARD_BYTES_IN_FLIGHT_MAX: usize = 32 << 20;

/// How long a write waits for the disk, in seconds: longer than any disk takes that still works,
/// shorter than most clients wait. Its wait for other replicas starts anew while a link has a
/// backlog ([`LINK_BACKLOG_MS`]). Beyond it: 503, and the write may or may not be kept.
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

// ---- The lane ----

/// Bytes of rows that one transaction takes from the lane's queue in addition to its oldest batch.
/// A small write waits for the running transaction and for its own. This limit bounds both, and
/// also LMDB's dirty pages in memory.
pub const GROUP_BYTES_MAX: usize = 4 << 20;

/// Batches that one transaction takes from the lane's queue before it commits.
pub const GROUP_BATCHES_MAX: usize = 1024;

/// Bytes of batches that the lane holds between arrival and answer: the memory that a hung disk can
/// cost. Beyond it: 503, nothing applied. A larger batch is accepted when nothing else waits.
pub const LANE_BYTES_MAX: usize = 128 << 20;

/// Batches that the lane holds between arrival and answer. Beyond it: 503, nothing applied.
pub const LANE_BATCHES_MAX: usize = 16_384;

// ---- Turns of accounts ----

/// The accounts without waiting work whose past use one fork of a fair queue remembers. Beyond it,
/// the smallest debt is forgiven.
pub const IDLE_DEBTORS_MAX: usize = 128;

/// Microseconds that a thread gives to long requests before it looks for new ones. Each look is a
/// system call.
pub const PROCESSOR_ROUND_US: u64 = 500;

/// The least time that a slice of a request is expected to take, and the most that it is charged,
/// in microseconds. During a longer one the system has usually run another thread.
pub const PROCESSOR_SLICE_US: std::ops::RangeInclusive<u64> = 25..=4000;

/// The cost of a write is the bytes of its values, and this much for each item.
pub const ITEM_COST: usize = 1 << 10;

/// The cost of each shard that a batch writes to: the least that a part takes of the lane.
pub const PART_COST: usize = LANE_BYTES_MAX / LANE_BATCHES_MAX;

/// The cost up to which a user's write needs no admission, and may use the second half of a shard's
/// or the lane's bytes.
pub const SMALL_WRITE_COST_MAX: usize = 32 << 10;

/// The cost of users' batches and transactions that run on a node at once, besides small ones and
/// one large one: two commits of the lane. Further ones wait.
pub const ADMITTED_COST_MAX: usize = 2 * GROUP_BYTES_MAX;

/// The cost from which a write holds a shard's thread for milliseconds. Those of users run one at a
/// time on a node.
pub const LARGE_WRITE_COST_MIN: usize = 2 << 20;

/// The pace of users' large writes while the node has other requests: about a tenth of what one
/// thread can do.
pub const LARGE_WRITE_COST_PER_MS: usize = 32 << 10;

/// Milliseconds without another request after which the next large write need not keep that pace.
pub const LARGE_WRITE_QUIET_MS: u64 = 50;

/// Seconds that a user's write waits for admission. It follows the patience of clients, not the
/// disk: a slower cluster should refuse more of a backlog. Beyond it: 503, nothing applied.
pub const ADMISSION_TIMEOUT_S: u64 = 10;

/// The same for a transaction, in milliseconds: while a backup waits for its bucket, and otherwise.
/// It counts as a running batch already, so the backup would hold back the batches of others.
pub const TRANSACTION_ADMISSION_MS: std::ops::Range<u64> = 100..2000;

/// The cost of a group of transactions that other accounts may have to wait for, unless a single
/// one costs more.
pub const SHARED_GROUP_COST_MAX: usize = 512 << 10;

/// Partitions with large items that the leader of one shard remembers. Beyond it, the one with the
/// smallest is forgotten.
pub const LARGE_READS_MAX: usize = 32;

/// Milliseconds for which it remembers them: longer than a transaction waits for admission.
pub const LARGE_READ_KEPT_MS: u64 = 2000 * ADMISSION_TIMEOUT_S;

// ---- Quorum reads, writes and polls ----

/// Bytes of values that one page of a range read takes from a snapshot before it releases the
/// snapshot, so that a slow reader neither grows memory nor pins old pages of the store.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// Items that one page of a range read takes from a snapshot.
pub const PAGE_ITEMS_MAX: usize = 1000;

/// Siblings that one page of a range read decodes. Tombstones have no bytes, but take as long to
/// decode as values. The item that exceeds it is the last one.
pub const PAGE_SIBLINGS_MAX: usize = 8000;

/// Items that one take may ask for. It deletes them in one transaction. Beyond it: 400.
pub const TAKE_ITEMS_MAX: usize = CONDITIONAL_ITEMS_MAX;

/// How often a take reads again after other writers have changed its items. Takes at one node do
/// not compete, so this is reached only if writers keep replacing the head of the range. Beyond it:
/// 503, not applied.
pub const TAKE_ATTEMPTS_MAX: usize = 16;

/// How long a take may read its range without finding an item, in seconds. It follows the patience
/// of clients, and is some ninety pages on a slow cluster. Beyond it: 503, not applied.
pub const TAKE_SEARCH_TIMEOUT_S: u64 = 10;

/// Bytes that one replica scans for the takes of a group, with [`ITEM_COST`] for each row. The
/// shard handles nothing else meanwhile. Beyond it, the takes get their candidates from a quorum
/// read.
pub const HEAD_SCAN_COST_MAX: usize = 4 << 20;

/// The shortest and the longest pause of a waiting take that no write wakes, in milliseconds. A job
/// may be due by this node's clock and not yet by the leader's, and a clock may be set during a
/// pause.
pub const TAKE_PAUSE_MS: [u64; 2] = [10, 10_000];

/// The longest delay or lease of a job, in milliseconds: ten years. A longer one is a date by
/// mistake. Beyond it: 400.
pub const JOB_DELAY_MS_MAX: u64 = 3650 * 86_400_000;

/// Moving a job leaves a tombstone. Moves may use this multiple of a quota, so that a queue can
/// still be worked off when new jobs are refused. Beyond it: `QuotaExceeded`.
pub const JOB_QUOTA_FACTOR: u64 = 4;

/// A user's moves leave free what the others do not use of a common quota, divided by this. Beyond
/// it: `QuotaExceeded`.
pub const JOB_QUOTA_LEFT_DIVISOR: u64 = 4;

/// If the cluster's time goes back by less than this many milliseconds, the time of jobs waits for
/// it. Estimates of other clocks vary with the delay of their reports, which would otherwise hide
/// and reorder new jobs.
pub const JOB_TIME_SETBACK_MS_MAX: u64 = 5000;

/// How long the outcome of a request is kept after the time in its id, in milliseconds: the ten
/// minutes that are promised, and five for a client whose clock is slow. Later repetitions: 409
/// `RequestIdExpired`.
pub const OUTCOME_KEPT_MS: u64 = 15 * 60_000;

/// How far the time in a request id may be ahead, in milliseconds. Its outcome is kept that much
/// longer. Beyond it: 400.
pub const REQUEST_ID_AHEAD_MS_MAX: u64 = 5 * 60_000;

/// The users of a key leave its share of a ledger divided by this to the key's own credentials.
pub const KEY_RESERVE_DIVISOR: u64 = 16;

/// Bytes of each kind of outcomes that one leader records within [`OUTCOME_KEPT_MS`]. Beyond it:
/// 429 for new requests with an id.
pub const OUTCOME_BYTES_MAX: u64 = 8 << 30;

/// What a leader records of each kind however little space is free. A full store refuses outcomes
/// itself, with 507.
pub const OUTCOME_BYTES_MIN: u64 = 4 << 20;

/// Bytes of outcomes that a key may hold for each free one. A single key gets 7 MB or 50,000 small
/// requests a second.
pub const OUTCOME_BYTES_PER_FREE: u64 = 3;

/// Bytes of outcomes that a user may hold beyond its share, because those of others cannot be taken
/// back: some hundred small requests.
pub const OUTCOME_USER_BYTES_ASSURED: u64 = 64 << 10;

/// What an outcome and each of its results count towards [`OUTCOME_BYTES_MAX`], beside keys and
/// values.
pub const OUTCOME_PART_BYTES: usize = 64;

/// Seconds between two purges of old outcomes.
pub const OUTCOME_PURGE_INTERVAL_S: u64 = 60;

/// Outcomes that one commit purges.
pub const OUTCOME_PURGE_ROWS: usize = 4096;

/// Spans of time by which a shard remembers its purged request ids. Further spans are joined.
pub const FORGOTTEN_SPANS_MAX: usize = 16;

/// Times of a register for each millisecond of its leader's clock. No shard uses that many, so its
/// dots do not run ahead of the clock, and are not minted again after a restore.
pub const REGISTER_TIMES_PER_MS: u64 = 1000;

/// Partitions that one source contributes to a page of ReadIndex.
pub const INDEX_PAGE_ROWS_MAX: usize = 500;

/// Writes of one shard that one message asks another node to coordinate: as many as a client's
/// batch may have. A message with more is refused.
pub const REPLICATION_BATCH_ITEMS_MAX: usize = 200_000;

/// Pairs of one seen marker: 8 bytes of seal, 16 bytes for each. A message with more is refused.
pub const MARKER_PAIRS_MAX: usize = (MARKER_BYTES_MAX - 8) / 16;

/// Operations of a transaction, and items and requests of a group of transactions. A replica reads
/// them all before it handles anything else of the shard. Beyond it: 400.
pub const CONDITIONAL_ITEMS_MAX: usize = 1000;

/// Bytes of new values in a group of conditional writes, unless a single request has more. The
/// others wait for the next group, so that small writes are not held up by many large ones.
pub const CONDITIONAL_GROUP_BYTES_MAX: usize = 1 << 20;

/// Bytes of the items that a group of conditional writes reads at one replica, and of their new
/// states. Every replica keeps a proposal in memory and in one row. A single item is always
/// accepted. Beyond it: 413.
pub const PROPOSAL_BYTES_MAX: usize = 16 << 20;

/// Bytes of a proposal that replicas keep until the next one. A larger one is removed as soon as it
/// is finished, so the registers of a node's 1,024 shards take 32 MiB when they are at rest.
pub const PROPOSAL_KEPT_BYTES_MAX: usize = 32 << 10;

/// Conditional writes that wait at the leader of one shard. Beyond it: 503 for the account with the
/// most, nothing applied.
pub const CONDITIONAL_QUEUE_MAX: usize = 4096;

/// New ballots that a leader tries for one group before it pauses: one that its own replica
/// rejects, one that another replica rejects, and two for lost messages.
pub const CONDITIONAL_BALLOTS_MAX: u32 = 4;

/// Microseconds by which an offer may be slower than the Prepare that it saves, because it also
/// saves a message.
pub const OFFER_DELAY_US_MAX: u64 = 2000;

/// The shortest round trip, in microseconds, that an early outcome saves. Between nearer nodes the
/// processor limits the rate of transactions, and one more message would lower it.
pub const EARLY_OUTCOME_ROUND_TRIP_US_MIN: u64 = 5000;

/// Bytes of the early outcomes of one group. They travel twice, which delays the next group on a
/// thin link. The other requests wait for the leader's answer.
pub const EARLY_OUTCOME_BYTES_MAX: usize = 16 << 10;

/// Bytes of a proposal for which a leader waits one more millisecond before it asks another replica
/// too, up to [`STALLED_AFTER_MS`]. No link's rate is measured, and a wrong guess only costs time
/// or bytes.
pub const PROPOSAL_BYTES_PER_MS: usize = 1000;

/// Phases that a leader needs to take a shard over: a new ballot at two replicas in turn, and three
/// phases each for the open proposal and for its own. An outbid leader pauses for that long, by the
/// phases that it has measured.
pub const TAKEOVER_PHASES: u64 = 8;

/// The longest time that a takeover is granted, in milliseconds, so that a write outlasts several
/// pauses.
pub const TAKEOVER_MS_MAX: u64 = 4000;

/// The bounds of the random part of an outbid leader's pauses, in milliseconds. After the last one:
/// 503, nothing applied.
pub const CONDITIONAL_PAUSES_MS: [u64; 5] = [8, 32, 128, 256, 512];

/// Pauses of a leader whose proposal may have been chosen. The longest pause is repeated. After
/// them: 503, outcome unknown.
pub const CONDITIONAL_PAUSES_IN_DOUBT_MAX: usize = 12;

/// Leaders whose newest proposals a register names. A leader cannot find out what became of its
/// proposal once this many others have decided writes after it. Then: 503, outcome unknown.
pub const LINEAGE_LEADERS_MAX: usize = 4;

/// Milliseconds that a lane may take for one commit, or for slow ones in a row, before its disk has
/// failed. Stepping down without need costs a ballot and no request.
pub const STALLED_AFTER_MS: u64 = 1000;

/// Milliseconds from which a commit is slow. A transaction waits for some eight at its leader, far
/// less than the promised 5 s.
pub const SLOW_COMMIT_MS: u64 = 250;

/// A replica leads last if its commits take that much longer than this many of a majority's. Equal
/// disks differ less.
pub const SLOW_COMMIT_FACTOR: u64 = 3;

/// A disk that was slow has recovered after this many commits in a row that took less than
/// [`SLOW_COMMIT_MS`] divided by [`SLOW_COMMIT_FACTOR`]. Two transactions cause as many.
pub const RECOVERY_COMMITS: u32 = 3;

/// Milliseconds between two attempts to send a large packet over a link that has returned. An
/// attempt fails at once while the bulk link is still down.
pub const LINK_TRIAL_PAUSE_MS: u64 = 200;

/// Seconds between two log lines on changes of leaders. One fault moves hundreds of shards.
pub const LEADER_LOG_INTERVAL_S: u64 = 5;

/// The first and the longest probation, in seconds. The first one outlasts the next loss of a link.
pub const PROBATION_S: [u64; 2] = [10, 600];

/// Bytes with which a node tries whether a link carries large packets: more than a packet of
/// Ethernet holds.
pub const LARGE_PACKET_BYTES: usize = 1500;

/// Milliseconds that a lane may take for a commit before a sole replica holds conditional writes
/// back until its end. A write in the lane cannot be withdrawn. Holding one back without need
/// delays it by one commit.
pub const LATE_COMMIT_MS: u64 = 50;

/// Milliseconds between two checks of whether the lane has stalled, while a leader decides a group.
pub const STALL_CHECK_MS: u64 = 100;

/// How long a conditional write waits for a stalled disk if no other replica can lead, in seconds.
/// Beyond it: 503, nothing applied.
pub const STALL_WAIT_S: u64 = 15;

/// How long a leader waits for another one to settle its proposal, in seconds, beyond the time of
/// two takeovers. It then tries again itself.
pub const SETTLE_TIMEOUT_S: u64 = 3;

/// How long transactions wait at a node that has just started and does not vote yet, in
/// milliseconds: a few round trips and flushes of its peers. Beyond it, the next replica leads.
pub const VOTE_WAIT_MS: u64 = 2000;

/// How often a transaction starts again at the first leader, because a leader has stepped down for
/// one that has returned. Beyond it, the next replica leads.
pub const LEADER_RESTARTS_MAX: usize = 2;

/// Milliseconds between two searches for a third node that reaches a leader to which this node has
/// no link. Only a transaction starts one, and none waits for it.
pub const RELAY_PROBE_MS: u64 = 500;

/// How long such a node is used after it last reached the leader, in milliseconds: many probes, and
/// any round trip.
pub const RELAY_KEPT_MS: u64 = 5000;

/// How long a stopping node waits for the writes that it coordinates for other nodes, in seconds.
/// It is a third of the service manager's patience, and several transactions on a slow cluster.
/// Beyond it their outcome is unknown.
pub const DRAIN_TIMEOUT_S: u64 = 10;

/// How long a leader waits for one replica's promise or acceptance, in seconds. It asks the other
/// replicas much sooner.
pub const REGISTER_TIMEOUT_S: u64 = 10;

/// Milliseconds between two searches for proposals that stay open. The usual leader finishes one
/// that it finds twice.
pub const PROPOSAL_IDLE_MS: u64 = 1000;

/// Searches that the other replicas wait longer, until they ask the leader to settle a proposal
/// that is open at them.
pub const PROPOSAL_REMINDER_TICKS: u32 = 3;

/// How long a write waits for its coordinator, in seconds: longer than the coordinator's own
/// timeout, so that the coordinator can still report the outcome. Beyond it: 503, and the write may
/// or may not be kept.
pub const COORDINATE_TIMEOUT_S: u64 = WRITE_TIMEOUT_S + 2;

/// How long a replica may work on a read, in seconds: much longer than any takes, shorter than
/// clients wait. As with every request between nodes, the time in transit does not count. If too
/// few other replicas answer: 503.
pub const REPLICA_READ_TIMEOUT_S: u64 = 5;

/// Bounds of the hedge delay in milliseconds, after which a read asks one more replica than it
/// needs. The delay is the 95th percentile of recent response times. A lower bound would double
/// requests at every hiccup, a higher one would expose one slow disk. The measured round trip is
/// added to the upper bound.
pub const HEDGE_MS: std::ops::RangeInclusive<u64> = 2..=200;

/// The hedge delay beyond the round trip, before any response was timed.
pub const HEDGE_MS_DEFAULT: u64 = 50;

/// How long a poll waits until it is subscribed at as many replicas as it needs, in milliseconds,
/// plus [`LINK_ROUND_TRIPS`] for each replica. It takes no flush, and outlasts the link to a
/// replica that hangs. Beyond it: 503.
pub const SUBSCRIBE_TIMEOUT_MS: u64 = 5_000;

/// If a replica answers a poll's read but refuses its subscription, the poll tries again after this
/// many milliseconds.
pub const RESUBSCRIBE_PAUSE_MS: u64 = 1_000;

/// How long a replica waits before it retries a commit signal that found the link's queue full, in
/// milliseconds.
pub const SIGNAL_RETRY_MS: u64 = 20;

/// Bytes of one bucket's change log on one node: some 150,000 changes of short keys. Beyond it the
/// oldest changes are dropped, and an event stream that has not read them yet starts over with a
/// `reset`.
pub const CHANGE_LOG_BYTES_MAX: usize = 16 << 20;

/// Bytes of all change logs of one node. If it is too little for [`CHANGE_LOG_BYTES_MAX`] each,
/// they get equal parts.
pub const CHANGE_LOGS_BYTES_MAX: usize = 64 << 20;

/// A change log also keeps older changes of quiet prefixes, and a list of the prefixes that it has
/// dropped. Each of the two gets the log's bytes divided by this.
pub const CHANGE_OVERFLOW_DIVISOR: usize = 16;

/// Older changes that are sampled to find a busy prefix.
pub const CHANGE_SAMPLES: usize = 64;

/// A prefix is busy if it has this many of the samples. More busy users than fit the samples lose
/// their common prefix.
pub const CHANGE_SAMPLES_BUSY: usize = 8;

/// What an entry of a change log is charged besides the text of its keys, in bytes: its slot and
/// two allocations.
pub const CHANGE_BYTES_FIXED: usize = 80;

/// How long a change log is kept without a subscriber, in seconds; at most twice as long. A client
/// that reconnects later gets a `reset`.
pub const CHANGE_LOG_LINGER_S: u64 = 900;

/// Entries that one read of a change log scans, which bounds how long a commit waits for the log's
/// lock.
pub const CHANGE_LOG_SCAN_MAX: usize = 4096;

/// Bytes of changes that a watch reads in one step, from all logs together. Each log may exceed its
/// part by one entry.
pub const CHANGE_PAGE_BYTES_MAX: usize = 48 << 10;

/// How often a node that watches a bucket looks for another layout, and retries a log that it
/// cannot read, in milliseconds.
pub const WATCH_CHECK_MS: u64 = 500;

/// Bytes of partition keys that a watch takes from the index at a time.
pub const WATCH_INDEX_BYTES_MAX: usize = 16 << 10;

/// Partitions that a watch reads side by side. They share the bytes of one page. A larger item is
/// read in its turn.
pub const WATCH_PARTITIONS_AHEAD: usize = 32;

/// Bytes of item events after which a watch sends an id, also within a page. A lost connection
/// repeats no more than that.
pub const WATCH_ID_INTERVAL_BYTES: usize = 32 << 10;

/// What an item's event takes beside its sort key and values, roughly.
pub const WATCH_ITEM_BYTES_FIXED: usize = 128;

/// The shortest and the longest time after which a watch renews the seen markers of quiet
/// partitions, in seconds. Between the two, it renews them when a range poll would.
pub const WATCH_MARKER_RENEWAL_S: [u64; 2] = [15, 900];

/// Items that one index listing repairs when it finds that replicas differ. Anti-entropy repairs
/// the rest.
pub const COUNT_REPAIRS_MAX: usize = 64;

/// How long a lagging replica has to store a read repair, in milliseconds: four commits on a slow
/// cluster. The time in transit does not count. Beyond it: 503, because the result may not be on a
/// quorum.
pub const READ_REPAIR_TIMEOUT_MS: u64 = 2_000;

// ---- Control plane ----

/// How long a node in the mode `consistent` keeps serving without contact to a majority of the
/// nodes with a role, in milliseconds. A deleted access key can stay valid this long on a
/// partitioned node. Beyond it: 503 for every request.
pub const CUT_OFF_AFTER_MS: u64 = 60_000;

/// How long the new nodes of a layout change may be out of contact before the voters withdraw the
/// change, in milliseconds. Writes that need those nodes get 503 meanwhile. It exceeds
/// [`CUT_OFF_AFTER_MS`], with a margin for clocks that run at different rates, so a node that is
/// only cut off has stopped serving by then.
pub const NEWCOMER_ABSENT_MS: u64 = CUT_OFF_AFTER_MS + 2000;

/// How far a peer's stamp may pull this node's clock ahead of the cluster time, in milliseconds. A
/// register with a later stamp is still accepted, and is overwritten with a stamp just above its
/// own.
pub const CLOCK_PULL_MAX_MS: u64 = 60_000;

/// How far a peer's wall clock may be off before the log and `status` report it, in milliseconds. A
/// node whose own clock is further than this from the cluster time stamps and serves by the cluster
/// time.
pub const CLOCK_OFF_MS: u64 = 60_000;

/// Causality token keys that a cluster keeps: one per node that started before it met the others.
/// Beyond it, tokens sealed with the newest keys are refused (400), and clients read again.
pub const TOKEN_KEYS_MAX: usize = 16;

/// Characters of a bucket's alias, as S3 bounds bucket names. Outside it: 400.
pub const ALIAS_BYTES: std::ops::RangeInclusive<usize> = 3..=63;

/// Bytes of free text in the control plane: names of access keys and admin tokens, zones, tags.
/// They are printed in tables and gossiped whole. Beyond it: 400.
pub const CONTROL_TEXT_BYTES_MAX: usize = 256;

/// CORS rules of one bucket, as S3 bounds them. Beyond it: 400.
pub const CORS_RULES_MAX: usize = 100;

/// Origins, methods or headers in one list of one CORS rule. Each is compared on every preflight.
/// Beyond it: 400.
pub const CORS_LIST_MAX: usize = 100;

/// Tags of one node. Beyond it: 400.
pub const NODE_TAGS_MAX: usize = 32;

/// Endpoint names in the scope of one admin token. There are fewer endpoints. Beyond it: 400.
pub const ADMIN_SCOPE_MAX: usize = 128;

/// Largest replication factor. An assignment holds [`SHARD_COUNT`] times as many node indices.
pub const REPLICATION_FACTOR_MAX: usize = 7;

/// Control plane commands queued behind the current one. Beyond it: 503, nothing applied.
pub const CONTROL_QUEUE_MAX: usize = 256;

/// How long a control plane change waits for a majority of the storage nodes, in seconds. It
/// follows the patience of callers, and includes the wait behind other changes. Each takes three
/// round trips and four commits, so on a slow cluster a few that arrive together can exceed it.
/// Beyond it: 503, with what is known about the outcome.
pub const CONTROL_CONFIRM_S: u64 = 10;

/// Milliseconds between two ticks of the control plane. A tick resends small unanswered messages.
/// Their copies cost no flush, so it may be shorter than a round trip.
pub const CONTROL_TICK_MS: u64 = 250;

/// Milliseconds between two digest exchanges that a node begins, round-robin over its peers. The
/// next exchange finds a lost change.
pub const CONTROL_EXCHANGE_MS: u64 = 1000;

/// After this many milliseconds without news, exchanges slow down until they reach each peer once
/// in that time. They then only renew the permission to serve, which lasts for
/// [`CUT_OFF_AFTER_MS`].
pub const CONTROL_QUIET_MS: u64 = 10_000;

/// Each exchange contacts one peer, plus one for every this many peers. A node thus reaches every
/// peer three times within [`CUT_OFF_AFTER_MS`]. Each contact costs 40 bytes.
pub const CONTROL_PEERS_PER_EXCHANGE: usize = 20;

/// Bytes of rows in one message between control planes, unless those of one hash bucket are more.
pub const CONTROL_MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Messages with rows in reply to one request. The next exchange finds the rest.
pub const CONTROL_MESSAGES_PER_EXCHANGE: usize = 64;

/// Peer messages that wait for the disk. Further ones are dropped, and the next exchange makes up
/// for them.
pub const CONTROL_INBOX_MAX: usize = 4096;

/// Peer messages that are persisted in one transaction: 16 MiB if each has the largest size.
pub const CONTROL_MERGE_BATCH_MAX: usize = 64;

/// Recent decrees that a node keeps for lagging peers. A peer that missed more compares rows.
pub const DECREES_KEPT_MAX: usize = 64;

/// Bytes of the rows of those decrees.
pub const DECREES_KEPT_BYTES_MAX: usize = 1 << 20;

/// Milliseconds after which a voter completes a proposal that its proposer abandoned. It counts
/// from the last request of any proposer. The outcome follows that after a round trip and at most
/// three commits: 1.6 s on a slow cluster. A voter that acts too early proposes the same decree.
pub const DECREE_FINISHED_AFTER_MS: u64 = 2000;

/// Milliseconds that each further voter waits longer, so that two voters do not preempt each other.
/// The first one's request must arrive in that time, which takes no flush.
pub const DECREE_STAGGER_MS: u64 = 1000;

/// The latest wall clock time, in milliseconds since 1970: the year 6429. A later reading is
/// clamped, so that stamps, dots and boot numbers can always be incremented.
pub const WALL_MS_MAX: u64 = 1 << 47;

/// How far a proposal may be stamped ahead of the cluster time and of all earlier stamps, in
/// milliseconds: more than a correct node's stamps ever are. Beyond it voters do not answer, and
/// the command ends with 503.
pub const STAMP_AHEAD_MS_MAX: u64 = 300_000;

/// How far any stamp may be ahead of the cluster time, in milliseconds: further than any clock.
/// Beyond it the message is dropped.
pub const STAMP_CEILING_MS: u64 = 2 * WALL_MS_MAX;

/// Peers without a role that are sent the layout in one tick. The others ask again a second later.
pub const LAYOUT_ANSWERS_PER_TICK_MAX: usize = 16;

/// Layout versions in one such answer. The peer asks again for the rest.
pub const LAYOUT_ANSWER_VERSIONS_MAX: usize = 128;

// ---- Membership and data loss detection ----

/// Longest address of a node, `host:port`, in bytes: the longest DNS name and a port. A longer one
/// is not advertised.
pub const PEER_ADDR_BYTES_MAX: usize = 260;

/// Longest program version and longest host name that a node advertises, in bytes (Linux host names
/// have up to 64). Longer ones are dropped.
pub const ABOUT_BYTES_MAX: usize = 256;

/// Longest membership packet in bytes: the header and updates for a dozen members. The rest goes
/// with the next packet. A larger packet would make a burst of updates more expensive, not faster.
pub const MEMBERSHIP_PACKET_BYTES_MAX: usize = 1400;

/// Members that this node tracks, including those that are down. Packets from further nodes are
/// dropped.
pub const MEMBERS_MAX: usize = 16_384;

/// Queued membership messages: one second of updates in a cluster of a thousand. Further messages
/// are dropped, which the protocol tolerates.
pub const MEMBERSHIP_INBOX_MAX: usize = 4096;

/// Its own past starts that a node records, to detect that another process ran under its id. A
/// peer's report that is more starts old proves nothing.
pub const STARTS_REMEMBERED_MAX: usize = 256;

/// Seconds that a starting node waits for the remaining replicas once a majority has reported the
/// last commit it saw of this node. On a slow cluster a link and an answer take under a second. A
/// replica that is down delays the start this long.
pub const ANSWERS_AWAITED_TICKS: u32 = 3;

/// Seconds between two saves of the newest commits that peers reported. A crash loses at most this
/// interval and one save, which could hide only a restored image that is younger than that.
pub const PEER_COMMITS_SAVE_TICKS: u32 = 2;

/// Seconds in a row in which a node sends the same report of its commits, because a peer with a
/// full inbox drops it.
pub const COMMIT_REPORT_REPEATS: u32 = 3;

/// Seconds between the further copies of that report.
pub const COMMIT_REPORT_QUIET_TICKS: u32 = 30;

// ---- Store and journal ----

/// Snapshots that may be open at the same time in one environment: one per request that is reading
/// at that moment. Beyond it a read is answered 500.
pub const STORE_READERS_MAX: u32 = 4096;

/// Threads of a node that wait for the disk on behalf of requests. Further reads queue. At 1 ms a
/// read, this is more than most cloud volumes deliver.
pub const READER_THREADS_MAX: usize = 128;

/// The stack of such a thread, in bytes.
pub const READER_STACK_BYTES: usize = 1 << 20;

/// Seconds without work after which such a thread ends.
pub const READER_IDLE_S: u64 = 10;

/// How long a request waits for its rows to be read from the disk, in seconds. It follows the
/// patience of clients: a read needs no flush, and waits behind few. Then it fails without effect.
pub const DISK_READ_TIMEOUT_S: u64 = 10;

/// While pages are found in memory, one read in this many is checked for absent pages. About as
/// many reads wait in place before a store is found to be cold. It is prime, so that no pattern of
/// requests escapes the sample.
pub const CHECKED_READS_ONE_IN: u32 = 31;

/// Requests that a thread resumes after their wait for the disk before it looks for new ones. Fewer
/// delay cached requests less, and lower the rate of cold ones.
pub const RESUMED_READS_MAX: usize = 4;

/// After a lookup has found its leaf absent, this many lookups of leaves that were not used lately
/// go to the readers unchecked. A wrong guess costs two switches of threads.
pub const GUESSES_AFTER_MISS: u32 = 15;

/// How many leaves a store remembers as used lately, at 4 bytes each.
pub const RECENT_LEAVES: usize = 1 << 16;

/// Reads that are all checked after a start, and after a page was absent.
pub const CHECKED_READS_AFTER_MISS: u32 = 16_384;

/// Pages that a scan reads ahead: the first window, and the largest. A short range should fetch
/// little that it does not return, and a long one should keep the disk's queue full.
pub const READ_AHEAD_PAGES: std::ops::RangeInclusive<u64> = 2..=256;

/// Bytes after which a scan or a value reads ahead although the store is thought to be in memory.
pub const READ_AHEAD_AFTER_BYTES: usize = PAGE_BYTES_MAX;

/// Bytes that one system call fetches. The kernel ignores what exceeds its own read-ahead, which is
/// rarely less.
pub const READ_AHEAD_CALL_BYTES: u64 = 128 << 10;

/// How long a full lane refuses growing writes before it retries with one group, in milliseconds.
pub const FULL_PROBE_INTERVAL_MS: u64 = 1000;

/// Bytes of each environment's map, and of the disk below it, that only deletions may use; an
/// eighth of a smaller map or disk. Less might not hold the pages that one group of deletions
/// changes. Beyond it: 507 for writes that grow.
pub const STORE_RESERVE_BYTES_MAX: u64 = 16 << 20;

/// Bytes by which an environment's file grows at a time. A commit that extends the file waits for
/// the file system's metadata, and would wait longer with a larger step.
pub const STORE_GROWTH_BYTES: u64 = 1 << 20;

/// Step in bytes in which blocks are preallocated behind the end of the tree's file, if the disk
/// has them. At most one step is unused. A smaller step would need more file system calls.
pub const STORE_RESERVATION_BYTES: u64 = 4 << 20;

/// A store is reported as full when it has no space for a value of this many bytes: an ordinary
/// write.
pub const FREE_SPACE_PROBE_BYTES: u64 = 64 << 10;

/// Bytes preallocated in addition to what rows need. LMDB copies pages on write, and one of the
/// smallest checkpoint transactions writes this much before the replaced pages are free.
pub const STORE_HEADROOM_BYTES: u64 = 1 << 20;

/// Adjacent tombstones that the store records as a deleted run. A listing visits this many rows of
/// a run before it skips the rest, and so does a commit that changes the run. It is part of the
/// store's format.
pub const DELETED_RUN_ROWS_MIN: usize = 32;

/// Adjacent tombstones outside of any run that a commit passes in search of a run's end. There are
/// that many only after the disk lost a run's row. The run then ends early, so that the lane is not
/// held up.
pub const DELETED_RUN_SEARCH_ROWS_MAX: usize = 1024;

/// Bytes of the journal, or an eighth of a smaller disk. This bounds the memory for rows that
/// are not in the tree yet (about the same size) and the recovery time. A larger journal would
/// allow larger and cheaper writes to the tree. When it is full, writes wait for a checkpoint.
pub const JOURNAL_BYTES_MAX: u64 = 64 << 20;

/// A checkpoint begins when the rows missing from the tree fill this fraction (1/n) of the journal.
/// The rest takes the writes that arrive meanwhile.
pub const CHECKPOINT_JOURNAL_PARTS: u64 = 4;

/// A checkpoint also begins when this many rows of items were removed since the last one, as
/// tombstone collection does. Until then, a scan passes each removal and the row that it hides.
pub const CHECKPOINT_ITEM_REMOVALS: usize = 4_096;

/// How long a row stays out of the tree, in milliseconds.
pub const CHECKPOINT_INTERVAL_MS: u64 = 10_000;

/// While the journal holds fewer bytes, rows wait for [`CHECKPOINT_SMALL_INTERVAL_MS`] instead. A
/// checkpoint rewrites dozens of pages even for one row.
pub const CHECKPOINT_SMALL_BYTES: u64 = 256 << 10;
pub const CHECKPOINT_SMALL_INTERVAL_MS: u64 = 120_000;

/// Bounds of the rows per checkpoint transaction (fewer when space is short). The number adapts so
/// that a transaction writes for about [`CHECKPOINT_STEP_MS`], because a group's sync waits while
/// the disk writes its pages.
pub const CHECKPOINT_STEP_ROWS: std::ops::RangeInclusive<usize> = 64..=16_384;

/// Bytes of rows that one transaction of a checkpoint writes, unless a single row is larger. LMDB
/// keeps the pages that it changes in memory until then.
pub const CHECKPOINT_STEP_BYTES_MAX: usize = 8 << 20;

/// Partitions whose items or names one transaction of a checkpoint writes. Each lies on a page of
/// its own, and the pages that two transactions replace stay in the file as free space.
pub const CHECKPOINT_STEP_PARTITIONS_MAX: usize = 1_024;

/// Target duration of one checkpoint transaction without its flushes, in milliseconds. If those are
/// measured to take longer, their time is the target.
pub const CHECKPOINT_STEP_MS: u64 = 100;

/// Longest delay of a group when the journal is nearly full, in milliseconds. The delay slows
/// writers to the rate of the checkpoints. Without it they would fill the journal and stall. It
/// adds to the group's flush, which slows writers by itself on a slow disk.
pub const BACK_PRESSURE_MS_MAX: u64 = 100;

/// The pause between two syncs of a relaxed journal, in milliseconds. A machine crash may lose the
/// writes of this pause and of two flushes.
pub const RELAXED_SYNC_INTERVAL_MS: u64 = 100;

// ---- Store maintenance ----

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

/// Damaged items that the store tracks until their rows are replaced. Further ones are found again
/// by their next reader.
pub const DAMAGED_ITEMS_MAX: usize = 1000;

/// Bytes that a scrub or a recount reads from one snapshot. Pages freed while a snapshot is open
/// cannot be reused.
pub const AUDIT_STEP_BYTES: usize = 4 << 20;

/// Default for the bytes of items that a scrub or a recount reads per second: a tenth of what an
/// ordinary disk reads.
pub const REPAIR_BYTES_PER_S: u64 = 32 << 20;

/// Rows that the row check reads from one snapshot: about 10 ms. A larger segment is still read
/// from a single snapshot.
pub const ROW_CHECK_ROWS_MAX: usize = 10_000;

/// Row checks that run at once, so that they leave readers for other requests. Other shards wait,
/// and so do their requests.
pub const ROW_CHECKS_MAX: usize = 16;

/// How long a read, or a write that this node coordinates, waits for the row check of its segments,
/// in milliseconds. Then another replica is asked. If no replica is ready, the client gets a 503.
/// The check only reads the local disk, and goes on meanwhile, so a later request finds it done.
pub const ROW_CHECK_WAIT_MS: u64 = 500;

/// Bytes of items that the row check reads each second in the background: 100 GB in seven hours.
/// Requests do not wait for it, so it can leave the disk and the page cache to them.
pub const ROW_CHECK_BYTES_PER_S: u64 = 4 << 20;

/// The row check in the background rests at least this many times as long as it has worked, which
/// matters on a slow disk.
pub const ROW_CHECK_PAUSE_FACTOR: u32 = 4;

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
pub const QUOTA_PAGE_PAUSE_MS: u64 = 50;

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
/// has one. That is about four million prefixes. Beyond it: 403, except for an operator.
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

// ---- Anti-entropy and tombstone collection ----

/// How often replicas compare a shard, in milliseconds. Comparing equal replicas costs about 60
/// bytes for each shard that has changed, and one hash for all others. Lasting differences come
/// from lost messages and stopped nodes.
pub const ANTI_ENTROPY_INTERVAL_MS: u64 = 20_000;

/// Milliseconds until a comparison is repeated that failed, or that a shard needs to become
/// complete.
pub const ANTI_ENTROPY_RETRY_MS: u64 = 1_000;

/// Milliseconds for which a replica with a full disk is sent no states. After that, one message
/// probes for free space.
pub const ANTI_ENTROPY_FULL_PAUSE_MS: u64 = 30_000;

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
pub const ANTI_ENTROPY_ROUNDS_MAX: usize = 8;

/// Rounds in progress, including those that pause before they recheck a difference. Each holds its
/// keys: 200 KiB, or 2 MiB with the longest keys.
pub const ANTI_ENTROPY_ROUNDS_BEGUN_MAX: usize = 64;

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
pub const ANTI_ENTROPY_SLICE_ITEMS: usize = 256;

/// The same in bytes, unless a single state is larger.
pub const ANTI_ENTROPY_SLICE_BYTES: usize = 256 << 10;

/// While it yields, anti-entropy rests as long as a step took for each client request that arrived
/// during the step, and at most this many times. So it keeps a quarter of the time.
pub const ANTI_ENTROPY_RESTS_MAX: u32 = 3;

/// Milliseconds for which a page of states yields. After that it goes ahead, so that a repair ends
/// under any load: with [`ANTI_ENTROPY_ROUNDS_MAX`] rounds, at 4,000 items or 2 MiB a second or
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

/// Default for how long a tombstone stays visible to followers before it is collected, in
/// milliseconds. A follower that has not polled for longer must start over.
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
pub const TOMBSTONE_PAUSE_FACTOR: u32 = 9;

// ---- Transport ----

/// Longest body of a message between nodes, in bytes: the states of the largest batch with their
/// frames and clock. A longer one is not sent, and a peer that sends one is disconnected.
pub const MESSAGE_BYTES_MAX: usize = BATCH_BYTES_MAX + (8 << 20);

/// Bytes of one piece of a message between nodes. A longer message is split into pieces, and short
/// messages are sent between them. A short message thus waits for one piece: 0.5 ms at 1 Gbit/s.
pub const PIECE_BYTES_MAX: usize = 64 << 10;

/// Longest frame between nodes, in bytes: a piece or the largest hello, and the frame's head. A
/// peer that announces a longer one is disconnected before anything is allocated.
pub const FRAME_BYTES_MAX: usize = PIECE_BYTES_MAX + MESSAGE_HEAD_BYTES_MAX;

/// Bytes of the head of a message between nodes, in addition to its body.
pub const MESSAGE_HEAD_BYTES_MAX: usize = (1 << 10) + 8 * CORRELATION_IDS_MAX;

/// Clients' requests that one message between nodes names: one for each merge of a full message.
/// The receiver's log lacks the ids of further ones.
pub const CORRELATION_IDS_MAX: usize = MERGES_PER_MESSAGE_MAX;

/// A node that works longer than this for another node's client logs it, in milliseconds. No such
/// work waits on purpose.
pub const PEER_REQUEST_SLOW_MS: u64 = 1000;

/// Longest body of a request or an answer that passes longer ones in a link's queue, in bytes. A
/// request that names only keys is never longer, so the one-way message that withdraws it cannot
/// pass it.
pub const SMALL_MESSAGE_BYTES_MAX: usize = 8 << 10;

/// Unsent bytes from which a link's socket takes no more (`TCP_NOTSENT_LOWAT`), because nothing can
/// pass what is in the socket. Bytes in flight do not count, so this does not limit the rate of a
/// distant link.
pub const SOCKET_UNSENT_BYTES_MAX: u32 = 32 << 10;

/// Bytes that one link reads before it yields to the other links of its thread.
pub const LINK_READ_YIELD_BYTES: usize = 256 << 10;

/// Longest deadline of a request between nodes, in milliseconds. A longer one is clamped.
pub const REQUEST_DEADLINE_MS_MAX: u64 = 86_400_000;

/// Messages queued for one link, counted separately for small, medium and long ones. Beyond it: not
/// sent.
pub const LINK_QUEUE_MESSAGES_MAX: usize = 16_384;

/// Bytes queued for one link, counted separately for small, medium and long messages: the memory
/// that a slow peer can cost. Beyond it: not sent. A larger message is accepted when nothing else
/// waits.
pub const LINK_QUEUE_BYTES_MAX: usize = 32 << 20;

/// Requests over one link that wait for their answers. Beyond it: not sent.
pub const LINK_REQUESTS_IN_FLIGHT_MAX: usize = 16_384;

/// Requests from one link that are served at once: as many as the peer may have in flight. A batch
/// makes one request per shard, so a few dozen clients with large batches make thousands. Beyond
/// it: refused as busy.
pub const LINK_SERVED_MAX: usize = LINK_REQUESTS_IN_FLIGHT_MAX;

/// Bytes of the requests from one link that are served at once, counted separately for short and
/// long ones. Beyond it: refused as busy. A larger request is accepted when no other is being
/// served.
pub const LINK_SERVED_BYTES_MAX: usize = 64 << 20;

/// Bytes of unsent answers on one link: one and a half times the longest answer. Beyond it the
/// peer's requests are refused as busy.
pub const LINK_ANSWER_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2 * 3;

/// Default for `rpc_timeout_msec`: how much longer than its deadline a request may take while its
/// link works, and the most that backlogs add to a wait for peers, in milliseconds. It is no
/// estimate, only a bound for a link that moves and gets nowhere. Two full queues take about this
/// long on an uplink of 2 Mbit/s. Beyond it: not sent, or outcome unknown.
pub const TRANSFER_MS_DEFAULT: u64 = 300_000;

/// The values that `rpc_timeout_msec` and `rpc_ping_timeout_msec` may have. A shorter time is below
/// one retransmission of TCP. With a longer one, anti-entropy would give up before the transport.
pub const LINK_TIMEOUT_MS: std::ops::RangeInclusive<u64> = 1000..=600_000;

/// A link whose socket has not kept up with its queue for this many milliseconds has a backlog. A
/// fast link empties a full queue sooner, so that its bursts prolong no wait.
pub const LINK_BACKLOG_MS: u64 = 1000;

/// Milliseconds between two pings of a link.
pub const PING_INTERVAL_MS: u64 = 1000;

/// The same while a request waits for its answer.
pub const PING_INTERVAL_BUSY_MS: u64 = 500;

/// The same on a bulk link that carries nothing. The request link watches the peer, so this only
/// keeps the connection open at routers and firewalls.
pub const PING_INTERVAL_RESTING_MS: u64 = 30_000;

/// The node with the smaller id pings this many milliseconds early, so that the other's ping shares
/// a packet with its pong. Distance delays every ping alike. More jitter than this only costs
/// packets.
pub const PING_LEAD_MS: u64 = 50;

/// Default for `rpc_ping_timeout_msec`: how long nothing may arrive after a ping before the link
/// counts as lost, in milliseconds, plus [`LINK_ROUND_TRIPS`]. This part is for the pauses of a
/// busy peer, which no round trip predicts. With the wait for the next ping, a request to a near
/// peer fails within five seconds of a hang.
pub const PING_TIMEOUT_MS: u64 = 4000;

/// How long a link with that timeout may be silent even if this node has sent no ping, in
/// milliseconds, plus [`LINK_ROUND_TRIPS`]. It ends the links of a node that has hung itself,
/// before that node reads requests that their senders have given up.
pub const LINK_SILENCE_MS_MAX: u64 = PING_TIMEOUT_MS + PING_INTERVAL_MS;

/// How long nothing may arrive after a ping before the peer is suspected, in milliseconds, plus
/// [`LINK_ROUND_TRIPS`]. Other replicas are then preferred, and requests that are past their
/// deadlines fail. The link stays up.
pub const LINK_SUSPECT_MS: u64 = 1500;

/// Each wait for a sign of life is longer by this many times the link's latest round trip. A full
/// modem queue both delays and drops packets, and TCP takes about three round trips to repeat one
/// twice.
pub const LINK_ROUND_TRIPS: u32 = 4;

/// The longest round trip that counts for that, in milliseconds, so that one late pong cannot hide
/// a dead peer for long.
pub const LINK_ROUND_TRIP_MS_MAX: u64 = 5000;

/// Milliseconds between two checks of a link's deadlines. A timeout may be reported this much late.
pub const LINK_TICK_MS: u64 = 100;

/// Incoming connections that are not authenticated yet. One more evicts one of them: see
/// `actors/transport/tcp/run.rs`.
pub const HANDSHAKES_MAX: usize = 128;

/// TLS handshakes that a node answers per second. Each costs the node a key exchange and a
/// signature, while replaying a ClientHello costs an attacker nothing. Further connections wait:
/// [`HANDSHAKES_MAX`] of them take a small part of [`HANDSHAKE_MS_MAX`].
pub const HANDSHAKES_PER_SECOND_MAX: u32 = 200;

/// How long a connection may take to authenticate, in milliseconds. A constant, because nothing is
/// measured yet, and a stranger must not choose it. The three round trips of a handshake may take
/// 1.6 s each. Beyond it: dialed again.
pub const HANDSHAKE_MS_MAX: u64 = 5000;

/// How long a peer's process has to answer a ping when another process with the same key connects,
/// in milliseconds. A constant, so that a machine returning from a power cut is admitted within
/// [`HANDSHAKE_MS_MAX`]. A process that answers later only loses its link: it dials again, and
/// stays if it is the older one.
pub const RIVAL_ANSWER_MS_MAX: u64 = 1500;

/// How long a duplicate node stays reported, in milliseconds. A service manager that restarts the
/// copy renews the report.
pub const DUPLICATE_REPORTED_MS: u64 = 600_000;

/// The latest processes of each peer whose ping counts a node keeps. They are in every hello. A
/// snapshot of an older process is not recognised as reverted.
pub const PEER_PROCESSES_REMEMBERED_MAX: usize = 32;

/// Duplicate nodes that are reported at once. Further ones are only logged.
pub const DUPLICATES_REPORTED_MAX: usize = 16;

/// Longest description of a process's location: its advertised address and the address that it
/// connects from.
pub const LOCATION_BYTES_MAX: usize = PEER_ADDR_BYTES_MAX + 64;

/// How long `node connect` waits, in milliseconds: one attempt, after one that was already in
/// progress.
pub const CONNECT_MS_MAX: u64 = HANDSHAKE_MS_MAX + 1000;

/// Pause between two attempts to connect to a peer, in milliseconds. It starts at the lower bound
/// and doubles after each failure up to the upper bound. Up to half is added as jitter. Together
/// with the attempt itself it stays below the 10 s within which reconnected nodes must serve.
pub const DIAL_PAUSE_MS: std::ops::RangeInclusive<u64> = 200..=2_000;

/// Milliseconds for which one address of a name is tried before the next one is tried as well: the
/// value of RFC 8305. If the round trip is longer, that only costs a connection.
pub const DIAL_HEAD_START_MS: u64 = 250;

/// While a peer has no link, each configured address without a node id is dialed this often, in
/// milliseconds, even if another node was found there. With the dial itself it stays below the 30 s
/// within which a link is back.
pub const DIAL_RECHECK_MS: u64 = 20_000;

/// Milliseconds for which the redundant one of two simultaneously dialed links serves new requests,
/// because the peer may not have the other one yet. Later ones are refused, so a distant peer loses
/// no outcome.
pub const RETIRED_LINK_MS: u64 = 2000;

/// Milliseconds that the node with the larger id waits before it redials, so that a pair seldom
/// opens two connections at once. If the handshake takes longer, that only costs a connection.
pub const DIAL_STAGGER_MS: u64 = 500;

/// Peer addresses that a node keeps: more than a cluster has nodes. Further ones are ignored,
/// unless they are configured.
pub const PEER_ADDRS_MAX: usize = 8192;

// ---- Expiry ----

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
pub const EXPIRY_OVERTAKING_ROWS_MAX: usize = 64;

/// A page of the index with up to this many partitions looks up the due values of each. A longer
/// one first asks which partitions have any.
pub const EXPIRY_INDEX_LOOKUPS_MAX: usize = 64;

/// Expired values that a page of the index subtracts on the thread that serves it, which is about
/// one slice of work. A page with more waits for a thread of its own.
pub const EXPIRY_INDEX_ROWS_MAX: usize = 1024;

/// After such a page, that thread pauses this many times as long as the page took. So it takes a
/// quarter of a processor at most.
pub const LONG_READ_PAUSE_FACTOR: u32 = 3;

/// After each commit, the deletion of expired values pauses this many times as long as that took.
/// So it takes at most half of a lane's time.
pub const EXPIRY_PAUSE_FACTOR: u32 = 1;

/// A wall clock that moves by more than this against the monotonic clock has jumped. Time servers
/// correct a running clock by less.
pub const CLOCK_JUMP_MS_MIN: u64 = 1000;

/// How long a node distrusts its wall clock after a jump, unless an operator confirms it. Values
/// expire late meanwhile.
pub const CLOCK_DISTRUST_MS: u64 = 60 * 60 * 1000;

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
/// reboot. Otherwise the saved time counts for deletions for [`CLOCK_DISTRUST_MS`], unless its
/// peers or an operator confirm the clock.
pub const CLOCK_START_GAP_MS_MAX: u64 = 5 * 60_000;

/// A peer's clock that seems to have fallen back by more than this is taken for a delayed message
/// at first.
pub const PEER_CLOCK_DELAY_MS_MAX: u64 = 100;

/// How long a peer's clock must seem to have fallen back before that is believed. A queue of
/// delayed messages drains sooner.
pub const PEER_CLOCK_SETBACK_MS: u64 = 3000;
