//! The rules for renewing a history stamp: when the replicas are queried, what the subscriber is
//! told, and what the next stamp contains.
//!
//! In the examples, the replicas a, b and c are on the timelines A, B and C, and `A:40` is commit
//! 40 of timeline A. A node begins a new timeline each time it starts.
//!
//! Each response to a read includes the replica's latest commit. If the stamp contains
//! `{A:40, B:17}` and the responses report `A:45` and `B:17`, neither replica has restarted. So
//! nothing can have been lost, and no further message is needed. If replica a reports `D:45`, it
//! has restarted, perhaps from a snapshot taken at `A:30`. The replicas are then asked which of the
//! stamp's commits they still have, and `decision.rs` evaluates their reports.
//!
//! ```text
//! begin ─▶ query ─┬─ None ────────────────────────┬─▶ finish
//!                 └─ Some ─▶ the shell asks ─▶ check
//! ```
//!
//! The [`StampState`] determines when a renewal queries the replicas. The initial state is
//! `Unchecked`.
//!
//! | from | when | to | in |
//! |---|---|---|---|
//! | any | a renewal has produced a stamp | `Checked` | `finish` |
//! | `Checked` | the next stamp will omit a replica that did not respond | `Unchecked` | `query` |
//! | `Checked` | the replicas are queried, which may fail | `Unchecked` | `query` |
//! | any | the live layout versions have changed | `Doubted` | `begin` |
//! | any | no read precedes the renewal | `Doubted` | `ask_next_time` |
//!
//! The next stamp contains at most one commit for each replica:
//!
//! | the replica | commit in the next stamp | in |
//! |---|---|---|
//! | is still on the timeline in the stamps | its latest | `next_change` |
//! | is on another timeline, and is in sync in all shards where it serves reads | its latest | `next_change` |
//! | is on another timeline, and is recovering | the old commit | `next_change` |
//! | did not respond, but has confirmed the old commit over its current link | the old commit | `kept_change` |
//! | is unreachable, and reads need no majority | the old commit | `kept_change` |
//! | did not respond, in any other case | none | `kept_change` |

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

/// The state machine that checks and renews the history stamps of one subscriber.
pub(super) struct StampCore {
    shards: ShardSet,
    stamps: HeldStamps,
    state: StampState,
    /// The cached replicas of the subscriber's shards. `None` before the first renewal, during a
    /// renewal, and after an aborted renewal.
    scope: Option<Scope>,
    next_page: NextPage,
    gaps: Gaps,
}

/// A [`Contact`] for each node in [`Scope::replicas`].
pub(super) type Contacts = BTreeMap<NodeId, Contact>;

/// What this node knows about one replica from earlier responses, without querying it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    /// The replica's latest commit, if the replica has responded since the subscriber connected.
    pub(super) answered: Option<StoreChange>,
    /// The latest commit that the replica has reported over its current link, including reports
    /// from before the subscriber connected.
    pub(super) shown: Option<StoreChange>,
    pub(super) is_reachable: bool,
}

/// The replicas of all of a subscriber's shards. They are cached between renewals, because
/// computing them for every page would be too slow for a whole bucket.
pub(super) struct Scope {
    /// The oldest and the newest live layout version.
    versions: (u64, u64),
    nodes: Vec<NodeId>,
    /// Whether a layout change is moving any of the subscriber's shards to other nodes.
    is_moving: bool,
    /// The number of nodes in the last stamp, and that stamp's [`Frontier::needed`], cached for the
    /// next renewal.
    needed: Option<(usize, u8)>,
}

/// The shards in which a subscriber cannot resume, because the cluster no longer has commits that
/// existed at the subscriber's last read.
#[derive(Default)]
pub(crate) struct Gaps {
    /// The shards that may have lost data that the subscriber has received. The subscriber may have
    /// the last copy of that data.
    pub(crate) lost: ShardSet,
    /// The shards that still have everything the subscriber has received, but were rolled back to a
    /// point before the subscriber's cursor.
    pub(crate) expired: ShardSet,
}

type LastChanges = BTreeMap<NodeId, StoreChange>;

/// Whether the responses to an ordinary read are enough to confirm a subscriber's history stamps,
/// or the replicas must be queried separately.
///
/// In every state, the replicas are queried if a shard is moving, or if a response does not
/// continue the timeline in the stamps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StampState {
    /// The last renewal issued the stamp for the current replicas, so the read's responses are
    /// enough.
    Checked,
    /// The stamps may have been issued for other replicas. The read's responses are enough only if
    /// they form a read quorum of each replica set, and the stamps mention no other nodes.
    Unchecked,
    /// The read's responses prove nothing, so the replicas must be queried.
    Doubted,
}

/// The kind of page that the subscriber receives with the next history stamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NextPage {
    /// A page of changes, which may be empty. The subscriber counts as having received nothing
    /// unless [`StampCore::advance`] is called.
    Changes,
    /// A page of a listing. The subscriber counts as having received data even if the page is
    /// empty.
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

    /// Adds the history stamps that the subscriber has sent for `shards`. The first of `stamps`
    /// must be the stamp that was issued with the subscriber's cursor.
    pub(super) fn add(&mut self, shards: ShardSet, stamps: &[HistoryStamp]) {
        self.stamps.add(shards, stamps);
    }

    /// Forces the next renewal to query the replicas. Use this if no read precedes the renewal, so
    /// that there are no recent responses to rely on.
    pub(super) fn ask_next_time(&mut self) {
        self.state = StampState::Doubted;
    }

    /// Makes the next stamp record that the subscriber has received data, even if the page has no
    /// items.
    ///
    /// Use this for a page of a listing, which conveys deletions by omission. For example, a device
    /// that finds an item missing from a listing has thereby received the item's deletion.
    pub(super) fn advance_next_time(&mut self) {
        self.next_page = NextPage::Listing;
    }

    /// Updates a just-renewed `stamp` to record that items are sent with it, so that a later loss
    /// of those items is reported.
    pub(super) fn advance(&mut self, stamp: &mut HistoryStamp) {
        stamp.idle_since = None;
        self.hold(stamp);
    }

    /// Returns and clears the shards whose stamps have failed their check. While there are such
    /// shards, every renewal fails.
    pub(super) fn take_gaps(&mut self) -> Gaps {
        std::mem::take(&mut self.gaps)
    }

    /// Begins a renewal, and returns the replicas that it involves. The caller may abandon the
    /// renewal at any later step.
    ///
    /// # Errors
    /// `MarkerLost` or `MarkerExpired` if an earlier renewal found [`Gaps`] that have not been
    /// taken yet.
    pub(super) fn begin(&mut self, layout: &Layout) -> Result<Scope, PollError> {
        if let Some(error) = self.gaps.error() {
            return Err(error);
        }

        match self.scope.take() {
            Some(scope) if scope.versions == live_versions(layout) => return Ok(scope),
            // The layout has changed, so a shard may have moved from a to d. A response from a at
            // `A:40` before the move says nothing about the data that d has taken over.
            Some(_) => self.state = StampState::Doubted,
            None => debug_assert_ne!(self.state, StampState::Checked, "a renewal leaves a scope"),
        }
        Ok(self.scope_in(layout))
    }

    /// Returns the query that the caller must send to all replicas, or `None` if the responses
    /// recorded in `contacts` already confirm the stamps.
    pub(super) fn query(
        &mut self,
        layout: &Layout,
        scope: &mut Scope,
        contacts: &Contacts,
    ) -> Option<HistoryQuery> {
        debug_assert!(contacts.keys().eq(&scope.nodes), "one for each replica");

        // If `{A:40, B:17, C:25}` shrinks to `{A:40, B:17}`, `Frontier::needed` must be recomputed,
        // and the remaining replicas must form a quorum.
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

    /// Returns whether `reports` are sufficient, so that the caller may stop waiting for slow
    /// replicas.
    ///
    /// They are never sufficient while data appears to be lost. For example, if the stamp has
    /// `{A:40, C:25}` and replica a was rolled back to `A:30`, only the slow replica c can tell
    /// whether the stamp's data survives.
    pub(super) fn are_enough(&self, layout: &Layout, reports: &ReplicaReports) -> bool {
        let has_majority = |set: &ReplicaSet| count_in(set, reports) >= set.majority();
        self.write_sets(layout).all(has_majority)
            && self.has_quorums(layout, reports)
            && self.losses(layout, reports).is_empty()
    }

    /// Evaluates the replicas' `reports`, and records the shards that have lost data as [`Gaps`].
    /// Returns the stamps that prove that a majority of replicas was rolled back.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`] if too few in-sync replicas have responded.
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

            // Some data is gone, so a replica that did not respond is no longer assumed to have its
            // commit.
            let is_covered = |change| is_covered(change, shard, layout.read_set(shard), reports);
            if held.stamp.received().missing(is_covered) > 0 {
                gaps.lost.insert(shard);
            } else if held.cursors.contains(shard) {
                gaps.expired.insert(shard);
            }
        }

        // The subscriber starts over, so drop its stamps. If its next stamp kept `C:25` for the
        // absent replica c, and c returned at `C:20`, the same rollback would count as a second
        // loss.
        if !losses.is_empty() {
            self.stamps.clear();
        }
        self.gaps = gaps;
        Ok(proofs)
    }

    /// Ends a renewal and returns the new stamp, which assumes that the read found no items.
    ///
    /// If the replicas were queried, `reports` must be the reports that were passed to
    /// [`StampCore::check`], and `contacts` must include those responses.
    ///
    /// # Errors
    /// `MarkerLost` or `MarkerExpired` if this renewal has found [`Gaps`].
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

    /// Returns the replica sets of the subscriber's shards in all live layout versions. Consecutive
    /// duplicates are skipped, because neighbouring shards usually share their replicas.
    fn write_sets<'l>(&self, layout: &'l Layout) -> impl Iterator<Item = &'l ReplicaSet> {
        let mut previous = None;
        let sets = self.shards.indexes().flat_map(|it| layout.write_sets(it));
        sets.filter(move |set| previous.replace(*set) != Some(*set))
    }

    fn needs_reports(&self, layout: &Layout, scope: &Scope, answered: &LastChanges) -> bool {
        // While a shard moves from a, b, c to d, e, f, reads go only to the old replicas. But the
        // stamp must include the new replicas too, because they may soon be the only replicas left.
        if scope.is_moving {
            return true;
        }

        let is_continued = |(node, last): (&NodeId, &_)| self.stamps.are_continued(*node, *last);
        if !answered.iter().all(is_continued) {
            return true;
        }

        match self.state {
            StampState::Checked => false,
            // The responses `D:5` and `E:9` do not contradict the stamp `{A:40, B:17}`. But they do
            // not confirm it either, because the stamp may be from another cluster.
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

    /// Returns each shard that no longer has the commits that one of the subscriber's stamps
    /// recorded at its last read, together with that stamp and the decision. The entries are
    /// grouped by stamp.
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

    /// Returns the commit that the next stamp records for the queried replica `node`, or `None` if
    /// the replica has not responded.
    ///
    /// This is normally the replica's latest commit. A replica that has changed its timeline and is
    /// still recovering keeps the commit from the old stamps.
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

        // Suppose that replica a lost its disk after `A:40`, and is at `D:3` while it resyncs.
        // `D:3` would survive a rollback of b and c, and so would wrongly confirm items that a does
        // not have yet.
        let incomplete = self.shards.without(&reports.get(&node)?.complete);
        let is_read = |shard| layout.read_set(shard).nodes.contains(&node);
        if incomplete.indexes().any(is_read) {
            return self.stamps.newest_named(node);
        }
        Some(last)
    }

    /// Returns the commit that the next stamp records for a replica that has not responded: the
    /// commit from the old stamps, or `None` to omit the replica.
    ///
    /// Suppose that the stamp contains commit `C:25` of replica c, and reads now go to a and b. An
    /// item that the subscriber saw earlier may be only on a and c, so `C:25` should stay. But if c
    /// has had its disk replaced since, `C:25` would count as gone forever, and the next disk
    /// replacement, on a, would be reported as a loss. So the commit is kept only if c still had it
    /// when c last responded, or if c is unreachable and a read quorum is less than a majority.
    fn kept_change(&self, layout: &Layout, node: NodeId, contact: &Contact) -> Option<StoreChange> {
        let named = self.stamps.newest_named(node)?;
        let has_it = contact.shown.is_some_and(|shown| shown.continues(named));

        let set = layout.read_set(ShardIndex::FIRST);
        let is_needed = set.read_quorum < set.majority() && !contact.is_reachable;
        (has_it || is_needed).then_some(named)
    }

    /// Returns [`Frontier::needed`] (how many of its commits must survive) for a stamp with these
    /// `changes`. The value is cached in `scope`, and is recomputed only if the number of commits
    /// has changed or the subscriber starts over.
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
    /// Returns the replicas of the subscriber's shards in all live layout versions, sorted by id.
    pub(super) fn replicas(&self) -> &[NodeId] {
        &self.nodes
    }
}

impl Gaps {
    /// Returns the error to report to the subscriber, or `None` if there are no gaps. `MarkerLost`
    /// takes precedence over `MarkerExpired`, because after an expiry a subscriber deletes the
    /// items that the cluster lacks.
    pub(crate) fn error(&self) -> Option<PollError> {
        if !self.lost.is_empty() {
            return Some(PollError::MarkerLost);
        }
        (!self.expired.is_empty()).then_some(PollError::MarkerExpired)
    }
}

impl StampState {
    /// Changes the state from `Checked` to `Unchecked`, and leaves any other state as it is.
    fn uncheck(&mut self) {
        if *self == StampState::Checked {
            *self = StampState::Unchecked;
        }
    }
}

/// Returns whether the subscriber's history stamps must be checked before the read's `error` is
/// reported, because the error may mask a data loss. This is the case for an expired marker.
///
/// Suppose that a device has received an item, the cluster was rolled back to before that item, and
/// the device's marker has expired. If the device were told only of the expiry, it would delete
/// everything that the cluster lacks, including the last copy of the item.
pub(super) fn may_hide_a_loss(error: &ReadError) -> bool {
    matches!(error, ReadError::Poll(PollError::MarkerExpired))
}

/// Sets the commit that `stamp` records for `node` to `last`. Does nothing if the stamp has no
/// entry for `node`.
///
/// Suppose that a stamp was renewed at commit 40, and the page is then read from a snapshot at
/// commit 42. If the stamp stayed at 40, a rollback to 41 could lose an item of the page without
/// being detected.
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

/// Returns how many replicas of `set` are among `nodes`.
fn count_in<T>(set: &ReplicaSet, nodes: &BTreeMap<NodeId, T>) -> usize {
    let replicas = set.nodes.iter();
    replicas.filter(|node| nodes.contains_key(node)).count()
}
