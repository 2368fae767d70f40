//! Renders the change feed of a whole bucket as server-sent events. A tag watch gets a
//! `partition` event without a tag in place of a partition's changed items.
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
use troupe_base::ids::{BucketId, Partition, PartitionHash, WriterId};
use troupe_base::limits::PARTITION_KEY_BYTES_MAX;
use troupe_causality::{Item, SeenMarker, TokenKey};
use troupe_control::PartitionScope;
use troupe_control::layout::ShardSet;
use troupe_data_plane::BucketOrigin;
use troupe_polls::feed::{BucketFeed, BucketListed, BucketPosition, FeedEvent, ResetReason};
use troupe_shard::{LogId, LogPosition};

pub(super) struct BucketEvents {
    ids: BucketEventIds,
    listed: BucketListed,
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
    /// Hashes of recently sent item states, used to suppress duplicates. The slot is chosen by a
    /// hash of the item's key.
    sent: Vec<u64>,
    /// The partition whose change a tag watch has last announced in the current page.
    announced: Option<PartitionHash>,
}

impl BucketEvents {
    /// Opens the change feed for `partitions`, resuming from the event id `last_id` if that is
    /// valid. `partitions` must already be restricted to what the request's grant allows.
    pub(super) async fn resume(
        service: &Service,
        request: &Admitted<'_>,
        partitions: PartitionScope,
        listed: BucketListed,
        last_id: &str,
    ) -> Result<Rendered<BucketEvents>, ApiError> {
        let bucket = request.grant.bucket();
        let ids = BucketEventIds::new(
            request.control.token_key.clone(),
            bucket,
            &partitions,
            listed,
        );
        let mut position = ids.open(last_id);
        if position.is_none() && !last_id.is_empty() {
            let origin = service.origin(request).await?;
            position = origin.and_then(|origin| translate(&origin, &partitions, listed, last_id));
        }

        let without_position = match position {
            _ if last_id.is_empty() => ResetReason::New,
            Some(_) => ResetReason::Lost,
            None => ResetReason::Foreign,
        };
        let position = position.unwrap_or_default();
        Ok(Rendered {
            feed: service
                .replicas
                .bucket_feed(bucket, partitions, listed, position),
            events: BucketEvents {
                ids,
                listed,
                position: None,
                owes_id: false,
                is_id_stale: false,
                hasher: RandomState::new(),
                sent: Vec::new(),
                announced: None,
            },
            without_position,
        })
    }

    /// Appends the event that tells the client of the state `item`, unless the client has just been
    /// told. Every replica logs the same write, each at a different time.
    fn push_item(
        &mut self,
        out: &mut Vec<u8>,
        partition: &Partition,
        sort_key: &str,
        item: &Item<'_>,
    ) {
        self.owes_id = true;
        self.sent.resize(WATCH_SENT_ITEMS, 0);
        let key = (partition.hash, sort_key);
        let slot = self.hasher.hash_one(key) as usize % WATCH_SENT_ITEMS;
        // Only the first hash covers an expiry, and only the second a change of the expiry time.
        let state = (key, item.state_hash(), item.written_hash());
        let state = self.hasher.hash_one(state);
        if std::mem::replace(&mut self.sent[slot], state) == state {
            return;
        }

        let event: FeedEvent<'_, ()> = match self.listed {
            BucketListed::Items => FeedEvent::Item(partition, sort_key, item),
            // The client receives the page as a whole, so one event covers all items of the page.
            BucketListed::Partitions if self.announced == Some(partition.hash) => return,
            BucketListed::Partitions => {
                self.announced = Some(partition.hash);
                FeedEvent::Partition(partition, None)
            }
        };
        if std::mem::take(&mut self.is_id_stale) {
            self.renew_id(out);
        }
        push_event(out, &event, &self.ids.tokens);
    }
}

/// Converts an event id that was issued before the bucket was restored from a backup. The resulting
/// position contains only the translated history stamp, so the feed reports it as expired or lost.
/// Returns `None` if the id is not valid for the backup.
fn translate(
    origin: &BucketOrigin,
    partitions: &PartitionScope,
    listed: BucketListed,
    id: &str,
) -> Option<BucketPosition> {
    let scope = scope_of(origin.backup.bucket, partitions, listed);
    let (stamp, _) = id.split_once('.')?;
    let stamp = open_stamps(&origin.backup.marker_keys, scope, stamp)?.pop()?;
    Some(BucketPosition {
        stamp: Some(origin.translate(&stamp, &ShardSet::ALL)),
        ..BucketPosition::default()
    })
}

/// Returns the hash that binds event ids to one kind of watch on `partitions`.
fn scope_of(bucket: BucketId, partitions: &PartitionScope, listed: BucketListed) -> PartitionHash {
    let purpose = match (listed, partitions) {
        (BucketListed::Items, _) => "event id",
        (BucketListed::Partitions, PartitionScope::Under(_)) => "all tags",
        (BucketListed::Partitions, PartitionScope::One(_)) => "one tag ",
    };
    scope(purpose, bucket, partitions.name())
}

impl Render for BucketEvents {
    type Feed = BucketFeed;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, BucketPosition>) {
        if !matches!(event, FeedEvent::Item(..) | FeedEvent::Position(_)) {
            push_event(out, &event, &self.ids.tokens);
            self.owes_id = true;
        }

        match event {
            FeedEvent::Item(partition, sort_key, item) => {
                self.push_item(out, partition, sort_key, item);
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
            FeedEvent::Partition(..) | FeedEvent::Prune { .. } | FeedEvent::Ready => {}
        }
    }

    fn begin_page(&mut self) {
        self.announced = None;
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
    /// A hash of the bucket, the prefix and the kind of watch. The parts of an id are sealed with
    /// it, so they are invalid for any other watch.
    scope: PartitionHash,
    pub(super) tokens: TokenKey,
}

impl BucketEventIds {
    /// Creates the event id codec for `partitions` of `bucket`. Its ids are valid on every node that
    /// has the same key `tokens`.
    pub fn new(
        tokens: TokenKey,
        bucket: BucketId,
        partitions: &PartitionScope,
        listed: BucketListed,
    ) -> BucketEventIds {
        BucketEventIds {
            scope: scope_of(bucket, partitions, listed),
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
            let ids = |prefix: &str| {
                let partitions = PartitionScope::of_prefix(prefix);
                let listed = BucketListed::Items;
                BucketEventIds::new(tokens.clone(), BucketId([2; 32]), &partitions, listed)
            };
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
