//! Watch: the changes of several partitions, or of a whole bucket, as server-sent events on one
//! connection.
//!
//! The engine's feed decides what to send. This file renders it as events, and `stream` sends those
//! at the client's pace.

mod stream;

use super::request::{null_is_false, parse};
use super::service::{Admitted, Outcome, Service};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::http::error::ApiError;
use crate::http::limits::{
    WATCH_LOGS_MAX, WATCH_LOGS_PER_SEAL, WATCH_PARTITIONS_MAX, WATCH_SENT_ITEMS,
    WATCHED_PARTITION_BYTES,
};
use crate::http::query::Query;
use crate::http::response_budget::hold;
use crate::http::words::LAST_EVENT_ID;
use actix_web::http::Method;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use stream::{Render, Rendered, push_event, push_id};
use troupe_base::ids::{BucketId, Partition, PartitionHash, PartitionKey, SortKey, WriterId};
use troupe_base::limits::PARTITION_KEY_BYTES_MAX;
use troupe_causality::{SeenMarker, TokenKey};
use troupe_polls::feed::{
    BucketFeed, BucketPosition, FeedEvent, PartitionPosition, PartitionPositions, PartitionsFeed,
    Stage,
};
use troupe_shard::{LogId, LogPosition};

/// Only the request is checked here. Whatever fails later is an `error` event: an `EventSource`
/// reconnects after a stream that ends, but gives up after any other status than 200.
pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    let is_in_body = request.head.method() == Method::POST;
    let query = if is_in_body {
        WatchQuery::from_body(request.body)?
    } else {
        WatchQuery::from_url(&request.query)?
    };
    // A browser keeps its URL when it reconnects, so the header is the newer of the two.
    let header = request
        .head
        .headers()
        .get(LAST_EVENT_ID)
        .map(|id| id.to_str().unwrap_or_default());
    let last_id = header
        .or(query.last_event_id.as_deref())
        .unwrap_or_default();
    let Some(keys) = query.keys()? else {
        let asked = query.prefix.as_deref().unwrap_or_default();
        if !asked.is_empty() {
            PartitionKey::new(asked)?;
        }
        let prefix = request.grant.partition_prefix(asked)?;
        request.count(None);
        let source = BucketEvents::resume(service, request, prefix, last_id);
        return Ok(Outcome::Now(stream::respond(service, request, source)));
    };
    let partitions: Vec<Partition> = keys
        .iter()
        .map(|key| request.grant.partition(key.as_str()))
        .collect::<Result<_, _>>()?;
    partitions
        .iter()
        .for_each(|partition| request.count(Some(partition)));
    let bytes: usize = partitions
        .iter()
        .map(|partition| WATCHED_PARTITION_BYTES + partition.key.as_str().len())
        .sum();
    let share = request.grant.weigh(bytes / UNCOUNTED_BYTES_MAX)?;
    let source = PartitionEvents::resume(service, request, partitions, last_id, query.prune);
    Ok(Outcome::Now(
        share
            .into_iter()
            .fold(stream::respond(service, request, source), hold),
    ))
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

// Renders the feed of a list of partitions.
//
// ```text
// id       = position ("." position)*                  one for each partition
// position = seen marker ["~" stage "~" key ["~" seen marker "~" key]]       the marker alone while following
// stage    = "l" | "f" | "p"                           listing, following, pruning after the key
// ```
//
// A marker is sealed for its partition, so the id needs no partition keys, and stays usable if the
// list changes.

struct PartitionEvents {
    tokens: TokenKey,
}

impl PartitionEvents {
    fn resume(
        service: &Service,
        request: &Admitted<'_>,
        partitions: Vec<Partition>,
        last_id: &str,
        prunes: bool,
    ) -> Rendered<PartitionEvents> {
        let events = PartitionEvents {
            tokens: request.control.token_key.clone(),
        };
        let partitions = partitions.into_iter().map(|partition| {
            let mut texts = last_id.split('.').take(WATCH_PARTITIONS_MAX);
            let position = texts.find_map(|text| events.open(partition.hash, text));
            (partition, position.unwrap_or_default())
        });
        let feed =
            service
                .replicas
                .partitions_feed(service.control.layout_changes(), partitions, prunes);
        Rendered {
            feed,
            events,
            has_id: !last_id.is_empty(),
        }
    }

    fn open(&self, partition: PartitionHash, text: &str) -> Option<PartitionPosition> {
        let marker = |text| self.tokens.open_marker(partition, text).ok();
        let mut fields = text.split('~');
        let seen = marker(fields.next()?)?;
        let stage = match fields.next().zip(fields.next()) {
            None | Some(("f", _)) => Stage::Following,
            Some(("l", _)) => Stage::Listing,
            Some(("p", after)) => Stage::Pruning(decode_sort_key(after)),
            Some(_) => return None,
        };
        let unfinished = match fields.next().zip(fields.next()) {
            Some((first, upto)) => Some((marker(first)?, decode_sort_key(upto))),
            None => None,
        };
        Some(PartitionPosition {
            stage,
            seen,
            unfinished,
        })
    }

    fn seal(&self, partition: PartitionHash, position: &PartitionPosition) -> String {
        let marker = |marker| self.tokens.seal_marker(partition, marker);
        let mut fields = vec![marker(&position.seen)];
        match &position.stage {
            Stage::Following if position.unfinished.is_none() => {}
            Stage::Following => fields.push("f~".to_owned()),
            Stage::Unknown | Stage::Listing => fields.push("l~".to_owned()),
            Stage::Pruning(after) => {
                fields.extend(["p".to_owned(), encode_sort_key(after.as_ref())]);
            }
        }
        if let Some((first, upto)) = &position.unfinished {
            fields.extend([marker(first), encode_sort_key(upto.as_ref())]);
        }
        fields.join("~")
    }
}

impl Render for PartitionEvents {
    type Feed = PartitionsFeed;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, PartitionPositions>) {
        push_event(out, &event, &self.tokens);
        if let FeedEvent::Reset(.., positions) | FeedEvent::Position(positions) = event {
            let sealed = positions
                .iter()
                .map(|(partition, position)| self.seal(*partition, position));
            push_id(out, &sealed.collect::<Vec<_>>().join("."));
        }
    }
}

/// In base64url without padding. No sort key is empty, so that stands for none.
fn encode_sort_key(key: Option<&SortKey>) -> String {
    URL_SAFE_NO_PAD.encode(key.map_or("", SortKey::as_str))
}

fn decode_sort_key(text: &str) -> Option<SortKey> {
    SortKey::new(&decode_key(text)?).ok()
}

fn decode_key(text: &str) -> Option<String> {
    String::from_utf8(URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

// Renders the feed of a whole bucket.

struct BucketEvents {
    ids: BucketEventIds,
    /// The feed's last position.
    position: Option<BucketPosition>,
    /// Whether the client has had an event since its last id. The writes of others move the
    /// position too, and an id for each move would reveal them.
    owes_id: bool,
    hasher: RandomState,
    /// Hashes of the latest events, each in the slot of its item's key.
    sent: Vec<u64>,
}

impl BucketEvents {
    /// `prefix` comes from the request's grant.
    fn resume(
        service: &Service,
        request: &Admitted<'_>,
        prefix: String,
        last_id: &str,
    ) -> Rendered<BucketEvents> {
        let bucket = request.grant.bucket();
        let ids = BucketEventIds::new(request.control.token_key.clone(), bucket, &prefix);
        let position = ids.open(last_id).unwrap_or_default();
        Rendered {
            feed: service.replicas.bucket_feed(bucket, prefix, position),
            events: BucketEvents {
                ids,
                position: None,
                owes_id: false,
                hasher: RandomState::new(),
                sent: Vec::new(),
            },
            has_id: !last_id.is_empty(),
        }
    }
}

impl Render for BucketEvents {
    type Feed = BucketFeed;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, BucketPosition>) {
        let start = out.len();
        push_event(out, &event, &self.ids.tokens);
        self.owes_id |= out.len() > start;
        match event {
            // An item is not sent again in the same state: every replica logs a write, at its own
            // time.
            FeedEvent::Item(partition, sort_key, _) => {
                self.sent.resize(WATCH_SENT_ITEMS, 0);
                let slot =
                    self.hasher.hash_one((partition.hash, sort_key)) as usize % WATCH_SENT_ITEMS;
                let event = self.hasher.hash_one(&out[start..]);
                if std::mem::replace(&mut self.sent[slot], event) == event {
                    out.truncate(start);
                }
            }
            FeedEvent::Reset(.., position) => {
                self.sent.clear();
                self.push(out, FeedEvent::Position(position));
            }
            FeedEvent::Position(position) => {
                let logs = |position: &BucketPosition| {
                    position.logs.iter().map(|at| at.log).collect::<Vec<_>>()
                };
                let before = self.position.replace(position.clone());
                if std::mem::take(&mut self.owes_id)
                    || before.as_ref().map(logs) != Some(logs(position))
                {
                    self.renew_id(out);
                }
            }
            FeedEvent::Prune { .. } | FeedEvent::Ready => {}
        }
    }

    fn renew_id(&self, out: &mut Vec<u8>) {
        if let Some(position) = &self.position {
            push_id(out, &self.ids.seal(position, rand::random()));
        }
    }
}

// The event ids of a bucket's stream.
//
// ```text
// id   = part ("." part)* ["~" partition key "~" sort key]
// part = (latest restore, nonce) (log, offset)*      sealed as a seen marker
// ```
//
// An id has one log for each node, whatever the size of the bucket. Offsets count the writes of all
// users, so they are encrypted, and the nonce hides whether they have changed.

/// Writes and reads the ids for one prefix of one bucket.
#[derive(Debug)]
pub struct BucketEventIds {
    /// What the parts are sealed for. It is the hash of no partition.
    scope: PartitionHash,
    pub(super) tokens: TokenKey,
}

impl BucketEventIds {
    /// The ids are valid at every node that has `tokens`.
    pub fn new(tokens: TokenKey, bucket: BucketId, prefix: &str) -> BucketEventIds {
        let digest = Sha256::new_with_prefix("event id")
            .chain_update(bucket.0)
            .chain_update(prefix)
            .finalize();
        BucketEventIds {
            scope: PartitionHash(std::array::from_fn(|at| digest[at])),
            tokens,
        }
    }

    /// Reads the id that a client sends back; `None` unless it was issued for this prefix.
    pub fn open(&self, id: &str) -> Option<BucketPosition> {
        let mut fields = id.split('~');
        let mut position = BucketPosition::default();
        for part in fields
            .next()?
            .split('.')
            .take(WATCH_LOGS_MAX.div_ceil(WATCH_LOGS_PER_SEAL))
        {
            let mut pairs = self
                .tokens
                .open_marker(self.scope, part)
                .ok()?
                .seen
                .into_iter();
            position.restored_at_ms = pairs.next()?.0.0;
            position.logs.extend(pairs.map(|(log, offset)| LogPosition {
                log: LogId(log.0),
                offset,
            }));
        }
        if let Some(key) = fields.next() {
            let key = decode_key(key).filter(|key| key.len() <= PARTITION_KEY_BYTES_MAX)?;
            position.listed_upto = Some((key, fields.next().and_then(decode_sort_key)));
        }
        Some(position)
    }

    pub(super) fn seal(&self, position: &BucketPosition, nonce: u64) -> String {
        let part = |first| {
            let logs = position.logs.iter().skip(first).take(WATCH_LOGS_PER_SEAL);
            let pairs = logs.map(|at| (WriterId(at.log.0), at.offset));
            let seen = std::iter::once((WriterId(position.restored_at_ms), nonce))
                .chain(pairs)
                .collect();
            self.tokens.seal_marker(self.scope, &SeenMarker { seen })
        };
        let firsts = (0..position.logs.len().clamp(1, WATCH_LOGS_MAX)).step_by(WATCH_LOGS_PER_SEAL);
        let parts = firsts.map(part).collect::<Vec<_>>().join(".");
        match &position.listed_upto {
            Some((key, upto)) => {
                format!(
                    "{parts}~{}~{}",
                    URL_SAFE_NO_PAD.encode(key),
                    encode_sort_key(upto.as_ref())
                )
            }
            None => parts,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use troupe_base::clock::WallMs;

    proptest! {
        #[test]
        fn an_id_is_read_as_it_was_written_and_only_for_its_prefix(
            logs: Vec<(u64, u64)>, restored_at_ms: u64, listed_upto: Option<(String, String)>,
        ) {
            let ids = |prefix| BucketEventIds::new(TokenKey::new(&[1; 32]), BucketId([2; 32]), prefix);
            let logs = logs.into_iter().map(|(log, offset)| LogPosition { log: LogId(log), offset }).collect();
            let listed_upto = listed_upto.map(|(key, upto)| (key, SortKey::new(&upto).ok()));
            let position = BucketPosition { logs, restored_at_ms, listed_upto };
            let id = ids("a").seal(&position, 7);
            prop_assert_eq!((ids("a").open(&id), ids("b").open(&id)), (Some(position), None));
        }

        #[test]
        fn a_position_is_read_as_it_was_written_and_only_for_its_partition(
            stage in 0..3_usize, after: String, upto: Option<String>,
        ) {
            let events = PartitionEvents { tokens: TokenKey::new(&[1; 32]) };
            let marker = |time| SeenMarker::default().issued_at(WallMs(time));
            let stage = [Stage::Listing, Stage::Following, Stage::Pruning(SortKey::new(&after).ok())][stage].clone();
            let unfinished = upto.map(|upto| (marker(2), SortKey::new(&upto).ok()));
            let position = PartitionPosition { stage, seen: marker(1), unfinished };
            let text = events.seal(PartitionHash([1; 16]), &position);
            let opened = [1, 2].map(|byte| events.open(PartitionHash([byte; 16]), &text));
            prop_assert_eq!(opened, [Some(position), None]);
        }
    }
}
