//! Lists two buckets and their records side by side, in key order.
//!
//! An index omits a partition whose items are all deleted, and Garage's may lag. So a partition is
//! read on both sides if either index or a record names it, and no item counts as absent because of
//! an index. Small partitions that follow each other are read in one request.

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

/// One key in all three places.
pub(crate) struct Triple {
    pub(crate) key: Key,
    pub(crate) source: Option<Item>,
    pub(crate) target: Option<Item>,
    pub(crate) record: Record,
}

/// The listing. It holds one page of each bucket.
pub(crate) struct SideBySide<'a> {
    source: Cursor<'a>,
    target: Cursor<'a>,
    state: &'a State,
    records: Records,
    prefix: &'a str,
    partition: Option<String>,
}

/// The position in one bucket.
struct Cursor<'a> {
    side: Side,
    bucket: Option<&'a Bucket>,
    partitions: Lookahead<Partitions, PartitionCounts>,
    /// The next partitions of both indexes.
    upcoming: BTreeMap<String, Upcoming>,
    items: Lookahead<BoxStream<'static, Result<Entry, Error>>, Entry>,
}

enum Upcoming {
    /// It has these items.
    Read(Vec<Entry>),
    /// It is to be read in pages of so many items.
    Paged(u64),
}

struct Lookahead<S, T> {
    stream: Option<S>,
    next: Option<T>,
}

impl<'a> SideBySide<'a> {
    /// A target that does not exist is empty.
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

    /// The next key. After [`CopyError::Refused`], the listing can continue with the next
    /// partition.
    pub(crate) async fn next(&mut self) -> Result<Option<Triple>, CopyError> {
        loop {
            if let Some(pk) = self.partition.take() {
                let triple = self.next_in(&pk).await;
                if let Ok(Some(_)) = triple {
                    self.partition = Some(pk);
                    return triple;
                }

                // The partition has ended or failed: skip the records that it has left.
                while self
                    .records
                    .next_if(|key| key.0 == pk)
                    .map_err(self.state.failed())?
                    .is_some()
                {}
                triple?;
            }

            // The next partition is the first that the source has, or that an earlier copy
            // recorded.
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

    /// Takes partitions from the indexes up to the first large one, so that the small ones do not
    /// grow stale behind it.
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
            record: row.map(|(_, record)| record).unwrap_or_default(),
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

    /// Makes a partition upcoming, and returns whether it is small on this side.
    fn announce(&mut self, pk: &str) -> bool {
        let counts = self
            .partitions
            .next
            .take_if(|next| next.partition_key == pk);
        let (items, bytes) = counts.map_or((0, 0), |counts| (counts.entries, counts.bytes));
        // Garage bounds a page only by its number of items, so that number follows their mean size.
        let page_size = REQUEST_BYTES_MAX as u64 / (bytes / items.max(1)).max(1);
        self.upcoming
            .insert(pk.into(), Upcoming::Paged(page_size.clamp(1, PAGE_SIZE)));
        items < SMALL_PARTITION_ITEMS && bytes < (REQUEST_BYTES_MAX / REQUEST_PARTITIONS_MAX) as u64
    }

    /// Partitions that do not come whole, or beside a refused one, stay paged.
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
                Upcoming::Paged(size) => self
                    .bucket
                    .map(|bucket| bucket.items(pk).tombstones().page_size(size).boxed()),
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
