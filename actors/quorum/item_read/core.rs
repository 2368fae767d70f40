//! Reads one item at a quorum. One replica sends its state; the others send a hash of theirs.
//!
//! ```text
//! nearest ── state ──┐                 equal: answer
//! second  ── hash  ──┴─▶ compare ──▶ ─┤
//! third   ── hash, if one is late      differ: state of the other ─▶ merge ─▶ read repair ─▶ answer
//! ```
//!
//! States are filled with their shard clocks before the merge. A replica without a row has the
//! empty state, so dots that its clock covers count as deleted. A replica that may not vote is
//! treated as if it had not answered.
//!
//! **How many replicas are asked.** A read quorum contains every acknowledged write. A read may
//! also find a write that was not acknowledged: its client may still be waiting, or may have
//! received an error. Later reads must return that write too, so a *write* quorum must hold it. The
//! read therefore asks that many replicas, and repairs the stale ones before it answers. For an odd
//! number of replicas both quorums are equal. For an even number the read continues with a read
//! quorum if no more can be reached. Acknowledged writes are then still in every read, but an
//! unacknowledged one may be in one read and not in the next, until the replicas reach each other
//! again.
//!
//! A replica that fails or is slow to store a repair is replaced by another. If fewer than a read
//! quorum hold the state after that, the read fails. If enough replicas hold it, the answer does
//! not wait for the repair of the others.
//!
//! During a layout change the same rule applies to every live version. A later read may use the
//! next version's replicas, which may have synced before the value reached the current ones. An
//! incomplete version is asked but not required ([`troupe_control::layout::Layout::other_sets`]),
//! so the death of new nodes takes no data offline.

use crate::page::merge::filled;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use troupe_base::ids::NodeId;
use troupe_causality::{Context, Item};
use troupe_control::layout::ReplicaSet;

/// What the shell must do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Ask a replica for its state, and report [`Event::State`] or [`Event::Failed`].
    AskState(NodeId),
    /// Ask a replica for the hash of its state, and report [`Event::Hash`] or [`Event::Failed`].
    AskHash(NodeId),
    /// Report [`Event::Late`] after the hedge delay. At most one timer runs.
    Hedge,
    /// Send the state to these replicas, and report [`Event::Repaired`] for each. The answer waits
    /// for as many as it needs. More `Repair` effects may follow.
    Repair(Vec<NodeId>, Item<'static>),
    /// Send the state to these replicas without waiting.
    RepairLater(Vec<NodeId>, Item<'static>),
    /// Answer with this item. An item without siblings does not exist. This is the last effect.
    Answer(Item<'static>),
    /// Too few replicas answered. This is the last effect.
    Unavailable,
}

/// What the shell reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A voting replica returned its state.
    State(NodeId, ReplicaItem),
    /// A voting replica returned its state hash.
    Hash(NodeId, u64),
    /// A replica cannot be asked, did not answer, or may not vote.
    Failed(NodeId),
    /// The hedge delay has passed.
    Late,
    /// Whether a replica holds the state now, durably.
    Repaired(NodeId, bool),
}

/// What is known of one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Known {
    Asked,
    Hash(u64),
    State(ReplicaItem),
}

impl Known {
    fn hash(&self) -> Option<u64> {
        match self {
            Known::Asked => None,
            Known::Hash(hash) => Some(*hash),
            Known::State(state) => Some(state.item.state_hash()),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemRead {
    /// How many replicas must answer.
    needed: usize,
    /// How many replicas should hold the result, if they can be reached.
    wanted: usize,
    /// The replicas of the other live layout versions.
    others: Vec<ReplicaSet>,
    candidates: VecDeque<NodeId>,
    replicas: BTreeMap<NodeId, Known>,
    is_hedged: bool,
    /// The state hash of the answer, once it is known.
    answer_hash: Option<u64>,
    repairing: Option<Repairing>,
}

/// An answer that waits for a repair.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Repairing {
    merged: Item<'static>,
    replica_nodes: BTreeSet<NodeId>,
    /// Replicas that were asked to merge it.
    asked: BTreeSet<NodeId>,
    /// Those of them that have not answered.
    awaited: BTreeSet<NodeId>,
}

impl ItemRead {
    /// Begins a read at `candidates`: the replicas of `set` that can be reached, the nearest first.
    /// `others` are the sets of the other live layout versions.
    pub fn start(
        candidates: Vec<NodeId>,
        set: &ReplicaSet,
        others: Vec<ReplicaSet>,
    ) -> (ItemRead, Vec<Effect>) {
        let mut read = ItemRead {
            needed: set.read_quorum,
            wanted: set.repair_quorum,
            others,
            candidates: candidates.into(),
            replicas: BTreeMap::new(),
            is_hedged: false,
            answer_hash: None,
            repairing: None,
        };

        let mut effects = Vec::new();
        read.fill_up(&mut effects);
        if effects.last() != Some(&Effect::Unavailable) {
            effects.push(Effect::Hedge);
        }
        (read, effects)
    }

    /// Handles one event.
    pub fn step(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        if let Some(repairing) = self.repairing.take() {
            return self.repaired(repairing, &event);
        }

        match event {
            Event::State(node, item) => _ = self.replicas.insert(node, Known::State(item)),
            Event::Hash(node, hash) => {
                if self.replicas.get(&node) == Some(&Known::Asked) {
                    self.replicas.insert(node, Known::Hash(hash));
                }
            }
            Event::Failed(node) => _ = self.replicas.remove(&node),
            Event::Late if !self.is_hedged => {
                self.is_hedged = true;
                self.ask_next(&mut effects);
                return effects;
            }
            Event::Late | Event::Repaired(..) => return effects,
        }

        self.proceed(&mut effects);
        self.assert_invariants();
        effects
    }

    /// After [`Effect::Answer`]: the replicas whose states the answer includes.
    pub fn readers(&self) -> Vec<NodeId> {
        let is_included = |known: &Known| match known {
            Known::Asked => false,
            Known::Hash(hash) => Some(*hash) == self.answer_hash,
            Known::State(_) => true,
        };
        self.replicas
            .iter()
            .filter(|(_, known)| is_included(known))
            .map(|(node, _)| *node)
            .collect()
    }

    /// After [`Effect::Answer`]: whether the replica returned the very state that is the answer.
    pub(crate) fn is_answer_of(&self, node: NodeId) -> bool {
        self.answer_hash.is_some()
            && self.replicas.get(&node).and_then(Known::hash) == self.answer_hash
    }

    /// Handles an event while the answer waits for its repair.
    fn repaired(&mut self, mut repairing: Repairing, event: &Event) -> Vec<Effect> {
        let needs_another = match event {
            Event::Repaired(node, is_durable) if repairing.awaited.contains(node) => {
                repairing.awaited.remove(node);
                if *is_durable {
                    repairing.replica_nodes.insert(*node);
                }
                if self.is_safe(&repairing.replica_nodes) {
                    debug_assert!(
                        self.holding(&repairing.replica_nodes) >= self.needed,
                        "a read quorum holds an answer"
                    );
                    return vec![Effect::Answer(repairing.merged)];
                }
                repairing.awaited.is_empty()
            }
            Event::Late if !self.is_hedged => {
                self.is_hedged = true;
                true
            }
            // Other late events have no effect.
            _ => false,
        };

        let another = if needs_another {
            self.stand_in(&mut repairing)
        } else {
            None
        };

        // No repair is outstanding and no replica can stand in, so a read quorum of holders has to
        // do.
        if repairing.awaited.is_empty() {
            let is_returned = self.is_readable(&repairing.replica_nodes);
            return vec![if is_returned {
                Effect::Answer(repairing.merged)
            } else {
                Effect::Unavailable
            }];
        }

        let effects = another.map(|node| Effect::Repair(vec![node], repairing.merged.clone()));
        self.repairing = Some(repairing);
        self.assert_invariants();
        effects.into_iter().collect()
    }

    /// Picks a replica of the read set that has not been sent the repair yet, unless enough
    /// replicas hold the state.
    fn stand_in(&mut self, repairing: &mut Repairing) -> Option<NodeId> {
        if self.holding(&repairing.replica_nodes) >= self.wanted {
            return None;
        }
        let is_free = |node: &&NodeId| {
            !repairing.asked.contains(node) && !repairing.replica_nodes.contains(node)
        };
        let node = self
            .replicas
            .keys()
            .find(is_free)
            .copied()
            .or_else(|| self.candidates.pop_front())?;
        self.replicas.entry(node).or_insert(Known::Asked);
        repairing.asked.insert(node);
        repairing.awaited.insert(node);
        Some(node)
    }

    /// Asks for what is still missing, or concludes the read once enough replicas agree.
    fn proceed(&mut self, effects: &mut Vec<Effect>) {
        self.fill_up(effects);
        if effects.last() == Some(&Effect::Unavailable) {
            return;
        }
        let expected = self.expected();
        let has_answered = |known: &&Known| **known != Known::Asked;
        if self.replicas.values().filter(has_answered).count() < expected {
            return;
        }

        let states = self.replicas.values().filter_map(|known| match known {
            Known::State(item) => Some(item),
            Known::Asked | Known::Hash(_) => None,
        });
        let Some(merged) = ReplicaItem::merge_all(states) else {
            return self.ask_missing_state(None, effects);
        };

        // The merge includes a replica's state if the replica has sent it, or has the merge's hash.
        let hash = merged.state_hash();
        let has_state = |known: &Known| matches!(known, Known::State(_));
        let agrees = |known: &Known| has_state(known) || *known == Known::Hash(hash);
        let agreeing = self.replicas.values().filter(|known| agrees(known)).count();
        if agreeing < expected {
            return self.ask_missing_state(Some(hash), effects);
        }

        let merged = merged.into_owned();
        self.conclude(merged, hash, effects);
    }

    /// Answers with `merged`, whose state hash is `hash`, or first repairs until enough replicas
    /// hold it.
    fn conclude(&mut self, merged: Item<'static>, hash: u64, effects: &mut Vec<Effect>) {
        self.answer_hash = Some(hash);
        let behind: Vec<NodeId> = self
            .replicas
            .iter()
            .filter(
                |(_, known)| matches!(known, Known::State(item) if item.item.state_hash() != hash),
            )
            .map(|(node, _)| *node)
            .collect();
        debug_assert!(
            self.readers().len() >= self.needed,
            "an answer includes a read quorum"
        );
        let replica_nodes = self
            .replicas
            .keys()
            .copied()
            .filter(|node| self.is_answer_of(*node));
        let replica_nodes: BTreeSet<NodeId> = replica_nodes.collect();

        // A missing item needs no repair in other versions: no later read can return something
        // older.
        if merged.sibling_count() == 0 {
            self.others.clear();
        }
        if !self.is_safe(&replica_nodes) {
            let lacking = self
                .others
                .iter()
                .filter(|set| !is_held(set, &replica_nodes));
            let lacking = lacking
                .flat_map(|set| set.nodes.iter())
                .filter(|node| !replica_nodes.contains(node));
            let awaited: BTreeSet<NodeId> = lacking.copied().chain(behind).collect();
            effects.push(Effect::Repair(
                awaited.iter().copied().collect(),
                merged.clone(),
            ));
            self.repairing = Some(Repairing {
                merged,
                replica_nodes,
                asked: awaited.clone(),
                awaited,
            });
            return;
        }

        debug_assert!(
            replica_nodes.len() >= self.needed,
            "a read quorum holds an answer"
        );
        if !behind.is_empty() {
            effects.push(Effect::RepairLater(behind, merged.clone()));
        }
        effects.push(Effect::Answer(merged));
    }

    /// How many replicas must agree on the merged state: `wanted`, or all reachable ones if there
    /// are fewer.
    fn expected(&self) -> usize {
        if self.candidates.is_empty() {
            self.wanted.min(self.replicas.len())
        } else {
            self.wanted
        }
    }

    /// How many of the replicas that were read are among these.
    fn holding(&self, replica_nodes: &BTreeSet<NodeId>) -> usize {
        self.replicas
            .keys()
            .filter(|node| replica_nodes.contains(node))
            .count()
    }

    /// Whether these holders are enough for every later read to return the state, in any live
    /// layout version.
    fn is_safe(&self, replica_nodes: &BTreeSet<NodeId>) -> bool {
        self.holding(replica_nodes) >= self.expected()
            && self.others.iter().all(|set| is_held(set, replica_nodes))
    }

    /// Whether these holders are enough to answer when no further repair succeeds.
    fn is_readable(&self, replica_nodes: &BTreeSet<NodeId>) -> bool {
        let is_enough = |set: &ReplicaSet| set.count(replica_nodes) >= set.read_quorum;
        self.holding(replica_nodes) >= self.needed && self.others.iter().all(is_enough)
    }

    /// Fetches the states whose hash differs from `merged`, or one state if there is none yet.
    fn ask_missing_state(&mut self, merged: Option<u64>, effects: &mut Vec<Effect>) {
        let missing = |known: &Known| matches!(known, Known::Hash(hash) if Some(*hash) != merged);
        let mut missing: Vec<NodeId> = self
            .replicas
            .iter()
            .filter(|(_, known)| missing(known))
            .map(|(node, _)| *node)
            .collect();
        if merged.is_none() {
            missing.truncate(1);
        }
        for node in missing {
            self.replicas.insert(node, Known::Asked);
            effects.push(Effect::AskState(node));
        }
    }

    /// Asks replicas until `wanted` are in use or none is left. The first is asked for its state.
    fn fill_up(&mut self, effects: &mut Vec<Effect>) {
        while self.replicas.len() < self.wanted && self.ask_next(effects) {}
        if self.replicas.len() < self.needed {
            effects.push(Effect::Unavailable);
        }
    }

    fn ask_next(&mut self, effects: &mut Vec<Effect>) -> bool {
        let Some(node) = self.candidates.pop_front() else {
            return false;
        };
        let asks_state = self.replicas.is_empty();
        self.replicas.insert(node, Known::Asked);
        effects.push(if asks_state {
            Effect::AskState(node)
        } else {
            Effect::AskHash(node)
        });
        true
    }

    fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        debug_assert!(
            self.replicas.len() >= self.wanted || self.candidates.is_empty(),
            "a replica that fails is replaced while there is another"
        );
        if let Some(repairing) = &self.repairing {
            debug_assert!(
                self.answer_hash.is_some(),
                "the answer is fixed before its repair"
            );
            debug_assert!(
                !repairing.awaited.is_empty() && repairing.awaited.is_subset(&repairing.asked),
                "an answer waits only while a repair is under way"
            );
        }
    }
}

fn is_held(set: &ReplicaSet, replica_nodes: &BTreeSet<NodeId>) -> bool {
    set.count(replica_nodes) >= set.repair_quorum
}

/// A replica's state of an item and the shard clock that the state was stripped by.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaItem {
    /// The state as it is stored; empty if the replica has no row of it.
    pub item: Item<'static>,
    /// The replica's shard clock, read before its state.
    pub clock: Context,
}

impl ReplicaItem {
    /// The join of the states, each filled with its clock; `None` if there is none. No value is
    /// copied.
    pub fn merge_all<'r>(states: impl IntoIterator<Item = &'r ReplicaItem>) -> Option<Item<'r>> {
        let filled = states
            .into_iter()
            .map(|state| filled(state.item.borrowed(), &state.clock));
        filled.reduce(|mut merged, other| {
            merged.merge(&other);
            merged
        })
    }
}
