//! Lists the items of two buckets and their state records together, in key order.
//!
//! A bucket's index omits a partition whose items are all deleted, and Garage's index may lag
//! behind writes. So a partition is read from both buckets if either index or a record names it,
//! and an item is never assumed to be absent just because an index omits its partition. Consecutive
//! small partitions are read in one request.

use std::collections::BTreeMap;

use futures_util::future::{join, try_join};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use k2v_client::limits::PAGE_SIZE;
use k2v_client::{BatchRead, Bucket, Entry, Error, Item, KeyRange, PartitionCounts, Partitions};

use crate::decision::{Difference, Record, Side};
use crate::error::CopyError;
use crate::limits::{REQUEST_BYTES_MAX, REQUEST_PARTITIONS_MAX, SMALL_PARTITION_ITEMS};
use crate::refusal::{EMPTY_KEY, is_refusal};
use crate::report::Finding;
use crate::state::{Key, Records, State};

/// The source item, the target item and the state record for one key.
pub(crate) struct Triple {
    pub(crate) key: Key,
    pub(crate) source: Option<Item>,
    pub(crate) target: Option<Item>,
    pub(crate) record: Record,
}

/// A merged listing of the source bucket, the target bucket and the state records, in key order. It
/// keeps one page of each bucket in memory.
pub(crate) struct SideBySide<'a> {
    source: Cursor<'a>,
    target: Cursor<'a>,
    state: &'a State,
    records: Records,
    prefix: &'a str,
    partition: Option<String>,
}

/// The position of the listing in one of the two buckets.
struct Cursor<'a> {
    side: Side,
    bucket: Option<&'a Bucket>,
    partitions: Lookahead<Partitions, PartitionCounts>,
    /// The partitions to visit next, taken from the indexes of both buckets.
    upcoming: BTreeMap<String, Upcoming>,
    items: Lookahead<BoxStream<'static, Result<Entry, Error>>, Entry>,
}

enum Upcoming {
    /// The partition has already been read completely, and contains these items.
    Read(Vec<Entry>),
    /// The partition has not been read yet. The value is the number of items to request per page.
    Paged(u64),
}

struct Lookahead<S, T> {
    stream: Option<S>,
    next: Option<T>,
}

impl<'a> SideBySide<'a> {
    /// Starts a listing of the partitions whose keys begin with `prefix`. `target` is `None` if the
    /// target bucket does not exist, and is then treated as empty.
    pub(crate) fn new(
        source: &'a Bucket,
        target: Option<&'a Bucket>,
        state: &'a State,
        prefix: &'a str,
    ) -> Result<Self, CopyError> {
        let mut records = state.begin().map_err(state.failed())?;
        while records
            .next_if(|(pk, _)| pk.as_str() < prefix)
            .map_err(state.failed())?
            .is_some()
        {}
        let source = Cursor::new(Side::Source, Some(source), prefix);
        Ok(Self {
            source,
            target: Cursor::new(Side::Target, target, prefix),
            state,
            records,
            prefix,
            partition: None,
        })
    }

    /// Returns the items and the record for the next key, or `None` at the end of the listing.
    ///
    /// [`CopyError::Refused`] means that a partition cannot be read or copied. The next call then
    /// continues with the following partition.
    pub(crate) async fn next(&mut self) -> Result<Option<Triple>, CopyError> {
        loop {
            if let Some(pk) = self.partition.take() {
                let triple = self.next_in(&pk).await;
                if let Ok(Some(_)) = triple {
                    self.partition = Some(pk);
                    return triple;
                }

                // The partition has ended or failed, so skip its remaining records.
                while self
                    .records
                    .next_if(|key| key.0 == pk)
                    .map_err(self.state.failed())?
                    .is_some()
                {}
                triple?;
            }

            // The next partition is the one with the lowest key that is in either index or in the
            // records of an earlier copy.
            if self.source.upcoming.is_empty() {
                self.read_ahead().await?;
            }
            let recorded = self
                .records
                .peek()
                .map(|(pk, _)| pk)
                .filter(|pk| pk.starts_with(self.prefix));
            let Some(pk) = self
                .source
                .upcoming
                .keys()
                .take(1)
                .chain(recorded)
                .min()
                .cloned()
            else {
                return Ok(None);
            };

            self.source.enter(&pk);
            self.target.enter(&pk);
            if pk.is_empty() {
                return Err(unreadable(Side::Target, &pk, EMPTY_KEY.into()));
            }
            self.partition = Some(pk);
        }
    }

    /// Fetches the next partition keys from both indexes, and reads the small partitions in one
    /// request per bucket.
    ///
    /// Stops at the first large partition, because partitions read beyond it would become stale
    /// while the large partition is processed.
    async fn read_ahead(&mut self) -> Result<(), CopyError> {
        let mut small = Vec::new();
        while small.len() < REQUEST_PARTITIONS_MAX {
            let (source, target) =
                try_join(self.source.peek_partition(), self.target.peek_partition()).await?;
            let Some(pk) = source.into_iter().chain(target).min().cloned() else {
                break;
            };
            if [self.source.announce(&pk), self.target.announce(&pk)].contains(&false) {
                break;
            }
            small.push(
                BatchRead::range(pk, KeyRange::all().limit(SMALL_PARTITION_ITEMS)).tombstones(),
            );
        }
        try_join(
            self.source.read_small(&small),
            self.target.read_small(&small),
        )
        .await
        .map(drop)
    }

    async fn next_in(&mut self, pk: &str) -> Result<Option<Triple>, CopyError> {
        let (source, target) = join(self.source.peek_item(pk), self.target.peek_item(pk)).await;
        let recorded = self
            .records
            .peek()
            .filter(|key| key.0 == pk)
            .map(|(_, sk)| sk);
        let Some(sk) = [source?, target?, recorded].into_iter().flatten().min() else {
            return Ok(None);
        };
        let key = (pk.to_owned(), sk.clone());
        let row = self
            .records
            .next_if(|next| *next == key)
            .map_err(self.state.failed())?;
        let source = self.source.take(&key.1);
        let target = self.target.take(&key.1);
        Ok(Some(Triple {
            key,
            source,
            target,
            record: row.map_or_default(|(_, record)| record),
        }))
    }
}

impl<'a> Cursor<'a> {
    fn new(side: Side, bucket: Option<&'a Bucket>, prefix: &str) -> Self {
        let partitions = bucket.map(Bucket::partitions).map(|all| {
            if prefix.is_empty() {
                all
            } else {
                all.prefix(prefix)
            }
        });
        Self {
            side,
            bucket,
            partitions: Lookahead::new(partitions),
            upcoming: BTreeMap::new(),
            items: Lookahead::new(None),
        }
    }

    async fn peek_partition(&mut self) -> Result<Option<&String>, CopyError> {
        Ok(self
            .partitions
            .peek()
            .await
            .map_err(self.side.failed())?
            .map(|next| &next.partition_key))
    }

    /// Adds partition `pk` to `upcoming`, with a page size based on its index counts. Returns
    /// whether the partition is small enough in this bucket to share a request with other
    /// partitions.
    fn announce(&mut self, pk: &str) -> bool {
        let counts = self
            .partitions
            .next
            .take_if(|next| next.partition_key == pk);
        let (items, bytes) = counts.map_or((0, 0), |counts| (counts.entries, counts.bytes));
        // Garage limits a page only by its number of items, so derive that number from the mean
        // item size.
        let page_size = REQUEST_BYTES_MAX as u64 / (bytes / items.max(1)).max(1);
        self.upcoming
            .insert(pk.into(), Upcoming::Paged(page_size.clamp(1, PAGE_SIZE)));
        items < SMALL_PARTITION_ITEMS && bytes < (REQUEST_BYTES_MAX / REQUEST_PARTITIONS_MAX) as u64
    }

    /// Reads several small partitions in one request, and stores their items in `upcoming`.
    ///
    /// A partition that does not fit in one page is left to be read page by page later. If the
    /// server rejects the request because of one partition, the same applies to all partitions in
    /// `queries`.
    async fn read_small(&mut self, queries: &[BatchRead]) -> Result<(), CopyError> {
        let Some(bucket) = self.bucket.filter(|_| queries.len() > 1) else {
            return Ok(());
        };
        let pages = match bucket.read_batch(queries).await {
            Err(error) if is_refusal(&error) => Vec::new(),
            pages => pages.map_err(self.side.failed())?,
        };
        for (query, page) in queries
            .iter()
            .zip(pages)
            .filter(|(_, page)| page.next_start.is_none())
        {
            self.upcoming
                .insert(query.partition_key.clone(), Upcoming::Read(page.items));
        }
        Ok(())
    }

    fn enter(&mut self, pk: &str) {
        self.items = Lookahead::new(
            match self
                .upcoming
                .remove(pk)
                .unwrap_or(Upcoming::Paged(PAGE_SIZE))
            {
                Upcoming::Read(items) => Some(stream::iter(items).map(Ok).boxed()),
                Upcoming::Paged(size) => self.bucket.map(|bucket| {
                    bucket
                        .items(pk)
                        .receipts()
                        .tombstones()
                        .page_size(size)
                        .boxed()
                }),
            },
        );
    }

    async fn peek_item(&mut self, pk: &str) -> Result<Option<&String>, CopyError> {
        match self.items.peek().await {
            Ok(next) => Ok(next.map(|entry| &entry.sort_key)),
            Err(error) if is_refusal(&error) => Err(unreadable(self.side, pk, error.to_string())),
            Err(error) => Err(CopyError::Server(self.side, error)),
        }
    }

    fn take(&mut self, sk: &str) -> Option<Item> {
        self.items
            .next
            .take_if(|next| next.sort_key == sk)
            .map(|entry| entry.item)
    }
}

impl<T, S: Stream<Item = Result<T, Error>> + Unpin> Lookahead<S, T> {
    fn new(stream: Option<S>) -> Self {
        Self { stream, next: None }
    }

    async fn peek(&mut self) -> Result<Option<&T>, Error> {
        if let (None, Some(stream)) = (&self.next, &mut self.stream) {
            self.next = stream.try_next().await?;
        }
        Ok(self.next.as_ref())
    }
}

fn unreadable(side: Side, pk: &str, reason: String) -> CopyError {
    CopyError::Refused(Finding {
        pk: pk.into(),
        sk: None,
        difference: Difference::Refused(side),
        reason: Some(reason),
    })
}
