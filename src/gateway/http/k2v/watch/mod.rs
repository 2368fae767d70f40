//! Watch: streams the changes of several partitions, or of a whole bucket, as server-sent events on
//! one connection.
//!
//! The engine's change feed decides what to send. The modules `list` and `bucket` render the feed
//! as events, and `stream` sends the events as fast as the client reads them.

mod bucket;
mod event_text;
mod fan_out;
mod gzip;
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
use troupe_control::PartitionScope;
use troupe_polls::feed::{BucketListed, ListOptions, PartitionPosition};

/// Handles Watch: validates the request and starts the event stream. Failures after validation are
/// sent as an `error` event in a 200 response, because a browser's `EventSource` reconnects when a
/// stream ends but gives up on any status other than 200.
pub(super) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
) -> Result<CallResult, ApiError> {
    let is_in_body = request.method == "POST";
    let query = if is_in_body {
        WatchQuery::from_body(request.body)?
    } else {
        WatchQuery::from_url(&request.query)?
    };

    // Prefer the header to the query parameter: a browser reconnects with the original URL, so the
    // header is newer.
    let header = request
        .headers
        .get(LAST_EVENT_ID)
        .map(|id| id.to_str().unwrap_or_default());
    let last_id = header
        .or(query.last_event_id.as_deref())
        .unwrap_or_default();
    id_parts::check_size(last_id)?;

    let keys = if let Some(keys) = query.keys()? {
        keys
    } else {
        let asked = query.prefix.as_deref().unwrap_or_default();
        if !asked.is_empty() {
            PartitionKey::new(asked)?;
        }
        let scope = request.grant.partitions_under(asked)?;
        if query.tags {
            return watch_scope(service, request, scope, BucketListed::Partitions, last_id).await;
        }
        match scope {
            PartitionScope::Under(_) => {
                return watch_scope(service, request, scope, BucketListed::Items, last_id).await;
            }
            // The event ids of a list survive restarts.
            PartitionScope::One(key) => [PartitionKey::new(&key)?].into(),
        }
    };

    let partitions: Vec<Partition> = keys
        .iter()
        .map(|key| request.grant.partition(key.as_str()))
        .collect::<Result<_, _>>()?;
    for partition in &partitions {
        request.count(Some(partition));
    }

    let events = ListEventIds::new(request.control.token_key.clone(), request.grant.bucket());
    let resumed = events.resume(service, request, &partitions, last_id).await;
    let (positions, without_position) = match resumed {
        Ok(resumed) => resumed,
        Err(error) => return Ok(CallResult::Now(stream::fail(request, &error))),
    };
    let watched: Vec<_> = partitions.into_iter().zip(positions).collect();

    // A long partition list or event id uses as much memory as several polls, so it is charged as
    // that many polls.
    let bytes = last_id.len() + watched.iter().map(watched_bytes).sum::<usize>();
    let share = request
        .grant
        .weigh(Purpose::Poll, bytes / UNCOUNTED_BYTES_MAX)?;

    let layout_changes = service.control.layout_changes();
    let options = ListOptions {
        prunes: query.prune,
        reverse: query.reverse,
    };
    let source = Rendered {
        feed: service
            .replicas
            .partitions_feed(layout_changes, watched, options),
        events,
        without_position,
    };
    let response = stream::respond(service, request, source);
    Ok(CallResult::Now(share.into_iter().fold(response, hold)))
}

/// Starts the event stream for all partitions in `scope`.
async fn watch_scope(
    service: &Service,
    request: &Admitted<'_>,
    scope: PartitionScope,
    listed: BucketListed,
    last_id: &str,
) -> Result<CallResult, ApiError> {
    request.count(None);
    let share = request
        .grant
        .weigh(Purpose::Poll, last_id.len() / UNCOUNTED_BYTES_MAX)?;
    let response = match BucketEvents::resume(service, request, scope, listed, last_id).await {
        Ok(source) => stream::respond(service, request, source),
        Err(error) => stream::fail(request, &error),
    };
    Ok(CallResult::Now(share.into_iter().fold(response, hold)))
}

/// Estimates the bytes of memory that a watch uses for one partition. This includes the history
/// stamps, which occur once in the event id but are copied for each partition in memory.
fn watched_bytes((partition, position): &(Partition, PartitionPosition)) -> usize {
    let changes = position.stamps.iter().flat_map(HistoryStamp::changes);
    let stamp_bytes =
        size_of_val(&position.stamps[..]) + changes.count() * size_of::<(NodeTag, StoreChange)>();
    WATCHED_PARTITION_BYTES + partition.key.as_str().len() + stamp_bytes
}

/// The parameters of a Watch request. Unknown fields are rejected, because ignoring a misspelt
/// field would watch the whole bucket.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WatchQuery {
    /// The keys of the partitions to watch. If absent, the whole bucket is watched.
    partitions: Option<Vec<String>>,
    /// Watches only partitions whose key begins with this prefix. Cannot be combined with
    /// `partitions`.
    prefix: Option<String>,
    /// The id of the last event that was received, to resume from.
    pub last_event_id: Option<String>,
    /// Whether to resume from an expired event id by sending the changed items and `prune` events,
    /// instead of a `reset` event. Requires `partitions`.
    #[serde(default, deserialize_with = "null_is_false")]
    prune: bool,
    /// Whether a listing begins with the greatest sort keys. Requires `partitions`.
    #[serde(default, deserialize_with = "null_is_false")]
    reverse: bool,
    /// Whether to send `partition` events instead of items. Cannot be combined with `partitions`.
    #[serde(default, deserialize_with = "null_is_false")]
    tags: bool,
}

impl WatchQuery {
    /// Parses the Watch parameters from the JSON body of a POST request.
    pub fn from_body(body: &[u8]) -> Result<WatchQuery, ApiError> {
        parse(body)
    }

    /// Parses the Watch parameters from the query string, which is the only form that a browser's
    /// `EventSource` can send.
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
            reverse: false,
            tags: false,
        })
    }

    /// Validates the parameters and returns the distinct keys in `partitions`. Returns `None` if
    /// `partitions` is absent, which means a watch of the whole bucket or of a prefix.
    pub fn keys(&self) -> Result<Option<BTreeSet<PartitionKey>>, ApiError> {
        let misplaced = |option, with| Err(ApiError::WatchOption { option, with });
        let keys = match &self.partitions {
            None if self.prune => return misplaced("prune", "with"),
            None if self.reverse => return misplaced("reverse", "with"),
            None => return Ok(None),
            Some(_) if self.tags => return misplaced("tags", "without"),
            Some(keys) => keys,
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
