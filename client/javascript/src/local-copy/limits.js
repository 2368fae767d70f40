// The limits of a local copy. The limits for receipts and turns must match the Python client's.

// --- Local storage

/**
 * The maximum number of items and bytes that a long task handles in one step (one IndexedDB
 * commit). An application's call has to wait for one such step.
 */
export const STEP_MAX = { items: 100, bytes: 1 << 20 }
/**
 * The minimum number of keys for which a single range read from IndexedDB is tried. Fewer keys are
 * read individually, because the attempt would cost more than it can save.
 */
export const RANGE_READ_KEYS_MIN = 16
/**
 * The size of a bundle of short-lived rows in IndexedDB (see stores/bundles.js). Fewer rows than
 * `rowsMin` are cheaper to write one by one. Chromium would move a text that is much longer than
 * `lengthMax` into a file of its own.
 */
export const BUNDLE = { rowsMin: 4, lengthMax: 60_000 }
/**
 * The maximum number of bundles, all of which each tab keeps in memory. Further rows are written one
 * by one.
 */
export const BUNDLES_MAX = 32
/** The highest count that a read from IndexedDB accepts, which stands for no limit. */
export const TRANSACTION_READ_MAX = 2 ** 32 - 1
/**
 * What a local copy remembers of the application's reads: the values of this many `items`, with at
 * most this many `bytes` in base64, and for this many ranges of keys (`spans`) when they were read.
 */
export const SEEN_MAX = { items: 5_000, bytes: 8 << 20, spans: 10_000 }
/**
 * How long a tab waits for the write lock while another tab holds it. The tab then steals the lock,
 * and whichever tab commits second repeats its step.
 */
export const STEP_WAIT_MAX_MS = 1_000
/**
 * The limits for reopening a dropped IndexedDB connection. Safari may never answer an open request,
 * so each attempt has a timeout. After `attempts` failures in a visible page, the local copy closes
 * with `StorageUnavailable`. A hidden page keeps trying, with `hiddenDelayMs` between attempts.
 */
export const RECONNECTION = { timeoutMs: 10_000, attempts: 6, hiddenDelayMs: 2_000 }
/**
 * How many times an IndexedDB transaction is tried if its connection fails, each time on a new
 * connection. After that, the call fails.
 */
export const TRANSACTION_ATTEMPTS_MAX = 4
/**
 * The number of `Database` objects whose last commit is recorded in the state. If this many others
 * commit while a tab reconnects, that tab cannot learn the outcome of its commit, and closes with
 * `StorageUnavailable`.
 */
export const WRITERS_MAX = 16
/**
 * The interval at which other tabs ping the leader tab. A tab takes over if its ping is still
 * unanswered when the next is due.
 */
export const LEADER_PING_MS = 1_500
/**
 * The interval at which a tab that lost the leadership because of its credentials tests them again.
 */
export const ACCESS_CHECK_INTERVAL_MS = 15_000

// --- Receiving

/**
 * The connection limits for each HTTP version. `turns` is how many local copies of a bucket may
 * catch up at a time. `slots` is how many of the site's slots for open watches may be used by
 * watches of a single copy (`own`), and by the shared watch of idle copies (`shared`). With
 * HTTP/1.1, this leaves one connection for writes and one slot for the application.
 */
export const CONNECTIONS_MAX = {
  http1: { turns: 2, slots: { own: 1, shared: 3 } },
  http2: { turns: 8, slots: { own: 8, shared: 64 } },
}
/** How long a local copy may catch up before it must yield its connection to queued copies. */
export const CATCH_UP_TURN_MS = 5_000
/**
 * After this long without a change, a local copy closes its own watch, and joins the watch that all
 * idle copies of the bucket share.
 */
export const QUIET_BEFORE_IDLE_MS = 5_000
/**
 * The interval at which an idle local copy refreshes its watch cursor, so that the cursor does not
 * expire.
 */
export const IDLE_MAX_MS = 3_600_000
/**
 * The maximum number of partitions that a node accepts in one watch. Further idle copies share an
 * additional watch.
 */
export const WATCH_PARTITIONS_MAX = 64
/** The delay before the shared watch of idle copies connects, so that more copies can join it. */
export const REGROUP_DELAY_MS = 250
/**
 * The interval at which the shared watch of idle copies polls for changes if it got no slot to stay
 * open.
 */
export const POLL_DELAY_MS = 2_000
/**
 * If the server has not responded to a new watch for this long, `status.offline` becomes true. The
 * watch keeps waiting.
 */
export const SILENCE_UNTIL_OFFLINE_MS = 10_000
/**
 * If the shared watch of idle copies receives nothing for this long, it is treated as failed. A
 * node sends a keep-alive comment every 15 s.
 */
export const IDLE_SILENCE_MAX_MS = 20_000
/**
 * `status.live` becomes false once a local copy has been catching up, merging or losing to
 * concurrent writes for this long. A user would notice the lag by then.
 */
export const LAG_MAX_MS = 3_000
/**
 * The total for `status.progress` is requested only after more than this many items have been
 * received. For a shorter listing, the extra request is not worthwhile.
 */
export const SHORT_LISTING_ITEMS = 500
/**
 * The backoff after a sync failure. The delay is random, and its upper bound doubles from `base` up
 * to `longest`.
 */
export const BACKOFF_MS = { base: 250, longest: 15_000 }

// --- Prefixes

/**
 * How many partitions of a prefix catch up at a time (`receiving`), and how many others send edits
 * (`sending`). The remaining partitions wait, and use no memory but their keys.
 */
export const VISITS_MAX = { receiving: 4, sending: 8 }
/**
 * The number of partitions that have caught up after which their tags are confirmed and stored,
 * although others are still waiting. An interrupted sync resumes at most this many in vain.
 */
export const UNCONFIRMED_TAGS_MAX = 256
/**
 * The number of expired items whose partitions are resumed after a listing of tags. Further expired
 * items are hidden, and are removed after a later listing.
 */
export const EXPIRED_ITEMS_MAX = 1_000
/** The default for the number of changes that a change feed returns at a time. */
export const FEED_PAGE_ITEMS = 100

// --- Sending

/**
 * The maximum number of items in one batch of edits, and the maximum total length of their values
 * in base64. A batch is prepared in a single step.
 */
export const BATCH_MAX = { items: 500, bytes: 256 << 10 }
/**
 * The maximum number of items of a `setMany` that is sent atomically, and the total length of their
 * old and new values in base64. A node accepts 1,000 items in a conditional batch, and the receipt
 * is one of them. The size is enough to move the largest item, and can be uploaded on a slow link.
 */
export const GROUP_MAX = { items: 999, bytes: 4 << 20 }
/**
 * An item whose values are longer than this in base64 is sent in a batch of its own, because a
 * proxy may reject it.
 */
export const LARGE_ITEM_BYTES = 64 << 10
/**
 * A large item is reported as `Undeliverable` after its upload has been interrupted this many times
 * while the small request that followed succeeded.
 */
export const BROKEN_UPLOADS_MAX = 2
/**
 * The delay after sending a batch, so that rapid edits such as keystrokes are combined in the next
 * batch.
 */
export const BATCH_DELAY_MS = 200
/**
 * The longest time after which the server can still apply a batch. A call lasts at most ten
 * minutes, and its idempotency key is valid for twenty more.
 */
export const BATCH_LIFE_MS = 1_800_000
/**
 * The delay before rejected items are sent again, for temporary (`passing`) and for permanent
 * (`lasting`) errors. It doubles from `first` up to `longest`.
 */
export const REFUSAL_BACKOFF_MS = {
  passing: { first: 5_000, longest: 60_000 },
  lasting: { first: 600_000, longest: 600_000 },
}
/**
 * How many times in a row a device's write of an item must lose to a concurrent write before the
 * device asks other devices to hold back (`toAsk`), and before it reports `Contended` (`toReport`).
 */
export const LOSSES = { toAsk: 2, toReport: 4 }
/**
 * The length of a turn, during which other devices hold back their writes of a contended item. It
 * is `rounds` times the interval between the requesting device's batches, clamped to these bounds.
 * The device needs two batches to write the item.
 */
export const TURN = { rounds: 4, shortestMs: 2_000, longestMs: 30_000 }

// --- Encryption

/**
 * How long received items wait for the key ring before they are stored as unreadable, and how long
 * a batch may wait for the receiver after the ring was read for it.
 */
export const RING_WAIT_MAX_MS = 5_000
/**
 * The delay between reads of the key ring while items are unreadable or the ring cannot be used. It
 * doubles from `first` up to `longest`.
 */
export const RING_BACKOFF_MS = { first: 5_000, longest: 60_000 }
/**
 * The number of values from which a local copy without a key ring judges whether a partition is
 * encrypted. Among this many random values, a majority in the encrypted format is practically
 * impossible.
 */
export const ENCRYPTION_SAMPLE_VALUES = 32

// --- Receipts

/** The maximum lengths of the lists in a receipt. See receipt.js for what a full list means. */
export const RECEIPT_MAX = { instances: 32, left: 5, wants: 16 }
/**
 * A receipt is padded to a multiple of this size, so that it rarely grows. A receipt that grows is
 * rejected if the storage quota is used up.
 */
export const RECEIPT_BLOCK_BYTES = 128
/**
 * The maximum number of instances (opened `LocalCopy` objects) whose last edit an unsent item
 * remembers. The earliest instances and the latest instance are kept.
 */
export const ITEM_EDITS_MAX = 8
/**
 * The minimum `unusedFor` of `removeReceipts`. It is much longer than `BATCH_LIFE_MS`, so no batch
 * can still be applied when its receipt is removed.
 */
export const RECEIPT_UNUSED_MIN_SECONDS = 86_400
/**
 * How long `erase` tries to delete the device's receipt from the server. If it fails, that small
 * item remains.
 */
export const FAREWELL_TIMEOUT_MS = 3_000

/**
 * The number of earlier event ids that a local copy keeps, to find out how far the server was rolled
 * back, and the number of its latest writes for which it remembers the replaced values. If a
 * rollback brings back a value that an earlier write has replaced, that value is kept.
 */
export const HISTORY_MAX = { checkpoints: 64, replacements: 50_000 }
