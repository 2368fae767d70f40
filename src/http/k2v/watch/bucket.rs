//! The events of a whole bucket: the items that the change logs name, and after a `reset` a listing of all others.
//!
//! The two take turns, so that the logs do not run away from a client while it receives a large bucket. Both read the
//! present state of an item, so their order does not matter.

use super::events::{NO_POSITION, push_id, push_item_event, push_ready, push_reset};
use super::stream::EventSource;
use crate::http::grant::Grant;
use crate::http::k2v::pages::{PageEnd, Pages};
use crate::http::k2v::service::{Admitted, Service};
use crate::http::limits::{WATCH_INDEX_BYTES_MAX, WATCH_SENT_ITEMS};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use troupe_actors::causality::{Item, SeenMarker, TokenKey};
use troupe_actors::ids::{Partition, SortKey};
use troupe_actors::limits::CHANGE_BYTES_FIXED;
use troupe_actors::replication::bucket_watch::shell::{BucketWatch, WatchStep};
use troupe_actors::replication::index::shell::IndexEntry;
use troupe_actors::replication::range_poll::shell::{RangeChange, RangeChanges};
use troupe_actors::replication::{ReadError, Replicas};
use troupe_actors::shard::PollError;
use troupe_actors::store::range::KeyRange;

mod position;
pub(super) use position::BucketPosition;

pub(super) struct BucketEvents {
    grant: Grant,
    prefix: String,
    /// Binds ids to the bucket and the prefix.
    scope: u64,
    watch: BucketWatch,
    /// The rest of the last [`WatchStep::Changed`].
    changed: Option<ChangedItems>,
    listing: Option<BucketListing>,
    is_listings_turn: bool,
    owes_ready: bool,
    last_id: String,
    writer: ItemWriter,
    replicas: Replicas,
}

struct ChangedItems {
    keys: BTreeMap<Partition, BTreeSet<SortKey>>,
    /// The read of the first partition, and how many items it has returned.
    reading: Option<(RangeChanges, usize)>,
}

#[derive(Default)]
struct BucketListing {
    /// The last partition that was sent whole; empty before the first.
    after: String,
    next: VecDeque<Partition>,
    /// The read of the first of `next`.
    reading: Option<RangeChanges>,
}

/// Writes items, except those that were just sent in the same state: every replica logs a write, at its own time.
struct ItemWriter {
    tokens: TokenKey,
    hasher: RandomState,
    /// Hashes of events, each in the slot of its item's key.
    sent: Vec<u64>,
}

impl BucketEvents {
    pub(super) fn new(
        service: &Service,
        request: &Admitted<'_>,
        prefix: String,
        last_id: &str,
    ) -> BucketEvents {
        let bucket = request.grant.bucket();
        let [a, b, c, d, e, f, g, h, ..]: [u8; 32] =
            Sha256::new_with_prefix(bucket.0).chain_update(&prefix).finalize().into();
        let scope = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
        let is_ours = |position: &BucketPosition| {
            let is_inside = |after: &String| after.is_empty() || after.starts_with(&prefix);
            position.scope == scope && position.listed_upto.as_ref().is_none_or(is_inside)
        };
        let position = BucketPosition::parse(last_id).filter(is_ours).unwrap_or_default();
        let tokens = request.control.token_key.clone();
        BucketEvents {
            grant: request.grant.clone(),
            scope,
            watch: service.replicas.watch_bucket(bucket, prefix.clone(), &position.logs),
            prefix,
            changed: None,
            listing: position.listed_upto.map(|after| BucketListing { after, ..BucketListing::default() }),
            is_listings_turn: false,
            owes_ready: true,
            last_id: String::new(),
            writer: ItemWriter { tokens, hasher: RandomState::new(), sent: Vec::new() },
            replicas: service.replicas.clone(),
        }
    }

    fn reset(&mut self, out: &mut Vec<u8>) {
        push_reset(out, None, NO_POSITION);
        (self.changed, self.listing, self.owes_ready) = (None, Some(BucketListing::default()), true);
        self.last_id.clear();
        self.writer.sent.clear();
    }

    /// Sends one page of the changed items.
    async fn send_changed(&mut self, out: &mut Vec<u8>, item_bytes_max: usize) -> Result<(), ReadError> {
        let Some(changed) = &mut self.changed else { return Ok(()) };
        if let Some((partition, sort_keys)) = changed.keys.first_key_value() {
            let (mut changes, mut found) = match changed.reading.take() {
                Some(reading) => reading,
                None => (self.replicas.changed_items(partition, sort_keys)?, 0),
            };
            let mut emit = |change: RangeChange<'_>| {
                if let RangeChange::Item(sort_key, item) = change {
                    found += usize::from(item.sibling_count() > 0);
                    self.writer.push(out, partition, sort_key, item);
                }
            };
            let is_last = changes.next_page(item_bytes_max, &mut emit).await;
            if matches!(is_last, Ok(false) | Err(ReadError::TooLarge(_))) {
                changed.reading = Some((changes, found));
            }
            if !is_last? {
                return Ok(());
            }
            if found < sort_keys.len() {
                return Err(PollError::MarkerExpired.into());
            }
            changed.keys.pop_first();
        }
        if changed.keys.is_empty() {
            self.watch.delivered();
            (self.changed, self.is_listings_turn) = (None, true);
            self.push_position(out);
        }
        Ok(())
    }

    /// Sends one page of the listing. It may skip deletions and be repeated after an error, because the logs name
    /// whatever has changed since the `reset`.
    async fn send_listed(&mut self, out: &mut Vec<u8>, item_bytes_max: usize) -> Result<(), ReadError> {
        let Some(listing) = &mut self.listing else { return Ok(()) };
        if listing.next.is_empty() {
            listing.next = next_partitions(&self.replicas, &self.grant, &self.prefix, &listing.after).await?;
        }
        let Some(partition) = listing.next.front().cloned() else {
            (self.listing, self.is_listings_turn) = (None, false);
            return Ok(());
        };
        let mut changes = match listing.reading.take() {
            Some(changes) => changes,
            None => self.replicas.changes(&partition, KeyRange::all(), SeenMarker::default()).await?,
        };
        let mut emit = |change: RangeChange<'_>| match change {
            RangeChange::Item(sort_key, item) if !item.is_tombstone() => {
                self.writer.push(out, &partition, sort_key, item);
            }
            RangeChange::Item(..) | RangeChange::Marker(_) => {}
        };
        let is_last = changes.next_page(item_bytes_max, &mut emit).await;
        if matches!(is_last, Ok(false) | Err(ReadError::TooLarge(_))) {
            listing.reading = Some(changes);
        }
        if is_last? {
            partition.key.as_str().clone_into(&mut listing.after);
            listing.next.pop_front();
            self.push_position(out);
        }
        self.is_listings_turn = false;
        Ok(())
    }

    async fn step(&mut self, out: &mut Vec<u8>, item_bytes_max: usize) -> Result<PageEnd, ReadError> {
        if self.changed.is_none() && !(self.is_listings_turn && self.listing.is_some()) {
            let step = self.watch.next_step().await?;
            if self.listing.is_none() && self.watch.is_caught_up() && std::mem::take(&mut self.owes_ready) {
                push_ready(out);
                self.last_id.clear();
                self.push_position(out);
            }
            match step {
                WatchStep::Reset => {
                    self.reset(out);
                    return Ok(PageEnd::More);
                }
                WatchStep::Changed(keys) => {
                    let keys = keys.into_iter().filter_map(|(key, sort_keys)| {
                        Some((self.grant.partition(key.as_str()).ok()?, sort_keys))
                    });
                    self.changed = Some(ChangedItems { keys: keys.collect(), reading: None });
                }
                WatchStep::Idle if self.listing.is_some() => self.is_listings_turn = true,
                WatchStep::Idle => {
                    self.push_position(out);
                    return Ok(PageEnd::Last);
                }
            }
        }
        match self.changed {
            Some(_) => self.send_changed(out, item_bytes_max).await?,
            None => self.send_listed(out, item_bytes_max).await?,
        }
        Ok(PageEnd::More)
    }

    fn push_position(&mut self, out: &mut Vec<u8>) {
        let listed_upto = self.listing.as_ref().map(|listing| listing.after.clone());
        let id = BucketPosition { scope: self.scope, logs: self.watch.positions(), listed_upto }.to_string();
        if id != self.last_id {
            push_id(out, &id);
            self.last_id = id;
        }
    }
}

impl Pages for BucketEvents {
    async fn next_page(&mut self, out: &mut Vec<u8>, item_bytes_max: usize) -> Result<PageEnd, ReadError> {
        match self.step(out, item_bytes_max).await {
            // An item of a log is gone: its tombstone was collected before the client received it.
            Err(ReadError::Poll(PollError::MarkerExpired)) => {
                self.watch = self.replicas.watch_bucket(self.grant.bucket(), self.prefix.clone(), &[]);
                (self.changed, self.listing) = (None, None);
                Ok(PageEnd::More)
            }
            end => end,
        }
    }
}

impl EventSource for BucketEvents {
    async fn changed(&mut self) {
        self.watch.changed().await;
    }

    fn pending_bytes(&self) -> usize {
        let changed = self.changed.iter().flat_map(|changed| &changed.keys);
        let changed = changed.flat_map(|(partition, sort_keys)| {
            sort_keys.iter().map(SortKey::as_str).chain([partition.key.as_str()])
        });
        let listed =
            self.listing.iter().flat_map(|listing| &listing.next).map(|partition| partition.key.as_str());
        changed.chain(listed).map(|key| CHANGE_BYTES_FIXED + key.len()).sum()
    }
}

impl ItemWriter {
    fn push(&mut self, out: &mut Vec<u8>, partition: &Partition, sort_key: &str, item: &Item<'_>) {
        if item.sibling_count() == 0 {
            return;
        }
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

/// The next partitions of the index; none at its end.
async fn next_partitions(
    replicas: &Replicas,
    grant: &Grant,
    prefix: &str,
    after: &str,
) -> Result<VecDeque<Partition>, ReadError> {
    let mut range = KeyRange::prefix(prefix);
    if !after.is_empty() {
        range.pass(after);
    }
    let (mut index, mut keys, mut bytes) = (replicas.index(grant.bucket(), range, None), VecDeque::new(), 0);
    while bytes < WATCH_INDEX_BYTES_MAX
        && let IndexEntry::Partition(key, _) = index.next().await?
    {
        bytes += CHANGE_BYTES_FIXED + key.len();
        keys.extend(grant.partition(&key));
    }
    Ok(keys)
}
