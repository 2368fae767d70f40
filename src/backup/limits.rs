//! The limits and intervals of backups, with the reasons for their values. Unit tests use lower
//! values for some limits, so that the tests reach them.

use std::ops::Range;
use std::time::Duration;

/// The average size of a chunk (a repository object with scanned items) before compression. This is
/// a trade-off: one changed item makes the next scan read about two chunks, and each chunk costs
/// requests to the repository.
pub(crate) const CHUNK_BYTES: u64 = if cfg!(test) { 256 } else { 256 << 10 };

/// The maximum size of a group of consecutive partitions that a scan stores together. A single
/// partition of at least this size is split into several chunks.
pub(crate) const PARTITION_GROUP_BYTES_MAX: u64 = 4 * CHUNK_BYTES;

/// The maximum number of layers of a chunk, which a restore downloads together. At this limit, a
/// new delta absorbs the previous delta. A delta with more bases is treated as damaged.
pub(crate) const LAYERS_MAX: usize = 6;

/// A delta absorbs its newest base unless it takes more than this multiple of its own size from
/// that base. A higher ratio gives chunks fewer layers, but uploads each item more often.
pub(crate) const LAYER_RATIO: u64 = 2;

/// The maximum total size of a chunk's layers, as a multiple of the chunk's size. This bounds the
/// space, and the memory of a restore, that overwritten and deleted items take.
pub(crate) const LAYER_BYTES_FACTOR_MAX: u64 = 2;

/// For how many UTC days new backups may build on a layer that contains an overwritten value.
/// This extends the time until a prune erases such a value, so the value is small.
pub(crate) const DROPPED_DAYS_MAX: u64 = 7;

/// The number of hashes by which a scan finds the earlier version of a chunk. If 1 % of the items
/// have changed, the search fails for less than one chunk in 10,000, which is then stored whole.
pub(crate) const ANCHORS: usize = 3;

/// The number of objects that a baseline may list for the sake of deltas. The scan stores all
/// further chunks whole. This bounds the memory for the chunk map, and leaves seven eighths of a
/// baseline's [`OBJECT_BYTES_MAX`] for the ids of chunks.
pub(crate) const DELTA_OBJECTS_MAX: usize = if cfg!(test) { 1 << 7 } else { 1 << 20 };

/// The estimated overhead of an item or a key in bytes, which size estimates add to the actual
/// length.
pub(crate) const ITEM_BYTES_FIXED: usize = 64;

/// The size at which a chunk is ended, or buffered changes are uploaded. The item that crosses the
/// limit is still included.
pub(crate) const OBJECT_BYTES: usize = 16 * CHUNK_BYTES as usize;

/// The size at which buffered changes are uploaded while batch writes are paused. It is larger than
/// [`OBJECT_BYTES`], so that paused batch writes rarely wait for an upload.
pub(crate) const PAUSED_OBJECT_BYTES: usize = 4 * OBJECT_BYTES;

/// The maximum size of a repository object, both compressed and decompressed. It is small enough
/// for the object's items to fit into one request to a node. A backup fails if an item is larger.
pub(crate) const OBJECT_BYTES_MAX: u64 = 128 << 20;

/// The maximum ratio of an object's decompressed size to its stored size, which limits the memory
/// that a forged object can consume. An object that compresses better is padded.
pub(crate) const EXPANSION_MAX: usize = 64;

/// The target size of a request or a response between a backup or restore and a node. The item that
/// crosses the limit is still included.
pub(crate) const MESSAGE_BYTES: usize = 2 << 20;

/// The maximum size of a backup or restore request to a node. If exceeded, the request fails
/// with 400.
pub const REQUEST_BYTES_MAX: usize = troupe_base::limits::MESSAGE_BYTES_MAX;

/// The maximum number of partitions that a node reads concurrently for one request.
pub(crate) const PARTITION_READS_MAX: usize = 32;

/// The maximum number of item requests that a scan or a restore has in flight. Also the maximum
/// number of buckets whose changes are read concurrently.
pub(crate) const REQUESTS_MAX: usize = 4;

/// The maximum number of objects that are downloaded concurrently.
pub(crate) const DOWNLOADS_MAX: usize = 8;

/// The maximum number of concurrent checks for the existence of objects. Also limits the concurrent
/// uploads of change objects.
pub(crate) const LOOKUPS_MAX: usize = 32;

/// The maximum number of lookups and reads of fingerprints that a whole scan has in flight. Each
/// needs a file descriptor. Further requests wait.
pub(crate) const SCAN_LOOKUPS_MAX: usize = 8 * LOOKUPS_MAX;

/// The maximum size of the changes that a restore sorts in memory. If exceeded, the changes spill
/// to a temporary file.
pub(crate) const SORT_BYTES_MAX: usize = if cfg!(test) { 2 << 10 } else { 24 << 20 };

/// How long a request to a node is retried while the cluster is unavailable. This is long enough
/// for a node to restart.
pub(crate) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a request is retried while an S3 object store refuses connections or reports errors.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long an S3 object store may be silent before a request times out. This allows for the queues
/// of a saturated home link, and lets a lease be renewed at the second attempt before it lapses.
pub(crate) const STORE_SILENCE: Duration = Duration::from_secs(20);

/// How often a request to an S3 object store is sent if it times out or its connection breaks.
pub(crate) const STORE_ATTEMPTS_MAX: u32 = 4;

/// The rate of the slowest uplink on which no upload times out, which is 256 kbit/s. A lower value
/// would delay the retry of an upload that gets no answer.
pub(crate) const UPLOAD_BYTES_PER_SECOND_MIN: usize = 32_000;

/// The maximum size of the file that `AWS_CA_BUNDLE` names. A system's whole bundle has 0.2 MiB.
pub(crate) const CA_BUNDLE_BYTES_MAX: u64 = 4 << 20;

/// The timeout for a single request to a node, and for a deletion in an S3 object store.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay before a request is retried, or before a blocking lease is checked again.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The maximum interval between two reads of the change logs. It must be short, because the logs
/// retain only about 150,000 changes.
pub(crate) const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of pages that are read from one bucket's change logs before the other buckets
/// get their turn.
pub(crate) const CHANGE_PAGES_MAX: usize = 8;

/// How long a run leaves out the change log of a replica that did not return the logged items. Each
/// attempt reads and uploads the same items again, so the attempts must be rare.
pub(crate) const REPLICA_RETRY_DELAY: Duration = Duration::from_secs(30);

/// If all attempts to pause a bucket's batch writes fail for this long, they count as one failure
/// towards [`FAILURES_MAX`]. The attempts fail for as long as the deletion of a large range is
/// running.
pub(crate) const BATCH_PAUSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of failures that a one-off backup tolerates for one bucket before it gives up. A
/// failure is a gap in the change log, or a [`BATCH_PAUSE_TIMEOUT`] in which batch writes could not
/// be paused.
pub(crate) const FAILURES_MAX: u32 = 8;

/// A continuous backup rescans a bucket when the changes since the last scan exceed both the size
/// of that scan and this number of bytes. This limits how much a restore must sort.
pub(crate) const RESCAN_BYTES_MIN: u64 = if cfg!(test) { 4 << 10 } else { 256 << 20 };

/// A continuous backup rescans a bucket when this many earlier backup runs have stored changes
/// since the bucket's last scan.
pub(crate) const INHERITED_RUNS_MAX: usize = if cfg!(test) { 6 } else { 1000 };

/// The maximum number of change objects that one backup may reference for one bucket. This allows
/// for half a year at the shortest backup interval. A manifest that references more is treated as
/// damaged.
pub(crate) const CHANGE_OBJECTS_MAX: u64 = 1 << 24;

/// The maximum number of backups that are searched when a node looks for the newest continuous
/// backup, when a scan looks for its parent, or when a restore looks for a substitute for a damaged
/// manifest or catalog.
pub(crate) const PREDECESSORS_MAX: usize = 100;

/// How often a continuous backup writes a manifest although nothing has changed.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(110);

/// The delay per object after a backup run has checked that all objects of its newest backup exist.
/// The delay limits the cost of these checks, because S3 providers charge for each lookup.
pub(crate) const VERIFICATION_INTERVAL: Duration = Duration::from_secs(1);

/// The number of bytes of reused chunks that the scans of one backup always read and check. A small
/// cluster is therefore checked completely, which takes about four minutes at 1 Mbit/s.
pub(crate) const AUDIT_SCAN_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// The number of daily scans after which every reused chunk has been read and checked. It is a
/// prime, so that weekly scans reach every chunk too.
pub(crate) const AUDIT_DAYS: u64 = 29;

/// The average rate at which a continuous backup reads its change objects and its catalog to check
/// them. This amounts to at most 2.7 GB per month.
pub(crate) const AUDIT_BYTES_PER_SECOND: u64 = 1 << 10;

/// How far back from the newest backup clone detection checks manifests. A backup run performs this
/// check once per [`HEARTBEAT`].
pub(crate) const HISTORY_SPAN: Duration = HEARTBEAT.saturating_mul(2);

/// The maximum number of manifests that clone detection checks. The limit is needed because many
/// backups appear recent after a clock has moved backwards.
pub(crate) const HISTORY_BACKUPS_MAX: usize = 1000;

/// How often a manifest sequence number is recorded in the cluster while nothing changes. The
/// interval is long because each number causes a disk write in an otherwise idle cluster.
pub(crate) const IDLE_SEQUENCE_NUMBER_INTERVAL: Duration = Duration::from_secs(3600);

/// How long a backup waits for the cluster to record its manifest sequence number. After this
/// timeout the manifest is written anyway, because a cluster with stalled disks needs its backups
/// most.
pub(crate) const SEQUENCE_NUMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// If a continuous backup exceeds its interval by this much, it starts a new span (a series of
/// backups that is listed as having no gap).
pub(crate) const SPAN_GAP: Duration = Duration::from_secs(15);

/// If a continuous backup of all buckets exceeds its interval by this much, backups are written
/// without the buckets that cause the delay.
pub(crate) const OMIT_AFTER: Duration = Duration::from_secs(5);

/// How often a standby node checks that it can reach the node that runs the continuous backup.
pub(crate) const STANDBY_INTERVAL: Duration = Duration::from_secs(3);

/// The maximum interval at which a standby node checks the repository. The sum of this value,
/// [`HEARTBEAT`] and the backup interval stays below [`LATE_AGE`].
pub(crate) const STANDBY_LOOK: Duration = Duration::from_secs(120);

/// The range of delays between lease renewals. The delay starts at the lower bound and doubles up
/// to the upper bound. Each renewal lists the other leases, so two runs that start together soon
/// see each other.
pub(crate) const LEASE_RENEWAL: Range<Duration> = Duration::from_secs(4)..Duration::from_secs(60);

/// How long a lease of the continuous backup must go without a renewal before a node replaces a
/// holder that may be the original of a clone. It exceeds the longest delay in [`LEASE_RENEWAL`] by
/// the time for a renewal on a slow link.
pub(crate) const LEASE_SILENCE: Duration = Duration::from_secs(80);

/// How long a process relies on its repository lease after the last renewal. After that, the
/// operation fails with `BackupError::LeaseLapsed`.
pub(crate) const LEASE_VALIDITY: Duration = Duration::from_secs(115);

/// The age at which other processes ignore a lease. It exceeds [`LEASE_VALIDITY`] by more than the
/// request timeout, so that the holder's last request has ended by then.
pub(crate) const LEASE_EXPIRY: Duration = Duration::from_secs(180);

/// How many milliseconds a node's own clock may differ from the cluster time in a backup. A slow
/// clock moves the backup's `complete_until` earlier by at most this much, and credentials count as
/// issued ahead only beyond this margin.
pub(crate) const OWN_CLOCK_MS_MAX: u64 = 2000;

/// How far a timestamp may be ahead of a clock before it is treated as being in the future.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

/// The maximum number of ids that a restore tries when it creates a bucket. Each earlier restore of
/// the bucket under the same name has used up one id.
pub(crate) const BUCKET_IDS_MAX: u32 = if cfg!(test) { 100 } else { 10_000 };

/// How long the acceptance of a loss of data waits for the cluster to record its time.
pub(crate) const LOSS_RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// For how long after an accepted loss of data a restore without `--at` prefers a backup from
/// before the loss. Later, that backup would bring back too many items that were deleted since.
pub(crate) const LOSS_RECOVERY_SPAN: Duration = Duration::from_secs(7 * 86_400);

/// The maximum number of items per bucket that a restore plan lists by key. Further items are only
/// counted.
pub const LISTED_ITEMS_MAX: usize = 1000;

/// The maximum number of bytes of one value that a dry run or an item's history shows. The rest of a
/// longer value is left out, which bounds the size of a report.
pub const SHOWN_VALUE_BYTES_MAX: usize = 16 << 10;

/// If no backup was made for this long before a prune's cutoff, a clock may have jumped ahead. The
/// prune then measures the retention period from the last backup before the gap. The value exceeds
/// a week, so that weekly backups do not trigger this rule.
pub(crate) const PRUNE_GAP: Duration = Duration::from_secs(8 * 86_400);

/// The maximum number of objects that a prune deletes concurrently. The prune checks its lease
/// before each such group.
pub(crate) const DELETIONS_MAX: usize = 32;

/// The number of faulty objects at which a verification stops searching for more missing change
/// objects.
pub(crate) const FAULTS_MAX: usize = 100_000;

/// The backup lag at which the node that runs the continuous backup raises an alarm. This is one
/// minute more than the longest backup interval.
pub(crate) const LATE_LAG: Duration = Duration::from_secs(120);

/// The age of the newest backup at which every node raises an alarm.
pub(crate) const LATE_AGE: Duration = Duration::from_secs(300);
