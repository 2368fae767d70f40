//! The limits of quorum reads and writes, transactions and polls.

use super::{MARKER_BYTES_MAX, WRITE_TIMEOUT_S};

/// The maximum bytes of values in one page of a range read. The read snapshot is released after
/// each page, so that a slow client neither increases memory use nor pins old pages of the store.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// The maximum number of items in one page of a range read.
pub const PAGE_ITEMS_MAX: usize = 1000;

/// The maximum number of siblings (concurrent values and tombstones) that one page of a range read
/// decodes. The page ends after the item that exceeds the limit. A byte limit is not enough,
/// because tombstones have no bytes but take as long to decode as values.
pub const PAGE_SIBLINGS_MAX: usize = 8000;

/// The maximum number of item reads that share one message to a replica. Further reads go into
/// another message.
pub const READ_BATCH_ITEMS_MAX: usize = 64;

/// The largest size limit, in bytes, with which an item read shares a message with other reads. A
/// read with a higher limit is sent alone, so that a large item does not delay the others.
pub const READ_BATCH_ITEM_BYTES_MAX: usize = 16 << 10;

/// The bytes of items after which a replica stops serving a message of item reads, so that it does
/// not block its thread. The remaining items are requested again, one by one.
pub const READ_BATCH_BYTES_MAX: usize = READ_BATCH_ITEMS_MAX * READ_BATCH_ITEM_BYTES_MAX;

/// How long a replica waits at least for the uncached items in a message of item reads, in
/// milliseconds. That is enough for an SSD. On a slower disk, requesting an item again costs little
/// compared with reading it.
pub const READ_BATCH_WAIT_MS_MIN: u16 = 2;

/// The maximum number of items that one take may request. A take removes or leases the first items
/// of a range in one transaction. If exceeded, the request fails with 400.
pub const TAKE_ITEMS_MAX: usize = CONDITIONAL_ITEMS_MAX;

/// How many times a take (a dequeue from a range) rereads the range after other writers have
/// changed its items. After that, the take fails with 503 and is not applied.
///
/// Takes on the same node do not conflict with each other, so the limit is reached only if writers
/// keep replacing the first items of the range.
pub const TAKE_ATTEMPTS_MAX: usize = 16;

/// How long a take (a dequeue from a range) may scan its range without finding an item, in seconds.
/// On timeout, the take fails with 503 and is not applied. The value is based on client timeouts,
/// and allows about ninety pages on a slow cluster.
pub const TAKE_SEARCH_TIMEOUT_S: u64 = 10;

/// The maximum bytes that one replica scans to find items for the takes (dequeues) of a transaction
/// group, counting [`super::ITEM_COST`] for each row. The shard handles nothing else during the
/// scan. If exceeded, the takes find their candidate items with a quorum read instead.
pub const HEAD_SCAN_COST_MAX: usize = 4 << 20;

/// The minimum and maximum delay before a waiting take (dequeue) retries if no write wakes it, in
/// milliseconds.
///
/// The minimum is needed because a job may be due by this node's clock but not yet by the leader's
/// clock. The maximum is needed because a clock may be set during the wait.
pub const TAKE_WAIT_MS: [u64; 2] = [10, 10_000];

/// The maximum delay or lease duration of a queue job, in milliseconds: ten years. A larger value
/// is probably a timestamp sent by mistake, and is rejected with 400.
pub const JOB_DELAY_MS_MAX: u64 = 3650 * 86_400_000;

/// The multiple of a quota that moves of queue jobs to a new key may use. Each move leaves a
/// tombstone, and the higher limit lets workers drain a queue while new jobs are rejected. If
/// exceeded, the move fails with `QuotaExceeded`.
pub const JOB_QUOTA_FACTOR: u64 = 4;

/// When a user moves queue jobs, this fraction (1/n) of the shared quota that is not used by others
/// must stay free. Otherwise the move fails with `QuotaExceeded`.
pub const JOB_QUOTA_LEFT_DIVISOR: u64 = 4;

/// If the cluster time moves backwards by less than this many milliseconds, the clock used for
/// queue jobs stands still until the cluster time has caught up.
///
/// Estimates of other nodes' clocks fluctuate with network delay, and these small steps would
/// otherwise hide and reorder new jobs.
pub const JOB_TIME_BACKWARD_STEP_MS_MAX: u64 = 5000;

/// How long an idempotency record is kept after the timestamp in its idempotency key, in
/// milliseconds: the ten minutes that are guaranteed, plus five for a client whose clock is slow. A
/// later retry fails with 409 `IdempotencyKeyExpired`.
pub const IDEMPOTENCY_KEPT_MS: u64 = 15 * 60_000;

/// How far the timestamp in an idempotency key may be in the future, in milliseconds. The
/// idempotency record is kept that much longer. A later timestamp is rejected with 400.
pub const IDEMPOTENCY_KEY_AHEAD_MS_MAX: u64 = 5 * 60_000;

/// The fraction (1/n) of an access key's share of a resource that is reserved for the key's own
/// credentials. The key's users (temporary credentials) cannot use this part.
pub const KEY_RESERVE_DIVISOR: u64 = 16;

/// The maximum bytes of each kind of idempotency record that one leader stores within
/// [`IDEMPOTENCY_KEPT_MS`]. If exceeded, new requests with an idempotency key fail with 429.
pub const IDEMPOTENCY_BYTES_MAX: u64 = 8 << 30;

/// The bytes of each kind of idempotency record that a leader may store regardless of how little
/// disk space is free. If the store is full, the store itself rejects the records with 507.
pub const IDEMPOTENCY_BYTES_MIN: u64 = 4 << 20;

/// An access key may store this many bytes of idempotency records for each byte that remains free
/// in their budget. A single active key can therefore write 7 MB, or 50,000 small requests, per
/// second.
pub const IDEMPOTENCY_BYTES_PER_FREE: u64 = 3;

/// The bytes of idempotency records that a user may store even if that exceeds the user's fair
/// share, because other tenants' records cannot be evicted. This is enough for a few hundred small
/// requests.
pub const IDEMPOTENCY_USER_BYTES_ASSURED: u64 = 64 << 10;

/// The fixed overhead that an idempotency record, and each operation result in it, counts towards
/// [`IDEMPOTENCY_BYTES_MAX`], in addition to keys and values.
pub const IDEMPOTENCY_PART_BYTES: usize = 64;

/// The interval between purges of expired idempotency records, in seconds.
pub const IDEMPOTENCY_PURGE_INTERVAL_S: u64 = 60;

/// The number of expired idempotency records that are purged in one commit.
pub const IDEMPOTENCY_PURGE_ROWS: usize = 4096;

/// The maximum number of time ranges in which a shard records the timestamps of its purged
/// idempotency keys. If exceeded, adjacent ranges are merged.
pub const FORGOTTEN_SPANS_MAX: usize = 16;

/// The number of dot times (logical write timestamps) that a shard's conditional writes may use per
/// millisecond of the leader's clock. No shard writes that fast, so its dot times never run ahead
/// of the clock, and are not reused after a restore.
pub const REGISTER_TIMES_PER_MS: u64 = 1000;

/// The maximum number of partitions that one source contributes to a page of a `ReadIndex`
/// response.
pub const INDEX_PAGE_ROWS_MAX: usize = 500;

/// The maximum number of writes to one shard in a message that asks another node to coordinate
/// them. This equals the limit for a client's batch. A message with more writes is rejected.
pub const REPLICATION_BATCH_ITEMS_MAX: usize = 200_000;

/// The maximum number of entries in a seen marker. A marker has an 8-byte seal, and 16 bytes for
/// each entry. A message with more entries is rejected.
pub const MARKER_PAIRS_MAX: usize = (MARKER_BYTES_MAX - 8) / 16;

/// The maximum number of operations in a transaction, and of items and requests in a transaction
/// group. A replica reads all these items before it handles anything else for the shard. A larger
/// transaction is rejected with 400.
pub const CONDITIONAL_ITEMS_MAX: usize = 1000;

/// The maximum bytes of new values in a transaction group (the transactions of one Paxos proposal).
/// A single larger request is still accepted. Further requests wait for the next group, so that
/// many large writes do not delay small writes.
pub const TRANSACTION_GROUP_BYTES_MAX: usize = 1 << 20;

/// The maximum bytes of the items that a transaction group reads at one replica, and of the items'
/// new states. Every replica keeps the resulting Paxos proposal in memory and in one row. If
/// exceeded, the request fails with 413. A single item is always accepted.
pub const PROPOSAL_BYTES_MAX: usize = 16 << 20;

/// The maximum size of a finished Paxos proposal that replicas keep until the next proposal
/// replaces it, in bytes. A larger proposal is removed as soon as it is finished, so the Paxos
/// state of a node's 1,024 shards takes at most 32 MiB when they are idle.
pub const PROPOSAL_KEPT_BYTES_MAX: usize = 32 << 10;

/// The maximum size of a value that a leader sends although the other replicas probably store the
/// same bytes, in bytes. A larger value is omitted, which costs a round trip if a replica lacks it.
pub const SENT_COPY_BYTES_MAX: usize = 32 << 10;

/// The maximum number of values that a leader omits from one proposal because the other replicas
/// probably store the same bytes. Further values are sent.
pub const PROPOSAL_COPIES_MAX: usize = PROPOSAL_BYTES_MAX / SENT_COPY_BYTES_MAX;

/// The maximum number of transactions queued at the leader of one shard. If exceeded, a request of
/// the tenant with the most queued requests fails with 503 and is not applied.
pub const CONDITIONAL_QUEUE_MAX: usize = 4096;

/// The number of new Paxos ballots that a leader tries for one transaction group before it backs
/// off. This allows for one rejection by its own replica, one by another replica, and two lost
/// messages.
pub const CONDITIONAL_BALLOTS_MAX: u32 = 4;

/// How much longer than a round trip a leader's local commit may take for the leader to still use
/// an *offer*, in microseconds.
///
/// An offer sends the proposal together with the Paxos Prepare message. It saves a round trip and
/// also a message, so it is worth using even if it is slightly slower.
pub const OFFER_DELAY_US_MAX: u64 = 2000;

/// The minimum round-trip time to a peer at which a leader sends that peer transaction results
/// early, before the proposal is finished, in microseconds. Between closer nodes, the CPU limits
/// the transaction rate, and the extra message would lower that rate.
pub const EARLY_RESULT_ROUND_TRIP_US_MIN: u64 = 5000;

/// The maximum bytes of results that a leader sends early (before the proposal is finished) for one
/// transaction group. These results are sent twice, which delays the next group on a slow link. The
/// remaining requests wait for the leader's regular response.
pub const EARLY_RESULT_BYTES_MAX: usize = 16 << 10;

/// The assumed transfer rate of a Paxos proposal, in bytes per millisecond. A leader extends its
/// wait by the resulting transfer time, up to [`STALLED_AFTER_MS`], before it also asks another
/// replica. Link bandwidth is not measured, and a wrong guess only costs time or bytes.
pub const PROPOSAL_BYTES_PER_MS: usize = 1000;

/// The number of Paxos phases that a new leader needs to take over a shard: a new ballot at two
/// replicas in turn, and three phases each for the in-doubt proposal and for its own proposal. A
/// preempted leader backs off for this many times its measured phase duration.
pub const TAKEOVER_PHASES: u64 = 8;

/// The time that a Paxos phase is expected to take in addition to a round trip and a commit, in
/// milliseconds. It covers the time that the messages wait for a thread.
pub const PHASE_OVERHEAD_MS: u64 = 40;

/// The maximum time that a preempted leader allows a competing leader for taking over a shard, in
/// milliseconds. The cap lets a write survive several backoffs before it times out.
pub const TAKEOVER_MS_MAX: u64 = 4000;

/// The upper bounds of the random part of a preempted leader's successive backoffs, in
/// milliseconds. After the last backoff, the transaction fails with 503 and is not applied.
pub const CONDITIONAL_BACKOFFS_MS: [u64; 5] = [8, 32, 128, 256, 512];

/// The maximum number of backoffs of a leader whose proposal is in doubt (may have been chosen).
/// The longest backoff is repeated as needed. After that, the transaction fails with 503 and an
/// unknown outcome.
pub const CONDITIONAL_BACKOFFS_IN_DOUBT_MAX: usize = 12;

/// The number of recent leaders whose newest proposals are recorded in a shard's Paxos state (its
/// lineage).
///
/// Once this many other leaders have decided writes, an interrupted leader can no longer find out
/// whether its proposal was chosen. Its transactions then fail with 503 and an unknown outcome.
pub const LINEAGE_LEADERS_MAX: usize = 4;

/// The duration of one commit, or of consecutive slow commits, after which a disk counts as failed,
/// in milliseconds. The node then steps down as leader. An unnecessary step-down costs a new Paxos
/// ballot, but fails no request.
pub const STALLED_AFTER_MS: u64 = 1000;

/// The duration from which a commit counts as slow, in milliseconds. A transaction waits for about
/// eight commits at its leader, which at this duration is still far less than the guaranteed 5 s.
pub const SLOW_COMMIT_MS: u64 = 250;

/// A replica is ranked last as a leader if its commits take longer than this factor times the
/// commit time of a majority of replicas, plus `SLOW_COMMIT_MS`. Disks of the same type differ by
/// less.
pub const SLOW_COMMIT_FACTOR: u64 = 3;

/// The number of consecutive quick commits after which a failed disk has recovered. A commit is
/// quick if it is [`SLOW_COMMIT_FACTOR`] times faster than the commit with which the disk failed,
/// counted as at most [`STALLED_AFTER_MS`]. Two transactions cause this many commits.
pub const RECOVERY_COMMITS: u32 = 3;

/// The interval between attempts to send a large probe packet over a link that has reconnected, in
/// milliseconds. An attempt fails immediately while the bulk link is still down.
pub const LINK_PROBE_INTERVAL_MS: u64 = 200;

/// The minimum interval between log lines about leader changes, in seconds, because one fault
/// changes the leaders of hundreds of shards.
pub const LEADER_LOG_INTERVAL_S: u64 = 5;

/// The initial and the maximum probation period, in seconds: how long a disk or link is considered
/// unreliable after a failure. The initial period is long enough to last until a flapping link
/// fails again.
pub const PROBATION_S: [u64; 2] = [10, 600];

/// The size of the probe with which a node checks that a link can carry large packets, in bytes. It
/// is more than fits into one Ethernet packet.
pub const LARGE_PACKET_BYTES: usize = 1500;

/// The duration of a running commit after which the only replica of a shard delays new transactions
/// until that commit ends, in milliseconds.
///
/// A write cannot be cancelled once it is in the committer, so with a stalled disk it could take
/// effect long after its client has given up. An unnecessary delay costs one commit.
pub const LATE_COMMIT_MS: u64 = 50;

/// The interval at which a leader checks whether its committer has stalled while it processes a
/// transaction group, in milliseconds.
pub const STALL_CHECK_MS: u64 = 100;

/// How long a transaction waits for a stalled disk if no other replica can lead, in seconds. On
/// timeout, the transaction fails with 503 and is not applied.
pub const STALL_WAIT_S: u64 = 15;

/// How long a leader waits for another leader to resolve its in-doubt proposal, in seconds, in
/// addition to the time for one or two leader takeovers. After that, the leader retries the
/// resolution itself.
pub const RESOLVE_TIMEOUT_S: u64 = 3;

/// How long transactions wait at a node that has just started and may not vote yet, in
/// milliseconds. This covers a few round trips and flushes of its peers. On timeout, the next
/// replica becomes the leader.
pub const VOTE_WAIT_MS: u64 = 2000;

/// How many times a transaction is rerouted to the preferred leader because a fallback leader has
/// yielded to a replica that is available again. After that, the transaction goes to the next
/// replica.
pub const LEADER_RESTARTS_MAX: usize = 2;

/// The interval between searches for a relay, in milliseconds. A relay is a third node that
/// forwards transactions to a leader to which this node has no link.
///
/// Only a transaction starts a search. Transactions wait only for the first search, and for at most
/// this long plus two round trips.
pub const RELAY_PROBE_MS: u64 = 500;

/// How long a relay (a node that forwards transactions to an unreachable leader) stays in use after
/// it last reached the leader, in milliseconds. This is longer than many probe intervals, and than
/// any round trip.
pub const RELAY_KEPT_MS: u64 = 5000;

/// How long a stopping node waits for the writes that it coordinates for other nodes, in seconds.
/// Writes that are still running then have an unknown outcome. The value is a third of the service
/// manager's stop timeout, and allows several transactions on a slow cluster.
pub const DRAIN_TIMEOUT_S: u64 = 10;

/// The timeout for one replica's Paxos promise or acceptance, in seconds. The leader asks the other
/// replicas long before this timeout.
pub const REGISTER_TIMEOUT_S: u64 = 10;

/// The interval between scans for unfinished Paxos proposals, in milliseconds. If a shard's regular
/// leader finds the same proposal in two scans, it resolves the proposal.
pub const PROPOSAL_IDLE_MS: u64 = 1000;

/// The number of additional scans for unfinished Paxos proposals that a non-leader replica waits
/// before it asks the leader to resolve such a proposal.
pub const PROPOSAL_REMINDER_TICKS: u32 = 3;

/// How long a write waits for its coordinator, in seconds. This is longer than the coordinator's
/// own timeout, so that the coordinator can still report the result. On timeout, the write fails
/// with 503, and may or may not be applied.
pub const COORDINATE_TIMEOUT_S: u64 = WRITE_TIMEOUT_S + 2;

/// The timeout for a replica to process a read, in seconds. It is much longer than any read takes,
/// and shorter than client timeouts. As for every request between nodes, time in transit does not
/// count. If too few other replicas respond, the read fails with 503.
pub const REPLICA_READ_TIMEOUT_S: u64 = 5;

/// The bounds of the hedge delay, in milliseconds. After this delay, a read is also sent to one
/// more replica than it needs.
///
/// The delay is the 95th percentile of recent response times. A smaller minimum would duplicate
/// requests at every small hiccup, and a larger maximum would let one slow disk delay reads. The
/// measured round trip is added to the maximum.
pub const HEDGE_MS: std::ops::RangeInclusive<u64> = 2..=200;

/// The hedge delay (after which a read is also sent to another replica) that is used before any
/// response time has been measured, in milliseconds. The round trip is added to it.
pub const HEDGE_MS_DEFAULT: u64 = 50;

/// How long a poll waits for its subscriptions at the required number of replicas, in milliseconds,
/// plus [`super::LINK_ROUND_TRIPS`] round trips for each replica. On timeout, the poll fails
/// with 503.
///
/// Subscribing needs no flush, and this is longer than the link to a hung replica takes to time
/// out.
pub const SUBSCRIBE_TIMEOUT_MS: u64 = 5_000;

/// If a replica answers a poll's read but rejects its subscription, the poll retries after this
/// many milliseconds.
pub const RESUBSCRIBE_BACKOFF_MS: u64 = 1_000;

/// How long a replica waits before it retries sending a commit notification to a polling node after
/// the link's queue was full, in milliseconds.
pub const SIGNAL_RETRY_MS: u64 = 20;

/// The maximum size of one bucket's in-memory change log on one node, in bytes: about 150,000
/// changes with short keys. If exceeded, the oldest changes are dropped, and an event stream that
/// has not read them yet starts over with a `reset`.
pub const CHANGE_LOG_BYTES_MAX: usize = 16 << 20;

/// The maximum total size of all change logs on one node, in bytes. If that is not enough for
/// [`CHANGE_LOG_BYTES_MAX`] per log, it is divided equally among the logs.
pub const CHANGE_LOGS_BYTES_MAX: usize = 64 << 20;

/// The size of each of a change log's two overflow areas, as a fraction (1/n) of the log's size.
/// One area keeps older changes of rarely written key prefixes, and the other lists the prefixes
/// whose changes were dropped.
pub const CHANGE_OVERFLOW_DIVISOR: usize = 16;

/// The number of changes sampled from a change log's overflow area to find a frequently written key
/// prefix, whose changes are then dropped.
pub const CHANGE_SAMPLES: usize = 64;

/// The number of sampled changes that must share a key prefix for a change log to treat that prefix
/// as busy and drop its older changes. If there are more busy users than the samples can
/// distinguish, the changes of their common prefix are dropped.
pub const CHANGE_SAMPLES_BUSY: usize = 8;

/// The fixed size charged for a change log entry in addition to its keys, in bytes. It covers the
/// entry's slot and two allocations.
pub const CHANGE_BYTES_FIXED: usize = 80;

/// How long a change log is kept without a subscriber, in seconds. It may be kept up to twice as
/// long. A client that reconnects later gets a `reset`.
pub const CHANGE_LOG_LINGER_S: u64 = 900;

/// The maximum number of entries that one read of a change log scans. This bounds how long a commit
/// waits for the log's lock.
pub const CHANGE_LOG_SCAN_MAX: usize = 4096;

/// The maximum bytes of changes that a watch reads in one step, from all change logs together. Each
/// log may exceed its share by one entry.
pub const CHANGE_PAGE_BYTES_MAX: usize = 48 << 10;

/// The interval at which a node that watches a bucket checks for a new layout, and retries a change
/// log that it could not read, in milliseconds.
pub const WATCH_CHECK_MS: u64 = 500;

/// The longest backoff of a watch that has failed to compare a replica with its peers, in
/// milliseconds. A replica that is being refilled fails every comparison, possibly for hours.
pub const WATCH_COMPARISON_BACKOFF_MS_MAX: u64 = 30_000;

/// The maximum bytes of partition keys that a watch reads from the bucket's index at a time.
pub const WATCH_INDEX_BYTES_MAX: usize = 16 << 10;

/// The number of partitions that a watch reads concurrently. These reads share the byte limit of
/// one page. An item that exceeds its share is read later, when its partition is next to be sent.
pub const WATCH_PARTITIONS_AHEAD: usize = 32;

/// How long a watch waits for a read that another watch makes for both, in milliseconds. After
/// that, the watch reads for itself. This does not follow the round trip, because it only bounds the
/// delay that the other watch's stalled client can cause.
pub const WATCH_SHARED_READ_MS_MAX: u64 = 1000;

/// The bytes of item events after which a watch sends an event id (a resume position), even within
/// a page. After a reconnect, the client receives at most this much again.
pub const WATCH_ID_INTERVAL_BYTES: usize = 32 << 10;

/// The approximate size of an item event in a watch, excluding the item's sort key and values, in
/// bytes.
pub const WATCH_ITEM_BYTES_FIXED: usize = 128;

/// The minimum and maximum interval at which a watch renews the seen markers of unchanged
/// partitions, in seconds. Within these bounds, the markers are renewed when a range poll would
/// renew them.
pub const WATCH_MARKER_RENEWAL_S: [u64; 2] = [15, 900];

/// The maximum number of items that one index listing repairs when it finds that replicas differ.
/// Anti-entropy repairs the remaining items.
pub const COUNT_REPAIRS_MAX: usize = 64;

/// The timeout for a lagging replica to store a read repair, in milliseconds: four commits on a
/// slow cluster. Time in transit does not count. On timeout, the read fails with 503, because its
/// result may not be stored on a quorum.
pub const READ_REPAIR_TIMEOUT_MS: u64 = 2_000;
