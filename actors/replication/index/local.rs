//! Lists the partitions in one node's store, page by page.

use crate::range_read::cursor::ResultLimit;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, PartitionHash};
use troupe_base::mutation::{Mutation, is_on};
use troupe_store::partition::PartitionState;
use troupe_store::range::KeyRange;
use troupe_store::{Snapshot, StoreError};

/// A store's partitions of a range, up to some key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IndexPage {
    /// In the order of the range.
    pub rows: Vec<(String, PartitionState)>,
    /// The last key that was scanned; `None` if the whole range was.
    pub upto: Option<String>,
}

impl IndexPage {
    /// Takes the values that are due at `now` and not deleted yet out of the counters. `snapshot` is the one that the
    /// page was read from. This reads the due rows of the schedule, of which there are usually none, and no item.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn expire(
        &mut self,
        snapshot: &impl Snapshot,
        bucket: BucketId,
        now: WallMs,
    ) -> Result<(), StoreError> {
        let mut places: Option<BTreeMap<PartitionHash, usize>> = None;
        snapshot.scan_due(None, now, &mut |due| {
            let hash = |key: &str| PartitionHash::of_bytes(&[&bucket.0, key.as_bytes()].concat());
            let places =
                places.get_or_insert_with(|| self.rows.iter().map(|(key, _)| hash(key)).zip(0..).collect());
            if let Some(&at) = places.get(&due.partition).filter(|_| !is_on(Mutation::DueValuesCounted)) {
                let counters = &mut self.rows[at].1.counters;
                *counters = counters.checked_add(due.delta).unwrap_or(*counters);
            }
            ControlFlow::Continue(())
        })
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

/// A reader of one node's index.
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
        let rest = (!range.is_void()).then(|| range.clone());
        LocalIndexReader { rows: VecDeque::new(), rest, limit: ResultLimit(limit) }
    }

    /// The next step.
    pub fn proceed(&mut self) -> LocalIndexStep {
        let Some((key, state)) = self.rows.pop_front() else {
            return self.rest.clone().map_or(LocalIndexStep::End(None), LocalIndexStep::Ask);
        };
        if self.limit.admits() { LocalIndexStep::Emit(key, state) } else { LocalIndexStep::End(Some(key)) }
    }

    /// Buffers a page, without the partitions that have no entries.
    pub fn page(&mut self, page: IndexPage) {
        self.rows.extend(page.rows.into_iter().filter(|(_, state)| state.counters.entries > 0));
        match (page.upto, &mut self.rest) {
            (Some(key), Some(rest)) if is_on(Mutation::IndexCursorOffByOne) => rest.begin_at(&key),
            (Some(key), Some(rest)) => rest.pass(&key),
            (_, rest) => *rest = None,
        }
    }
}
