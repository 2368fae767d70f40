//! The bounds of the HTTP gateway: why this number, and what a client sees at the limit.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Longest body that is read for a call that needs none, only to check it against its signed
/// digest. It also bounds the body of a take, which holds three keys at most. Beyond it: 413
/// `EntityTooLarge`.
pub(crate) const UNUSED_BODY_BYTES_MAX: usize = 64 << 10;

/// Characters of the explanation that is kept for a refused request. The rest is cut off.
pub(super) const REFUSAL_DETAIL_CHARS: usize = 240;

/// Bytes of an error's message. It may quote any part of a body, and no memory is reserved for it.
/// The middle of a longer one is left out.
pub(super) const ERROR_MESSAGE_BYTES_MAX: usize = 2 << 10;

/// The same for the path in an error. That of any valid partition key fits.
pub(super) const ERROR_PATH_BYTES_MAX: usize = 4 << 10;

/// Characters of a key id in the log and the metrics of 403s: enough for `troupe key info`, too few
/// to sign with.
pub(crate) const DENIAL_KEY_CHARS: usize = 10;

/// The longest body of a refused request that is read and discarded, so that the connection can be
/// reused. Beyond it: the connection is closed after the response.
pub(crate) const DRAINED_BODY_BYTES_MAX: u64 = 64 << 10;

/// Grace in seconds before a body must have begun to keep up with [`BODY_BYTES_PER_S_MIN`]. Beyond
/// it: 408 `RequestTimeout`.
pub(crate) const BODY_GRACE_S: u64 = 20;

/// The slowest pace at which a body may arrive after the grace, in bytes per second: that of a poor
/// mobile link.
pub(crate) const BODY_BYTES_PER_S_MIN: u64 = 8 << 10;

/// The longest body that is hashed and parsed at once. A longer one waits for its account's turn on
/// a busy worker.
pub(super) const SHORT_BODY_BYTES_MAX: usize = 16 << 10;

/// The longest body that an HTTP worker hashes and parses itself, which takes it some milliseconds.
/// A longer one gets a thread of its own.
pub(super) const INLINE_BODY_BYTES_MAX: usize = 1 << 20;

/// Longer bodies that are hashed or parsed at once: one for each core, but at least this many, so
/// that one slow body does not hold up all others on a small machine. Further ones wait for their
/// turn.
pub(super) const BODY_THREADS_MIN: usize = 4;

/// The longest `x-troupe-echo`, in bytes. A longer one is not sent back.
pub(super) const ECHO_BYTES_MAX: usize = 64;

/// What one element of a batch takes in memory once it is parsed, at most, besides its texts and
/// values.
pub(crate) const ELEMENT_BYTES: usize = 400;

/// Most items of one InsertBatch. A row takes some 200 bytes of memory until it is written. Beyond
/// it: 400.
pub(crate) const BATCH_ITEMS_MAX: usize = 200_000;

/// Most queries of one ReadBatch or DeleteBatch. A query takes some 200 bytes of memory until it is
/// answered. Beyond it: 400.
pub(crate) const BATCH_QUERIES_MAX: usize = 50_000;

/// Queries that a rate counts as one request. Each is a read of its own at a quorum.
pub(crate) const QUERIES_PER_REQUEST: usize = 10;

/// Partitions of a ReadBatch, or queries of a DeleteBatch, that are read side by side. They share
/// the memory of one page, so each may have 4 KiB and 15 items. Larger ones are read in smaller
/// numbers.
pub(crate) const SIDE_BY_SIDE_MAX: usize = 64;

/// Bytes that a take expects of each item that it asks for, up to those of one page, and reserves
/// for its response. If the first item is larger, the take reserves more and starts again. The
/// bytes of one item need no share of the budget.
pub(crate) const TAKE_BYTES_PER_ITEM: usize = 16 << 10;

/// Bytes that a transaction expects of each operation that returns values or a job's key. If they
/// are more, it reserves more and starts again.
pub(crate) const RESULT_BYTES_ESTIMATE: usize = 1 << 10;

/// Entries of one Pipeline. With so many, the request's own cost no longer matters. Beyond it: 400.
pub(crate) const PIPELINE_ENTRIES_MAX: usize = 64;

/// The body of a Pipeline, in bytes: far below the 1 MiB that proxies usually allow, and parsed
/// without holding up a worker. Beyond it: 413.
pub(crate) const PIPELINE_BODY_BYTES_MAX: usize = 128 << 10;

/// The memory that is reserved for an entry besides its keys and operations, in bytes: for its task,
/// and for the largest answer that needs no share, in base64. Without room, all entries are answered
/// with `alone`.
pub(crate) const PIPELINE_ENTRY_BYTES: usize = 32 << 10;

/// Bytes for an entry's field names and `traceparent`. Like the head of a request, they count
/// towards no rate. Further bytes do.
pub(crate) const PIPELINE_ENTRY_FRAME_BYTES: usize = 128;

/// Random hex digits of a request id. With 96 bits, ids of the same millisecond do not collide.
/// Outside it: 400.
pub(crate) const IDEMPOTENCY_KEY_DIGITS: RangeInclusive<usize> = 24..=64;

/// A take stops waiting this many milliseconds before its id expires, which leaves time for its
/// last attempt.
pub(crate) const IDEMPOTENCY_KEY_MARGIN_MS: u64 = 60_000;

/// The timeout of a poll that names none, in seconds.
pub(crate) const POLL_TIMEOUT_S_DEFAULT: u64 = 300;

/// The shortest wait of a poll in seconds: a shorter one is raised to it.
pub(crate) const POLL_TIMEOUT_S_MIN: u64 = 1;

/// The longest wait of a poll in seconds: a longer one is lowered to it. A take that asks for more
/// gets 400.
pub(crate) const POLL_TIMEOUT_S_MAX: u64 = 600;

/// Partitions that one watch may list. Each adds a seen marker to the event id: with three
/// replicas, the id fits the 8 KiB that proxies allow for a header. Beyond it: 400.
pub(crate) const WATCH_PARTITIONS_MAX: usize = 64;

/// Stamps and positions in an event id: enough if each partition has joined its own id and one for
/// a write. Beyond it: 400, because a stamp that is ignored may hide a loss.
pub(crate) const WATCH_ID_PARTS_MAX: usize = 4 * WATCH_PARTITIONS_MAX;

/// An event id, in bytes: about twice what those parts take with three replicas. Beyond it: 400.
pub(crate) const WATCH_ID_BYTES_MAX: usize = 64 << 10;

/// The body of a watch, in bytes: enough for the longest keys with every byte escaped, and an event
/// id. Beyond it: 413.
pub(crate) const WATCH_BODY_BYTES_MAX: usize = 512 << 10;

/// What a listed partition of a watch takes in memory besides its key, in bytes: its subscriptions
/// and its marker. A watch counts as one more poll for each 16 KiB, so the polls of one node cannot
/// fill a shard's table of pollers.
pub(crate) const WATCHED_PARTITION_BYTES: usize = 3 << 10;

/// Change logs, one for each node, that the event id of a bucket's watch names. It keeps the id
/// below 20 KiB. With more nodes, a client that resumes may get a `reset`.
pub(crate) const WATCH_LOGS_MAX: usize = 256;

/// Logs in one sealed part of that id. With a nonce they fit a seen marker.
pub(crate) const WATCH_LOGS_PER_SEAL: usize = 60;

/// Items whose last event a bucket's watch remembers, at 8 bytes each. An item that it has
/// forgotten may be sent once for each replica.
pub(crate) const WATCH_SENT_ITEMS: usize = 1024;

/// The longest silence of an event stream, well below the 60 s after which proxies give up. An idle
/// stream also checks its grant this often.
pub(crate) const WATCH_KEEP_ALIVE: Duration = Duration::from_secs(15);

/// How often a watch repeats a read that found too few replicas, which covers the loss of a node in
/// mid-read. Beyond it: an `error` event with `ServiceUnavailable`.
pub(crate) const WATCH_RETRIES_MAX: u32 = 5;

/// The pause before each of these retries.
pub(crate) const WATCH_RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The watches of all users together get one part in this many of a worker's time. Beyond it, their
/// events come later.
pub(crate) const FAN_OUT_TIME_DIVISOR: u32 = 4;

/// After a quiet time, they may use their part of this period at once. That is enough for about a
/// hundred small pages.
pub(crate) const FAN_OUT_BURST: Duration = Duration::from_millis(40);

/// What a page is taken to cost beyond its measured time: waking its watch, and writing to the
/// socket.
pub(crate) const FAN_OUT_PAGE_OVERHEAD: Duration = Duration::from_micros(50);

/// How long a stopping node still accepts connections that were being established. Nothing is
/// measured of their clients yet, so this covers a round trip to a distant site. A slower one gets
/// 408, or is reset.
pub(crate) const HANDSHAKE: Duration = Duration::from_millis(200);

/// How long a stopping node waits for a busy worker to admit the connections in its queue. After
/// that they are reset.
pub(crate) const WORKER_DRAIN: Duration = Duration::from_secs(3);

/// How long a stopping node sends `Connection: close` before it closes connections itself. Active
/// clients send another request within this time.
pub(crate) const LEAVE: Duration = Duration::from_millis(500);

/// [`LEAVE`] is repeated while connections keep closing, because busy or slow clients need longer.
/// At the limit, the node closes the idle ones. A request that crosses the close gets 408.
pub(crate) const LEAVE_ROUNDS_MAX: usize = 6;

/// Requests in progress have this long to finish after a stop was asked for, in seconds. It is a
/// third of the service manager's patience, and several transactions between distant sites with
/// slow disks.
pub(crate) const DRAIN_S: u64 = 10;

/// The shortest time between two checks of a waiting request's permission, however often the
/// control plane changes.
pub(crate) const GRANT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a 429 is held back, and the shortest pause of a throttled stream. A client that ignores
/// `Retry-After` thus causes ten refusals a second on each connection.
pub(crate) const THROTTLE_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// A throttled stream looks at its rate and its permission at least so often.
pub(crate) const THROTTLE_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// After so long a wait, a stream sends a little in spite of its account's debt. Its client would
/// otherwise take the connection for broken.
pub(crate) const THROTTLED_SILENCE: Duration = Duration::from_secs(5);

/// The most that it sends then. It must count as a small answer.
pub(crate) const THROTTLED_TRICKLE_BYTES: u64 = 4 << 10;

/// The most bytes that a stream with a rate sends at once.
pub(crate) const THROTTLED_CHUNK_BYTES_MAX: u64 = 16 << 10;

/// A stream divides a second's worth of its rate into at least so many chunks, so that requests fit
/// in between.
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
