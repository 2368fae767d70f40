//! Seen markers over several replicas: which items are unseen, and what the next marker is.
//!
//! A seen marker holds a serial number for each replica that answered. Each replica lists the rows
//! that changed since its serial number, and the union of those keys is read. A changed row is not
//! always unseen: a lagging replica may have just received a state that the client got from another
//! one. The client has seen an item if some replica has the merged state in a row that did not
//! change since that replica's serial number, and none of its values has ended without being deleted.

use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, SortKey, WriterId};
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::SeenMarker;
use troupe_quorum::page::ChangedKeys;
use troupe_shard::{Changes, PollError, Since};

/// Where a replica's changes since a marker are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RowsSince {
    /// The replica does not recognise the marker.
    Everything,
    /// Exactly these keys changed.
    Recent(BTreeSet<String>),
    /// The rows must be scanned for their serial numbers.
    Unseen,
}

/// One replica's report of its changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReplicaChanges {
    pub node: NodeId,
    /// Its pair of the next marker.
    pub reach: Option<(WriterId, u64)>,
    /// What changed there.
    pub since: RowsSince,
    /// The state hashes of some keys of [`RowsSince::Recent`], from a snapshot that contains
    /// `reach`.
    pub hashes: BTreeMap<String, u64>,
}

impl ReplicaChanges {
    /// Converts the report of the local shard.
    pub(crate) fn of(node: NodeId, changes: Changes) -> ReplicaChanges {
        let since = match changes.since {
            Since::Everything => RowsSince::Everything,
            Since::Recent(keys) => {
                RowsSince::Recent(keys.iter().map(|key| key.as_str().to_owned()).collect())
            }
            Since::Unseen => RowsSince::Unseen,
        };
        ReplicaChanges {
            node,
            reach: changes.marker.seen.first().copied(),
            since,
            hashes: BTreeMap::new(),
        }
    }

    /// A replica that gets no pair in the marker.
    pub(crate) fn unreported(node: NodeId, since: RowsSince) -> ReplicaChanges {
        ReplicaChanges {
            node,
            reach: None,
            since,
            hashes: BTreeMap::new(),
        }
    }

    /// Adds the hashes of the first keys that changed.
    #[must_use]
    pub(crate) fn with_hashes(mut self, hashes: impl IntoIterator<Item = u64>) -> ReplicaChanges {
        if let RowsSince::Recent(keys) = &self.since {
            self.hashes = keys.iter().cloned().zip(hashes).collect();
        }
        self
    }
}

/// A replica's report, or why it refuses the marker.
pub(crate) type Report = Result<ReplicaChanges, PollError>;

/// The keys that changed at any replica, and the key up to which that list is complete (`None`: to
/// the end).
pub(crate) fn changed_anywhere(lists: &[ChangedKeys]) -> (Vec<SortKey>, Option<String>) {
    let mut upto = lists
        .iter()
        .filter_map(|list| list.upto.as_ref())
        .min()
        .cloned();
    let all: BTreeSet<&String> = lists.iter().flat_map(|list| &list.keys).collect();
    let within = all
        .into_iter()
        .filter(|key| upto.as_ref().is_none_or(|upto| *key <= upto));
    let mut keys: Vec<SortKey> = within.filter_map(|key| SortKey::new(key).ok()).collect();
    if keys.len() > PAGE_ITEMS_MAX {
        keys.truncate(PAGE_ITEMS_MAX);
        upto = keys.last().map(|key| key.as_str().to_owned());
    }
    (keys, upto)
}

/// What one replica returned about the items that are read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaEvidence<'w> {
    /// Whether it recognises the marker.
    pub knows_marker: bool,
    /// What changed there.
    pub changed: &'w ChangedKeys,
    /// Its state hashes.
    pub hashes: &'w BTreeMap<String, u64>,
}

/// Whether the client has not seen the merged state of an item.
pub(crate) fn is_unseen(key: &str, merged_hash: u64, reports: &[ReplicaEvidence<'_>]) -> bool {
    let was_seen = |report: &ReplicaEvidence<'_>| {
        let is_unchanged = !report.changed.keys.contains(key);
        report.knows_marker && is_unchanged && report.hashes.get(key) == Some(&merged_hash)
    };
    !reports.iter().any(was_seen)
}

/// The next marker: the serial numbers of the replicas that answered, plus as many of the client's
/// other pairs as there are silent replicas.
pub(crate) fn next_marker(
    seen: &SeenMarker,
    replicas: &[ReplicaChanges],
    replica_count: usize,
) -> SeenMarker {
    let mut pairs: BTreeMap<WriterId, u64> = replicas
        .iter()
        .filter_map(|replica| replica.reach)
        .collect();
    let silent = replica_count.saturating_sub(replicas.len());
    let others: Vec<_> = seen
        .sequence_numbers()
        .filter(|(writer, _)| !pairs.contains_key(writer))
        .take(silent)
        .collect();
    pairs.extend(others);
    SeenMarker {
        seen: pairs.into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(keys: &[&str], upto: Option<&str>) -> ChangedKeys {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        ChangedKeys {
            keys,
            upto: upto.map(str::to_owned),
        }
    }

    #[test]
    fn changed_keys_are_read_as_far_as_every_replica_scanned() {
        let lists = [keys(&["a", "c", "e"], None), keys(&["b", "d"], Some("d"))];
        let (changed, upto) = changed_anywhere(&lists);
        assert_eq!(
            changed.iter().map(SortKey::as_str).collect::<Vec<_>>(),
            ["a", "b", "c", "d"]
        );
        assert_eq!(upto.as_deref(), Some("d"));
        assert_eq!(changed_anywhere(&[keys(&[], None)]), (vec![], None));
    }

    #[test]
    fn changed_keys_that_exceed_a_page_together_are_left_to_the_next() {
        let key = |number: usize| format!("{number:06}");
        let lists = [0, 1].map(|first| ChangedKeys {
            keys: (first..=PAGE_ITEMS_MAX).step_by(2).map(key).collect(),
            upto: None,
        });
        let (changed, upto) = changed_anywhere(&lists);
        assert_eq!(
            (changed.len(), upto),
            (PAGE_ITEMS_MAX, Some(key(PAGE_ITEMS_MAX - 1)))
        );
    }

    #[test]
    fn an_item_is_unseen_unless_a_replica_had_the_same_state_at_its_sequence_number() {
        let changed = keys(&["k"], None);
        let unchanged = keys(&[], None);
        let same = BTreeMap::from([("k".to_owned(), 5)]);
        let other = BTreeMap::from([("k".to_owned(), 4)]);
        let report = |knows_marker, changed, hashes| ReplicaEvidence {
            knows_marker,
            changed,
            hashes,
        };
        // A lagging replica received a state that the client got from another one.
        assert!(!is_unseen(
            "k",
            5,
            &[
                report(true, &changed, &same),
                report(true, &unchanged, &same)
            ]
        ));
        // It was written.
        assert!(is_unseen(
            "k",
            5,
            &[
                report(true, &changed, &same),
                report(true, &unchanged, &other)
            ]
        ));
        assert!(is_unseen(
            "k",
            5,
            &[report(true, &changed, &same), report(true, &changed, &same)]
        ));
        // A replica that does not recognise the marker is no evidence.
        let unknown_peer = [
            report(true, &changed, &same),
            report(false, &unchanged, &same),
        ];
        assert!(is_unseen("k", 5, &unknown_peer));
    }

    #[test]
    fn a_marker_has_a_pair_for_each_replica_and_does_not_grow() {
        let replica = |number: u8, reach| ReplicaChanges {
            node: NodeId([number; 32]),
            reach,
            since: RowsSince::Everything,
            hashes: BTreeMap::new(),
        };
        let pair = |writer, time| (WriterId(writer), time);
        let seen = SeenMarker {
            seen: vec![pair(1, 1), pair(2, 2), pair(3, 3)],
        };
        let two = [replica(1, Some(pair(1, 10))), replica(2, Some(pair(9, 20)))];
        assert_eq!(
            next_marker(&seen, &two, 3).seen,
            [pair(1, 10), pair(2, 2), pair(9, 20)]
        );
        let three = [two[0].clone(), two[1].clone(), replica(3, Some(pair(3, 4)))];
        assert_eq!(
            next_marker(&seen, &three, 3).seen,
            [pair(1, 10), pair(3, 4), pair(9, 20)]
        );
        assert_eq!(
            next_marker(&SeenMarker::default(), &[replica(1, None)], 3).seen,
            []
        );
    }
}
