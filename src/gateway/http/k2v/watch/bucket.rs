//! Renders the feed of a whole bucket.

use super::events::{NO_POSITION, push_id, push_item_event, push_ready, push_reset};
use super::stream::{Render, Rendered};
use crate::http::k2v::service::{Admitted, Service};
use crate::http::limits::WATCH_SENT_ITEMS;
use sha2::{Digest, Sha256};
use std::hash::{BuildHasher, RandomState};
use troupe_base::ids::Partition;
use troupe_causality::{Item, TokenKey};
use troupe_replication::feed::{BucketFeed, BucketPosition, FeedEvent};

mod id;
pub use id::BucketEventId;

pub(super) struct BucketEvents {
    /// Binds ids to the bucket and the prefix.
    scope: u64,
    tokens: TokenKey,
    hasher: RandomState,
    /// Hashes of the latest events, each in the slot of its item's key.
    sent: Vec<u64>,
}

impl BucketEvents {
    /// `prefix` comes from the request's grant.
    pub(super) fn resume(
        service: &Service,
        request: &Admitted<'_>,
        prefix: String,
        last_id: &str,
    ) -> Rendered<BucketEvents> {
        let bucket = request.grant.bucket();
        let [a, b, c, d, e, f, g, h, ..]: [u8; 32] =
            Sha256::new_with_prefix(bucket.0).chain_update(&prefix).finalize().into();
        let scope = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
        let id = BucketEventId::parse(last_id).filter(|id| id.scope == scope);
        let position = id.map(|id| id.position).unwrap_or_default();
        let tokens = request.control.token_key.clone();
        Rendered {
            feed: BucketFeed::new(service.replicas.clone(), bucket, prefix, position),
            events: BucketEvents { scope, tokens, hasher: RandomState::new(), sent: Vec::new() },
        }
    }

    /// Writes an item, unless it was just sent in the same state: every replica logs a write, at its own time.
    fn push_item(&mut self, out: &mut Vec<u8>, partition: &Partition, sort_key: &str, item: &Item<'_>) {
        let start = out.len();
        push_item_event(out, partition, sort_key, item, &self.tokens);
        self.sent.resize(WATCH_SENT_ITEMS, 0);
        let slot = self.hasher.hash_one((partition.hash, sort_key)) as usize % WATCH_SENT_ITEMS;
        let event = self.hasher.hash_one(&out[start..]);
        if std::mem::replace(&mut self.sent[slot], event) == event {
            out.truncate(start);
        }
    }
}

impl Render for BucketEvents {
    type Feed = BucketFeed;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, BucketPosition>) {
        match event {
            FeedEvent::Reset(..) => {
                push_reset(out, None, NO_POSITION);
                self.sent.clear();
            }
            FeedEvent::Item(partition, sort_key, item) => self.push_item(out, partition, sort_key, item),
            FeedEvent::Ready => push_ready(out),
            FeedEvent::Position(position) => {
                push_id(out, &BucketEventId { scope: self.scope, position: position.clone() }.to_string());
            }
        }
    }
}
