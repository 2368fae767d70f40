//! DeleteBatch: deletes every item of a range. Each tombstone replaces exactly the values that were
//! read, so a value that is written concurrently survives. Queries with `ordered` are run by
//! [`ordered_deletion`] instead.

use super::hang_up::despite_hang_up;
use super::listing::{Listing, push_bounds, single_item};
use super::ordered_deletion;
use super::request::{null_is_false, parse_list, range_query};
use super::service::{Admitted, CallResult, Service, json_ok};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_bool, push_list, push_number, push_string};
use crate::http::limits::{BATCH_QUERIES_MAX, SIDE_BY_SIDE_MAX};
use crate::http::response_budget::ResponseBudget;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::Partition;
use troupe_base::limits::PAGE_BYTES_MAX;
use troupe_causality::Item;
use troupe_data_plane::Replicas;
use troupe_quorum::page::items::{ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits};
use troupe_quorum::range_read::{deletion, tombstone};
use troupe_shard::{BatchPart, ItemWrite, WriteError};
use troupe_store::range::KeyRange;
use troupe_transactions::batch_gate::RunningBatch;

pub(super) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
) -> Result<CallResult, ApiError> {
    let queries = request.parse(parse_delete_batch).await?;
    request.count_queries(queries.iter().map(|query| &query.partition))?;
    let transactor = service.transactor(request, &request.grant);
    let service = service.clone();
    CallResult::later(async move {
        // Hide the counts from a caller without read permission, who could otherwise discover sort
        // keys by narrowing the range.
        let grant = &transactor.grant;
        let shows_counts = grant.may_read();
        if shows_counts {
            grant.require_read()?;
        }

        let mut counts = if queries.iter().any(|query| query.is_ordered) {
            ordered_deletion::delete(&transactor, &queries).await?
        } else {
            delete_batch(&service, grant, &transactor.memory, &queries).await?
        };
        if !shows_counts {
            counts.fill(0);
        }
        Ok(json_ok(delete_batch_answer(&queries, &counts)))
    })
}

range_query! {
    /// A range of items to delete. Unknown fields are rejected, because ignoring a misspelt bound
    /// would delete more than intended.
    #[serde(deny_unknown_fields)]
    struct RawQuery {
        partition_key: String,
        /// Whether to delete only the item whose sort key is `start`. Cannot be combined with
        /// `prefix` or `end`.
        #[serde(default, deserialize_with = "null_is_false")]
        single_item: bool,
        /// Whether to delete with transactions, and to skip receipts. It must be the same in all
        /// queries of a request.
        #[serde(default, deserialize_with = "null_is_false")]
        ordered: bool,
    }
}

/// A validated query of a DeleteBatch request.
#[derive(Debug)]
pub struct DeleteQuery {
    pub(super) partition: Partition,
    pub(super) listing: Listing,
    pub(super) range: KeyRange,
    pub(super) is_single_item: bool,
    is_ordered: bool,
}

impl DeleteQuery {
    fn new(mut query: RawQuery, grant: &Grant) -> Result<DeleteQuery, ApiError> {
        let listing = query.take_bounds();
        let range = if query.single_item {
            single_item(&listing)?
        } else {
            listing.range_to_delete()?
        };
        let partition = grant.partition(&query.partition_key)?;
        Ok(DeleteQuery {
            partition,
            listing,
            range,
            is_single_item: query.single_item,
            is_ordered: query.ordered,
        })
    }
}

/// Parses and validates all queries in the body of a DeleteBatch request.
pub fn parse_delete_batch(body: &[u8], grant: &Grant) -> Result<Vec<DeleteQuery>, ApiError> {
    let queries: Vec<RawQuery> = parse_list(body, BATCH_QUERIES_MAX)?;
    if queries.iter().any(|one| one.ordered != queries[0].ordered) {
        return Err(ApiError::Field {
            name: "ordered",
            rule: "must be the same in all queries: send two requests",
        });
    }

    let length = queries.len();
    let validated = queries.into_iter().enumerate().map(|(at, query)| {
        DeleteQuery::new(query, grant).map_err(|cause| cause.in_element(at, length))
    });
    validated.collect()
}

/// Runs the queries of a DeleteBatch and returns the number of deleted items for each query. Small
/// queries run concurrently, and a large query runs page by page, so memory use does not depend on
/// the number of deleted items.
async fn delete_batch(
    service: &Service,
    grant: &Grant,
    memory: &ResponseBudget,
    queries: &[DeleteQuery],
) -> Result<Vec<u64>, ApiError> {
    let mut call = DeleteCall {
        service,
        grant,
        running: None,
    };
    let mut counts = Vec::new();
    let mut width = SIDE_BY_SIDE_MAX;
    while let rest @ [first, others @ ..] = &queries[counts.len()..] {
        let next = &rest[..rest.len().min(width)];
        let small = if others.is_empty() {
            Vec::new()
        } else {
            call.delete_small(next).await?
        };

        // More queries are tried at once while all of them fit into a page, and fewer otherwise.
        let all_fit = small.len() == next.len();
        width = if all_fit { width * 2 } else { width / 2 };
        width = width.clamp(2, SIDE_BY_SIDE_MAX);

        if small.is_empty() {
            counts.push(call.delete_range(memory, first).await?);
        }
        counts.extend(small);
    }

    if let Some(batch) = call.running
        && service.replicas.was_cut_off(&batch)
    {
        return Err(ApiError::BatchCutOff);
    }
    Ok(counts)
}

/// Builds the JSON body of a DeleteBatch response, which lists each query with the number of items
/// that it deleted.
pub fn delete_batch_answer(queries: &[DeleteQuery], counts: &[u64]) -> Vec<u8> {
    let mut out = Vec::new();
    push_list(
        &mut out,
        queries.iter().zip(counts),
        |out, (query, deleted)| {
            push_answer(out, query, *deleted);
        },
    );
    out
}

/// The state of a DeleteBatch request in progress.
struct DeleteCall<'c> {
    service: &'c Service,
    grant: &'c Grant,
    /// Registers the request as a batch write in progress. Set just before the first page of
    /// tombstones is written. From then on, no error may tell the client that nothing was deleted.
    running: Option<Arc<RunningBatch>>,
}

impl DeleteCall<'_> {
    /// Reads the queries concurrently, and deletes the items of as many leading queries as fit into
    /// one page together. Returns the number of deleted items for each of these queries. The list
    /// is empty if the first query did not fit or could not be read.
    async fn delete_small(&mut self, queries: &[DeleteQuery]) -> Result<Vec<u64>, ApiError> {
        tokio::task::yield_now().await;
        let readers = (0..)
            .zip(queries)
            .map(|(at, query)| (at, &query.partition, deletion(query.range.clone())));
        let render =
            |at: usize, key: &str, item: &Item<'_>| tombstone(&queries[at].partition, key, item);
        let budget = &mut PageBudget::new(PageLimits::default());
        let mut answers = self
            .service
            .replicas
            .read_side_by_side(readers.collect(), budget, render)
            .await;

        let mut counts = Vec::new();
        let mut keys = BTreeSet::new();
        let mut tombstones = Vec::new();
        while let Some((found, _)) = answers.remove(&counts.len()) {
            let mut found = found.into_iter().collect::<Result<Vec<_>, _>>()?;
            // If queries overlap, the item is deleted by, and counted for, the first query that
            // matches it.
            found.retain(|write| keys.insert((write.partition.hash, write.sort_key.clone())));
            counts.push(found.len() as u64);
            tombstones.extend(found);
        }

        self.write(tombstones).await?;
        Ok(counts)
    }

    /// Deletes all items in the query's range, page by page, and returns their number.
    async fn delete_range(
        &mut self,
        memory: &ResponseBudget,
        query: &DeleteQuery,
    ) -> Result<u64, ApiError> {
        let mut reader = deletion(query.range.clone());
        let mut deleted = 0;
        loop {
            let page = next_page(
                &self.service.replicas,
                memory,
                &query.partition,
                &mut reader,
            )
            .await;
            let (progress, tombstones) = page.map_err(|error| {
                if self.running.is_some() {
                    ApiError::PartlyDeleted
                } else {
                    error
                }
            })?;

            deleted += tombstones.len() as u64;
            self.write(tombstones).await?;
            if progress != ReadProgress::More {
                return Ok(deleted);
            }
        }
    }

    /// Writes the tombstones of one page.
    async fn write(&mut self, tombstones: Vec<ItemWrite>) -> Result<(), ApiError> {
        let Service {
            replicas, control, ..
        } = self.service;
        let is_begun = self.running.is_some();
        let partly = |error: ApiError| {
            if is_begun {
                ApiError::PartlyDeleted
            } else {
                error
            }
        };
        let Some(bucket) = tombstones.first().map(|write| write.partition.bucket) else {
            return self.grant.check(control).map_err(partly);
        };

        let mut by_shard: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for write in tombstones {
            by_shard
                .entry(write.partition.shard())
                .or_default()
                .push(write);
        }
        let parts = by_shard.into_iter().map(|(shard, writes)| BatchPart {
            shard,
            writes: Arc::new(writes),
        });
        let parts: Vec<BatchPart> = parts.collect();

        let admitted = replicas
            .admit(&parts)
            .await
            .map_err(|error| partly(error.into()))?;
        if !is_begun {
            self.running = Some(Arc::new(replicas.begin_batch(bucket).await));
        }
        // Check again, because the permission may have expired or been revoked during the waits
        // above.
        self.grant.check(control).map_err(partly)?;

        let replicas = replicas.clone();
        let guards = (admitted, self.running.clone());
        let write = async move {
            let _guards = guards;
            replicas.write_all(&replicas.layout(), parts, false).await
        };
        let results = despite_hang_up(write)
            .await
            .ok_or(ApiError::PartlyDeleted)?;

        let is_unchanged = results.iter().all(|result| {
            result
                .as_ref()
                .is_err_and(WriteError::is_certainly_not_stored)
        });
        match results.into_iter().find_map(Result::err) {
            None => Ok(()),
            Some(error) if is_unchanged => Err(partly(error.into())),
            Some(_) => Err(ApiError::PartlyDeleted),
        }
    }
}

/// Reads the next page of a range, and returns the read's progress and a tombstone for each item
/// that has a value. The tombstones are not written yet.
pub(super) async fn next_page(
    replicas: &Replicas,
    memory: &ResponseBudget,
    partition: &Partition,
    reader: &mut ItemsReader,
) -> Result<(ReadProgress, Vec<ItemWrite>), ApiError> {
    let mut tombstones = Vec::new();
    let mut emit =
        |sort_key: &str, item: &Item<'_>| tombstones.push(tombstone(partition, sort_key, item));
    let read = async |item_bytes_max| {
        let limits = PageLimits {
            item_bytes_max,
            ..PageLimits::default()
        };
        replicas
            .read_page(partition, reader, limits, &mut emit)
            .await
    };
    let (progress, _) = memory.read(PAGE_BYTES_MAX, read).await?;
    Ok((progress, tombstones.into_iter().collect::<Result<_, _>>()?))
}

fn push_answer(out: &mut Vec<u8>, query: &DeleteQuery, deleted: u64) {
    out.extend_from_slice(br#"{"partitionKey":"#);
    push_string(out, query.partition.key.as_str());
    out.push(b',');
    push_bounds(out, &query.listing);
    out.extend_from_slice(br#","singleItem":"#);
    push_bool(out, query.is_single_item);
    out.extend_from_slice(br#","deletedItems":"#);
    push_number(out, deleted);
    out.push(b'}');
}
