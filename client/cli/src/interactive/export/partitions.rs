//! Reads the partitions of an export in key order. Small partitions share a request, in which the
//! server reads each partition from one snapshot. A larger partition is read as a [`Snapshot`].

use super::snapshot::Snapshot;
use super::{Sink, line_of, weight};
use crate::failure::Failure;
use crate::output::Line;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use k2v_client::{
    BatchRead, Bucket, Entry, Error, KeyRange, Page, PartitionCounts, RECEIPT_PREFIX, Value,
};
use std::time::{Duration, Instant};

/// The maximum number of items of a small partition, including deleted items. A server's page,
/// which it reads from one snapshot, has fewer than 1,000 items.
const SMALL_ITEMS_MAX: u64 = 900;

/// The maximum [`weight`] of a small partition, which is half of a server's page.
const SMALL_BYTES_MAX: u64 = 128 * 1024;

/// The maximum number of small partitions that are read in one request.
const REQUEST_PARTITIONS_MAX: usize = 250;

/// The number of items at which a request takes no further partition. With the other limits, this
/// bounds the size of a response.
const REQUEST_ITEMS_MAX: u64 = 5_000;

/// The time for which a [`scan`] works before it rests.
const WORK_PERIOD: Duration = Duration::from_millis(50);

/// The longest rest of a [`scan`]. Work can seem to take longer if the output is not being read.
const REST_MAX: Duration = Duration::from_secs(5);

/// Passes the live items of the partitions in `range` to `sink`, and returns their number. Rests
/// for as long as it has worked, so it slows down when the server is busy.
pub(in crate::interactive) async fn scan(
    bucket: &Bucket,
    range: KeyRange,
    sink: &mut Sink<'_>,
    bar: &ProgressBar,
) -> Result<u64, Failure> {
    let mut reader = PartitionReader {
        bucket,
        sink: &mut |line| sink(line),
        bar,
        has_tombstones: false,
        has_receipts: false,
        takes_snapshots: false,
        rested: Some(Instant::now()),
        exported: 0,
    };
    reader.range(range).await?;
    Ok(reader.exported)
}

/// Passes the items of partitions to a sink.
pub(super) struct PartitionReader<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) sink: &'a mut Sink<'a>,
    pub(super) bar: &'a ProgressBar,
    pub(super) has_tombstones: bool,
    /// Whether the receipts of local copies are exported. They are always read.
    pub(super) has_receipts: bool,
    /// Whether large partitions are read as snapshots. Cleared if the server has no watches.
    pub(super) takes_snapshots: bool,
    /// The end of the last rest, or `None` if the reader never rests.
    pub(super) rested: Option<Instant>,
    /// The number of items passed to the sink so far.
    pub(super) exported: u64,
}

impl PartitionReader<'_> {
    /// Exports the partitions whose keys are in `range`.
    pub(super) async fn range(&mut self, range: KeyRange) -> Result<(), Failure> {
        let mut partitions = self.bucket.partitions().receipts().range(range);
        let mut small = Vec::new();
        let mut items = 0;

        while let Some(partition) = partitions.try_next().await? {
            let is_large = !may_be_small(&partition);
            if is_large || small.len() == REQUEST_PARTITIONS_MAX || items >= REQUEST_ITEMS_MAX {
                self.small(&std::mem::take(&mut small)).await?;
                items = 0;
            }

            if is_large {
                self.one(&partition.partition_key).await?;
            } else {
                items += partition.entries;
                small.push(partition.partition_key);
            }
        }
        self.small(&small).await
    }

    /// Exports one partition of any size.
    pub(super) async fn one(&mut self, pk: &str) -> Result<(), Failure> {
        if self.takes_snapshots {
            match Snapshot::read(self.bucket, pk, self.has_tombstones, self.bar).await? {
                Some(snapshot) => return snapshot.write(&mut |line| self.emit(line)),
                None => self.takes_snapshots = false,
            }
        }

        let mut items = self.bucket.items(pk).receipts();
        if self.has_tombstones {
            items = items.tombstones();
        }
        while let Some(entry) = items.try_next().await? {
            self.bar.inc(1);
            self.emit(&line_of(pk, entry))?;
            self.rest().await;
        }
        Ok(())
    }

    /// Exports partitions that the index lists as small, with one request. A partition that turns
    /// out to be larger is read again.
    async fn small(&mut self, keys: &[String]) -> Result<(), Failure> {
        if keys.is_empty() {
            return Ok(());
        }

        // Always ask for tombstones, because they count towards the size of the server's page.
        let query = |pk| BatchRead::range(pk, KeyRange::all().limit(SMALL_ITEMS_MAX)).tombstones();
        let queries: Vec<_> = keys.iter().map(query).collect();
        let mut pages = match self.bucket.read_batch(&queries).await {
            Err(Error::ResponseTooLarge { .. }) => Vec::new().into_iter(),
            pages => pages?.into_iter(),
        };

        for pk in keys {
            let Some(page) = pages.next().filter(is_one_snapshot) else {
                self.one(pk).await?;
                continue;
            };
            let before = self.exported;
            for entry in page.items {
                self.emit(&line_of(pk, entry))?;
            }
            self.bar.inc(self.exported - before);
        }
        self.rest().await;
        Ok(())
    }

    async fn rest(&mut self) {
        let worked = self.rested.map(|rested| rested.elapsed());
        if let Some(worked) = worked.filter(|worked| *worked >= WORK_PERIOD) {
            tokio::time::sleep(worked.min(REST_MAX)).await;
            self.rested = Some(Instant::now());
        }
    }

    fn emit(&mut self, line: &Line) -> Result<(), Failure> {
        if !self.has_tombstones && line.v.iter().all(Value::is_tombstone) {
            return Ok(());
        }
        if !self.has_receipts && line.sk.starts_with(RECEIPT_PREFIX) {
            return Ok(());
        }
        (self.sink)(line)?;
        self.exported += 1;
        Ok(())
    }
}

/// Returns whether a partition's counts are small. The counts omit keys and deleted items, and may
/// be out of date, so [`is_one_snapshot`] has to check the result of the read.
fn may_be_small(partition: &PartitionCounts) -> bool {
    partition.entries <= SMALL_ITEMS_MAX && partition.bytes <= SMALL_BYTES_MAX
}

/// Returns whether `page` is a whole partition, and is so small that the server has read it from
/// one snapshot.
fn is_one_snapshot(page: &Page<Entry>) -> bool {
    let weights = page.items.iter();
    let weights = weights.map(|entry| weight(&entry.sort_key, &entry.item) as u64);
    page.next_start.is_none() && weights.sum::<u64>() <= SMALL_BYTES_MAX
}
