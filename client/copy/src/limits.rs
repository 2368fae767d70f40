//! The bounds of a copy.

use std::time::Duration;

/// Walks of one run. Each finds the changes made during the previous one. Then the report says that
/// the source still changes.
pub(crate) const WALKS_MAX: u32 = 4;

/// Items that are recorded, written and read back together.
pub(crate) const BATCH_ITEMS_MAX: usize = 1_000;

/// How many writes go into one request.
pub(crate) const REQUEST_WRITES_MAX: usize = 1_000;

/// How many small partitions are read in one request.
pub(crate) const REQUEST_PARTITIONS_MAX: usize = 100;

/// A partition with this many items has requests of its own.
pub(crate) const SMALL_PARTITION_ITEMS: u64 = 100;

/// Bytes of values in a request or a page, unless a single item is larger. Even in base64 this is
/// far below the 64 MiB that servers accept.
pub(crate) const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Attempts of a call that is safe to repeat. Their pauses span the restart of a server.
pub(crate) const ATTEMPTS_MAX: u32 = 20;

/// How often a batch is sent while its outcome stays unknown. Then the copy fails, and the next one
/// resumes.
pub(crate) const SENDS_MAX: u32 = 5;

/// The time that a write with an unknown outcome gets to land, before the target is read again.
pub(crate) const RESEND_BACKOFF: Duration = Duration::from_secs(1);

/// Garage lists a new partition some time after it has acknowledged the write. A copy from it waits
/// this long first.
pub(crate) const INDEX_LAG: Duration = Duration::from_secs(2);

/// How long Garage, and Troupe by default, keep a tombstone. After that, an absent item may be a
/// deleted one.
pub(crate) const TOMBSTONE_LIFE_S: u64 = 24 * 3600;

/// Items of each kind of difference that a report names. It counts the others, and a dry run names
/// all.
pub(crate) const EXAMPLES_MAX: u64 = 10;

/// Characters of a key in a message.
pub(crate) const KEY_CHARS_MAX: usize = 200;
