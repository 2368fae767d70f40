//! Size limits, retry limits and delays used by a copy.

use std::time::Duration;

/// The maximum number of walks (full passes over both buckets) in one run. Each walk copies the
/// changes made during the previous walk. If the last walk still writes items, the report says that
/// the source is still changing.
pub(crate) const WALKS_MAX: u32 = 4;

/// The maximum number of items in a batch. The items of a batch are journaled, written and read
/// back together.
pub(crate) const BATCH_ITEMS_MAX: usize = 1_000;

/// The maximum number of writes in one request.
pub(crate) const REQUEST_WRITES_MAX: usize = 1_000;

/// The maximum number of small partitions that are read in one request.
pub(crate) const REQUEST_PARTITIONS_MAX: usize = 100;

/// A partition with at least this many items is read with its own paged requests, instead of
/// sharing a request with other partitions.
pub(crate) const SMALL_PARTITION_ITEMS: u64 = 100;

/// The maximum total size of the values in a write request, and the target size of a page that is
/// read. A single item may exceed it. Even after base64 encoding, this is far below the 64 MiB that
/// servers accept.
pub(crate) const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of attempts of a call that is safe to retry. The backoffs between the
/// attempts add up to enough time for a server to restart.
pub(crate) const ATTEMPTS_MAX: u32 = 20;

/// The maximum number of times a batch is sent if each attempt ends with an unknown outcome. After
/// that the copy fails, and running it again resumes it.
pub(crate) const SENDS_MAX: u32 = 5;

/// How long to wait after a write with an unknown outcome before reading the target again, so that
/// a write that is still in flight can be applied first.
pub(crate) const RESEND_BACKOFF: Duration = Duration::from_secs(1);

/// How long after its start a copy from Garage waits before listing partitions. Garage adds a new
/// partition to its index only some time after acknowledging the write.
pub(crate) const INDEX_LAG: Duration = Duration::from_secs(2);

/// How long Garage keeps a tombstone, in seconds, which is also Troupe's default. After this time,
/// a deleted item looks like an item that never existed.
pub(crate) const TOMBSTONE_LIFE_S: u64 = 24 * 3600;

/// The maximum number of items that a report lists for each kind of difference. Further items are
/// only counted. A dry run prints all items.
pub(crate) const EXAMPLES_MAX: u64 = 10;

/// The maximum number of characters of a key that a message shows. Longer keys are truncated.
pub(crate) const KEY_CHARS_MAX: usize = 200;
