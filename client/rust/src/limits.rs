//! Most limits and defaults of the client.

use std::time::Duration;

/// The default time for which a server may send nothing during a call. After that, the attempt
/// fails with [`Error::Timeout`](crate::Error::Timeout).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest upload rate that Troupe accepts, in bytes per second. A call's timeout and deadline
/// are extended by the time that its request body takes at this rate.
pub const UPLOAD_BYTES_PER_S_MIN: u64 = 8 << 10;

/// The initial and minimum size of the upload window, which limits the bytes that concurrent
/// uploads have in flight.
///
/// An upload is a call whose body has at least [`UPLOAD_BYTES_PER_S_MIN`] bytes. Further uploads
/// are queued while the window is full. The slowest supported link can transfer this many bytes
/// within the default timeout of a first attempt.
pub const UPLOAD_WINDOW_BYTES_MIN: usize = 128 << 10;

/// The upload duration that decides whether the upload window (the limit on bytes in flight) grows
/// or shrinks.
///
/// An upload that completes within this time can grow the window by its own size. A slower or
/// failed upload halves the window. The window can double once per window of uploads, so twice this
/// time must be well below the timeout of a first attempt.
pub const UPLOAD_TIME_TARGET: Duration = Duration::from_secs(4);

/// How long connecting (DNS, TCP and TLS) may take: long enough for one lost SYN on a slow link, which
/// is sent again after a second.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long after its start a DNS lookup can still be used for a new connection. A slow lookup may
/// outlast several connect timeouts. After this time, the client starts a new lookup.
pub const LOOKUP_AGE_MAX: Duration = Duration::from_secs(60);

/// The extra time that the client waits for a long poll's response beyond the poll's own timeout,
/// to allow for the round trip.
pub const POLL_SLACK: Duration = Duration::from_secs(10);

/// How long a K2V server waits for a change if a long poll specifies no timeout.
pub const POLL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// The timeout of each poll of a [watch](crate::Bucket::watch): short enough to notice a vanished
/// server within a minute.
pub const WATCH_POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long an event stream may be silent before the client reconnects. Servers send keep-alive
/// comments at shorter intervals.
pub const EVENTS_SILENCE_MAX: Duration = Duration::from_secs(45);

/// The default number of attempts per call, including the first. The backoffs between the attempts
/// add up to at most 1.5 s, which is enough for a node to restart.
pub const ATTEMPTS_MAX: u32 = 5;

/// The maximum number of calls that one client has in flight. Further calls are queued.
///
/// Calls that renew or release a lease have a separate queue with the same limit, and so do
/// uploads. Watches, long polls and takes that wait for items are not limited.
pub const CALLS_MAX: usize = 100;

/// The maximum number of calls in one pipeline request, which is the most that a node accepts.
/// Further calls go into another request.
pub const PIPELINE_ENTRIES_MAX: usize = 64;

/// The maximum total size of the calls in one pipeline request. It is about half of what a node
/// accepts, and far below the usual limit of a proxy. Further calls go into another request.
pub const PIPELINE_BYTES_MAX: usize = 60 << 10;

/// The maximum size of a call that can be pipelined. A larger call is sent in its own request, so
/// that it does not delay small calls.
pub const PIPELINE_ENTRY_BYTES_MAX: usize = 8 << 10;

/// The maximum size of a value that a transaction sends in base64. A larger value is attached to the
/// JSON as raw bytes.
pub(crate) const BASE64_VALUE_BYTES_MAX: usize = 32 << 10;

// A pipeline cannot carry attached values.
const _: () = assert!(BASE64_VALUE_BYTES_MAX >= PIPELINE_ENTRY_BYTES_MAX);

/// The maximum length of one line in a pipeline response. A node never sends large results in a
/// pipeline, so a longer line is treated as corrupt, and the calls that have no result yet are
/// retried.
pub const PIPELINE_LINE_BYTES_MAX: usize = 1 << 20;

/// How long the client waits for a pipeline response to end after its last line, before it closes
/// the connection. No call is delayed by this wait.
pub const PIPELINE_END_MAX: Duration = Duration::from_secs(1);

/// How long the client stops pipelining calls to an endpoint after that endpoint has rejected a
/// pipeline request. The client then tries again, because the server may have been upgraded.
pub const PIPELINE_BACKOFF: Duration = Duration::from_secs(10);

/// The default deadline, which is how long a call may take while no node makes progress. It is long
/// enough for a cluster to restart. The call then fails with its last error, or with
/// [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown).
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The maximum deadline of a write with an idempotency key. Servers guarantee to remember the
/// result of such a write only for this long, so a longer deadline is reduced to this value.
pub const DEADLINE_MAX: Duration = Duration::from_secs(600);

/// The minimum number of attempts that a write with an idempotency key can make before its deadline
/// if every attempt times out: one for each of three nodes, and one more.
pub const COPIES_MIN: u32 = 4;

/// The largest difference between the client's clock and a node's `Date` header that the client
/// ignores.
///
/// If the difference is larger, the client uses the node's time for the timestamps in idempotency
/// keys. Nodes tolerate a difference of five minutes.
pub const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(30);

/// The longest time that one `Take` request waits for items. A longer wait is split into several
/// requests, because a retried request starts its wait again and must still end before the
/// deadline.
pub const TAKE_WAIT_MAX: Duration = Duration::from_secs(20);

/// How long a request may stay unanswered after the `wait` for a lock or a job has ended.
///
/// This is longer than a single fault interrupts transactions. After this time the call fails with
/// [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown), unless no request can have been
/// applied.
pub const WAIT_GRACE: Duration = Duration::from_secs(10);

/// How long a [stopping](crate::Queue::jobs_until) worker waits for a response when it asks which
/// jobs its last request has leased.
///
/// This is long enough to fail over from a frozen node, and shorter than the 10 s that Docker waits
/// before SIGKILL.
pub const STOP_GRACE: Duration = Duration::from_secs(5);

/// How long before temporary credentials expire the client asks its provider function for new
/// credentials.
///
/// This is enough for a request to reach a node. If the credentials expire first anyway, the node
/// rejects the request, and the client signs it again with new credentials.
pub const CREDENTIALS_MARGIN: Duration = Duration::from_secs(2);

/// The minimum interval between credential renewals that are triggered by `AccessDenied`.
///
/// The error may mean that the access key was replaced, so renewing can help. But a client that
/// really lacks the permission must not flood the backend that supplies its credentials.
pub const DENIED_RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// The threshold that tells whether credentials expired during a long poll or a waiting take, or
/// were already invalid when it was sent.
///
/// If the server rejects the credentials after at least this time, the client assumes that they
/// were valid when the wait began.
pub const WAITED_MIN: Duration = Duration::from_secs(2);

/// The default lease duration of a lock or a job.
pub const LEASE: Duration = Duration::from_secs(30);

/// How long [`Job::retry_later`](crate::Job::retry_later) delays a job after its first attempt. The
/// delay doubles with each further attempt, so that the attempts outlast a short outage of whatever
/// the job needs.
pub const JOB_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The longest delay of [`Job::retry_later`](crate::Job::retry_later), so that a job runs within an
/// hour after a long outage has ended.
pub const JOB_RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);

/// The backoff after a failed renewal of a lock's lease. Renewals are retried until the lease
/// expires.
pub const RENEWAL_BACKOFF: Duration = Duration::from_millis(250);

/// The default upper bound of the random backoff before the first retry.
pub const BACKOFF_BASE: Duration = Duration::from_millis(100);

/// The default upper bound of the backoff between any two attempts.
pub const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The minimum wait after a 429 response. It applies if the `Retry-After` header is missing,
/// malformed or shorter.
pub const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);

/// The maximum wait after a 429 response. A longer `Retry-After` is reduced to this value, so that
/// a waiting watch or worker notices if its rate limit is raised.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// The initial upper bound of the random jitter that is added to `Retry-After`, so that throttled
/// calls do not all retry at once. The bound doubles with each 429 response, up to [`BACKOFF_MAX`].
pub const THROTTLE_SPREAD_BASE: Duration = Duration::from_millis(500);

/// How long an endpoint may send nothing before a client with several endpoints checks whether it
/// is still alive.
///
/// After this time, a pending read fails over to an endpoint that responds, and a plain write is
/// sent only after a successful probe. A client that writes less than once per second therefore
/// needs one extra round trip per write.
pub const SILENCE_MAX: Duration = Duration::from_secs(1);

/// How long a long poll may receive nothing before a client with several endpoints checks whether
/// the endpoint is still alive.
///
/// Silence is normal for a long poll, so the value is a trade-off between failover time and the
/// load that probes put on the server.
pub const POLL_SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long the client waits for an endpoint to answer a probe before it also probes the next
/// endpoint. The first call of a new client is delayed by this time if the first endpoint does not
/// respond.
pub const PROBE_HEAD_START: Duration = Duration::from_millis(250);

/// How much faster an endpoint must respond than the endpoint before it in the list to be chosen as
/// the nearest. Smaller differences in round-trip time are treated as noise.
pub const NEARER_BY: Duration = Duration::from_millis(10);

/// The timeout of a survey, which is a background round of probes that finds the nearest endpoint.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The initial interval between surveys (background probes that find the nearest endpoint). It is
/// about the time a node takes to restart.
///
/// The interval doubles after each survey, and is reset to this value when the nearest endpoint
/// fails.
pub const SURVEY_BACKOFF_BASE: Duration = Duration::from_secs(1);

/// The maximum interval between surveys (background probes that find the nearest endpoint), so that
/// a recovered node is used again within half a minute.
pub const SURVEY_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The largest response that is read into memory. A longer one fails with
/// [`Error::ResponseTooLarge`](crate::Error::ResponseTooLarge), and page streams then request
/// smaller pages.
pub const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The maximum number of bytes read from an error response.
///
/// A K2V error has a few hundred bytes. The exception is the 412 response to a conditional batch,
/// which lists the failed items and has the same limit as a successful response.
pub const ERROR_BODY_BYTES_MAX: usize = 64 * 1024;

/// How many items a page stream asks for at a time.
pub const PAGE_SIZE: u64 = 1_000;

/// The maximum number of read-and-write attempts that an update makes while other writers keep
/// changing the item. The backoffs add up to about half a minute. The update then fails with
/// [`Error::Contended`](crate::Error::Contended).
pub const UPDATE_ROUNDS_MAX: u32 = 64;

/// The upper bound of the random backoff before the second attempt of an update, which is about the
/// duration of a write. The bound doubles with each further attempt.
pub const UPDATE_BACKOFF_BASE: Duration = Duration::from_millis(10);

/// The upper bound of the backoff between any two attempts of an update.
pub const UPDATE_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The maximum number of partitions that [`delete_partitions`](crate::Bucket::delete_partitions)
/// deletes in one request. It is small enough for the request to finish before its timeout.
pub const DELETION_PARTITIONS_MAX: usize = 20;

/// The delay between the passes of [`delete_partitions`](crate::Bucket::delete_partitions). It
/// gives writes that are in flight at other nodes time to complete, which the client cannot observe
/// directly.
pub const DELETION_DELAY: Duration = Duration::from_secs(1);

/// The maximum number of passes of [`delete_partitions`](crate::Bucket::delete_partitions). If the
/// last pass still finds items, another client is still writing, and the call fails with
/// [`Error::StillWritten`](crate::Error::StillWritten).
pub const DELETION_PASSES_MAX: u32 = 10;

/// The longest validity period of a presigned URL that servers accept.
pub const PRESIGNED_VALIDITY_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long an idle connection is kept for the next call.
pub const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of long polls and watches on one HTTP/2 connection. Further polls and watches
/// use another connection. Servers and proxies commonly allow 100 streams per connection.
pub const WAITING_CALLS_PER_POOL: u16 = 64;

/// The HTTP/2 stream window of a long poll or watch, which limits how many bytes the server can
/// send that the caller has not read yet.
pub const WAITING_WINDOW_BYTES: u32 = 512 * 1024;

/// The maximum length in bytes that a server accepts for the subject (user name) of temporary
/// credentials.
pub const SUBJECT_BYTES_MAX: usize = 256;

/// The idle time after which TCP keepalive probes start, so that a vanished peer is noticed even
/// during a poll.
pub const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// The interval between pings on an HTTP/2 connection that has calls in flight.
///
/// All calls share the connection. Without pings, the client would keep using a dead connection
/// after the server's machine has vanished and come back.
pub const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(10);

/// An HTTP/2 connection is closed if a ping gets no reply for this long.
pub const HTTP2_PING_TIMEOUT: Duration = Duration::from_secs(20);
