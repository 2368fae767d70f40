//! Where a poller subscribes, and what the signals prove.

use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_control::layout::ReplicaSet;

/// The replicas at which a poll must also subscribe, after a read that found no change at
/// `readers`. Once those subscriptions are confirmed, the poll reads again.
///
/// A read quorum must be both read and subscribed: every write is committed at one of its replicas,
/// either before the read or with a signal after it. A signal of a replica that was not read may
/// lead to a read that lacks the write. `readers` is empty if this node is the only replica.
pub fn missing_subscriptions(
    readers: &[NodeId],
    read_quorum: usize,
    is_subscribed_at: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let subscribed = readers
        .iter()
        .filter(|reader| is_subscribed_at(**reader))
        .count();
    let others = readers
        .iter()
        .copied()
        .filter(|reader| !is_subscribed_at(*reader));
    others
        .take(read_quorum.saturating_sub(subscribed))
        .collect()
}

/// Whether a poll of an item may answer with the state of the replica `own`, which has this `hash`,
/// without another read.
///
/// `own` must have returned the result of the poll's last read, so that its state includes every
/// write that was acknowledged or returned before the poll began. The hashes that other replicas
/// have `signalled` since then must complete a write quorum in the `sets` of all live layout
/// versions, so that every later read includes the state.
pub fn is_proven(
    own: NodeId,
    hash: u64,
    signalled: &BTreeMap<NodeId, u64>,
    sets: &[ReplicaSet],
) -> bool {
    debug_assert!(!signalled.contains_key(&own), "a replica counts once");
    let others = signalled
        .iter()
        .filter(|(_, theirs)| **theirs == hash)
        .map(|(node, _)| *node);
    let holders: BTreeSet<NodeId> = others.chain([own]).collect();
    sets.iter()
        .all(|set| set.count(&holders) >= set.repair_quorum)
}
