//! Removes the [receipts](receipt) of local copies from the counters of partitions.
//!
//! The index counts every item, as K2V specifies. So the receipts of each listed partition are read
//! and subtracted.

use crate::http::limits::SIDE_BY_SIDE_MAX;
use troupe_base::ids::Partition;
use troupe_causality::Item;
use troupe_data_plane::Replicas;
use troupe_quorum::ReadError;
use troupe_quorum::message::receipt;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

/// Returns `rows`, which come from a bucket's index, with counters that exclude receipts. Omits the
/// partitions that contain only receipts. `partition` returns the partition with a given key, or
/// `None` if the key is invalid or the caller may not read it.
///
/// # Errors
/// [`ReadError::TooLarge`] if an item exceeds `item_bytes_max`, and the other errors of a range
/// read.
pub async fn without_receipts(
    replicas: &Replicas,
    partition: impl Fn(&str) -> Option<Partition>,
    rows: &[(String, PartitionCounters)],
    item_bytes_max: usize,
) -> Result<Vec<(String, PartitionCounters)>, ReadError> {
    // The index lists only keys that the caller may read, unless a replica is faulty.
    let partitions: Option<Vec<_>> = rows.iter().map(|(key, _)| partition(key)).collect();
    let partitions = partitions.ok_or(ReadError::Unavailable)?;

    let census = |range| Census {
        replicas,
        range,
        item_bytes_max,
    };
    let receipts = census(KeyRange::prefix(receipt::PREFIX));
    let receipts = receipts.count(&partitions).await?;
    let mut counters: Vec<_> = (rows.iter().zip(receipts))
        .map(|((_, all), receipts)| subtract(*all, receipts))
        .collect();

    // A receipt may be newer than the counters, and would then cancel out one of the user's items.
    // So a partition is omitted only if a read finds no such item.
    let seem_empty: Vec<usize> = (0..rows.len())
        .filter(|at| counters[*at].entries == 0)
        .collect();
    let doubtful: Vec<_> = (seem_empty.iter())
        .map(|at| partitions[*at].clone())
        .collect();
    let recounted = census(KeyRange::all()).count(&doubtful).await?;
    for (at, exact) in seem_empty.into_iter().zip(recounted) {
        counters[at] = exact;
    }

    let keys = rows.iter().map(|(key, _)| key.clone());
    let rows = keys.zip(counters);
    Ok(rows.filter(|(_, counters)| counters.entries > 0).collect())
}

/// Counts the items in one range of sort keys, except for the receipts that the range hides.
struct Census<'c> {
    replicas: &'c Replicas,
    range: KeyRange,
    item_bytes_max: usize,
}

impl Census<'_> {
    /// Returns the counters of the range in each of `partitions`.
    async fn count(&self, partitions: &[Partition]) -> Result<Vec<PartitionCounters>, ReadError> {
        // Concurrent reads share the memory of one page. The partitions that exceed their part are
        // read again with a larger part, and finally alone.
        let mut counted = vec![None; partitions.len()];
        for width in [SIDE_BY_SIDE_MAX, SIDE_BY_SIDE_MAX.isqrt()] {
            let missing: Vec<usize> = (0..partitions.len())
                .filter(|at| counted[*at].is_none())
                .collect();
            for group in missing.chunks(width) {
                tokio::task::yield_now().await;
                let queries = group.iter().map(|&at| (at, &partitions[at], self.reader()));
                let budget = &mut PageBudget::new(PageLimits::default());
                let render = |_, key: &str, item: &Item<'_>| self.counters_of(key, item);
                let read = (self.replicas).read_side_by_side(queries.collect(), budget, render);
                for (at, (items, _)) in read.await {
                    let none = PartitionCounters::default();
                    counted[at] = Some(items.into_iter().fold(none, PartitionCounters::and));
                }
            }
        }

        let mut all = Vec::with_capacity(partitions.len());
        for (partition, counters) in partitions.iter().zip(counted) {
            all.push(match counters {
                Some(counters) => counters,
                None => self.count_alone(partition).await?,
            });
        }
        Ok(all)
    }

    async fn count_alone(&self, partition: &Partition) -> Result<PartitionCounters, ReadError> {
        let limits = PageLimits {
            item_bytes_max: self.item_bytes_max,
            ..PageLimits::default()
        };
        let mut reader = self.reader();
        let mut sum = PartitionCounters::default();
        loop {
            let add = &mut |key: &str, item: &Item<'_>| sum = sum.and(self.counters_of(key, item));
            let read = self.replicas.read_page(partition, &mut reader, limits, add);
            if read.await? != ReadProgress::More {
                return Ok(sum);
            }
        }
    }

    fn reader(&self) -> ItemsReader {
        let selection = Selection::Range(self.range.clone());
        ItemsReader::new(selection, ItemFilter::default(), None)
    }

    fn counters_of(&self, sort_key: &str, item: &Item<'_>) -> PartitionCounters {
        if receipt::is_hidden(sort_key, &self.range) {
            PartitionCounters::default()
        } else {
            PartitionCounters::of(item)
        }
    }
}

/// Subtracts `part` from `all`. The result saturates, because the two were read at different times.
fn subtract(all: PartitionCounters, part: PartitionCounters) -> PartitionCounters {
    PartitionCounters {
        entries: all.entries.saturating_sub(part.entries),
        conflicts: all.conflicts.saturating_sub(part.conflicts),
        values: all.values.saturating_sub(part.values),
        bytes: all.bytes.saturating_sub(part.bytes),
    }
}
