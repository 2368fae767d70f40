//! ReadBatch: reads several ranges, and streams the response page by page.

use super::item_json::{ItemFields, push_item};
use super::listing::{Listing, push_bounds, push_tail, single_item};
use super::pages::{PageEnd, Pages, json_response};
use super::request::{null_is_false, parse_list, range_query};
use super::service::{Admitted, CallResult, Service};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_bool, push_optional_number, push_string};
use crate::http::limits::{BATCH_QUERIES_MAX, SIDE_BY_SIDE_MAX};
use futures_util::future::join;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::Partition;
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::{Item, TokenKey};
use troupe_data_plane::Replicas;
use troupe_quorum::ReadError;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_store::range::KeyRange;

pub(super) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
) -> Result<CallResult, ApiError> {
    let queries = request.parse(parse_read_batch).await?;
    request.count_queries(queries.iter().map(|query| &query.partition))?;
    let tokens = request.control.token_key.clone();
    let pages = ReadBatchPages::new(service.readers(request)?, tokens, queries);
    CallResult::later(json_response(pages, service.response_budget(request)))
}

range_query! {
    /// A range of items to read.
    struct RawQuery {
        partition_key: String,
        /// The maximum number of items, counted after filtering.
        limit: Option<u64>,
        /// Whether to list keys in descending order, beginning at `start`.
        #[serde(default, deserialize_with = "null_is_false")]
        reverse: bool,
        /// Whether to read only the item whose sort key is `start`. Cannot be combined with
        /// `prefix`, `end`, `limit` or `reverse`.
        #[serde(default, deserialize_with = "null_is_false")]
        single_item: bool,
        /// Whether to return only items that have several concurrent values.
        #[serde(default, deserialize_with = "null_is_false")]
        conflicts_only: bool,
        /// Whether to include deleted items, which contain only tombstones.
        #[serde(default, deserialize_with = "null_is_false")]
        tombstones: bool,
        /// Whether to include each item's `etag` in the response.
        #[serde(default, deserialize_with = "null_is_false")]
        etags: bool,
        /// Whether to omit the items' values (`v`) from the response.
        #[serde(default, deserialize_with = "null_is_false")]
        keys_only: bool,
    }
}

/// A validated query of a ReadBatch request.
#[derive(Debug)]
pub struct ReadQuery {
    partition: Partition,
    listing: Listing,
    range: KeyRange,
    is_single_item: bool,
    conflicts_only: bool,
    with_tombstones: bool,
    fields: ItemFields,
}

/// Parses and validates all queries in the body of a ReadBatch request.
pub fn parse_read_batch(body: &[u8], grant: &Grant) -> Result<Vec<ReadQuery>, ApiError> {
    let queries: Vec<RawQuery> = parse_list(body, BATCH_QUERIES_MAX)?;
    let length = queries.len();
    let validated = queries.into_iter().enumerate().map(|(at, query)| {
        ReadQuery::new(query, grant).map_err(|cause| cause.in_element(at, length))
    });
    validated.collect()
}

impl ReadQuery {
    fn new(mut query: RawQuery, grant: &Grant) -> Result<ReadQuery, ApiError> {
        let listing = Listing {
            limit: query.limit,
            reverse: query.reverse,
            ..query.take_bounds()
        };
        let range = if query.single_item {
            single_item(&listing)?
        } else {
            listing.range()?
        };
        Ok(ReadQuery {
            partition: grant.partition(&query.partition_key)?,
            listing,
            range,
            is_single_item: query.single_item,
            conflicts_only: query.conflicts_only,
            with_tombstones: query.tombstones,
            fields: ItemFields {
                etag: query.etags,
                values: !query.keys_only,
            },
        })
    }

    fn reader(&self) -> ItemsReader {
        let filter = ItemFilter {
            with_tombstones: self.with_tombstones,
            conflicts_only: self.conflicts_only,
            ..ItemFilter::default()
        };
        let limit = if self.is_single_item {
            None
        } else {
            self.listing.limit
        };
        ItemsReader::new(Selection::Range(self.range.clone()), filter, limit)
    }
}

/// Generates the response to a ReadBatch, page by page.
///
/// Queries of the same partition are read together as a *group*, so that they share a read
/// snapshot. The following partitions are read ahead concurrently, within the remaining space of
/// the page. Results that were read ahead but not used are discarded at the end of the page,
/// because no memory budget accounts for them.
struct ReadBatchPages {
    replicas: Replicas,
    tokens: TokenKey,
    queries: Vec<ReadQuery>,
    /// The index in `queries` of the query whose result is being written.
    at: usize,
    /// The reader of the current query, if part of that query's result has already been written.
    reader: Option<ItemsReader>,
    /// Whether queries of one partition are read together even if queries of other partitions lie
    /// between them. True only for the first page, and only if the whole request may fit into that
    /// page. Later pages would discard most of what they read this way.
    groups_across: bool,
    /// The number of equal parts into which a page is divided for reading ahead, one part per
    /// partition. Halved when a partition's results do not fit into their part, and doubled after
    /// each page.
    parts: usize,
}

/// The complete or partial result of a query that was read before the response reached that query.
struct EarlyAnswer {
    json: Vec<u8>,
    /// The reader with which to continue if the result is partial.
    reader: Option<ItemsReader>,
    progress: ReadProgress,
}

impl ReadBatchPages {
    fn new(replicas: Replicas, tokens: TokenKey, queries: Vec<ReadQuery>) -> ReadBatchPages {
        let groups_across = queries.len() <= PAGE_ITEMS_MAX;
        ReadBatchPages {
            replicas,
            tokens,
            queries,
            at: 0,
            reader: None,
            groups_across,
            parts: SIDE_BY_SIDE_MAX,
        }
    }

    /// Returns the indexes of the current query and of the later queries of the same partition that
    /// are read together with it. Queries that already have a result in `early` are left out.
    fn group(&self, early: &BTreeMap<usize, EarlyAnswer>) -> Vec<usize> {
        let partition = self.queries[self.at].partition.hash;
        let is_member =
            |at: &usize| self.queries[*at].partition.hash == partition && !early.contains_key(at);
        let next = (self.at..self.queries.len()).take(PAGE_ITEMS_MAX);
        if self.groups_across {
            next.filter(is_member).collect()
        } else {
            next.take_while(is_member).collect()
        }
    }

    /// Returns the indexes of the queries to read ahead, from at most `partitions_max` partitions
    /// other than the current one. A query is never read before an earlier query of the same
    /// partition.
    fn ahead(&self, early: &BTreeMap<usize, EarlyAnswer>, partitions_max: usize) -> Vec<usize> {
        let current = self.queries[self.at].partition.hash;
        let mut partitions = BTreeSet::from([current]);
        let mut ahead = Vec::new();
        let mut end = self.at;
        for run in self.queries[self.at..].chunk_by(|a, b| a.partition.hash == b.partition.hash) {
            let start = end;
            end += run.len();
            let partition = run[0].partition.hash;
            let is_repeated = start > self.at && partitions.contains(&partition);
            if end - self.at > PAGE_ITEMS_MAX || (is_repeated && !self.groups_across) {
                break;
            }
            let has_room = is_repeated || partitions.len() <= partitions_max;
            if has_room && partition != current && !early.contains_key(&start) {
                partitions.insert(partition);
                ahead.extend(start..end);
            }
        }
        ahead
    }

    /// Reads the current query and appends its items to `out`. Also reads ahead for later queries,
    /// and stores their results in `early`.
    async fn read_next(
        &mut self,
        out: &mut Vec<u8>,
        early: &mut BTreeMap<usize, EarlyAnswer>,
        limits: PageLimits,
        budget: &mut PageBudget,
    ) -> Result<ReadProgress, ReadError> {
        let mut reader = self.reader.take();
        // Do not read ahead for a query that has filled a page, because it is likely to fill the
        // next page too.
        let ahead = if reader.is_none() {
            self.ahead(early, budget.parts_left(self.parts))
        } else {
            Vec::new()
        };
        let queries = ahead
            .iter()
            .map(|&at| (at, &self.queries[at].partition, self.queries[at].reader()));
        let render = |at: usize, sort_key: &str, item: &Item<'_>| {
            let ReadQuery {
                partition, fields, ..
            } = &self.queries[at];
            let mut json = Vec::new();
            push_item(
                &mut json,
                partition.hash,
                sort_key,
                item,
                &self.tokens,
                *fields,
            );
            json
        };

        // The current partition's queries get their own budget, so that the end of a page does not
        // split them.
        let mut own = PageBudget::new(limits);
        let (progress, answers) = join(
            self.read_group(&mut reader, out, early, limits, &mut own),
            self.replicas
                .read_side_by_side(queries.collect(), budget, render),
        )
        .await;
        budget.take_used(&own, limits);
        self.reader = reader;

        if answers.len() < ahead.len() {
            self.parts /= 2;
        }
        for (at, (items, progress)) in answers {
            early.insert(
                at,
                EarlyAnswer {
                    json: items.join(&b','),
                    reader: None,
                    progress,
                },
            );
        }
        progress
    }

    /// Reads the current query together with later queries of the same partition. Appends the
    /// current query's items to `out`, and stores the results of the later queries in `early`.
    async fn read_group(
        &self,
        reader: &mut Option<ItemsReader>,
        out: &mut Vec<u8>,
        early: &mut BTreeMap<usize, EarlyAnswer>,
        limits: PageLimits,
        budget: &mut PageBudget,
    ) -> Result<ReadProgress, ReadError> {
        let group = self.group(early);
        let mut readers: Vec<ItemsReader> =
            group.iter().map(|at| self.queries[*at].reader()).collect();
        if let Some(reader) = reader.take() {
            readers[0] = reader;
        }

        let mut has_items: Vec<bool> = readers.iter().map(|reader| reader.emitted() > 0).collect();
        let mut jsons = vec![Vec::new(); group.len() - 1];
        let partition = &self.queries[self.at].partition;
        let mut emit = |member: usize, sort_key: &str, item: &Item<'_>| {
            let json = if member == 0 {
                &mut *out
            } else {
                &mut jsons[member - 1]
            };
            if has_items[member] {
                json.push(b',');
            }
            has_items[member] = true;
            push_item(
                json,
                partition.hash,
                sort_key,
                item,
                &self.tokens,
                self.queries[group[member]].fields,
            );
        };

        let read = self
            .replicas
            .read_ranges(partition, &mut readers, limits, budget, &mut emit)
            .await;
        // Hand the reader back before returning any error, because the read is resumed after
        // `TooLarge`.
        let mut readers = readers.into_iter();
        *reader = readers.next();
        let mut results = read?;

        if results.len() < group.len() || results.last() == Some(&ReadProgress::More) {
            // The group did not fit into the page. Keep only the results of consecutive queries, so
            // that the later queries can be read again together with their neighbours.
            let adjacent = group
                .iter()
                .zip(self.at..)
                .take_while(|(at, next)| *at == next)
                .count();
            results.truncate(adjacent);
        }

        let mut results = results.into_iter();
        let progress = results.next().unwrap_or(ReadProgress::More);
        for ((at, json), (reader, progress)) in
            group[1..].iter().zip(jsons).zip(readers.zip(results))
        {
            early.insert(
                *at,
                EarlyAnswer {
                    json,
                    reader: Some(reader),
                    progress,
                },
            );
        }
        Ok(progress)
    }

    async fn write_page(
        &mut self,
        out: &mut Vec<u8>,
        limits: PageLimits,
    ) -> Result<PageEnd, ReadError> {
        let mut budget = PageBudget::new(limits);
        let mut early = BTreeMap::new();
        while let Some(query) = self.queries.get(self.at) {
            let answer: Option<EarlyAnswer> = early.remove(&self.at);
            if answer.is_none() && budget.is_spent() {
                return Ok(PageEnd::More);
            }

            if self.reader.is_none() {
                out.push(if self.at == 0 { b'[' } else { b',' });
                push_head(out, query);
            }
            let progress = match answer {
                Some(EarlyAnswer {
                    json,
                    reader,
                    progress,
                }) => {
                    out.extend_from_slice(&json);
                    self.reader = reader;
                    progress
                }
                None => self.read_next(out, &mut early, limits, &mut budget).await?,
            };

            match progress {
                ReadProgress::More => return Ok(PageEnd::More),
                ReadProgress::End => push_tail(out, None),
                ReadProgress::Limit(next_start) => push_tail(out, Some(&next_start)),
            }
            self.at += 1;
            self.reader = None;
            budget.take(QUERY_WEIGHT);
        }

        out.extend_from_slice(if self.at == 0 { b"[]" } else { b"]" });
        Ok(PageEnd::Last)
    }
}

impl Pages for ReadBatchPages {
    async fn next_page(
        &mut self,
        out: &mut Vec<u8>,
        item_bytes_max: usize,
    ) -> Result<PageEnd, ReadError> {
        let end = self
            .write_page(
                out,
                PageLimits {
                    item_bytes_max,
                    ..PageLimits::default()
                },
            )
            .await;
        self.groups_across = false;
        self.parts = (self.parts * 2).clamp(1, SIDE_BY_SIDE_MAX);
        end
    }
}

/// The bytes charged to a page's budget for each query, even if it finds no items. Accounts for the
/// query's read snapshot and for echoing its parameters in the response.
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
