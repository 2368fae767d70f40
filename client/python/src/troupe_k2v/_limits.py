"""Most limits and defaults of the client. Times are in seconds."""

TIMEOUT = 30.0
"""How long a node may be silent during a call. Then the attempt has failed."""

DEADLINE = 60.0
"""How long a call may go on while no node makes progress. Then the caller sees `OutcomeUnknown` or `Unavailable`."""

DEADLINE_MAX = 600.0
"""How long a cluster promises to know the outcome of a request id. A longer deadline is refused."""

ATTEMPTS_PER_DEADLINE = 4
"""A silent node may use up only this part of the deadline, so that the others get their turn."""

ATTEMPT_TIMEOUT_MIN = 1.0
"""An attempt gets this long even if the deadline is nearer: a sound node needs time to answer."""

CLOCK_ERROR_MAX = 30.0
"""If an answer's `Date` differs by more from this machine's clock, request ids follow the `Date`."""

OPERATIONS_MAX = 1000
"""The operations of one transaction. More are an `InvalidRequest`."""

LEASE = 30.0
"""How long a lock or a job stays with a holder that has died."""

WAIT_GRACE = 10.0
"""How much silence may follow a lock's or a queue's `wait`. Then the call fails."""

STOP_GRACE = 5.0
"""How long a stopping worker tries to close its take: enough to leave a frozen node, and less than Docker allows."""

CONNECT_TIMEOUT = 3.0
"""How long connecting may take, and a probe at most: long enough for one lost SYN."""

CONNECT_TURNS = (0.25, 1.0)
"""How long each of a host's several addresses is tried in the first rounds. The last has `CONNECT_TIMEOUT`."""

UPLOAD_BYTES_PER_SECOND_MIN = 8 << 10
"""Timeout and deadline grow by the time that a request's body takes at this pace, the slowest that a node accepts."""

UPLOAD_WINDOW_BYTES_MIN = 128 << 10
"""The initial and smallest upload window.

An upload is a call whose body has at least `UPLOAD_BYTES_PER_SECOND_MIN` bytes, and it waits in line while uploads in
flight fill the window. The slowest link carries this many bytes within the default timeout of a first attempt.
"""

UPLOAD_TIME_TARGET = 4.0
"""An upload that is delivered within this time can grow the window by its size. Any other upload halves the window.

The window can double in one round, so twice this time must be well below the timeout of a first attempt.
"""

LOOKUP_AGE_MAX = 60.0
"""For how long after its start the lookup of a host name can serve a new connection. A lookup may outlast several
attempts. After this time, the client starts another lookup."""

DENIED_RENEWAL_INTERVAL = 10.0
"""`AccessDenied` has the function for credentials asked again at most once in this time. The cause may be a key that
was replaced, but a caller who is rightly denied must not flood the backend."""

CALLS_MAX = 100
"""How many calls of an `AsyncBucket` are under way at once. Others wait in line. Watches and polls do not count.

Calls on held leases and uploads each have a line of their own. Each endpoint also keeps this many idle connections.
"""

PIPELINE_ENTRIES_MIN = 2
"""Fewer calls travel alone."""

PIPELINE_ENTRIES_MAX = 64
"""The most calls that a node accepts in one request. Further ones go into the next."""

PIPELINE_BYTES_MAX = 60 << 10
"""Their size together: less than `CHUNK_BYTES`, so that sending it does not wait for a frozen node."""

PIPELINE_ENTRY_BYTES_MAX = 8 << 10
"""A larger call travels alone, so that it holds up no small one."""

PIPELINE_LINE_BYTES_MAX = 1 << 20
"""A longer line of the answer counts as garbled. A node sends large answers only to lone calls."""

PIPELINE_END_MAX = 0.05
"""How long the answer may go on after its last line. Then the connection is closed. Both leave the node together."""

PIPELINE_REFUSAL_BACKOFF = 10.0
"""How long calls travel alone to an endpoint that has refused a pipeline. It may be upgraded, or a limit raised."""

IDLE_MAX = 4.0
"""An idle connection is not used after this long, so that no request crosses its closing: some proxies close at 5 s."""

CHUNK_BYTES = 64 << 10
"""How much is sent or received at a time."""

HEAD_BYTES_MAX = 128 << 10
"""The largest head of a response. Beyond it, the attempt has failed."""

ATTEMPTS_MAX = 5
"""Attempts of a call without a request id, or of a client that has never reached a node. The last error is raised."""

BACKOFF_BASE = 0.1
"""The longest first pause between attempts. It doubles each time."""

BACKOFF_MAX = 5.0
"""No pause between attempts is longer."""

RETRY_AFTER_MIN = 1.0
"""The pause after a 429 whose `Retry-After` is missing, malformed or shorter."""

RETRY_AFTER_MAX = 3600.0
"""A longer `Retry-After` is cut to this, so that a waiting watch or worker notices a raised limit."""

THROTTLE_SPREAD_BASE = 0.5
"""A random time up to this is added to `Retry-After`, so that refused calls return apart. It doubles each time."""

SILENCE_MAX = 1.0
"""If one of several endpoints has not answered for this long, a probe shows whether its calls move to another."""

POLL_SILENCE_MAX = 10.0
"""The same during a poll, a watch or a waiting take, which are silent by design."""

NEARER_BY = 0.01
"""A later endpoint is preferred only if it answers this much sooner. A smaller difference is noise."""

SURVEY_BACKOFF_MAX = 30.0
"""The pause between two searches for the nearest endpoint doubles from `SILENCE_MAX` up to this."""

WATCH_SILENCE_MAX = 45.0
"""A watch reconnects if it receives nothing for this long, not even the comments that keep it alive."""

WATCH_PARTITIONS_MAX = 64
"""The partitions that one watch may list."""

POLL_TIMEOUT = 300.0
"""How long `poll` waits for a change."""

POLL_REQUEST_MAX = 30
"""How long one request of a `poll` or a `take` waits: less than proxies allow. Then the next request is sent."""

WAITED_MIN = 2.0
"""Such a request has waited if its refusal takes this long. Otherwise its credentials had ended before."""

DELETION_PARTITIONS_MAX = 20
"""The partitions in one request of `delete_partitions`: few enough to finish before the timeout."""

DELETION_DELAY = 1.0
"""Between its passes. It outlasts the writes that are under way at other nodes, whose delay a client cannot measure."""

DELETION_PASSES_MAX = 10
"""If the last of so many passes still finds items, somebody keeps writing."""

UPDATE_ROUNDS_MAX = 64
"""How often `update` and `resolve` write before they give up against other writers."""

UPDATE_BACKOFF_BASE = 0.01
"""The longest first pause between their rounds: about one write. It doubles each time."""

UPDATE_BACKOFF_MAX = 1.0
"""No pause between their rounds is longer."""

PAGE_SIZE = 1000
"""How many entries a listing asks for at a time."""

RESPONSE_BYTES_MAX = 64 << 20
"""The largest response or event. Listings then ask for smaller pages, and other calls fail with `ResponseTooLarge`."""

EXPIRES_AT_MIN = 1_000_000_000
"""An `expires_at` before this time, in 2001, is refused. It is a duration given by mistake, and would delete."""

VALUE_YEARS_MAX = 30
"""A longer `expires_in` of a value is refused. It is a Unix time given by mistake."""

SUBJECT_BYTES_MAX = 256
"""The longest subject of temporary credentials that a server accepts."""

DELEGATION_YEARS_MAX = 1
"""A longer `expires_in` of a delegation is refused, for the same reason."""

DELAY_DAYS_MAX = 3650
"""The longest delay or lease of a job that a server accepts."""

SERVER_TIME_MAX = 253_402_300_800
"""A node's time from the year 10000 on is not adopted, because no signature can have it. The caller sees `Denied`."""

PRESIGNED_SECONDS_MAX = 604_800
"""The longest life of a presigned URL that a server accepts."""

COPY_BATCH_ITEMS_MAX = 500
"""The items that a `LocalCopy` sends in one batch."""

COPY_BATCH_BYTES_MAX = 256 << 10
"""The length of their values in base64."""

COPY_LARGE_ITEM_BYTES = 64 << 10
"""A larger item is sent alone, because a proxy may refuse it."""

COPY_BROKEN_UPLOADS_MAX = 2
"""If its request breaks off so often in a row while the next small one passes, it is refused as `Undeliverable`."""

COPY_BATCH_DELAY = 0.2
"""The pause after a batch, in which keystrokes gather for the next."""

COPY_BATCH_LIFE = 1800.0
"""After this long no copy of a batch can be applied: a call lasts at most ten minutes, and its id twenty more."""

COPY_BACKOFF_BASE = 0.25
"""The longest first pause of a `LocalCopy` after a failure. It doubles each time."""

COPY_BACKOFF_MAX = 15.0
"""None of these pauses is longer."""

COPY_REFUSAL_BACKOFF = 600.0
"""How often items that are too large are sent again, in case a limit was raised."""

COPY_PASSING_BACKOFF_MIN = 5.0
"""The first pause before items are sent again that lack a permission or room. It doubles each time."""

COPY_PASSING_BACKOFF_MAX = 60.0
"""The longest such pause, and so the longest that newly granted access stays unused."""

COPY_LOSSES_TO_ASK = 2
"""A device that is overtaken on an item so often in a row asks the others for a turn."""

COPY_LOSSES_TO_REPORT = 4
"""From here on, `status` shows the error `Contended`."""

COPY_TURN_ROUNDS = 4
"""How long a turn may last, in the times that the device's last batch took. It needs two."""

COPY_TURN_MIN = 2.0
"""It may always last this long, in case the last batch was unusually fast."""

COPY_TURN_MAX = 30.0
"""The longest that a device which asks for a turn and then dies holds up an item."""

COPY_RECEIPT_WANTS_MAX = 16
"""The items for which a receipt asks. Others follow later."""

COPY_RECEIPT_LEFT_MAX = 5
"""The unsent items that a receipt names. If there are as many, a restored device is in doubt about later ones."""

COPY_RECEIPT_BLOCK_BYTES = 128
"""A receipt is padded to a multiple of this, so that it seldom needs more room in a full account."""

COPY_RECEIPT_UNUSED_MIN = 86_400
"""No younger receipt is removed. It is far more than `COPY_BATCH_LIFE`, so no late batch can apply afterwards."""

COPY_INSTANCES_MAX = 32
"""The instances that a receipt lists. An edit in an older backup is in doubt, unless the store has its value."""

COPY_ITEM_EDITS_MAX = 8
"""For how many instances an unsent item remembers its value: the first ones, and the last."""

COPY_STEP_ITEMS = 200
"""The items that one transaction of a long task handles. A local call waits for one such step."""

COPY_STEP_BYTES = 1 << 20
"""A step that reads from the file ends after this many bytes."""

COPY_STEP_DELAY = 0.005
"""The pause between steps that follow at once, in which another process can take the file."""

COPY_LISTING_SHORT = 500
"""A listing of at most so many items is not worth the request for its total."""

COPY_QUIET_BEFORE_IDLE = 5.0
"""After this long without a change, a copy closes its own watch and joins that of its bucket."""

COPY_LAG_MAX = 3.0
"""A copy is not `live` once it has been catching up, merging or overtaken for this long. A user would notice."""

COPY_SILENCE_UNTIL_OFFLINE = 10.0
"""If a watch has had no answer for this long, `status` says `offline`. The watch goes on waiting."""

COPY_IDLE_SILENCE_MAX = 20.0
"""Idle copies are `offline` if their watch is silent for this long. A node sends a comment every 15 s."""

COPY_IDLE_MAX = 3600.0
"""How often an idle copy renews its cursor, so that it does not expire."""

COPY_POLL_DELAY = 0.25
"""How often a `LocalCopy` looks for what other processes have written to its file."""

COPY_HANDOVER_MAX = 2.0
"""How long the lead is left to a waiting process of a higher rank, which may have died. It needs one such pause."""

COPY_ACCESS_CHECK_INTERVAL = 15.0
"""How often a process that has lost the lead because of its credentials tries them again."""

COPY_BUSY_MAX = 60.0
"""How long it waits for their transactions. Then the caller sees `sqlite3.OperationalError`."""

COPY_BUSY_BACKOFF = 0.002
"""How often it tries meanwhile."""

COPY_REMOVAL_MAX = 5.0
"""How long erasing waits on Windows for other processes to close an emptied file. Then that file stays."""

COPY_FAREWELL_TIMEOUT = 3.0
"""How long `erase` tries to delete the device's receipt. Otherwise that small item stays."""
