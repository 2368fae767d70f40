//! Renders the feed of a list of partitions.
//!
//! ```text
//! id       = group ("." group)*
//! group    = stamp ("." position)+            mostly one, with a position for each partition
//! position = seen marker ["~" stage "~" key ["~" seen marker "~" key]]
//! stage    = "l" | "f" | "p"                  listing, following, pruning after the key
//! ```
//!
//! A marker is sealed for its partition, so the id needs no partition keys, and stays usable if the
//! list changes. Ids can be joined. A partition then has the first of its positions, and the stamps
//! of all of them.

use super::event_text::{push_event, push_id};
use super::id_parts::{decode_sort_key, encode_sort_key, open_stamps, scope, seal_stamp};
use super::stream::{Render, Rendered};
use crate::http::k2v::service::{Admitted, Service};
use crate::http::limits::WATCH_ID_PARTS_MAX;
use troupe_base::ids::{BucketId, Partition, PartitionHash};
use troupe_causality::{HistoryStamp, SeenMarker, TokenKey};
use troupe_polls::feed::{FeedEvent, PartitionPosition, PartitionPositions, PartitionsFeed, Stage};

/// Writes and reads the ids for any list of one bucket.
pub(crate) struct ListEventIds {
    tokens: TokenKey,
    /// What stamps are sealed for.
    scope: PartitionHash,
}

impl ListEventIds {
    pub(crate) fn new(tokens: TokenKey, bucket: BucketId) -> ListEventIds {
        ListEventIds {
            tokens,
            scope: scope("stamp of", bucket, ""),
        }
    }

    /// An id that only adds a stamp to the one that it is appended to.
    pub(crate) fn of_stamp(&self, partition: PartitionHash, stamp: HistoryStamp) -> String {
        let position = PartitionPosition {
            stage: Stage::Following,
            seen: SeenMarker::default().issued_at(stamp.issued),
            unfinished: None,
            stamps: vec![stamp],
        };
        self.seal_id(&[(partition, position)])
    }

    pub(super) fn resume(
        service: &Service,
        request: &Admitted<'_>,
        partitions: Vec<Partition>,
        last_id: &str,
        prunes: bool,
    ) -> Rendered<ListEventIds> {
        let events = ListEventIds::new(request.control.token_key.clone(), request.grant.bucket());
        let hashes: Vec<PartitionHash> = partitions.iter().map(|it| it.hash).collect();
        let partitions = partitions.into_iter().zip(events.open_id(&hashes, last_id));

        let layout_changes = service.control.layout_changes();
        Rendered {
            feed: service
                .replicas
                .partitions_feed(layout_changes, partitions, prunes),
            events,
            has_id: !last_id.is_empty(),
        }
    }

    /// The position of each of `partitions`. One without a valid stamp before it does not count.
    fn open_id(&self, partitions: &[PartitionHash], id: &str) -> Vec<PartitionPosition> {
        let mut positions = vec![PartitionPosition::default(); partitions.len()];
        let mut stamps = None;
        for part in id.split('.').take(WATCH_ID_PARTS_MAX) {
            if part.starts_with('~') {
                stamps = open_stamps(&self.tokens, self.scope, part);
                continue;
            }

            let open = |(at, partition): (usize, &_)| Some((at, self.open(*partition, part)?));
            if let Some(stamps) = &stamps
                && let Some((at, position)) = partitions.iter().enumerate().find_map(open)
            {
                if positions[at].stage == Stage::Unknown {
                    positions[at] = position;
                }
                positions[at].stamps.extend_from_slice(stamps);
            }
        }
        positions
    }

    fn seal_id(&self, positions: &[(PartitionHash, PartitionPosition)]) -> String {
        let mut parts = Vec::new();
        let mut group = None;
        for (partition, position) in positions {
            let without_stamp = position.stamps.is_empty().then_some(None);
            for stamp in position.stamps.iter().map(Some).chain(without_stamp) {
                if group.replace(stamp) != Some(stamp) {
                    parts.push(seal_stamp(&self.tokens, self.scope, stamp));
                }
                parts.push(self.seal(*partition, position));
            }
        }
        parts.join(".")
    }

    fn open(&self, partition: PartitionHash, text: &str) -> Option<PartitionPosition> {
        let marker = |text| self.tokens.open_marker(partition, text).ok();
        let mut fields = text.split('~');
        let seen = marker(fields.next()?)?;
        let stage = match fields.next().zip(fields.next()) {
            None | Some(("f", _)) => Stage::Following,
            Some(("l", _)) => Stage::Listing,
            Some(("p", after)) => Stage::Pruning(decode_sort_key(after)),
            Some(_) => return None,
        };
        let unfinished = match fields.next().zip(fields.next()) {
            Some((first, upto)) => Some((marker(first)?, decode_sort_key(upto))),
            None => None,
        };
        Some(PartitionPosition {
            stage,
            seen,
            unfinished,
            stamps: Vec::new(),
        })
    }

    fn seal(&self, partition: PartitionHash, position: &PartitionPosition) -> String {
        let marker = |marker| self.tokens.seal_marker(partition, marker);
        let mut fields = vec![marker(&position.seen)];
        match &position.stage {
            Stage::Following if position.unfinished.is_none() => {}
            Stage::Following => fields.push("f~".to_owned()),
            Stage::Unknown | Stage::Listing => fields.push("l~".to_owned()),
            Stage::Pruning(after) => {
                fields.extend(["p".to_owned(), encode_sort_key(after.as_ref())]);
            }
        }
        if let Some((first, upto)) = &position.unfinished {
            fields.extend([marker(first), encode_sort_key(upto.as_ref())]);
        }
        fields.join("~")
    }
}

impl Render for ListEventIds {
    type Feed = PartitionsFeed;

    fn push(&mut self, out: &mut Vec<u8>, event: FeedEvent<'_, PartitionPositions>) {
        push_event(out, &event, &self.tokens);
        if let FeedEvent::Reset(.., positions) | FeedEvent::Position(positions) = event {
            push_id(out, &self.seal_id(positions));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::id_parts::stamp_of;
    use super::*;
    use proptest::prelude::*;
    use troupe_base::clock::WallMs;
    use troupe_base::ids::SortKey;

    const PARTITIONS: [PartitionHash; 2] = [PartitionHash([1; 16]), PartitionHash([2; 16])];

    fn ids() -> ListEventIds {
        ListEventIds::new(TokenKey::new(&[1; 32]), BucketId([2; 32]))
    }

    fn marker(time: u64) -> SeenMarker {
        SeenMarker::default().issued_at(WallMs(time))
    }

    #[test]
    fn joined_ids_give_each_partition_its_first_position_and_only_its_own_stamps() {
        let position = |stamps| PartitionPosition {
            stage: Stage::Following,
            seen: marker(1),
            unfinished: None,
            stamps,
        };
        let joined = [
            ids().seal_id(&[(PARTITIONS[0], position(vec![stamp_of(3, 1)]))]),
            ids().seal_id(&[(PARTITIONS[1], position(Vec::new()))]),
            ids().of_stamp(PARTITIONS[0], stamp_of(3, 2)),
        ];
        assert_eq!(
            ids().open_id(&PARTITIONS, &joined.join(".")),
            [
                position(vec![stamp_of(3, 1), stamp_of(3, 2)]),
                position(Vec::new())
            ]
        );
    }

    proptest! {
        #[test]
        fn a_position_is_read_as_it_was_written_and_only_for_its_partition(
            stage in 0..3_usize, after: String, upto: Option<String>,
            stamps in 0..3_u64, nodes in 1..200_u8,
        ) {
            let pruning = Stage::Pruning(SortKey::new(&after).ok());
            let position = PartitionPosition {
                stage: [Stage::Listing, Stage::Following, pruning][stage].clone(),
                seen: marker(1),
                unfinished: upto.map(|upto| (marker(2), SortKey::new(&upto).ok())),
                stamps: (0..stamps).map(|at| stamp_of(nodes, at)).collect(),
            };
            let id = ids().seal_id(&[(PARTITIONS[0], position.clone())]);
            let opened = ids().open_id(&PARTITIONS, &id);
            prop_assert_eq!(opened, [position, PartitionPosition::default()]);
        }
    }
}
