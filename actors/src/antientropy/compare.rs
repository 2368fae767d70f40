//! Digests of many shards at once: which replicas are equal, and which differ for longer than a write is under way.

use super::core::EntropyCore;
use super::effect::Effect;
use super::event::AskId;
use super::message::{Answer, Began, Question, Side};
use super::replica::Replica;
use super::rounds::{Asked, Begun, Outcome, Sent};
use super::schedule::{Pair, Urgency};
use super::standing::{Held, Shard};
use crate::ids::{NodeId, ShardIndex};
use crate::mutation::{Mutation, is_on};
use crate::store::StoreError;

impl EntropyCore {
    /// Sends each available peer the digests of the shards that are due.
    pub(super) fn compare_due(&mut self, now_ms: u64, replica: &dyn Replica, effects: &mut Vec<Effect>) {
        let shards = &self.shards;
        let due = self.schedule.due(now_ms, |shard| urgency(shards.get(&shard)));
        for (peer, due) in due {
            let mut sides = Vec::with_capacity(due.len());
            for shard in due {
                match self.asking_side(shard, replica) {
                    Ok(Some(side)) => sides.push((shard, side)),
                    // The shard may be readable at the next attempt.
                    Ok(None) | Err(_) => self.schedule.failed(Pair { shard, peer }, now_ms, &self.limits),
                }
            }
            if sides.is_empty() {
                continue;
            }
            let ask = AskId(self.next_id());
            let sent = Sent { peer, sides: sides.clone(), moment: self.moment };
            self.rounds.asks.insert(ask, Asked::Compare(sent));
            self.schedule.asked(peer, true);
            effects.push(Effect::Ask { ask, peer, question: Question::Compare(sides) });
        }
    }

    /// This node's side of a comparison that it initiates.
    fn asking_side(&self, shard: ShardIndex, replica: &dyn Replica) -> Result<Option<Side>, StoreError> {
        let Some(side) = self.side(shard, replica)? else { return Ok(None) };
        let is_any_away = self.shards.get(&shard).is_some_and(|held| self.schedule.is_any_away(&held.peers));
        let wants_clock = is_any_away || !side.is_complete;
        Ok(Some(Side { wants_clock, ..side }))
    }

    /// Handles the response to a [`Question::Compare`], or its failure.
    pub(super) fn compared_with(
        &mut self,
        now_ms: u64,
        sent: Sent,
        answer: Option<Answer>,
        replica: &dyn Replica,
        effects: &mut Vec<Effect>,
    ) {
        let Sent { peer, sides, moment } = sent;
        self.schedule.asked(peer, false);
        let (their_moment, theirs) = match answer {
            Some(Answer::Compared(their_moment, theirs)) if theirs.len() == sides.len() => {
                (their_moment, theirs)
            }
            Some(_) | None => {
                for (shard, _) in sides {
                    self.schedule.failed(Pair { shard, peer }, now_ms, &self.limits);
                }
                return;
            }
        };
        for ((shard, own), theirs) in sides.into_iter().zip(theirs) {
            let pair = Pair { shard, peer };
            let Some(theirs) = theirs else {
                self.schedule.failed(pair, now_ms, &self.limits);
                continue;
            };
            let is_equal = own.digest == theirs.digest;
            let begun = Begun { pair, own, theirs, own_moment: moment, their_moment };
            if is_equal {
                self.is_equal(now_ms, &begun.outcome(), replica, effects);
            } else {
                self.differs(now_ms, begun, replica, effects);
            }
        }
    }

    fn differs(&mut self, now_ms: u64, begun: Begun, replica: &dyn Replica, effects: &mut Vec<Effect>) {
        if self.schedule.differs(begun.pair, now_ms, &self.limits) {
            if is_on(Mutation::ClockRaisedBeforeTheRound) {
                // A read error is retried by the next comparison.
                let _ = self.compared(&begun.outcome(), replica, effects);
            }
            self.rounds.wait(urgency(self.shards.get(&begun.pair.shard)), begun);
        }
    }

    /// Records that both replicas hold the same durable data, and schedules their next comparison.
    pub(super) fn is_equal(
        &mut self,
        now_ms: u64,
        outcome: &Outcome,
        replica: &dyn Replica,
        effects: &mut Vec<Effect>,
    ) {
        let pair = Pair { shard: outcome.shard, peer: outcome.peer };
        match self.compared(outcome, replica, effects) {
            Ok(is_awaited) => {
                self.progress.comparisons += 1;
                self.schedule.is_equal(pair, now_ms, &self.limits);
                if is_awaited {
                    self.schedule.failed(pair, now_ms, &self.limits);
                }
            }
            Err(_) => self.schedule.failed(pair, now_ms, &self.limits),
        }
    }

    /// Responds to a peer's [`Question::Compare`], and records the shards that are equal.
    pub(super) fn show_sides(
        &mut self,
        now_ms: u64,
        from: NodeId,
        theirs: Vec<(ShardIndex, Side)>,
        replica: &dyn Replica,
        effects: &mut Vec<Effect>,
    ) -> Answer {
        let Began { boot, moment } = self.began();
        let mut sides = Vec::with_capacity(theirs.len());
        for (shard, theirs) in theirs {
            let is_peer = self.shards.get(&shard).is_some_and(|held| held.peers.contains(&from));
            let is_told = is_peer && theirs.wants_clock;
            let clock =
                is_told.then(|| replica.states(shard, &[], 0).ok()).flatten().map(|found| found.clock);
            let own = self.side(shard, replica).ok().flatten().filter(|_| is_peer);
            sides.push(own.clone().map(|own| Side { clock, ..own }));
            let Some(own) = own else { continue };
            let pair = Pair { shard, peer: from };
            if own.digest == theirs.digest {
                // Both hold the same live dots, so each has every dot that the other has committed.
                let outcome = Outcome { shard, peer: from, own, theirs, began: moment, is_answer: false };
                self.is_equal(now_ms, &outcome, replica, effects);
            } else if own.is_complete && !self.full.contains_key(&from) {
                self.schedule.left_to_peer(pair, now_ms, &self.limits);
            }
        }
        Answer::Compared(Began { boot, moment }, sides)
    }
}

/// The priority of a shard's comparisons.
pub(super) fn urgency(shard: Option<&Shard>) -> Urgency {
    let Some(standing) = shard.map(|shard| &shard.standing) else { return Urgency::Turn };
    match standing.held {
        Held::Receiving | Held::Live(_) if standing.gained_with().is_some() => Urgency::Receiving,
        Held::Amnesiac(_) => Urgency::Amnesiac,
        Held::Absent | Held::Receiving | Held::Live(_) | Held::Dropping => Urgency::Turn,
    }
}
