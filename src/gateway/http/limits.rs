//! The limits of the HTTP gateway, each with its reason and what a client sees at the limit.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The maximum body size of a call that needs no body, which is read only to verify its signed
/// digest. Also limits bodies with a few short fields, such as that of `Take`, which contains at
/// most three keys. If exceeded, the request fails with 413 `EntityTooLarge`.
pub(crate) const UNUSED_BODY_BYTES_MAX: usize = 64 << 10;

/// The maximum number of characters of the explanation that is recorded for a rejected or slow
/// request. The rest is truncated.
pub(super) const REFUSAL_DETAIL_CHARS: usize = 240;

/// The maximum length of the message in an error response, in bytes. A message may quote any part
/// of the request body, and is not covered by a memory reservation. The middle of a longer message
/// is omitted.
pub(super) const ERROR_MESSAGE_BYTES_MAX: usize = 2 << 10;

/// The maximum length of the request path that is quoted in an error response, in bytes. The path
/// of any valid partition key fits. The middle of a longer path is omitted.
pub(super) const ERROR_PATH_BYTES_MAX: usize = 4 << 10;

/// The number of characters of an access key id that logs and metrics show for a 403. This is
/// enough for `troupe key info`, but does not reveal the full id that a signature needs.
pub(crate) const DENIAL_KEY_CHARS: usize = 10;

/// The maximum body size of a rejected request that is read and discarded, so that the connection
/// can be reused. With a longer body, the connection is closed after the response.
pub(crate) const DRAINED_BODY_BYTES_MAX: u64 = 64 << 10;

/// The grace period for receiving a request body, in seconds. Every [`BODY_BYTES_PER_S_MIN`] bytes
/// received extend the deadline by one second. After the deadline, the request fails with 408
/// `RequestTimeout`.
pub(crate) const BODY_GRACE_S: u64 = 20;

/// The minimum average rate at which a request body must arrive after the grace period, in bytes
/// per second. This is the speed of a poor mobile link.
pub(crate) const BODY_BYTES_PER_S_MIN: u64 = 8 << 10;

/// The maximum size of a request body that is hashed and parsed immediately. On a busy worker, a
/// longer body waits for its tenant's turn.
pub(super) const SHORT_BODY_BYTES_MAX: usize = 16 << 10;

/// The maximum size of a request body that an HTTP worker hashes and parses itself, which takes a
/// few milliseconds. A longer body is processed on a separate thread.
pub(super) const INLINE_BODY_BYTES_MAX: usize = 1 << 20;

/// The lower bound on how many large request bodies may be hashed or parsed concurrently. The limit
/// is one per core but at least this value, so that one slow body does not delay all other bodies
/// on a small machine. Further bodies wait.
pub(super) const BODY_THREADS_MIN: usize = 4;

/// The maximum length of the `x-troupe-echo` request header, in bytes. A longer value is not echoed
/// in the response.
pub(super) const ECHO_BYTES_MAX: usize = 64;

/// An upper bound on the memory that one parsed element of a batch uses, in bytes, excluding its
/// strings and values.
pub(crate) const ELEMENT_BYTES: usize = 400;

/// The maximum number of items in one `InsertBatch`. Each item uses about 200 bytes of memory until
/// it is written. If exceeded, the request fails with 400.
pub(crate) const BATCH_ITEMS_MAX: usize = 200_000;

/// The maximum number of queries in one `ReadBatch` or `DeleteBatch`. Each query uses about 200
/// bytes of memory until it is answered. If exceeded, the request fails with 400.
pub(crate) const BATCH_QUERIES_MAX: usize = 50_000;

/// The number of queries in a batch that count as one request for rate limiting. Queries are
/// charged because each is a separate quorum read.
pub(crate) const QUERIES_PER_REQUEST: usize = 10;

/// The maximum number of partitions of a `ReadBatch`, or queries of a `DeleteBatch`, that are read
/// concurrently. They share the memory of one response page, so each may return 4 KiB and 15 items.
/// If the results are larger, fewer are read at a time.
pub(crate) const SIDE_BY_SIDE_MAX: usize = 64;

/// The maximum number of queries of an ordered `DeleteBatch` that run concurrently. Each query
/// keeps the keys of one page in memory.
pub(crate) const ORDERED_QUERIES_AT_ONCE: usize = 8;

/// The maximum number of takes with which an ordered `DeleteBatch` removes the jobs that its
/// listing has missed. If producers keep the queue from becoming empty for that long, the call
/// fails with 503.
pub(crate) const JOB_SWEEPS_MAX: usize = 1000;

/// The response memory that a `Take` reserves for each requested item, in bytes, up to the size of
/// one page in total. If the first item is larger, the `Take` reserves more and starts again. The
/// amount for a single item is small enough not to count against the memory budget.
pub(crate) const TAKE_BYTES_PER_ITEM: usize = 16 << 10;

/// The response memory that a transaction reserves for each operation that returns values or a
/// job's key, in bytes. If the results are larger, the transaction reserves more and starts again.
pub(crate) const RESULT_BYTES_ESTIMATE: usize = 1 << 10;

/// The maximum number of entries in one `Pipeline` request. At this size, the overhead of the HTTP
/// request is already negligible. If exceeded, the request fails with 400.
pub(crate) const PIPELINE_ENTRIES_MAX: usize = 64;

/// The maximum body size of a `Pipeline` request, in bytes. This is far below the 1 MiB that
/// proxies usually allow, and small enough to parse without blocking a worker. If exceeded, the
/// request fails with 413.
pub(crate) const PIPELINE_BODY_BYTES_MAX: usize = 128 << 10;

/// The memory reserved for each pipeline entry in addition to its keys and operations, in bytes. It
/// covers the entry's task, and the base64 form of the largest response that needs no reservation
/// of its own. If the memory is not available, every entry is answered with `alone`, which tells
/// the client to send it as a separate request.
pub(crate) const PIPELINE_ENTRY_BYTES: usize = 32 << 10;

/// The number of bytes per pipeline entry that do not count towards the byte rate limit, to cover
/// the entry's field names and `traceparent`. They correspond to the headers of a separate request,
/// which do not count either.
pub(crate) const PIPELINE_ENTRY_FRAME_BYTES: usize = 128;

/// The allowed number of random hex digits in an idempotency key. With at least 96 bits, keys
/// created in the same millisecond do not collide. Any other length fails with 400.
pub(crate) const IDEMPOTENCY_KEY_DIGITS: RangeInclusive<usize> = 24..=64;

/// A `Take` stops waiting for items this many milliseconds before its idempotency key expires,
/// which leaves time for its last attempt.
pub(crate) const IDEMPOTENCY_KEY_MARGIN_MS: u64 = 60_000;

/// The timeout of a poll whose request specifies no timeout, in seconds.
pub(crate) const POLL_TIMEOUT_S_DEFAULT: u64 = 300;

/// The minimum timeout of a poll, in seconds. A shorter timeout is raised to this value.
pub(crate) const POLL_TIMEOUT_S_MIN: u64 = 1;

/// The maximum timeout of a poll, in seconds. A longer timeout is lowered to this value, but a
/// `Take` with a longer wait fails with 400.
pub(crate) const POLL_TIMEOUT_S_MAX: u64 = 600;

/// The maximum number of partitions that one watch may list. Each partition adds a seen marker to
/// the event id. With three replicas, the id then still fits the 8 KiB that proxies allow for a
/// header. If exceeded, the request fails with 400.
pub(crate) const WATCH_PARTITIONS_MAX: usize = 64;

/// The maximum number of parts (history stamps and resume positions) in the event id with which a
/// client resumes a watch. This is enough for a client to concatenate, for each partition, one
/// event id and the stamp of one write. If exceeded, the request fails with 400, because ignoring a
/// stamp could hide a loss of data.
pub(crate) const WATCH_ID_PARTS_MAX: usize = 4 * WATCH_PARTITIONS_MAX;

/// The maximum length of the event id with which a client resumes a watch, in bytes. This is about
/// twice the size of [`WATCH_ID_PARTS_MAX`] parts with three replicas. If exceeded, the request
/// fails with 400.
pub(crate) const WATCH_ID_BYTES_MAX: usize = 64 << 10;

/// The maximum body size of a watch request, in bytes. This fits the longest partition keys with
/// every byte escaped, and an event id. If exceeded, the request fails with 413.
pub(crate) const WATCH_BODY_BYTES_MAX: usize = 512 << 10;

/// The memory that a watch uses for each listed partition, in bytes: its subscriptions and its seen
/// marker, but not its key. Every 16 KiB count as one additional poll against the poll limit, so
/// that the polls of one node cannot fill a shard's table of pollers.
pub(crate) const WATCHED_PARTITION_BYTES: usize = 3 << 10;

/// The maximum number of change logs (one per node) whose positions are stored in the event id of a
/// whole-bucket watch. This keeps the id below 20 KiB. With more nodes, a client that resumes the
/// watch may get a `reset` event.
pub(crate) const WATCH_LOGS_MAX: usize = 256;

/// The number of change log positions in each sealed part of a watch's event id. A part is encoded
/// like a seen marker, which has room for this many positions and a nonce.
pub(crate) const WATCH_LOGS_PER_SEAL: usize = 60;

/// The number of items for which a whole-bucket watch remembers the last event sent, in order to
/// suppress duplicates. Each uses 8 bytes. An item that is no longer remembered may be sent once
/// per replica.
pub(crate) const WATCH_SENT_ITEMS: usize = 1024;

/// The sizes of the chunks of a watch that are compressed, if the client asks for that. A smaller
/// chunk fits into one packet anyway. A larger chunk has a very large item, whose compression would
/// block the worker thread for too long. Both are sent uncompressed within the gzip stream.
pub(crate) const WATCH_COMPRESSED_BYTES: std::ops::RangeInclusive<usize> = 1024..=1 << 20;

/// The size of the sample by which a long chunk of a watch is judged to be compressible, in bytes.
pub(crate) const WATCH_SAMPLE_BYTES: usize = 4096;

/// A long chunk of a watch is sent uncompressed if its sample does not shrink below this percentage.
/// Random bytes in base64 shrink to 75 %.
pub(crate) const WATCH_SAMPLE_PERCENT_MAX: usize = 73;

/// The deflate level for the chunks of a watch. It is low, because a worker thread compresses each
/// chunk separately for each client.
pub(crate) const WATCH_COMPRESSION_LEVEL: u32 = 2;

/// The keep-alive interval of a watch's event stream, well below the 60 s after which proxies close
/// idle connections. An idle stream also checks its permission at this interval.
pub(crate) const WATCH_KEEP_ALIVE: Duration = Duration::from_secs(15);

/// How many times a watch retries a read that reached too few replicas, which covers the loss of a
/// node during the read. After that, the watch sends an `error` event with `ServiceUnavailable`.
pub(crate) const WATCH_RETRIES_MAX: u32 = 5;

/// The delay before a watch retries a read that reached too few replicas.
pub(crate) const WATCH_RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The watches of all users of temporary credentials together may use 1/N of a worker's time, where
/// N is this value. At the limit, their events are delayed.
pub(crate) const FAN_OUT_TIME_DIVISOR: u32 = 4;

/// The burst allowance for users' watches: after an idle period, they may use their fraction of
/// this much worker time without delay. That is enough for about a hundred small pages of events.
pub(crate) const FAN_OUT_BURST: Duration = Duration::from_millis(40);

/// The fixed cost that is added to the measured time of each page of watch events, to account for
/// waking the watch and writing to the socket.
pub(crate) const FAN_OUT_PAGE_OVERHEAD: Duration = Duration::from_micros(50);

/// How long a node that shuts down keeps accepting connections whose TCP handshake had already
/// begun. The latency of these clients is unknown, so this covers a round trip to a distant site. A
/// slower client gets a 408 or a reset.
pub(crate) const HANDSHAKE: Duration = Duration::from_millis(200);

/// How long a node that shuts down waits for a busy worker to admit the accepted connections in its
/// queue. After that, these connections are reset.
pub(crate) const WORKER_DRAIN: Duration = Duration::from_secs(3);

/// How long a node that shuts down responds with `Connection: close` before it closes connections
/// itself. Active clients send another request within this time.
pub(crate) const LEAVE: Duration = Duration::from_millis(500);

/// The maximum number of [`LEAVE`] periods during shutdown. The wait is repeated while the number
/// of connections keeps falling, because busy or slow clients need longer. The node then closes
/// idle connections, and a request that races with that close gets a 408.
pub(crate) const LEAVE_ROUNDS_MAX: usize = 6;

/// The grace period for requests in flight during shutdown, in seconds. This is a third of the
/// service manager's stop timeout, and enough for several transactions between distant sites with
/// slow disks.
pub(crate) const DRAIN_S: u64 = 10;

/// The minimum interval between two permission checks of a waiting request, however often the
/// control plane changes.
pub(crate) const GRANT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before a 429 response is sent, and the minimum backoff of a rate-limited response
/// stream. A client that ignores `Retry-After` therefore causes at most ten rejections per second
/// on each connection.
pub(crate) const THROTTLE_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// The maximum time that a rate-limited response stream sleeps before it checks its rate limit and
/// its permission again.
pub(crate) const THROTTLE_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// After waiting this long, a rate-limited response stream sends a small chunk even though its
/// tenant is over the limit. Otherwise the client would assume that the connection is broken.
pub(crate) const THROTTLED_SILENCE: Duration = Duration::from_secs(5);

/// The maximum size of the chunk that a rate-limited stream sends after waiting for
/// [`THROTTLED_SILENCE`]. It must be small enough for the rate limiter to treat it as a small
/// response.
pub(crate) const THROTTLED_TRICKLE_BYTES: u64 = 4 << 10;

/// The maximum size of one chunk of a rate-limited response stream, in bytes.
pub(crate) const THROTTLED_CHUNK_BYTES_MAX: u64 = 16 << 10;

/// A rate-limited response stream splits each second's byte allowance into at least this many
/// chunks, so that the tenant's other requests can be admitted between them.
pub(crate) const THROTTLED_CHUNKS_PER_S_MIN: u64 = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::limits::{
        ANONYMOUS_BYTES_MAX, ANSWERS_BYTES_MAX, REQUESTS_BYTES_MAX, SHARE_TIMEOUT,
    };
    use crate::edge::limits::{
        ANSWER_BYTES_PER_S_MIN, ANSWER_GRACE_S, CLIENT_SILENCE, CONNECTIONS_MAX_DEFAULT,
        HEAD_TIMEOUT, KEEP_ALIVE, LEFTOVER_BYTES_MAX, LEFTOVER_TIMEOUT,
    };
    use troupe_base::limits::{
        BATCH_BYTES_MAX, COMMITTER_BYTES_MAX, CONCURRENT_VALUES_MAX_DEFAULT, CONDITIONAL_ITEMS_MAX,
        ITEM_BYTES_MAX_DEFAULT, MARKER_BYTES_MAX, PAGE_BYTES_MAX, PARTITION_KEY_BYTES_MAX,
        SHARD_BYTES_IN_FLIGHT_MAX, SHARD_COUNT, TAKE_ITEMS_MAX, TOKEN_BYTES_MAX,
    };

    /// The numbers in the second column of the table's row about `what`.
    fn check(page: &str, what: &str, numbers: &[u64]) {
        let row = page
            .lines()
            .find(|line| line.starts_with(&format!("| {what} |")));
        let cell = row
            .and_then(|row| row.split('|').nth(2))
            .unwrap_or_else(|| panic!("no row for {what}"));
        let digits = cell.replace(',', "");
        let found: Vec<u64> = digits
            .split(|c: char| !c.is_ascii_digit())
            .filter_map(|number| number.parse().ok())
            .collect();
        assert_eq!(found, numbers, "{what}");
    }

    #[test]
    fn the_documented_limits_are_the_limits() {
        let page = include_str!("../../../docs/reference/k2v-api.md");
        check(
            page,
            "partition key, sort key",
            &[PARTITION_KEY_BYTES_MAX as u64],
        );
        check(
            page,
            "large requests of all clients together, and what is made of them",
            &[REQUESTS_BYTES_MAX as u64 >> 20],
        );
        let unproven = ANONYMOUS_BYTES_MAX as u64 >> 20;
        check(
            page,
            "of these, bodies whose hash is not stated",
            &[unproven],
        );
        check(
            page,
            "large answers that are not taken yet",
            &[ANSWERS_BYTES_MAX as u64 >> 20],
        );
        check(
            page,
            "a large answer or a poll's that waits for room",
            &[SHARE_TIMEOUT.as_secs()],
        );
        check(page, "items of an InsertBatch", &[BATCH_ITEMS_MAX as u64]);
        check(
            page,
            "items of an InsertBatch with a condition",
            &[CONDITIONAL_ITEMS_MAX as u64],
        );
        check(
            page,
            "operations of a Transact",
            &[CONDITIONAL_ITEMS_MAX as u64],
        );
        check(
            page,
            "name of a job",
            &[troupe_quorum::message::transaction::JobKey::NAME_BYTES_MAX as u64],
        );
        check(
            page,
            "`delay`, `lease`",
            &[troupe_base::limits::JOB_DELAY_MS_MAX / 86_400_000],
        );
        let take = [TAKE_ITEMS_MAX as u64, PAGE_BYTES_MAX as u64 >> 10];
        check(page, "items of a take", &take);
        check(
            page,
            "queries of a ReadBatch or DeleteBatch",
            &[BATCH_QUERIES_MAX as u64],
        );
        check(
            page,
            "concurrent values of one item",
            &[CONCURRENT_VALUES_MAX_DEFAULT as u64],
        );
        let mib = |bytes: usize| bytes as u64 >> 20;
        check(
            page,
            "bytes of the concurrent values of one item",
            &[mib(ITEM_BYTES_MAX_DEFAULT)],
        );
        check(
            page,
            "items that one batch changes in one shard",
            &[mib(BATCH_BYTES_MAX)],
        );
        let on_their_way = [
            mib(SHARD_BYTES_IN_FLIGHT_MAX),
            SHARD_COUNT as u64,
            mib(COMMITTER_BYTES_MAX),
        ];
        check(page, "writes on their way to the disk", &on_their_way);
        check(page, "causality token", &[TOKEN_BYTES_MAX as u64, 64]);
        check(
            page,
            "session token",
            &[crate::http::sigv4::SESSION_TOKEN_BYTES_MAX as u64],
        );
        check(page, "seen marker", &[MARKER_BYTES_MAX as u64, 64]);
        let poll = [
            POLL_TIMEOUT_S_MIN,
            POLL_TIMEOUT_S_MAX,
            POLL_TIMEOUT_S_DEFAULT,
        ];
        check(page, "timeout of a poll", &poll);
        check(
            page,
            "partitions that a watch lists",
            &[WATCH_PARTITIONS_MAX as u64],
        );
        check(
            page,
            "silence of an event stream",
            &[WATCH_KEEP_ALIVE.as_secs()],
        );
        check(page, "head of a request", &[HEAD_TIMEOUT.as_secs()]);
        let leftover = [LEFTOVER_BYTES_MAX as u64 >> 20, LEFTOVER_TIMEOUT.as_secs()];
        check(
            page,
            "rest of a body that a refused request does not need",
            &leftover,
        );
        check(page, "connections", &[CONNECTIONS_MAX_DEFAULT as u64]);
        check(
            page,
            "pace of a body",
            &[BODY_BYTES_PER_S_MIN, BODY_GRACE_S],
        );
        check(
            page,
            "a client that takes nothing of its answer",
            &[CLIENT_SILENCE.as_secs()],
        );
        check(
            page,
            "pace of the answers of a connection",
            &[ANSWER_BYTES_PER_S_MIN, ANSWER_GRACE_S],
        );
        check(page, "idle connection", &[KEEP_ALIVE.as_secs()]);
    }
}
