//! Renders the feed of a whole bucket.

use super::events::{NO_POSITION, push_id, push_item_event, push_ready, push_reset};
use super::stream::{Render, Rendered};
use crate::http::k2v::service::{Admitted, Service};
use crate::http::limits::WATCH_SENT_ITEMS;
use std::hash::{BuildHasher, RandomState};
use troupe_base::ids::Partition;
use troupe_causality::Item;
use troupe_replication::feed::{BucketFeed, BucketPosition, FeedEvent};

mod id;
pub use id::BucketEventIds;

pub(super) struct BucketEvents {
    ids: BucketEventIds,
    /// The feed's last position.
    position: Option<BucketPosition>,
    /// Whether the client has had an event since its last id. The writes of others move the position too, and an id for
    /// each move would reveal them.
    owes_id: bool,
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
        let ids = BucketEventIds::new(request.control.token_key.clone(), bucket, &prefix);
        let position = ids.open(last_id).unwrap_or_default();
        Rendered {
            feed: BucketFeed::new(service.replicas.clone(), bucket, prefix, position),
            events: BucketEvents {
                ids,
                position: None,
                owes_id: false,
                hasher: RandomState::new(),
                sent: Vec::new(),
            },
        }
    }

    /// Writes an item, unless it was just sent in the same state: every replica logs a write, at its own time.
    fn push_item(&mut self, out: &mut Vec<u8>, partition: &Partition, sort_key: &str, item: &Item<'_>) {
        let start = out.len();
        push_item_event(out, partition, sort_key, item, &self.ids.tokens);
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
        self.owes_id |= !matches!(event, FeedEvent::Position(_));
        match event {
            FeedEvent::Reset(..) => {
                push_reset(out, None, NO_POSITION);
                self.sent.clear();
                self.position = None;
            }
            FeedEvent::Item(partition, sort_key, item) => self.push_item(out, partition, sort_key, item),
            FeedEvent::Ready => push_ready(out),
            FeedEvent::Position(position) => {
                let logs =
                    |position: &BucketPosition| position.logs.iter().map(|at| at.log).collect::<Vec<_>>();
                let before = self.position.replace(position.clone());
                if std::mem::take(&mut self.owes_id) || before.as_ref().map(logs) != Some(logs(position)) {
                    self.renew_id(out);
                }
            }
        }
    }

    fn renew_id(&self, out: &mut Vec<u8>) {
        if let Some(position) = &self.position {
            push_id(out, &self.ids.seal(position, rand::random()));
        }
    }
}
