//! Change feeds: the events by which a client keeps a copy of a bucket, or of some partitions.
//!
//! A client that applies the events in order, and resumes at any node from the last position that it received, ends with
//! what the store holds. The gateway only renders the events.

mod bucket;
mod partitions;

pub use bucket::{BucketFeed, BucketPosition};
pub use partitions::{PartitionMarkers, PartitionsFeed};

use troupe_base::ids::{Partition, PartitionKey};
use troupe_causality::Item;
use troupe_quorum::ReadError;

/// What a client is told. `P` is the position from which another feed continues.
#[derive(Debug)]
pub enum FeedEvent<'a, P> {
    /// Drop the copy of this partition, or of everything. The position does not cover what is dropped, and must reach the
    /// client together with the reset.
    Reset(Option<&'a PartitionKey>, &'a P),
    /// The present state of the item with this sort key. It may be a tombstone.
    Item(&'a Partition, &'a str, &'a Item<'a>),
    /// The copy has every write that was acknowledged before the feed began. It is repeated after a reset.
    Ready,
    /// Covers all events so far.
    Position(&'a P),
}

/// Receives the events of a page.
pub type EmitEvent<'e, P> = &'e mut (dyn FnMut(FeedEvent<'_, P>) + Send);

/// A source of [`FeedEvent`]s. It queues nothing, and holds neither a snapshot nor a layout between two calls.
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

    /// The memory for the keys that it has yet to read and the pages that it has read ahead, in bytes.
    fn pending_bytes(&self) -> usize;
}
