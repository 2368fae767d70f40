//! Change feeds: the events by which a client keeps a copy of a bucket, or of some partitions.
//!
//! A client that applies the events in order, and resumes at any node from the last position that
//! it received, ends with what the store holds. The gateway only renders the events.

mod bucket;
mod partitions;

pub use bucket::{BucketFeed, BucketPosition};
pub use partitions::{PartitionPosition, PartitionPositions, PartitionsFeed, Stage};

use troupe_base::ids::{Partition, PartitionKey, SortKey};
use troupe_base::knob::Knob;
use troupe_base::limits::{WATCH_ID_INTERVAL_BYTES, WATCH_ITEM_BYTES_FIXED};
use troupe_causality::Item;
use troupe_quorum::ReadError;
use troupe_quorum::page::weight;
use troupe_store::range::KeyRange;

/// What a client is told. `P` is the position from which another feed continues.
#[derive(Debug)]
pub enum FeedEvent<'a, P> {
    /// The present items of this partition, or of everything, follow. The position must reach the
    /// client together with the reset.
    Reset(Option<&'a PartitionKey>, ResetReason, &'a P),
    /// Of the items after one sort key and up to another, only those with the keys `kept` exist.
    /// `None` is an open end.
    Prune {
        partition: &'a PartitionKey,
        after: Option<&'a SortKey>,
        upto: Option<&'a SortKey>,
        kept: &'a [String],
    },
    /// The present state of the item with this sort key. It may be a tombstone.
    Item(&'a Partition, &'a str, &'a Item<'a>),
    /// The copy has every write that was acknowledged before the feed began. It is repeated after a
    /// reset or a pruning.
    Ready,
    /// Covers all events so far. Its stamp also covers the items up to the next position.
    Position(&'a P),
}

/// Why a client gets a listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResetReason {
    /// It had no position.
    New,
    /// Its changes are no longer known. What the listing lacks was deleted.
    Expired,
    /// The store may have lost writes, so the client may hold the last copy of what the listing
    /// lacks.
    Lost,
}

/// The bytes of the items since the last position.
#[derive(Default)]
struct UnmarkedBytes(usize);

impl UnmarkedBytes {
    /// Counts an item, and returns its key if a position is to follow it.
    fn add(&mut self, sort_key: &str, item: &Item<'_>) -> Option<SortKey> {
        self.0 += WATCH_ITEM_BYTES_FIXED + weight(sort_key, item);
        if self.0 < Knob::WatchIdIntervalBytes.or(WATCH_ID_INTERVAL_BYTES) {
            return None;
        }
        self.0 = 0;
        SortKey::new(sort_key).ok()
    }
}

/// The keys after `key`, or all.
fn keys_after(key: Option<&SortKey>) -> KeyRange {
    let mut range = KeyRange::all();
    if let Some(key) = key {
        range.pass(key.as_str());
    }
    range
}

/// Receives the events of a page.
pub type EmitEvent<'e, P> = &'e mut (dyn FnMut(FeedEvent<'_, P>) + Send);

/// A source of [`FeedEvent`]s. It queues nothing, and holds neither a snapshot nor a layout between
/// two calls.
pub trait Feed {
    /// What a client has received. The default is nothing.
    type Position: Default;

    /// Emits the next page, and returns whether nothing is left until [`Feed::changed`] returns.
    ///
    /// # Errors
    /// [`ReadError::TooLarge`] if the next item exceeds `item_bytes_max`. After any error
    /// the events so far are valid, and the next page continues without a gap.
    fn next_page(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, Self::Position>,
    ) -> impl Future<Output = Result<bool, ReadError>>;

    /// Waits until there may be another page. Cancelling it loses nothing.
    fn changed(&mut self) -> impl Future<Output = ()>;

    /// The memory for the keys that it has yet to read and the pages that it has read ahead, in
    /// bytes.
    fn pending_bytes(&self) -> usize;
}
