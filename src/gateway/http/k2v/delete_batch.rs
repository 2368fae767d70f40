//! DeleteBatch: every item of a range becomes a tombstone that overwrites exactly what was read, so that a value
//! which is written at the same time survives.

use super::listing::{Listing, push_bounds, single_item};
use super::request::{null_is_false, parse_list, range_query};
use super::service::{Admitted, JSON, Outcome, Service, despite_hang_up};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_bool, push_number, push_string};
use crate::http::limits::BATCH_QUERIES_MAX;
use crate::http::response_budget::ResponseBudget;
use actix_web::HttpResponse;
use actix_web::http::header::CONTENT_TYPE;
use serde::Deserialize;
use std::sync::Arc;
use troupe_base::ids::Partition;
use troupe_base::limits::PAGE_BYTES_MAX;
use troupe_causality::Item;
use troupe_replication::Replicas;
use troupe_replication::RunningBatch;
use troupe_replication::range_read::core::{ItemsReader, ReadProgress};
use troupe_replication::range_read::cursor::PageLimits;
use troupe_replication::range_read::{deletion, tombstone};
use troupe_shard::{BatchPart, ItemWrite};
use troupe_store::range::KeyRange;

pub(super) async fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    let queries = request.parse(parse_delete_batch).await?;
    if queries.is_empty() {
        request.count(None);
    }
    for query in &queries {
        request.count(Some(&query.partition));
    }
    let memory = service.response_budget(request);
    let service = service.clone();
    let grant = request.grant.clone();
    Outcome::later(async move {
        let answer = delete_batch(&service, &grant, &memory, &queries).await?;
        Ok(HttpResponse::Ok().insert_header((CONTENT_TYPE, JSON)).body(answer))
    })
}

range_query! {
    /// A range of items to delete. Unknown fields are refused: a misspelt bound would delete more than was meant.
    #[serde(deny_unknown_fields)]
    struct RawQuery {
        partition_key: String,
        /// Only the item `start`. It forbids `prefix` and `end`.
        #[serde(default, deserialize_with = "null_is_false")]
        single_item: bool,
    }
}

/// One query, validated.
#[derive(Debug)]
pub struct DeleteQuery {
    partition: Partition,
    listing: Listing,
    range: KeyRange,
    is_single_item: bool,
}

impl DeleteQuery {
    fn new(mut query: RawQuery, grant: &Grant) -> Result<DeleteQuery, ApiError> {
        let listing = query.take_bounds();
        let range = if query.single_item { single_item(&listing)? } else { listing.range_to_delete()? };
        let partition = grant.partition(&query.partition_key)?;
        Ok(DeleteQuery { partition, listing, range, is_single_item: query.single_item })
    }
}

/// Reads and validates the whole body.
pub fn parse_delete_batch(body: &[u8], grant: &Grant) -> Result<Vec<DeleteQuery>, ApiError> {
    let queries: Vec<RawQuery> = parse_list(body, BATCH_QUERIES_MAX)?;
    let validated = queries.into_iter().enumerate().map(|(at, query)| {
        DeleteQuery::new(query, grant).map_err(|cause| ApiError::Element { at, cause: Box::new(cause) })
    });
    validated.collect()
}

/// Answers the queries one after the other, and each page by page: memory does not grow with what is deleted.
async fn delete_batch(
    service: &Service,
    grant: &Grant,
    memory: &ResponseBudget,
    queries: &[DeleteQuery],
) -> Result<Vec<u8>, ApiError> {
    // The counts of narrowing ranges would reveal sort keys.
    let shows_counts = grant.may_read();
    if shows_counts {
        grant.require_read()?;
    }
    let mut out = vec![b'['];
    let mut deleted_so_far = 0;
    let mut running = None;
    for (at, query) in queries.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        let deleted = delete_range(service, grant, memory, query, deleted_so_far > 0, &mut running).await?;
        deleted_so_far += deleted;
        push_answer(&mut out, query, if shows_counts { deleted } else { 0 });
    }
    if running.is_some_and(|batch| batch.was_cut_off()) {
        return Err(ApiError::BatchCutOff);
    }
    out.push(b']');
    Ok(out)
}

/// How many items it deleted. `is_begun`: something was deleted before, so that no error may claim that nothing was.
async fn delete_range(
    service: &Service,
    grant: &Grant,
    memory: &ResponseBudget,
    query: &DeleteQuery,
    is_begun: bool,
    running: &mut Option<Arc<RunningBatch>>,
) -> Result<u64, ApiError> {
    let shard = query.partition.shard();
    let mut reader = deletion(query.range.clone());
    let mut deleted = 0;
    loop {
        let is_begun = is_begun || deleted > 0;
        let partly = |error: ApiError| if is_begun { ApiError::PartlyDeleted } else { error };
        let (progress, tombstones) =
            next_page(&service.replicas, memory, &query.partition, &mut reader).await.map_err(partly)?;
        let count = tombstones.len() as u64;
        let parts = vec![BatchPart { shard, writes: Arc::new(tombstones) }];
        let turn = service.replicas.admit(&parts).await.map_err(|error| partly(error.into()))?;
        if running.is_none() && count > 0 {
            *running = Some(Arc::new(service.replicas.begin_batch(query.partition.bucket).await));
        }
        grant.check(&service.control).map_err(partly)?;
        if count > 0 {
            let replicas = service.replicas.clone();
            let guards = (turn, running.clone());
            let write = async move {
                let _guards = guards;
                replicas.write_all(&replicas.layout(), parts, false).await.pop()
            };
            match despite_hang_up(write).await.flatten() {
                Some(Ok(_)) => {}
                Some(Err(error)) if error.is_certainly_not_stored() => return Err(partly(error.into())),
                Some(Err(_)) | None => return Err(ApiError::PartlyDeleted),
            }
            deleted += count;
        }
        if progress != ReadProgress::More {
            return Ok(deleted);
        }
    }
}

/// Tombstones for the items of one page that hold a value.
async fn next_page(
    replicas: &Replicas,
    memory: &ResponseBudget,
    partition: &Partition,
    reader: &mut ItemsReader,
) -> Result<(ReadProgress, Vec<ItemWrite>), ApiError> {
    let mut tombstones = Vec::new();
    let mut emit = |sort_key: &str, item: &Item<'_>| tombstones.push(tombstone(partition, sort_key, item));
    let read = async |item_bytes_max| {
        let limits = PageLimits { item_bytes_max, ..PageLimits::default() };
        replicas.read_page(partition, reader, limits, &mut emit).await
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
