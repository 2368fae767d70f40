//! The read behind one PollRange request. It also checks and renews the history stamp inside the
//! client's seen marker, which detects lost data.

use super::{ChangePages, PagePart};
use crate::stamps::StampKeeper;
use std::sync::Arc;
use troupe_base::ids::{NodeId, Partition};
use troupe_causality::{Item, SeenMarker};
use troupe_quorum::ReadError;
use troupe_quorum::router::Router;
use troupe_store::range::KeyRange;

/// A paged read of what has changed in a range since a seen marker.
pub struct RangeChanges {
    pages: ChangePages,
    stamps: StampKeeper,
    next_marker: SeenMarker,
}

/// An output of [`RangeChanges`], which emits the changed items and then the next seen marker.
#[derive(Clone, Copy, Debug)]
pub enum RangeChange<'a> {
    /// An item that the client has not seen, in key order. It may be a tombstone.
    Item(&'a str, &'a Item<'a>),
    /// The client's next seen marker. It is emitted last, because its history stamp must cover
    /// every page.
    Marker(&'a SeenMarker),
}

impl RangeChanges {
    /// Starts a read of what has changed in `range` since the marker `seen`.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`], or [`ReadError::Poll`] if the marker has expired or covers data
    /// that the cluster has lost.
    pub async fn new(
        router: &Arc<Router>,
        partition: &Partition,
        range: KeyRange,
        mut seen: SeenMarker,
    ) -> Result<RangeChanges, ReadError> {
        let shards = [partition.shard()].into_iter().collect();
        let mut stamps = StampKeeper::new(router, shards);
        stamps.add(shards, seen.take_stamp().as_slice());

        let pages = ChangePages::new(router, partition, range, seen).await;
        Ok(RangeChanges {
            pages: stamps.loss_before_expiry(pages).await?,
            stamps,
            next_marker: SeenMarker::default(),
        })
    }

    /// Returns the replicas that serve this read, which is where a poll must subscribe.
    pub fn readers(&self) -> Vec<NodeId> {
        self.pages.readers()
    }

    /// Emits the next page, and returns whether it was the last page. The last page ends with the
    /// next seen marker.
    ///
    /// # Errors
    /// The same as [`RangeChanges::new`]. Also [`ReadError::TooLarge`] if the next item exceeds
    /// `item_bytes_max`, and [`ReadError::Time`] if the cluster time is unknown and the item may
    /// have expired.
    pub async fn next_page(
        &mut self,
        item_bytes_max: usize,
        emit: &mut (dyn FnMut(RangeChange<'_>) + Send),
    ) -> Result<bool, ReadError> {
        let mut page_stamp = None;
        let mut on_part = |part: PagePart<'_>| match part {
            PagePart::Stamp(stamp) => page_stamp = Some(stamp.clone()),
            PagePart::Marker(marker) => self.next_marker = marker.clone(),
            PagePart::Item(sort_key, item) => emit(RangeChange::Item(sort_key, item)),
        };
        let page = self
            .pages
            .next_page(&mut self.stamps, item_bytes_max, &mut on_part)
            .await;
        let is_last = self.stamps.loss_before_expiry(page).await?;

        if is_last && let Some(stamp) = page_stamp {
            emit(RangeChange::Marker(&self.next_marker.stamped(&stamp)));
        }
        Ok(is_last)
    }
}
