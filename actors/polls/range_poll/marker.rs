//! Evaluates seen markers over several replicas: which items the client has not seen, and what its
//! next marker is.
//!
//! A seen marker contains a sequence number for each replica that responded. Each replica lists the
//! rows that have changed since its sequence number, and the union of those keys is read. A changed
//! row is not always unseen, because a lagging replica may have just received a state that the
//! client already got from another replica. The client has seen an item if some replica has the
//! merged state in a row that has not changed since that replica's sequence number, and the item
//! has no value that has expired but is not deleted yet.

use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, SortKey, WriterId};
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::SeenMarker;
use troupe_quorum::page::ChangedKeys;
use troupe_shard::{Changes, PollError, Since};

/// What a replica knows about the rows that have changed since a seen marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RowsSince {
    /// The replica does not recognize the marker, so every row counts as changed.
    Everything,
    /// Exactly these keys changed.
    Recent(BTreeSet<String>),
    /// The changed rows must be found by scanning the range for sequence numbers above the
    /// marker's.
    Unseen,
}

/// One replica's report of what has changed since a seen marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReplicaChanges {
    pub node: NodeId,
    /// The replica's entry in the next seen marker: its writer id and the sequence number that this
    /// report covers.
    pub reach: Option<(WriterId, u64)>,
    /// The rows that have changed at this replica.
    pub since: RowsSince,
    /// The state hashes of some of the keys in [`RowsSince::Recent`]. They come from a snapshot
    /// that includes all changes up to `reach`.
    pub hashes: BTreeMap<String, u64>,
}

impl ReplicaChanges {
    /// Creates a report from the `changes` that the local shard has returned.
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

    /// Creates a report for a replica that takes part in the read, but gets no entry in the next
    /// seen marker.
    pub(crate) fn unreported(node: NodeId, since: RowsSince) -> ReplicaChanges {
        ReplicaChanges {
            node,
            reach: None,
            since,
            hashes: BTreeMap::new(),
        }
    }

    /// Attaches state hashes to the changed keys, matching them in key order. There may be fewer
    /// hashes than keys.
    #[must_use]
    pub(crate) fn with_hashes(mut self, hashes: impl IntoIterator<Item = u64>) -> ReplicaChanges {
        if let RowsSince::Recent(keys) = &self.since {
            self.hashes = keys.iter().cloned().zip(hashes).collect();
        }
        self
    }
}

/// A replica's report of its changes, or the reason why it rejected the seen marker.
pub(crate) type Report = Result<ReplicaChanges, PollError>;

/// Merges the replicas' lists of changed keys into one sorted list of at most `PAGE_ITEMS_MAX`
/// keys. Also returns the key up to which the merged list is complete, or `None` if it covers the
/// whole range.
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

/// One replica's evidence about whether the client has already seen the items being read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaEvidence<'w> {
    /// Whether the replica recognizes the client's seen marker.
    pub knows_marker: bool,
    /// The keys that have changed at this replica since the marker.
    pub changed: &'w ChangedKeys,
    /// The hash of each item's state at this replica, by sort key.
    pub hashes: &'w BTreeMap<String, u64>,
}

/// Returns whether the client has yet to see the merged state of the item `key`. The client has
/// seen the state if some replica stores it in a row that has not changed since the client's
/// marker.
pub(crate) fn is_unseen(key: &str, merged_hash: u64, reports: &[ReplicaEvidence<'_>]) -> bool {
    let was_seen = |report: &ReplicaEvidence<'_>| {
        let is_unchanged = !report.changed.keys.contains(key);
        report.knows_marker && is_unchanged && report.hashes.get(key) == Some(&merged_hash)
    };
    !reports.iter().any(was_seen)
}

/// Builds the client's next seen marker from the sequence numbers of the `replicas` that responded.
/// For each of the `replica_count` replicas that did not respond, also keeps one of the remaining
/// entries of the old marker `seen`.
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
