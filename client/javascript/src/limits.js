// Most bounds and defaults of the client, each with its reason.

/** How long a node may be silent during a call. Then the attempt has failed. */
export const TIMEOUT_SECONDS = 30
/**
 * Timeout and deadline grow by the time that a request's body takes at this pace, the slowest that
 * a node accepts.
 */
export const UPLOAD_BYTES_PER_SECOND_MIN = 8 << 10
/**
 * The initial and smallest upload window. An upload is a call whose body has at least
 * `UPLOAD_BYTES_PER_SECOND_MIN` bytes, and it waits in line while uploads in flight fill the window.
 * The slowest link carries this many bytes within the default timeout of a first attempt.
 */
export const UPLOAD_WINDOW_BYTES_MIN = 128 << 10
/**
 * An upload that is delivered within this time can grow the window by its size, and any other
 * upload halves the window. The window can double in one round, so twice this time must be well
 * below the timeout of a first attempt.
 */
export const UPLOAD_TARGET_MS = 4_000
/** How long a probe may take: long enough for one lost SYN. */
export const PROBE_TIMEOUT_MS = 3_000
/**
 * How long a call may take while no node makes progress, unless it is told, and how long the cluster
 * keeps the outcome of a request id.
 */
export const DEADLINE_SECONDS = { usual: 60, longest: 600 }
/**
 * The first attempt gets this `share` of the deadline, but at least `shortestMs`, so that a silent
 * node leaves time for others. Later ones get twice as much, in case all nodes are slow.
 */
export const ATTEMPT_TIME = { share: 1 / 4, shortestMs: 1_000 }
/**
 * A longer wait for items or a lock is made of several requests: a repeated one waits anew, within
 * the same deadline.
 */
export const REQUEST_WAIT_MAX_MS = 20_000
/**
 * Such a request has waited if its refusal takes this long. Otherwise its credentials had ended
 * before.
 */
export const WAITED_MIN_MS = 2_000
/**
 * `AccessDenied` has the function for credentials asked again at most once in this time. The cause
 * may be a key that was replaced, but a caller who is rightly denied must not flood the backend.
 */
export const DENIED_RENEWAL_INTERVAL_MS = 10_000
/** The partitions in one request of `deletePartitions`: few enough to finish before the timeout. */
export const DELETION_PARTITIONS_MAX = 20
/**
 * Between its passes. It outlasts the writes that are under way at other nodes, whose delay a client
 * cannot measure.
 */
export const DELETION_DELAY_MS = 1_000
/** If the last of so many passes still finds items, somebody keeps writing. */
export const DELETION_PASSES_MAX = 10
/** If a node's `Date` differs by more from this machine's time, the node's time is used. */
export const CLOCK_SKEW_MAX_MS = 30_000
/** How much silence may follow a lock's or a queue's `wait`. Then the call fails. */
export const WAIT_GRACE_MS = 10_000
/** The same after a worker is stopped. It is less than the 10 s after which Docker kills. */
export const STOP_GRACE_MS = 5_000
/** The lease of a lock or a job unless it is told. */
export const LEASE_SECONDS = 30
/**
 * Attempts of a call without a request id, or of a client that has never reached a node. The last
 * error is thrown.
 */
export const ATTEMPTS_MAX = 5
/**
 * How many calls of a bucket are under way at once. Others wait in line. Calls on held leases and
 * uploads each have a line of their own. Watches, polls and waiting takes do not count.
 */
export const CALLS_MAX = 100
/** How many calls share a request. Further ones go into another. */
export const PIPELINE_ENTRIES = { fewest: 2, most: 64 }
/**
 * The length of one entry, beyond which it travels alone, and of all. A character has at most three
 * bytes, so the request stays below the 128 KiB that a node accepts.
 */
export const PIPELINE_CHARACTERS_MAX = { entry: 8 << 10, all: 40 << 10 }
/** How long calls travel alone to an endpoint that has refused a pipeline. It may be upgraded. */
export const PIPELINE_BACKOFF_MS = 10_000
/** How long Node.js may take to connect, as with its `fetch`. Then nothing was sent. */
export const CONNECT_TIMEOUT_MS = 10_000
/** Node.js closes an idle connection after this time, before nodes and the usual proxies do. */
export const IDLE_CONNECTION_MS = 4_000
/** The bound of the random pause between attempts doubles from `base` up to `longest`. */
export const BACKOFF_MS = { base: 100, longest: 5_000 }
/** The bounds of a 429's `Retry-After`. A waiting watch or worker must notice a raised limit. */
export const RETRY_AFTER_SECONDS = { shortest: 1, longest: 3600 }
/** The bound of the random time that is added to it, so that refused calls return apart. */
export const THROTTLE_SPREAD_MS = { base: 500, longest: 5_000 }
/**
 * If one of several endpoints has not answered for this long, a probe shows whether its calls move
 * to another.
 */
export const SILENCE_MAX_MS = 1_000
/** The same during a poll, a watch or a waiting take, which are silent by design. */
export const POLL_SILENCE_MAX_MS = 10_000
/**
 * How much sooner than the next an endpoint is probed: if it is `silent`, and to find the
 * `nearest`.
 */
export const HEAD_START_MS = { silent: 250, nearest: 10 }
/**
 * The pause between two searches for the nearest endpoint doubles from `SILENCE_MAX_MS` up to this.
 */
export const SURVEY_BACKOFF_MAX_MS = 30_000
/**
 * A watch reconnects if it receives nothing for this long, not even the comments that keep it
 * alive.
 */
export const WATCH_SILENCE_MAX_MS = 45_000
/** How often `update` and `resolve` write before they give up against other writers. */
export const UPDATE_ROUNDS_MAX = 64
/** The pauses between their rounds. The first is about as long as a write. */
export const UPDATE_BACKOFF_MS = { base: 10, longest: 1_000 }
/** How many entries a listing asks for at a time. */
export const PAGE_SIZE = 1_000
/**
 * The largest response or event. Listings then ask for smaller pages, and other calls fail with
 * `ResponseTooLarge`.
 */
export const RESPONSE_BYTES_MAX = 64 << 20
/** The longest life of a presigned URL that a server accepts. */
export const PRESIGNED_SECONDS_MAX = 604_800
/** How long a poll waits unless it is told, and the longest wait of one request. */
export const POLL_SECONDS = { usual: 300, longest: 600 }
/** The longest timeout and lease: a day. A timer of more than 24 days would fire at once. */
export const TIMEOUT_SECONDS_MAX = 86_400
/** The longest subject of temporary credentials that a server accepts. */
export const SUBJECT_BYTES_MAX = 256
/** The longest delay of a job that a server accepts. */
export const DELAY_DAYS_MAX = 3650
/**
 * An earlier `expiresAt`, in Unix seconds, is a duration given by mistake. Its value would be gone
 * at once.
 */
export const EXPIRES_AT_MIN = 1_000_000_000
/**
 * The longest `expiresIn` of a value and of a delegation. A longer one is a Unix time given by
 * mistake.
 */
export const EXPIRES_IN_MAX = {
  value: { seconds: 30 * 366 * 86_400, text: '30 years (see also `expiresAt` and NEVER)' },
  delegation: { seconds: 366 * 86_400, text: 'a year' },
}
/**
 * The watches and polls that the pages of a site may have open at one endpoint. Further ones fail
 * with `TooManyWaits`. A browser queues all requests beyond six with HTTP/1.1, and beyond 100 with
 * HTTP/2, which it speaks only over TLS.
 */
export const BROWSER_WAITS_MAX = { 'http:': 4, 'https:': 90 }
