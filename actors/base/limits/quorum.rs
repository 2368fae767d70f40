//! The limits of quorum reads and writes, transactions and polls.

use super::{MARKER_BYTES_MAX, WRITE_TIMEOUT_S};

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

/// Bytes that one replica scans for the takes of a group, with [`super::ITEM_COST`] for each row.
/// The shard handles nothing else meanwhile. Beyond it, the takes get their candidates from a
/// quorum read.
pub const HEAD_SCAN_COST_MAX: usize = 4 << 20;

/// The shortest and the longest pause of a waiting take that no write wakes, in milliseconds. A job
/// may be due by this node's clock and not yet by the leader's, and a clock may be set during a
/// pause.
pub const TAKE_BACKOFF_MS: [u64; 2] = [10, 10_000];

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
pub const JOB_TIME_BACKWARD_STEP_MS_MAX: u64 = 5000;

/// How long the outcome of a request is kept after the time in its id, in milliseconds: the ten
/// minutes that are promised, and five for a client whose clock is slow. Later repetitions: 409
/// `IdempotencyKeyExpired`.
pub const IDEMPOTENCY_KEPT_MS: u64 = 15 * 60_000;

/// How far the time in a request id may be ahead, in milliseconds. Its outcome is kept that much
/// longer. Beyond it: 400.
pub const IDEMPOTENCY_KEY_AHEAD_MS_MAX: u64 = 5 * 60_000;

/// The users of a key leave its share of a ledger divided by this to the key's own credentials.
pub const KEY_RESERVE_DIVISOR: u64 = 16;

/// Bytes of each kind of outcomes that one leader records within [`IDEMPOTENCY_KEPT_MS`]. Beyond it:
/// 429 for new requests with an id.
pub const IDEMPOTENCY_BYTES_MAX: u64 = 8 << 30;

/// What a leader records of each kind however little space is free. A full store refuses outcomes
/// itself, with 507.
pub const IDEMPOTENCY_BYTES_MIN: u64 = 4 << 20;

/// Bytes of outcomes that a key may hold for each free one. A single key gets 7 MB or 50,000 small
/// requests a second.
pub const IDEMPOTENCY_BYTES_PER_FREE: u64 = 3;

/// Bytes of outcomes that a user may hold beyond its share, because those of others cannot be taken
/// back: some hundred small requests.
pub const IDEMPOTENCY_USER_BYTES_ASSURED: u64 = 64 << 10;

/// What an outcome and each of its results count towards [`IDEMPOTENCY_BYTES_MAX`], beside keys and
/// values.
pub const IDEMPOTENCY_PART_BYTES: usize = 64;

/// Seconds between two purges of old outcomes.
pub const IDEMPOTENCY_PURGE_INTERVAL_S: u64 = 60;

/// Outcomes that one commit purges.
pub const IDEMPOTENCY_PURGE_ROWS: usize = 4096;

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

/// Bytes of new values in a transaction group, unless a single request has more. The others wait
/// for the next group, so that small writes are not held up by many large ones.
pub const TRANSACTION_GROUP_BYTES_MAX: usize = 1 << 20;

/// Bytes of the items that a transaction group reads at one replica, and of their new states. Every
/// replica keeps a proposal in memory and in one row. A single item is always accepted. Beyond it:
/// 413.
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
pub const EARLY_RESULT_ROUND_TRIP_US_MIN: u64 = 5000;

/// Bytes of the early outcomes of one group. They travel twice, which delays the next group on a
/// thin link. The other requests wait for the leader's answer.
pub const EARLY_RESULT_BYTES_MAX: usize = 16 << 10;

/// Bytes of a proposal for which a leader waits one more millisecond before it asks another replica
/// too, up to [`STALLED_AFTER_MS`]. No link's rate is measured, and a wrong guess only costs time
/// or bytes.
pub const PROPOSAL_BYTES_PER_MS: usize = 1000;

/// Phases that a leader needs to take a shard over: a new ballot at two replicas in turn, and three
/// phases each for the open proposal and for its own. An outbid leader pauses for that long, by the
/// phases that it has measured.
pub const TAKEOVER_PHASES: u64 = 8;

/// Milliseconds that a phase is expected to take beyond a round trip and a commit, for the time
/// that its messages wait for a thread.
pub const PHASE_OVERHEAD_MS: u64 = 40;

/// The longest time that a takeover is granted, in milliseconds, so that a write outlasts several
/// pauses.
pub const TAKEOVER_MS_MAX: u64 = 4000;

/// The bounds of the random part of an outbid leader's pauses, in milliseconds. After the last one:
/// 503, nothing applied.
pub const CONDITIONAL_BACKOFFS_MS: [u64; 5] = [8, 32, 128, 256, 512];

/// Pauses of a leader whose proposal may have been chosen. The longest pause is repeated. After
/// them: 503, outcome unknown.
pub const CONDITIONAL_BACKOFFS_IN_DOUBT_MAX: usize = 12;

/// Leaders whose newest proposals a register names. A leader cannot find out what became of its
/// proposal once this many others have decided writes after it. Then: 503, outcome unknown.
pub const LINEAGE_LEADERS_MAX: usize = 4;

/// Milliseconds that a committer may take for one commit, or for slow ones in a row, before its
/// disk has failed. Stepping down without need costs a ballot and no request.
pub const STALLED_AFTER_MS: u64 = 1000;

/// Milliseconds from which a commit is slow. A transaction waits for some eight at its leader, far
/// less than the promised 5 s.
pub const SLOW_COMMIT_MS: u64 = 250;

/// A replica leads last if its commits take that much longer than this many of a majority's. Equal
/// disks differ less.
pub const SLOW_COMMIT_FACTOR: u64 = 3;

/// The number of consecutive quick commits after which a failed disk has recovered. A commit is
/// quick if it is [`SLOW_COMMIT_FACTOR`] times faster than the commit with which the disk failed,
/// counted as at most [`STALLED_AFTER_MS`]. Two transactions cause this many commits.
pub const RECOVERY_COMMITS: u32 = 3;

/// Milliseconds between two attempts to send a large packet over a link that has returned. An
/// attempt fails at once while the bulk link is still down.
pub const LINK_PROBE_INTERVAL_MS: u64 = 200;

/// Seconds between two log lines on changes of leaders. One fault moves hundreds of shards.
pub const LEADER_LOG_INTERVAL_S: u64 = 5;

/// The first and the longest probation, in seconds. The first one outlasts the next loss of a link.
pub const PROBATION_S: [u64; 2] = [10, 600];

/// Bytes with which a node tries whether a link carries large packets: more than a packet of
/// Ethernet holds.
pub const LARGE_PACKET_BYTES: usize = 1500;

/// Milliseconds that a committer may take for a commit before a sole replica holds conditional
/// writes back until its end. A write in the committer cannot be withdrawn. Holding one back
/// without need delays it by one commit.
pub const LATE_COMMIT_MS: u64 = 50;

/// Milliseconds between two checks of whether the committer has stalled, while a leader decides a
/// group.
pub const STALL_CHECK_MS: u64 = 100;

/// How long a conditional write waits for a stalled disk if no other replica can lead, in seconds.
/// Beyond it: 503, nothing applied.
pub const STALL_WAIT_S: u64 = 15;

/// How long a leader waits for another one to settle its proposal, in seconds, beyond the time of
/// one or two takeovers. It then tries again itself.
pub const RESOLVE_TIMEOUT_S: u64 = 3;

/// How long transactions wait at a node that has just started and does not vote yet, in
/// milliseconds: a few round trips and flushes of its peers. Beyond it, the next replica leads.
pub const VOTE_WAIT_MS: u64 = 2000;

/// How often a transaction starts again at the first leader, because a leader has stepped down for
/// one that has returned. Beyond it, the next replica leads.
pub const LEADER_RESTARTS_MAX: usize = 2;

/// Milliseconds between two searches for a third node that reaches a leader to which this node has
/// no link. Only a transaction starts a search. Transactions wait only for the first search, and
/// for at most this long plus two round trips.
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
/// plus [`super::LINK_ROUND_TRIPS`] for each replica. It takes no flush, and outlasts the link to a
/// replica that hangs. Beyond it: 503.
pub const SUBSCRIBE_TIMEOUT_MS: u64 = 5_000;

/// If a replica answers a poll's read but refuses its subscription, the poll tries again after this
/// many milliseconds.
pub const RESUBSCRIBE_BACKOFF_MS: u64 = 1_000;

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
