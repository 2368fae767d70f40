//! Which replicas of a shard hold its acknowledged writes, according to the live layout versions.

use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_control::layout::Skipped;

/// The replicas of one shard in the live layout versions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShardView {
    /// Each version's number and replicas, the oldest first.
    pub sets: Vec<(u64, BTreeSet<NodeId>)>,
    /// The versions to which existing replicas must catch up, too: [`troupe_control::layout::Layout::comparing_all`].
    pub comparing_all: BTreeSet<u64>,
    /// The versions that are never the only holders of an acknowledged write: [`troupe_control::layout::Layout::never_read`].
    pub never_read: BTreeSet<u64>,
    /// The dead nodes that an operator has skipped.
    pub skipped: BTreeMap<NodeId, Skipped>,
}

impl ShardView {
    /// Every other replica in any live version.
    pub fn peers(&self, me: NodeId) -> BTreeSet<NodeId> {
        self.sets.iter().flat_map(|(_, nodes)| nodes).copied().filter(|node| *node != me).collect()
    }

    pub(super) fn newest(&self) -> u64 {
        self.sets.last().map_or(0, |(version, _)| *version)
    }

    /// The oldest live version that includes the node.
    pub(super) fn first_with(&self, me: NodeId) -> Option<&(u64, BTreeSet<NodeId>)> {
        self.sets.iter().find(|(_, nodes)| nodes.contains(&me))
    }

    /// The first version of the unbroken run that includes the node and ends at the newest version. A version in
    /// `comparing_all` starts a new run. `None` if the newest version excludes the node.
    pub(super) fn last_run(&self, me: NodeId) -> Option<u64> {
        let named = self.sets.iter().rev().take_while(|(_, nodes)| nodes.contains(&me));
        let mut run = None;
        for (version, _) in named {
            run = Some(*version);
            if self.comparing_all.contains(version) {
                break;
            }
        }
        run
    }

    /// The newest version that a replica has caught up to, given that it had caught up to `since`. This carries over to
    /// each next version that includes the node and is not in `comparing_all`. `None` if `since` has retired and the
    /// oldest live version excludes the node.
    pub(super) fn caught_up_to(&self, me: NodeId, since: u64) -> Option<u64> {
        let (oldest, nodes) = self.sets.first()?;
        if since < *oldest && !nodes.contains(&me) {
            return None;
        }
        let since = since.max(*oldest);
        let newer = self.sets.iter().skip_while(|(version, _)| *version <= since);
        let stays = |(version, nodes): &&(u64, BTreeSet<NodeId>)| {
            nodes.contains(&me) && !self.comparing_all.contains(version)
        };
        Some(newer.take_while(stays).last().map_or(since, |(version, _)| *version))
    }

    /// The replicas to compare with for `version`: those of the older versions, or all peers if there are none. A
    /// skipped node is left out if the others hold every acknowledged write, or if the operator accepted data loss.
    /// This node counts as a holder in the versions up to `caught_up_to`.
    pub(super) fn sources(&self, me: NodeId, version: u64, caught_up_to: Option<u64>) -> BTreeSet<NodeId> {
        let (mut sources, mut has_older) = (BTreeSet::new(), false);
        for (older, nodes) in self.sets.iter().filter(|(older, _)| *older < version) {
            let others = nodes.iter().copied().filter(|node| *node != me);
            let (dead, alive): (Vec<NodeId>, Vec<NodeId>) =
                others.partition(|node| self.skipped.get(node).is_some_and(|skip| skip.acked > *older));
            has_older |= !(dead.is_empty() && alive.is_empty());
            let is_mine = nodes.contains(&me) && caught_up_to.is_some_and(|since| *older <= since);
            // This many replicas intersect every write quorum.
            let are_enough = alive.len() + usize::from(is_mine) >= nodes.len().div_ceil(2);
            let are_needed = !are_enough && !self.never_read.contains(older);
            let may_miss = |node: &NodeId| self.skipped.get(node).is_some_and(|skip| skip.synced > *older);
            sources.extend(alive);
            sources.extend(dead.into_iter().filter(|node| are_needed && !may_miss(node)));
        }
        if has_older { sources } else { self.peers(me) }
    }

    /// The replicas to compare with after data loss: this node and any one of them may have acknowledged a write.
    pub(super) fn witnesses(&self, me: NodeId) -> BTreeSet<NodeId> {
        let others = self.first_with(me).into_iter().flat_map(|(_, nodes)| nodes);
        others.copied().filter(|node| *node != me).collect()
    }
}
