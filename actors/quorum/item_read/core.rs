//! Reads one item at a quorum. One replica sends its state, and the other replicas send a hash of
//! their state.
//!
//! ```text
//! nearest ── state ──┐                 equal: answer
//! second  ── hash  ──┴─▶ compare ──▶ ─┤
//! third   ── hash, if one is late      differ: state of the other ─▶ merge ─▶ read repair ─▶ answer
//! ```
//!
//! Before the merge, each state is *filled*: its replica's shard clock is added to its context. A
//! replica without a row has the empty state, so the writes that its clock covers count as deleted.
//! A replica that does not count towards read quorums is treated as if it had not responded.
//!
//! **How many replicas are queried.** A read quorum contains every acknowledged write. A read may
//! also find a write that was not acknowledged: its client may still be waiting, or may have
//! received an error. Later reads must return that write too, so a *write* quorum must store it.
//! The read therefore queries that many replicas, and repairs the stale replicas before it returns.
//! For an odd number of replicas, both quorums are equal. For an even number, the read continues
//! with a read quorum if no more replicas can be reached. Every read then still includes all
//! acknowledged writes, but an unacknowledged write may appear in one read and not in the next,
//! until the replicas can reach each other again.
//!
//! A replica that fails or is slow to store a repair is replaced by another replica. If fewer than
//! a read quorum store the state after that, the read fails. If enough replicas store it, the read
//! does not wait for the remaining repairs.
//!
//! During a layout change, the same rule applies to every live version. A later read may use the
//! next version's replicas, which may have synced before the value reached the current replicas. A
//! version that is still syncing is sent the repair but is not required
//! ([`troupe_control::layout::Layout::other_sets`]), so a failure of the new nodes makes no data
//! unavailable.

use crate::page::merge::filled;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use troupe_base::ids::NodeId;
use troupe_causality::{Context, Item};
use troupe_control::layout::ReplicaSet;

/// An action that [`ItemRead`] asks its caller to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Ask a replica for its state, and report [`Event::State`] or [`Event::Failed`].
    AskState(NodeId),
    /// Ask a replica for the hash of its state, and report [`Event::Hash`] or [`Event::Failed`].
    AskHash(NodeId),
    /// Report [`Event::Late`] after the hedge delay. At most one timer runs.
    Hedge,
    /// Send the merged state to these replicas as a read repair, and report [`Event::Repaired`] for
    /// each. The read waits until enough repairs have succeeded. More `Repair` effects may follow.
    Repair(Vec<NodeId>, Item<'static>),
    /// Send the merged state to these replicas as a read repair, in the background.
    RepairLater(Vec<NodeId>, Item<'static>),
    /// Return this item to the client. An item without siblings does not exist. This is the last
    /// effect.
    Answer(Item<'static>),
    /// Fail the read, because too few replicas responded. This is the last effect.
    Unavailable,
}

/// An input that the caller reports to [`ItemRead`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A replica that counts towards the quorum returned its state.
    State(NodeId, ReplicaItem),
    /// A replica that counts towards the quorum returned the hash of its state.
    Hash(NodeId, u64),
    /// A replica is unreachable, did not respond, or does not count towards the quorum.
    Failed(NodeId),
    /// The hedge delay has passed.
    Late,
    /// A read repair at this replica has ended. The flag tells whether the replica has durably
    /// stored the state.
    Repaired(NodeId, bool),
}

/// What a queried replica has returned so far.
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
    /// The read quorum: how many replicas must respond.
    needed: usize,
    /// The repair quorum: how many replicas should store the result, if that many are reachable.
    wanted: usize,
    /// The replicas of the other live layout versions.
    others: Vec<ReplicaSet>,
    candidates: VecDeque<NodeId>,
    replicas: BTreeMap<NodeId, Known>,
    is_hedged: bool,
    /// The hash of the merged state that the read returns, once that state is known.
    answer_hash: Option<u64>,
    repairing: Option<Repairing>,
}

/// The result of a read that is waiting for read repair before it is returned.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Repairing {
    merged: Item<'static>,
    replica_nodes: BTreeSet<NodeId>,
    /// The replicas that were sent the repair.
    asked: BTreeSet<NodeId>,
    /// The replicas that were sent the repair and have not responded yet.
    awaited: BTreeSet<NodeId>,
}

impl ItemRead {
    /// Starts a read, and returns it with its first effects. `candidates` are the reachable
    /// replicas of `set`, nearest first. `others` are the replica sets of the other live layout
    /// versions.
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

    /// Handles one event, and returns the effects that the caller must perform.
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

    /// Returns the replicas whose states are included in the read's result. Call this after
    /// [`Effect::Answer`].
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

    /// Returns whether `node` returned exactly the state that is the read's result. Always `false`
    /// until the result is known.
    pub(crate) fn is_answer_of(&self, node: NodeId) -> bool {
        self.answer_hash.is_some()
            && self.replicas.get(&node).and_then(Known::hash) == self.answer_hash
    }

    /// Handles an event while the result is waiting for read repair.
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

        // No repair is in flight and no spare replica is left, so it must be enough that a read
        // quorum stores the state.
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

    /// Picks a spare replica of the read set for the repair, and records it as awaited. Returns
    /// `None` if enough replicas already store the state, or if no spare replica is left.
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

    /// Requests the states or hashes that are still missing, or concludes the read once enough
    /// replicas agree.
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

        // The merged state includes a replica's state if the replica has sent that state, or if its
        // hash equals the merged hash.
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

    /// Concludes the read with `merged`, whose state hash is `hash`. Returns the result immediately
    /// if enough replicas store it, and starts a read repair first otherwise.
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

    /// Returns how many replicas must agree on the merged state: `wanted`, or all reachable
    /// replicas if there are fewer.
    fn expected(&self) -> usize {
        if self.candidates.is_empty() {
            self.wanted.min(self.replicas.len())
        } else {
            self.wanted
        }
    }

    /// Returns how many of `replica_nodes` are read set members that take part in this read.
    fn holding(&self, replica_nodes: &BTreeSet<NodeId>) -> usize {
        self.replicas
            .keys()
            .filter(|node| replica_nodes.contains(node))
            .count()
    }

    /// Returns whether a state that is stored on `replica_nodes` will be returned by every later
    /// read, in any live layout version.
    fn is_safe(&self, replica_nodes: &BTreeSet<NodeId>) -> bool {
        self.holding(replica_nodes) >= self.expected()
            && self.others.iter().all(|set| is_held(set, replica_nodes))
    }

    /// Returns whether `replica_nodes` include a read quorum of every live layout version. That is
    /// enough to return the result when no further repair can succeed.
    fn is_readable(&self, replica_nodes: &BTreeSet<NodeId>) -> bool {
        let is_enough = |set: &ReplicaSet| set.count(replica_nodes) >= set.read_quorum;
        self.holding(replica_nodes) >= self.needed && self.others.iter().all(is_enough)
    }

    /// Requests the full state from each replica whose hash differs from `merged`. If `merged` is
    /// `None` because no state has arrived yet, requests it from one replica only.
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

    /// Queries more replicas until `wanted` replicas are in use or no candidate is left. The first
    /// replica is asked for its state, and the rest for a hash. Fails the read if fewer than a read
    /// quorum remain.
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
                "an answer waits only while a repair is in progress"
            );
        }
    }
}

fn is_held(set: &ReplicaSet, replica_nodes: &BTreeSet<NodeId>) -> bool {
    set.count(replica_nodes) >= set.repair_quorum
}

/// One replica's stored state of an item, together with the shard clock that was stripped from the
/// state's context.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaItem {
    /// The state as it is stored. It is empty if the replica has no row for the item.
    pub item: Item<'static>,
    /// The replica's shard clock, which was read before the item's state.
    pub clock: Context,
}

impl ReplicaItem {
    /// Merges the replicas' states, after adding each replica's shard clock to its state's context.
    /// Returns `None` if `states` is empty. No value is copied.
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
