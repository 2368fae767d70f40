//! The rules of a stamp's renewal: when the replicas are asked, what the subscriber is told, and what
//! the next stamp names.
//!
//! In the examples, the replicas a, b and c run the timelines A, B and C, and `A:40` is commit 40 of
//! timeline A.
//!
//! Each answer to a read says how far its store has come. If the stamp names `{A:40, B:17}`, and the
//! read is answered at `A:45` and `B:17`, neither replica has restarted. So nothing can have been
//! lost, and no further message is needed. If a answers at `D:45`, it has restarted, perhaps from a
//! snapshot of `A:30`. Then the replicas are asked what they vouch for, and `decision.rs` judges.
//!
//! ```text
//! begin ─▶ query ─┬─ None ────────────────────────┬─▶ finish
//!                 └─ Some ─▶ the shell asks ─▶ check
//! ```
//!
//! The [`StampState`] says when a renewal asks. It begins as `Unchecked`.
//!
//! | from | when | to | in |
//! |---|---|---|---|
//! | any | a renewal has made a stamp | `Checked` | `finish` |
//! | `Checked` | the next stamp will leave out a silent replica | `Unchecked` | `query` |
//! | `Checked` | the replicas are asked, which may fail | `Unchecked` | `query` |
//! | any | the live layout versions have changed | `Doubted` | `begin` |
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

use super::decision::{Decision, ReplicaReports, has_quorum, is_covered, judge, needed};
use super::held::{HeldStamp, HeldStamps};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::clock::WallMs;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::HISTORY_ENTRIES_MAX;
use troupe_causality::{Frontier, HistoryStamp, NodeTag, StoreChange};
use troupe_control::layout::{Layout, ReplicaSet, ShardSet};
use troupe_quorum::ReadError;
use troupe_quorum::message::{HistoryPurpose, HistoryQuery};
use troupe_shard::PollError;

/// The stamps of one subscriber, and how far they are checked.
pub(super) struct StampCore {
    shards: ShardSet,
    stamps: HeldStamps,
    state: StampState,
    /// `None` before the first renewal, during one, and after one that has broken off.
    scope: Option<Scope>,
    next_page: NextPage,
    gaps: Gaps,
}

/// A [`Contact`] for each of [`Scope::replicas`].
pub(super) type Contacts = BTreeMap<NodeId, Contact>;

/// What this node knows of one replica without asking it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    /// Its last change, if it has answered since the subscriber came.
    pub(super) answered: Option<StoreChange>,
    /// The last change that it has shown over its present link, also before the subscriber came.
    pub(super) shown: Option<StoreChange>,
    pub(super) is_reachable: bool,
}

/// The replicas of the subscriber's shards. It is kept from one renewal to the next, because for a
/// whole bucket it would take too long to derive it for each page.
pub(super) struct Scope {
    /// The oldest and the newest live layout version.
    versions: (u64, u64),
    nodes: Vec<NodeId>,
    /// Whether some shard is on its way to other nodes.
    is_moving: bool,
    /// The number of nodes in the last stamp, and its [`Frontier::needed`].
    needed: Option<(usize, u8)>,
}

/// The shards in which a subscriber cannot go on, because the store lacks what it had at a read.
#[derive(Default)]
pub(crate) struct Gaps {
    /// The subscriber may hold the last copy of a change.
    pub(crate) lost: ShardSet,
    /// The store has all that the subscriber has received, but the cursor lies beyond that.
    pub(crate) expired: ShardSet,
}

type LastChanges = BTreeMap<NodeId, StoreChange>;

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

/// What the subscriber gets with the next stamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NextPage {
    /// Changes, if there are any. It counts as idle until [`StampCore::advance`].
    Changes,
    /// A part of a listing. It counts as having received something.
    Listing,
}

impl StampCore {
    pub(super) fn new(shards: ShardSet) -> StampCore {
        StampCore {
            shards,
            stamps: HeldStamps::default(),
            state: StampState::Unchecked,
            scope: None,
            next_page: NextPage::Changes,
            gaps: Gaps::default(),
        }
    }

    /// Adds the stamps that the subscriber has brought for some of its shards. The first came with
    /// its cursor.
    pub(super) fn add(&mut self, shards: ShardSet, stamps: &[HistoryStamp]) {
        self.stamps.add(shards, stamps);
    }

    /// For a renewal that follows no read, and so has no answers to go by.
    pub(super) fn ask_next_time(&mut self) {
        self.state = StampState::Doubted;
    }

    /// For the page of a listing, which shows deletions even if it has no item. A device that finds
    /// its note missing from a listing at `A:41` has received that deletion.
    pub(super) fn advance_next_time(&mut self) {
        self.next_page = NextPage::Listing;
    }

    /// Makes a stamp that was just renewed cover the items that are sent with it.
    pub(super) fn advance(&mut self, stamp: &mut HistoryStamp) {
        stamp.idle_since = None;
        self.hold(stamp);
    }

    /// What renewals have found. They fail until it is taken.
    pub(super) fn take_gaps(&mut self) -> Gaps {
        std::mem::take(&mut self.gaps)
    }

    /// Begins a renewal. The shell may drop it at any later step.
    ///
    /// # Errors
    /// That of the [`Gaps`] which an earlier renewal has found.
    pub(super) fn begin(&mut self, layout: &Layout) -> Result<Scope, PollError> {
        if let Some(error) = self.gaps.error() {
            return Err(error);
        }

        match self.scope.take() {
            Some(scope) if scope.versions == live_versions(layout) => return Ok(scope),
            // A shard may have moved from a to d. If a answered at `A:40` before the move, that
            // says nothing of what d has taken over.
            Some(_) => self.state = StampState::Doubted,
            None => debug_assert_ne!(self.state, StampState::Checked, "a renewal leaves a scope"),
        }
        Ok(self.scope_in(layout))
    }

    /// What the shell has to ask all replicas, unless the `contacts` confirm the stamps.
    pub(super) fn query(
        &mut self,
        layout: &Layout,
        scope: &mut Scope,
        contacts: &Contacts,
    ) -> Option<HistoryQuery> {
        debug_assert!(contacts.keys().eq(&scope.nodes), "one for each replica");

        // If `{A:40, B:17, C:25}` shrinks to `{A:40, B:17}`, the next stamp needs another number of
        // its changes, and the replicas that remain have to be a quorum.
        let is_dropped = |(node, contact): (&NodeId, &Contact)| {
            contact.answered.is_none()
                && self.stamps.newest_named(*node).is_some()
                && self.kept_change(layout, *node, contact).is_none()
        };
        if contacts.iter().any(is_dropped) {
            self.state.uncheck();
            scope.needed = None;
        }

        if !self.needs_reports(layout, scope, &answered(contacts)) {
            return None;
        }

        self.state.uncheck();
        let named = self.stamps.iter().flat_map(|held| held.stamp.changes());
        let changes: BTreeSet<StoreChange> = named.collect();
        Some(HistoryQuery {
            shards: self.shards,
            changes: changes.into_iter().take(HISTORY_ENTRIES_MAX).collect(),
            purpose: HistoryPurpose::Check,
        })
    }

    /// Whether the shell may stop waiting for slow replicas. It never may if something seems lost:
    /// with a at `A:30` and b at `B:17`, only the slow c can tell whether `{A:40, C:25}` survives.
    pub(super) fn are_enough(&self, layout: &Layout, reports: &ReplicaReports) -> bool {
        let has_majority = |set: &ReplicaSet| count_in(set, reports) >= set.majority();
        self.write_sets(layout).all(has_majority)
            && self.has_quorums(layout, reports)
            && self.losses(layout, reports).is_empty()
    }

    /// Judges the answers to the query, and notes the [`Gaps`]. Returns the stamps that prove a
    /// rollback.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`] if too few complete replicas have answered.
    pub(super) fn check(
        &mut self,
        layout: &Layout,
        reports: &ReplicaReports,
    ) -> Result<Vec<HistoryStamp>, ReadError> {
        debug_assert_ne!(self.state, StampState::Checked, "a query has unchecked it");
        if !self.has_quorums(layout, reports) {
            return Err(ReadError::Unavailable);
        }

        let losses = self.losses(layout, reports);
        let mut proofs = Vec::new();
        let mut gaps = Gaps::default();
        for &(shard, held, decision) in &losses {
            if decision == Decision::RolledBack && proofs.last() != Some(&held.stamp) {
                proofs.push(held.stamp.clone());
            }

            // Something is gone, so a silent replica no longer gets the benefit of the doubt.
            let is_covered = |change| is_covered(change, shard, layout.read_set(shard), reports);
            if held.stamp.received().missing(is_covered) > 0 {
                gaps.lost.insert(shard);
            } else if held.cursors.contains(shard) {
                gaps.expired.insert(shard);
            }
        }

        // The subscriber starts over. If its next stamp kept `C:25` of the absent c, and c returned
        // at `C:20`, the same rollback would count as a second loss.
        if !losses.is_empty() {
            self.stamps.clear();
        }
        self.gaps = gaps;
        Ok(proofs)
    }

    /// Ends a renewal, and returns the stamp for a read that has found nothing. `reports` are
    /// those of [`StampCore::check`], and the `contacts` then include their answers.
    ///
    /// # Errors
    /// That of the [`Gaps`] which this renewal has found.
    pub(super) fn finish(
        &mut self,
        layout: &Layout,
        mut scope: Scope,
        contacts: &Contacts,
        reports: Option<&ReplicaReports>,
        issued: WallMs,
    ) -> Result<HistoryStamp, PollError> {
        debug_assert!(
            reports.is_some() || self.state != StampState::Doubted,
            "only the replicas can end a doubt"
        );

        let name = |(node, contact): (&NodeId, &Contact)| {
            let next = match reports {
                Some(reports) => self.next_change(layout, reports, *node, contact),
                None => contact.answered,
            };
            let change = next.or_else(|| self.kept_change(layout, *node, contact))?;
            Some((*node, change))
        };
        let changes: LastChanges = contacts.iter().filter_map(name).collect();
        let needed = self.needed_of(layout, &mut scope, &changes);
        debug_assert!(
            usize::from(needed) <= changes.len(),
            "a store that has lost nothing contains the stamp"
        );

        let idle_since = match self.next_page {
            NextPage::Changes => self.stamps.last_received(&self.shards).cloned(),
            NextPage::Listing => None,
        };
        let tagged = |(node, change)| (NodeTag::of(node), change);
        let stamp = HistoryStamp {
            read: Frontier {
                changes: changes.into_iter().map(tagged).collect(),
                needed,
            },
            idle_since,
            issued,
        };

        self.hold(&stamp);
        self.scope = Some(scope);
        self.state = StampState::Checked;
        self.next_page = NextPage::Changes;
        self.gaps.error().map_or(Ok(stamp), Err)
    }

    fn hold(&mut self, stamp: &HistoryStamp) {
        self.stamps.clear();
        self.add(self.shards, std::slice::from_ref(stamp));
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

    fn needs_reports(&self, layout: &Layout, scope: &Scope, answered: &LastChanges) -> bool {
        // While a shard moves from a, b, c to d, e, f, reads ask only the old three. But the stamp
        // must name the new ones too, because they may soon be all that is left.
        if scope.is_moving {
            return true;
        }

        let is_continued = |(node, last): (&NodeId, &_)| self.stamps.are_continued(*node, *last);
        if !answered.iter().all(is_continued) {
            return true;
        }

        match self.state {
            StampState::Checked => false,
            // The answers `D:5` and `E:9` contradict nothing in `{A:40, B:17}`. But they confirm
            // nothing either: that stamp may be of another cluster.
            StampState::Unchecked => {
                let is_heard = |set: &ReplicaSet| count_in(set, answered) >= set.read_quorum;
                !self.stamps.name_only(&scope.nodes) || !self.write_sets(layout).all(is_heard)
            }
            StampState::Doubted => true,
        }
    }

    fn has_quorums(&self, layout: &Layout, reports: &ReplicaReports) -> bool {
        let mut shards = self.shards.indexes();
        shards.all(|shard| has_quorum(shard, layout.read_set(shard), reports))
    }

    /// The shards in which the store lacks what it had at a stamp's read, ordered by the stamp.
    fn losses(
        &self,
        layout: &Layout,
        reports: &ReplicaReports,
    ) -> Vec<(ShardIndex, &HeldStamp, Decision)> {
        let mut losses = Vec::new();
        for held in self.stamps.iter() {
            for shard in held.shards.indexes() {
                let decision = judge(&held.stamp.read, shard, layout.read_set(shard), reports);
                if decision != Decision::Contained {
                    losses.push((shard, held, decision));
                }
            }
        }
        losses
    }

    /// What the next stamp names for a replica that was asked, if it has answered.
    fn next_change(
        &self,
        layout: &Layout,
        reports: &ReplicaReports,
        node: NodeId,
        contact: &Contact,
    ) -> Option<StoreChange> {
        let last = contact.answered?;
        if self.stamps.are_continued(node, last) {
            return Some(last);
        }

        // Say that a has lost its disk after `A:40`, and is at `D:3` while it is filled. `D:3` would
        // survive a rollback of b and c, and so vouch for items that a does not have yet.
        let incomplete = self.shards.without(&reports.get(&node)?.complete);
        let is_read = |shard| layout.read_set(shard).nodes.contains(&node);
        if incomplete.indexes().any(is_read) {
            return self.stamps.newest_named(node);
        }
        Some(last)
    }

    /// What the next stamp names for a replica that has not answered.
    ///
    /// Say that the stamp names `C:25`, and reads now go to a and b. An item that the subscriber saw
    /// earlier may be only on a and c, so `C:25` should stay. But c may have got a new disk since.
    /// `C:25` would then count as gone for ever, and the next new disk, of a, as a loss. So the
    /// change stays only if c had it when it last answered this node, or if the replicas that were
    /// read may be no majority.
    fn kept_change(&self, layout: &Layout, node: NodeId, contact: &Contact) -> Option<StoreChange> {
        let named = self.stamps.newest_named(node)?;
        let has_it = contact.shown.is_some_and(|shown| shown.continues(named));

        let set = layout.read_set(ShardIndex::FIRST);
        let is_needed = set.read_quorum < set.majority() && !contact.is_reachable;
        (has_it || is_needed).then_some(named)
    }

    /// [`Frontier::needed`] for a stamp with these `changes`. It is derived again only if their
    /// number has changed, or the subscriber starts over.
    fn needed_of(&self, layout: &Layout, scope: &mut Scope, changes: &LastChanges) -> u8 {
        let needed = match scope.needed {
            Some((nodes, needed)) if nodes == changes.len() && !self.stamps.is_empty() => needed,
            Some(_) | None => {
                let of_set = |set| needed(set, count_in(set, changes));
                let least = self.write_sets(layout).map(of_set).min().unwrap_or(0);
                u8::try_from(least.min(changes.len())).unwrap_or(u8::MAX)
            }
        };
        scope.needed = Some((changes.len(), needed));
        needed
    }
}

impl Scope {
    /// The replicas in all live layout versions, ordered by id.
    pub(super) fn replicas(&self) -> &[NodeId] {
        &self.nodes
    }
}

impl Gaps {
    /// A loss outranks an expiry, because a subscriber that is told of an expiry deletes what the
    /// store lacks.
    pub(crate) fn error(&self) -> Option<PollError> {
        if !self.lost.is_empty() {
            return Some(PollError::MarkerLost);
        }
        (!self.expired.is_empty()).then_some(PollError::MarkerExpired)
    }
}

impl StampState {
    /// Goes from `Checked` to `Unchecked`. Any other state stays.
    fn uncheck(&mut self) {
        if *self == StampState::Checked {
            *self = StampState::Unchecked;
        }
    }
}

/// Whether the stamps must be checked before the subscriber is told of this `error` of a read.
///
/// Say that a device has received a note at `A:40`, the store went back to `A:30`, and the device's
/// marker has expired. If it were told only of the expiry, it would delete what the store lacks,
/// and so the last copy of the note.
pub(super) fn may_hide_a_loss(error: &ReadError) -> bool {
    matches!(error, ReadError::Poll(PollError::MarkerExpired))
}

/// Makes a stamp name the `last` change of `node`, if it names that node at all.
///
/// Say that a stamp was renewed at `A:40`, and the page is then read from a snapshot at `A:42`. If
/// the stamp stayed at `A:40`, a rollback to `A:41` would lose an item of the page unnoticed.
pub(super) fn with_progress(
    mut stamp: HistoryStamp,
    node: NodeId,
    last: StoreChange,
) -> HistoryStamp {
    let tag = NodeTag::of(node);
    for (named, change) in &mut stamp.read.changes {
        if *named == tag {
            *change = last;
        }
    }
    stamp
}

fn answered(contacts: &Contacts) -> LastChanges {
    let last = |(node, contact): (&NodeId, &Contact)| Some((*node, contact.answered?));
    contacts.iter().filter_map(last).collect()
}

fn live_versions(layout: &Layout) -> (u64, u64) {
    (layout.oldest_live(), layout.version().number)
}

/// How many replicas of `set` are among `nodes`.
fn count_in<T>(set: &ReplicaSet, nodes: &BTreeMap<NodeId, T>) -> usize {
    let replicas = set.nodes.iter();
    replicas.filter(|node| nodes.contains_key(node)).count()
}
