//! A poll of a range at several replicas: which of them are asked for what, and what the client is shown.
//!
//! ```text
//! tellers ── keys that changed ──▶ union ── read at every teller ──▶ merge ─▶ leave out what was seen ─▶ store ─▶ show
//! ```
//!
//! The answer's marker says of each replica: whatever it held at this position, the client was shown that or something newer.
//! The next poll takes a replica at its word, and leaves out items that did not change there. So:
//!
//! * **Items are read at every replica that the marker covers.** A quorum of them may lack what another one has committed
//!   and told. Once all hold it, that replica would say that the client has seen it.
//! * **What is shown is stored at a write quorum of every live layout version before**, as if it had been acknowledged. Otherwise a
//!   later poll could go back to an older state, while the pair of a replica that did not take part covers the newer one.
//! * **Where fewer than a write quorum can be reached**, which leaves a read quorum only of an even number of replicas, all of them
//!   hold what is shown, and the marker has pairs of no others: a later poll that goes back to an older state, at replicas that did
//!   not take part, has the newer one shown again when it comes back to these.

use crate::causality::{Context, Item, SeenMarker};
use crate::ids::{ActorId, NodeId, ShardIndex, SortKey};
use crate::layout::{Layout, ReplicaSet};
use crate::mutation::{Mutation, is_on};
use crate::replication::item_read::state::filled;
use crate::replication::range_poll::marker::{
    ChangedKeys, RowsSince, Teller, Witness, changed_anywhere, is_news, next_marker,
};
use crate::replication::range_read::core::Row;
use crate::replication::range_read::cursor::Selection;
use crate::store::range::KeyRange;
use std::collections::{BTreeMap, BTreeSet};

/// States that one replica is to merge.
pub type Repair = (NodeId, Vec<(SortKey, Item<'static>)>);

/// What a read of changes wants done, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Ask each of these replicas which items of the selection changed in its rows since its pairs, without pairs for all items.
    /// Then report [`Event::Listed`].
    List(Selection, Vec<(NodeId, Vec<(ActorId, u64)>)>),
    /// Read these items at all of these replicas, the first of which shows its states. Then report [`Event::Read`].
    Read(Vec<NodeId>, Vec<SortKey>),
    /// Have the replicas merge these states, then report [`Event::Repaired`]: the answer waits for it.
    Repair(Vec<Repair>),
    /// Have the replicas merge these states, and do not wait for it.
    RepairLater(Vec<Repair>),
    /// Show this page. [`ChangesRead::next_page`] goes on behind it.
    Show(ChangedPage),
    /// An item that changed is gone, with the deletion that the client has not seen: it has to begin again. Nothing comes after it.
    Expired,
    /// Too few replicas answer. Nothing comes after it.
    Unavailable,
}

/// What happens to a read of changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The answers to [`Effect::List`], in its order; `None` for a replica that did not answer.
    Listed(Vec<Option<ChangedKeys>>),
    /// The items, or the replica that did not show them.
    Read(Result<ItemsRead, NodeId>),
    /// These replicas merged what they were sent, durably.
    Repaired(BTreeSet<NodeId>),
}

/// Items as the replicas that were read hold them together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemsRead {
    /// Those that hold a live value.
    pub items: Vec<Row<'static>>,
    /// The last key up to which all replicas looked; `None` if they looked at all keys.
    pub upto: Option<String>,
    /// The items on which the replicas did not agree, filled.
    pub differing: Vec<Row<'static>>,
    /// What the others were stripped by.
    pub clock: Context,
    /// By replica and key, the hash of the state that the replica showed.
    pub hashes: Vec<(NodeId, BTreeMap<String, u64>)>,
}

/// A page of what changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedPage {
    /// The items that the client has not seen, tombstones included, ascending by key.
    pub items: Vec<Row<'static>>,
    /// Whether nothing is left behind them.
    pub is_last: bool,
}

/// The replicas that a read of changes is about.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quorums {
    /// Those that are read.
    pub read: ReplicaSet,
    /// Those of the other live layout versions, which have to hold what is shown as well.
    pub others: Vec<ReplicaSet>,
}

impl Quorums {
    /// Of a shard, as the layout says.
    pub fn of(layout: &Layout, shard: ShardIndex) -> Quorums {
        Quorums { read: layout.read_set(shard).clone(), others: layout.other_sets(shard) }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    Idle,
    /// Waits for what changed.
    Listing,
    /// Waits for the items.
    Reading {
        lists: Vec<ChangedKeys>,
        upto: Option<String>,
    },
    /// Waits for what changed since the items were read.
    Doubting {
        lists: Vec<ChangedKeys>,
        read: ItemsRead,
        quiet: Vec<SortKey>,
    },
    /// Waits until enough replicas hold the page: per item, who held it before.
    Storing {
        page: ChangedPage,
        holders: Vec<BTreeSet<NodeId>>,
    },
}

/// A read of what changed in a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesRead {
    seen: SeenMarker,
    rest: KeyRange,
    tellers: Vec<Teller>,
    quorums: Quorums,
    /// The marker is the client's: nobody may drop out any more.
    is_begun: bool,
    phase: Phase,
}

impl ChangesRead {
    /// A read of `range` for a client that has `seen`. At least a read quorum told what changed.
    pub fn new(range: KeyRange, seen: SeenMarker, tellers: Vec<Teller>, quorums: Quorums) -> ChangesRead {
        ChangesRead { seen, rest: range, tellers, quorums, is_begun: false, phase: Phase::Idle }
    }

    /// For the client to come back with: final once the first page is shown.
    pub fn marker(&self) -> SeenMarker {
        // A replica that is new to the client may show an older state than a silent replica's pair covers.
        let is_settled =
            self.readers() >= self.quorums.read.write_quorum && self.tellers.iter().all(knows_marker);
        let known = if is_settled { self.quorums.read.nodes.len() } else { 0 };
        next_marker(&self.seen, &self.tellers, known)
    }

    /// Goes on by the present layout, between two pages. Replicas that are read from now on show the whole rest of the range, and the
    /// marker says nothing about them.
    pub fn move_to(&mut self, quorums: Quorums) {
        if quorums.read != self.quorums.read {
            for &node in quorums.read.nodes.iter() {
                if self.tellers.iter().all(|teller| teller.node != node) {
                    self.tellers.push(Teller { node, reach: None, since: RowsSince::Everything });
                }
            }
        }
        let sets = || quorums.others.iter().chain([&quorums.read]);
        self.tellers.retain(|teller| sets().any(|set| set.nodes.contains(&teller.node)));
        self.quorums = quorums;
    }

    /// Begins the next page.
    pub fn next_page(&mut self) -> Vec<Effect> {
        if self.rest.is_void() {
            self.is_begun = true;
            return vec![Effect::Show(ChangedPage { items: Vec::new(), is_last: true })];
        }
        self.phase = Phase::Listing;
        let unlisted = self.tellers.iter().filter_map(|teller| match &teller.since {
            RowsSince::Recent(_) => None,
            RowsSince::Everything => Some((teller.node, Vec::new())),
            RowsSince::Unseen => Some((teller.node, self.seen.seen.clone())),
        });
        let unlisted: Vec<_> = unlisted.collect();
        if unlisted.is_empty() {
            return self.listed(Vec::new());
        }
        vec![Effect::List(Selection::Range(self.rest.clone()), unlisted)]
    }

    /// Handles one event; what comes late changes nothing.
    pub fn step(&mut self, event: Event) -> Vec<Effect> {
        match (std::mem::replace(&mut self.phase, Phase::Idle), event) {
            (Phase::Listing, Event::Listed(answers)) => self.listed(answers),
            (Phase::Reading { .. }, Event::Read(Err(node))) => self.lost(node),
            (Phase::Reading { lists, upto }, Event::Read(Ok(mut read))) => {
                read.upto = read.upto.or(upto);
                if self.has_missed(&read, &lists) {
                    return vec![Effect::Expired];
                }
                let quiet = self.seen_of(&read, &lists);
                if quiet.is_empty() {
                    return self.decide(&lists, read);
                }
                // What a replica showed may have come to it after it told what changed there: then it is no witness that the
                // client has seen it.
                let witnesses = self.witnesses().map(|teller| (teller.node, self.seen.seen.clone()));
                let again = Effect::List(Selection::Keys(quiet.clone()), witnesses.collect());
                self.phase = Phase::Doubting { lists, read, quiet };
                vec![again]
            }
            (Phase::Doubting { mut lists, read, quiet }, Event::Listed(answers)) => {
                let witnesses =
                    self.tellers.iter().zip(&mut lists).filter(|(teller, _)| knows_marker(teller));
                for ((_, list), later) in witnesses.zip(answers) {
                    // What a replica does not tell counts as changed.
                    let is_told = |key: &SortKey| {
                        let upto = later.as_ref().map(|later| later.upto.as_deref());
                        upto.is_some_and(|upto| upto.is_none_or(|upto| key.as_str() <= upto))
                    };
                    let untold = quiet.iter().filter(|key| !is_told(key)).map(|key| key.as_str().to_owned());
                    list.keys.extend(untold);
                    list.keys.extend(later.into_iter().flat_map(|later| later.keys));
                }
                self.decide(&lists, read)
            }
            (Phase::Storing { page, holders }, Event::Repaired(stored)) => {
                let is_stored =
                    |held: &BTreeSet<NodeId>| self.is_readable(&held.union(&stored).copied().collect());
                if holders.iter().all(is_stored) {
                    return vec![self.show(page)];
                }
                vec![Effect::Unavailable]
            }
            (phase, Event::Listed(_) | Event::Read(_) | Event::Repaired(_)) => {
                self.phase = phase;
                Vec::new()
            }
        }
    }

    fn listed(&mut self, answers: Vec<Option<ChangedKeys>>) -> Vec<Effect> {
        let mut answers = answers.into_iter();
        let mut lists = Vec::new();
        for teller in &self.tellers {
            let list = match &teller.since {
                RowsSince::Recent(keys) => {
                    let keys = keys.iter().filter(|key| self.rest.contains(key)).cloned().collect();
                    Some(ChangedKeys { keys, upto: None })
                }
                RowsSince::Everything | RowsSince::Unseen => answers.next().flatten(),
            };
            let Some(list) = list else { return self.lost(teller.node) };
            lists.push(list);
        }
        let (keys, upto) = changed_anywhere(&lists);
        if keys.is_empty() {
            return vec![self.show_upto(Vec::new(), upto)];
        }
        let mut nodes: Vec<NodeId> = self.tellers.iter().map(|teller| teller.node).collect();
        if is_on(Mutation::MarkerOfReplicasNotRead) {
            nodes.truncate(self.quorums.read.read_quorum);
        }
        self.phase = Phase::Reading { lists, upto };
        vec![Effect::Read(nodes, keys)]
    }

    /// A replica that told what changed does not answer any more: the others do without it, unless the marker covers it.
    fn lost(&mut self, node: NodeId) -> Vec<Effect> {
        let has_pair = self.tellers.iter().any(|teller| teller.node == node && teller.reach.is_some());
        let is_covered = self.is_begun && has_pair && self.quorums.read.nodes.contains(&node);
        self.tellers.retain(|teller| teller.node != node);
        if is_covered || self.readers() < self.quorums.read.read_quorum {
            return vec![Effect::Unavailable];
        }
        self.next_page()
    }

    /// Leaves out what the client has seen, and has enough replicas hold the rest.
    fn decide(&mut self, lists: &[ChangedKeys], read: ItemsRead) -> Vec<Effect> {
        let seen: BTreeSet<SortKey> = self.seen_of(&read, lists).into_iter().collect();
        let is_news = |(key, _): &&Row<'static>| SortKey::new(key).is_ok_and(|key| !seen.contains(&key));
        let news: Vec<Row<'static>> = read.items.iter().filter(is_news).cloned().collect();
        let holders = |(key, item): &Row<'static>| -> BTreeSet<NodeId> {
            let hash = item.state_hash();
            let holds =
                |hashes: &BTreeMap<String, u64>| hashes.get(key.as_ref()).copied().unwrap_or(0) == hash;
            read.hashes.iter().filter(|(_, hashes)| holds(hashes)).map(|(node, _)| *node).collect()
        };
        let mut effects = Vec::new();
        let (mut awaited, mut unsafe_keys) = (Vec::new(), BTreeSet::new());
        let mut now: BTreeMap<NodeId, Vec<(SortKey, Item<'static>)>> = BTreeMap::new();
        let mut later = now.clone();
        for row in news.iter().filter(|_| !is_on(Mutation::ChangesReturnedBeforeTheRepair)) {
            let held = holders(row);
            if !self.is_safe(&held) {
                add(&mut now, self.storers().difference(&held), row, &read.clock);
                unsafe_keys.insert(row.0.as_ref());
                awaited.push(held);
            }
        }
        for row in read.differing.iter().filter(|(key, _)| !unsafe_keys.contains(key.as_ref())) {
            let shown: BTreeSet<NodeId> = read.hashes.iter().map(|(node, _)| *node).collect();
            add(&mut later, shown.difference(&holders(row)), row, &read.clock);
        }
        if !later.is_empty() {
            effects.push(Effect::RepairLater(later.into_iter().collect()));
        }
        let upto = read.upto;
        if awaited.is_empty() {
            effects.push(self.show_upto(news, upto));
            return effects;
        }
        effects.push(Effect::Repair(now.into_iter().collect()));
        let page = self.page(news, upto);
        self.phase = Phase::Storing { page, holders: awaited };
        effects
    }

    /// How many of the replicas that are read have to hold what is shown.
    fn wanted(&self) -> usize {
        self.quorums.read.repair_quorum.min(self.readers())
    }

    /// How many of the replicas that are read take part.
    fn readers(&self) -> usize {
        self.tellers.iter().filter(|teller| self.quorums.read.nodes.contains(&teller.node)).count()
    }

    /// Whether every later read shows what these replicas hold, whichever layout version it goes by.
    fn is_safe(&self, holders: &BTreeSet<NodeId>) -> bool {
        let is_held = |set: &ReplicaSet| set.count(holders) >= set.repair_quorum;
        self.quorums.read.count(holders) >= self.wanted() && self.quorums.others.iter().all(is_held)
    }

    /// Whether it may be shown although no more replicas of the other layout versions take it.
    fn is_readable(&self, holders: &BTreeSet<NodeId>) -> bool {
        let is_enough = |set: &ReplicaSet| set.count(holders) >= set.read_quorum;
        self.quorums.read.count(holders) >= self.wanted() && self.quorums.others.iter().all(is_enough)
    }

    /// Who is to hold what is shown: those that answered just now, and all of a version of which these are too few.
    fn storers(&self) -> BTreeSet<NodeId> {
        let mut storers: BTreeSet<NodeId> = self.tellers.iter().map(|teller| teller.node).collect();
        for set in &self.quorums.others {
            if set.count(&storers) < set.repair_quorum {
                storers.extend(set.nodes.iter());
            }
        }
        storers
    }

    fn show_upto(&mut self, items: Vec<Row<'static>>, upto: Option<String>) -> Effect {
        let page = self.page(items, upto);
        self.show(page)
    }

    fn page(&mut self, items: Vec<Row<'static>>, upto: Option<String>) -> ChangedPage {
        let is_last = upto.is_none();
        if let Some(upto) = upto {
            self.rest.pass(&upto);
        }
        ChangedPage { items, is_last }
    }

    fn show(&mut self, page: ChangedPage) -> Effect {
        self.is_begun = true;
        Effect::Show(page)
    }

    /// The replicas that know what the client has seen there.
    fn witnesses(&self) -> impl Iterator<Item = &Teller> {
        self.tellers.iter().filter(|teller| knows_marker(teller))
    }

    /// Whether a deletion was forgotten after a replica had told of it, and before it was read.
    fn has_missed(&self, read: &ItemsRead, lists: &[ChangedKeys]) -> bool {
        let is_read = |key: &&String| read.upto.as_ref().is_none_or(|upto| *key <= upto);
        let is_gone =
            |key: &String| read.items.binary_search_by(|(shown, _)| shown.as_ref().cmp(key)).is_err();
        let lists = self.tellers.iter().zip(lists).filter(|(teller, _)| knows_marker(teller));
        lists.flat_map(|(_, list)| &list.keys).filter(is_read).any(is_gone)
    }

    /// The items that the client has seen.
    fn seen_of(&self, read: &ItemsRead, lists: &[ChangedKeys]) -> Vec<SortKey> {
        let of = |(teller, changed): (&Teller, _)| {
            let (_, hashes) = read.hashes.iter().find(|(node, _)| *node == teller.node)?;
            Some(Witness { knows_marker: knows_marker(teller), changed, hashes })
        };
        let witnesses: Vec<Witness<'_>> = self.tellers.iter().zip(lists).filter_map(of).collect();
        let is_seen = |(key, item): &&Row<'_>| !is_news(key, item.state_hash(), &witnesses);
        read.items.iter().filter(is_seen).filter_map(|(key, _)| SortKey::new(key).ok()).collect()
    }
}

fn knows_marker(teller: &Teller) -> bool {
    teller.since != RowsSince::Everything
}

fn add<'n>(
    repairs: &mut BTreeMap<NodeId, Vec<(SortKey, Item<'static>)>>,
    nodes: impl Iterator<Item = &'n NodeId>,
    (key, item): &Row<'static>,
    clock: &Context,
) {
    let Ok(key) = SortKey::new(key) else { return };
    let item = filled(item.clone(), clock);
    nodes.for_each(|node| repairs.entry(*node).or_default().push((key.clone(), item.clone())));
}
