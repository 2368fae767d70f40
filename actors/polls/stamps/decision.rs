//! Decides whether the replicas of a shard still have all that a stamp covers.
//!
//! Whatever a subscriber has received was stored at a majority of the replicas, within the changes
//! that its stamp names for them. So nothing is lost while fewer than a majority of those changes
//! are.

use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_causality::{Frontier, StoreChange};
use troupe_control::layout::{ReplicaSet, ShardSet};

/// What the nodes that have answered say of their histories.
pub(super) type ReplicaReports = BTreeMap<NodeId, ReplicaReport>;

pub(super) struct ReplicaReport {
    /// The shards in which the node counts towards a read.
    pub(super) complete: ShardSet,
    /// The shards for which it vouches for each change.
    pub(super) covered: BTreeMap<StoreChange, ShardSet>,
}

/// Whether the store has what it had at the subscriber's last read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    Contained,
    Gone,
    /// Gone, and a majority of the replicas have gone back. Unlike `Gone`, a client cannot bring
    /// this about by showing the stamp of other shards.
    RolledBack,
}

impl ReplicaReport {
    fn covers(&self, change: StoreChange, shard: ShardIndex) -> bool {
        let shards = self.covered.get(&change);
        self.complete.contains(shard) && shards.is_some_and(|shards| shards.contains(shard))
    }

    /// A change that the query had no room for proves nothing.
    fn knows(&self, change: StoreChange) -> bool {
        let shards = self.covered.get(&change);
        shards.is_none_or(|shards| !shards.is_empty())
    }
}

/// [`Frontier::needed`] for a stamp that names `named` replicas of `set`.
///
/// Of three replicas, one may lose its change, because each item is on two. So a stamp that names
/// three needs two of its changes, and one that names two needs one.
pub(super) fn needed(set: &ReplicaSet, named: usize) -> usize {
    (named + 1).saturating_sub(set.majority()).max(1)
}

/// Whether enough complete replicas have answered for [`judge`].
pub(super) fn has_quorum(shard: ShardIndex, set: &ReplicaSet, reports: &ReplicaReports) -> bool {
    let answers = set.nodes.iter().filter_map(|node| reports.get(node));
    answers.filter(|it| it.complete.contains(shard)).count() >= set.read_quorum
}

/// Whether a replica of the read set `set` vouches for `change`. A future replica does not count: it
/// has its rows a moment before it has the history that goes with them, and no read asks it.
pub(super) fn is_covered(
    change: StoreChange,
    shard: ShardIndex,
    set: &ReplicaSet,
    reports: &ReplicaReports,
) -> bool {
    let mut readers = set.nodes.iter().filter_map(|node| reports.get(node));
    readers.any(|it| it.covers(change, shard))
}

/// The verdict on one shard, whose read set is `set`.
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

    // Each replica whose change nobody vouches for has either not answered, or lacks it.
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

    // With two copies, a read asks one. If the stamp is `{A:40}` and its replica is switched off,
    // nobody vouches for `A:40`, but nothing shows that it is gone. With three copies, two have
    // answered, and one of any two was named or has adopted the history of one that was.
    let reads_minority = set.read_quorum < set.majority();
    if reads_minority && lacking.is_empty() && silent >= missing {
        return Decision::Contained;
    }

    // A stamp of other shards can name `A:40`, for which a vouches only there. That is no rollback.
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

    /// Nodes are letters, and so are their changes. `named` are those of the stamp, and `answers`
    /// is like `a:ab c:`, in which `a` vouches for two changes and `c` for none.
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
