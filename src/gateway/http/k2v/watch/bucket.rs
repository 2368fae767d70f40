//! Renders the change feed of a whole bucket as server-sent events.
//!
//! ```text
//! id   = stamp ("." part)+ ["~" partition key "~" sort key]
//! part = (0, nonce) (log, offset)*      sealed as a seen marker
//! ```
//!
//! An event id has one change log position per node, regardless of the size of the bucket. The
//! offsets count the writes of all users, so they are encrypted, and the nonce hides whether they
//! have changed.

use super::event_text::{push_event, push_id};
use super::id_parts::{
    decode_key, decode_sort_key, encode_sort_key, open_stamps, scope, seal_stamp,
};
use super::stream::{Render, Rendered};
use crate::http::error::ApiError;
use crate::http::k2v::service::{Admitted, Service};
use crate::http::limits::{WATCH_LOGS_MAX, WATCH_LOGS_PER_SEAL, WATCH_SENT_ITEMS};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::hash::{BuildHasher, RandomState};
use troupe_base::ids::{BucketId, PartitionHash, WriterId};
use troupe_base::limits::PARTITION_KEY_BYTES_MAX;
use troupe_causality::{SeenMarker, TokenKey};
use troupe_control::layout::ShardSet;
use troupe_data_plane::BucketOrigin;
use troupe_polls::feed::{BucketFeed, BucketPosition, FeedEvent, ResetReason};
use troupe_shard::{LogId, LogPosition};

const PURPOSE: &str = "event id";

pub(super) struct BucketEvents {
    ids: BucketEventIds,
    /// The latest position that the feed has reported.
    position: Option<BucketPosition>,
    /// Whether the client has received an event since its last event id, and therefore needs a new
    /// id. Other users' writes also advance the position, and sending an id for every advance would
    /// reveal those writes.
    owes_id: bool,
    /// Whether the id for the latest position was withheld from the client. If so, the id is sent
    /// before the next item, because the client needs its history stamp for that item.
    is_id_stale: bool,
    hasher: RandomState,
    /// Hashes of recently sent item events, used to suppress duplicates. The slot is chosen by a
    /// hash of the item's key.
    sent: Vec<u64>,
}

impl BucketEvents {
    /// Opens the change feed for the partitions whose keys begin with `prefix`, resuming from the
    /// event id `last_id` if that is valid. `prefix` must already be restricted to what the
    /// request's grant allows.
    pub(super) async fn resume(
        service: &Service,
        request: &Admitted<'_>,
        prefix: String,
        last_id: &str,
    ) -> Result<Rendered<BucketEvents>, ApiError> {
        let bucket = request.grant.bucket();
        let ids = BucketEventIds::new(request.control.token_key.clone(), bucket, &prefix);
        let mut position = ids.open(last_id);
        if position.is_none() && !last_id.is_empty() {
            let origin = service.origin(request).await?;
            position = origin.and_then(|origin| translate(&origin, &prefix, last_id));
        }

        let without_position = match position {
            _ if last_id.is_empty() => ResetReason::New,
            Some(_) => ResetReason::Lost,
            None => ResetReason::Foreign,
        };
        let position = position.unwrap_or_default();
        Ok(Rendered {
            feed: service.replicas.bucket_feed(bucket, prefix, position),
            events: BucketEvents {
                ids,
                position: None,
                owes_id: false,
                is_id_stale: false,
                hasher: RandomState::new(),
                sent: Vec::new(),
            },
            without_position,
        })
    }
}

/// Converts an event id that was issued before the bucket was restored from a backup. The resulting
/// position contains only the translated history stamp, so the feed reports it as expired or lost.
/// Returns `None` if the id is not valid for the backup.
fn translate(origin: &BucketOrigin, prefix: &str, id: &str) -> Option<BucketPosition> {
    let scope = scope(PURPOSE, origin.backup.bucket, prefix);
    let (stamp, _) = id.split_once('.')?;
    let stamp = open_stamps(&origin.backup.marker_keys, scope, stamp)?.pop()?;
    Some(BucketPosition {
        stamp: Some(origin.translate(&stamp, &ShardSet::ALL)),
        ..BucketPosition::default()
    })
}

impl Render for BucketEvents {
    type Feed = BucketFeed;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, BucketPosition>) {
        let start = out.len();
        push_event(out, &event, &self.ids.tokens);
        self.owes_id |= out.len() > start;

        match event {
            // Suppress duplicates: every replica logs the same write, each at a different time.
            FeedEvent::Item(partition, sort_key, _) => {
                self.sent.resize(WATCH_SENT_ITEMS, 0);
                let slot =
                    self.hasher.hash_one((partition.hash, sort_key)) as usize % WATCH_SENT_ITEMS;
                let event = self.hasher.hash_one(&out[start..]);
                let is_repeated = self.sent[slot] == event;
                self.sent[slot] = event;

                if is_repeated {
                    out.truncate(start);
                } else if std::mem::take(&mut self.is_id_stale) {
                    let item = out.split_off(start);
                    self.renew_id(out);
                    out.extend(item);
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
                let has_other_logs = before.as_ref().map(logs) != Some(logs(position));
                let is_due = std::mem::take(&mut self.owes_id) || has_other_logs;
                self.is_id_stale = !is_due;
                if is_due {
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

/// Encodes and decodes the event ids of a watch on a bucket, for one partition key prefix.
#[derive(Debug)]
pub struct BucketEventIds {
    /// A hash of the bucket and prefix. The parts of an id are sealed with it, so they are invalid
    /// for any other bucket or prefix.
    scope: PartitionHash,
    pub(super) tokens: TokenKey,
}

impl BucketEventIds {
    /// Creates the event id codec for `bucket` and `prefix`. Its ids are valid on every node that
    /// has the same key `tokens`.
    pub fn new(tokens: TokenKey, bucket: BucketId, prefix: &str) -> BucketEventIds {
        BucketEventIds {
            scope: scope(PURPOSE, bucket, prefix),
            tokens,
        }
    }

    /// Decodes an event id from a client into a feed position. Returns `None` if the id is
    /// malformed or was not issued for this bucket and prefix.
    pub fn open(&self, id: &str) -> Option<BucketPosition> {
        let (stamp, rest) = id.split_once('.')?;
        let mut position = BucketPosition {
            stamp: open_stamps(self.tokens.marker_keys(), self.scope, stamp)?.pop(),
            ..BucketPosition::default()
        };

        let mut fields = rest.split('~');
        for part in fields
            .next()?
            .split('.')
            .take(WATCH_LOGS_MAX.div_ceil(WATCH_LOGS_PER_SEAL))
        {
            let sealed = self.tokens.open_marker(self.scope, part).ok()?;
            let pairs = sealed.seen.into_iter().skip(1);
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
            let seen = std::iter::once((WriterId(0), nonce)).chain(pairs).collect();
            self.tokens.seal_marker(self.scope, &SeenMarker { seen })
        };
        let firsts = (0..position.logs.len().clamp(1, WATCH_LOGS_MAX)).step_by(WATCH_LOGS_PER_SEAL);
        let stamp = seal_stamp(&self.tokens, self.scope, position.stamp.as_ref());
        let parts: Vec<String> = std::iter::once(stamp).chain(firsts.map(part)).collect();
        let parts = parts.join(".");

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
    use super::super::id_parts::stamp_of;
    use super::*;
    use proptest::prelude::*;
    use troupe_base::ids::SortKey;

    proptest! {
        #[test]
        fn an_id_is_read_as_it_was_written_and_only_for_its_prefix(
            logs: Vec<(u64, u64)>, nodes: u8, listed_upto: Option<(String, String)>,
        ) {
            let tokens = TokenKey::new(&[1; 32]);
            let ids = |prefix| BucketEventIds::new(tokens.clone(), BucketId([2; 32]), prefix);
            let log = |(log, offset)| LogPosition { log: LogId(log), offset };
            let position = BucketPosition {
                logs: logs.into_iter().map(log).collect(),
                stamp: (nodes > 0).then(|| stamp_of(nodes, 1)),
                listed_upto: listed_upto.map(|(key, upto)| (key, SortKey::new(&upto).ok())),
            };
            let id = ids("a").seal(&position, 7);
            prop_assert_eq!((ids("a").open(&id), ids("b").open(&id)), (Some(position), None));
        }
    }
}
