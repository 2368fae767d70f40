//! Reads the changes of a range from several replicas, and decides which items the client receives.
//!
//! ```text
//! replicas ── keys that changed ──▶ union ── read at every replica ──▶ merge ─▶ drop what was seen ─▶ repair ─▶ emit
//! ```
//!
//! The seen marker in the response has one *pair* (writer id, sequence number) per replica. The
//! pair guarantees that the client has received that replica's state as of the sequence number, or
//! a newer state. The next poll relies on this and skips items that have not changed at that
//! replica. This has three consequences:
//!
//! * **Items are read at every replica that the marker covers.** A quorum may lack a write that
//!   another replica has committed and reported. Once all replicas store that write, the marker
//!   would count it as seen. A replica need not be read again if the hashes in its report equal the
//!   hashes of the merged items.
//! * **Items are stored at a write quorum of every live layout version before they are emitted**,
//!   as if they had been acknowledged. Otherwise a later poll could return an older state, while
//!   the pair of an absent replica covers the newer state.
//! * **If fewer than a write quorum can be reached** (only a read quorum of an even number of
//!   replicas), all reachable replicas store the items, and the marker contains only their pairs. A
//!   later poll at other replicas may return an older state. The newer state is then emitted again
//!   when a poll returns to these replicas.

use super::marker::{
    ReplicaChanges, ReplicaEvidence, RowsSince, changed_anywhere, is_unseen, next_marker,
};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{NodeId, ShardIndex, SortKey, WriterId};
use troupe_causality::{Context, Item, SeenMarker};
use troupe_control::layout::{Layout, ReplicaSet};
use troupe_quorum::page::items::ItemEntry;
use troupe_quorum::page::merge::{HashPage, filled};
use troupe_quorum::page::{ChangedKeys, Selection};
use troupe_store::range::KeyRange;

/// A read repair for one replica: the replica's id, and the item states that it must merge.
pub(crate) type ReplicaRepair = (NodeId, Vec<(SortKey, Item<'static>)>);

/// An action that [`ChangesRead`] asks its caller to perform. Effects must be performed in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// Ask each listed replica which keys of the selection have changed since the given seen marker
    /// pairs. With no pairs, ask for all keys. Then report [`Event::Listed`].
    List(Selection, Vec<(NodeId, Vec<(WriterId, u64)>)>),
    /// Read these keys at all of these replicas. The first replica sends full states, and the rest
    /// send hashes. Then report [`Event::Read`].
    Read(Vec<NodeId>, Vec<SortKey>),
    /// Like [`Effect::Read`], for the first page of all items in this range, in the range's
    /// direction.
    Scan(Vec<NodeId>, KeyRange),
    /// Send these read repairs. If they are slow, also send all their states to the
    /// [`ChangesRead::stand_ins`]. Report [`Event::Repaired`] once [`ChangesRead::is_repaired`]
    /// returns `true` or all repairs have ended.
    Repair(Vec<ReplicaRepair>),
    /// Send these read repairs in the background.
    RepairLater(Vec<ReplicaRepair>),
    /// Return this page to the client. Call [`ChangesRead::next_page`] to continue the read.
    Emit(ChangedPage),
    /// Fail the read, because a tombstone that the client has not seen was garbage-collected. The
    /// client must start over. This is the last effect.
    Expired,
    /// Fail the read, because too few replicas responded. This is the last effect.
    Unavailable,
}

/// The result of an [`Effect`], which the caller reports to [`ChangesRead`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Event {
    /// The responses to [`Effect::List`], in request order. An entry is `None` if the replica did
    /// not respond.
    Listed(Vec<Option<ChangedKeys>>),
    /// The result of [`Effect::Read`] or [`Effect::Scan`]: the merged items, or the replica that
    /// failed.
    Read(Result<ItemsRead, NodeId>),
    /// The result of [`Effect::Repair`]: the replicas that have durably stored their repair.
    Repaired(BTreeSet<NodeId>),
}

/// The merged items of the replicas that were read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ItemsRead {
    /// The merged items that exist, that is, have at least one value or tombstone.
    pub items: Vec<ItemEntry<'static>>,
    /// The last key that all replicas scanned; `None` if they scanned all keys.
    pub upto: Option<String>,
    /// The merged states of the items on which the replicas disagreed. Their contexts include the
    /// shard clocks, so they can be sent as read repairs.
    pub differing: Vec<ItemEntry<'static>>,
    /// The shard clock that was stripped from the contexts of the items on which the replicas
    /// agreed. Add it back before sending such an item as a repair.
    pub clock: Context,
    /// The hash of each item's state at each replica, by sort key.
    pub hashes: Vec<(NodeId, BTreeMap<String, u64>)>,
    /// The cluster time just after the replicas responded. `items` still contains the values that
    /// have expired by this time.
    pub time: ClusterTime,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChangedPage {
    /// The items that the client has not seen, tombstones included, in the range's direction.
    pub items: Vec<ItemEntry<'static>>,
    pub is_last: bool,
}

/// The replica sets and quorum sizes that a read of a shard's changes must satisfy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PollQuorums {
    pub read: ReplicaSet,
    /// The replica sets of the other live layout versions, which must also store each item before
    /// it is emitted.
    pub others: Vec<ReplicaSet>,
}

impl PollQuorums {
    pub(crate) fn of(layout: &Layout, shard: ShardIndex) -> PollQuorums {
        PollQuorums {
            read: layout.read_set(shard).clone(),
            others: layout.other_sets(shard),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    Idle,
    /// Waiting for the changed keys.
    Listing,
    /// Waiting for a page of all items.
    Scanning,
    /// Waiting for the items.
    Reading {
        keys: Vec<SortKey>,
        lists: Vec<ChangedKeys>,
        upto: Option<String>,
    },
    /// Waiting for a second list of changed keys, which shows whether the `candidates` (items that
    /// seem to be already seen) changed while they were being read.
    Rechecking {
        lists: Vec<ChangedKeys>,
        read: ItemsRead,
        candidates: Vec<SortKey>,
    },
    /// Waiting until read repair has stored the page on enough replicas. For each item that needs
    /// repair, `replica_nodes` lists the replicas that already had it.
    Storing {
        page: ChangedPage,
        replica_nodes: Vec<BTreeSet<NodeId>>,
    },
}

/// The state machine for reading the changes of a range from several replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChangesRead {
    seen: SeenMarker,
    rest: KeyRange,
    replicas: Vec<ReplicaChanges>,
    quorums: PollQuorums,
    /// Whether the first page, and with it the next seen marker, has been emitted. From then on,
    /// the read fails if a replica that the marker covers stops responding.
    is_begun: bool,
    phase: Phase,
}

impl ChangesRead {
    /// Creates a read of `range` for a client with the marker `seen`. `replicas` must contain the
    /// reports of at least a read quorum.
    pub(crate) fn new(
        range: KeyRange,
        seen: SeenMarker,
        replicas: Vec<ReplicaChanges>,
        quorums: PollQuorums,
    ) -> ChangesRead {
        debug_assert!(
            !replicas.is_empty() && replicas.len() >= quorums.read.read_quorum,
            "a read begins with a read quorum"
        );
        ChangesRead {
            seen,
            rest: range,
            replicas,
            quorums,
            is_begun: false,
            phase: Phase::Idle,
        }
    }

    /// Returns the client's next seen marker. The marker is final once the first page has been
    /// emitted.
    pub(crate) fn marker(&self) -> SeenMarker {
        // Keep the pairs of silent replicas only if a write quorum was read and recognizes the
        // marker. A replica that is new to the client may return an older state than a silent
        // replica's pair covers.
        let is_settled = self.reader_count() >= self.quorums.read.write_quorum
            && self.replicas.iter().all(knows_marker);
        let known = if is_settled {
            self.quorums.read.nodes.len()
        } else {
            0
        };
        next_marker(&self.seen, &self.replicas, known)
    }

    /// Returns the keys that remain after the pages that were emitted, unless the last page was
    /// among those.
    pub(crate) fn rest(&self) -> &KeyRange {
        &self.rest
    }

    /// Returns the replicas that have served every page so far, or were added by
    /// [`ChangesRead::move_to`].
    pub(crate) fn readers(&self) -> Vec<NodeId> {
        self.replicas.iter().map(|replica| replica.node).collect()
    }

    /// Switches the read to the replica sets of the current layout. Call this between pages. An
    /// added replica returns the whole rest of the range, and gets no entry in the next seen
    /// marker.
    pub(crate) fn move_to(&mut self, quorums: PollQuorums) {
        if quorums.read != self.quorums.read {
            for &node in quorums.read.nodes.iter() {
                if self.replicas.iter().all(|replica| replica.node != node) {
                    self.replicas
                        .push(ReplicaChanges::unreported(node, RowsSince::Everything));
                }
            }
        }
        let sets = || quorums.others.iter().chain([&quorums.read]);
        self.replicas
            .retain(|replica| sets().any(|set| set.nodes.contains(&replica.node)));
        self.quorums = quorums;
    }

    pub(crate) fn next_page(&mut self) -> Vec<Effect> {
        if self.rest.is_empty() {
            self.is_begun = true;
            return vec![Effect::Emit(ChangedPage {
                items: Vec::new(),
                is_last: true,
            })];
        }
        // If every row counts as changed, as in a listing, there is no need to ask for the keys first.
        if self.rest.descending || !self.replicas.iter().any(knows_marker) {
            self.phase = Phase::Scanning;
            return vec![Effect::Scan(self.readers(), self.rest.clone())];
        }

        self.phase = Phase::Listing;
        let unlisted = self
            .replicas
            .iter()
            .filter_map(|replica| match &replica.since {
                RowsSince::Recent(_) => None,
                RowsSince::Everything => Some((replica.node, Vec::new())),
                RowsSince::Unseen => Some((replica.node, self.seen.seen.clone())),
            });
        let unlisted: Vec<_> = unlisted.collect();
        if unlisted.is_empty() {
            return self.listed(Vec::new());
        }
        vec![Effect::List(Selection::Range(self.rest.clone()), unlisted)]
    }

    /// Returns whether enough replicas store the pending page for it to be emitted, given that the
    /// replicas in `stored` have completed their read repairs.
    pub(crate) fn is_repaired(&self, stored: &BTreeSet<NodeId>) -> bool {
        let Phase::Storing { replica_nodes, .. } = &self.phase else {
            return true;
        };
        replica_nodes
            .iter()
            .all(|held| self.is_safe(&held.union(stored).copied().collect()))
    }

    /// Returns the spare replicas: replicas that were not read, and can store the page in place of
    /// a replica whose repair is slow or fails.
    ///
    /// The result is empty if fewer than a repair quorum were read, because the marker then
    /// guarantees that exactly the replicas that were read store the page.
    pub(crate) fn stand_ins(&self) -> Vec<NodeId> {
        let set = &self.quorums.read;
        let targets = self.repair_targets();
        if self.reader_count() < set.repair_quorum {
            return Vec::new();
        }
        set.nodes
            .iter()
            .copied()
            .filter(|node| !targets.contains(node))
            .collect()
    }

    /// Handles one event and returns the resulting effects. An event that the current phase is not
    /// waiting for is ignored.
    pub(crate) fn step(&mut self, event: Event) -> Vec<Effect> {
        match (std::mem::replace(&mut self.phase, Phase::Idle), event) {
            (Phase::Listing, Event::Listed(answers)) => self.listed(answers),
            (Phase::Scanning | Phase::Reading { .. }, Event::Read(Err(node))) => self.lost(node),
            (Phase::Scanning, Event::Read(Ok(read))) => {
                self.decide(&vec![ChangedKeys::default(); self.replicas.len()], read)
            }
            (Phase::Reading { keys, lists, upto }, Event::Read(Ok(mut read))) => {
                if !self.add_reported_hashes(&mut read, &keys) {
                    self.forget_reported_hashes();
                    return self.read(keys, lists, upto);
                }
                read.upto = read.upto.or(upto);
                let may_expire = !self.seen.is_lasting();
                if self.has_missed(&read, &lists) && may_expire {
                    return vec![Effect::Expired];
                }

                let candidates = self.seen_of(&read, &lists);
                if candidates.is_empty() {
                    return self.decide(&lists, read);
                }

                // A replica may have received its state after it listed its changes. That state
                // would not prove that the client has seen it, so list the changes of these keys
                // again.
                let reports = self
                    .reports()
                    .map(|replica| (replica.node, self.seen.seen.clone()));
                let again = Effect::List(Selection::Keys(candidates.clone()), reports.collect());
                self.phase = Phase::Rechecking {
                    lists,
                    read,
                    candidates,
                };
                vec![again]
            }
            (
                Phase::Rechecking {
                    mut lists,
                    read,
                    candidates,
                },
                Event::Listed(answers),
            ) => {
                let reports = self
                    .replicas
                    .iter()
                    .zip(&mut lists)
                    .filter(|(replica, _)| knows_marker(replica));
                for ((_, list), later) in reports.zip(answers) {
                    // A key beyond the end of a replica's response, or without a response, counts
                    // as changed.
                    let is_listed = |key: &SortKey| {
                        let upto = later.as_ref().map(|later| later.upto.as_deref());
                        upto.is_some_and(|upto| upto.is_none_or(|upto| key.as_str() <= upto))
                    };
                    let unlisted = candidates
                        .iter()
                        .filter(|key| !is_listed(key))
                        .map(|key| key.as_str().to_owned());
                    list.keys.extend(unlisted);
                    list.keys
                        .extend(later.into_iter().flat_map(|later| later.keys));
                }

                self.decide(&lists, read)
            }
            (
                Phase::Storing {
                    page,
                    replica_nodes,
                },
                Event::Repaired(stored),
            ) => {
                let is_stored = |held: &BTreeSet<NodeId>| {
                    self.is_readable(&held.union(&stored).copied().collect())
                };
                if replica_nodes.iter().all(is_stored) {
                    return vec![self.emit(page)];
                }
                vec![Effect::Unavailable]
            }
            // An event that the phase does not wait for changes nothing.
            (phase, Event::Listed(_) | Event::Read(_) | Event::Repaired(_)) => {
                self.phase = phase;
                Vec::new()
            }
        }
    }

    fn listed(&mut self, answers: Vec<Option<ChangedKeys>>) -> Vec<Effect> {
        let mut answers = answers.into_iter();
        let mut lists = Vec::new();
        for replica in &self.replicas {
            let list = match &replica.since {
                RowsSince::Recent(keys) => {
                    let keys = keys
                        .iter()
                        .filter(|key| self.rest.contains(key))
                        .cloned()
                        .collect();
                    Some(ChangedKeys { keys, upto: None })
                }
                RowsSince::Everything | RowsSince::Unseen => answers.next().flatten(),
            };
            let Some(list) = list else {
                return self.lost(replica.node);
            };
            lists.push(list);
        }

        let (keys, upto) = changed_anywhere(&lists);
        if keys.is_empty() {
            return vec![self.emit_upto(Vec::new(), upto)];
        }
        self.read(keys, lists, upto)
    }

    /// Starts reading `keys` at the first replica, and at every other replica that has not already
    /// reported the hashes of all these keys.
    fn read(
        &mut self,
        keys: Vec<SortKey>,
        lists: Vec<ChangedKeys>,
        upto: Option<String>,
    ) -> Vec<Effect> {
        debug_assert_eq!(
            lists.len(),
            self.replicas.len(),
            "each replica has listed its changes"
        );
        debug_assert!(
            keys.is_sorted_by(|a, b| a < b),
            "each key is read once, in order"
        );
        debug_assert!(
            keys.last()
                .zip(upto.as_deref())
                .is_none_or(|(last, upto)| last.as_str() <= upto),
            "keys are read only as far as every replica has listed"
        );
        debug_assert!(
            !self.is_begun || self.replicas.iter().all(|one| one.hashes.is_empty()),
            "reported hashes stand for a read only on the first page"
        );

        let (first, others) = self.replicas.split_at(1);
        let others = others.iter().filter(|replica| !has_hashes(replica, &keys));
        let nodes: Vec<NodeId> = first
            .iter()
            .chain(others)
            .map(|replica| replica.node)
            .collect();
        self.phase = Phase::Reading {
            keys: keys.clone(),
            lists,
            upto,
        };
        vec![Effect::Read(nodes, keys)]
    }

    /// Adds to `read` the hashes that were reported earlier by replicas that were not read. Returns
    /// `false` if such a hash differs from the merged state, in which case the caller must read all
    /// replicas.
    fn add_reported_hashes(&self, read: &mut ItemsRead, keys: &[SortKey]) -> bool {
        let rows = read
            .items
            .iter()
            .map(|(key, item)| (key.to_string(), item.state_hash()));
        let merged = LazyCell::new(|| {
            HashPage {
                rows: rows.collect(),
                upto: read.upto.clone(),
            }
            .hashes_of(keys)
        });

        let others = self.replicas.iter().skip(1);
        for replica in others.filter(|replica| has_hashes(replica, keys)) {
            let differs = keys
                .iter()
                .zip(merged.iter())
                .any(|(key, hash)| replica.hashes.get(key.as_str()) != Some(hash));
            if differs {
                return false;
            }
            read.hashes.push((replica.node, replica.hashes.clone()));
        }
        true
    }

    fn forget_reported_hashes(&mut self) {
        self.replicas
            .iter_mut()
            .for_each(|replica| replica.hashes.clear());
    }

    /// Handles a replica that has stopped responding, by restarting the current page without it.
    /// The read fails instead if the already emitted seen marker covers that replica, or if fewer
    /// than a read quorum remain.
    fn lost(&mut self, node: NodeId) -> Vec<Effect> {
        let has_pair = self
            .replicas
            .iter()
            .any(|replica| replica.node == node && replica.reach.is_some());
        let is_covered = self.is_begun && has_pair && self.quorums.read.nodes.contains(&node);
        self.replicas.retain(|replica| replica.node != node);
        if is_covered || self.reader_count() < self.quorums.read.read_quorum {
            return vec![Effect::Unavailable];
        }
        self.next_page()
    }

    /// Filters out the items that the client has already seen, and returns the effects that emit
    /// the rest. If too few replicas store an unseen item, a read repair comes first.
    fn decide(&mut self, lists: &[ChangedKeys], read: ItemsRead) -> Vec<Effect> {
        debug_assert_eq!(
            lists.len(),
            self.replicas.len(),
            "each replica has listed its changes"
        );

        let seen: BTreeSet<SortKey> = self.seen_of(&read, lists).into_iter().collect();
        let is_unseen = |(key, _): &&ItemEntry<'static>| {
            SortKey::new(key).is_ok_and(|key| !seen.contains(&key))
        };
        let unseen: Vec<ItemEntry<'static>> =
            read.items.iter().filter(is_unseen).cloned().collect();
        let replica_nodes = |(key, item): &ItemEntry<'static>| -> BTreeSet<NodeId> {
            let hash = item.state_hash();
            let holds = |hashes: &BTreeMap<String, u64>| {
                hashes.get(key.as_ref()).copied().unwrap_or(0) == hash
            };
            read.hashes
                .iter()
                .filter(|(_, hashes)| holds(hashes))
                .map(|(node, _)| *node)
                .collect()
        };

        // The page is emitted only after enough replicas store each of its items.
        let mut effects = Vec::new();
        let mut awaited = Vec::new();
        let mut unsafe_keys = BTreeSet::new();
        let mut now: BTreeMap<NodeId, Vec<(SortKey, Item<'static>)>> = BTreeMap::new();
        let mut later = now.clone();
        for row in &unseen {
            let held = replica_nodes(row);
            if !self.is_safe(&held) {
                add(
                    &mut now,
                    self.repair_targets().difference(&held),
                    row,
                    &read.clock,
                );
                unsafe_keys.insert(row.0.as_ref());
                awaited.push(held);
            }
        }

        // Other differences are repaired without delaying the page.
        for row in read
            .differing
            .iter()
            .filter(|(key, _)| !unsafe_keys.contains(key.as_ref()))
        {
            let returned: BTreeSet<NodeId> = read.hashes.iter().map(|(node, _)| *node).collect();
            add(
                &mut later,
                returned.difference(&replica_nodes(row)),
                row,
                &read.clock,
            );
        }
        if !later.is_empty() {
            effects.push(Effect::RepairLater(later.into_iter().collect()));
        }

        let upto = read.upto;
        if awaited.is_empty() {
            effects.push(self.emit_upto(unseen, upto));
            return effects;
        }
        debug_assert!(
            !now.is_empty(),
            "a page waits only for repairs that are sent"
        );
        effects.push(Effect::Repair(now.into_iter().collect()));
        let page = self.page(unseen, upto);
        self.phase = Phase::Storing {
            page,
            replica_nodes: awaited,
        };
        effects
    }

    /// Returns how many replicas of the read set must store an item before it is emitted.
    fn wanted(&self) -> usize {
        self.quorums.read.repair_quorum.min(self.reader_count())
    }

    /// Returns how many replicas of the read set take part in this read.
    fn reader_count(&self) -> usize {
        self.replicas
            .iter()
            .filter(|replica| self.quorums.read.nodes.contains(&replica.node))
            .count()
    }

    /// Returns whether a state that is stored on `replica_nodes` will be returned by every later
    /// read, in any live layout version.
    fn is_safe(&self, replica_nodes: &BTreeSet<NodeId>) -> bool {
        let is_held = |set: &ReplicaSet| set.count(replica_nodes) >= set.repair_quorum;
        self.quorums.read.count(replica_nodes) >= self.wanted()
            && self.quorums.others.iter().all(is_held)
    }

    /// Returns whether a state that is stored on `replica_nodes` may still be emitted when no
    /// further repair can succeed. This requires only a read quorum in the other live layout
    /// versions.
    fn is_readable(&self, replica_nodes: &BTreeSet<NodeId>) -> bool {
        let is_enough = |set: &ReplicaSet| set.count(replica_nodes) >= set.read_quorum;
        self.quorums.read.count(replica_nodes) >= self.wanted()
            && self.quorums.others.iter().all(is_enough)
    }

    /// Returns the replicas to send read repairs to: the replicas that responded, plus all replicas
    /// of each other live layout version in which fewer than a repair quorum responded.
    fn repair_targets(&self) -> BTreeSet<NodeId> {
        let mut repair_targets: BTreeSet<NodeId> =
            self.replicas.iter().map(|replica| replica.node).collect();
        for set in &self.quorums.others {
            if set.count(&repair_targets) < set.repair_quorum {
                repair_targets.extend(set.nodes.iter());
            }
        }
        repair_targets
    }

    fn emit_upto(&mut self, items: Vec<ItemEntry<'static>>, upto: Option<String>) -> Effect {
        let page = self.page(items, upto);
        self.emit(page)
    }

    fn page(&mut self, items: Vec<ItemEntry<'static>>, upto: Option<String>) -> ChangedPage {
        let is_last = upto.is_none();
        if let Some(upto) = upto {
            self.rest.pass(&upto);
        }
        ChangedPage { items, is_last }
    }

    fn emit(&mut self, page: ChangedPage) -> Effect {
        // The merge sorts the items, but keeps a key that a faulty replica has sent twice.
        debug_assert!(
            page.items
                .is_sorted_by(|(a, _), (b, _)| a == b || (a > b) == self.rest.descending),
            "items are emitted in order"
        );
        self.is_begun = true;
        // The client may take long to ask for the next page, and a replica may lose data meanwhile.
        self.forget_reported_hashes();
        Effect::Emit(page)
    }

    fn reports(&self) -> impl Iterator<Item = &ReplicaChanges> {
        self.replicas.iter().filter(|replica| knows_marker(replica))
    }

    /// Returns whether a replica listed a key as changed, but the item no longer existed when it
    /// was read. Its tombstone was then garbage-collected in between, so the client would miss the
    /// deletion.
    fn has_missed(&self, read: &ItemsRead, lists: &[ChangedKeys]) -> bool {
        let is_read = |key: &&String| read.upto.as_ref().is_none_or(|upto| *key <= upto);
        let is_gone = |key: &String| {
            read.items
                .binary_search_by(|(returned, _)| returned.as_ref().cmp(key))
                .is_err()
        };
        let lists = self
            .replicas
            .iter()
            .zip(lists)
            .filter(|(replica, _)| knows_marker(replica));
        lists
            .flat_map(|(_, list)| &list.keys)
            .filter(is_read)
            .any(is_gone)
    }

    /// Returns the keys of the items in `read` whose merged state the client has already seen.
    fn seen_of(&self, read: &ItemsRead, lists: &[ChangedKeys]) -> Vec<SortKey> {
        let of = |(replica, changed): (&ReplicaChanges, _)| {
            let (_, hashes) = read.hashes.iter().find(|(node, _)| *node == replica.node)?;
            Some(ReplicaEvidence {
                knows_marker: knows_marker(replica),
                changed,
                hashes,
            })
        };
        let reports: Vec<ReplicaEvidence<'_>> =
            self.replicas.iter().zip(lists).filter_map(of).collect();
        let is_seen = |(key, item): &&ItemEntry<'_>| !is_unseen(key, item.state_hash(), &reports);

        // An expired value that is not deleted yet has the same hash as before it expired. So an
        // unchanged row proves that the client has seen the value, but not that it has seen the
        // expiry.
        let hides_nothing = |(_, item): &&ItemEntry<'_>| !item.borrowed().expire(read.time);
        read.items
            .iter()
            .filter(is_seen)
            .filter(hides_nothing)
            .filter_map(|(key, _)| SortKey::new(key).ok())
            .collect()
    }
}

fn has_hashes(replica: &ReplicaChanges, keys: &[SortKey]) -> bool {
    keys.iter()
        .all(|key| replica.hashes.contains_key(key.as_str()))
}

fn knows_marker(replica: &ReplicaChanges) -> bool {
    replica.since != RowsSince::Everything
}

fn add<'n>(
    repairs: &mut BTreeMap<NodeId, Vec<(SortKey, Item<'static>)>>,
    nodes: impl Iterator<Item = &'n NodeId>,
    (key, item): &ItemEntry<'static>,
    clock: &Context,
) {
    let Ok(key) = SortKey::new(key) else { return };
    let item = filled(item.clone(), clock);
    nodes.for_each(|node| {
        repairs
            .entry(*node)
            .or_default()
            .push((key.clone(), item.clone()));
    });
}
