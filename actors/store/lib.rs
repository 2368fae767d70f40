//! Local storage: one sorted map of rows on this node's disk. Each kind of row has its own range of
//! keys, called a *keyspace*.
//!
//! Writers send their writes to a [`committer`], which commits everything that is queued as one
//! group. Readers take a [`Snapshot`] and never wait for a writer.
//!
//! The only implementation is [`journalled`]: a [`journal`] (write-ahead log) and memtables in
//! front of a [`tree`]. In a node, the journal is a file and the tree is [`lmdb`]. Tests and the
//! simulator replace both with the fakes in `tests/support/fakes`.

pub mod committer;
mod deleted_runs;
mod digest;
pub mod epoch;
mod error;
mod group;
pub mod idempotency;
pub mod integrity;
pub mod journal;
pub mod journalled;
mod keys;
pub mod lmdb;
mod memtable;
mod migration;
mod out_of_line;
pub mod partition;
mod platform;
pub mod range;
pub mod readers;
pub mod rows;
pub mod salvage;
pub mod schedule;
pub mod segments;
mod snapshot;
mod summary;
#[cfg(test)]
mod tests;
pub mod timelines;
pub mod totals;
pub mod tree;
mod write_set;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/cold-data.md")]
    pub mod cold_data {}
    #[doc = include_str!("design/deleted-runs.md")]
    pub mod deleted_runs {}
    #[doc = include_str!("design/journal.md")]
    pub mod journal {}
    #[doc = include_str!("design/storage-faults.md")]
    pub mod storage_faults {}
    #[doc = include_str!("design/storage-layout.md")]
    pub mod storage_layout {}
}

pub use epoch::Epoch;
pub use error::{CommitError, DAMAGE_ADVICE, Damage, Failure, FailureCause, StoreError};
pub use keys::buckets::TAG_BYTES as BUCKET_TAG_BYTES;
pub use keys::items::ItemRow;

// heed links this crate. The dependency only fixes its version.
use idempotency::{IdempotencyRecords, TransactionId};
use lmdb_master_sys as _;
use partition::{PartitionDelta, PartitionState, StoredPartition};
use range::KeyRange;
use schedule::{ScheduleChange, ScheduleKey, ScheduleRow};
use segments::{Segment, SegmentDigests};
use serde::{Deserialize, Serialize};
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::atomic::AtomicBool;
use troupe_base::clock::WallMs;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{
    BucketId, ItemKey, Partition, PartitionHash, ShardIndex, SortKey, WriterId,
};
use troupe_causality::{Context, Expiry, Item};

/// An ascending number that this node assigns to each change of an item in a shard. The number is
/// local to the node: it is neither replicated nor part of a digest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct SequenceNumber(pub u64);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredItem<'s> {
    /// The sequence number of the item's last change on this node.
    pub changed: SequenceNumber,
    /// The item's values and causal context.
    pub item: Item<'s>,
}

/// The state of this node's replica of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ShardState {
    /// The replica is in sync, so it may count towards a read quorum.
    #[default]
    Live,
    /// The replica is new and is being filled from the other replicas.
    Receiving,
    /// The replica's rows are being removed.
    Dropping,
    /// The replica lost data and is being repaired from the other replicas.
    Recovering,
    /// The replica lost data including its shard clock (the version vector of the writes that it
    /// has stored), so its remaining rows no longer record which writes they replaced.
    Clockless,
}

/// A shard's metadata row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardMeta {
    /// The store's [`Epoch`] at the time when the newest writer id was generated.
    pub epoch: Epoch,
    /// Every writer id under which this replica of the shard has issued dots (the ids of writes),
    /// oldest first.
    pub writers: Vec<WriterId>,
    /// For each writer id in `writers` except the newest, the time that its dots had reached when
    /// the next id replaced it.
    pub ends: Vec<u64>,
    /// An upper bound for the time of every dot issued under the newest writer id.
    pub watermark: u64,
    /// The shard clock: for each writer id, the time up to which all of its dots in this shard were
    /// stored here when this row was written.
    pub clock: Context,
    pub state: ShardState,
    /// The sequence number up to which garbage collection may have removed tombstones.
    pub collected_upto: SequenceNumber,
}

impl ShardMeta {
    /// Creates the metadata of a shard in state [`ShardState::Live`], with an empty shard clock.
    pub fn new(epoch: Epoch, writers: Vec<WriterId>, watermark: u64) -> ShardMeta {
        let clock = Context::empty();
        let state = ShardState::Live;
        let ends = vec![watermark; writers.len().saturating_sub(1)];
        ShardMeta {
            epoch,
            writers,
            ends,
            watermark,
            clock,
            state,
            collected_upto: SequenceNumber(0),
        }
    }
}

/// The id of the internal bucket in which a cluster records the sequence numbers of its backup
/// manifests, in order to recognise its own backups.
///
/// Writes to this bucket are synced even with relaxed durability, because the backup that they
/// describe survives a power failure.
pub const BACKUP_SEQUENCE_NUMBERS: BucketId = BucketId(*b"the notes of a cluster's backups");

/// One change to a store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Write {
    /// Replaces an item and updates its partition's state.
    PutItem {
        /// The item's partition, including the bucket and partition key that the partition index
        /// needs.
        partition: Partition,
        sort_key: SortKey,
        /// The item's new state, encoded. The bytes are reference-counted and are not copied before
        /// the commit.
        row: ItemRow,
        /// The change of the partition's totals: the item's new contribution minus its old
        /// contribution.
        delta: PartitionDelta,
        /// Whether the item's old state has large values that are stored in separate rows (out of
        /// line).
        replaces_out_of_line: bool,
        /// The changes to the item's rows in the expiry schedule.
        schedule: Vec<ScheduleChange>,
        /// Whether the write grows the store ([`Write::grows`]).
        grows: bool,
    },
    /// Removes an item's row entirely, for example to collect tombstones that no replica needs any
    /// more.
    RemoveItem {
        partition: Partition,
        sort_key: SortKey,
        /// The change of the partition's totals, which subtracts the contribution of the removed
        /// item.
        delta: PartitionDelta,
        /// Whether the removed item has large values that are stored in separate rows (out of
        /// line).
        replaces_out_of_line: bool,
        /// The changes to the item's rows in the expiry schedule.
        schedule: Vec<ScheduleChange>,
    },
    /// Replaces a shard's metadata.
    PutShardMeta { shard: ShardIndex, meta: ShardMeta },
    /// Replaces a shard's Paxos register, which orders the shard's transactions.
    PutRegister {
        shard: ShardIndex,
        register: Vec<u8>,
        /// Whether the register gains a proposal that adds values. A full store then rejects the
        /// write.
        grows: bool,
    },
    /// Adds and purges a shard's idempotency records (the stored responses to requests with an
    /// idempotency key).
    IdempotencyRecords {
        shard: ShardIndex,
        /// The records to add, and the time ranges of idempotency keys to mark as forgotten.
        added: IdempotencyRecords,
        /// The idempotency keys whose records are removed. Later lookups report these keys as
        /// forgotten.
        purged: Vec<TransactionId>,
        /// Whether the write counts as growing the store, so that a full store rejects it.
        grows: bool,
    },
    /// Corrects a partition's stored totals after a recount found that they differ from its items.
    ///
    /// Other writes change the items and the totals by the same amount, so the correction stays
    /// valid even if they are committed first.
    Recount {
        partition: Partition,
        /// The recounted totals minus the stored totals.
        delta: PartitionDelta,
    },
    /// Raises the store's format version to this version, if it is lower. Builds that do not
    /// support the version can then no longer open the store.
    ///
    /// The version is written before the other writes of the commit, and may remain even if they
    /// fail.
    RaiseFormat(FormatVersion),
    /// Replaces the *adopted history*: the encoded record of the changes of other stores that this
    /// node can confirm, in addition to its own [commit history](timelines).
    PutAdoptedHistory(Vec<u8>),
    /// Assigns the next commit number in the store's commit history to this commit, although no
    /// item changes.
    EmptyChange,
    /// Replaces a row of the control plane.
    PutControl {
        key: Vec<u8>,
        /// The row's content.
        value: Vec<u8>,
        /// Whether the row is new or longer than the one that it replaces.
        grows: bool,
    },
}

impl Write {
    /// Creates the write that changes an item from `old` to `new`, with the sequence number
    /// `changed`. If `new` is empty, the write removes the item's row. This is the only place where
    /// `new` is copied before the commit.
    pub fn put_item(
        partition: Partition,
        sort_key: SortKey,
        changed: SequenceNumber,
        old: &Item<'_>,
        new: &Item<'_>,
    ) -> Write {
        let delta = PartitionDelta::between(partition.hash, &sort_key, old, new);
        let replaces_out_of_line = out_of_line::has_out_of_line_values(old);
        let schedule = schedule::changes(old, new);
        if new.is_empty() {
            return Write::RemoveItem {
                partition,
                sort_key,
                delta,
                replaces_out_of_line,
                schedule,
            };
        }

        let row = ItemRow::new(partition.hash, &sort_key, changed, new);
        let grows = item_grows(old, new) || schedule::grows(old, new);
        Write::PutItem {
            partition,
            sort_key,
            row,
            delta,
            replaces_out_of_line,
            schedule,
            grows,
        }
    }

    /// Extends an item write so that it also removes the item's row for time `at` from the expiry
    /// schedule. Does nothing for other kinds of write.
    pub fn unschedule(&mut self, at: Expiry) {
        if let Write::PutItem { schedule, .. } | Write::RemoveItem { schedule, .. } = self {
            schedule.push((at, None));
        }
    }

    /// Returns whether the write takes more space than it frees. A full store rejects such writes.
    /// All other writes may use the space that is reserved for deletions.
    pub fn grows(&self) -> bool {
        match self {
            Write::PutItem { grows, .. }
            | Write::PutControl { grows, .. }
            | Write::IdempotencyRecords { grows, .. }
            | Write::PutRegister { grows, .. } => *grows,
            // Shard metadata grows by a few bytes at the first write after an unclean shutdown. It
            // does not count as growth, because rejecting it would block deletions too.
            Write::RemoveItem { .. }
            | Write::PutShardMeta { .. }
            | Write::Recount { .. }
            | Write::PutAdoptedHistory(_)
            | Write::EmptyChange
            | Write::RaiseFormat(_) => false,
        }
    }

    /// Returns the approximate size of the written rows, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Write::PutItem {
                partition,
                sort_key,
                row,
                ..
            } => partition.key.as_str().len() + sort_key.as_str().len() + row.as_bytes().len(),
            Write::RemoveItem {
                partition,
                sort_key,
                ..
            } => partition.key.as_str().len() + sort_key.as_str().len(),
            Write::PutShardMeta { meta, .. } => {
                16 * (meta.writers.len() + meta.clock.pairs().len())
            }
            Write::PutAdoptedHistory(content) => content.len(),
            Write::EmptyChange => 0,
            Write::RaiseFormat(version) => size_of_val(version),
            Write::PutRegister { register, .. } => register.len(),
            Write::IdempotencyRecords { added, purged, .. } => {
                added.bytes() + size_of_val(&purged[..])
            }
            Write::Recount { partition, .. } => partition.key.as_str().len(),
            Write::PutControl { key, value, .. } => key.len() + value.len(),
        }
    }
}

/// Returns whether changing an item from `old` to `new` grows the store, which is the case if the
/// row is new or becomes longer.
///
/// Replacing a value with a tombstone never counts as growth. It can lengthen the row of a very
/// short value by a few bytes, but only once for each value, and writing that value did count as
/// growth.
fn item_grows(old: &Item<'_>, new: &Item<'_>) -> bool {
    let deletes = new.is_tombstone() && !old.is_tombstone();
    old.is_empty() || (!deletes && new.encoded_bytes() > old.encoded_bytes())
}

/// A consistent view of a [`Store`], as of the last commit before it was taken. Read it through
/// [`Snapshot`].
pub type StoreSnapshot<'s> = Box<dyn rows::RowView + 's>;

/// The store of a node, with its tree and journal types erased. One thread commits while any number
/// take snapshots.
pub trait Store: Send + Sync + 'static {
    /// Takes a consistent snapshot of the store. Drop the snapshot soon, because pages that later
    /// commits replace cannot be reused while it exists.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn snapshot(&self) -> Result<StoreSnapshot<'_>, StoreError>;

    /// Returns a view for testing whether rows are in memory. A read that would wait for the disk
    /// fails instead, and sets `has_missed`. The rows of the view may be inconsistent.
    ///
    /// Returns `None` if the store expects the next read to find its pages in memory. See
    /// [`readers`].
    fn probe<'s>(&'s self, _has_missed: &'s AtomicBool) -> Option<StoreSnapshot<'s>> {
        None
    }

    /// Returns whether the store is backed by a disk, so that a read can block on I/O.
    fn has_disk(&self) -> bool {
        false
    }

    /// Applies the writes in order and atomically. Blocks until they are as durable as configured.
    ///
    /// # Errors
    /// [`CommitError`]. After [`CommitError::Broken`], either all of the writes or none may be
    /// stored. After any other error, none of the writes is stored.
    fn commit(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError>;

    /// Checks whether a write that grows the store would be accepted now. Only the committing
    /// thread may call this.
    ///
    /// # Errors
    /// The [`CommitError`] with which such a write would be rejected.
    fn check_free_space(&self) -> Result<(), CommitError>;

    /// Returns approximately how many more bytes of rows fit into the store, as measured by the
    /// last [`Store::check_free_space`]. Never waits for the disk.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Returns the approximate size of all idempotency records in bytes, as measured by the last
    /// [`Store::check_free_space`].
    fn idempotency_bytes(&self) -> u64 {
        0
    }

    /// Returns the digests of the store's segments and the totals of its buckets, as of the last
    /// commit.
    fn digests(&self) -> &SegmentDigests;

    /// Returns the store's commit history, which is used to detect that the store was rolled back.
    fn timelines(&self) -> &timelines::Timelines;

    /// Returns the current [`Epoch`], which was started or resumed when the store was opened.
    fn epoch(&self) -> Epoch;

    /// Forces a new [`Epoch`] when the store is next opened, even after a clean shutdown.
    ///
    /// This is needed after a shard's batch is rejected: the dots of its writes were issued and may
    /// have been sent to other replicas, but are not stored here.
    fn end_epoch(&self);
}

/// Reads the rows that are needed to prepare and commit writes of `items`, in order to load their
/// pages into memory. Ignores read errors. Use it as a prefetch function for [`readers`].
pub fn prefetch_writes<'w>(
    snapshot: &StoreSnapshot<'_>,
    items: impl Iterator<Item = (&'w Partition, &'w SortKey)>,
) {
    let mut last = None;
    for (partition, sort_key) in items {
        let _ = snapshot.stored_item(&ItemKey {
            partition: partition.hash,
            sort_key: sort_key.clone(),
        });
        if last.replace(partition.hash) != Some(partition.hash) {
            let _ = keys::names::read_state(snapshot, partition);
        }
    }
}

/// Keys and values of the control plane, ascending by key.
pub type ControlRows = Vec<(Vec<u8>, Vec<u8>)>;

/// A consistent view of a store.
///
/// A read returns the right rows or fails. If a row cannot be decoded or contradicts another row,
/// the read reports it to [`rows::RowView::report_damage`] and fails with [`StoreError::Corrupt`].
/// A caller must never treat an error as an absent row or as the end of a range.
pub trait Snapshot {
    /// Returns the item under `key`, or `None` if the item has no row.
    fn item(&self, key: &ItemKey) -> Result<Option<Item<'_>>, StoreError> {
        Ok(self.stored_item(key)?.map(|stored| stored.item))
    }

    /// Returns the item under `key` with the sequence number of its last change, or `None` if the
    /// item has no row.
    fn stored_item(&self, key: &ItemKey) -> Result<Option<StoredItem<'_>>, StoreError>;

    /// Visits a partition's items in `range`, in the range's direction, until `visit` breaks. Items
    /// borrow from the snapshot, so the caller can collect them without copying their values.
    ///
    /// # Errors
    /// [`StoreError`]. The items visited before the error are only a part of the range.
    fn scan_items<'s>(
        &'s self,
        partition: PartitionHash,
        range: &KeyRange,
        visit: &mut dyn FnMut(&'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits a partition's items like [`Snapshot::scan_items`], but skips all except the first few
    /// tombstones of each long run of adjacent tombstones. Never skips an item that has a value.
    ///
    /// # Errors
    /// [`StoreError`]. The items visited before the error are only a part of the range.
    fn scan_items_skipping_runs<'s>(
        &'s self,
        partition: PartitionHash,
        range: &KeyRange,
        visit: &mut dyn FnMut(&'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits a segment's items after `after`, ordered by partition hash and sort key, until
    /// `visit` breaks.
    ///
    /// # Errors
    /// [`StoreError`]. The items visited before the error are only a part of the segment.
    fn scan_segment<'s>(
        &'s self,
        segment: Segment,
        after: Option<&ItemKey>,
        visit: &mut dyn FnMut(PartitionHash, &'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.scan_segments(segment..=segment, after, visit)
    }

    /// Visits the items of consecutive segments, like [`Snapshot::scan_segment`]. One long scan
    /// gets more read-ahead than many short scans.
    ///
    /// # Errors
    /// [`StoreError`]. The items visited before the error are only a part of the segments.
    fn scan_segments<'s>(
        &'s self,
        segments: RangeInclusive<Segment>,
        after: Option<&ItemKey>,
        visit: &mut dyn FnMut(PartitionHash, &'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits all items of a shard, ordered by partition hash and sort key, until `visit` breaks.
    ///
    /// # Errors
    /// [`StoreError`]. The items visited before the error are only a part of the shard.
    fn scan_shard<'s>(
        &'s self,
        shard: ShardIndex,
        visit: &mut dyn FnMut(PartitionHash, &'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Returns the bucket, key and totals of the partition with this hash, or `None` if the
    /// partition has no items, not even tombstones.
    fn partition(&self, hash: PartitionHash) -> Result<Option<StoredPartition>, StoreError>;

    /// Returns the bucket and key of the partition with this hash. The caller must have found an
    /// item of the partition in this snapshot.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the bucket and key are not stored, or [`StoreError::Unreadable`].
    fn partition_of_item(&self, hash: PartitionHash) -> Result<Partition, StoreError>;

    /// Visits a segment's non-empty partitions after `after`, ordered by hash, until `visit`
    /// breaks.
    fn scan_segment_partitions(
        &self,
        segment: Segment,
        after: Option<PartitionHash>,
        visit: &mut dyn FnMut(StoredPartition) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits a shard's non-empty partitions after `after`, ordered by hash, until `visit` breaks.
    fn scan_shard_partitions(
        &self,
        shard: ShardIndex,
        after: Option<PartitionHash>,
        visit: &mut dyn FnMut(StoredPartition) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits a bucket's partitions whose keys are in `range`, in the range's direction, until
    /// `visit` breaks. Omits partitions that contain only tombstones.
    fn scan_partitions(
        &self,
        bucket: BucketId,
        range: &KeyRange,
        visit: &mut dyn FnMut(&str, PartitionState) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits the rows of the expiry schedule that follow `after` and are due at `now`, earliest
    /// first, until `visit` breaks.
    ///
    /// # Errors
    /// [`StoreError`].
    fn scan_due<'s>(
        &'s self,
        after: Option<&ScheduleKey>,
        now: WallMs,
        visit: &mut dyn FnMut(ScheduleRow<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Returns whether the expiry schedule has a row under `key`.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn is_scheduled(&self, key: &ScheduleKey) -> Result<bool, StoreError>;

    /// Returns a shard's metadata, or `None` before the shard's first write.
    ///
    /// # Errors
    /// Besides the usual read errors, [`StoreError::Corrupt`] if a [salvage] has marked the shard
    /// as having lost data. That case is not reported as new damage.
    fn shard_meta(&self, shard: ShardIndex) -> Result<Option<ShardMeta>, StoreError>;

    /// Returns a shard's encoded Paxos register, or `None` before the shard's first transaction.
    fn register(&self, shard: ShardIndex) -> Result<Option<&[u8]>, StoreError>;

    /// Returns all rows of the control plane, ordered by key.
    fn control(&self) -> Result<ControlRows, StoreError>;
}
