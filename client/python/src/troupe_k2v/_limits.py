"""Most of the client's limits and defaults. Times are in seconds."""

TIMEOUT = 30.0
"""The default time that a node may stay silent during a call before the attempt fails."""

DEADLINE = 60.0
"""The default time that a call may continue while no node makes progress. The call then raises `OutcomeUnknown` or
`Unavailable`.
"""

DEADLINE_MAX = 600.0
"""The longest allowed deadline of a call. A cluster guarantees to remember an idempotency key only for this long."""

ATTEMPTS_PER_DEADLINE = 4
"""Limits one attempt of an idempotent write to the deadline divided by this number, which leaves time for
other nodes.
"""

ATTEMPT_TIMEOUT_MIN = 1.0
"""The minimum timeout of an attempt, even if the deadline is nearer, because a healthy node needs time to respond."""

CLOCK_ERROR_MAX = 30.0
"""The tolerated clock skew. If a response's `Date` header differs from the local clock by more than this, the
timestamps in idempotency keys follow `Date`.
"""

OPERATIONS_MAX = 1000
"""The maximum number of operations in one transaction. If exceeded, the call raises `InvalidRequest`."""

LEASE = 30.0
"""The default lease duration of a lock or a job, which is how long it stays unavailable after its holder crashes."""

JOB_RETRY_DELAY = 10.0
"""How long `retry` delays a job by default after its first attempt. The delay doubles with each further attempt, so
that the attempts outlast a short outage of whatever the job needs.
"""

JOB_RETRY_DELAY_MAX = 3600.0
"""The longest default delay of `retry`, so that a job runs within an hour after a long outage has ended."""

WAIT_GRACE = 10.0
"""How long a lock or queue call keeps waiting for an unresponsive cluster after its `wait` has elapsed, before it
fails.
"""

STOP_GRACE = 5.0
"""How long a stopping worker tries to learn the result of its interrupted request for a job, and how long a
cancelled take waits until its items are put back.

This is long enough to fail over from a frozen node, and shorter than Docker's grace period for stopping a container.
"""

CONNECT_TIMEOUT = 3.0
"""The timeout for connecting, and the maximum timeout of a health probe. Long enough to survive one lost SYN packet."""

CONNECT_TURNS = (0.25, 1.0)
"""The connect timeouts of the first rounds over a host's several addresses. The last round uses `CONNECT_TIMEOUT`."""

UPLOAD_BYTES_PER_SECOND_MIN = 8 << 10
"""The slowest upload rate that a node accepts. A call's timeout and deadline are extended by the time that its body
takes at this rate.
"""

UPLOAD_WINDOW_BYTES_MIN = 128 << 10
"""The initial and minimum upload window, which limits the total bytes of uploads in flight.

An upload is a call whose body has at least `UPLOAD_BYTES_PER_SECOND_MIN` bytes. Further uploads are queued while the
window is full. The slowest supported link carries this many bytes within the default timeout of a first attempt.
"""

UPLOAD_TIME_TARGET = 4.0
"""The target duration of an upload, used to resize the upload window (the limit on upload bytes in flight).

An upload that is delivered within this time can grow the window by the upload's size. A slower or failed upload halves
the window. The window can double in one round of uploads, so twice this time must be well below the timeout of a first
attempt.
"""

LOOKUP_AGE_MAX = 60.0
"""How long after its start a DNS lookup may still be used for a new connection. A slow lookup may outlast several
attempts. After this time, the client starts another lookup.
"""

DENIED_RENEWAL_INTERVAL = 10.0
"""The minimum interval between calls of the credentials function that are triggered by `AccessDenied`.

The error may mean that the access key was replaced, but a client that is rightly denied must not flood the
application's backend.
"""

CALLS_MAX = 100
"""The maximum number of calls that an `AsyncBucket` has in flight. Further calls are queued. Watches and polls do not
count.

Calls that renew or release a lease have a separate queue with the same limit, and so do uploads. This is also the
maximum number of idle connections per endpoint.
"""

PIPELINE_ENTRIES_MIN = 2
"""The minimum number of calls in a pipeline request. Fewer calls are sent as individual requests."""

PIPELINE_ENTRIES_MAX = 64
"""The maximum number of calls that a node accepts in one pipeline request. Further calls go into another request."""

PIPELINE_BYTES_MAX = 60 << 10
"""The maximum total size of the calls in a pipeline request. Below `CHUNK_BYTES`, so that sending does not block on a
frozen node.
"""

PIPELINE_ENTRY_BYTES_MAX = 8 << 10
"""The maximum size of a pipelined call. A larger call gets its own request, so that it does not delay small calls."""

PIPELINE_LINE_BYTES_MAX = 1 << 20
"""The maximum length of a line in a pipeline response. A longer line counts as malformed, because a node sends large
results only to calls that are not pipelined.
"""

PIPELINE_END_MAX = 0.05
"""How long to wait for the end of a pipeline response after its last line, before closing the connection.

The time is short because the node sends the last line and the end of the response together.
"""

PIPELINE_REFUSAL_BACKOFF = 10.0
"""How long pipelining stays disabled for an endpoint that has rejected a pipeline request.

The client then tries again, because the endpoint may have been upgraded or a limit raised.
"""

IDLE_MAX = 4.0
"""The maximum idle time of a connection that is reused. Some proxies close idle connections after 5 s, and a request
must not race with that.
"""

BASE64_VALUE_BYTES_MAX = 32 << 10
"""The maximum size of a value that a transaction sends in base64. A larger value is attached to the JSON as raw bytes.

A pipeline cannot carry attached values, so this must be at least `PIPELINE_ENTRY_BYTES_MAX`.
"""

CHUNK_BYTES = 64 << 10
"""The maximum number of bytes in one socket read or write."""

HEAD_BYTES_MAX = 128 << 10
"""The maximum size of a response's status line and headers. If exceeded, the attempt fails."""

ATTEMPTS_MAX = 5
"""The maximum number of attempts for a call without an idempotency key, or by a client that has never reached a node.
The call then raises the last error.
"""

BACKOFF_BASE = 0.1
"""The upper bound of the first random backoff between attempts. The bound doubles after each failure."""

BACKOFF_MAX = 5.0
"""The maximum backoff between the attempts of a call."""

RETRY_AFTER_MIN = 1.0
"""The minimum backoff after a 429 response, used if `Retry-After` is missing, malformed or shorter."""

RETRY_AFTER_MAX = 3600.0
"""The cap on a response's `Retry-After`, so that a waiting watch or worker notices when a rate limit is raised."""

THROTTLE_SPREAD_BASE = 0.5
"""The initial bound of the random jitter added to `Retry-After`, so that rate-limited calls do not retry together. The
bound doubles after each 429.
"""

SILENCE_MAX = 1.0
"""How long an endpoint may stay silent before the client probes it to decide whether to fail over. Applies only with
several endpoints.
"""

POLL_SILENCE_MAX = 10.0
"""How long an endpoint may stay silent during a poll, watch or waiting take before the client probes it. Longer than
`SILENCE_MAX`, because these calls are silent by design.
"""

NEARER_BY = 0.01
"""How much faster an endpoint must respond to be preferred over one earlier in the list. A smaller
difference is noise.
"""

SURVEY_BACKOFF_MAX = 30.0
"""The maximum interval between searches for the nearest endpoint. The interval starts at `SILENCE_MAX` and doubles."""

WATCH_SILENCE_MAX = 45.0
"""A watch reconnects if it receives nothing for this long, not even the server's keep-alive comments."""

WATCH_PARTITIONS_MAX = 64
"""The maximum number of partition keys in one watch request."""

POLL_TIMEOUT = 300.0
"""The default time that `poll` waits for a change."""

POLL_REQUEST_MAX = 30
"""The longest that one request of a `poll` or `take` waits, which is less than proxies allow. A longer wait uses
several requests.
"""

WAITED_MIN = 2.0
"""If a poll or take is rejected at least this long after it was sent, its credentials are assumed to have ended during
the wait. After a faster rejection, they were already invalid.
"""

DELETION_PARTITIONS_MAX = 20
"""The maximum number of partitions in one request of `delete_partitions`, small enough to finish before the timeout."""

DELETION_DELAY = 1.0
"""The delay between the passes of `delete_partitions`. It lets writes in flight at other nodes finish, whose latency a
client cannot measure.
"""

DELETION_PASSES_MAX = 10
"""The maximum number of passes of `delete_partitions`. If the last pass still finds items, the call raises
`Conflict`.
"""

UPDATE_ROUNDS_MAX = 64
"""The maximum number of writes that `update` and `resolve` attempt before they give up because of
concurrent writers.
"""

UPDATE_BACKOFF_BASE = 0.01
"""The upper bound of the first backoff of `update` and `resolve`, about the duration of one write. The bound doubles
after each conflict.
"""

UPDATE_BACKOFF_MAX = 1.0
"""The maximum backoff between the attempts of `update` and `resolve`."""

PAGE_SIZE = 1000
"""The default number of entries that a listing requests per page."""

RESPONSE_BYTES_MAX = 64 << 20
"""The maximum size of a response or watch event. If exceeded, listings retry with smaller pages, and other calls fail
with `ResponseTooLarge`.
"""

EXPIRES_AT_MIN = 1_000_000_000
"""The earliest accepted `expires_at`, a Unix time in 2001. A smaller number is probably a duration passed by mistake,
and would make the value expire immediately.
"""

VALUE_YEARS_MAX = 30
"""The maximum `expires_in` of a value, in years. A larger number is rejected, because it is probably a Unix time passed
by mistake.
"""

SUBJECT_BYTES_MAX = 256
"""The longest subject of temporary credentials that a server accepts."""

DELEGATION_YEARS_MAX = 1
"""The maximum `expires_in` of `delegate`, in years. A larger number is rejected, because it is probably a Unix time
passed by mistake.
"""

DELAY_DAYS_MAX = 3650
"""The longest delay or lease of a job that a server accepts."""

SERVER_TIME_MAX = 253_402_300_800
"""The start of the year 10000 in Unix seconds. The client does not adopt a node's time from this point on, because a
signature cannot represent it. The call raises `Denied` instead.
"""

PRESIGNED_SECONDS_MAX = 604_800
"""The longest validity of a presigned URL that a server accepts (one week)."""

COPY_EXIT_WAIT_MAX = 2.0
"""How long the interpreter's exit waits for a function that a local copy has called in a daemon thread, such as
`merge`. The other limits of a local copy are in client/local_copy/src/limits.rs.
"""

COPY_EXIT_POLL_DELAY = 0.005
"""How often the exit checks whether such a function has ended."""

FEED_CHANGES = 100
"""The number of changes that `ChangeFeed.read` returns by default, which bounds the work that a crash repeats."""
