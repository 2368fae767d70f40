//! Watch: the changes of several partitions, or of a whole bucket, as server-sent events on one
//! connection.
//!
//! The engine's feed decides what to send. `list` and `bucket` render it as events, and `stream`
//! sends those at the client's pace.

mod bucket;
mod event_text;
mod fan_out;
mod id_parts;
mod list;
mod stream;

pub use bucket::BucketEventIds;
pub use list::ListEventIds;

use super::request::{null_is_false, parse};
use super::service::{Admitted, CallResult, Service};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::edge::Purpose;
use crate::http::error::ApiError;
use crate::http::limits::{WATCH_PARTITIONS_MAX, WATCHED_PARTITION_BYTES};
use crate::http::query::Query;
use crate::http::response_budget::hold;
use crate::http::words::LAST_EVENT_ID;
use bucket::BucketEvents;
use serde::Deserialize;
use std::collections::BTreeSet;
use stream::Rendered;
use troupe_base::ids::{Partition, PartitionKey};
use troupe_causality::{HistoryStamp, NodeTag, StoreChange};
use troupe_polls::feed::PartitionPosition;

/// Only the request is checked here. Whatever fails later is an `error` event: an `EventSource`
/// reconnects after a stream that ends, but gives up after any other status than 200.
pub(super) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
) -> Result<CallResult, ApiError> {
    let is_in_body = request.head.method == "POST";
    let query = if is_in_body {
        WatchQuery::from_body(request.body)?
    } else {
        WatchQuery::from_url(&request.query)?
    };

    // A browser keeps its URL when it reconnects, so the header is the newer of the two.
    let header = request
        .head
        .headers
        .get(LAST_EVENT_ID)
        .map(|id| id.to_str().unwrap_or_default());
    let last_id = header
        .or(query.last_event_id.as_deref())
        .unwrap_or_default();
    id_parts::check_size(last_id)?;

    let Some(keys) = query.keys()? else {
        let asked = query.prefix.as_deref().unwrap_or_default();
        if !asked.is_empty() {
            PartitionKey::new(asked)?;
        }
        let prefix = request.grant.partition_prefix(asked)?;
        request.count(None);
        let share = request
            .grant
            .weigh(Purpose::Poll, last_id.len() / UNCOUNTED_BYTES_MAX)?;
        let response = match BucketEvents::resume(service, request, prefix, last_id).await {
            Ok(source) => stream::respond(service, request, source),
            Err(error) => stream::fail(request, &error),
        };
        return Ok(CallResult::Now(share.into_iter().fold(response, hold)));
    };

    let partitions: Vec<Partition> = keys
        .iter()
        .map(|key| request.grant.partition(key.as_str()))
        .collect::<Result<_, _>>()?;
    for partition in &partitions {
        request.count(Some(partition));
    }

    let events = ListEventIds::new(request.control.token_key.clone(), request.grant.bucket());
    let positions = match events.resume(service, request, &partitions, last_id).await {
        Ok(positions) => positions,
        Err(error) => return Ok(CallResult::Now(stream::fail(request, &error))),
    };
    let watched: Vec<_> = partitions.into_iter().zip(positions).collect();

    // A long list or id takes as much memory as several polls, and counts as so many.
    let bytes = last_id.len() + watched.iter().map(watched_bytes).sum::<usize>();
    let share = request
        .grant
        .weigh(Purpose::Poll, bytes / UNCOUNTED_BYTES_MAX)?;

    let layout_changes = service.control.layout_changes();
    let source = Rendered {
        feed: service
            .replicas
            .partitions_feed(layout_changes, watched, query.prune),
        events,
        has_id: !last_id.is_empty(),
    };
    let response = stream::respond(service, request, source);
    Ok(CallResult::Now(share.into_iter().fold(response, hold)))
}

/// A stamp is in the id once, but in memory once for each of its partitions.
fn watched_bytes((partition, position): &(Partition, PartitionPosition)) -> usize {
    let changes = position.stamps.iter().flat_map(HistoryStamp::changes);
    let stamp_bytes =
        size_of_val(&position.stamps[..]) + changes.count() * size_of::<(NodeTag, StoreChange)>();
    WATCHED_PARTITION_BYTES + partition.key.as_str().len() + stamp_bytes
}

/// What to follow. Unknown fields are refused: a misspelt one would follow the whole bucket.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WatchQuery {
    /// The partition keys. Without them, the whole bucket.
    partitions: Option<Vec<String>>,
    /// Instead of `partitions`: only partition keys that begin with it.
    prefix: Option<String>,
    /// The id of the last event that was received, to resume from.
    pub last_event_id: Option<String>,
    /// With `partitions`: an id that has expired is answered with the changed items and `prune`
    /// events, not with a `reset`.
    #[serde(default, deserialize_with = "null_is_false")]
    prune: bool,
}

impl WatchQuery {
    /// Reads the body of a POST.
    pub fn from_body(body: &[u8]) -> Result<WatchQuery, ApiError> {
        parse(body)
    }

    /// Reads the form that an `EventSource` can send.
    pub fn from_url(query: &Query<'_>) -> Result<WatchQuery, ApiError> {
        let partitions = query
            .partitions
            .as_deref()
            .map(serde_json::from_str)
            .transpose();
        Ok(WatchQuery {
            partitions: partitions.map_err(|_| ApiError::WatchedPartitions)?,
            prefix: query.prefix.as_deref().map(str::to_owned),
            last_event_id: query.last_event_id.as_deref().map(str::to_owned),
            prune: false,
        })
    }

    /// The distinct keys of `partitions`; `None` without it.
    pub fn keys(&self) -> Result<Option<BTreeSet<PartitionKey>>, ApiError> {
        let Some(keys) = &self.partitions else {
            return if self.prune {
                Err(ApiError::WatchedPartitions)
            } else {
                Ok(None)
            };
        };
        if keys.is_empty() || self.prefix.is_some() {
            return Err(ApiError::WatchedPartitions);
        }
        if keys.len() > WATCH_PARTITIONS_MAX {
            return Err(ApiError::TooManyElements {
                elements_max: WATCH_PARTITIONS_MAX,
            });
        }
        Ok(Some(
            keys.iter()
                .map(|key| PartitionKey::new(key))
                .collect::<Result<_, _>>()?,
        ))
    }
}
