//! Merges the partitions of one node's lanes in key order. Each lane is a *source*.

use crate::range_read::cursor::ResultLimit;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, PartitionHash};
use troupe_base::mutation::{Mutation, is_on};
use troupe_store::partition::PartitionState;
use troupe_store::range::KeyRange;
use troupe_store::{Snapshot, StoreError};

/// One lane's partitions of a range, up to some key.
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
pub enum LaneStep {
    /// Ask a source for a page of this range, and give it to [`LaneIndexReader::page`].
    Ask {
        /// Which source.
        source: usize,
        /// What is left of the range there.
        range: KeyRange,
    },
    /// Return a partition.
    Emit(String, PartitionState),
    /// The end of the listing. If the limit ended it, this is the first key that was left out.
    End(Option<String>),
}

/// A reader of one node's index. Each partition lies in exactly one lane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LaneIndexReader {
    sources: Vec<Source>,
    limit: ResultLimit,
    is_descending: bool,
}

/// One lane's buffered rows and cursor.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Source {
    /// Read and not yet emitted.
    rows: VecDeque<(String, PartitionState)>,
    /// Not yet read; `None` once the source holds nothing more.
    rest: Option<KeyRange>,
}

impl LaneIndexReader {
    /// A reader of at most `limit` partitions of `range`, from `sources` lanes.
    pub fn new(sources: usize, range: &KeyRange, limit: Option<u64>) -> LaneIndexReader {
        let rest = (!range.is_void()).then_some(range);
        let sources = (0..sources).map(|_| Source { rows: VecDeque::new(), rest: rest.cloned() });
        LaneIndexReader {
            sources: sources.collect(),
            limit: ResultLimit(limit),
            is_descending: range.descending,
        }
    }

    /// The next step. A partition is emitted only when every lane has returned its next partition or its end.
    pub fn proceed(&mut self) -> LaneStep {
        let unknown = |source: &Source| if source.rows.is_empty() { source.rest.clone() } else { None };
        if let Some((source, range)) =
            self.sources.iter().enumerate().find_map(|(at, source)| Some((at, unknown(source)?)))
        {
            return LaneStep::Ask { source, range };
        }
        let Some((key, state)) = self.pop() else { return LaneStep::End(None) };
        if self.limit.admits() { LaneStep::Emit(key, state) } else { LaneStep::End(Some(key)) }
    }

    /// Buffers a lane's page, without the partitions that have no entries.
    pub fn page(&mut self, source: usize, page: IndexPage) {
        let source = &mut self.sources[source];
        source.rows.extend(page.rows.into_iter().filter(|(_, state)| state.counters.entries > 0));
        match (page.upto, &mut source.rest) {
            (Some(key), Some(rest)) if is_on(Mutation::IndexCursorOffByOne) => rest.begin_at(&key),
            (Some(key), Some(rest)) => rest.pass(&key),
            (_, rest) => *rest = None,
        }
    }

    fn pop(&mut self) -> Option<(String, PartitionState)> {
        let heads = self.sources.iter().enumerate();
        let heads = heads.filter_map(|(at, source)| Some((&source.rows.front()?.0, at)));
        let (_, at) = if self.is_descending { heads.max() } else { heads.min() }?;
        self.sources[at].rows.pop_front()
    }
}
