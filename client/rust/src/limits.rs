//! Most limits and defaults of the client.

use std::time::Duration;

/// How long a server may be silent during a call. The caller sees
/// [`Error::Timeout`](crate::Error::Timeout).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout and deadline grow by the time that a request's body takes at this pace, the slowest that
/// Troupe accepts.
pub const UPLOAD_BYTES_PER_S_MIN: u64 = 8 << 10;

/// The initial and smallest upload window. An upload is a call whose body has at least
/// [`UPLOAD_BYTES_PER_S_MIN`] bytes, and it waits in line while uploads in flight fill the window.
/// The slowest link carries this many bytes within the default timeout of a first attempt.
pub const UPLOAD_WINDOW_BYTES_MIN: usize = 128 << 10;

/// An upload that is delivered within this time can grow the window by its size, and any other
/// upload halves the window. The window can double in one round, so twice this time must be well
/// below the timeout of a first attempt.
pub const UPLOAD_TIME_TARGET: Duration = Duration::from_secs(4);

/// How long connecting (DNS, TCP and TLS) may take: long enough for one lost SYN on a slow link, which
/// is sent again after a second.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// For how long after its start the lookup of a host name can serve a new connection. A lookup may
/// outlast several connect timeouts. After this time, the client starts another lookup.
pub const LOOKUP_AGE_MAX: Duration = Duration::from_secs(60);

/// The time that a poll may take beyond its poll timeout, for the round trip.
pub const POLL_SLACK: Duration = Duration::from_secs(10);

/// The time a K2V server holds a poll that names no timeout of its own.
pub const POLL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// The timeout of each poll of a [watch](crate::Bucket::watch): short enough to notice a vanished
/// server within a minute.
pub const WATCH_POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a stream of events may be silent before the client connects again. Servers send
/// comments more often.
pub const EVENTS_SILENCE_MAX: Duration = Duration::from_secs(45);

/// Attempts per call, including the first. The pauses between them add up to at most 1.5 s, which
/// spans the restart of a node.
pub const ATTEMPTS_MAX: u32 = 5;

/// How many calls of a client are under way at once. Others wait in line. Calls on held leases and
/// uploads each have a line of their own. Watches, polls and waiting takes do not count.
pub const CALLS_MAX: usize = 100;

/// How many calls share a request: the most that a node accepts. Further ones go into another.
pub const PIPELINE_ENTRIES_MAX: usize = 64;

/// The size of those calls together: about half of what a node accepts, and far below the usual limit of
/// a proxy. Further ones go into another request.
pub const PIPELINE_BYTES_MAX: usize = 60 << 10;

/// A larger call travels alone, so that it holds up no small one.
pub const PIPELINE_ENTRY_BYTES_MAX: usize = 8 << 10;

/// A longer line of a pipeline's answer counts as garbled, and the calls without a line are
/// repeated. A node sends large answers only to lone calls.
pub const PIPELINE_LINE_BYTES_MAX: usize = 1 << 20;

/// How long a pipeline's answer may go on after its last line, before its connection is closed. No
/// call waits for this.
pub const PIPELINE_END_MAX: Duration = Duration::from_secs(1);

/// How long calls travel alone to an endpoint that has refused a pipeline. It may be upgraded.
pub const PIPELINE_BACKOFF: Duration = Duration::from_secs(10);

/// How long a call may take while no node makes progress: enough for a cluster to restart. The
/// caller then sees the last error, or [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown).
pub const DEADLINE: Duration = Duration::from_secs(60);

/// How long servers promise to know the outcome of a request id. A later deadline is cut to this.
pub const DEADLINE_MAX: Duration = Duration::from_secs(600);

/// How many copies of such a write fit before its deadline if each times out: one for each of three
/// nodes, and one more.
pub const COPIES_MIN: u32 = 4;

/// Request ids follow a node's `Date` if it is further than this from their clock. Nodes tolerate
/// five minutes.
pub const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(30);

/// The longest wait of one Take; a longer wait is several requests. A repeated request waits from
/// the start again, and must still end before the deadline.
pub const TAKE_WAIT_MAX: Duration = Duration::from_secs(20);

/// How much silence may follow a lock's or a queue's `wait`: longer than one fault stops
/// transactions. The caller then sees [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown), unless
/// no request can have been applied.
pub const WAIT_GRACE: Duration = Duration::from_secs(10);

/// How much silence a [stopped](crate::Queue::jobs_until) worker accepts while it asks what its
/// last take has leased: enough to leave a frozen node, and less than Docker's 10 s until SIGKILL.
pub const STOP_GRACE: Duration = Duration::from_secs(5);

/// A function is asked for new credentials this long before the old ones expire: enough for a
/// request to reach a node. If that is too late, the node refuses it, and it is signed again.
pub const CREDENTIALS_MARGIN: Duration = Duration::from_secs(2);

/// `AccessDenied` has the function for credentials asked again at most once in this time. The cause
/// may be a key that was replaced, but a caller who is rightly denied must not flood the backend.
pub const DENIED_RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// A poll or a take has waited if the refusal of its credentials takes this long. Otherwise they had
/// ended before.
pub const WAITED_MIN: Duration = Duration::from_secs(2);

/// The default lease of a lock or a job.
pub const LEASE: Duration = Duration::from_secs(30);

/// The pause after a failed renewal of a lock. Renewals go on until the lease ends.
pub const RENEWAL_BACKOFF: Duration = Duration::from_millis(250);

/// The pause before the first retry is random, from zero up to this.
pub const BACKOFF_BASE: Duration = Duration::from_millis(100);

/// No pause between two attempts is longer than this.
pub const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The pause after a 429 whose `Retry-After` is missing, malformed or shorter.
pub const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);

/// A longer `Retry-After` is cut to this, so that a waiting watch or worker notices a raised limit.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// A random time up to this is added to `Retry-After`, so that refused calls return apart. The
/// bound doubles with each refusal, up to [`BACKOFF_MAX`].
pub const THROTTLE_SPREAD_BASE: Duration = Duration::from_millis(500);

/// How long one of several endpoints may be silent. After that, a waiting read fails over to an
/// endpoint that responds, and a plain write is sent only after a successful probe. Clients that
/// write less than once a second pay one extra round trip for this.
pub const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The same for a long poll, which is silent by design. It balances failover time against load on
/// the server.
pub const POLL_SILENCE_MAX: Duration = Duration::from_secs(10);

/// When endpoints are probed in order, each gets this head start before the next one is probed too.
/// The first call of a new client waits this long if the first endpoint is silent.
pub const PROBE_HEAD_START: Duration = Duration::from_millis(250);

/// The head start when the nearest endpoint is sought. A smaller difference between round trips is
/// noise.
pub const NEARER_BY: Duration = Duration::from_millis(10);

/// The timeout of a survey, which seeks the nearest endpoint.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The first pause between surveys, also after a failure: about the restart time of a node. It
/// doubles each time.
pub const SURVEY_BACKOFF_BASE: Duration = Duration::from_secs(1);

/// The longest pause between surveys, so a repaired node is used again within half a minute.
pub const SURVEY_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The largest response that is read into memory. A longer one fails with
/// [`Error::ResponseTooLarge`](crate::Error::ResponseTooLarge), and page streams then request
/// smaller pages.
pub const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How much of an error response is read. A K2V error is a few hundred bytes, except the refusal of
/// a conditional batch, which lists items and is read like a result.
pub const ERROR_BODY_BYTES_MAX: usize = 64 * 1024;

/// How many items a page stream asks for at a time.
pub const PAGE_SIZE: u64 = 1_000;

/// How often an update reads and writes before it gives up against other writers, after about half
/// a minute of pauses. The caller sees [`Error::Contended`](crate::Error::Contended).
pub const UPDATE_ROUNDS_MAX: u32 = 64;

/// The pause before the second round of an update is random, from zero up to this: about the time
/// of a write. The bound doubles with each round.
pub const UPDATE_BACKOFF_BASE: Duration = Duration::from_millis(10);

/// No pause between two rounds of an update is longer than this.
pub const UPDATE_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The partitions in one request of [`delete_partitions`](crate::Bucket::delete_partitions): few
/// enough to finish before the timeout.
pub const DELETION_PARTITIONS_MAX: usize = 20;

/// The pause between the passes of that call. It outlasts the writes that are under way at other
/// nodes, whose delay a client cannot measure.
pub const DELETION_DELAY: Duration = Duration::from_secs(1);

/// If the last of so many passes still finds items, somebody keeps writing. The caller sees
/// [`Error::StillWritten`](crate::Error::StillWritten).
pub const DELETION_PASSES_MAX: u32 = 10;

/// The longest life of a presigned URL that servers accept.
pub const PRESIGNED_VALIDITY_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long an idle connection is kept for the next call.
pub const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How many polls and watches share one HTTP/2 connection; further ones get another. Servers and
/// proxies commonly allow 100 streams.
pub const WAITING_CALLS_PER_POOL: u16 = 64;

/// How much a server may send over HTTP/2 to a poll or watch that its caller does not read.
pub const WAITING_WINDOW_BYTES: u32 = 512 * 1024;

/// The longest subject of temporary credentials that a server accepts.
pub const SUBJECT_BYTES_MAX: usize = 256;

/// The idle time after which TCP keepalive probes start, so that a vanished peer is noticed even
/// during a poll.
pub const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// The interval between pings on an HTTP/2 connection with calls in progress. All calls share the
/// connection, so without pings none would reach a machine that vanished and came back.
pub const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(10);

/// An HTTP/2 connection is closed if a ping gets no reply for this long.
pub const HTTP2_PING_TIMEOUT: Duration = Duration::from_secs(20);
