//! Checks a subscriber's stamps, and gives it new ones. See `docs/design/history.md`.
//!
//! The answers to a read say how far each store has come. While those continue the timelines of
//! the stamp, nothing can have been lost, and no further message is needed. Otherwise the replicas
//! are asked what they vouch for, and `core.rs` judges their answers.
//!
//! The `StampState` says when a renewal asks. It begins as `Unchecked`.
//!
//! | from | when | to | in |
//! |---|---|---|---|
//! | any | a renewal has made a stamp | `Checked` | `renew` |
//! | `Checked` | the next stamp will leave out a silent replica | `Unchecked` | `renew` |
//! | `Checked` | the replicas are asked, which may fail | `Unchecked` | `renew` |
//! | any | the live layout versions have changed | `Doubted` | `take_scope` |
//! | any | no read precedes the renewal | `Doubted` | `ask_next_time` |
//!
//! The next stamp names at most one change for each replica:
//!
//! | the replica | the change | in |
//! |---|---|---|
//! | continues the timeline of the stamps | its last | `next_change` |
//! | does not, and is complete wherever it is read | its last | `next_change` |
//! | does not, and is recovering | the old one | `next_change` |
//! | is silent, but has shown the old change over its present link | the old one | `kept_change` |
//! | cannot be reached, and reads need no majority | the old one | `kept_change` |
//! | is silent otherwise | none | `kept_change` |

mod core;
mod held;

use self::core::{Verdict, Witness, Witnesses, has_quorum, is_vouched, judge, needed};
use self::held::{HeldStamp, HeldStamps};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::HISTORY_ENTRIES_MAX;
use troupe_causality::{Frontier, HistoryStamp, NodeTag, StoreChange};
use troupe_control::layout::{Layout, ReplicaSet, ShardSet};
use troupe_quorum::ReadError;
use troupe_quorum::history::HeardMark;
use troupe_quorum::message::{HistoryPurpose, HistoryQuery};
use troupe_quorum::router::Router;
use troupe_shard::PollError;

type LastChanges = BTreeMap<NodeId, StoreChange>;

/// Keeps the stamp of one subscriber up to date.
pub struct StampKeeper {
    router: Arc<Router>,
    shards: ShardSet,
    stamps: HeldStamps,
    state: StampState,
    /// Earlier answers of peers may be from before a rollback.
    since: HeardMark,
    scope: Option<Scope>,
    next_page: NextPage,
    gaps: Gaps,
}

/// How far the answers to a read can confirm the subscriber's stamps. In any state, the replicas are
/// asked if a shard is moving, or if an answer does not continue its timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StampState {
    /// The last renewal has made the stamp for the present replicas. The answers are enough.
    Checked,
    /// The stamps may be of other replicas. The answers are enough if they are a quorum of each
    /// replica set, and the stamps name no other nodes.
    Unchecked,
    /// The answers prove nothing, so the replicas are asked.
    Doubted,
}

impl StampState {
    /// Goes from `Checked` to `Unchecked`. Any other state stays.
    fn uncheck(&mut self) {
        if *self == StampState::Checked {
            *self = StampState::Unchecked;
        }
    }
}

/// What the subscriber gets with the next stamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NextPage {
    /// Changes, if there are any. It counts as idle until [`StampKeeper::advance`].
    Changes,
    /// A part of a listing. It counts as having received something.
    Listing,
}

/// The shards in which a subscriber cannot go on, because the store lacks what it had at a read.
#[derive(Default)]
pub(crate) struct Gaps {
    /// The subscriber may hold the last copy of a change.
    pub(crate) lost: ShardSet,
    /// The store has all that the subscriber has received, but the cursor lies beyond that.
    pub(crate) expired: ShardSet,
}

impl Gaps {
    /// A loss outranks an expiry.
    pub(crate) fn error(&self) -> Option<PollError> {
        if !self.lost.is_empty() {
            return Some(PollError::MarkerLost);
        }
        (!self.expired.is_empty()).then_some(PollError::MarkerExpired)
    }
}

/// The replicas of the subscriber's shards, as of the last renewal. For a whole bucket it would
/// take too long to derive this for each page.
struct Scope {
    /// The oldest and the newest live layout version.
    versions: (u64, u64),
    nodes: Vec<NodeId>,
    /// Whether some shard is on its way to other nodes.
    is_moving: bool,
    /// The number of nodes in the last stamp, and its [`Frontier::needed`].
    needed: Option<(usize, u8)>,
}

/// A stamp that covers all that was read from or written to `shards` before this call.
///
/// # Errors
/// [`ReadError::Unavailable`].
pub async fn fresh_stamp(
    router: &Arc<Router>,
    shards: ShardSet,
) -> Result<HistoryStamp, ReadError> {
    let mut keeper = StampKeeper::new(router, shards);
    keeper.ask_next_time();
    keeper.renew().await
}

impl StampKeeper {
    /// For a subscriber of `shards`. Create it before the first read.
    pub(crate) fn new(router: &Arc<Router>, shards: ShardSet) -> StampKeeper {
        StampKeeper {
            router: Arc::clone(router),
            shards,
            stamps: HeldStamps::default(),
            state: StampState::Unchecked,
            since: router.history().mark(),
            scope: None,
            next_page: NextPage::Changes,
            gaps: Gaps::default(),
        }
    }

    /// Adds the stamps that the subscriber has brought for some of its shards. The first came with
    /// its cursor.
    pub(crate) fn add(&mut self, shards: ShardSet, stamps: &[HistoryStamp]) {
        self.stamps.add(shards, stamps);
    }

    /// For a renewal that follows no read, and so has no answers to go by.
    pub(crate) fn ask_next_time(&mut self) {
        self.state = StampState::Doubted;
    }

    /// For the page of a listing, which shows deletions even if it has no item.
    pub(crate) fn advance_next_time(&mut self) {
        self.next_page = NextPage::Listing;
    }

    /// Makes a stamp that was just renewed cover the items that are sent with it.
    pub(crate) fn advance(&mut self, stamp: &mut HistoryStamp) {
        stamp.idle_since = None;
        self.hold(stamp);
    }

    /// What renewals have found. They fail until it is taken.
    pub(crate) fn take_gaps(&mut self) -> Gaps {
        std::mem::take(&mut self.gaps)
    }

    /// Checks the subscriber's stamps, and returns the one for a read that has found nothing. Call
    /// it after each read, before the subscriber gets anything of that read.
    ///
    /// # Errors
    /// That of the [`Gaps`]. [`ReadError::Unavailable`].
    pub(crate) async fn renew(&mut self) -> Result<HistoryStamp, ReadError> {
        if let Some(error) = self.gaps.error() {
            return Err(error.into());
        }

        let layout = self.router.layout();
        let mut scope = self.take_scope(&layout);

        let mut heard = self.heard(&scope);
        let is_dropped = |node: &NodeId| {
            !heard.contains_key(node)
                && self.stamps.newest_named(*node).is_some()
                && self.kept_change(&layout, *node).is_none()
        };
        if scope.nodes.iter().any(is_dropped) {
            self.state.uncheck();
            scope.needed = None;
        }

        if self.needs_witnesses(&layout, &scope, &heard) {
            self.state.uncheck();
            // Boxed, so that a waiting subscriber does not carry the memory for it.
            heard = Box::pin(self.check(&layout, &scope)).await?;
        }

        let stamp = self.next_stamp(&layout, &mut scope, heard);
        self.hold(&stamp);
        self.scope = Some(scope);
        self.state = StampState::Checked;
        self.next_page = NextPage::Changes;
        self.gaps
            .error()
            .map_or(Ok(stamp), |error| Err(error.into()))
    }

    /// Passes on the outcome of a read, but checks the stamps if its marker has expired. A
    /// subscriber that is told of an expiry deletes what the store lacks.
    pub(crate) async fn loss_before_expiry<T>(
        &mut self,
        read: Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        if matches!(read, Err(ReadError::Poll(PollError::MarkerExpired))) {
            self.renew().await?;
        }
        read
    }

    /// Extends a stamp that was just renewed over a snapshot that this node has taken since.
    pub(crate) fn with_own_progress(&self, mut stamp: HistoryStamp) -> HistoryStamp {
        let own = NodeTag::of(self.router.node());
        let last = self.router.shards().store().timelines().last_change();
        for (_, change) in stamp
            .read
            .changes
            .iter_mut()
            .filter(|(node, _)| *node == own)
        {
            *change = last;
        }
        stamp
    }

    fn hold(&mut self, stamp: &HistoryStamp) {
        self.stamps.clear();
        self.add(self.shards, std::slice::from_ref(stamp));
    }

    /// The scope of the last renewal if it still holds, or else a new one.
    fn take_scope(&mut self, layout: &Layout) -> Scope {
        match self.scope.take() {
            Some(scope) if scope.versions == live_versions(layout) => return scope,
            // What was heard of a former replica may be from before it handed its shards over.
            Some(_) => self.state = StampState::Doubted,
            None => debug_assert_ne!(self.state, StampState::Checked, "a renewal leaves a scope"),
        }
        self.scope_in(layout)
    }

    fn scope_in(&self, layout: &Layout) -> Scope {
        let sets = self.write_sets(layout);
        let nodes: BTreeSet<NodeId> = sets.flat_map(|set| set.nodes.iter().copied()).collect();
        let is_moving = |shard| layout.write_sets(shard).len() > 1;
        Scope {
            versions: live_versions(layout),
            nodes: nodes.into_iter().collect(),
            is_moving: self.shards.indexes().any(is_moving),
            needed: None,
        }
    }

    /// The replica sets of all live layout versions. Neighbouring shards mostly share theirs, and
    /// those repetitions are left out.
    fn write_sets<'l>(&self, layout: &'l Layout) -> impl Iterator<Item = &'l ReplicaSet> {
        let mut previous = None;
        let sets = self.shards.indexes().flat_map(|it| layout.write_sets(it));
        sets.filter(move |set| previous.replace(*set) != Some(*set))
    }

    fn heard(&self, scope: &Scope) -> LastChanges {
        let history = self.router.history();
        let last = |node: &NodeId| Some((*node, history.last_change(*node, self.since)?));
        scope.nodes.iter().filter_map(last).collect()
    }

    /// What the next stamp names for a replica that was asked, and whose last change is `last`.
    fn next_change(
        &self,
        layout: &Layout,
        witnesses: &Witnesses,
        node: NodeId,
        last: StoreChange,
    ) -> Option<StoreChange> {
        if self.stamps.are_continued(node, last) {
            return Some(last);
        }

        // A replica that is recovering lacks what its old change stands for, so that one stays.
        let incomplete = self.shards.without(&witnesses.get(&node)?.complete);
        let is_read = |shard| layout.read_set(shard).nodes.contains(&node);
        if incomplete.indexes().any(is_read) {
            return self.stamps.newest_named(node);
        }
        Some(last)
    }

    /// What the next stamp names for a replica that has not answered.
    ///
    /// It may be one of the majority that has what the subscriber saw earlier, so its change should
    /// stay. But it may also have been replaced since. Its old change would then count as gone for
    /// ever, and the next replacement as a loss. So the change stays only if the replica had it
    /// when it last answered this node, or if the replicas that were read may be no majority.
    fn kept_change(&self, layout: &Layout, node: NodeId) -> Option<StoreChange> {
        let set = layout.read_set(ShardIndex::FIRST);
        let is_needed = set.read_quorum < set.majority() && self.router.nearest(&[node]).is_empty();
        self.stamps
            .newest_named(node)
            .filter(|named| is_needed || self.router.history().has_heard_of(node, *named))
    }

    fn needs_witnesses(&self, layout: &Layout, scope: &Scope, heard: &LastChanges) -> bool {
        // No read asks the future replicas of a shard, but the stamp must name them.
        if scope.is_moving {
            return true;
        }
        if !heard
            .iter()
            .all(|(node, last)| self.stamps.are_continued(*node, *last))
        {
            return true;
        }

        match self.state {
            StampState::Checked => false,
            StampState::Unchecked => {
                let is_heard = |set: &ReplicaSet| count_in(set, heard) >= set.read_quorum;
                !self.stamps.name_only(&scope.nodes) || !self.write_sets(layout).all(is_heard)
            }
            StampState::Doubted => true,
        }
    }

    /// Asks the replicas, and sets `gaps`. Returns the next stamp's changes of those that answer.
    async fn check(&mut self, layout: &Layout, scope: &Scope) -> Result<LastChanges, ReadError> {
        let witnesses = self.ask(layout, scope).await;
        if !self.has_quorums(layout, &witnesses) {
            return Err(ReadError::Unavailable);
        }

        let losses = self.losses(layout, &witnesses);
        let mut gaps = Gaps::default();
        for &(shard, held, verdict) in &losses {
            if verdict == Verdict::RolledBack {
                self.router.history().report_rollback(&held.stamp);
            }

            // Something is gone, so a silent replica no longer gets the benefit of the doubt.
            let is_vouched = |change| is_vouched(change, shard, layout.read_set(shard), &witnesses);
            if held.stamp.received().missing(is_vouched) > 0 {
                gaps.lost.insert(shard);
            } else if held.cursors.contains(shard) {
                gaps.expired.insert(shard);
            }
        }

        // The subscriber starts over. What an absent node may have lost must not count a second
        // time.
        if !losses.is_empty() {
            self.stamps.clear();
        }
        self.gaps = gaps;

        let next = |(node, last)| Some((node, self.next_change(layout, &witnesses, node, last)?));
        Ok(self.heard(scope).into_iter().filter_map(next).collect())
    }

    /// Asks all replicas. It gives up on a slow one only if the others show that nothing is lost.
    async fn ask(&self, layout: &Layout, scope: &Scope) -> Witnesses {
        let named = self.stamps.iter().flat_map(|held| held.stamp.changes());
        let changes: BTreeSet<StoreChange> = named.collect();
        let query = &HistoryQuery {
            shards: self.shards,
            changes: changes.into_iter().take(HISTORY_ENTRIES_MAX).collect(),
            purpose: HistoryPurpose::Check,
        };

        let router = &*self.router;
        let nodes = router.nearest(&scope.nodes);
        let mut hedge_delay = std::pin::pin!(tokio::time::sleep(router.hedge_delay(&nodes)));
        let ask = |node| async move { (node, router.history_of(node, query).await) };
        let mut pending: FuturesUnordered<_> = nodes.into_iter().map(ask).collect();

        let mut witnesses = Witnesses::new();
        let mut is_late = false;
        while !(pending.is_empty() || (is_late && self.are_enough(layout, &witnesses))) {
            tokio::select! {
                biased;
                answer = pending.next() => if let Some((node, Some(answer))) = answer {
                    let vouched = query.changes.iter().copied().zip(answer.vouched).collect();
                    witnesses.insert(node, Witness { complete: answer.complete, vouched });
                },
                () = &mut hedge_delay, if !is_late => is_late = true,
            }
        }
        witnesses
    }

    fn are_enough(&self, layout: &Layout, witnesses: &Witnesses) -> bool {
        let has_majority = |set: &ReplicaSet| count_in(set, witnesses) >= set.majority();
        self.write_sets(layout).all(has_majority)
            && self.has_quorums(layout, witnesses)
            && self.losses(layout, witnesses).is_empty()
    }

    fn has_quorums(&self, layout: &Layout, witnesses: &Witnesses) -> bool {
        let mut shards = self.shards.indexes();
        shards.all(|shard| has_quorum(shard, layout.read_set(shard), witnesses))
    }

    fn losses(
        &self,
        layout: &Layout,
        witnesses: &Witnesses,
    ) -> Vec<(ShardIndex, &HeldStamp, Verdict)> {
        let mut losses = Vec::new();
        for held in self.stamps.iter() {
            for shard in held.shards.indexes() {
                let verdict = judge(&held.stamp.read, shard, layout.read_set(shard), witnesses);
                if verdict != Verdict::Contained {
                    losses.push((shard, held, verdict));
                }
            }
        }
        losses
    }

    fn next_stamp(
        &self,
        layout: &Layout,
        scope: &mut Scope,
        mut changes: LastChanges,
    ) -> HistoryStamp {
        let silent = scope.nodes.iter().filter(|it| !changes.contains_key(it));
        let kept: Vec<_> = silent
            .filter_map(|node| Some((*node, self.kept_change(layout, *node)?)))
            .collect();
        changes.extend(kept);

        let needed = match scope.needed {
            Some((nodes, needed)) if nodes == changes.len() && !self.stamps.is_empty() => needed,
            Some(_) | None => {
                let of_set = |set| needed(set, count_in(set, &changes));
                let least = self.write_sets(layout).map(of_set).min().unwrap_or(0);
                u8::try_from(least.min(changes.len())).unwrap_or(u8::MAX)
            }
        };
        scope.needed = Some((changes.len(), needed));

        let idle_since = match self.next_page {
            NextPage::Changes => self.stamps.last_received(&self.shards).cloned(),
            NextPage::Listing => None,
        };
        let tagged = |(node, change)| (NodeTag::of(node), change);
        HistoryStamp {
            read: Frontier {
                changes: changes.into_iter().map(tagged).collect(),
                needed,
            },
            idle_since,
            issued: self.router.shards().time().now().earliest,
        }
    }
}

fn live_versions(layout: &Layout) -> (u64, u64) {
    (layout.oldest_live(), layout.version().number)
}

/// How many replicas of `set` are among `nodes`.
fn count_in<T>(set: &ReplicaSet, nodes: &BTreeMap<NodeId, T>) -> usize {
    let replicas = set.nodes.iter();
    replicas.filter(|node| nodes.contains_key(node)).count()
}
