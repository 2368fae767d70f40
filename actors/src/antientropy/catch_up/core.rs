//! What this node's copy of a shard is worth: whether it is complete, still on its way here, or on its way out.
//!
//! ```text
//!  gained ─▶ Receiving ──compared with every replica of the older versions,
//!                │        after everybody acknowledged the new one──▶ Live
//!                └──────────────▶ Dropping ◀── the last version with this node retired ──┘
//! ```
//!
//! A copy is complete *as of* a layout version. A node that an older live version names, a newer one does not, and the newest names
//! again is still a complete replica of the older one: it goes on voting, and compares for the newest meanwhile. Each replica
//! thus waits only for what others were complete as of before: no two wait for each other, whatever versions are live.
//!
//! A copy that is complete may lack writes that were acknowledged: as many others hold them as every read meets. A version by which
//! a read asks fewer replicas than before begins anew for all of them: each compares for it, and is complete as of the older
//! versions meanwhile.

use crate::ids::NodeId;
use crate::layout::Skipped;
use crate::mutation::{Mutation, is_on};
use crate::store::ShardState;
use std::collections::{BTreeMap, BTreeSet};

/// How a shard is held here, as its row says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardTask {
    /// It has no row: it was never written here, or was removed.
    NotHeld,
    /// Gained, and not complete as of any live layout version.
    Receive,
    /// Complete as of this layout version.
    Maintain(u64),
    /// It was complete as of this layout version, and lost its memory: what it acknowledged may be missing.
    Recover(u64),
    /// No live version names this node: its rows are being removed. It answers nothing, as its clock covers what is gone.
    Remove,
}

impl ShardTask {
    /// How a shard is held, by its row. Since which version is not stored: the one from which on every live version names
    /// this node.
    pub fn of_row(state: ShardState) -> ShardTask {
        match state {
            ShardState::Live => ShardTask::Maintain(0),
            ShardState::Recovering | ShardState::Clockless => ShardTask::Recover(0),
            ShardState::Receiving => ShardTask::Receive,
            ShardState::Dropping => ShardTask::Remove,
        }
    }

    /// What the shard's row says; `None` if it has none.
    pub fn row(self) -> Option<ShardState> {
        match self {
            ShardTask::NotHeld => None,
            ShardTask::Maintain(_) => Some(ShardState::Live),
            ShardTask::Recover(_) => Some(ShardState::Recovering),
            ShardTask::Receive => Some(ShardState::Receiving),
            ShardTask::Remove => Some(ShardState::Dropping),
        }
    }
}

/// The replicas of one shard in the live layout versions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShardView {
    /// Each version's number and replicas, the oldest first.
    pub sets: Vec<(u64, BTreeSet<NodeId>)>,
    /// The versions to which existing replicas must catch up, too: [`crate::layout::Layout::comparing_all`].
    pub comparing_all: BTreeSet<u64>,
    /// The versions that are never the only holders of an acknowledged write: [`crate::layout::Layout::never_read`].
    pub never_read: BTreeSet<u64>,
    /// The dead nodes that an operator has skipped.
    pub skipped: BTreeMap<NodeId, Skipped>,
}

impl ShardView {
    /// Every other replica in any live version.
    pub fn peers(&self, me: NodeId) -> BTreeSet<NodeId> {
        self.sets.iter().flat_map(|(_, nodes)| nodes).copied().filter(|node| *node != me).collect()
    }

    fn newest(&self) -> u64 {
        self.sets.last().map_or(0, |(version, _)| *version)
    }

    /// The oldest live version that includes the node.
    fn first_with(&self, me: NodeId) -> Option<&(u64, BTreeSet<NodeId>)> {
        self.sets.iter().find(|(_, nodes)| nodes.contains(&me))
    }

    /// The first version of the unbroken run that includes the node and ends at the newest version. A version in
    /// `comparing_all` starts a new run. `None` if the newest version excludes the node.
    fn last_run(&self, me: NodeId) -> Option<u64> {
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
    fn complete_as_of(&self, me: NodeId, since: u64) -> Option<u64> {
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
    /// This node counts as a holder in the versions up to `complete_as_of`.
    fn sources(&self, me: NodeId, version: u64, complete_as_of: Option<u64>) -> BTreeSet<NodeId> {
        let (mut sources, mut has_older) = (BTreeSet::new(), false);
        for (older, nodes) in self.sets.iter().filter(|(older, _)| *older < version) {
            let others = nodes.iter().copied().filter(|node| *node != me);
            let (dead, alive): (Vec<NodeId>, Vec<NodeId>) =
                others.partition(|node| self.skipped.get(node).is_some_and(|skip| skip.acked > *older));
            has_older |= !(dead.is_empty() && alive.is_empty());
            let is_mine = nodes.contains(&me) && complete_as_of.is_some_and(|since| *older <= since);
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
    fn witnesses(&self, me: NodeId) -> BTreeSet<NodeId> {
        let others = self.first_with(me).into_iter().flat_map(|(_, nodes)| nodes);
        others.copied().filter(|node| *node != me).collect()
    }
}

/// One shard as it is held here.
pub(crate) struct TrackedShard {
    pub(crate) view: ShardView,
    pub(crate) peers: BTreeSet<NodeId>,
    pub(crate) catch_up: CatchUp,
    pub(crate) is_being_removed: bool,
}

impl TrackedShard {
    pub(crate) fn new(held: ShardTask) -> TrackedShard {
        TrackedShard {
            view: ShardView::default(),
            peers: BTreeSet::new(),
            catch_up: CatchUp::new(held),
            is_being_removed: false,
        }
    }
}

/// The standing of one shard.
#[derive(Debug)]
pub(crate) struct CatchUp {
    pub(crate) held: ShardTask,
    /// The layout version that the copy is compared for: with it the node gained the shard, for the first time or again.
    target: Option<u64>,
    /// Compared with, since there is something to wait for or the process started.
    compared: BTreeSet<NodeId>,
    /// Comparisons that began before this moment do not count.
    since: u64,
    /// Whether the shard's row may say something else than that the copy is complete.
    has_row: bool,
}

impl CatchUp {
    pub(crate) fn new(held: ShardTask) -> CatchUp {
        let has_row = held != ShardTask::NotHeld;
        CatchUp { held, target: None, compared: BTreeSet::new(), since: 0, has_row }
    }

    /// Whether the copy holds whatever it ever acknowledged.
    pub(crate) fn is_complete(&self) -> bool {
        match self.held {
            ShardTask::Maintain(_) => true,
            ShardTask::Recover(_) => is_on(Mutation::RecoveringReplicaCounted),
            ShardTask::NotHeld | ShardTask::Receive | ShardTask::Remove => false,
        }
    }

    /// Whether others may be answered and compared with.
    pub(crate) fn is_served(&self) -> bool {
        match self.held {
            ShardTask::Receive | ShardTask::Maintain(_) | ShardTask::Recover(_) => true,
            ShardTask::NotHeld | ShardTask::Remove => false,
        }
    }

    /// The layout version with which the shard was gained, while the copy is not complete as of it.
    pub(crate) fn gained_with(&self) -> Option<u64> {
        self.target
    }

    /// The live layout versions changed. `true`: [`CatchUp::held`] changed, and must be stored.
    pub(crate) fn layout_changed(&mut self, me: NodeId, view: &ShardView) -> bool {
        let before = self.held;
        let drops_early = is_on(Mutation::ShardDroppedBeforeRetirement)
            || is_on(Mutation::ShardDroppedBeforeTheVersionRetired);
        let is_out = if drops_early { view.last_run(me).is_none() } else { view.first_with(me).is_none() };
        let complete = |since| view.complete_as_of(me, since);
        self.held = match before {
            ShardTask::NotHeld if is_out => ShardTask::NotHeld,
            // It must be gone as a whole before it may come back.
            ShardTask::Remove => ShardTask::Remove,
            ShardTask::Receive | ShardTask::Maintain(_) | ShardTask::Recover(_) if is_out => {
                ShardTask::Remove
            }
            // Held since before anybody wrote to it, if the oldest version names this node: there is no row, and nothing to wait for.
            ShardTask::NotHeld => complete(0).map_or(ShardTask::Receive, ShardTask::Maintain),
            ShardTask::Receive => ShardTask::Receive,
            ShardTask::Maintain(since) => complete(since).map_or(ShardTask::Receive, ShardTask::Maintain),
            ShardTask::Recover(since) => complete(since).map_or(ShardTask::Receive, ShardTask::Recover),
        };
        let is_other_kind = std::mem::discriminant(&self.held) != std::mem::discriminant(&before);
        if is_other_kind {
            self.compared.clear();
        }
        self.update_target(me, view);
        // A shard without a row counts as complete.
        let is_as_without_row =
            before == ShardTask::NotHeld && matches!(self.held, ShardTask::Maintain(_)) && !self.has_row;
        let is_told = is_other_kind && !is_as_without_row;
        self.has_row |= is_told;
        self.is_completed(me, view) || is_told
    }

    /// The shard's rows are gone.
    pub(crate) fn removed(&mut self) {
        self.held = ShardTask::NotHeld;
    }

    /// The node lost its memory: an older image was put back, or the disk is new. `true`: [`CatchUp::held`] changed.
    pub(crate) fn forget(&mut self, me: NodeId, view: &ShardView, moment: u64) -> bool {
        (self.since, self.compared) = (moment, BTreeSet::new());
        match self.held {
            ShardTask::Maintain(since) | ShardTask::Recover(since) => {
                self.held = ShardTask::Recover(since);
                self.update_target(me, view);
                !self.is_completed(me, view)
            }
            ShardTask::NotHeld | ShardTask::Receive | ShardTask::Remove => false,
        }
    }

    /// An operator said that nobody needs to be waited for. `true`: [`CatchUp::held`] changed.
    pub(crate) fn stop_waiting(&mut self, me: NodeId, view: &ShardView) -> bool {
        let ShardTask::Recover(since) = self.held else { return false };
        self.held = ShardTask::Maintain(since);
        self.compared.clear();
        self.update_target(me, view);
        true
    }

    /// A comparison is over, and what it brought is stored. `since`: since when comparisons count, as everybody writes by
    /// the version with which the shard was gained, or as the peer voided what this node acknowledged before it lost its
    /// memory. `true`: [`CatchUp::held`] changed, and must be stored.
    pub(crate) fn compared(
        &mut self,
        with: Counterpart,
        me: NodeId,
        view: &ShardView,
        since: Option<u64>,
    ) -> bool {
        let Counterpart { peer, is_complete, began } = with;
        // Where no older version is left, an operator decided that nobody waits for this copy.
        let is_oldest = |target| view.sets.first().is_none_or(|(oldest, _)| *oldest >= target);
        let counts = match self.held {
            ShardTask::NotHeld | ShardTask::Remove => return false,
            ShardTask::Recover(_) => is_complete,
            ShardTask::Receive | ShardTask::Maintain(_) => is_complete || self.target.is_some_and(is_oldest),
        };
        if counts && since.is_some_and(|since| began >= since.max(self.since)) {
            self.compared.insert(peer);
        }
        self.is_completed(me, view)
    }

    /// Whether a comparison with `peer` is still to come.
    pub(crate) fn waits_for(&self, peer: NodeId, me: NodeId, view: &ShardView) -> bool {
        self.awaited(me, view)
            .is_some_and(|(nodes, _)| nodes.contains(&peer) && !self.compared.contains(&peer))
    }

    /// Sets which layout version the copy is to be compared for.
    fn update_target(&mut self, me: NodeId, view: &ShardView) {
        let target = match self.held {
            ShardTask::Receive => view.first_with(me).map(|(version, _)| *version),
            ShardTask::Maintain(since) if since < view.newest() => view.last_run(me),
            ShardTask::NotHeld | ShardTask::Maintain(_) | ShardTask::Recover(_) | ShardTask::Remove => None,
        };
        if target != self.target {
            (self.target, self.compared) = (target, BTreeSet::new());
        }
    }

    /// Whom the copy has to be compared with, and as of which version it is complete then.
    fn awaited(&self, me: NodeId, view: &ShardView) -> Option<(BTreeSet<NodeId>, u64)> {
        match self.held {
            ShardTask::Recover(since) => Some((view.witnesses(me), since)),
            ShardTask::Receive => self.target.map(|target| (view.sources(me, target, None), target)),
            ShardTask::Maintain(since) => {
                self.target.map(|target| (view.sources(me, target, Some(since)), target))
            }
            ShardTask::NotHeld | ShardTask::Remove => None,
        }
    }

    fn is_completed(&mut self, me: NodeId, view: &ShardView) -> bool {
        let Some((waits_for, as_of)) = self.awaited(me, view) else { return false };
        let is_completed = waits_for.is_subset(&self.compared);
        if is_completed {
            self.held = ShardTask::Maintain(view.complete_as_of(me, as_of).unwrap_or(as_of));
            self.compared.clear();
            self.update_target(me, view);
        }
        is_completed
    }
}

/// The other side of a comparison.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counterpart {
    pub(crate) peer: NodeId,
    /// Whether it was complete when the comparison began.
    pub(crate) is_complete: bool,
    /// When that was, by this node's count of moments.
    pub(crate) began: u64,
}

#[cfg(test)]
mod tests;
