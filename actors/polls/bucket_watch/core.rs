//! Tracks the positions of one bucket's watchers in the nodes' change logs, and decides what each
//! watcher must do next.
//!
//! Every acknowledged write is committed at a write quorum, so the logs of a read quorum of every
//! shard together contain every acknowledged write. A watcher has a *cursor* in each log. It misses
//! nothing as long as its usable cursors form such quorums. Otherwise it must start over with a
//! listing.
//!
//! The replicas log a write at different times, so cursors that skipped entries one after the other
//! could all skip that write. A cursor therefore counts only if its replica is
//! [compared](super::comparison) with its peers after the cursor was placed, and from then on the
//! cursor never moves past an entry that the watcher has not read.
//!
//! The node reads each log once for all its watchers. The position up to which it has read is the
//! log's *head*. When a change matches a watcher's prefix, the watcher's cursor is marked as
//! *behind*. Every other cursor implicitly moves with the head. A change therefore costs nothing
//! for the watchers that it does not affect, and their cursors do not become outdated.

use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_shard::{LogId, LogPage, LogPosition};

/// Identifies a watcher in its [`WatchTable`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct WatcherId(u64);

/// What a watcher must do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum WatchPlan {
    /// Wait, because the first read of some node's log has neither succeeded nor failed yet.
    Wait,
    /// Fail, because the reachable nodes do not form a read quorum of every shard.
    Unavailable,
    /// Changes may have been missed. The watcher's cursors have been moved to the ends of the logs,
    /// and the watcher must list the bucket.
    Reset,
    /// Read these nodes' logs from the given positions, deliver the changed items, and only then
    /// call [`WatchTable::delivered`].
    Read(Vec<(NodeId, LogPosition)>),
    /// The watcher has caught up. Wait until it is woken.
    Idle,
}

/// The watchers of one bucket on this node.
#[derive(Debug, Default)]
pub(crate) struct WatchTable {
    /// The distinct read sets, each with its read quorum.
    sets: Vec<(Vec<NodeId>, usize)>,
    sources: BTreeMap<NodeId, Source>,
    watchers: BTreeMap<WatcherId, Watcher>,
    /// The watchers that have at least one cursor that is not behind, indexed by prefix. Only these
    /// watchers need to be woken by a change, because the remaining watchers keep reading anyway.
    by_prefix: BTreeMap<String, BTreeSet<WatcherId>>,
    next_watcher: u64,
}

/// The state of one node whose change log is being followed.
#[derive(Debug, Default)]
struct Source {
    head: Option<LogPosition>,
    /// Whether the last attempt to read the node's log succeeded. `None` until the first attempt
    /// has ended.
    is_reachable: Option<bool>,
}

#[derive(Debug)]
struct Watcher {
    prefix: String,
    cursors: BTreeMap<LogId, Cursor>,
    /// The offsets of pending cursors in logs that are new to this watcher, for example after a
    /// node's restart. A new log lacks earlier writes, so its replica must first be compared with
    /// the replicas of the other logs.
    joining: BTreeMap<LogId, u64>,
    /// The logs in `joining` whose replicas have been compared. These logs count towards a quorum
    /// once the watcher has read its other logs to the end.
    compared: BTreeSet<LogId>,
    /// The offsets of the cursors that cannot advance, because the log has dropped their next
    /// entries or because the replica keeps failing. The watcher neither reads these logs nor
    /// counts them towards a quorum until the next reset.
    stuck: BTreeMap<LogId, u64>,
    is_caught_up: bool,
}

#[derive(Clone, Copy, Debug)]
struct Cursor {
    offset: u64,
    /// Whether the log may contain a change after `offset` that matches the watcher's prefix.
    is_behind: bool,
    /// Whether the watcher must read this log to its end once before it counts as caught up, or may
    /// start using new logs.
    must_drain: bool,
    /// Whether the replica that logged the items after `offset` has failed to return them since the
    /// watcher last completed a step.
    has_failed: bool,
}

impl WatchTable {
    /// Replaces the read sets (the groups of replicas that serve reads, each with its read quorum).
    /// Returns the nodes whose logs must be followed.
    pub(crate) fn set_read_sets(&mut self, sets: Vec<(Vec<NodeId>, usize)>) -> BTreeSet<NodeId> {
        let nodes: BTreeSet<NodeId> = sets.iter().flat_map(|(nodes, _)| nodes).copied().collect();
        self.sources.retain(|node, _| nodes.contains(node));
        for node in &nodes {
            self.sources.entry(*node).or_default();
        }
        self.sets = sets;
        nodes
    }

    /// Adds a watcher of the partitions whose keys start with `prefix`. The watcher has already
    /// received all changes before `positions`.
    pub(crate) fn add(&mut self, prefix: String, positions: &[LogPosition]) -> WatcherId {
        let id = WatcherId(self.next_watcher);
        self.next_watcher += 1;
        let cursors = positions
            .iter()
            .map(|position| (position.log, Cursor::at(position.offset)))
            .collect();
        self.watchers.insert(
            id,
            Watcher {
                prefix,
                cursors,
                joining: BTreeMap::new(),
                compared: BTreeSet::new(),
                stuck: BTreeMap::new(),
                is_caught_up: false,
            },
        );
        id
    }

    pub(crate) fn remove(&mut self, id: WatcherId) {
        self.unlist(id);
        self.watchers.remove(&id);
        debug_assert!(
            self.by_prefix.len() <= self.watchers.len(),
            "a prefix is dropped with its last watcher"
        );
    }

    /// Returns the position up to which this node has read the change log of `node`.
    pub(crate) fn head(&self, node: NodeId) -> Option<LogPosition> {
        self.sources.get(&node)?.head
    }

    /// Advances the head of `node`'s log past `page`, and marks the cursors of the affected
    /// watchers as behind. `page` must start at [`WatchTable::head`] and cover all partitions.
    /// Returns the watchers to wake.
    pub(crate) fn advance_head(&mut self, node: NodeId, page: &LogPage) -> Vec<WatcherId> {
        let Some(source) = self.sources.get_mut(&node) else {
            return Vec::new();
        };
        let before = source.head.replace(page.reached);
        let was_reachable = source.is_reachable.replace(true) == Some(true);

        // After a gap in the log, any prefix may have changed.
        let concerned: BTreeSet<WatcherId> = if page.is_continuous {
            let keys: BTreeSet<&str> = page.changes.iter().map(|(key, _)| key.as_str()).collect();
            let prefixes = keys
                .into_iter()
                .flat_map(|key| (0..=key.len()).filter_map(|end| key.get(..end)));
            prefixes
                .filter_map(|prefix| self.by_prefix.get(prefix))
                .flatten()
                .copied()
                .collect()
        } else {
            self.watchers.keys().copied().collect()
        };

        for id in &concerned {
            let Some(watcher) = self.watchers.get_mut(id) else {
                continue;
            };
            if let Some(before) = before
                && let Some(cursor) = watcher.cursors.get_mut(&before.log)
            {
                cursor.offset = cursor.offset_given(before);
            }
            if let Some(cursor) = watcher.cursors.get_mut(&page.reached.log) {
                cursor.is_behind |= cursor.offset < page.reached.offset;
            }
            if watcher.cursors.values().all(|cursor| cursor.is_behind) {
                self.unlist(*id);
            }
            self.assert_invariants(*id);
        }

        if was_reachable {
            return concerned.into_iter().collect();
        }

        // The node is reachable again. A delivery that failed because the link was down says
        // nothing about the replica, so clear the failures.
        let cursors = self
            .watchers
            .values_mut()
            .filter_map(|watcher| watcher.cursors.get_mut(&page.reached.log));
        cursors.for_each(|cursor| cursor.has_failed = false);
        self.watchers.keys().copied().collect()
    }

    /// Marks the log of `node` as currently unreadable. Returns the watchers to wake.
    pub(crate) fn unreachable(&mut self, node: NodeId) -> Vec<WatcherId> {
        let is_news = |source: &mut Source| source.is_reachable.replace(false) != Some(false);
        if self.sources.get_mut(&node).is_some_and(is_news) {
            self.watchers.keys().copied().collect()
        } else {
            Vec::new()
        }
    }

    /// Decides what the watcher `id` must do next. The watcher must have finished or abandoned its
    /// previous step.
    pub(crate) fn plan(&mut self, id: WatcherId) -> WatchPlan {
        let is_any_untried = self
            .sources
            .values()
            .any(|source| source.is_reachable.is_none());
        if is_any_untried {
            return WatchPlan::Wait;
        }

        let known = self.known_heads();
        let heads = self.reachable_heads();
        // Returns whether the reachable logs that satisfy `counts` form a read quorum of every read
        // set.
        let covers = |counts: &dyn Fn(&LogPosition) -> bool| {
            has_quorums(&self.sets, |node| heads.get(node).is_some_and(counts))
        };
        let Some(watcher) = self.watchers.get_mut(&id).filter(|_| covers(&|_| true)) else {
            return WatchPlan::Unavailable;
        };

        // An unreachable node may own any unknown log, so no cursor is known to be obsolete then.
        if heads.len() == self.sources.len() {
            watcher.forget_ended(&known);
        }
        let unknown = watcher.logs().filter(|log| !known.contains_key(log));
        let has_too_many = unknown.count() > self.sources.len();
        if has_too_many || !covers(&|head| watcher.cursors.contains_key(&head.log)) {
            watcher.cursors = heads
                .values()
                .map(|head| (head.log, Cursor::at(head.offset)))
                .collect();
            watcher.joining = BTreeMap::new();
            watcher.compared = BTreeSet::new();
            watcher.stuck = BTreeMap::new();
            watcher.is_caught_up = false;
            return WatchPlan::Reset;
        }
        watcher.joining.retain(|log, _| known.contains_key(log));
        watcher.compared.retain(|log| known.contains_key(log));

        // Leave out the logs of failed replicas if the other logs are enough. Otherwise a replica
        // that serves no reads would block the watcher forever.
        let mut heads = heads.clone();
        if covers(&|head| !watcher.has_failed(head.log) && watcher.cursors.contains_key(&head.log))
        {
            heads.retain(|_, head| !watcher.has_failed(head.log));
        }
        watcher.admit(&heads);
        debug_assert!(
            covers(&|head| watcher.cursors.contains_key(&head.log)),
            "a watcher goes on only with cursors at a read quorum of every shard"
        );

        let behind = heads.iter().filter_map(|(node, head)| {
            let cursor = watcher
                .cursors
                .get(&head.log)
                .filter(|cursor| cursor.is_behind)?;
            Some((
                *node,
                LogPosition {
                    offset: cursor.offset,
                    ..*head
                },
            ))
        });
        let behind: Vec<_> = behind.collect();
        debug_assert!(
            watcher.is_caught_up || !behind.is_empty(),
            "a watcher is idle only once it has caught up"
        );
        if behind.is_empty() {
            watcher.clear_failures();
        }
        self.assert_invariants(id);

        if behind.is_empty() {
            WatchPlan::Idle
        } else {
            WatchPlan::Read(behind)
        }
    }

    /// Records that the watcher has delivered the items in `page`, which `node` returned for the
    /// position `from`. Advances the watcher's cursor in that log, or stops using the log if the
    /// page reports a gap.
    pub(crate) fn delivered(
        &mut self,
        id: WatcherId,
        node: NodeId,
        from: LogPosition,
        page: &LogPage,
    ) {
        let head = self.head(node).filter(|head| head.log == from.log);
        let Some(watcher) = self.watchers.get_mut(&id) else {
            return;
        };

        watcher.clear_failures();
        if !page.is_continuous {
            watcher.mark_stuck(from.log);
        } else if let Some(cursor) = watcher.cursors.get_mut(&from.log) {
            cursor.offset = page.reached.offset;
            cursor.is_behind = !page.is_end || head.is_none_or(|head| cursor.offset < head.offset);
            cursor.must_drain &= !page.is_end;
            if !cursor.is_behind {
                self.by_prefix
                    .entry(watcher.prefix.clone())
                    .or_default()
                    .insert(id);
            }
        }
        self.assert_invariants(id);
    }

    /// Records that the replica that owns `log` did not return the items that it had logged, so the
    /// watcher has abandoned its step.
    ///
    /// The watcher completes a step with its other logs, if they form read quorums, and then tries
    /// `log` again. If the watcher needs `log` and the replica fails again, the cursor is stuck.
    pub(crate) fn failed(&mut self, id: WatcherId, log: LogId) {
        let Some(watcher) = self.watchers.get_mut(&id) else {
            return;
        };
        if watcher.has_failed(log) {
            watcher.mark_stuck(log);
        } else if let Some(cursor) = watcher.cursors.get_mut(&log) {
            cursor.has_failed = true;
        }
    }

    /// Returns the reachable nodes in whose logs the watcher has a usable cursor, each with its log.
    pub(crate) fn counted(&self, id: WatcherId) -> BTreeMap<NodeId, LogId> {
        let cursors = self.watchers.get(&id).map(|watcher| &watcher.cursors);
        let heads = self.reachable_heads().into_iter();
        heads
            .map(|(node, head)| (node, head.log))
            .filter(|(_, log)| cursors.is_some_and(|cursors| cursors.contains_key(log)))
            .collect()
    }

    /// Returns whether the reachable nodes that satisfy `counts` form a read quorum of every shard.
    pub(crate) fn covers(&self, counts: impl Fn(&NodeId) -> bool) -> bool {
        let heads = self.reachable_heads();
        has_quorums(&self.sets, |node| heads.contains_key(node) && counts(node))
    }

    /// Removes the watcher's cursors in all logs but `logs`, because a listing has proceeded
    /// without comparing their replicas. The other logs can join again like new logs.
    pub(crate) fn keep_only(&mut self, id: WatcherId, logs: &BTreeMap<NodeId, LogId>) {
        if let Some(watcher) = self.watchers.get_mut(&id) {
            let is_kept = |log: &LogId| logs.values().any(|kept| kept == log);
            watcher.cursors.retain(|log, _| is_kept(log));
        }
    }

    /// Returns the reachable nodes that must be compared with their peers before the watcher can
    /// use their logs, each with the watcher's pending cursor.
    pub(crate) fn uncompared(&self, id: WatcherId) -> BTreeMap<NodeId, LogPosition> {
        let Some(watcher) = self.watchers.get(&id).filter(|it| !it.joining.is_empty()) else {
            return BTreeMap::new();
        };
        let pending = |(node, head): (NodeId, LogPosition)| {
            let offset = *watcher.joining.get(&head.log)?;
            let is_compared = watcher.compared.contains(&head.log);
            (!is_compared).then_some((node, LogPosition { offset, ..head }))
        };
        let heads = self.reachable_heads().into_iter();
        heads.filter_map(pending).collect()
    }

    /// Records that a replica has been compared with the replicas of the watcher's usable logs,
    /// after [`WatchTable::uncompared`] returned the pending cursor `at` for it.
    pub(crate) fn compared(&mut self, id: WatcherId, at: LogPosition) {
        let known = self.known_heads();
        let Some(watcher) = self.watchers.get_mut(&id) else {
            return;
        };
        if watcher.joining.get(&at.log) != Some(&at.offset) {
            return;
        }

        // Whatever the replica had before the pending cursor is now in the other logs, or was
        // delivered earlier.
        watcher.compared.insert(at.log);
        for (log, cursor) in &mut watcher.cursors {
            *cursor = Cursor {
                has_failed: cursor.has_failed,
                ..Cursor::at(cursor.offset_among(*log, &known))
            };
        }
    }

    /// Returns the watcher's position in each log. The watcher has received all changes before
    /// these positions.
    ///
    /// The result includes the stuck cursors. A watcher that resumed without them would take their
    /// logs for new logs, and would skip the unread entries.
    pub(crate) fn positions(&self, id: WatcherId) -> Vec<LogPosition> {
        let Some(watcher) = self.watchers.get(&id) else {
            return Vec::new();
        };
        let heads = self.known_heads();
        let mut offsets = watcher.stuck.clone();
        for (log, cursor) in &watcher.cursors {
            offsets.insert(*log, cursor.offset_among(*log, &heads));
        }
        let position = |(log, offset)| LogPosition { log, offset };
        offsets.into_iter().map(position).collect()
    }

    /// Returns whether, as of the last call to `plan`, the watcher has received every change that
    /// was acknowledged before the watcher was added or reset.
    pub(crate) fn is_caught_up(&self, id: WatcherId) -> bool {
        self.watchers
            .get(&id)
            .is_some_and(|watcher| watcher.is_caught_up)
    }

    /// Removes a watcher from the `by_prefix` index.
    fn unlist(&mut self, id: WatcherId) {
        let Some(Watcher { prefix, .. }) = self.watchers.get(&id) else {
            return;
        };
        if self
            .by_prefix
            .get_mut(prefix)
            .is_some_and(|ids| ids.remove(&id) && ids.is_empty())
        {
            self.by_prefix.remove(prefix);
        }
    }

    /// Returns the position up to which this node has read each log, including the logs of nodes
    /// that are now unreachable.
    fn known_heads(&self) -> BTreeMap<LogId, LogPosition> {
        self.sources
            .values()
            .filter_map(|source| source.head)
            .map(|head| (head.log, head))
            .collect()
    }

    fn reachable_heads(&self) -> BTreeMap<NodeId, LogPosition> {
        self.sources
            .iter()
            .filter(|(_, source)| source.is_reachable == Some(true))
            .filter_map(|(node, source)| Some((*node, source.head?)))
            .collect()
    }

    fn assert_invariants(&self, id: WatcherId) {
        if !cfg!(debug_assertions) {
            return;
        }

        let Some(watcher) = self.watchers.get(&id) else {
            return;
        };
        let listed = self.by_prefix.get(&watcher.prefix);
        let is_listed = listed.is_some_and(|ids| ids.contains(&id));
        for (log, cursor) in &watcher.cursors {
            // Otherwise the cursor would move with the head past a change that matches its prefix.
            debug_assert!(
                cursor.is_behind || is_listed,
                "a watcher with a cursor at a head is found by its prefix"
            );
            debug_assert!(
                cursor.is_behind || !cursor.must_drain,
                "a log that must be drained is read on"
            );
            debug_assert!(
                !watcher.joining.contains_key(log) && !watcher.stuck.contains_key(log),
                "a log does not count while it joins, or while its cursor is stuck"
            );
        }
    }
}

/// Returns whether the nodes that satisfy `counts` form the read quorum of each of `sets`.
fn has_quorums(sets: &[(Vec<NodeId>, usize)], counts: impl Fn(&NodeId) -> bool) -> bool {
    sets.iter()
        .all(|(nodes, quorum)| nodes.iter().filter(|node| counts(node)).count() >= *quorum)
}

impl Watcher {
    /// Returns whether the replica that owns `log` has failed since the last completed step.
    fn has_failed(&self, log: LogId) -> bool {
        self.cursors
            .get(&log)
            .is_some_and(|cursor| cursor.has_failed)
    }

    /// Lets the next step read the logs of the failed replicas again.
    fn clear_failures(&mut self) {
        for cursor in self.cursors.values_mut() {
            cursor.has_failed = false;
        }
    }

    /// Stops using the cursor in `log`, but keeps its offset.
    fn mark_stuck(&mut self, log: LogId) {
        if let Some(cursor) = self.cursors.remove(&log) {
            self.stuck.insert(log, cursor.offset);
        }
    }

    /// Returns the logs in which the watcher has a usable or a stuck cursor.
    fn logs(&self) -> impl Iterator<Item = &LogId> {
        self.cursors.keys().chain(self.stuck.keys())
    }

    /// Removes the cursors in logs that no longer exist. `known` must have the current log of every
    /// node.
    fn forget_ended(&mut self, known: &BTreeMap<LogId, LogPosition>) {
        self.cursors.retain(|log, _| known.contains_key(log));
        self.stuck.retain(|log, _| known.contains_key(log));
    }

    /// Adds pending cursors for logs that are new to the watcher. Once the watcher has read its
    /// reachable old logs to the end, it counts as caught up, and the pending cursors of compared
    /// replicas become usable.
    ///
    /// `reachable` contains the heads of the logs that this step may read. The watcher's cursors in
    /// those logs must form read quorums.
    fn admit(&mut self, reachable: &BTreeMap<NodeId, LogPosition>) {
        for head in reachable.values() {
            if !self.cursors.contains_key(&head.log) && !self.stuck.contains_key(&head.log) {
                self.joining.entry(head.log).or_insert(head.offset);
            }
        }

        let mut cursors = reachable
            .values()
            .filter_map(|head| self.cursors.get(&head.log));
        if cursors.all(|cursor| !cursor.must_drain) {
            let compared = std::mem::take(&mut self.compared);
            let joined = self.joining.extract_if(.., |log, _| compared.contains(log));
            self.cursors
                .extend(joined.map(|(log, offset)| (log, Cursor::at(offset))));
            self.is_caught_up = true;
        }
    }
}

impl Cursor {
    fn at(offset: u64) -> Cursor {
        Cursor {
            offset,
            is_behind: true,
            must_drain: true,
            has_failed: false,
        }
    }

    /// Returns the offset before which the watcher has received all changes. A cursor that is not
    /// behind implicitly advances to `head`, the position up to which this node has read the log.
    fn offset_given(self, head: LogPosition) -> u64 {
        if self.is_behind {
            self.offset
        } else {
            self.offset.max(head.offset)
        }
    }

    /// Returns the offset in `log` before which the watcher has received all changes. Looks up the
    /// log's head in `heads`, and returns the stored offset if the head is unknown.
    fn offset_among(self, log: LogId, heads: &BTreeMap<LogId, LogPosition>) -> u64 {
        heads
            .get(&log)
            .map_or(self.offset, |head| self.offset_given(*head))
    }
}
