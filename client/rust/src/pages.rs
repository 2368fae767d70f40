//! Streams that list items or partitions by fetching one page at a time. Only one page is kept in
//! memory.

use crate::batch::{self, BatchRead, PartitionCounts, parse_keys};
use crate::bucket::Bucket;
use crate::call::Call;
use crate::error::{Error, InvalidResponse};
use crate::item::Entry;
use crate::limits;
use crate::range::{KeyRange, Page};
use crate::receipts::skip_receipts;
use futures_util::stream::{self, BoxStream, Stream};
use futures_util::{StreamExt, TryStreamExt};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A stream that fetches the pages of a listing one after another, and yields their results
/// individually.
struct Pages<T>(BoxStream<'static, Result<T, Error>>);

impl<T: Send + 'static> Pages<T> {
    fn new<F>(
        range: KeyRange,
        page_size: u64,
        fetch: impl Fn(KeyRange) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Page<T>, Error>> + Send + 'static,
    {
        let pages = stream::try_unfold(Cursor::new(range, page_size), move |mut cursor| {
            let fetching = cursor.next_page().map(&fetch);
            async move {
                let Some(fetching) = fetching else {
                    return Ok(None);
                };
                let items = match fetching.await {
                    Ok(page) => cursor
                        .advance(page.items.len(), page.next_start)
                        .map(|()| page.items)?,
                    Err(Error::ResponseTooLarge { .. }) if cursor.shrink() => Vec::new(),
                    Err(error) => return Err(error),
                };
                Ok(Some((stream::iter(items).map(Ok), cursor)))
            }
        });
        Self(pages.try_flatten().boxed())
    }
}

impl<T> fmt::Debug for Pages<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").finish_non_exhaustive()
    }
}

macro_rules! range_methods {
    ($range:ident $(. $field:ident)*) => {
        /// Restricts the listing to keys that begin with `prefix`.
        pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
            self.$range$(.$field)*.prefix = Some(prefix.into());
            self
        }

        /// Starts the listing at the key `start`, inclusive.
        pub fn start(mut self, start: impl Into<String>) -> Self {
            self.$range$(.$field)*.start = Some(start.into());
            self
        }

        /// Ends the listing at the key `end`, exclusive.
        pub fn end(mut self, end: impl Into<String>) -> Self {
            self.$range$(.$field)*.end = Some(end.into());
            self
        }

        /// Sets the maximum total number of results, over all pages.
        pub fn limit(mut self, limit: u64) -> Self {
            self.$range$(.$field)*.limit = Some(limit);
            self
        }

        /// Lists keys in descending order.
        pub fn reverse(mut self) -> Self {
            self.$range$(.$field)*.reverse = true;
            self
        }

        /// Replaces the listing's prefix, start, end, limit and direction with the settings of
        /// `range`.
        pub fn range(mut self, range: KeyRange) -> Self {
            self.$range$(.$field)* = range;
            self
        }

        /// Lists or counts the [receipts](crate::RECEIPT_PREFIX) of local copies like other items.
        pub fn receipts(mut self) -> Self {
            self.with_receipts = true;
            self
        }

        /// Sets the number of results per request (default 1,000). If a page exceeds
        /// [`response_bytes_max`](crate::ClientBuilder::response_bytes_max), the page size is
        /// halved until the page fits.
        pub fn page_size(mut self, page_size: u64) -> Self {
            self.page_size = page_size;
            self
        }
    };
}

/// The items of a partition, as a stream; made by [`Bucket::items`].
///
/// Set the range first: it is fixed when the stream is first polled. The stream ends after an
/// error.
#[derive(Debug)]
#[must_use = "a stream does nothing until it is polled"]
pub struct Items {
    bucket: Bucket,
    query: BatchRead,
    with_receipts: bool,
    page_size: u64,
    pages: Option<Pages<Entry>>,
}

impl Items {
    range_methods!(query.range);

    /// Restricts the listing to items that have several concurrent values.
    pub fn conflicts_only(mut self) -> Self {
        self.query.conflicts_only = true;
        self
    }

    /// Makes the listing include deleted items, which contain only tombstones.
    pub fn tombstones(mut self) -> Self {
        self.query.tombstones = true;
        self
    }

    /// Includes the ETag of each item.
    pub fn etags(mut self) -> Self {
        self.query.etags = true;
        self
    }

    /// Converts the listing into a stream of sort keys only, for which Troupe sends no values. The
    /// new stream begins at the start of the range, even if items were already read.
    pub fn keys(self) -> BoxStream<'static, Result<String, Error>> {
        let Self {
            bucket,
            query,
            with_receipts,
            page_size,
            ..
        } = self;
        let pages = Pages::new(query.range.clone(), page_size, move |range| {
            let call = Call::read_keys(
                &bucket.name,
                &BatchRead {
                    range: range.clone(),
                    ..query.clone()
                },
            );
            let client = bucket.client.clone();
            async move {
                let page = client.send(&call?).await?.json(parse_keys)?;
                if with_receipts {
                    return Ok(page);
                }
                Ok(skip_receipts(page, &range, String::as_str))
            }
        });
        pages.0
    }

    fn begin(&self) -> Pages<Entry> {
        let bucket = self.bucket.clone();
        let query = self.query.clone();
        let with_receipts = self.with_receipts;
        Pages::new(query.range.clone(), self.page_size, move |range| {
            let bucket = bucket.clone();
            let query = BatchRead {
                range,
                ..query.clone()
            };
            async move {
                let page = bucket
                    .read_batch(std::slice::from_ref(&query))
                    .await?
                    .remove(0);
                if with_receipts {
                    return Ok(page);
                }
                Ok(skip_receipts(page, &query.range, |entry| &entry.sort_key))
            }
        })
    }
}

impl Stream for Items {
    type Item = Result<Entry, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let pages = self.pages.take().unwrap_or_else(|| self.begin());
        self.pages.insert(pages).0.poll_next_unpin(cx)
    }
}

/// The partitions of a bucket, as a stream; made by [`Bucket::partitions`].
///
/// Set the range first: it is fixed when the stream is first polled. The stream ends after an
/// error.
#[derive(Debug)]
#[must_use = "a stream does nothing until it is polled"]
pub struct Partitions {
    bucket: Bucket,
    range: KeyRange,
    with_receipts: bool,
    page_size: u64,
    pages: Option<Pages<PartitionCounts>>,
}

impl Partitions {
    range_methods!(range);

    fn begin(&self) -> Pages<PartitionCounts> {
        let bucket = self.bucket.clone();
        let with_receipts = self.with_receipts;
        Pages::new(self.range.clone(), self.page_size, move |range| {
            let call = Call::list_partitions(&bucket.name, &range, with_receipts);
            bucket.read(call, |answer| answer.json(batch::parse))
        })
    }
}

impl Stream for Partitions {
    type Item = Result<PartitionCounts, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let pages = self.pages.take().unwrap_or_else(|| self.begin());
        self.pages.insert(pages).0.poll_next_unpin(cx)
    }
}

impl Bucket {
    /// The items of a partition, in key order, fetched page by page.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use futures_util::TryStreamExt;
    /// let mut items = bucket.items("log").prefix("2026-");
    /// while let Some(entry) = items.try_next().await? {
    ///     println!("{}: {:?}", entry.sort_key, entry.item.values);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn items(&self, pk: impl Into<String>) -> Items {
        Items {
            bucket: self.clone(),
            query: BatchRead::range(pk, KeyRange::all()),
            with_receipts: false,
            page_size: limits::PAGE_SIZE,
            pages: None,
        }
    }

    /// The partitions of the bucket that hold at least one value, in key order, fetched page by
    /// page.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use futures_util::TryStreamExt;
    /// let bytes = bucket
    ///     .partitions()
    ///     .try_fold(0, |sum, partition| async move { Ok(sum + partition.bytes) })
    ///     .await?;
    /// println!("the bucket holds {bytes} bytes");
    /// # Ok(())
    /// # }
    /// ```
    pub fn partitions(&self) -> Partitions {
        Partitions {
            bucket: self.clone(),
            range: KeyRange::all(),
            with_receipts: false,
            page_size: limits::PAGE_SIZE,
            pages: None,
        }
    }
}

/// The position of a listing, which determines its next page.
///
/// The range advances with each page: `start` is the next key, and `limit` the number of results
/// still wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Cursor {
    rest: KeyRange,
    page_size: u64,
    is_at_end: bool,
}

impl Cursor {
    fn new(range: KeyRange, page_size: u64) -> Self {
        let is_at_end = range.limit == Some(0);
        Self {
            rest: range,
            page_size: page_size.max(1),
            is_at_end,
        }
    }

    /// Returns the key range to request for the next page, or `None` if the listing is complete.
    fn next_page(&self) -> Option<KeyRange> {
        if self.is_at_end {
            return None;
        }
        let limit = self
            .rest
            .limit
            .map_or(self.page_size, |wanted| wanted.min(self.page_size));
        Some(KeyRange {
            limit: Some(limit),
            ..self.rest.clone()
        })
    }

    /// Advances the cursor past a page that had `received` results. Fails if `next_start` is not
    /// beyond the start of that page, because the listing would then never end.
    fn advance(
        &mut self,
        received: usize,
        next_start: Option<String>,
    ) -> Result<(), InvalidResponse> {
        if let (Some(start), Some(next)) = (&self.rest.start, &next_start) {
            let moves_on = if self.rest.reverse {
                next < start
            } else {
                next > start
            };
            if !moves_on {
                return Err(InvalidResponse::NoProgress);
            }
        }
        let received = u64::try_from(received).unwrap_or(u64::MAX);
        self.rest.limit = self
            .rest
            .limit
            .map(|wanted| wanted.saturating_sub(received));
        self.is_at_end = next_start.is_none() || self.rest.limit == Some(0);
        self.rest.start = next_start.or_else(|| self.rest.start.take());
        Ok(())
    }

    /// Halves the page size after a page was too large. Returns false if the size is already 1.
    fn shrink(&mut self) -> bool {
        let can_shrink = self.page_size > 1;
        self.page_size = (self.page_size / 2).max(1);
        can_shrink
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn pages_follow_each_other_until_the_limit() {
        let mut cursor = Cursor::new(KeyRange::all().prefix("p").limit(25), 10);
        assert_eq!(
            cursor.next_page(),
            Some(KeyRange::all().prefix("p").limit(10))
        );
        cursor.advance(10, Some("p1".into())).unwrap();
        assert_eq!(
            cursor.next_page(),
            Some(KeyRange::all().prefix("p").start("p1").limit(10))
        );
        cursor.advance(10, Some("p2".into())).unwrap();
        assert_eq!(
            cursor.next_page(),
            Some(KeyRange::all().prefix("p").start("p2").limit(5))
        );
        cursor.advance(5, Some("p3".into())).unwrap();
        assert_eq!(cursor.next_page(), None);
    }

    #[test]
    fn a_limit_of_zero_asks_for_nothing() {
        assert_eq!(Cursor::new(KeyRange::all().limit(0), 10).next_page(), None);
    }

    #[test]
    fn pages_that_are_too_large_are_halved_down_to_one_item() {
        let mut cursor = Cursor::new(KeyRange::all(), 3);
        assert!(cursor.shrink());
        assert_eq!(cursor.next_page(), Some(KeyRange::all().limit(1)));
        assert!(!cursor.shrink());
    }

    #[test]
    fn a_server_that_does_not_advance_is_an_error() {
        let from_b = KeyRange::all().start("b");
        for (range, next_start) in [
            (from_b.clone(), "b"),
            (from_b.clone(), "a"),
            (from_b.clone().reverse(), "b"),
            (from_b.reverse(), "c"),
        ] {
            let advanced = Cursor::new(range, 10).advance(1, Some(next_start.into()));
            assert!(
                matches!(advanced, Err(InvalidResponse::NoProgress)),
                "{next_start}"
            );
        }
    }

    /// Lists `keys` as a server would.
    fn serve(keys: &BTreeSet<String>, range: &KeyRange) -> (Vec<String>, Option<String>) {
        let (low, high) = if range.reverse {
            (&range.end, &range.start)
        } else {
            (&range.start, &range.end)
        };
        let is_held = |key: &&String| {
            let above = low.as_ref().is_none_or(|low| {
                if range.reverse {
                    *key > low
                } else {
                    *key >= low
                }
            });
            let below = high.as_ref().is_none_or(|high| {
                if range.reverse {
                    *key <= high
                } else {
                    *key < high
                }
            });
            above && below
        };
        let mut listed: Vec<String> = keys.iter().filter(is_held).cloned().collect();
        if range.reverse {
            listed.reverse();
        }
        let limit = range
            .limit
            .map_or(usize::MAX, |limit| usize::try_from(limit).unwrap());
        let rest = listed.split_off(limit.min(listed.len()));
        (listed, rest.into_iter().next())
    }

    fn key() -> impl Strategy<Value = String> {
        "[a-c]{1,3}"
    }

    proptest! {
        #[test]
        fn pages_of_any_size_add_up_to_the_whole(
            keys in prop::collection::btree_set(key(), 0..20),
            start in prop::option::of(key()),
            end in prop::option::of(key()),
            limit in prop::option::of(0_u64..20),
            reverse in any::<bool>(),
            page_size in 0_u64..8,
        ) {
            let range = KeyRange { prefix: None, start, end, limit, reverse };
            let (whole, _) = serve(&keys, &range);
            let mut cursor = Cursor::new(range, page_size);
            let mut collected = Vec::new();
            while let Some(page) = cursor.next_page() {
                let (items, next_start) = serve(&keys, &page);
                cursor.advance(items.len(), next_start).unwrap();
                collected.extend(items);
            }
            prop_assert_eq!(collected, whole);
        }
    }
}
