//! The limits and delays of a local copy. The JavaScript client has the same values.

use std::time::Duration;

/// The minimum age of a device's receipt that a backend may delete. This is far above the lifetime of a request, so no
/// delayed batch can be applied after the deletion.
pub const RECEIPT_UNUSED_MIN: Duration = Duration::from_hours(24);

/// The maximum number of items that a local copy sends in one batch.
pub(crate) const BATCH_ITEMS_MAX: usize = 500;

/// The maximum total size of the values that a local copy sends in one batch, measured in base64.
pub(crate) const BATCH_BYTES_MAX: usize = 256 << 10;

/// The maximum number of items of one call that a local copy sends atomically. A node accepts 1,000 items in a
/// conditional batch, and the receipt is one of them.
pub(crate) const GROUP_ITEMS_MAX: usize = 999;

/// The maximum total size of the old and new values of one call that a local copy sends atomically, in base64. This is
/// enough to move the largest item, and small enough to upload on a slow link.
pub(crate) const GROUP_BYTES_MAX: usize = 4 << 20;

/// The number of recently read items whose values a local copy remembers, as the base of their next edits.
pub(crate) const SEEN_ITEMS_MAX: usize = 5_000;

/// The maximum total size of the values that a local copy remembers from reads, in base64.
pub(crate) const SEEN_BYTES_MAX: usize = 8 << 20;

/// The number of key ranges for which a local copy remembers the last read. If exceeded, ranges are joined.
pub(crate) const SEEN_SPANS_MAX: usize = 10_000;

/// A local copy sends an item larger than this (in base64) in a batch of its own, because a proxy may reject it.
pub(crate) const LARGE_ITEM_BYTES: usize = 64 << 10;

/// A local copy marks a large item as `Undeliverable` after its upload has broken off this many times in a row while
/// the small request that followed succeeded.
pub(crate) const BROKEN_UPLOADS_MAX: u32 = 2;

/// The average delay after a local copy has sent a batch, so that rapid edits such as keystrokes accumulate for the
/// next batch.
pub(crate) const BATCH_DELAY: Duration = Duration::from_millis(200);

/// How long a delayed request for a local copy batch can still be applied. A call lasts at most ten minutes, and its
/// idempotency key expires within twenty more.
pub(crate) const BATCH_LIFE: Duration = Duration::from_mins(30);

/// The upper bound of a local copy's first backoff after a failure. The bound doubles after each further failure.
pub(crate) const BACKOFF_BASE: Duration = Duration::from_millis(250);

/// The maximum backoff of a local copy after a failure.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// How long received items wait for the key ring before they are stored as unreadable, and how long a batch may wait
/// for the receiver after the ring was read for it.
pub(crate) const RING_WAIT_MAX: Duration = Duration::from_secs(5);

/// The number of values from which a local copy without a key ring judges whether a partition is encrypted. Among this
/// many random values, a majority in the encrypted format is practically impossible.
pub(crate) const ENCRYPTION_SAMPLE_VALUES: usize = 32;

/// The interval at which a local copy resends items that were rejected as too large, in case a limit was raised.
pub(crate) const REFUSAL_BACKOFF: Duration = Duration::from_mins(10);

/// The initial backoff before a local copy resends items that were rejected for a temporary reason, such as missing
/// permission or space. The backoff doubles each time.
pub(crate) const PASSING_BACKOFF_MIN: Duration = Duration::from_secs(5);

/// The maximum backoff before a local copy resends items that were rejected for a temporary reason. This bounds how
/// long newly granted access goes unnoticed.
pub(crate) const PASSING_BACKOFF_MAX: Duration = Duration::from_mins(1);

/// After losing this many times in a row to concurrent writes of an item, a local copy asks other devices to hold back
/// their writes of that item.
pub(crate) const LOSSES_TO_ASK: u32 = 2;

/// After losing this many times in a row to concurrent writes of an item, a local copy reports the error `Contended` in
/// `status`.
pub(crate) const LOSSES_TO_REPORT: u32 = 4;

/// How long a local copy asks other devices to hold back a contended item, as a multiple of the time between its last
/// two batches. It needs two such intervals to write the item.
pub(crate) const TURN_ROUNDS: u32 = 4;

/// The minimum time for which a local copy asks other devices to hold back a contended item, in case its last batch was
/// unusually fast.
pub(crate) const TURN_MIN: Duration = Duration::from_secs(2);

/// The maximum time for which a local copy holds back an item at another device's request. This bounds the delay if
/// that device crashes.
pub(crate) const TURN_MAX: Duration = Duration::from_secs(30);

/// The maximum number of contended items that a local copy asks other devices to hold back at once. It asks for the
/// remaining items later.
pub(crate) const RECEIPT_WANTS_MAX: usize = 16;

/// The maximum number of unsent items listed in a receipt (a device's record of its last batch on the server).
///
/// If the list is full, a device restored from a backup cannot tell whether items edited after the listed items were
/// sent.
pub(crate) const RECEIPT_LEFT_MAX: usize = 5;

/// A device's receipt item is padded to a multiple of this size, so that updating it rarely needs more space when the
/// quota is full.
pub(crate) const RECEIPT_BLOCK_BYTES: usize = 128;

/// The maximum number of instances (one per call of `open`) whose last edit a device's receipt records.
///
/// After a restore from a backup that predates these instances, it is unknown whether an edit was sent, unless the
/// server has the edit's value.
pub(crate) const INSTANCES_MAX: usize = 32;

/// The maximum number of edits that a local copy remembers for an unsent item, one per instance (call of `open`). The
/// earliest edits and the latest edit are kept.
pub(crate) const ITEM_EDITS_MAX: usize = 8;

/// The maximum number of earlier event ids that a local copy keeps, to find out how far the server was rolled back.
pub(crate) const CHECKPOINTS_MAX: usize = 64;

/// The number of its latest writes for which a local copy remembers the replaced values, in about 100 bytes each. If a
/// rollback brings back a value that an earlier write has replaced, that value is kept.
pub(crate) const REPLACEMENTS_MAX: u64 = 50_000;

/// The maximum number of items that a long local copy task handles per SQLite transaction. The application's calls can
/// run between these transactions.
pub(crate) const STEP_ITEMS: usize = 200;

/// A local copy ends a page of records that it reads from its SQLite file once the page exceeds this many bytes.
pub(crate) const STEP_BYTES: usize = 1 << 20;

/// The delay between consecutive SQLite transactions of a long local copy task, which lets other processes lock the
/// file.
pub(crate) const STEP_DELAY: Duration = Duration::from_millis(5);

/// During a full sync, a local copy requests the partition's item count for progress reporting only after it has
/// received more than this many items.
pub(crate) const LISTING_SHORT: u64 = 500;

/// After this long without a change, a local copy closes its own watch and joins the watch that the bucket's idle local
/// copies share.
pub(crate) const QUIET_BEFORE_IDLE: Duration = Duration::from_secs(5);

/// A local copy stops reporting `live` once it has been catching up, merging or losing to concurrent writes for this
/// long, because a user would notice the lag.
pub(crate) const LAG_MAX: Duration = Duration::from_secs(3);

/// If a local copy gets no response for this long after starting a watch, its `status` reports `offline`. The watch
/// keeps waiting.
pub(crate) const SILENCE_UNTIL_OFFLINE: Duration = Duration::from_secs(10);

/// Idle local copies report `offline` if their shared watch is silent for this long. A node sends a keep-alive comment
/// every 15 s.
pub(crate) const IDLE_SILENCE_MAX: Duration = Duration::from_secs(20);

/// The interval at which an idle local copy refreshes its watch cursor, so that the cursor does not expire.
pub(crate) const IDLE_MAX: Duration = Duration::from_mins(60);

/// The interval at which a local copy checks its file for changes made by other processes.
pub(crate) const POLL_DELAY: Duration = Duration::from_millis(250);

/// How long a process leaves the syncing of a local copy file to a waiting process with a higher `Rank`, before trying
/// to take over.
///
/// The waiting process may have crashed. If it is alive, it takes over within one `POLL_DELAY`.
pub(crate) const HANDOVER_MAX: Duration = Duration::from_secs(2);

/// The interval at which a process retests its credentials after they made it hand the syncing of a local copy file to
/// another process.
pub(crate) const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// How long a local copy waits for other processes to unlock its SQLite file, before failing with `StorageUnavailable`.
pub(crate) const BUSY_MAX: Duration = Duration::from_mins(1);

/// The interval at which a local copy retries while another process has locked its SQLite file.
pub(crate) const BUSY_BACKOFF: Duration = Duration::from_millis(2);

/// How long erasing a local copy waits on Windows for other processes to close the emptied file. After this time, the
/// empty file is left in place.
pub(crate) const REMOVAL_MAX: Duration = Duration::from_secs(5);

/// How long `erase` tries to delete the device's receipt item from the server. After this time, the small item is left
/// in place.
pub(crate) const FAREWELL_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of items per SQLite transaction once a listing has delivered this many, and while an index is built. The
/// first steps of a listing are smaller, so that the first screen appears early.
pub(crate) const LONG_STEP_ITEMS: usize = 1000;

/// How long a long listing waits for more items to fill a step, because each step costs several flushes of the disk.
pub(crate) const LONG_STEP_WAIT: Duration = Duration::from_millis(50);

/// The number of unprocessed bytes of an event stream above which the driver stops reading it.
pub(crate) const STREAM_BUFFER_BYTES: usize = 1 << 20;

/// The maximum size of an event. If exceeded, the watch fails with `ResponseTooLarge`.
pub(crate) const EVENT_BYTES_MAX: usize = 64 << 20;

/// The maximum number of partition keys that a node accepts in one watch.
pub(crate) const WATCH_PARTITIONS_MAX: usize = 64;

/// The error of the client's estimate of the nodes' clock, in seconds.
pub(crate) const CLOCK_ERROR_MAX: f64 = 30.0;

/// The number of partitions of a prefix that catch up at a time. As many again may be started to send edits, so that an
/// edit does not wait for a long download.
pub(crate) const ACTIVE_PARTITIONS: usize = 4;

/// The number of partitions of a prefix that are in memory, including those that wait after a failure. Further
/// partitions wait until one of these succeeds.
pub(crate) const LOADED_PARTITIONS_MAX: usize = 256;

/// The number of partitions that have caught up after which their tags are stored, even if others are still waiting.
/// After a crash, a partition without a stored tag costs one request.
pub(crate) const UNSTORED_TAGS_MAX: usize = 256;

/// How long changes gather before they are indexed in the background. A query indexes them at once.
pub(crate) const INDEXING_DELAY: Duration = Duration::from_millis(500);

/// How often a query indexes the changes that were made during the query, before it settles for the index as it is.
pub(crate) const QUERY_ROUNDS_MAX: u32 = 3;

/// The number of prepared statements that a connection keeps, which exceeds the number of different statements.
pub(crate) const STATEMENTS_MAX: usize = 128;
