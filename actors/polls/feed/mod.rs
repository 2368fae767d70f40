//! Change feeds: the events with which a client maintains a local copy of a bucket or of a list of
//! partitions.
//!
//! A client that applies the events in order ends up with the same data as the cluster, even if it
//! reconnects to another node and resumes from the last position that it received. The HTTP gateway
//! only formats the events.

mod bucket;
mod partitions;

pub use bucket::{BucketFeed, BucketListed, BucketPosition};
pub use partitions::{ListOptions, PartitionPosition, PartitionPositions, PartitionsFeed, Stage};

use crate::bucket_watch::PartitionSummary;
use troupe_base::ids::{Partition, PartitionKey, SortKey};
use troupe_base::knob::Knob;
use troupe_base::limits::{WATCH_ID_INTERVAL_BYTES, WATCH_ITEM_BYTES_FIXED};
use troupe_causality::Item;
use troupe_quorum::ReadError;
use troupe_quorum::page::weight;
use troupe_store::range::KeyRange;

/// An event that a change feed sends to its client. `P` is the type of the position from which
/// another feed can resume.
#[derive(Debug)]
pub enum FeedEvent<'a, P> {
    /// The client must start over: a listing of the current items follows, for the given partition
    /// or, with `None`, for all watched partitions. The position must reach the client together
    /// with the reset.
    Reset(Option<&'a PartitionKey>, ResetReason, &'a P),
    /// Among the sort keys greater than `after` and up to and including `upto`, only the keys in
    /// `kept` still exist, so the client must delete its other items in that range. A bound of
    /// `None` is unbounded.
    Prune {
        partition: &'a PartitionKey,
        after: Option<&'a SortKey>,
        upto: Option<&'a SortKey>,
        kept: &'a [String],
    },
    /// The current state of the item with this partition and sort key. The state may be a
    /// tombstone.
    Item(&'a Partition, &'a str, &'a Item<'a>),
    /// A partition that has values, in a listing of [`BucketListed::Partitions`]. The summary is
    /// `None` if the replicas do not confirm one state.
    Partition(&'a Partition, Option<PartitionSummary>),
    /// The client now has every write that was acknowledged before the feed began. This event is
    /// sent again after each reset or pruning.
    Ready,
    /// A position from which the client can resume. It covers all earlier events. Its history stamp
    /// also covers the items that follow, up to the next position.
    Position(&'a P),
}

/// The reason why a client must start over with a full listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResetReason {
    /// The client sent no position to resume from.
    New,
    /// The changes since the client's position are no longer known. Items that are missing from the
    /// listing were deleted.
    Expired,
    /// The cluster may have lost writes. If an item is missing from the listing, the client may
    /// have its last copy.
    Lost,
    /// The client's event id is from another bucket or cluster. The gateway reports this instead of
    /// the feed's `New`.
    Foreign,
}

/// The size in bytes of the items emitted since the last position event.
#[derive(Default)]
struct UnmarkedBytes(usize);

impl UnmarkedBytes {
    /// Adds the size of an emitted item. Once enough bytes have accumulated for a position event,
    /// resets the count and returns the item's sort key.
    fn add(&mut self, sort_key: &str, item: &Item<'_>) -> Option<SortKey> {
        self.0 += WATCH_ITEM_BYTES_FIXED + weight(sort_key, item);
        if self.0 < Knob::WatchIdIntervalBytes.or(WATCH_ID_INTERVAL_BYTES) {
            return None;
        }
        self.0 = 0;
        SortKey::new(sort_key).ok()
    }
}

/// Returns the range of all keys greater than `key`, or of all keys if `key` is `None`.
fn keys_after(key: Option<&SortKey>) -> KeyRange {
    let mut range = KeyRange::all();
    if let Some(key) = key {
        range.pass(key.as_str());
    }
    range
}

/// A callback that receives the events of a feed's page.
pub type EmitEvent<'e, P> = &'e mut (dyn FnMut(FeedEvent<'_, P>) + Send);

/// A source of [`FeedEvent`]s. A feed queues no events, and holds neither a store snapshot nor a
/// layout between calls.
pub trait Feed {
    /// A position that records what a client has received. The default value means that the client
    /// has received nothing.
    type Position: Default;

    /// Emits the events of the next page. Returns `true` if the feed has caught up, in which case
    /// the caller should wait for [`Feed::changed`].
    ///
    /// # Errors
    /// [`ReadError::TooLarge`] if the next item exceeds `item_bytes_max`. After any error, the
    /// events emitted so far remain valid, and the next call continues without a gap.
    fn next_page(
        &mut self,
        item_bytes_max: usize,
        emit: EmitEvent<'_, Self::Position>,
    ) -> impl Future<Output = Result<bool, ReadError>>;

    /// Waits until there may be another page. This method is cancel safe.
    fn changed(&mut self) -> impl Future<Output = ()>;

    /// Returns the bytes of memory that the feed uses for keys that it has yet to read and for
    /// pages that it has read ahead.
    fn pending_bytes(&self) -> usize;
}
