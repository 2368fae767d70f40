//! Local storage: one sorted map of rows on this node's disk. Each kind of row has its own range of
//! keys, a *keyspace*.
//!
//! Writers go through a [`committer`], which commits everything queued as one group. Readers take a
//! [`Snapshot`] and never wait for a writer.
//!
//! There is one implementation, [`journalled`]: a [`journal`] and memtables in front of a [`tree`].
//! In a node, the journal is a file and the tree is [`lmdb`]. Tests and the simulator substitute
//! their own for both, from `tests/support/fakes`.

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

pub use epoch::Epoch;
pub use error::{CommitError, DAMAGE_ADVICE, Damage, Failure, FailureCause, StoreError};
pub use keys::buckets::TAG_BYTES as BUCKET_TAG_BYTES;
pub use keys::items::ItemRow;

use idempotency::{IdempotencyRecords, TransactionId};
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

/// Numbers the changes of a shard's items on this node, in ascending order. It is local: it is
/// neither replicated nor part of a digest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct SequenceNumber(pub u64);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredItem<'s> {
    /// The serial number of its last change on this node.
    pub changed: SequenceNumber,
    /// Its state.
    pub item: Item<'s>,
}

/// The state of this node's replica of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ShardState {
    /// The replica is complete.
    #[default]
    Live,
    /// The replica is new and is being filled from the other replicas.
    Receiving,
    /// The replica's rows are being removed.
    Dropping,
    /// The replica lost data and is being repaired from the other replicas.
    Recovering,
    /// The replica also lost its shard clock, so its remaining rows no longer record what they
    /// overwrote.
    Clockless,
}

/// A shard's metadata row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardMeta {
    /// The epoch in which the newest writer id was drawn.
    pub epoch: Epoch,
    /// Every writer id that the shard minted from on this node, oldest first.
    pub writers: Vec<WriterId>,
    /// For each of `writers` but the newest, the time that it had reached when the next one began.
    pub ends: Vec<u64>,
    /// No dot of the newest writer id has a larger time.
    pub watermark: u64,
    /// The shard clock: for each writer id, the time up to which all of its dots in this shard were
    /// stored here when this row was written.
    pub clock: Context,
    pub state: ShardState,
    /// Tombstones up to this serial number may have been collected.
    pub collected_upto: SequenceNumber,
}

impl ShardMeta {
    /// The metadata of a live shard with an empty clock.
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

/// The notes by which a cluster knows its own backups. A backup outlives a power cut, so they are
/// synced at any durability.
pub const BACKUP_SEQUENCE_NUMBERS: BucketId = BucketId(*b"the notes of a cluster's backups");

/// One change to a store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Write {
    /// Replaces an item and updates its partition's state.
    PutItem {
        /// The partition, with the bucket and key that the index needs.
        partition: Partition,
        sort_key: SortKey,
        /// The new state. Its bytes are shared, and not copied before the commit.
        row: ItemRow,
        /// New state minus old state.
        delta: PartitionDelta,
        /// Whether the old state has out-of-line values.
        replaces_out_of_line: bool,
        /// The changes to the item's rows in the schedule of expiries.
        schedule: Vec<ScheduleChange>,
        /// Whether the write grows the store ([`Write::grows`]).
        grows: bool,
    },
    /// Removes an item's row entirely, for example to collect tombstones that no replica needs any
    /// more.
    RemoveItem {
        partition: Partition,
        sort_key: SortKey,
        /// An empty state minus the old one.
        delta: PartitionDelta,
        /// As for [`Write::PutItem`].
        replaces_out_of_line: bool,
        /// As for [`Write::PutItem`].
        schedule: Vec<ScheduleChange>,
    },
    /// Replaces a shard's metadata.
    PutShardMeta { shard: ShardIndex, meta: ShardMeta },
    /// Replaces the register that orders a shard's conditional writes.
    PutRegister {
        shard: ShardIndex,
        register: Vec<u8>,
        /// Whether it gains a proposal that adds values.
        grows: bool,
    },
    /// Adds and purges outcomes of a shard's requests.
    IdempotencyRecords {
        shard: ShardIndex,
        /// What is added.
        added: IdempotencyRecords,
        /// The ids whose outcomes are removed. They count as forgotten from then on.
        purged: Vec<TransactionId>,
        /// Whether a full store refuses it.
        grows: bool,
    },
    /// Corrects a partition's stored state that differs from its rows. Other writes change rows and
    /// state alike, so the delta stays valid until it is applied.
    Recount {
        partition: Partition,
        /// The counted state minus the stored state.
        delta: PartitionDelta,
    },
    /// Raises the store to this format version, unless it has it. Older programs refuse the store
    /// from then on. This precedes the other writes of the commit, and may stay if they fail.
    RaiseFormat(FormatVersion),
    /// Replaces the record of what this node vouches for beyond its own timelines.
    PutAdoptedHistory(Vec<u8>),
    /// Gives the commit the next number in the history, although no item changes.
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
    /// The write that changes an item from `old` to `new` at serial number `changed`. If `new` is
    /// empty, the row is removed. The new state is copied once, here.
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

    /// Has the write of an item also remove the item's row for `at` from the schedule.
    pub fn unschedule(&mut self, at: Expiry) {
        if let Write::PutItem { schedule, .. } | Write::RemoveItem { schedule, .. } = self {
            schedule.push((at, None));
        }
    }

    /// Whether the write takes more space than it frees. A full store refuses such writes; the
    /// others may use the reserve.
    pub fn grows(&self) -> bool {
        match self {
            Write::PutItem { grows, .. }
            | Write::PutControl { grows, .. }
            | Write::IdempotencyRecords { grows, .. }
            | Write::PutRegister { grows, .. } => *grows,
            // Shard metadata grows by a few bytes at the first write after an unclean stop.
            // Refusing that would block deletions too.
            Write::RemoveItem { .. }
            | Write::PutShardMeta { .. }
            | Write::Recount { .. }
            | Write::PutAdoptedHistory(_)
            | Write::EmptyChange
            | Write::RaiseFormat(_) => false,
        }
    }

    /// The approximate size of the written rows.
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

/// A new or longer row grows the store, unless a tombstone replaces a value. That can lengthen the
/// row of a very short value by a few bytes, but only once for each value that was admitted as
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
    /// Takes a snapshot. Drop it soon: it keeps replaced pages from being reused.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn snapshot(&self) -> Result<StoreSnapshot<'_>, StoreError>;

    /// A view whose reads never wait for the disk: one that would fails, and sets `has_missed`. Its
    /// rows may be inconsistent. `None` if the store expects the next read to find its pages in
    /// memory. See [`readers`].
    fn probe<'s>(&'s self, _has_missed: &'s AtomicBool) -> Option<StoreSnapshot<'s>> {
        None
    }

    /// Whether any read can wait for a disk.
    fn has_disk(&self) -> bool {
        false
    }

    /// Applies the writes in order and atomically. Blocks until they are as durable as configured.
    ///
    /// # Errors
    /// [`CommitError`]; none of the writes is stored.
    fn commit(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError>;

    /// Checks whether a growing write would be accepted now. Only the committing thread may call
    /// this.
    ///
    /// # Errors
    /// The [`CommitError`] that the write would be refused with.
    fn check_free_space(&self) -> Result<(), CommitError>;

    /// About how many bytes of rows still fitted at the last [`Store::check_free_space`]. It does
    /// not wait for the disk.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// About how many bytes all outcomes took at the same check.
    fn idempotency_bytes(&self) -> u64 {
        0
    }

    /// The digests of the store's segments, as of its last commit.
    fn digests(&self) -> &SegmentDigests;

    /// The history of the store's changes.
    fn timelines(&self) -> &timelines::Timelines;

    /// The epoch that opening the store began or resumed.
    fn epoch(&self) -> Epoch;

    /// Makes the next opening begin a new epoch, even after a clean close. Needed once a batch is
    /// refused: its dots were minted and perhaps sent to other replicas, but are not stored here.
    fn end_epoch(&self);
}

/// Reads the rows that staging and committing a write of these items reads. A prefetch for
/// [`readers`].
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
    /// One item; `None` if it has no row.
    fn item(&self, key: &ItemKey) -> Result<Option<Item<'_>>, StoreError> {
        Ok(self.stored_item(key)?.map(|stored| stored.item))
    }

    /// One item with the serial number of its last change; `None` if it has no row.
    fn stored_item(&self, key: &ItemKey) -> Result<Option<StoredItem<'_>>, StoreError>;

    /// Visits a partition's items in `range`, in its direction, until `visit` breaks. Items borrow
    /// from the snapshot, so a page can be kept without copying values.
    ///
    /// # Errors
    /// [`StoreError`]. The items that were visited before the error are incomplete.
    fn scan_items<'s>(
        &'s self,
        partition: PartitionHash,
        range: &KeyRange,
        visit: &mut dyn FnMut(&'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Like [`Snapshot::scan_items`], but skips all but the first few tombstones of each long run
    /// of them. Every item that holds a value is visited.
    ///
    /// # Errors
    /// [`StoreError`]. The items that were visited before the error are incomplete.
    fn scan_items_skipping_runs<'s>(
        &'s self,
        partition: PartitionHash,
        range: &KeyRange,
        visit: &mut dyn FnMut(&'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits a segment's items after `after`, by partition hash and sort key, until `visit`
    /// breaks.
    ///
    /// # Errors
    /// [`StoreError`]. The items that were visited before the error are incomplete.
    fn scan_segment<'s>(
        &'s self,
        segment: Segment,
        after: Option<&ItemKey>,
        visit: &mut dyn FnMut(PartitionHash, &'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.scan_segments(segment..=segment, after, visit)
    }

    /// Like [`Snapshot::scan_segment`], for consecutive segments. One long scan reads further ahead
    /// than many short ones.
    ///
    /// # Errors
    /// [`StoreError`]. The items that were visited before the error are incomplete.
    fn scan_segments<'s>(
        &'s self,
        segments: RangeInclusive<Segment>,
        after: Option<&ItemKey>,
        visit: &mut dyn FnMut(PartitionHash, &'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Like [`Snapshot::scan_segment`], for a whole shard.
    ///
    /// # Errors
    /// [`StoreError`]. The items that were visited before the error are incomplete.
    fn scan_shard<'s>(
        &'s self,
        shard: ShardIndex,
        visit: &mut dyn FnMut(PartitionHash, &'s str, StoredItem<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// The partition with this hash, if it has any row, tombstones included.
    fn partition(&self, hash: PartitionHash) -> Result<Option<StoredPartition>, StoreError>;

    /// The bucket and key of a partition in which the caller has found an item, in this snapshot.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if they are not stored; [`StoreError::Unreadable`].
    fn partition_of_item(&self, hash: PartitionHash) -> Result<Partition, StoreError>;

    /// Visits a segment's non-empty partitions after `after`, by hash, until `visit` breaks.
    fn scan_segment_partitions(
        &self,
        segment: Segment,
        after: Option<PartitionHash>,
        visit: &mut dyn FnMut(StoredPartition) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Like [`Snapshot::scan_segment_partitions`], for a whole shard.
    fn scan_shard_partitions(
        &self,
        shard: ShardIndex,
        after: Option<PartitionHash>,
        visit: &mut dyn FnMut(StoredPartition) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits a bucket's listed partitions in `range`, in its direction, until `visit` breaks.
    fn scan_partitions(
        &self,
        bucket: BucketId,
        range: &KeyRange,
        visit: &mut dyn FnMut(&str, PartitionState) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits the rows of the schedule after `after` that are due at `now`, the earliest first,
    /// until `visit` breaks.
    ///
    /// # Errors
    /// [`StoreError`].
    fn scan_due<'s>(
        &'s self,
        after: Option<&ScheduleKey>,
        now: WallMs,
        visit: &mut dyn FnMut(ScheduleRow<'s>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Whether the schedule has this row.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`].
    fn is_scheduled(&self, key: &ScheduleKey) -> Result<bool, StoreError>;

    /// A shard's metadata; `None` before its first write.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] also if a salvage has marked the shard as having lost data. That mark
    /// is not reported as damage.
    fn shard_meta(&self, shard: ShardIndex) -> Result<Option<ShardMeta>, StoreError>;

    /// A shard's encoded register; `None` before its first transaction.
    fn register(&self, shard: ShardIndex) -> Result<Option<&[u8]>, StoreError>;

    /// Every row of the control plane, by key.
    fn control(&self) -> Result<ControlRows, StoreError>;
}
