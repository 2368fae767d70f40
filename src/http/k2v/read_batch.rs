//! ReadBatch: many ranges, read page by page while they are sent.

use super::item_json::push_item;
use super::listing::{Listing, push_bounds, push_tail, single_item};
use super::pages::{PageEnd, Pages, json_response};
use super::request::{null_is_false, parse_list, range_query};
use super::service::{Admitted, Outcome, Service};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_bool, push_optional_number, push_string};
use crate::http::limits::BATCH_QUERIES_MAX;
use serde::Deserialize;
use troupe_actors::causality::{Item, TokenKey};
use troupe_actors::ids::Partition;
use troupe_actors::limits::PARTITION_KEY_BYTES_MAX;
use troupe_actors::replication::range_read::core::{ItemFilter, ItemsReader, ReadProgress};
use troupe_actors::replication::range_read::cursor::{PageBudget, PageLimits, Selection};
use troupe_actors::replication::{ReadError, Replicas};
use troupe_actors::store::range::KeyRange;

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    let queries = parse_read_batch(request.body, &request.grant)?;
    for query in &queries {
        request.count(Some(&query.partition));
    }
    let tokens = request.control.token_key.clone();
    let pages = ReadBatchPages::new(service.readers(request)?, tokens, queries);
    Outcome::later(json_response(pages, service.response_budget(request)))
}

range_query! {
    /// A range of items to read.
    #[schemars(rename = "ReadQuery")]
    struct RawQuery {
        /// The partition.
        #[schemars(length(min = 1, max = PARTITION_KEY_BYTES_MAX))]
        partition_key: String,
        /// The maximum number of items, counted after filtering.
        #[serde(default)]
        limit: Option<u64>,
        /// Whether keys descend from `start`.
        #[serde(default, deserialize_with = "null_is_false")]
        #[schemars(with = "Option<bool>")]
        reverse: bool,
        /// Only the item `start`. It forbids `prefix`, `end`, `limit` and `reverse`.
        #[serde(default, deserialize_with = "null_is_false")]
        #[schemars(with = "Option<bool>")]
        single_item: bool,
        /// Only items that hold several values.
        #[serde(default, deserialize_with = "null_is_false")]
        #[schemars(with = "Option<bool>")]
        conflicts_only: bool,
        /// Also items that hold nothing but tombstones.
        #[serde(default, deserialize_with = "null_is_false")]
        #[schemars(with = "Option<bool>")]
        tombstones: bool,
        /// Whether each item has its `etag`.
        #[serde(default, deserialize_with = "null_is_false")]
        #[schemars(with = "Option<bool>")]
        etags: bool,
    }
}

/// One query, validated.
#[derive(Debug)]
pub(super) struct ReadQuery {
    partition: Partition,
    listing: Listing,
    range: KeyRange,
    is_single_item: bool,
    conflicts_only: bool,
    with_tombstones: bool,
    with_etags: bool,
}

/// Reads and validates the whole body.
pub(super) fn parse_read_batch(body: &[u8], grant: &Grant) -> Result<Vec<ReadQuery>, ApiError> {
    let queries: Vec<RawQuery> = parse_list(body, BATCH_QUERIES_MAX)?;
    let validated = queries.into_iter().enumerate().map(|(at, query)| {
        ReadQuery::new(query, grant).map_err(|cause| ApiError::Element { at, cause: Box::new(cause) })
    });
    validated.collect()
}

impl ReadQuery {
    fn new(mut query: RawQuery, grant: &Grant) -> Result<ReadQuery, ApiError> {
        let listing = Listing { limit: query.limit, reverse: query.reverse, ..query.take_bounds() };
        let range = if query.single_item { single_item(&listing)? } else { listing.range()? };
        Ok(ReadQuery {
            partition: grant.partition(&query.partition_key)?,
            listing,
            range,
            is_single_item: query.single_item,
            conflicts_only: query.conflicts_only,
            with_tombstones: query.tombstones,
            with_etags: query.etags,
        })
    }

    fn reader(&self) -> ItemsReader {
        let filter = ItemFilter {
            with_tombstones: self.with_tombstones,
            conflicts_only: self.conflicts_only,
            ..ItemFilter::default()
        };
        let limit = if self.is_single_item { None } else { self.listing.limit };
        ItemsReader::new(Selection::Range(self.range.clone()), filter, limit)
    }
}

/// The answers to the queries of a ReadBatch.
struct ReadBatchPages {
    replicas: Replicas,
    tokens: TokenKey,
    queries: std::vec::IntoIter<ReadQuery>,
    current: Option<CurrentQuery>,
    is_begun: bool,
}

/// The query that is being answered.
struct CurrentQuery {
    query: ReadQuery,
    reader: ItemsReader,
    has_items: bool,
}

impl ReadBatchPages {
    fn new(replicas: Replicas, tokens: TokenKey, queries: Vec<ReadQuery>) -> ReadBatchPages {
        let queries = queries.into_iter();
        ReadBatchPages { replicas, tokens, queries, current: None, is_begun: false }
    }

    /// Begins the answer to the next query; `None` after the last.
    fn begin_next(&mut self, out: &mut Vec<u8>) -> Option<CurrentQuery> {
        let query = self.queries.next()?;
        out.push(if self.is_begun { b',' } else { b'[' });
        self.is_begun = true;
        push_head(out, &query);
        let reader = query.reader();
        Some(CurrentQuery { query, reader, has_items: false })
    }
}

impl Pages for ReadBatchPages {
    async fn next_page(&mut self, out: &mut Vec<u8>, item_bytes_max: usize) -> Result<PageEnd, ReadError> {
        let limits = PageLimits { item_bytes_max, ..PageLimits::default() };
        let mut budget = PageBudget::new(limits);
        loop {
            if self.current.is_none() {
                self.current = self.begin_next(out);
            }
            let Some(CurrentQuery { query, reader, has_items }) = &mut self.current else {
                out.extend_from_slice(if self.is_begun { b"]" } else { b"[]" });
                return Ok(PageEnd::Last);
            };
            let mut emit = |sort_key: &str, item: &Item<'_>| {
                if std::mem::replace(has_items, true) {
                    out.push(b',');
                }
                push_item(out, query.partition.hash, sort_key, item, &self.tokens, query.with_etags);
            };
            match self.replicas.read_range(&query.partition, reader, limits, &mut budget, &mut emit).await? {
                ReadProgress::More => return Ok(PageEnd::More),
                ReadProgress::End => push_tail(out, None),
                ReadProgress::Limit(next_start) => push_tail(out, Some(&next_start)),
            }
            self.current = None;
            budget.take(QUERY_WEIGHT);
            if budget.is_spent() {
                return Ok(PageEnd::More);
            }
        }
    }
}

/// What a query costs a page even if it finds nothing, in bytes: its echo and its snapshot.
const QUERY_WEIGHT: usize = 256;

fn push_head(out: &mut Vec<u8>, query: &ReadQuery) {
    out.extend_from_slice(br#"{"partitionKey":"#);
    push_string(out, query.partition.key.as_str());
    out.push(b',');
    push_bounds(out, &query.listing);
    out.extend_from_slice(br#","limit":"#);
    push_optional_number(out, query.listing.limit);
    out.extend_from_slice(br#","reverse":"#);
    push_bool(out, query.listing.reverse);
    out.extend_from_slice(br#","singleItem":"#);
    push_bool(out, query.is_single_item);
    out.extend_from_slice(br#","conflictsOnly":"#);
    push_bool(out, query.conflicts_only);
    out.extend_from_slice(br#","tombstones":"#);
    push_bool(out, query.with_tombstones);
    out.extend_from_slice(br#","items":["#);
}
