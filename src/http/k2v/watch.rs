//! Watch: the changes of several partitions, or of a whole bucket, as server-sent events on one connection.
//!
//! A source (`partitions` or `bucket`) writes `events` page by page, and `stream` sends them at the client's pace.

mod bucket;
mod events;
mod partitions;
mod stream;

use super::service::{Admitted, Outcome, Service};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::budget::{BudgetExhausted, Owner};
use crate::http::error::ApiError;
use crate::http::limits::{WATCH_PARTITIONS_MAX, WATCHED_PARTITION_BYTES};
use crate::http::query::Query;
use crate::http::response_budget::hold;
use actix_web::http::header::HeaderName;
use bucket::BucketEvents;
use partitions::PartitionEvents;
use std::collections::BTreeSet;
use troupe_actors::ids::{Partition, PartitionKey};

/// The header by which an `EventSource` resumes.
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Only the request is checked here. Whatever fails later is an `error` event: an `EventSource` reconnects after a
/// stream that ends, but gives up after any other status than 200.
pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    // A browser keeps its URL when it reconnects, so the header is the newer of the two.
    let header = request.head.headers().get(LAST_EVENT_ID).map(|id| id.to_str().unwrap_or_default());
    let last_id = header.or(request.query.last_event_id.as_deref()).unwrap_or_default();
    let Some(keys) = parse_partitions(&request.query)? else {
        let asked = request.query.prefix.as_deref().unwrap_or_default();
        if !asked.is_empty() {
            PartitionKey::new(asked)?;
        }
        let prefix = request.grant.partition_prefix(asked)?;
        request.count(None);
        let source = BucketEvents::new(service, request, prefix, last_id);
        return Ok(Outcome::Now(stream::respond(service, request, source)));
    };
    let partitions: Vec<Partition> =
        keys.iter().map(|key| request.grant.partition(key.as_str())).collect::<Result<_, _>>()?;
    partitions.iter().for_each(|partition| request.count(Some(partition)));
    let bytes =
        partitions.iter().map(|partition| WATCHED_PARTITION_BYTES + partition.key.as_str().len()).sum();
    let mut share = service.requests.empty_share(Owner::Key(request.grant.key));
    if bytes > UNCOUNTED_BYTES_MAX {
        share.grow_to(bytes).map_err(|BudgetExhausted| ApiError::BodiesBusy)?;
    }
    let source = PartitionEvents::new(service, request, partitions, last_id);
    Ok(Outcome::Now(hold(stream::respond(service, request, source), share)))
}

/// The distinct keys of the parameter `partitions`; `None` without it.
fn parse_partitions(query: &Query<'_>) -> Result<Option<BTreeSet<PartitionKey>>, ApiError> {
    let Some(list) = query.partitions.as_deref() else { return Ok(None) };
    if query.prefix.is_some() {
        return Err(ApiError::Parameter { name: "prefix", rule: "cannot be combined with 'partitions'" });
    }
    let keys = serde_json::from_str::<Vec<String>>(list).ok().filter(|keys| !keys.is_empty());
    let rule = r#"must be a JSON list of one or more partition keys, such as ["notes","tags"]"#;
    let keys = keys.ok_or(ApiError::Parameter { name: "partitions", rule })?;
    if keys.len() > WATCH_PARTITIONS_MAX {
        return Err(ApiError::TooManyElements { elements_max: WATCH_PARTITIONS_MAX });
    }
    Ok(Some(keys.iter().map(|key| PartitionKey::new(key)).collect::<Result<_, _>>()?))
}

/// Reads the parameters of a watch, for `fuzz`.
pub(super) fn parse_untrusted(query: &Query<'_>) {
    let _ = parse_partitions(query).map_err(|error| error.to_string());
    let _ = query.last_event_id.as_deref().map(bucket::BucketPosition::parse);
}
