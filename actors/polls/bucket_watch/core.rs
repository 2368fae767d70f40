//! Where the watchers of one bucket stand in the change logs of the nodes, and what each has to do
//! next.
//!
//! Every acknowledged write is committed at a write quorum. So the logs of a read quorum of every
//! shard together name every acknowledged write. A watcher has a *cursor* in each log, and misses
//! nothing as long as its usable cursors make up such quorums. Otherwise it starts over.
//!
//! The node reads each log once, for all its watchers, and marks the cursors of those whose prefix
//! is affected as *behind*. Any other cursor is implicitly at the log's *head*, as far as the node
//! has read. So a change costs nothing for the watchers that it does not concern, and their cursors
//! do not age.

use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_shard::{LogId, LogPage, LogPosition};

/// Identifies a watcher in its [`WatchTable`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct WatcherId(u64);

/// What a watcher must do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum WatchPlan {
    /// Wait: some node has neither answered nor failed yet.
    Wait,
    /// Too few nodes can be reached.
    Unavailable,
    /// Changes may have been missed. The cursors are now at the heads, and the watcher lists the
    /// bucket after this.
    Reset,
    /// Read these logs from these positions, deliver the items, and only then report
    /// [`WatchTable::delivered`].
    Read(Vec<(NodeId, LogPosition)>),
    /// Wait until the watcher is woken.
    Idle,
}

/// The watchers of one bucket on this node.
#[derive(Debug, Default)]
pub(crate) struct WatchTable {
    /// The distinct read sets, each with its read quorum.
    sets: Vec<(Vec<NodeId>, usize)>,
    sources: BTreeMap<NodeId, Source>,
    watchers: BTreeMap<WatcherId, Watcher>,
    /// The watchers that a change can affect: those with a cursor that is not behind. The others
    /// read on anyway.
    by_prefix: BTreeMap<String, BTreeSet<WatcherId>>,
    next_watcher: u64,
}

/// A node whose log is read.
#[derive(Debug, Default)]
struct Source {
    head: Option<LogPosition>,
    /// `None` until the first attempt has ended.
    is_reachable: Option<bool>,
}

#[derive(Debug)]
struct Watcher {
    prefix: String,
    cursors: BTreeMap<LogId, Cursor>,
    /// Future cursors in logs that are new to the watcher. Such a log lacks earlier writes, so it
    /// counts only after the other logs were read to their ends.
    joining: BTreeMap<LogId, u64>,
    is_caught_up: bool,
}

#[derive(Clone, Copy, Debug)]
struct Cursor {
    offset: u64,
    /// Whether a change after `offset` may concern the watcher.
    is_behind: bool,
    /// Whether the log must be read to its end once, before the watcher is caught up or other logs
    /// join.
    must_drain: bool,
    /// Whether the last delivery from `offset` failed, because the log's own replica did not return
    /// the items.
    has_failed: bool,
}

impl WatchTable {
    /// Sets the read sets. Returns the nodes whose logs are to be read.
    pub(crate) fn set_read_sets(&mut self, sets: Vec<(Vec<NodeId>, usize)>) -> BTreeSet<NodeId> {
        let nodes: BTreeSet<NodeId> = sets.iter().flat_map(|(nodes, _)| nodes).copied().collect();
        self.sources.retain(|node, _| nodes.contains(node));
        for node in &nodes {
            self.sources.entry(*node).or_default();
        }
        self.sets = sets;
        nodes
    }

    /// Adds a watcher of the partitions that begin with `prefix`, which has received everything
    /// before `positions`.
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

    /// How far this node has read the log of `node`.
    pub(crate) fn head(&self, node: NodeId) -> Option<LogPosition> {
        self.sources.get(&node)?.head
    }

    /// Takes the page of all partitions that follows [`WatchTable::head`]. Returns the watchers to
    /// wake.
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

        // A delivery that failed with the link says nothing about the replica.
        let cursors = self
            .watchers
            .values_mut()
            .filter_map(|watcher| watcher.cursors.get_mut(&page.reached.log));
        cursors.for_each(|cursor| cursor.has_failed = false);
        self.watchers.keys().copied().collect()
    }

    /// The log of `node` cannot be read at present. Returns the watchers to wake.
    pub(crate) fn unreachable(&mut self, node: NodeId) -> Vec<WatcherId> {
        let is_news = |source: &mut Source| source.is_reachable.replace(false) != Some(false);
        if self.sources.get_mut(&node).is_some_and(is_news) {
            self.watchers.keys().copied().collect()
        } else {
            Vec::new()
        }
    }

    /// The watcher's next step. It must have finished or abandoned the previous one.
    pub(crate) fn plan(&mut self, id: WatcherId) -> WatchPlan {
        let is_any_untried = self
            .sources
            .values()
            .any(|source| source.is_reachable.is_none());
        if is_any_untried {
            return WatchPlan::Wait;
        }

        let known = self.known_heads();
        let reachable = self
            .sources
            .iter()
            .filter(|(_, source)| source.is_reachable == Some(true));
        let heads: BTreeMap<NodeId, LogPosition> = reachable
            .filter_map(|(node, source)| Some((*node, source.head?)))
            .collect();
        // Whether the reachable logs that count make a quorum of every replica set.
        let covers = |counts: &dyn Fn(&LogPosition) -> bool| {
            let counts = |node: &&NodeId| heads.get(node).is_some_and(counts);
            self.sets
                .iter()
                .all(|(nodes, quorum)| nodes.iter().filter(counts).count() >= *quorum)
        };
        let Some(watcher) = self.watchers.get_mut(&id).filter(|_| covers(&|_| true)) else {
            return WatchPlan::Unavailable;
        };

        if !covers(&|head| watcher.cursors.contains_key(&head.log)) {
            watcher.cursors = heads
                .values()
                .map(|head| (head.log, Cursor::at(head.offset)))
                .collect();
            watcher.joining = BTreeMap::new();
            watcher.is_caught_up = false;
            return WatchPlan::Reset;
        }
        watcher.forget_ended(&known, self.sources.len() - heads.len());
        watcher.admit(&known, &heads);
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
        self.assert_invariants(id);

        if behind.is_empty() {
            WatchPlan::Idle
        } else {
            WatchPlan::Read(behind)
        }
    }

    /// The watcher has delivered the items of `page`, which `node` returned for the position
    /// `from`.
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

        if !page.is_continuous {
            watcher.cursors.remove(&from.log);
        } else if let Some(cursor) = watcher.cursors.get_mut(&from.log) {
            cursor.offset = page.reached.offset;
            cursor.is_behind = !page.is_end || head.is_none_or(|head| cursor.offset < head.offset);
            cursor.must_drain &= !page.is_end;
            cursor.has_failed = false;
            if !cursor.is_behind {
                self.by_prefix
                    .entry(watcher.prefix.clone())
                    .or_default()
                    .insert(id);
            }
        }
        self.assert_invariants(id);
    }

    /// The replica that keeps `log` did not return the items that it had logged, so the watcher
    /// abandons its step. After a second time in a row the log counts as new: a replica that may
    /// not vote would hold the watcher up for ever.
    pub(crate) fn failed(&mut self, id: WatcherId, log: LogId) {
        let Some(Watcher { cursors, .. }) = self.watchers.get_mut(&id) else {
            return;
        };
        if cursors
            .get_mut(&log)
            .is_some_and(|cursor| std::mem::replace(&mut cursor.has_failed, true))
        {
            cursors.remove(&log);
        }
    }

    /// The positions before which the watcher has received everything.
    pub(crate) fn positions(&self, id: WatcherId) -> Vec<LogPosition> {
        let Some(watcher) = self.watchers.get(&id) else {
            return Vec::new();
        };
        let heads = self.known_heads();
        let position = |(log, cursor): (&LogId, &Cursor)| LogPosition {
            log: *log,
            offset: cursor.offset_among(*log, &heads),
        };
        watcher.cursors.iter().map(position).collect()
    }

    /// Whether, as of its last plan, the watcher has received every change that was acknowledged
    /// before it was added or reset.
    pub(crate) fn is_caught_up(&self, id: WatcherId) -> bool {
        self.watchers
            .get(&id)
            .is_some_and(|watcher| watcher.is_caught_up)
    }

    /// Takes a watcher out of `by_prefix`.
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

    /// The last known heads of all nodes.
    fn known_heads(&self) -> BTreeMap<LogId, LogPosition> {
        self.sources
            .values()
            .filter_map(|source| source.head)
            .map(|head| (head.log, head))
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
            // Otherwise the cursor would follow the head past a change that concerns it.
            debug_assert!(
                cursor.is_behind || is_listed,
                "a watcher with a cursor at a head is found by its prefix"
            );
            debug_assert!(
                cursor.is_behind || !cursor.must_drain,
                "a log that must be drained is read on"
            );
            debug_assert!(
                !watcher.joining.contains_key(log),
                "a log does not count while it joins"
            );
        }
    }
}

impl Watcher {
    /// Forgets logs that have ended. Each of the `unreachable` nodes may have one that this node
    /// does not know, and that the client needs when it resumes elsewhere.
    fn forget_ended(&mut self, known: &BTreeMap<LogId, LogPosition>, unreachable: usize) {
        let mut unknown = 0..unreachable;
        self.cursors
            .retain(|log, _| known.contains_key(log) || unknown.next().is_some());
        self.joining.retain(|log, _| known.contains_key(log));
    }

    /// Lets new logs join. `known` are the heads of all nodes, and `reachable` those of the nodes
    /// that answer. The cursors in the latter make up read quorums.
    fn admit(
        &mut self,
        known: &BTreeMap<LogId, LogPosition>,
        reachable: &BTreeMap<NodeId, LogPosition>,
    ) {
        for head in reachable.values() {
            if !self.cursors.contains_key(&head.log) && !self.joining.contains_key(&head.log) {
                self.joining.insert(head.log, head.offset);
                for (log, cursor) in &mut self.cursors {
                    *cursor = Cursor::at(cursor.offset_among(*log, known));
                }
            }
        }

        // The new logs count only once the reachable old ones have been read to their ends.
        let mut cursors = reachable
            .values()
            .filter_map(|head| self.cursors.get(&head.log));
        if cursors.all(|cursor| !cursor.must_drain) {
            let joined = std::mem::take(&mut self.joining);
            self.cursors.extend(
                joined
                    .into_iter()
                    .map(|(log, offset)| (log, Cursor::at(offset))),
            );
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

    /// The offset before which the watcher has received everything, given the head of the cursor's
    /// log.
    fn offset_given(self, head: LogPosition) -> u64 {
        if self.is_behind {
            self.offset
        } else {
            self.offset.max(head.offset)
        }
    }

    /// The same for a cursor in `log`, whose head may be unknown.
    fn offset_among(self, log: LogId, heads: &BTreeMap<LogId, LogPosition>) -> u64 {
        heads
            .get(&log)
            .map_or(self.offset, |head| self.offset_given(*head))
    }
}
