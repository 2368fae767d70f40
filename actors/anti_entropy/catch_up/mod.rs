//! Tracks which comparisons a replica still needs after a layout change or data loss.
//!
//! This is progress only. The shard decides whether its replica is complete
//! ([`troupe_shard::ReplicaStatus`]).
//!
//! ```text
//!  NotHeld ─▶ Receive ── compared with the older versions' replicas ──▶ Maintain ◀── compared with all others ──┐
//!     ▲                                                                  │    └── the shard lost data ──▶ Recover
//!     └── rows are gone ── Remove ◀── no live version includes the node ─┘
//! ```
//!
//! A replica catches up *to* a layout version. Suppose version 1 includes a node, version 2 does
//! not, and version 3 does again. The node keeps its vote for version 1 while it catches up to
//! version 3. So each replica waits only for replicas that have caught up to an older version, and
//! no two wait for each other.
//!
//! A complete replica may lack acknowledged writes, as long as every read quorum includes another
//! that has them. If a version shrinks the read quorum, the existing replicas must therefore catch
//! up to it, too.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_control::layout::Skipped;
use troupe_shard::{LossCount, ReplicaStatus, Transition};
use troupe_store::ShardState;

/// What anti-entropy is doing for a shard. It is not stored: after a restart it follows from the
/// shard and the layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardTask {
    /// Nothing: the shard was never held here, or was removed.
    NotHeld,
    /// Fetching a gained shard, which has not caught up to any live layout version.
    Receive,
    /// Comparing periodically. The replica has caught up to this layout version.
    Maintain(u64),
    /// Fetching what the replica lost after it had caught up to this layout version.
    Recover(u64),
    /// Removing the rows. Peers are not served, because the clock covers rows that are gone.
    Remove,
}

/// The peer of a finished comparison.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counterpart {
    pub(crate) peer: NodeId,
    /// Whether it was complete when the comparison began.
    pub(crate) is_in_sync: bool,
    /// When the comparison began, in this node's logical time.
    pub(crate) began: u64,
}

/// The progress of one shard. Methods that return a [`Transition`] need it delivered to the shard,
/// in order.
#[derive(Clone, Debug)]
pub(crate) struct CatchUp {
    task: ShardTask,
    /// The layout version that the replica is catching up to.
    target: Option<u64>,
    /// The peers that it was compared with for the current task and target.
    compared: BTreeSet<NodeId>,
    /// The losses that these comparisons make up for.
    losses: LossCount,
    /// Comparisons that began before this moment do not count.
    since: u64,
    /// Whether the shard may have a row. A shard without one is live.
    has_row: bool,
    /// Whether the shard is known to lack rows. If there is no replica to fetch them from, only an
    /// operator can end the task.
    is_clockless: bool,
}

impl CatchUp {
    /// Resumes from the shard's status; `None` if the shard has no row. The version that it had
    /// caught up to is not stored, so the oldest live one is assumed.
    pub(crate) fn new(status: Option<ReplicaStatus>) -> CatchUp {
        let task = status.map_or(ShardTask::NotHeld, |status| match status.state {
            ShardState::Live => ShardTask::Maintain(0),
            ShardState::Recovering | ShardState::Clockless => ShardTask::Recover(0),
            ShardState::Receiving => ShardTask::Receive,
            ShardState::Dropping => ShardTask::Remove,
        });
        let losses = status.map(|status| status.losses).unwrap_or_default();
        CatchUp {
            task,
            target: None,
            compared: BTreeSet::new(),
            losses,
            since: 0,
            has_row: status.is_some(),
            is_clockless: status.is_some_and(ReplicaStatus::is_clockless),
        }
    }

    pub(crate) fn task(&self) -> ShardTask {
        self.task
    }

    /// Whether the shard is compared and peers' requests are served.
    pub(crate) fn is_served(&self) -> bool {
        match self.task {
            ShardTask::Receive | ShardTask::Maintain(_) | ShardTask::Recover(_) => true,
            ShardTask::NotHeld | ShardTask::Remove => false,
        }
    }

    /// The layout version that the replica is catching up to, if any.
    pub(crate) fn target(&self) -> Option<u64> {
        self.target
    }

    /// Whether the replica still needs a comparison with `peer`.
    pub(crate) fn waits_for(&self, peer: NodeId, me: NodeId, view: &ShardView) -> bool {
        self.awaited(me, view)
            .is_some_and(|(nodes, _)| nodes.contains(&peer) && !self.compared.contains(&peer))
    }

    pub(crate) fn layout_changed(&mut self, me: NodeId, view: &ShardView) -> Option<Transition> {
        let before = self.task;
        let is_out = view.first_with(me).is_none();

        let caught_up = |version| view.caught_up_to(me, version);
        self.task = match before {
            ShardTask::NotHeld if is_out => ShardTask::NotHeld,
            // The removal must finish before the shard may come back.
            ShardTask::Remove => ShardTask::Remove,
            ShardTask::Receive | ShardTask::Maintain(_) | ShardTask::Recover(_) if is_out => {
                ShardTask::Remove
            }
            // If the oldest version includes this node, it has held the shard since before the
            // first write.
            ShardTask::NotHeld => caught_up(0).map_or(ShardTask::Receive, ShardTask::Maintain),
            ShardTask::Receive => ShardTask::Receive,
            ShardTask::Maintain(version) => {
                caught_up(version).map_or(ShardTask::Receive, ShardTask::Maintain)
            }
            ShardTask::Recover(version) => {
                caught_up(version).map_or(ShardTask::Receive, ShardTask::Recover)
            }
        };

        // Only another kind of task concerns the shard, not another version within the same kind.
        let mut transition = None;
        if std::mem::discriminant(&self.task) != std::mem::discriminant(&before) {
            self.compared.clear();
            transition = match self.task {
                // The shard must stay `Clockless`. As `Receiving`, it would become complete without
                // any comparison if the older versions retired.
                ShardTask::Receive if self.is_clockless && view.witnesses(me).is_empty() => None,
                ShardTask::Receive => Some(Transition::Gained),
                ShardTask::Maintain(_) => self.has_row.then_some(Transition::CaughtUp(self.losses)),
                // The removal tells the shard itself, when it begins.
                ShardTask::NotHeld | ShardTask::Recover(_) | ShardTask::Remove => None,
            };
            self.has_row |= transition.is_some() || self.task == ShardTask::Remove;
        }

        self.update_target(me, view);
        debug_assert!(
            self.task != ShardTask::Receive || self.target.is_some(),
            "a gained shard has a version to catch up to"
        );
        self.assert_invariants();
        self.finish_if_done(me, view).or(transition)
    }

    /// Starts over if the shard has lost data since the comparisons began. Returns whether that
    /// starts a recovery.
    pub(crate) fn restart_after_loss(&mut self, status: ReplicaStatus, moment: u64) -> bool {
        if status.losses == self.losses || !self.is_served() {
            return false;
        }

        self.losses = status.losses;
        self.is_clockless = status.is_clockless();
        self.since = moment;
        self.compared = BTreeSet::new();

        let (ShardTask::Maintain(version) | ShardTask::Recover(version)) = self.task else {
            return false;
        };
        self.task = ShardTask::Recover(version);
        self.target = None;
        true
    }

    /// Ends the recovery if the shard is live again, which means that an operator has accepted the
    /// loss.
    pub(crate) fn end_if_accepted(
        &mut self,
        status: ReplicaStatus,
        me: NodeId,
        view: &ShardView,
    ) -> Option<Transition> {
        let was_clockless = self.is_clockless;
        self.is_clockless &= status.is_clockless();

        match self.task {
            // A gained shard still has to be fetched from the replicas that are left.
            ShardTask::Receive if was_clockless && !self.is_clockless => {
                self.finish_if_done(me, view).or(Some(Transition::Gained))
            }
            // The shard may have refused an earlier `CaughtUp` because of this loss, so it gets a
            // new one.
            ShardTask::Recover(version) if status.state == ShardState::Live => {
                Some(self.finish(version, me, view))
            }
            ShardTask::NotHeld
            | ShardTask::Receive
            | ShardTask::Maintain(_)
            | ShardTask::Recover(_)
            | ShardTask::Remove => None,
        }
    }

    /// The shard's rows are gone, so its earlier losses need no recovery.
    pub(crate) fn removed(&mut self, status: ReplicaStatus) {
        self.task = ShardTask::NotHeld;
        self.is_clockless = false;
        self.losses = status.losses;
    }

    /// Records a comparison whose merges are durable. It counts if it began at `since` or later:
    /// when all nodes wrote by the target version, or when the peer had voided the acknowledgements
    /// from before the loss.
    pub(crate) fn compared(
        &mut self,
        with: Counterpart,
        me: NodeId,
        view: &ShardView,
        since: Option<u64>,
    ) -> Option<Transition> {
        let Counterpart {
            peer,
            is_in_sync,
            began,
        } = with;
        let is_recent = since.is_some_and(|since| began >= since.max(self.since));
        // If no older version is left, an operator has decided that the layout does not wait for
        // this replica.
        let is_oldest = |target| {
            view.sets
                .first()
                .is_none_or(|(oldest, _)| *oldest >= target)
        };
        let counts = match self.task {
            ShardTask::Recover(_) if is_recent && is_in_sync => true,
            ShardTask::NotHeld | ShardTask::Recover(_) | ShardTask::Remove => return None,
            ShardTask::Receive | ShardTask::Maintain(_) => {
                is_recent && (is_in_sync || self.target.is_some_and(is_oldest))
            }
        };

        if counts {
            self.compared.insert(peer);
        }
        self.assert_invariants();
        self.finish_if_done(me, view)
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.target.is_none()
                || matches!(self.task, ShardTask::Receive | ShardTask::Maintain(_)),
            "only a held shard that is not recovering catches up to a version"
        );
        debug_assert!(
            self.is_served() || self.compared.is_empty(),
            "no comparison outlasts the removal of a shard"
        );
        // A shard without a row is live, so it would vote.
        debug_assert!(
            self.has_row || !matches!(self.task, ShardTask::Receive | ShardTask::Remove),
            "a shard that is being received or removed has a row"
        );
    }

    fn update_target(&mut self, me: NodeId, view: &ShardView) {
        let target = match self.task {
            ShardTask::Receive => view.first_with(me).map(|(version, _)| *version),
            ShardTask::Maintain(version) if version < view.newest() => view.last_run(me),
            ShardTask::NotHeld
            | ShardTask::Maintain(_)
            | ShardTask::Recover(_)
            | ShardTask::Remove => None,
        };
        if target != self.target {
            self.target = target;
            self.compared = BTreeSet::new();
        }
    }

    /// The peers to compare with, and the version that the replica has then caught up to.
    fn awaited(&self, me: NodeId, view: &ShardView) -> Option<(BTreeSet<NodeId>, u64)> {
        match self.task {
            ShardTask::Recover(version) => Some((view.witnesses(me), version)),
            ShardTask::Receive => self
                .target
                .map(|target| (view.sources(me, target, None), target)),
            ShardTask::Maintain(version) => self
                .target
                .map(|target| (view.sources(me, target, Some(version)), target)),
            ShardTask::NotHeld | ShardTask::Remove => None,
        }
    }

    fn finish_if_done(&mut self, me: NodeId, view: &ShardView) -> Option<Transition> {
        let (awaited, version) = self.awaited(me, view)?;
        if self.is_clockless && awaited.is_empty() {
            return None;
        }

        let version = view.caught_up_to(me, version).unwrap_or(version);
        awaited
            .is_subset(&self.compared)
            .then(|| self.finish(version, me, view))
    }

    fn finish(&mut self, version: u64, me: NodeId, view: &ShardView) -> Transition {
        self.task = ShardTask::Maintain(version);
        self.is_clockless = false;
        self.compared.clear();
        self.update_target(me, view);
        Transition::CaughtUp(self.losses)
    }
}

/// The replicas of one shard in the live layout versions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShardView {
    /// Each version's number and replicas, the oldest first.
    pub sets: Vec<(u64, BTreeSet<NodeId>)>,
    /// The versions to which existing replicas must catch up, too:
    /// [`troupe_control::layout::Layout::comparing_all`].
    pub comparing_all: BTreeSet<u64>,
    /// The versions that are never the only holders of an acknowledged write:
    /// [`troupe_control::layout::Layout::never_read`].
    pub never_read: BTreeSet<u64>,
    /// The dead nodes that an operator has skipped.
    pub skipped: BTreeMap<NodeId, Skipped>,
}

impl ShardView {
    /// Every other replica in any live version.
    pub fn peers(&self, me: NodeId) -> BTreeSet<NodeId> {
        self.sets
            .iter()
            .flat_map(|(_, nodes)| nodes)
            .copied()
            .filter(|node| *node != me)
            .collect()
    }

    pub(super) fn newest(&self) -> u64 {
        self.sets.last().map_or(0, |(version, _)| *version)
    }

    /// The oldest live version that includes the node.
    fn first_with(&self, me: NodeId) -> Option<&(u64, BTreeSet<NodeId>)> {
        self.sets.iter().find(|(_, nodes)| nodes.contains(&me))
    }

    /// The first version of the unbroken run that includes the node and ends at the newest version.
    /// A version in `comparing_all` starts a new run. `None` if the newest version excludes the
    /// node.
    fn last_run(&self, me: NodeId) -> Option<u64> {
        let named = self
            .sets
            .iter()
            .rev()
            .take_while(|(_, nodes)| nodes.contains(&me));
        let mut run = None;
        for (version, _) in named {
            run = Some(*version);
            if self.comparing_all.contains(version) {
                break;
            }
        }
        run
    }

    /// The newest version that a replica has caught up to, given that it had caught up to `since`.
    /// This carries over to each next version that includes the node and is not in `comparing_all`.
    /// `None` if `since` has retired and the oldest live version excludes the node.
    fn caught_up_to(&self, me: NodeId, since: u64) -> Option<u64> {
        let (oldest, nodes) = self.sets.first()?;
        if since < *oldest && !nodes.contains(&me) {
            return None;
        }

        let since = since.max(*oldest);
        let newer = self
            .sets
            .iter()
            .skip_while(|(version, _)| *version <= since);
        let stays = |(version, nodes): &&(u64, BTreeSet<NodeId>)| {
            nodes.contains(&me) && !self.comparing_all.contains(version)
        };
        let last = newer.take_while(stays).last();
        Some(last.map_or(since, |(version, _)| *version))
    }

    /// The replicas to compare with for `version`: those of the older versions, or all peers if
    /// there are none. A skipped node is left out if the others hold every acknowledged write, or
    /// if the operator accepted data loss. This node counts as a holder in the versions up to
    /// `caught_up_to`.
    fn sources(&self, me: NodeId, version: u64, caught_up_to: Option<u64>) -> BTreeSet<NodeId> {
        let mut sources = BTreeSet::new();
        let mut has_older = false;
        for (older, nodes) in self.sets.iter().filter(|(older, _)| *older < version) {
            let others = nodes.iter().copied().filter(|node| *node != me);
            let (dead, alive): (Vec<NodeId>, Vec<NodeId>) = others.partition(|node| {
                self.skipped
                    .get(node)
                    .is_some_and(|skip| skip.acked > *older)
            });
            has_older |= !(dead.is_empty() && alive.is_empty());

            let is_mine = nodes.contains(&me) && caught_up_to.is_some_and(|since| *older <= since);
            // This many replicas intersect every write quorum.
            let are_enough = alive.len() + usize::from(is_mine) >= nodes.len().div_ceil(2);
            let are_needed = !are_enough && !self.never_read.contains(older);
            let may_miss = |node: &NodeId| {
                self.skipped
                    .get(node)
                    .is_some_and(|skip| skip.synced > *older)
            };

            sources.extend(alive);
            sources.extend(
                dead.into_iter()
                    .filter(|node| are_needed && !may_miss(node)),
            );
        }
        if has_older { sources } else { self.peers(me) }
    }

    /// The replicas to compare with after data loss: this node and any one of them may have
    /// acknowledged a write.
    fn witnesses(&self, me: NodeId) -> BTreeSet<NodeId> {
        let others = self.first_with(me).into_iter().flat_map(|(_, nodes)| nodes);
        others.copied().filter(|node| *node != me).collect()
    }
}
