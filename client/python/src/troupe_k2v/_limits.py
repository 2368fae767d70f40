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

COPY_BATCH_ITEMS_MAX = 500
"""The maximum number of items that a `LocalCopy` sends in one batch."""

COPY_BATCH_BYTES_MAX = 256 << 10
"""The maximum total size of the values that a `LocalCopy` sends in one batch, measured in base64."""

COPY_GROUP_ITEMS_MAX = 999
"""The maximum number of items of a `set_many` that a `LocalCopy` sends atomically. A node accepts 1,000 items in a
conditional batch, and the receipt is one of them.
"""

COPY_GROUP_BYTES_MAX = 4 << 20
"""The maximum total size of the old and new values of a `set_many` that a `LocalCopy` sends atomically, in base64. This
is enough to move the largest item, and small enough to upload on a slow link.
"""

COPY_SEEN_ITEMS_MAX = 5_000
"""The number of recently read items whose values a `LocalCopy` remembers, as the base of their next edits."""

COPY_SEEN_BYTES_MAX = 8 << 20
"""The maximum total size of the values that a `LocalCopy` remembers from reads, in base64."""

COPY_SEEN_SPANS_MAX = 10_000
"""The number of key ranges for which a `LocalCopy` remembers the last read. If exceeded, ranges are joined."""

COPY_LARGE_ITEM_BYTES = 64 << 10
"""A `LocalCopy` sends an item larger than this (in base64) in a batch of its own, because a proxy may reject it."""

COPY_BROKEN_UPLOADS_MAX = 2
"""A `LocalCopy` marks a large item as `Undeliverable` after its upload has broken off this many times in a row while
the small request that followed succeeded.
"""

COPY_BATCH_DELAY = 0.2
"""The average delay after a `LocalCopy` has sent a batch, so that rapid edits such as keystrokes accumulate for the
next batch.
"""

COPY_BATCH_LIFE = 1800.0
"""How long a delayed request for a `LocalCopy` batch can still be applied. A call lasts at most ten minutes, and its
idempotency key expires within twenty more.
"""

COPY_BACKOFF_BASE = 0.25
"""The upper bound of a `LocalCopy`'s first backoff after a failure. The bound doubles after each further failure."""

COPY_BACKOFF_MAX = 15.0
"""The maximum backoff of a `LocalCopy` after a failure."""

COPY_REFUSAL_BACKOFF = 600.0
"""The interval at which a `LocalCopy` resends items that were rejected as too large, in case a limit was raised."""

COPY_PASSING_BACKOFF_MIN = 5.0
"""The initial backoff before a `LocalCopy` resends items that were rejected for a temporary reason, such as missing
permission or space. The backoff doubles each time.
"""

COPY_PASSING_BACKOFF_MAX = 60.0
"""The maximum backoff before a `LocalCopy` resends items that were rejected for a temporary reason. This bounds how
long newly granted access goes unnoticed.
"""

COPY_LOSSES_TO_ASK = 2
"""After losing this many times in a row to concurrent writes of an item, a `LocalCopy` asks other devices to hold back
their writes of that item.
"""

COPY_LOSSES_TO_REPORT = 4
"""After losing this many times in a row to concurrent writes of an item, a `LocalCopy` reports the error `Contended` in
`status`.
"""

COPY_TURN_ROUNDS = 4
"""How long a `LocalCopy` asks other devices to hold back a contended item, as a multiple of the time between its last
two batches. It needs two such intervals to write the item.
"""

COPY_TURN_MIN = 2.0
"""The minimum time for which a `LocalCopy` asks other devices to hold back a contended item, in case its last batch was
unusually fast.
"""

COPY_TURN_MAX = 30.0
"""The maximum time for which a `LocalCopy` holds back an item at another device's request. This bounds the delay if
that device crashes.
"""

COPY_RECEIPT_WANTS_MAX = 16
"""The maximum number of contended items that a `LocalCopy` asks other devices to hold back at once. It asks for the
remaining items later.
"""

COPY_RECEIPT_LEFT_MAX = 5
"""The maximum number of unsent items listed in a receipt (a device's record of its last batch on the server).

If the list is full, a device restored from a backup cannot tell whether items edited after the listed items were sent.
"""

COPY_RECEIPT_BLOCK_BYTES = 128
"""A device's receipt item is padded to a multiple of this size, so that updating it rarely needs more space when the
quota is full.
"""

COPY_RECEIPT_UNUSED_MIN = 86_400
"""The minimum age of a device's receipt that `remove_receipts` may delete. This is far above `COPY_BATCH_LIFE`, so no
delayed batch can be applied after the deletion.
"""

COPY_INSTANCES_MAX = 32
"""The maximum number of instances (one per `LocalCopy.open`) whose last edit a device's receipt records.

After a restore from a backup that predates these instances, it is unknown whether an edit was sent, unless the server
has the edit's value.
"""

COPY_ITEM_EDITS_MAX = 8
"""The maximum number of edits that a `LocalCopy` remembers for an unsent item, one per instance (call of `open`). The
earliest edits and the latest edit are kept.
"""

COPY_CHECKPOINTS_MAX = 64
"""The maximum number of earlier event ids that a `LocalCopy` keeps, to find out how far the server was rolled back."""

COPY_REPLACEMENTS_MAX = 50_000
"""The number of its latest writes for which a `LocalCopy` remembers the replaced values, in about 100 bytes each. If a
rollback brings back a value that an earlier write has replaced, that value is kept.
"""

COPY_STEP_ITEMS = 200
"""The maximum number of items that a long `LocalCopy` task handles per SQLite transaction. The application's calls can
run between these transactions.
"""

COPY_STEP_BYTES = 1 << 20
"""A `LocalCopy` ends a page of records that it reads from its SQLite file once the page exceeds this many bytes."""

COPY_STEP_DELAY = 0.005
"""The delay between consecutive SQLite transactions of a long `LocalCopy` task, which lets other processes lock the
file.
"""

COPY_LISTING_SHORT = 500
"""During a full sync, a `LocalCopy` requests the partition's item count for progress reporting only after it has
received more than this many items.
"""

COPY_QUIET_BEFORE_IDLE = 5.0
"""After this long without a change, a `LocalCopy` closes its own watch and joins the watch that the bucket's idle local
copies share.
"""

COPY_LAG_MAX = 3.0
"""A `LocalCopy` stops reporting `live` once it has been catching up, merging or losing to concurrent writes for this
long, because a user would notice the lag.
"""

COPY_SILENCE_UNTIL_OFFLINE = 10.0
"""If a `LocalCopy` gets no response for this long after starting a watch, its `status` reports `offline`. The watch
keeps waiting.
"""

COPY_IDLE_SILENCE_MAX = 20.0
"""Idle local copies report `offline` if their shared watch is silent for this long. A node sends a keep-alive comment
every 15 s.
"""

COPY_IDLE_MAX = 3600.0
"""The interval at which an idle `LocalCopy` refreshes its watch cursor, so that the cursor does not expire."""

COPY_POLL_DELAY = 0.25
"""The interval at which a `LocalCopy` checks its file for changes made by other processes."""

COPY_HANDOVER_MAX = 2.0
"""How long a process leaves the syncing of a `LocalCopy` file to a waiting process with a higher `Rank`, before trying
to take over.

The waiting process may have crashed. If it is alive, it takes over within one `COPY_POLL_DELAY`.
"""

COPY_ACCESS_CHECK_INTERVAL = 15.0
"""The interval at which a process retests its credentials after they made it hand the syncing of a `LocalCopy` file to
another process.
"""

COPY_BUSY_MAX = 60.0
"""How long a `LocalCopy` waits for other processes to unlock its SQLite file, before raising
`sqlite3.OperationalError`.
"""

COPY_BUSY_BACKOFF = 0.002
"""The interval at which a `LocalCopy` retries while another process has locked its SQLite file."""

COPY_REMOVAL_MAX = 5.0
"""How long erasing a `LocalCopy` waits on Windows for other processes to close the emptied file. After this time, the
empty file is left in place.
"""

COPY_FAREWELL_TIMEOUT = 3.0
"""How long `LocalCopy.erase` tries to delete the device's receipt item from the server. After this time, the small item
is left in place.
"""
