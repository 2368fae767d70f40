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

/// A store's partitions of a range, up to some key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IndexPage {
    /// In the order of the range.
    pub rows: Vec<(String, PartitionState)>,
    /// The last key that was scanned; `None` if the whole range was.
    pub upto: Option<String>,
}

/// One node's entry for a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CountedPartition {
    pub key: String,
    /// Its counters on that node.
    pub counters: PartitionCounters,
    /// The digest of its live dots on that node.
    pub digest: u64,
}

/// One node's partitions of a range, up to some key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionsPage {
    /// In the order of the range.
    pub rows: Vec<CountedPartition>,
    /// The last key that the node scanned; `None` if it scanned the whole range.
    pub upto: Option<String>,
    /// Shards in which the node may not vote.
    pub voteless: BTreeSet<ShardIndex>,
}

impl IndexPage {
    /// Takes the values that are due at `now` and not deleted yet out of the counters. `snapshot`
    /// is the one that the page was read from. This reads no item, and no more due rows of other
    /// partitions than the page has rows. Returns `None` if the page's partitions have more than
    /// `due_rows_max`.
    pub fn expire(
        mut self,
        snapshot: &impl RowView,
        bucket: BucketId,
        now: WallMs,
        mut due_rows_max: usize,
    ) -> Result<Option<IndexPage>, StoreError> {
        // For a long page, find the partitions with due values first. `None` means that each
        // partition is looked up.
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

/// What the caller must do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalIndexStep {
    /// Read a page of this range, and give it to [`LocalIndexReader::page`].
    Ask(KeyRange),
    /// Return a partition.
    Emit(String, PartitionState),
    /// The end of the listing. If the limit ended it, this is the first key that was left out.
    End(Option<String>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalIndexReader {
    /// Read and not yet emitted.
    rows: VecDeque<(String, PartitionState)>,
    /// Not yet read; `None` once the store holds nothing more.
    rest: Option<KeyRange>,
    limit: ResultLimit,
}

impl LocalIndexReader {
    /// A reader of at most `limit` partitions of `range`.
    pub fn new(range: &KeyRange, limit: Option<u64>) -> LocalIndexReader {
        let rest = (!range.is_empty()).then(|| range.clone());
        LocalIndexReader {
            rows: VecDeque::new(),
            rest,
            limit: ResultLimit(limit),
        }
    }

    /// The next step.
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
