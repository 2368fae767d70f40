//! Lists the partitions in one node's store, page by page.

use super::ResultLimit;
use std::collections::{BTreeSet, VecDeque};
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, PartitionHash, ShardIndex};
use troupe_base::limits::EXPIRY_INDEX_LOOKUPS_MAX;
use troupe_store::partition::{PartitionCounters, PartitionState};
use troupe_store::range::KeyRange;
use troupe_store::rows::RowView;
use troupe_store::{StoreError, schedule};

/// One page of the partitions in the local store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IndexPage {
    /// The partition keys and their states, in the order of the range.
    pub rows: Vec<(String, PartitionState)>,
    /// The last key that was scanned, or `None` if the whole range was scanned.
    pub upto: Option<String>,
}

/// One partition's counters and digest on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CountedPartition {
    pub key: String,
    /// The partition's counters on this node.
    pub counters: PartitionCounters,
    /// The digest of the partition's live writes (dots) on this node, by which replicas are
    /// compared.
    pub digest: u64,
}

/// One page of partitions that one node has returned for a listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionsPage {
    /// The partitions, in the order of the range.
    pub rows: Vec<CountedPartition>,
    /// The last key that the node scanned; `None` if it scanned the whole range.
    pub upto: Option<String>,
    /// The shards for which this page does not count towards a read quorum.
    pub voteless: BTreeSet<ShardIndex>,
}

impl IndexPage {
    /// Subtracts the values that have expired by `now`, but are not deleted yet, from the
    /// partitions' counters. `snapshot` must be the snapshot that the page was read from.
    ///
    /// Returns `None` if the page's partitions have more than `due_rows_max` due rows in the expiry
    /// schedule. This reads no items, and reads at most as many schedule rows of other partitions
    /// as the page has rows.
    pub fn expire(
        mut self,
        snapshot: &impl RowView,
        bucket: BucketId,
        now: WallMs,
        mut due_rows_max: usize,
    ) -> Result<Option<IndexPage>, StoreError> {
        // For a long page, first find the partitions that have expired values. `None` means that
        // each partition is looked up separately.
        let due = match self.rows.len() {
            ..=EXPIRY_INDEX_LOOKUPS_MAX => None,
            rows => schedule::due_partitions(snapshot, now, rows)?,
        };
        if due.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(Some(self));
        }

        for (key, state) in &mut self.rows {
            let hash = PartitionHash::of_bytes(&[&bucket.0, key.as_bytes()].concat());
            if due.as_ref().is_none_or(|due| due.contains(&hash)) {
                match schedule::without_due(snapshot, hash, state.counters, now, &mut due_rows_max)?
                {
                    Some(counters) => state.counters = counters,
                    None => return Ok(None),
                }
            }
        }
        Ok(Some(self))
    }
}

/// An action that [`LocalIndexReader`] asks its caller to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalIndexStep {
    /// Read a page of this range, and give it to [`LocalIndexReader::page`].
    Ask(KeyRange),
    /// Return this partition to the client.
    Emit(String, PartitionState),
    /// The end of the listing. If the limit ended the listing, contains the first key that was not
    /// returned.
    End(Option<String>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalIndexReader {
    /// The partitions that have been read but not yet emitted.
    rows: VecDeque<(String, PartitionState)>,
    /// The range that has not been read yet. `None` once the store has no more partitions.
    rest: Option<KeyRange>,
    limit: ResultLimit,
}

impl LocalIndexReader {
    /// Creates a reader that lists at most `limit` partitions in `range`.
    pub fn new(range: &KeyRange, limit: Option<u64>) -> LocalIndexReader {
        let rest = (!range.is_empty()).then(|| range.clone());
        LocalIndexReader {
            rows: VecDeque::new(),
            rest,
            limit: ResultLimit(limit),
        }
    }

    /// Returns the next action for the caller: emit a buffered partition, read another page, or end
    /// the listing.
    pub fn proceed(&mut self) -> LocalIndexStep {
        let Some((key, state)) = self.rows.pop_front() else {
            return self
                .rest
                .clone()
                .map_or(LocalIndexStep::End(None), LocalIndexStep::Ask);
        };
        if self.limit.admits() {
            LocalIndexStep::Emit(key, state)
        } else {
            LocalIndexStep::End(Some(key))
        }
    }

    /// Buffers a page, without the partitions that have no entries.
    pub fn page(&mut self, page: IndexPage) {
        self.rows.extend(
            page.rows
                .into_iter()
                .filter(|(_, state)| state.counters.entries > 0),
        );
        match (page.upto, &mut self.rest) {
            (Some(key), Some(rest)) => rest.pass(&key),
            (_, rest) => *rest = None,
        }
    }
}
