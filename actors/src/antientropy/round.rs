//! The state machine of a round, on the initiator's side.
//!
//! ```text
//! Segments ─▶ List (again into runs of items that differ) ─▶ a pause ─▶ Digests ─▶ Fetch ─▶ merge here
//!                ▲                                                                            │
//!                └──────────────── the next spans ◀─────────── Push ◀──────────────────────────┘
//! ```
//!
//! The initiator keeps all state; the responder keeps none. If the responder's actor id changes, it may have lost data
//! that it reported earlier, so the round is aborted.

use super::answer::{AnswerLimits, states};
use super::differing::{Differing, differing};
use super::message::{Answer, Question};
use super::repair::{Page, Suspect, merge_here, merge_there};
use super::replica::{Found, Replica};
use super::span::Span;
use crate::ids::{ActorId, ItemKey, ShardIndex};
use crate::limits::{ENTROPY_KEYS_MAX, ENTROPY_SPANS_MAX, SHARD_SEGMENTS};
use crate::shard::States;
use crate::store::StoreError;
use std::collections::VecDeque;

/// The inputs of a round.
#[derive(Debug)]
pub(super) enum Input {
    /// The peer responded.
    Answered(Answer),
    /// The pause is over.
    Paused,
    /// The states of [`Output::Merge`] are durable.
    Merged,
}

/// The next step of a round. There is always exactly one.
#[derive(Debug)]
pub(super) enum Output {
    /// Send a request to the peer.
    Ask(Question),
    /// Pause, so that writes in flight can arrive.
    Pause,
    /// Merge into the local shard, then report [`Input::Merged`].
    Merge(States),
    /// No differences are left.
    Equal,
    /// Abort: the peer's actor id changed, or it broke the protocol.
    GiveUp,
}

enum Phase {
    Segments,
    Look(Vec<Span>),
    Pause,
    Digests(Vec<Suspect>),
    Fetch(Vec<Suspect>),
    Merge(Page),
    Push,
}

/// A running round.
pub(super) struct Round {
    shard: ShardIndex,
    /// The peer's actor id when the round began.
    theirs: ActorId,
    limits: AnswerLimits,
    /// Whether differences are rechecked after a pause, to skip writes in flight.
    is_patient: bool,
    phase: Phase,
    spans: VecDeque<Span>,
    /// Items that differed in a listing.
    suspects: Vec<Suspect>,
    /// Items that still differed at the recheck.
    differing: VecDeque<Suspect>,
    /// Items that were merged here and that the peer may lack.
    to_push: VecDeque<Suspect>,
    /// The peer's disk is full: the round fetches and does not push.
    is_one_sided: bool,
    /// The most items per fetch or push.
    page: usize,
    pub(super) items: u64,
}

impl Round {
    /// A round for `shard` with a peer whose actor id is `theirs`.
    pub(super) fn new(shard: ShardIndex, theirs: ActorId, limits: AnswerLimits, is_patient: bool) -> Round {
        Round {
            shard,
            theirs,
            limits,
            is_patient,
            phase: Phase::Segments,
            spans: VecDeque::new(),
            suspects: Vec::new(),
            differing: VecDeque::new(),
            to_push: VecDeque::new(),
            is_one_sided: false,
            page: ENTROPY_KEYS_MAX,
            items: 0,
        }
    }

    /// Stops pushing for the rest of the round.
    pub(super) fn keep_back(&mut self) {
        self.is_one_sided = true;
    }

    /// Starts with a single item, because one of the two disks was full recently.
    pub(super) fn begin_with_one(&mut self) {
        self.page = 1;
    }

    /// Whether the peer may still lack items when the round ends. This replica has all of the peer's.
    pub(super) fn is_one_sided(&self) -> bool {
        self.is_one_sided
    }

    /// The first step.
    pub(super) fn begin(&self) -> Output {
        Output::Ask(Question::Segments(self.shard))
    }

    /// Handles one input and returns the next step.
    pub(super) fn step(&mut self, input: Input, replica: &dyn Replica) -> Result<Output, StoreError> {
        let phase = std::mem::replace(&mut self.phase, Phase::Push);
        match (input, phase) {
            (Input::Answered(answer), phase) => {
                if answer.actor().is_none_or(|actor| actor != self.theirs) {
                    return Ok(Output::GiveUp);
                }
                self.answered(answer, phase, replica)
            }
            (Input::Paused, Phase::Pause) => Ok(self.look_again()),
            (Input::Merged, Phase::Merge(page)) => {
                self.page = ENTROPY_KEYS_MAX;
                self.items += page.suspects.len() as u64;
                self.to_push.extend(page.suspects);
                self.next(replica)
            }
            (Input::Paused | Input::Merged, _) => Ok(Output::GiveUp),
        }
    }

    fn answered(
        &mut self,
        answer: Answer,
        phase: Phase,
        replica: &dyn Replica,
    ) -> Result<Output, StoreError> {
        match (answer, phase) {
            (Answer::Segments(_, digests), Phase::Segments) => {
                let own = replica.segments(self.shard)?;
                let pairs = own.iter().zip(&digests).take(SHARD_SEGMENTS);
                let differing = (0..=u8::MAX).zip(pairs).filter(|(_, (own, theirs))| own != theirs);
                self.spans.extend(differing.map(|(segment, _)| Span::segment(segment)));
            }
            (Answer::Looked(_, parts), Phase::Look(asked)) => {
                if parts.is_empty() || parts.len() > asked.len() {
                    return Ok(Output::GiveUp);
                }
                let Some(found) = differing(replica, self.shard, asked, parts, self.limits)? else {
                    return Ok(Output::GiveUp);
                };
                self.found(found);
            }
            (Answer::Digests(_, theirs), Phase::Digests(suspects)) => {
                if theirs.len() != suspects.len() {
                    return Ok(Output::GiveUp);
                }
                self.looked_twice(suspects, theirs, replica)?;
            }
            (Answer::Fetched { clock, states, .. }, Phase::Fetch(suspects)) => {
                if states.is_empty() || states.len() > suspects.len() {
                    return Ok(Output::GiveUp);
                }
                return self.fetched(Found { clock, states }, suspects, replica);
            }
            (Answer::Pushed(_), Phase::Push) => self.page = ENTROPY_KEYS_MAX,
            (Answer::NoRoom(_), Phase::Push) => self.keep_back(),
            (
                Answer::Compared(..)
                | Answer::Segments(..)
                | Answer::Looked(..)
                | Answer::Digests(..)
                | Answer::Fetched { .. }
                | Answer::Pushed(_)
                | Answer::NoRoom(_)
                | Answer::Finished
                | Answer::Declined,
                _,
            ) => return Ok(Output::GiveUp),
        }
        self.next(replica)
    }

    fn found(&mut self, found: Differing) {
        self.suspects.extend(found.suspects);
        for span in found.spans.into_iter().rev() {
            self.spans.push_front(span);
        }
    }

    /// Keeps the items that still differ.
    fn looked_twice(
        &mut self,
        suspects: Vec<Suspect>,
        theirs: Vec<Option<u64>>,
        replica: &dyn Replica,
    ) -> Result<(), StoreError> {
        let keys: Vec<ItemKey> = suspects.iter().map(|suspect| suspect.key.clone()).collect();
        let own = replica.digests(self.shard, &keys)?;
        for ((suspect, theirs), own) in suspects.into_iter().zip(theirs).zip(own) {
            if own != theirs {
                self.differing.push_back(Suspect { theirs, ..suspect });
            }
        }
        Ok(())
    }

    fn fetched(
        &mut self,
        theirs: Found,
        mut suspects: Vec<Suspect>,
        replica: &dyn Replica,
    ) -> Result<Output, StoreError> {
        for suspect in suspects.split_off(theirs.states.len()).into_iter().rev() {
            self.differing.push_front(suspect);
        }
        let bytes_max = self.limits.states_bytes;
        let Some(page) = merge_here(replica, self.shard, theirs, suspects, bytes_max)? else {
            return Ok(Output::GiveUp);
        };
        let Page { merge, suspects } = page;
        self.phase = Phase::Merge(Page { merge: None, suspects });
        match merge {
            Some(merge) => Ok(Output::Merge(merge)),
            None => self.step(Input::Merged, replica),
        }
    }

    fn look_again(&mut self) -> Output {
        let suspects = self.suspects.split_off(self.suspects.len().saturating_sub(ENTROPY_KEYS_MAX));
        let keys = suspects.iter().map(|suspect| suspect.key.clone()).collect();
        self.phase = Phase::Digests(suspects);
        Output::Ask(Question::Digests(self.shard, keys))
    }

    /// Chooses the next step. Later stages come first, so that little is held in memory.
    fn next(&mut self, replica: &dyn Replica) -> Result<Output, StoreError> {
        if self.is_one_sided {
            self.to_push.clear();
        }
        while !self.to_push.is_empty() {
            let push = merge_there(replica, self.shard, &mut self.to_push, self.page, |keys| {
                states(replica, self.shard, keys, self.limits)
            })?;
            if let Some(states) = push {
                self.phase = Phase::Push;
                return Ok(Output::Ask(Question::Push(self.shard, states)));
            }
        }
        if !self.differing.is_empty() {
            let page = self.differing.len().min(self.page);
            let suspects: Vec<Suspect> = self.differing.drain(..page).collect();
            let keys = suspects.iter().map(|suspect| suspect.key.clone()).collect();
            self.phase = Phase::Fetch(suspects);
            return Ok(Output::Ask(Question::Fetch(self.shard, keys)));
        }
        let is_full = self.suspects.len() >= self.limits.look_rows;
        if !self.suspects.is_empty() && (is_full || self.spans.is_empty()) {
            if !self.is_patient {
                self.differing.extend(self.suspects.drain(..));
                return self.next(replica);
            }
            self.phase = Phase::Pause;
            return Ok(Output::Pause);
        }
        if self.spans.is_empty() {
            return Ok(Output::Equal);
        }
        let asked: Vec<Span> = self.spans.drain(..self.spans.len().min(ENTROPY_SPANS_MAX)).collect();
        self.phase = Phase::Look(asked.clone());
        Ok(Output::Ask(Question::Look(self.shard, asked)))
    }
}
