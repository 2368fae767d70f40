//! Lists two buckets and their records side by side, in key order.
//!
//! An index omits a partition whose items are all deleted, and Garage's may lag. So a partition is read on both sides if
//! either index or a record names it, and no item counts as absent because of an index.

use futures_util::future::{join, try_join};
use futures_util::{Stream, TryStreamExt};
use k2v_client::limits::PAGE_SIZE;
use k2v_client::{Bucket, Entry, Error, Item, Items, PartitionCounts, Partitions};

use crate::decision::{Difference, Record};
use crate::error::{CopyError, Side};
use crate::limits::REQUEST_BYTES_MAX;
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
    items: Lookahead<Items, Entry>,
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
        while records.next_if(|(pk, _)| pk.as_str() < prefix).map_err(state.failed())?.is_some() {}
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

    /// The next key. After [`CopyError::Refused`], the listing can continue with the next partition.
    pub(crate) async fn next(&mut self) -> Result<Option<Triple>, CopyError> {
        loop {
            if let Some(pk) = self.partition.take() {
                let triple = self.next_in(&pk).await;
                if let Ok(Some(_)) = triple {
                    self.partition = Some(pk);
                    return triple;
                }
                while self.records.next_if(|key| key.0 == pk).map_err(self.state.failed())?.is_some() {}
                triple?;
            }
            let (source, target) =
                try_join(self.source.peek_partition(), self.target.peek_partition()).await?;
            let recorded = self.records.peek().map(|(pk, _)| pk).filter(|pk| pk.starts_with(self.prefix));
            let Some(pk) = [source, target, recorded].into_iter().flatten().min().cloned() else {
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

    async fn next_in(&mut self, pk: &str) -> Result<Option<Triple>, CopyError> {
        let (source, target) = join(self.source.peek_item(pk), self.target.peek_item(pk)).await;
        let recorded = self.records.peek().filter(|key| key.0 == pk).map(|(_, sk)| sk);
        let Some(sk) = [source?, target?, recorded].into_iter().flatten().min() else { return Ok(None) };
        let key = (pk.to_owned(), sk.clone());
        let row = self.records.next_if(|next| *next == key).map_err(self.state.failed())?;
        let (source, target) = (self.source.take(&key.1), self.target.take(&key.1));
        Ok(Some(Triple { key, source, target, record: row.map(|(_, record)| record).unwrap_or_default() }))
    }
}

impl<'a> Cursor<'a> {
    fn new(side: Side, bucket: Option<&'a Bucket>, prefix: &str) -> Self {
        let partitions = bucket
            .map(Bucket::partitions)
            .map(|all| if prefix.is_empty() { all } else { all.prefix(prefix) });
        Self { side, bucket, partitions: Lookahead::new(partitions), items: Lookahead::new(None) }
    }

    async fn peek_partition(&mut self) -> Result<Option<&String>, CopyError> {
        Ok(self.partitions.peek().await.map_err(self.side.failed())?.map(|next| &next.partition_key))
    }

    /// Garage bounds a page only by its number of items, so that number follows their mean size.
    fn enter(&mut self, pk: &str) {
        let counts = self.partitions.next.take_if(|next| next.partition_key == pk);
        let item_bytes = counts.map_or(0, |counts| counts.bytes / counts.entries.max(1));
        let page_size = (REQUEST_BYTES_MAX as u64 / item_bytes.max(1)).clamp(1, PAGE_SIZE);
        self.items =
            Lookahead::new(self.bucket.map(|bucket| bucket.items(pk).tombstones().page_size(page_size)));
    }

    async fn peek_item(&mut self, pk: &str) -> Result<Option<&String>, CopyError> {
        match self.items.peek().await {
            Ok(next) => Ok(next.map(|entry| &entry.sort_key)),
            Err(error) if is_refusal(&error) => Err(unreadable(self.side, pk, error.to_string())),
            Err(error) => Err(CopyError::Server(self.side, error)),
        }
    }

    fn take(&mut self, sk: &str) -> Option<Item> {
        self.items.next.take_if(|next| next.sort_key == sk).map(|entry| entry.item)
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
