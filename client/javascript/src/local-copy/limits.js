// The bounds of a local copy. Those of receipts and turns must equal Python's.

// --- The disk

/** What one step of a long task handles. A local call waits for one such step. */
export const STEP_MAX = { items: 100, bytes: 1 << 20 }
/** Fewer keys are read one by one: trying their range first would cost more than it can save. */
export const RANGE_READ_KEYS_MIN = 16
/**
 * How long a tab waits for another's step. Then it goes ahead, and one of the two steps is
 * repeated.
 */
export const STEP_WAIT_MAX_MS = 1_000
/**
 * How a dropped connection to IndexedDB is opened again. Safari may never answer a request to open,
 * so each has a timeout. After `attempts` failures in a visible page, the copy closes with
 * `StorageUnavailable`. A hidden page keeps trying, with `hiddenPauseMs` between attempts.
 */
export const RECONNECTION = { timeoutMs: 10_000, attempts: 6, hiddenPauseMs: 2_000 }
/** On how many connections a transaction is tried. After that, the call fails with its error. */
export const TRANSACTION_ATTEMPTS_MAX = 4
/**
 * For how many instances the state records the last commit. If so many others commit while a tab
 * reconnects, that tab cannot learn the outcome of its commit, and closes with `StorageUnavailable`.
 */
export const WRITERS_MAX = 16
/** How often tabs ping the one that syncs. They take over if a ping is unanswered at the next. */
export const LEADER_PING_MS = 1_500
/** How often a tab that has lost the lead because of its credentials tries them again. */
export const ACCESS_CHECK_INTERVAL_MS = 15_000

// --- Receiving

/**
 * How many copies of a bucket catch up at a time, and how many of the site's slots an own or a
 * shared watch may use. With HTTP/1.1 that leaves a connection for writes, and a slot for the
 * application.
 */
export const CONNECTIONS_MAX = {
  http1: { turns: 2, slots: { own: 1, shared: 3 } },
  http2: { turns: 8, slots: { own: 8, shared: 64 } },
}
/** After this long, a copy that is still catching up makes way for those in line. */
export const CATCH_UP_TURN_MS = 5_000
/** After this long without a change, a copy closes its own watch and joins the shared stream. */
export const QUIET_BEFORE_IDLE_MS = 5_000
/** How often an idle copy renews its cursor, so that it does not expire. */
export const IDLE_MAX_MS = 3_600_000
/** The most that a node accepts. Further copies share a second stream. */
export const WATCH_PARTITIONS_MAX = 64
/** The pause before a shared stream connects, in which more copies can join it. */
export const REGROUP_DELAY_MS = 250
/** How often a shared stream without a slot asks for changes. */
export const POLL_DELAY_MS = 2_000
/**
 * If a watch has had no answer for this long, `status` says `offline`. The watch goes on waiting.
 */
export const SILENCE_UNTIL_OFFLINE_MS = 10_000
/** The same for the watch of idle copies, on which a node sends a comment every 15 s. */
export const IDLE_SILENCE_MAX_MS = 20_000
/**
 * A copy is not `live` once it has been catching up, merging or overtaken for this long. A user
 * would notice by then.
 */
export const LAG_MAX_MS = 3_000
/** A listing of at most so many items is not worth the request for its total. */
export const SHORT_LISTING_ITEMS = 500
/** The bound of the random pause after a failure doubles from `base` up to `longest`. */
export const BACKOFF_MS = { base: 250, longest: 15_000 }

// --- Sending

/** The items of one batch, which one step prepares, and the length of their values in base64. */
export const BATCH_MAX = { items: 200, bytes: 256 << 10 }
/** A larger item is sent alone, because a proxy may refuse it. */
export const LARGE_ITEM_BYTES = 64 << 10
/** If its request breaks off so often while the next small one passes, it is `Undeliverable`. */
export const BROKEN_UPLOADS_MAX = 2
/** The pause after a batch, in which keystrokes gather for the next. */
export const BATCH_DELAY_MS = 200
/**
 * No batch is applied later than this: a call lasts at most ten minutes, and its id twenty more.
 */
export const BATCH_LIFE_MS = 1_800_000
/** The pauses before refused items are sent again double from `first` up to `longest`. */
export const REFUSAL_BACKOFF_MS = {
  passing: { first: 5_000, longest: 60_000 },
  lasting: { first: 600_000, longest: 600_000 },
}
/**
 * A device that is overtaken on an item so often in a row asks for a turn, or reports `Contended`.
 */
export const LOSSES = { toAsk: 2, toReport: 4 }
/** A turn lasts as long as `rounds` of the device's batches, within these bounds. It needs two. */
export const TURN = { rounds: 4, shortestMs: 2_000, longestMs: 30_000 }

// --- Receipts

/** The lengths of a receipt's lists. receipt.js says what a full one means. */
export const RECEIPT_MAX = { instances: 32, left: 5, wants: 16 }
/**
 * A receipt is padded to a multiple of this, so that it seldom needs more room in a full account.
 */
export const RECEIPT_BLOCK_BYTES = 128
/** For how many instances an unsent item remembers its value: the first ones, and the last. */
export const ITEM_EDITS_MAX = 8
/** No younger receipt is removed. It is far more than `BATCH_LIFE_MS`. */
export const RECEIPT_UNUSED_MIN_SECONDS = 86_400
/** How long `erase` tries to delete the device's receipt. Otherwise that small item stays. */
export const FAREWELL_TIMEOUT_MS = 3_000
