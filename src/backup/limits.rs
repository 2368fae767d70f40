//! The bounds of backups, with their reasons. Unit tests lower some, so that they are reached.

use std::ops::Range;
use std::time::Duration;

/// The mean size of a chunk before compression. One changed item costs a scan about two chunks, and
/// each chunk costs a request to the repository.
pub(crate) const CHUNK_BYTES: u64 = if cfg!(test) { 256 } else { 256 << 10 };

/// A group of partitions ends at this size, and a partition of this size is split into chunks.
pub(crate) const PARTITION_GROUP_BYTES_MAX: u64 = 4 * CHUNK_BYTES;

/// What an item or a key is taken to need besides its known bytes.
pub(crate) const ITEM_BYTES_FIXED: usize = 64;

/// An object of items ends with the item that exceeds this size.
pub(crate) const OBJECT_BYTES: usize = 16 * CHUNK_BYTES as usize;

/// The same while batches are held: they should not wait for an upload.
pub(crate) const HELD_OBJECT_BYTES: usize = 4 * OBJECT_BYTES;

/// The largest object, before and after decompression. Its items fit into a request. A backup of a
/// larger item fails.
pub(crate) const OBJECT_BYTES_MAX: u64 = 128 << 20;

/// An object expands at most so many times, which bounds what a forged one costs. A smaller one is
/// padded.
pub(crate) const EXPANSION_MAX: usize = 64;

/// A request or an answer ends with the item that exceeds this size.
pub(crate) const MESSAGE_BYTES: usize = 2 << 20;

/// The largest request to a node. At the limit: 400.
pub const REQUEST_BYTES_MAX: usize = troupe_base::limits::MESSAGE_BYTES_MAX;

/// Partitions that a node reads at the same time for one request.
pub(crate) const PARTITION_READS_MAX: usize = 32;

/// Requests for items that a scan or a restore has in flight, and buckets whose changes are read at
/// the same time.
pub(crate) const REQUESTS_MAX: usize = 4;

/// Objects that are downloaded at the same time.
pub(crate) const DOWNLOADS_MAX: usize = 8;

/// Objects that are looked up at the same time.
pub(crate) const LOOKUPS_MAX: usize = 32;

/// Bytes of changes that a restore sorts in memory. More go to a temporary file.
pub(crate) const SORT_BYTES_MAX: usize = if cfg!(test) { 2 << 10 } else { 24 << 20 };

/// How long a request is repeated while the cluster is unavailable. It covers the restart of a
/// node.
pub(crate) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a request to an S3 store is repeated.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long one request to a node or to an S3 store may take.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause before a request is repeated, or a lease is looked at again.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The longest pause between two reads of the change logs, which hold some 150,000 changes.
pub(crate) const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// Pages of one bucket's changes that are read before the other buckets have their turn.
pub(crate) const CHANGE_PAGES_MAX: usize = 8;

/// Holds that fail for so long count as one setback. They fail throughout the deletion of a long
/// range.
pub(crate) const BATCH_PAUSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Gaps in one bucket's changes, and other setbacks, after which a single backup fails.
pub(crate) const FAILURES_MAX: u32 = 8;

/// A bucket is scanned again when its changes exceed its baseline and this size. That bounds what a
/// restore must sort.
pub(crate) const RESCAN_BYTES_MIN: u64 = if cfg!(test) { 4 << 10 } else { 256 << 20 };

/// A bucket is scanned again when so many runs have added to its changes.
pub(crate) const INHERITED_RUNS_MAX: usize = if cfg!(test) { 6 } else { 1000 };

/// Objects of changes that a backup may need for one bucket: half a year at the shortest interval.
/// More count as damage.
pub(crate) const CHANGE_OBJECTS_MAX: u64 = 1 << 24;

/// Backups among which a node looks for the newest continuous one, and among which a restore looks
/// for a substitute for a damaged manifest or catalog.
pub(crate) const PREDECESSORS_MAX: usize = 100;

/// How often a continuous backup writes a manifest although nothing has changed.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(110);

/// After a run has looked up all objects of its newest backup, it rests this long for each: an S3
/// store bills lookups.
pub(crate) const VERIFICATION_INTERVAL: Duration = Duration::from_secs(1);

/// How far before the newest backup a writer looks for another history. It looks once in a
/// [`HEARTBEAT`].
pub(crate) const HISTORY_SPAN: Duration = HEARTBEAT.saturating_mul(2);

/// Backups among which it looks at most. After a clock was set back, many seem recent.
pub(crate) const HISTORY_BACKUPS_MAX: usize = 1000;

/// How often a manifest without changes is noted. A note is a write to the disks of an idle
/// cluster.
pub(crate) const IDLE_SEQUENCE_NUMBER_INTERVAL: Duration = Duration::from_secs(3600);

/// How long a manifest waits for its note. A cluster whose disks hang needs its backups most.
pub(crate) const SEQUENCE_NUMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// A continuous backup that is later than its interval by this much begins a new span.
pub(crate) const SPAN_GAP: Duration = Duration::from_secs(15);

/// A continuous backup that is later than its interval by this much goes on without the buckets
/// that delay it.
pub(crate) const OMIT_AFTER: Duration = Duration::from_secs(5);

/// How often a node that does not ship checks that it reaches the one that does.
pub(crate) const STANDBY_INTERVAL: Duration = Duration::from_secs(3);

/// How often that node looks into the repository. With [`HEARTBEAT`] and an interval, it stays
/// below [`LATE_AGE`].
pub(crate) const STANDBY_LOOK: Duration = Duration::from_secs(120);

/// The pause before a lease is first renewed, and the longest one. Two runs that begin together
/// soon see each other.
pub(crate) const LEASE_RENEWAL: Range<Duration> = Duration::from_secs(4)..Duration::from_secs(60);

/// A process that has not renewed its lease for so long gives up.
pub(crate) const LEASE_VALIDITY: Duration = Duration::from_secs(115);

/// Others ignore a lease of this age. It exceeds [`LEASE_VALIDITY`] by the longest request.
pub(crate) const LEASE_EXPIRY: Duration = Duration::from_secs(180);

/// How far a node's clock may move the earlier of a backup's two times before the cluster's time.
pub(crate) const OWN_CLOCK_MS_MAX: u64 = 2000;

/// How far a time may be ahead of a clock before it counts as lying in the future.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

/// Ids that a restore tries for a new bucket. Each earlier restore under the same name has used
/// one.
pub(crate) const BUCKET_IDS_MAX: u32 = if cfg!(test) { 100 } else { 10_000 };

/// Items of each bucket that the plan of a restore names. It counts the others.
pub const LISTED_ITEMS_MAX: usize = 1000;

/// If there was no backup for so long before a prune's cutoff, a clock may have jumped ahead. The
/// prune then counts from the last backup before that gap. Weekly backups leave no such gap.
pub(crate) const PRUNE_GAP: Duration = Duration::from_secs(8 * 86_400);

/// Objects that a prune deletes at the same time, between two checks of its lease.
pub(crate) const DELETIONS_MAX: usize = 32;

/// Faults at which a verification stops looking for more missing objects.
pub(crate) const FAULTS_MAX: usize = 100_000;

/// The lag at which the node that ships raises an alarm: a minute beyond the longest interval.
pub(crate) const LATE_LAG: Duration = Duration::from_secs(120);

/// The age of the newest backup at which every node raises an alarm.
pub(crate) const LATE_AGE: Duration = Duration::from_secs(300);
