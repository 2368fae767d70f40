//! Renders the feed of a list of partitions.
//!
//! ```text
//! id = seen marker ("." seen marker)*      one for each partition of which the client has a whole copy
//! ```
//!
//! A marker is sealed for its partition, so the id needs no keys, and stays usable if the list changes.

use super::events::{NO_POSITION, push_id, push_item_event, push_ready, push_reset};
use super::stream::{Render, Rendered};
use crate::http::k2v::service::{Admitted, Service};
use crate::http::limits::WATCH_PARTITIONS_MAX;
use troupe_base::ids::{Partition, PartitionKey};
use troupe_causality::TokenKey;
use troupe_replication::feed::{FeedEvent, PartitionMarkers, PartitionsFeed};

pub(super) struct PartitionEvents {
    tokens: TokenKey,
}

impl PartitionEvents {
    pub(super) fn resume(
        service: &Service,
        request: &Admitted<'_>,
        partitions: Vec<Partition>,
        last_id: &str,
    ) -> Rendered<PartitionEvents> {
        let tokens = request.control.token_key.clone();
        let with_marker = |partition: Partition| {
            let mut markers = last_id.split('.').take(WATCH_PARTITIONS_MAX);
            let marker = markers.find_map(|marker| tokens.open_marker(partition.hash, marker).ok());
            (partition, marker)
        };
        let partitions = partitions.into_iter().map(with_marker);
        let feed =
            PartitionsFeed::new(service.replicas.clone(), service.control.layout_changes(), partitions);
        Rendered { feed, events: PartitionEvents { tokens } }
    }

    fn id(&self, markers: &PartitionMarkers) -> String {
        if markers.is_empty() {
            return NO_POSITION.to_owned();
        }
        let sealed = markers.iter().map(|(partition, marker)| self.tokens.seal_marker(*partition, marker));
        sealed.collect::<Vec<_>>().join(".")
    }
}

impl Render for PartitionEvents {
    type Feed = PartitionsFeed;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, PartitionMarkers>) {
        match event {
            FeedEvent::Reset(key, markers) => {
                push_reset(out, key.map(PartitionKey::as_str), &self.id(markers));
            }
            FeedEvent::Item(partition, sort_key, item) => {
                push_item_event(out, partition, sort_key, item, &self.tokens);
            }
            FeedEvent::Ready => push_ready(out),
            FeedEvent::Position(markers) => push_id(out, &self.id(markers)),
        }
    }
}
