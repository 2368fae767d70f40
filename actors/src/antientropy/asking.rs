//! What this node asks for: comparisons that are due, and rounds from their begin to their end.

use super::compare::urgency;
use super::core::EntropyCore;
use super::effect::Effect;
use super::event::{AskId, MergeId, MergeOutcome};
use super::message::{Answer, Question};
use super::progress::{Failure, Progress};
use super::replica::Replica;
use super::round::{Input, Output, Round};
use super::rounds::{Asked, Begun, Running, Waiting};
use super::schedule::{Pair, Urgency};
use super::standing::{Held, Shard};
use crate::ids::NodeId;
use crate::mutation::{Mutation, is_on};
use crate::store::StoreError;

impl EntropyCore {
    /// Starts the comparisons that are due and advances the rounds.
    pub(super) fn tick(&mut self, now_ms: u64, replica: &dyn Replica, effects: &mut Vec<Effect>) {
        self.give_up_the_lost(now_ms);
        // A replica with a full disk could not store what it fetches. Its peers still fetch from it.
        if self.has_room(now_ms, self.me) {
            self.compare_due(now_ms, replica, effects);
        }
        self.resume(now_ms, replica, effects);
        self.begin_rounds(now_ms, effects);
    }

    /// Aborts rounds that timed out, and those of shards that this node or the peer no longer holds.
    fn give_up_the_lost(&mut self, now_ms: u64) {
        let is_held = |pair: &Pair| {
            let shard = self.shards.get(&pair.shard);
            shard.is_some_and(|held| held.standing.is_open() && held.peers.contains(&pair.peer))
        };
        let is_lost = |(pair, running): &(&Pair, &Running)| running.deadline_ms <= now_ms || !is_held(pair);
        let lost: Vec<Pair> = self.rounds.running.iter().filter(is_lost).map(|(pair, _)| *pair).collect();
        let unheld = self.rounds.drop_waiting(is_held);
        for pair in lost.into_iter().chain(unheld) {
            self.give_up(now_ms, pair);
        }
    }

    fn give_up(&mut self, now_ms: u64, pair: Pair) {
        if self.rounds.running.remove(&pair).is_some() {
            self.progress.failures += 1;
            self.progress.consecutive_failures += 1;
            let Pair { shard, peer } = pair;
            self.progress.last_failure = Some(Failure { shard, peer, at_ms: now_ms });
        }
        self.schedule.failed(pair, now_ms, &self.limits);
    }

    /// False while `node` is backed off because its disk was full.
    fn has_room(&self, now_ms: u64, node: NodeId) -> bool {
        self.full.get(&node).is_none_or(|retry_ms| *retry_ms <= now_ms)
    }

    /// `node` refused states because its disk is full: backs off from it.
    pub(super) fn has_no_room(&mut self, now_ms: u64, node: NodeId) {
        self.full.insert(node, now_ms.saturating_add(self.limits.full_pause_ms));
    }

    /// `node` stored states. If its disk was full before, the shards that it missed are compared now.
    pub(super) fn has_room_again(&mut self, node: NodeId) {
        if self.full.remove(&node).is_some() {
            let me = self.me;
            self.schedule.hurry_with(|peer| node == me || peer == node);
        }
    }

    fn begin_rounds(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        while self.has_room_at_work()
            && self.rounds.running.len() < self.limits.begun_max
            && self.pace.is_free(now_ms)
            && self.has_room(now_ms, self.me)
        {
            let Some(begun) = self.rounds.next() else { return };
            // An incomplete replica lacks more than writes in flight, so a recheck would only waste time.
            let Begun { pair, own, theirs, .. } = &begun;
            let pair = *pair;
            let is_patient = own.is_complete && theirs.is_complete;
            let mut round = Round::new(pair.shard, theirs.actor, self.limits.answers, is_patient);
            if !self.has_room(now_ms, pair.peer) {
                round.keep_back();
            }
            // A single round probes whether the disk has space again.
            for node in [pair.peer, self.me] {
                if self.full.contains_key(&node) && self.has_room(now_ms, node) {
                    self.has_no_room(now_ms, node);
                    round.begin_with_one();
                }
            }
            let first = round.begin();
            let waiting = Waiting::Pause { until_ms: u64::MAX };
            let deadline_ms = self.deadline_ms(now_ms);
            self.rounds.running.insert(pair, Running { begun, round, waiting, deadline_ms });
            self.carry_on(now_ms, pair, first, effects);
        }
    }

    /// Whether another round may become active. Paused rounds do not count: a small shard's round is mostly its pause.
    fn has_room_at_work(&self) -> bool {
        let is_at_work = |running: &&Running| !matches!(running.waiting, Waiting::Pause { .. });
        self.rounds.running.values().filter(is_at_work).count() < self.limits.rounds_max
    }

    /// Resumes rounds whose pause is over or that are no longer throttled.
    fn resume(&mut self, now_ms: u64, replica: &dyn Replica, effects: &mut Vec<Effect>) {
        let pairs: Vec<Pair> = self.rounds.running.keys().copied().collect();
        for pair in pairs {
            let (is_free, has_room) = (self.pace.is_free(now_ms), self.has_room_at_work());
            let Some(running) = self.rounds.running.get_mut(&pair) else { continue };
            match &running.waiting {
                Waiting::Pause { until_ms } if *until_ms <= now_ms && has_room => {
                    self.go_on(now_ms, pair, Input::Paused, replica, effects);
                }
                Waiting::Turn(question) if is_free => {
                    let question = question.clone();
                    self.ask(now_ms, pair, question, effects);
                }
                Waiting::Pause { .. } | Waiting::Turn(_) | Waiting::Answer(_) | Waiting::Merge(_) => {}
            }
        }
    }

    /// Handles a response, or the failure of a request.
    pub(super) fn answered(
        &mut self,
        now_ms: u64,
        ask: AskId,
        answer: Option<Answer>,
        bytes: u64,
        replica: &dyn Replica,
        effects: &mut Vec<Effect>,
    ) {
        self.progress.bytes += bytes;
        match self.rounds.asks.remove(&ask) {
            Some(Asked::Compare(sent)) => self.compared_with(now_ms, sent, answer, replica, effects),
            Some(Asked::Round(pair)) => {
                self.pace.spend(now_ms, bytes, answer.as_ref().map_or(0, items_of));
                let is_awaited = self.rounds.running.get(&pair).is_some_and(
                    |running| matches!(running.waiting, Waiting::Answer(awaited) if awaited == ask),
                );
                match &answer {
                    Some(Answer::NoRoom(_)) => self.has_no_room(now_ms, pair.peer),
                    Some(Answer::Pushed(_)) => self.has_room_again(pair.peer),
                    Some(_) | None => {}
                }
                match answer {
                    Some(answer) if is_awaited => {
                        self.go_on(now_ms, pair, Input::Answered(answer), replica, effects);
                    }
                    None if is_awaited => self.give_up(now_ms, pair),
                    // The round has ended, or a newer one has replaced it.
                    Some(_) | None => {}
                }
            }
            Some(Asked::Finish) | None => {}
        }
    }

    /// Handles the outcome of a local round's merge.
    pub(super) fn round_merged(
        &mut self,
        now_ms: u64,
        merge: MergeId,
        outcome: MergeOutcome,
        replica: &dyn Replica,
        effects: &mut Vec<Effect>,
    ) {
        let Some(pair) = self.rounds.merges.remove(&merge) else { return };
        let waits =
            |running: &Running| matches!(running.waiting, Waiting::Merge(awaited) if awaited == merge);
        if !self.rounds.running.get(&pair).is_some_and(waits) {
            return;
        }
        match outcome {
            MergeOutcome::Stored => {
                self.has_room_again(self.me);
                self.go_on(now_ms, pair, Input::Merged, replica, effects);
            }
            MergeOutcome::NoRoom => {
                self.has_no_room(now_ms, self.me);
                self.rounds.running.remove(&pair);
                self.schedule.failed(pair, now_ms, &self.limits);
            }
            MergeOutcome::Failed => self.give_up(now_ms, pair),
        }
    }

    fn go_on(
        &mut self,
        now_ms: u64,
        pair: Pair,
        input: Input,
        replica: &dyn Replica,
        effects: &mut Vec<Effect>,
    ) {
        let deadline_ms = self.deadline_ms(now_ms);
        let Some(running) = self.rounds.running.get_mut(&pair) else { return };
        running.deadline_ms = deadline_ms;
        match running.round.step(input, replica) {
            Ok(Output::Equal) => self.finish(now_ms, pair, replica, effects),
            Ok(output) => self.carry_on(now_ms, pair, output, effects),
            // The store may be readable at the next attempt.
            Err(StoreError::Unreadable(_) | StoreError::Corrupt { .. }) => self.give_up(now_ms, pair),
        }
    }

    fn carry_on(&mut self, now_ms: u64, pair: Pair, output: Output, effects: &mut Vec<Effect>) {
        let merge_id = MergeId(self.next_id());
        let Some(running) = self.rounds.running.get_mut(&pair) else { return };
        match output {
            Output::Ask(question) if self.pace.is_free(now_ms) => self.ask(now_ms, pair, question, effects),
            Output::Ask(question) => running.waiting = Waiting::Turn(question),
            Output::Pause => {
                let until_ms = now_ms.saturating_add(self.limits.recheck_ms);
                running.waiting = Waiting::Pause { until_ms };
            }
            Output::Merge(states) => {
                running.waiting = Waiting::Merge(merge_id);
                self.rounds.merges.insert(merge_id, pair);
                let Pair { shard, peer } = pair;
                effects.push(Effect::Merge { merge: merge_id, shard, from: peer, states });
            }
            Output::Equal | Output::GiveUp => self.give_up(now_ms, pair),
        }
    }

    fn ask(&mut self, now_ms: u64, pair: Pair, question: Question, effects: &mut Vec<Effect>) {
        let ask = AskId(self.next_id());
        let deadline_ms = self.deadline_ms(now_ms);
        if let Some(running) = self.rounds.running.get_mut(&pair) {
            running.waiting = Waiting::Answer(ask);
            running.deadline_ms = deadline_ms;
            self.rounds.asks.insert(ask, Asked::Round(pair));
            effects.push(Effect::Ask { ask, peer: pair.peer, question });
        }
    }

    /// Ends a round whose differences are all merged and durable.
    fn finish(&mut self, now_ms: u64, pair: Pair, replica: &dyn Replica, effects: &mut Vec<Effect>) {
        let Some(Running { mut begun, round, .. }) = self.rounds.running.remove(&pair) else { return };
        if is_on(Mutation::ClockRaisedToTheEndOfTheRound)
            && let Ok(summary) = replica.summary(pair.shard)
        {
            begun.own.committed = summary.committed;
        }
        self.progress.rounds += 1;
        self.progress.consecutive_failures = 0;
        self.progress.items += round.items;
        if round.is_one_sided() && !is_on(Mutation::FullReplicaTakenForEqual) {
            // This replica has everything that the peer has. The reverse is not true, so the peer gets no `Finish`.
            return match self.compared(&begun.outcome(), replica, effects) {
                Ok(false) => self.schedule.waits_for_room(pair, now_ms, &self.limits),
                // Retry soon: this replica still needs a comparison that counts.
                Ok(true) | Err(_) => self.schedule.failed(pair, now_ms, &self.limits),
            };
        }
        self.is_equal(now_ms, &begun.outcome(), replica, effects);
        let ask = AskId(self.next_id());
        self.rounds.asks.insert(ask, Asked::Finish);
        effects.push(Effect::Ask { ask, peer: pair.peer, question: begun.finish() });
    }

    fn deadline_ms(&self, now_ms: u64) -> u64 {
        // Twice the request timeout, so that the request normally times out first.
        now_ms.saturating_add(self.limits.ask_ms.saturating_mul(2))
    }

    /// A snapshot of the counters and queues.
    pub fn progress(&self, now_ms: u64) -> Progress {
        let count = |is: fn(&Shard) -> bool| self.shards.values().filter(|shard| is(shard)).count();
        let (never_compared, oldest) = self.schedule.ages();
        Progress {
            now_ms,
            waiting: self.rounds.waiting(),
            running: self.rounds.running.len(),
            throttled_ms: self.pace.owed_ms(now_ms),
            held: count(|shard| shard.standing.held != Held::Absent),
            receiving: count(|shard| urgency(Some(shard)) == Urgency::Receiving),
            amnesiac: count(|shard| urgency(Some(shard)) == Urgency::Amnesiac),
            dropping: count(|shard| shard.standing.held == Held::Dropping),
            never_compared,
            oldest_ms: oldest.map_or(0, |oldest| now_ms.saturating_sub(oldest)),
            peers: self.schedule.by_peer(now_ms),
            ..self.progress.clone()
        }
    }
}

/// The number of items in a response.
fn items_of(answer: &Answer) -> u64 {
    match answer {
        Answer::Fetched { states, .. } => states.len() as u64,
        Answer::Compared(..)
        | Answer::Segments(..)
        | Answer::Looked(..)
        | Answer::Digests(..)
        | Answer::Pushed(_)
        | Answer::NoRoom(_)
        | Answer::Finished
        | Answer::Declined => 0,
    }
}
