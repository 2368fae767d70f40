// Most limits and defaults of the client, each with its reason.

/** The default for how long a node may be silent during a call before the attempt fails. */
export const TIMEOUT_SECONDS = 30
/**
 * The slowest upload rate that a node accepts. A call's timeout and deadline are extended by the
 * time that its body takes at this rate.
 */
export const UPLOAD_BYTES_PER_SECOND_MIN = 8 << 10
/**
 * The initial and minimum size of the upload window, which limits the bytes of uploads in flight.
 * An upload is a call whose body has at least `UPLOAD_BYTES_PER_SECOND_MIN` bytes, and it is queued
 * while the window is full. The slowest link can carry this many bytes within the default timeout
 * of a first attempt.
 */
export const UPLOAD_WINDOW_BYTES_MIN = 128 << 10
/**
 * The target duration of an upload. An upload that is delivered within this time can grow the
 * upload window by its size, and any other upload halves the window. The window can double in one
 * round trip, so twice this time must be well below the timeout of a first attempt.
 */
export const UPLOAD_TARGET_MS = 4_000
/**
 * The maximum size of a value that a transaction sends in base64. A larger value is attached to the
 * JSON as raw bytes, and its call is not pipelined.
 */
export const BASE64_VALUE_BYTES_MAX = 32 << 10
/** The timeout for probing whether an endpoint is up. It is long enough to survive one lost SYN. */
export const PROBE_TIMEOUT_MS = 3_000
/**
 * The default (`usual`) and maximum (`longest`) deadline of a call, which limits how long it
 * continues while no node makes progress. The maximum is how long the cluster keeps an idempotency
 * record.
 */
export const DEADLINE_SECONDS = { usual: 60, longest: 600 }
/**
 * The timeout of the first attempt of a write with an idempotency key: this `share` of the
 * deadline, but at least `shortestMs`. A silent node therefore leaves time to try other nodes.
 * Later attempts get twice as long, in case all nodes are slow.
 */
export const ATTEMPT_TIME = { share: 1 / 4, shortestMs: 1_000 }
/**
 * The longest that one request waits for items, jobs or a lock. A longer wait is split into several
 * requests, because a retried request starts its wait again and must still meet its deadline.
 */
export const REQUEST_WAIT_MAX_MS = 20_000
/**
 * If a waiting request is rejected for its credentials after at least this time, they are assumed
 * to have become invalid during the wait. An earlier rejection means that they were already
 * invalid.
 */
export const WAITED_MIN_MS = 2_000
/**
 * The minimum interval between calls of the credentials function that are triggered by
 * `AccessDenied`. The access key may have been replaced, but a client that really lacks permission
 * must not flood the application's backend.
 */
export const DENIED_RENEWAL_INTERVAL_MS = 10_000
/**
 * The number of partitions that `deletePartitions` deletes in one request. It is small enough for
 * the request to finish before its timeout.
 */
export const DELETION_PARTITIONS_MAX = 20
/**
 * The delay between two passes of `deletePartitions`. It should be longer than writes stay in
 * flight on other nodes, which a client cannot measure.
 */
export const DELETION_DELAY_MS = 1_000
/**
 * The maximum number of passes of `deletePartitions`. If the last pass still finds items, another
 * client is still writing, and the call fails.
 */
export const DELETION_PASSES_MAX = 10
/**
 * If a node's `Date` header differs from this machine's time by more than this, the client uses the
 * node's time.
 */
export const CLOCK_SKEW_MAX_MS = 30_000
/**
 * How long a call to acquire a lock or take a job may continue without a response after its `wait`
 * has ended. After that, the call fails.
 */
export const WAIT_GRACE_MS = 10_000
/**
 * How long a stopped worker waits for the response to its take request in flight, and an aborted
 * take until its items are put back. It is less than the 10 s after which Docker kills a container.
 */
export const STOP_GRACE_MS = 5_000
/** The default lease of a lock or a job. */
export const LEASE_SECONDS = 30
/**
 * How long `retry` delays a job by default. The delay doubles with each attempt, so that the
 * attempts outlast a short outage of whatever the job needs.
 */
export const JOB_RETRY_SECONDS = { first: 10, longest: 3600 }
/**
 * The maximum number of attempts of a call without an idempotency key, and of any call from a
 * client that has never reached a node. The last attempt's error is thrown.
 */
export const ATTEMPTS_MAX = 5
/**
 * The maximum number of calls in flight for one bucket. Further calls are queued. Uploads, and
 * calls that renew or end a lease, each have a separate queue with the same limit. Watches, polls
 * and waiting takes do not count.
 */
export const CALLS_MAX = 100
/**
 * The minimum and maximum number of calls in one pipelined request. Further calls go into another
 * request. A page also pipelines a single call to another origin.
 */
export const PIPELINE_ENTRIES = { fewest: 2, most: 64 }
/**
 * The maximum length of one pipeline entry, and of all entries together. A longer entry is sent as
 * a separate request. A character takes at most three bytes, so a pipelined request stays below the
 * 128 KiB that a node accepts.
 */
export const PIPELINE_CHARACTERS_MAX = { entry: 8 << 10, all: 40 << 10 }
/**
 * How long pipelining stays off for an endpoint that has rejected a pipelined request. It is then
 * tried again, because the server may have been upgraded.
 */
export const PIPELINE_BACKOFF_MS = 10_000
/**
 * The connect timeout of the Node.js transport, equal to that of Node.js's `fetch`. If it expires,
 * nothing was sent.
 */
export const CONNECT_TIMEOUT_MS = 10_000
/**
 * The Node.js transport closes an idle connection after this time, which is before nodes and common
 * proxies would close it.
 */
export const IDLE_CONNECTION_MS = 4_000
/**
 * The backoff between attempts of a call. The delay is random, and its upper bound doubles from
 * `base` up to `longest`.
 */
export const BACKOFF_MS = { base: 100, longest: 5_000 }
/**
 * The range to which the `Retry-After` of a 429 response is clamped. The maximum ensures that a
 * waiting watch or worker notices when the rate limit is raised.
 */
export const RETRY_AFTER_SECONDS = { shortest: 1, longest: 3600 }
/**
 * The upper bound of the random jitter that is added to `Retry-After`, so that rate-limited calls
 * do not all retry at once. It doubles from `base` up to `longest`.
 */
export const THROTTLE_SPREAD_MS = { base: 500, longest: 5_000 }
/**
 * If one of several endpoints has been silent for this long, the client probes it to decide whether
 * its calls should fail over to another endpoint.
 */
export const SILENCE_MAX_MS = 1_000
/**
 * The longest that an endpoint may be silent during a poll, a watch or a waiting take before the
 * client probes it. It is longer than `SILENCE_MAX_MS` because silence is normal for these calls.
 */
export const POLL_SILENCE_MAX_MS = 10_000
/**
 * The delay between starting the probes of successive endpoints: `silent` when checking a silent
 * endpoint, and `nearest` when searching for the nearest endpoint.
 */
export const HEAD_START_MS = { silent: 250, nearest: 10 }
/**
 * The maximum interval between two searches for the nearest endpoint. The interval starts at
 * `SILENCE_MAX_MS`, and doubles after each search.
 */
export const SURVEY_BACKOFF_MAX_MS = 30_000
/** A watch reconnects if it receives nothing for this long, not even a keep-alive comment. */
export const WATCH_SILENCE_MAX_MS = 45_000
/**
 * How many times `update` and `resolve` try to write before they give up because of concurrent
 * writers.
 */
export const UPDATE_ROUNDS_MAX = 64
/**
 * The backoff between attempts of `update` and `resolve`. `base` is about the duration of one
 * write.
 */
export const UPDATE_BACKOFF_MS = { base: 10, longest: 1_000 }
/** The default number of entries that a listing fetches in one request. */
export const PAGE_SIZE = 1_000
/**
 * The maximum size of a response or a watch event. If it is exceeded, a listing requests smaller
 * pages, and other calls fail with `ResponseTooLarge`.
 */
export const RESPONSE_BYTES_MAX = 64 << 20
/** The longest validity of a presigned URL that a server accepts. */
export const PRESIGNED_SECONDS_MAX = 604_800
/**
 * The default timeout of a poll (`usual`), and the longest wait of one poll request (`longest`).
 */
export const POLL_SECONDS = { usual: 300, longest: 600 }
/**
 * The maximum timeout and lease: one day. A limit is needed because a JavaScript timer of more than
 * 24 days fires at once.
 */
export const TIMEOUT_SECONDS_MAX = 86_400
/** The longest subject of temporary credentials that a server accepts. */
export const SUBJECT_BYTES_MAX = 256
/** The longest delay of a queued job that a server accepts. */
export const DELAY_DAYS_MAX = 3650
/**
 * The lowest accepted `expiresAt`, in Unix seconds. A lower number is probably a duration given by
 * mistake, and would make the value expire at once.
 */
export const EXPIRES_AT_MIN = 1_000_000_000
/**
 * The maximum `expiresIn` of a value, and of temporary credentials (`delegation`). A higher number
 * is probably a Unix time given by mistake.
 */
export const EXPIRES_IN_MAX = {
  value: { seconds: 30 * 366 * 86_400, text: '30 years (see also `expiresAt` and NEVER)' },
  delegation: { seconds: 366 * 86_400, text: 'a year' },
}
/**
 * How many watches and polls all tabs of a site may have open at one endpoint, by protocol. Further
 * ones fail with `TooManyWaits`. A browser queues all requests beyond six with HTTP/1.1, and beyond
 * 100 with HTTP/2, which it uses only over TLS.
 */
export const BROWSER_WAITS_MAX = { 'http:': 4, 'https:': 90 }
