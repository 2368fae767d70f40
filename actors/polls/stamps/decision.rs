//! Decides whether the replicas of a shard still have everything that a history stamp covers.
//!
//! Everything that a subscriber has received was stored on a majority of the replicas, at or before
//! the commits that its stamp records for them. So nothing is lost unless the commits of a majority
//! of the replicas are gone.

use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_causality::{Frontier, StoreChange};
use troupe_control::layout::{ReplicaSet, ShardSet};

/// The commit history reports of the nodes that have responded to a query.
pub(super) type ReplicaReports = BTreeMap<NodeId, ReplicaReport>;

pub(super) struct ReplicaReport {
    /// The shards in which the node is in sync, and so counts towards a read quorum.
    pub(super) complete: ShardSet,
    /// For each queried commit, the shards for which the node has that commit's data.
    pub(super) covered: BTreeMap<StoreChange, ShardSet>,
}

/// Whether a shard's replicas still have the data that they had at the subscriber's last read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    Contained,
    Gone,
    /// The data is gone, and a majority of the replicas were provably rolled back. Unlike `Gone`, a
    /// client cannot cause this result by sending a stamp that was issued for other shards.
    RolledBack,
}

impl ReplicaReport {
    fn covers(&self, change: StoreChange, shard: ShardIndex) -> bool {
        let shards = self.covered.get(&change);
        self.complete.contains(shard) && shards.is_some_and(|shards| shards.contains(shard))
    }

    /// Returns whether the node has `change` for at least one shard. A commit that did not fit into
    /// the query also counts as known, because nothing proves that it is gone.
    fn knows(&self, change: StoreChange) -> bool {
        let shards = self.covered.get(&change);
        shards.is_none_or(|shards| !shards.is_empty())
    }
}

/// Returns [`Frontier::needed`], the number of a stamp's commits that must survive, for a stamp
/// that has commits for `named` replicas of `set`.
///
/// With three replicas, each item is on two, so one commit may be lost. A stamp with three commits
/// therefore needs two, and a stamp with two commits needs one.
pub(super) fn needed(set: &ReplicaSet, named: usize) -> usize {
    (named + 1).saturating_sub(set.majority()).max(1)
}

/// Returns whether a read quorum of in-sync replicas of `shard` has reported, which [`judge`]
/// requires.
pub(super) fn has_quorum(shard: ShardIndex, set: &ReplicaSet, reports: &ReplicaReports) -> bool {
    let answers = set.nodes.iter().filter_map(|node| reports.get(node));
    answers.filter(|it| it.complete.contains(shard)).count() >= set.read_quorum
}

/// Returns whether any replica of the read set `set` has reported that it has the commit `change`
/// for `shard`.
///
/// A replica that is still joining the shard does not count. It serves no reads, and it receives
/// its rows shortly before it receives the matching commit history.
pub(super) fn is_covered(
    change: StoreChange,
    shard: ShardIndex,
    set: &ReplicaSet,
    reports: &ReplicaReports,
) -> bool {
    let mut readers = set.nodes.iter().filter_map(|node| reports.get(node));
    readers.any(|it| it.covers(change, shard))
}

/// Decides whether the replicas of `shard` still have the data that the commits in `read` cover.
/// `set` is the shard's read set.
pub(super) fn judge(
    read: &Frontier,
    shard: ShardIndex,
    set: &ReplicaSet,
    reports: &ReplicaReports,
) -> Decision {
    let is_covered = |change| is_covered(change, shard, set, reports);
    let missing = read.missing(is_covered);
    if missing == 0 {
        return Decision::Contained;
    }

    // If no replica has confirmed a commit, the replica that made the commit has either not
    // responded or lost it.
    let mut silent = 0;
    let mut lacking = Vec::new();
    for node in set.nodes.iter() {
        let Some(change) = read.change_at(*node).filter(|it| !is_covered(*it)) else {
            continue;
        };
        match reports.get(node) {
            Some(report) if report.complete.contains(shard) => lacking.push(change),
            Some(_) | None => silent += 1,
        }
    }

    // With two replicas, a read queries only one. If the stamp is `{A:40}` and replica a is down,
    // nobody confirms `A:40`, but nothing shows that it is gone either. With three replicas, two
    // have responded, and one of any two is in the stamp or has adopted the history of a replica
    // that is.
    let reads_minority = set.read_quorum < set.majority();
    if reads_minority && lacking.is_empty() && silent >= missing {
        return Decision::Contained;
    }

    // A stamp for other shards can contain `A:40`, which replica a confirms only for those shards.
    // That does not prove a rollback.
    lacking.retain(|change| !reports.values().any(|it| it.knows(*change)));
    if lacking.len() >= set.majority() {
        Decision::RolledBack
    } else {
        Decision::Gone
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Contained, Gone, RolledBack};
    use super::*;
    use troupe_causality::{NodeTag, Timeline};
    use troupe_control::layout::Consistency;

    /// Judges a stamp in which each letter stands for a node and its commit. `named` lists the
    /// commits in the stamp. `answers` has the form `a:ab c:`, in which `a` confirms two commits
    /// and `c` confirms none.
    fn decision(replicas: &str, named: &str, answers: &str) -> Decision {
        decision_in(Consistency::Consistent, replicas, named, answers)
    }

    fn decision_in(mode: Consistency, replicas: &str, named: &str, answers: &str) -> Decision {
        let node = |letter: u8| NodeId([letter; 32]);
        let change = |letter: u8| StoreChange {
            timeline: Timeline::new(letter.into()),
            commit_number: 1,
        };
        let nodes: Vec<NodeId> = replicas.bytes().map(node).collect();
        let set = ReplicaSet::new(&nodes, mode);

        let changes = named.bytes().map(|it| (NodeTag::of(node(it)), change(it)));
        let read = Frontier {
            changes: changes.collect(),
            needed: needed(&set, named.len()).try_into().unwrap(),
        };
        let report = |answer: &str| {
            let shards = |letter| match answer.as_bytes()[2..].contains(&letter) {
                true => ShardSet::ALL,
                false => ShardSet::default(),
            };
            let covered = named.bytes().map(|it| (change(it), shards(it)));
            let report = ReplicaReport {
                complete: ShardSet::ALL,
                covered: covered.collect(),
            };
            (node(answer.as_bytes()[0]), report)
        };
        let reports = answers.split(' ').map(report).collect();
        judge(&read, ShardIndex::FIRST, &set, &reports)
    }

    #[test]
    fn a_single_node_has_lost_what_its_history_lacks() {
        assert_eq!(decision("a", "a", "a:a"), Contained);
        assert_eq!(decision("a", "a", "a:"), RolledBack);
    }

    #[test]
    fn one_replica_of_three_may_go_back_and_two_may_not() {
        assert_eq!(decision("abc", "abc", "a: b:b c:c"), Contained);
        assert_eq!(decision("abc", "abc", "a: b: c:c"), RolledBack);
        assert_eq!(decision("abc", "ab", "a: b:b c:"), Contained);
        assert_eq!(decision("abc", "ab", "a: b: c:"), RolledBack);
    }

    #[test]
    fn a_replica_that_has_recovered_stands_in_for_an_absent_one_and_an_accepted_loss_does_not() {
        assert_eq!(decision("abc", "abc", "a:bc b:b"), Contained);
        assert_eq!(decision("abc", "abc", "a: b:b"), Gone);
    }

    #[test]
    fn silence_is_no_evidence() {
        assert_eq!(decision("ab", "a", "b:"), Contained);
        let degraded = decision_in(Consistency::Degraded, "abc", "abc", "c:c");
        assert_eq!(degraded, Contained);
    }

    /// Regression: after a rollback and a move, one silent replica hid the loss.
    #[test]
    fn a_majority_that_confirms_nothing_is_evidence_although_the_named_replica_is_silent() {
        assert_eq!(decision("bcd", "ab", "c: d:"), Gone);
        assert_eq!(decision("bcd", "ab", "c: d:a"), Contained);
    }

    #[test]
    fn new_replicas_confirm_the_old_ones_only_if_they_have_received_the_shard() {
        assert_eq!(decision("def", "abc", "d:abc e:abc"), Contained);
        assert_eq!(decision("def", "abc", "d: e: f:"), Gone);
        assert_eq!(decision("a", "a", "a: d:a"), Gone, "`d` is not read yet");
    }
}
