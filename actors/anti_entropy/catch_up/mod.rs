//! Tracks which comparisons a replica still needs after a layout change or data loss.
//!
//! This module only tracks progress. The shard itself decides whether its replica is in sync, that
//! is, whether it counts towards read quorums ([`troupe_shard::ReplicaStatus`]).
//!
//! ```text
//!  NotHeld ─▶ Receive ── compared with the older versions' replicas ──▶ Maintain ◀── compared with all others ──┐
//!     ▲                                                                  │    └── the shard lost data ──▶ Recover
//!     └── rows are gone ── Remove ◀── no live version includes the node ─┘
//! ```
//!
//! A replica catches up *to* a specific layout version. Suppose that version 1 includes a node,
//! version 2 does not, and version 3 includes it again. The node still counts towards the read
//! quorums of version 1 while it catches up to version 3. Each replica therefore waits only for
//! replicas that have caught up to an older version, and no two replicas wait for each other.
//!
//! An in-sync replica may lack acknowledged writes, as long as every read quorum includes another
//! replica that has them. If a new version's quorums could miss such writes, for example because
//! its read quorum is smaller, the existing replicas must also catch up to that version.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_control::layout::Skipped;
use troupe_shard::{LossCount, ReplicaStatus, Transition};
use troupe_store::ShardState;

/// What anti-entropy is currently doing for a local shard. The task is not stored: after a restart,
/// it is derived from the shard's status and the layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardTask {
    /// No work is needed, because this node has never stored the shard or has finished removing it.
    NotHeld,
    /// The node has gained the shard and is fetching its data. The replica has not yet caught up to
    /// any live layout version.
    Receive,
    /// The replica has caught up to the given layout version, and is compared with its peers
    /// periodically.
    Maintain(u64),
    /// The replica lost data after it had caught up to the given layout version, and is fetching
    /// that data from its peers.
    Recover(u64),
    /// The shard's rows are being removed. Peers' requests are declined, because the shard clock
    /// covers rows that are already gone and the peers would treat these items as deleted.
    Remove,
}

/// The facts about a finished comparison and its peer that determine whether the comparison counts
/// towards a catch-up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counterpart {
    pub(crate) peer: NodeId,
    /// Whether the peer's replica was in sync when the comparison began.
    pub(crate) is_in_sync: bool,
    /// Whether the peer's replica was itself recovering from a data loss.
    pub(crate) is_recovering: bool,
    /// When the comparison began, in this node's logical time.
    pub(crate) began: u64,
}

/// The progress of one local shard in catching up after a layout change or data loss. The caller
/// must deliver each [`Transition`] that a method returns to the shard, in order.
#[derive(Clone, Debug)]
pub(crate) struct CatchUp {
    task: ShardTask,
    /// The layout version that the replica is catching up to.
    target: Option<u64>,
    /// The peers with which a qualifying comparison has finished for the current `task` and
    /// `target`.
    compared: BTreeSet<NodeId>,
    /// The peers with which a comparison has finished since the latest data loss, but that were
    /// recovering themselves.
    compared_recovering: BTreeSet<NodeId>,
    /// The shard's count of data losses when the current catch-up began. It is sent with
    /// `CaughtUp`, which the shard rejects if it has lost data again since.
    losses: LossCount,
    /// The logical time at which the shard's latest data loss was noticed. Comparisons that began
    /// earlier do not count towards the catch-up.
    since: u64,
    /// Whether the shard may have a metadata row in the store. A shard without such a row is
    /// implicitly `Live`, so it needs no `CaughtUp` transition when the layout first assigns it.
    has_row: bool,
    /// Whether the shard is known to have lost rows, and has therefore cleared its clock. If there
    /// is no other replica to fetch the rows from, the catch-up ends only when an operator accepts
    /// the loss.
    is_clockless: bool,
}

impl CatchUp {
    /// Creates the catch-up state from the shard's stored `status`, which is `None` if the shard
    /// has no metadata row. The layout version that the replica had caught up to is not stored, so
    /// the oldest live version is assumed.
    pub(crate) fn new(status: Option<ReplicaStatus>) -> CatchUp {
        let task = status.map_or(ShardTask::NotHeld, |status| match status.state {
            ShardState::Live => ShardTask::Maintain(0),
            ShardState::Recovering | ShardState::Clockless => ShardTask::Recover(0),
            ShardState::Receiving => ShardTask::Receive,
            ShardState::Dropping => ShardTask::Remove,
        });
        let losses = status.map_or_default(|status| status.losses);
        CatchUp {
            task,
            target: None,
            compared: BTreeSet::new(),
            compared_recovering: BTreeSet::new(),
            losses,
            since: 0,
            has_row: status.is_some(),
            is_clockless: status.is_some_and(ReplicaStatus::is_clockless),
        }
    }

    pub(crate) fn task(&self) -> ShardTask {
        self.task
    }

    /// Returns whether the shard takes part in anti-entropy: it is compared with its peers, and
    /// their requests are served. This is false if the shard is not stored here or is being
    /// removed.
    pub(crate) fn is_served(&self) -> bool {
        match self.task {
            ShardTask::Receive | ShardTask::Maintain(_) | ShardTask::Recover(_) => true,
            ShardTask::NotHeld | ShardTask::Remove => false,
        }
    }

    /// Returns the layout version that the replica is catching up to, if any.
    pub(crate) fn target(&self) -> Option<u64> {
        self.target
    }

    /// Returns whether the replica still needs a comparison with `peer` in order to finish its
    /// catch-up.
    pub(crate) fn waits_for(&self, peer: NodeId, me: NodeId, view: &ShardView) -> bool {
        self.awaited(me, view)
            .is_some_and(|(nodes, _)| nodes.contains(&peer) && !self.compared.contains(&peer))
    }

    /// Returns the shard's loss count if the replica has lost rows, has fetched everything that the
    /// other replicas still have, and now waits only for peers that are recovering too. Such a wait
    /// would never end.
    ///
    /// At least half of the peers must have been in sync. Otherwise the lost rows may well have had
    /// no other copy, and an operator must decide.
    pub(crate) fn exhausted(&self, me: NodeId, view: &ShardView) -> Option<LossCount> {
        if !self.is_clockless || !matches!(self.task, ShardTask::Recover(_)) {
            return None;
        }

        let peers = view.recovery_peers(me);
        let lacking: BTreeSet<NodeId> = peers.difference(&self.compared).copied().collect();
        let has_all = !lacking.is_empty() && lacking.is_subset(&self.compared_recovering);
        (has_all && 2 * lacking.len() <= peers.len()).then_some(self.losses)
    }

    pub(crate) fn layout_changed(&mut self, me: NodeId, view: &ShardView) -> Option<Transition> {
        let before = self.task;
        let is_out = view.first_with(me).is_none();

        let caught_up = |version| view.caught_up_to(me, version);
        self.task = match before {
            ShardTask::NotHeld if is_out => ShardTask::NotHeld,
            // The removal must finish before this node can gain the shard again.
            ShardTask::Remove => ShardTask::Remove,
            ShardTask::Receive | ShardTask::Maintain(_) | ShardTask::Recover(_) if is_out => {
                ShardTask::Remove
            }
            // If the oldest live version includes this node, the node has been a replica since
            // before the first write, so there is nothing to fetch.
            ShardTask::NotHeld => caught_up(0).map_or(ShardTask::Receive, ShardTask::Maintain),
            ShardTask::Receive => ShardTask::Receive,
            ShardTask::Maintain(version) => {
                caught_up(version).map_or(ShardTask::Receive, ShardTask::Maintain)
            }
            ShardTask::Recover(version) => {
                caught_up(version).map_or(ShardTask::Receive, ShardTask::Recover)
            }
        };

        // Notify the shard only if the kind of task has changed, not if only the task's layout
        // version has.
        let mut transition = None;
        if std::mem::discriminant(&self.task) != std::mem::discriminant(&before) {
            self.compared.clear();
            transition = match self.task {
                // The shard must stay `Clockless`. In the state `Receiving`, it would be considered
                // in sync without any comparison once the older versions retired.
                ShardTask::Receive if self.is_clockless && view.recovery_peers(me).is_empty() => {
                    None
                }
                ShardTask::Receive => Some(Transition::Gained),
                ShardTask::Maintain(_) => self.has_row.then_some(Transition::CaughtUp(self.losses)),
                // The removal itself notifies the shard when it begins.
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

    /// Restarts the catch-up if `status` shows a new data loss, so that only comparisons from the
    /// logical time `moment` on count. Returns `true` if this starts or restarts a recovery, and
    /// `false` if there is no new loss or the shard is still being received.
    pub(crate) fn restart_after_loss(&mut self, status: ReplicaStatus, moment: u64) -> bool {
        if status.losses == self.losses || !self.is_served() {
            return false;
        }

        self.losses = status.losses;
        self.is_clockless = status.is_clockless();
        self.since = moment;
        self.compared_recovering.clear();
        self.compared = BTreeSet::new();

        let (ShardTask::Maintain(version) | ShardTask::Recover(version)) = self.task else {
            return false;
        };
        self.task = ShardTask::Recover(version);
        self.target = None;
        true
    }

    /// Checks whether an operator has accepted the shard's data loss, which `status` shows by no
    /// longer being `Recovering` or `Clockless`. If so, ends the recovery, or resumes receiving a
    /// gained shard, and returns the transition to deliver to the shard.
    pub(crate) fn end_if_accepted(
        &mut self,
        status: ReplicaStatus,
        me: NodeId,
        view: &ShardView,
    ) -> Option<Transition> {
        let was_clockless = self.is_clockless;
        self.is_clockless &= status.is_clockless();

        match self.task {
            // A gained shard must still be fetched from the remaining replicas.
            ShardTask::Receive if was_clockless && !self.is_clockless => {
                self.finish_if_done(me, view).or(Some(Transition::Gained))
            }
            // The shard may have rejected an earlier `CaughtUp` because of this loss, so send
            // `CaughtUp` again.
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

    /// Records that the shard's rows have been removed, and resets the task to `NotHeld`. Earlier
    /// data losses of the shard no longer need a recovery.
    pub(crate) fn removed(&mut self, status: ReplicaStatus) {
        self.task = ShardTask::NotHeld;
        self.is_clockless = false;
        self.losses = status.losses;
    }

    /// Records a comparison whose merges are durable, and returns `CaughtUp` if that completes the
    /// catch-up.
    ///
    /// The comparison counts only if it began at the logical time `since` or later, and normally
    /// only if the peer was in sync. For a layout change, `since` is when all nodes were known to
    /// write to the target version. For a recovery, it is when the peer was known to have
    /// invalidated the acknowledgements from before the loss. `since` is `None` if that has not
    /// happened yet.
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
            is_recovering,
            began,
        } = with;
        let is_recent = since.is_some_and(|since| began >= since.max(self.since));
        // If no version older than the target is still live, an operator has decided that the
        // layout does not wait for this replica. A comparison with an out-of-sync peer then counts
        // too.
        let is_oldest = |target| {
            view.sets
                .first()
                .is_none_or(|(oldest, _)| *oldest >= target)
        };
        let counts = match self.task {
            ShardTask::Recover(_) if is_recent && is_in_sync => true,
            ShardTask::Recover(_) if is_recent && is_recovering => {
                self.compared_recovering.insert(peer);
                return None;
            }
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
        // A shard without a metadata row is `Live`, so it would count towards read quorums.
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

    /// Returns all peers that the current catch-up must compare with, including peers that are
    /// already done, and the layout version that the replica will then have caught up to. Returns
    /// `None` if no catch-up is in progress.
    fn awaited(&self, me: NodeId, view: &ShardView) -> Option<(BTreeSet<NodeId>, u64)> {
        match self.task {
            ShardTask::Recover(version) => Some((view.recovery_peers(me), version)),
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
    /// The number of each live layout version and the shard's replicas in that version, oldest
    /// version first.
    pub sets: Vec<(u64, BTreeSet<NodeId>)>,
    /// The layout versions for which existing replicas must sync too, not only new replicas,
    /// because the quorums have changed. See [`troupe_control::layout::Layout::comparing_all`].
    pub comparing_all: BTreeSet<u64>,
    /// The live layout versions to which no node has switched its reads yet. Every acknowledged
    /// write in such a version is also in an older version. See
    /// [`troupe_control::layout::Layout::never_read`].
    pub never_read: BTreeSet<u64>,
    /// The dead nodes that an operator has told layout changes not to wait for, each with the
    /// versions to which that decision applies.
    pub skipped: BTreeMap<NodeId, Skipped>,
}

impl ShardView {
    /// Returns the shard's replicas in all live layout versions, excluding `me`.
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

    /// Returns the number and the replicas of the oldest live layout version in which `me` is a
    /// replica of the shard.
    fn first_with(&self, me: NodeId) -> Option<&(u64, BTreeSet<NodeId>)> {
        self.sets.iter().find(|(_, nodes)| nodes.contains(&me))
    }

    /// Returns the layout version since which `me` has been a replica of the shard without
    /// interruption, up to the newest version. The search backwards stops at a version in
    /// `comparing_all`, because that version needs its own catch-up. Returns `None` if `me` is not
    /// a replica in the newest version.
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

    /// Returns the newest layout version that replica `me` has caught up to, given that it had
    /// caught up to version `since`. Being caught up carries over to each consecutive later version
    /// that includes `me` and is not in `comparing_all`.
    ///
    /// Returns `None` if `since` has retired and the oldest live version does not include `me`.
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

    /// Returns the peers that `me` must compare with in order to catch up to layout version
    /// `version`. These are the replicas in the older live versions, or all peers if the older
    /// versions have no other replica.
    ///
    /// A dead node that an operator has skipped is omitted if the remaining replicas have every
    /// acknowledged write, or if the operator has accepted data loss. `me` counts as one of the
    /// remaining replicas in the versions up to `caught_up_to`.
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
            // At least half of the replicas intersect every write quorum.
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

    /// Returns the peers that `me` must compare with after it has lost data: the other replicas in
    /// the oldest live layout version that includes `me`. All of them are needed, because any one
    /// of them may have formed a write quorum together with `me`.
    fn recovery_peers(&self, me: NodeId) -> BTreeSet<NodeId> {
        let others = self.first_with(me).into_iter().flat_map(|(_, nodes)| nodes);
        others.copied().filter(|node| *node != me).collect()
    }
}
