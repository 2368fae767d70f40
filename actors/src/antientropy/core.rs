//! The decisions of anti-entropy: which shard is compared with whom, what follows, and what others are answered.

use super::bounds::EntropyLimits;
use super::effect::Effect;
use super::event::{EntropyView, Event, Hurry, MergeId, RequestId};
use super::message::{Began, Side};
use super::pace::Pace;
use super::progress::Progress;
use super::replica::Replica;
use super::rounds::{Outcome, Rounds};
use super::schedule::Schedule;
use super::standing::{Counterpart, Held, Shard};
use crate::ids::{NodeId, ShardIndex};
use crate::shard::{PeerSide, RoundEnd};
use crate::store::StoreError;
use std::collections::{BTreeMap, BTreeSet};

/// The state machine of anti-entropy on one node.
pub struct EntropyCore {
    pub(super) me: NodeId,
    pub(super) boot: u64,
    pub(super) limits: EntropyLimits,
    /// A logical clock that counts events. A comparison proves nothing about events after its start.
    pub(super) moment: u64,
    pub(super) shards: BTreeMap<ShardIndex, Shard>,
    pub(super) schedule: Schedule,
    pub(super) rounds: Rounds,
    pub(super) pace: Pace,
    /// Peers' pushes that are being merged.
    pub(super) pushes: BTreeMap<MergeId, (RequestId, ShardIndex)>,
    pub(super) next_id: u64,
    pub(super) progress: Progress,
    /// Nodes with a full disk (possibly this one), and when each is tried again.
    pub(super) full: BTreeMap<NodeId, u64>,
    /// For each layout version, the moment since which all nodes write by it.
    acked_at: BTreeMap<u64, u64>,
    /// For each peer, the moment since which it has voided the acknowledgements from before this node's last data loss.
    voided_at: BTreeMap<NodeId, u64>,
}

impl EntropyCore {
    /// Anti-entropy of node `me`. `boot` tells this run of the process from others; `held` is what the rows of the shards
    /// say, those that are absent left out.
    pub fn new(
        me: NodeId,
        boot: u64,
        limits: EntropyLimits,
        held: impl IntoIterator<Item = (ShardIndex, Held)>,
    ) -> EntropyCore {
        let shards = held.into_iter().map(|(shard, held)| (shard, Shard::new(held))).collect();
        EntropyCore {
            me,
            boot,
            limits,
            moment: 0,
            shards,
            schedule: Schedule::default(),
            rounds: Rounds::default(),
            pace: Pace::new(limits.rate),
            pushes: BTreeMap::new(),
            next_id: 0,
            progress: Progress::default(),
            full: BTreeMap::new(),
            acked_at: BTreeMap::new(),
            voided_at: BTreeMap::new(),
        }
    }

    /// Handles one event. `now_ms` is the caller's monotonic clock.
    pub fn step(&mut self, now_ms: u64, event: Event, replica: &dyn Replica) -> Vec<Effect> {
        self.moment += 1;
        let mut effects = Vec::new();
        match event {
            Event::Tick => self.tick(now_ms, replica, &mut effects),
            Event::Layout(view) => self.laid_out(view, &mut effects),
            Event::Link { peer, is_up } => self.schedule.link(peer, is_up),
            Event::Answered { ask, answer, bytes } => {
                self.answered(now_ms, ask, answer, bytes, replica, &mut effects);
            }
            Event::Asked { request, from, question } => {
                self.asked(now_ms, request, from, question, replica, &mut effects);
            }
            Event::Merged { merge, outcome } => {
                self.merged(now_ms, merge, outcome, replica, &mut effects);
            }
            Event::Removed(shard) => self.removed(shard, &mut effects),
            Event::LostMemory(shards) => self.lost_memory(&shards, &mut effects),
            Event::Voided { peer } => _ = self.voided_at.entry(peer).or_insert(self.moment),
            Event::Rate(rate) => self.pace.set_rate(rate),
            Event::Hurry(what) => self.hurry(what),
            Event::MemoryIsBack(shards) => self.memory_is_back(&shards, &mut effects),
        }
        effects
    }

    /// Whether this node's copy of the shard counts in a read quorum.
    pub fn is_complete(&self, shard: ShardIndex) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.standing.is_complete())
    }

    /// How the shard is held.
    pub fn held(&self, shard: ShardIndex) -> Held {
        self.shards.get(&shard).map_or(Held::Absent, |shard| shard.standing.held)
    }

    /// What follows from what the rest of the node knows of its memory: which shards wait for comparisons after a loss, and
    /// which peers `voided` what this node acknowledged before it. Each of the events is to be stepped. To be asked at
    /// least once a second.
    pub fn look_at_memory(
        &self,
        is_amnesiac: impl Fn(ShardIndex) -> bool,
        voided: impl IntoIterator<Item = NodeId>,
    ) -> Vec<Event> {
        let (mut lost, mut back) = (BTreeSet::new(), BTreeSet::new());
        for (shard, held) in &self.shards {
            match (held.standing.held, is_amnesiac(*shard)) {
                (Held::Live(_), true) => _ = lost.insert(*shard),
                (Held::Amnesiac(_), false) => _ = back.insert(*shard),
                (Held::Absent | Held::Receiving | Held::Dropping, _)
                | (Held::Live(_), false)
                | (Held::Amnesiac(_), true) => {}
            }
        }
        let lost = (!lost.is_empty()).then_some(Event::LostMemory(lost));
        let back = (!back.is_empty()).then_some(Event::MemoryIsBack(back));
        let voided = voided.into_iter().map(|peer| Event::Voided { peer });
        lost.into_iter().chain(back).chain(voided).collect()
    }

    fn laid_out(&mut self, mut view: EntropyView, effects: &mut Vec<Effect>) {
        let is_acked_anew = !self.acked_at.contains_key(&view.acked);
        self.acked_at.entry(view.acked).or_insert(self.moment);
        let waits_for = self.shards.values().filter_map(|shard| shard.standing.gained_with()).min();
        self.acked_at.retain(|version, _| *version >= waits_for.unwrap_or(view.acked).min(view.acked));
        for shard in view.shards.keys() {
            self.shards.entry(*shard).or_insert_with(|| Shard::new(Held::Absent));
        }
        for (index, shard) in &mut self.shards {
            shard.view = view.shards.remove(index).unwrap_or_default();
            shard.peers = shard.view.peers(self.me);
            if shard.standing.laid_out(self.me, &shard.view) {
                effects.push(Effect::Hold { shard: *index, held: shard.standing.held });
            }
            // This also resumes a removal that a restart interrupted.
            if shard.standing.held == Held::Dropping && !shard.is_being_removed {
                shard.is_being_removed = true;
                effects.push(Effect::Remove { shard: *index });
            }
        }
        self.schedule.laid_out(&self.shards);
        if is_acked_anew {
            // Comparisons now count for gained shards.
            self.schedule.hurry(|shard| {
                self.shards.get(&shard).is_some_and(|held| held.standing.gained_with().is_some())
            });
        }
    }

    fn hurry(&mut self, what: Hurry) {
        if what == Hurry::Anew {
            // The next tick aborts them as timed out.
            self.rounds.running.values_mut().for_each(|round| round.deadline_ms = 0);
        }
        let is_complete = |shard| self.shards.get(&shard).is_some_and(|held| held.standing.is_complete());
        self.schedule.hurry(|shard| what != Hurry::Incomplete || !is_complete(shard));
    }

    fn removed(&mut self, index: ShardIndex, effects: &mut Vec<Effect>) {
        let Some(shard) = self.shards.get_mut(&index) else { return };
        shard.standing.removed();
        shard.is_being_removed = false;
        // The layout may have assigned the shard to this node again.
        if shard.standing.laid_out(self.me, &shard.view) {
            effects.push(Effect::Hold { shard: index, held: shard.standing.held });
        }
        self.schedule.laid_out(&self.shards);
    }

    fn lost_memory(&mut self, shards: &BTreeSet<ShardIndex>, effects: &mut Vec<Effect>) {
        for (index, shard) in self.shards.iter_mut().filter(|(index, _)| shards.contains(index)) {
            if shard.standing.forget(self.me, &shard.view, self.moment) {
                effects.push(Effect::Hold { shard: *index, held: shard.standing.held });
            }
        }
        self.voided_at.clear();
        self.schedule.hurry(|_| true);
    }

    fn memory_is_back(&mut self, shards: &BTreeSet<ShardIndex>, effects: &mut Vec<Effect>) {
        for (index, shard) in self.shards.iter_mut().filter(|(index, _)| shards.contains(index)) {
            if shard.standing.stop_waiting(self.me, &shard.view) {
                effects.push(Effect::Hold { shard: *index, held: shard.standing.held });
            }
        }
    }

    /// This replica's side at the start of a comparison; `None` if the shard is not served.
    pub(super) fn side(&self, shard: ShardIndex, replica: &dyn Replica) -> Result<Option<Side>, StoreError> {
        let Some(held) = self.shards.get(&shard).filter(|shard| shard.standing.is_open()) else {
            return Ok(None);
        };
        let summary = replica.summary(shard)?;
        Ok(Some(Side {
            actor: summary.actor,
            committed: summary.committed,
            is_complete: summary.may_vote && held.standing.is_complete(),
            digest: summary.digest,
            learned: summary.learned,
            under_way: summary.under_way,
            wants_clock: false,
            clock: None,
        }))
    }

    /// Records a comparison whose differences are all merged and durable here. Returns whether this replica still needs
    /// a comparison with the same peer, which may count soon.
    pub(super) fn compared(
        &mut self,
        outcome: &Outcome,
        replica: &dyn Replica,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, StoreError> {
        let Outcome { shard: index, peer, own, theirs, began, is_answer } = outcome;
        let (index, peer, began) = (*index, *peer, *began);
        let Some(shard) = self.shards.get_mut(&index) else { return Ok(false) };
        if replica.summary(index)?.actor != own.actor {
            return Ok(false);
        }
        let acked_at = |version: u64| self.acked_at.range(version..).map(|(_, at)| *at).min();
        let since = match shard.standing.held {
            Held::Receiving | Held::Live(_) => shard.standing.gained_with().and_then(acked_at),
            Held::Amnesiac(_) => self.voided_at.get(&peer).copied(),
            Held::Absent | Held::Dropping => None,
        };
        effects.push(Effect::RoundStored {
            shard: index,
            end: RoundEnd {
                began: own.learned,
                side: PeerSide {
                    peer,
                    actor: theirs.actor,
                    committed: theirs.committed,
                    is_complete: theirs.is_complete,
                },
                others: shard.peers.clone(),
                under_way: own.under_way.union(&theirs.under_way).copied().collect(),
                is_answer: *is_answer,
                clock: theirs.clock.clone().unwrap_or_default(),
            },
        });
        // An incomplete replica also needs the peer's clock: only the clock covers collected tombstones.
        let counts_since = since.filter(|_| *is_answer && (own.is_complete || theirs.clock.is_some()));
        let with = Counterpart { peer, is_whole: theirs.is_complete, began };
        if shard.standing.compared(with, self.me, &shard.view, counts_since) {
            effects.push(Effect::Hold { shard: index, held: shard.standing.held });
        }
        Ok(since.is_some() && shard.standing.waits_for(peer, self.me, &shard.view))
    }

    pub(super) fn began(&self) -> Began {
        Began { boot: self.boot, moment: self.moment }
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}
