//! Renders the change feed of a list of partitions as server-sent events.
//!
//! ```text
//! id       = group ("." group)*
//! group    = stamp ("." position)+            mostly one, with a position for each partition
//! position = seen marker ["~" stage "~" key ["~" seen marker "~" key]]
//! stage    = "l" | "r" | "f" | "p"            listing, in reverse, following, pruning after the key
//! ```
//!
//! Each seen marker is sealed for its partition, so the event id needs no partition keys and stays
//! usable if the list changes. Event ids can be concatenated. A partition that then occurs several
//! times gets its first position, and the history stamps of all its positions.

use super::event_text::{push_event, push_id};
use super::id_parts::{decode_sort_key, encode_sort_key, open_stamps, scope, seal_stamp};
use super::stream::Render;
use crate::http::error::ApiError;
use crate::http::k2v::service::{Admitted, Service};
use troupe_base::ids::{BucketId, Partition, PartitionHash};
use troupe_causality::{HistoryStamp, MarkerKeys, SeenMarker, TokenKey};
use troupe_data_plane::BucketOrigin;
use troupe_polls::feed::{
    FeedEvent, PartitionPosition, PartitionPositions, PartitionsFeed, ResetReason, Stage,
};

const PURPOSE: &str = "stamp of";

/// Encodes and decodes the event ids of watches on any list of partitions in one bucket.
#[derive(Debug)]
pub struct ListEventIds {
    tokens: TokenKey,
    bucket: BucketId,
    /// A hash of the bucket. History stamps are sealed with it, so they are invalid for any other
    /// bucket.
    scope: PartitionHash,
}

impl ListEventIds {
    /// Creates the event id codec for `bucket`. Its ids are valid on every node that has the same
    /// key `tokens`.
    pub fn new(tokens: TokenKey, bucket: BucketId) -> ListEventIds {
        ListEventIds {
            tokens,
            bucket,
            scope: scope(PURPOSE, bucket, ""),
        }
    }

    /// Returns an event id that contains only a history stamp for `partition`. A client appends it
    /// to its last event id, which adds the stamp without changing the client's position.
    pub fn of_stamp(&self, partition: PartitionHash, stamp: HistoryStamp) -> String {
        let position = PartitionPosition {
            seen: SeenMarker::default().issued_at(stamp.issued),
            stamps: vec![stamp],
            ..without_cursor()
        };
        self.seal_id(&[(partition, position)])
    }

    /// Decodes the event id `id` into a resume position for each of `partitions`. Also accepts ids
    /// from before the bucket was restored from a backup.
    ///
    /// If a history stamp in the id cannot be verified, all partitions start from the beginning,
    /// because that stamp could belong to any of them. The second result is the reason of the reset
    /// that the client gets if no partition has a position.
    pub(super) async fn resume(
        &self,
        service: &Service,
        request: &Admitted<'_>,
        partitions: &[Partition],
        id: &str,
    ) -> Result<(Vec<PartitionPosition>, ResetReason), ApiError> {
        let unknown = || vec![PartitionPosition::default(); partitions.len()];
        if id.is_empty() {
            return Ok((unknown(), ResetReason::New));
        }
        if let Some(positions) = self.open_id(partitions, id, None)
            && positions.iter().any(|it| it.stage != Stage::Unknown)
        {
            return Ok((positions, ResetReason::Lost));
        }

        let origin = service.origin(request).await?;
        let is_known = is_issued_by(self.tokens.marker_keys(), self.bucket, partitions, id)
            || origin.as_ref().is_some_and(|origin| {
                let former: Vec<_> = partitions.iter().map(|it| origin.partition(it)).collect();
                is_issued_by(
                    &origin.backup.marker_keys,
                    origin.backup.bucket,
                    &former,
                    id,
                )
            });
        let reason = if is_known {
            ResetReason::Lost
        } else {
            ResetReason::Foreign
        };
        let positions = self.open_id(partitions, id, origin.as_ref());
        Ok((positions.unwrap_or_else(unknown), reason))
    }

    /// Decodes the event id `id` into a position for each of `partitions`. Returns `None` if the id
    /// contains a history stamp that was issued neither for this bucket nor for `origin`, the
    /// backup that the bucket was restored from.
    pub fn open_id(
        &self,
        partitions: &[Partition],
        id: &str,
        origin: Option<&BucketOrigin>,
    ) -> Option<Vec<PartitionPosition>> {
        let mut positions = vec![PartitionPosition::default(); partitions.len()];
        let mut group = None;
        for part in id.split('.') {
            if part.starts_with('~') {
                group = Some(self.open_group(part, origin)?);
                continue;
            }

            let open = |(at, partition)| Some((at, group.as_ref()?.open(partition, part)?));
            if let Some((at, position)) = partitions.iter().enumerate().find_map(open) {
                join(&mut positions[at], position);
            }
        }
        Some(positions)
    }

    /// Encodes the positions of the partitions as an event id. A partition's cursor is written only
    /// once, even if it has several history stamps, so that the id is hardly longer than the id
    /// that the client sent.
    pub fn seal_id(&self, positions: &[(PartitionHash, PartitionPosition)]) -> String {
        let cursors = positions.iter().map(|(partition, position)| {
            (position.stamps.first(), self.seal(*partition, position))
        });
        let others = positions.iter().flat_map(|(partition, position)| {
            let stamps = position.stamps.iter().skip(1);
            stamps.map(|stamp| (Some(stamp), self.seal(*partition, &without_cursor())))
        });
        let mut parts = self.grouped(cursors);
        parts.extend(self.grouped(others));
        parts.join(".")
    }

    /// Groups sealed positions by history stamp. Returns the parts of an event id: each distinct
    /// stamp, sealed, followed by its positions.
    fn grouped<'p>(
        &self,
        positions: impl Iterator<Item = (Option<&'p HistoryStamp>, String)>,
    ) -> Vec<String> {
        let mut groups: Vec<(Option<&HistoryStamp>, Vec<String>)> = Vec::new();
        for (stamp, position) in positions {
            match groups.iter_mut().find(|(known, _)| *known == stamp) {
                Some((_, parts)) => parts.push(position),
                None => {
                    let sealed = seal_stamp(&self.tokens, self.scope, stamp);
                    groups.push((stamp, vec![sealed, position]));
                }
            }
        }
        groups.into_iter().flat_map(|(_, parts)| parts).collect()
    }

    fn open_group<'k>(
        &'k self,
        part: &str,
        origin: Option<&'k BucketOrigin>,
    ) -> Option<IdGroup<'k>> {
        let keys = self.tokens.marker_keys();
        if let Some(stamps) = open_stamps(keys, self.scope, part) {
            return Some(IdGroup::Own(keys, stamps));
        }

        let origin = origin?;
        let scope = scope(PURPOSE, origin.backup.bucket, "");
        let stamp = open_stamps(&origin.backup.marker_keys, scope, part)?.pop()?;
        Some(IdGroup::Restored(origin, stamp))
    }

    fn seal(&self, partition: PartitionHash, position: &PartitionPosition) -> String {
        let marker = |marker| self.tokens.seal_marker(partition, marker);
        let mut fields = vec![marker(&position.seen)];
        match &position.stage {
            Stage::Following if position.unfinished.is_none() => {}
            Stage::Following => fields.push("f~".to_owned()),
            Stage::Unknown | Stage::Listing => fields.push("l~".to_owned()),
            Stage::ReverseListing => fields.push("r~".to_owned()),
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

/// The decoded history stamp of a group in an event id, with the keys for decoding the positions
/// that follow the stamp.
enum IdGroup<'k> {
    Own(&'k MarkerKeys, Vec<HistoryStamp>),
    /// The stamp was issued before the bucket was restored from a backup.
    Restored(&'k BucketOrigin, HistoryStamp),
}

impl IdGroup<'_> {
    /// Decodes `text` as a position of `partition`, and attaches this group's history stamp.
    /// Returns `None` if `text` is not a valid position of that partition.
    fn open(&self, partition: &Partition, text: &str) -> Option<PartitionPosition> {
        match self {
            IdGroup::Own(keys, stamps) => {
                let mut position = open_position(keys, partition.hash, text)?;
                position.stamps.clone_from(stamps);
                Some(position)
            }
            IdGroup::Restored(origin, stamp) => {
                let former = origin.partition(partition);
                open_position(&origin.backup.marker_keys, former.hash, text)?;
                let shards = [former.shard()].into_iter().collect();
                Some(PartitionPosition {
                    stamps: vec![origin.translate(stamp, &shards)],
                    ..without_cursor()
                })
            }
        }
    }
}

/// Returns whether the cursor in the event id `id` was issued for `bucket`, which has these
/// `partitions`, by the cluster with these `keys`. Only the first group counts, because a client may
/// have appended stamps from anywhere.
fn is_issued_by(keys: &MarkerKeys, bucket: BucketId, partitions: &[Partition], id: &str) -> bool {
    let (stamp, rest) = id.split_once('.').unwrap_or((id, ""));
    let Some(stamps) = open_stamps(keys, scope(PURPOSE, bucket, ""), stamp) else {
        return false;
    };

    // The id of a reset has no stamp, so only its positions show who has issued it.
    let mut positions = rest.split('.').take_while(|part| !part.starts_with('~'));
    let is_position = |part| {
        let opens = |it: &Partition| open_position(keys, it.hash, part).is_some();
        partitions.iter().any(opens)
    };
    !stamps.is_empty() || positions.any(is_position)
}

/// Returns an empty position. It serves as a placeholder in an event id, to associate a history
/// stamp with a partition.
fn without_cursor() -> PartitionPosition {
    PartitionPosition {
        stage: Stage::Following,
        ..PartitionPosition::default()
    }
}

fn join(position: &mut PartitionPosition, mut later: PartitionPosition) {
    if position.stage == Stage::Unknown {
        *position = later;
    } else {
        later
            .stamps
            .retain(|stamp| !position.stamps.contains(stamp));
        position.stamps.extend(later.stamps);
    }
}

fn open_position(
    keys: &MarkerKeys,
    partition: PartitionHash,
    text: &str,
) -> Option<PartitionPosition> {
    let marker = |text| keys.open(partition, text).ok();
    let mut fields = text.split('~');
    let seen = marker(fields.next()?)?;
    let stage = match fields.next().zip(fields.next()) {
        None | Some(("f", _)) => Stage::Following,
        Some(("l", _)) => Stage::Listing,
        Some(("r", _)) => Stage::ReverseListing,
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
    use troupe_base::ids::{PartitionKey, SortKey};

    fn partitions() -> [Partition; 2] {
        ["a", "b"].map(|key| Partition::new(BucketId([2; 32]), PartitionKey::new(key).unwrap()))
    }

    fn open(id: &str) -> Option<Vec<PartitionPosition>> {
        ids().open_id(&partitions(), id, None)
    }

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
            ids().seal_id(&[(partitions()[0].hash, position(vec![stamp_of(3, 1)]))]),
            ids().seal_id(&[(partitions()[1].hash, position(Vec::new()))]),
            ids().of_stamp(partitions()[0].hash, stamp_of(3, 2)),
        ];
        assert_eq!(
            open(&joined.join(".")).unwrap(),
            [
                position(vec![stamp_of(3, 1), stamp_of(3, 2)]),
                position(Vec::new())
            ]
        );
    }

    /// Regression: the new stamp passed for the cursor, so the client was told of no loss.
    #[test]
    fn an_id_of_another_cluster_stays_foreign_if_a_stamp_of_this_one_is_joined() {
        let other = ListEventIds::new(TokenKey::new(&[9; 32]), BucketId([2; 32]));
        let parts = [other, ids()].map(|it| it.of_stamp(partitions()[0].hash, stamp_of(3, 1)));
        assert_eq!(open(&parts.join(".")), None);
    }

    #[test]
    fn the_first_group_decides_who_has_issued_an_id_even_if_it_has_no_stamp() {
        let id_of = |key, bucket, stamps| {
            let bucket = BucketId([bucket; 32]);
            let hash = Partition::new(bucket, partitions()[0].key.clone()).hash;
            let position = PartitionPosition {
                stamps,
                ..without_cursor()
            };
            ListEventIds::new(TokenKey::new(&[key; 32]), bucket).seal_id(&[(hash, position)])
        };
        let is_own =
            |id: &str| is_issued_by(ids().tokens.marker_keys(), ids().bucket, &partitions(), id);

        for stamps in [vec![], vec![stamp_of(3, 1)]] {
            let own = id_of(1, 2, stamps.clone());
            for foreign in [
                id_of(9, 2, stamps.clone()),
                id_of(1, 9, stamps.clone()),
                "~".to_owned(),
            ] {
                assert!(is_own(&own) && is_own(&format!("{own}.{foreign}")));
                assert!(!is_own(&foreign) && !is_own(&format!("{foreign}.{own}")));
            }
        }
    }

    proptest! {
        #[test]
        fn a_position_is_read_as_it_was_written_and_only_for_its_partition(
            stage in 0..4_usize, after: String, upto: Option<String>,
            stamps in 0..3_u64, nodes in 1..200_u8,
        ) {
            let pruning = Stage::Pruning(SortKey::new(&after).ok());
            let position = PartitionPosition {
                stage: [Stage::Listing, Stage::ReverseListing, Stage::Following, pruning][stage].clone(),
                seen: marker(1),
                unfinished: upto.map(|upto| (marker(2), SortKey::new(&upto).ok())),
                stamps: (0..stamps).map(|at| stamp_of(nodes, at)).collect(),
            };
            let id = ids().seal_id(&[(partitions()[0].hash, position.clone())]);
            let opened = open(&id).unwrap();
            prop_assert_eq!(opened, [position, PartitionPosition::default()]);
        }
    }
}
