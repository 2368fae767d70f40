//! The state machine of a round, on the initiator's side.
//!
//! ```text
//! Segments ─▶ List (again into runs of items that differ) ─▶ a pause ─▶ Digests ─▶ Fetch ─▶ merge here
//!  ▲   │ once    ▲                                                                            │
//!  │   ▼         └──────────────── the next spans ◀─────────── Push ◀──────────────────────────┘
//!  Copy, page by page
//! ```
//!
//! A replica that is catching up first copies the peer's outcomes of requests, which no digest covers.
//!
//! The initiator keeps all state; the responder keeps none. If the responder's writer id changes, it may have lost data
//! that it reported earlier, so the round is aborted.

use super::copy::{Copying, rest};
use super::diff::{Differences, differing};
use super::merge::{MergePage, Suspect, local_merge, next_push};
use super::responder::{ResponseLimits, states};
use crate::anti_entropy::message::{ComparisonSide, CopiedPage, EntropyRequest, EntropyResponse};
use crate::anti_entropy::replica::{FetchedStates, LocalReplica};
use crate::anti_entropy::span::Span;
use std::collections::VecDeque;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{ItemKey, ShardIndex, WriterId};
use troupe_base::limits::{ENTROPY_KEYS_MAX, ENTROPY_SPANS_MAX, SHARD_SEGMENTS};
use troupe_base::mutation::{Mutation, is_on};
use troupe_shard::States;
use troupe_store::StoreError;
use troupe_store::outcomes::OutcomeSpan;

/// The inputs of a round.
#[derive(Debug)]
pub(crate) enum RoundInput {
    /// The peer responded.
    Answered(EntropyResponse),
    /// The pause is over.
    Paused,
    /// The states of [`RoundOutput::Merge`] are durable.
    Merged,
}

/// The next step of a round. There is always exactly one.
#[derive(Debug)]
pub(crate) enum RoundOutput {
    /// Send a request to the peer.
    Ask(EntropyRequest),
    /// Pause, so that writes in flight can arrive.
    Pause,
    /// Merge into the local shard, then report [`RoundInput::Merged`].
    Merge(States),
    /// Merge a page of a copy into the local shard, and send `next`. A request for another page need not wait for this
    /// merge. Any other request waits until all pages are durable.
    Store { page: States, next: EntropyRequest },
    /// No differences are left.
    Equal,
    /// Abort: the peer's writer id changed, or it broke the protocol.
    Abort,
}

enum RoundPhase {
    Outcomes(OutcomeSpan),
    Segments,
    Copy(Vec<Span>),
    List(Vec<Span>),
    Pause,
    Digests(Vec<Suspect>),
    Fetch(Vec<Suspect>),
    Merge(MergePage),
    Push,
}

/// A running round.
pub(crate) struct Round {
    shard: ShardIndex,
    /// The peer's writer id when the round began.
    theirs: WriterId,
    limits: ResponseLimits,
    /// Whether differences are rechecked after a pause, to skip writes in flight.
    rechecks: bool,
    /// What the next comparison of segments copies.
    copying: Copying,
    /// The segments that were copied, ascending.
    copied: Vec<u8>,
    phase: RoundPhase,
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
    /// Items repaired so far.
    items: u64,
}

impl Round {
    /// A round for `shard` with a peer whose side was `theirs` when the comparison began.
    pub(crate) fn new(
        shard: ShardIndex,
        own: &ComparisonSide,
        theirs: &ComparisonSide,
        limits: ResponseLimits,
    ) -> Round {
        Round {
            shard,
            theirs: theirs.writer,
            limits,
            // An incomplete replica lacks more than writes in flight, so a recheck would only waste time.
            rechecks: own.is_complete && theirs.is_complete,
            copying: Copying::between(own, theirs),
            copied: Vec::new(),
            phase: theirs.outcomes_upto_ms.map_or(RoundPhase::Segments, |upto_ms| {
                RoundPhase::Outcomes(OutcomeSpan { after: None, upto_ms })
            }),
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
    pub(crate) fn stop_pushing(&mut self) {
        self.is_one_sided = true;
    }

    /// Starts with a single item, because one of the two disks was full recently.
    pub(crate) fn begin_with_one(&mut self) {
        (self.page, self.copying) = (1, Copying::Nothing);
    }

    /// Whether the peer may still lack items when the round ends. This replica has all of the peer's.
    pub(crate) fn is_one_sided(&self) -> bool {
        self.is_one_sided
    }

    /// The number of items repaired so far.
    pub(crate) fn items(&self) -> u64 {
        self.items
    }

    /// The first step.
    pub(crate) fn begin(&self) -> RoundOutput {
        RoundOutput::Ask(self.opening_request())
    }

    fn opening_request(&self) -> EntropyRequest {
        if let RoundPhase::Outcomes(span) = self.phase {
            EntropyRequest::Outcomes(self.shard, span)
        } else {
            EntropyRequest::Segments(self.shard)
        }
    }

    /// Handles one input and returns the next step.
    pub(crate) fn step(
        &mut self,
        input: RoundInput,
        replica: &dyn LocalReplica,
    ) -> Result<RoundOutput, StoreError> {
        let phase = std::mem::replace(&mut self.phase, RoundPhase::Push);
        match (input, phase) {
            (RoundInput::Answered(answer), phase) => {
                if answer.writer().is_none_or(|writer| writer != self.theirs) {
                    coverage::reach(Situation::PeerChangesWriterDuringRound);
                    return Ok(RoundOutput::Abort);
                }
                self.answered(answer, phase, replica)
            }
            (RoundInput::Paused, RoundPhase::Pause) => Ok(self.recheck()),
            (RoundInput::Merged, RoundPhase::Merge(page)) => {
                self.page = ENTROPY_KEYS_MAX;
                self.items += page.suspects.len() as u64;
                self.to_push.extend(page.suspects);
                self.next(replica)
            }
            (RoundInput::Paused | RoundInput::Merged, _) => Ok(RoundOutput::Abort),
        }
    }

    fn answered(
        &mut self,
        answer: EntropyResponse,
        phase: RoundPhase,
        replica: &dyn LocalReplica,
    ) -> Result<RoundOutput, StoreError> {
        match (answer, phase) {
            (EntropyResponse::Segments(_, digests), RoundPhase::Segments) => {
                if let Some(copy) = self.compare_segments(&replica.segments(self.shard)?, &digests) {
                    return Ok(RoundOutput::Ask(copy));
                }
            }
            (EntropyResponse::Copied(_, page), RoundPhase::Copy(asked)) => {
                return Ok(self.copied(asked, page));
            }
            (EntropyResponse::Copied(_, page), RoundPhase::Outcomes(asked)) => {
                return Ok(self.outcomes_copied(asked, page));
            }
            (EntropyResponse::Listed(_, parts), RoundPhase::List(asked)) => {
                if parts.is_empty() || parts.len() > asked.len() {
                    return Ok(RoundOutput::Abort);
                }
                let Some(found) = differing(replica, self.shard, asked, parts, self.limits)? else {
                    return Ok(RoundOutput::Abort);
                };
                self.found(found);
            }
            (EntropyResponse::Digests(_, theirs), RoundPhase::Digests(suspects)) => {
                if theirs.len() != suspects.len() {
                    return Ok(RoundOutput::Abort);
                }
                self.rechecked(suspects, theirs, replica)?;
            }
            (EntropyResponse::Fetched { clock, states, .. }, RoundPhase::Fetch(suspects)) => {
                if states.is_empty() || states.len() > suspects.len() {
                    return Ok(RoundOutput::Abort);
                }
                return self.fetched(FetchedStates { clock, states }, suspects, replica);
            }
            (EntropyResponse::Pushed(_), RoundPhase::Push) => self.page = ENTROPY_KEYS_MAX,
            (EntropyResponse::DiskFull(_), RoundPhase::Push) => {
                coverage::reach(Situation::PushRefusedByFullReplica);
                self.stop_pushing();
            }
            (
                EntropyResponse::Compared(..)
                | EntropyResponse::Segments(..)
                | EntropyResponse::Listed(..)
                | EntropyResponse::Digests(..)
                | EntropyResponse::Fetched { .. }
                | EntropyResponse::Copied(..)
                | EntropyResponse::Pushed(_)
                | EntropyResponse::DiskFull(_)
                | EntropyResponse::Finished
                | EntropyResponse::Declined,
                _,
            ) => return Ok(RoundOutput::Abort),
        }
        self.next(replica)
    }

    /// Returns the first request of a copy, if there is anything to copy. Otherwise queues the segments that differ.
    fn compare_segments(&mut self, own: &[u64], theirs: &[u64]) -> Option<EntropyRequest> {
        let pairs = own.iter().zip(theirs).take(SHARD_SEGMENTS);
        let differing = (0..=u8::MAX).zip(pairs).filter(|(_, (own, theirs))| own != theirs);
        let copying = std::mem::replace(&mut self.copying, Copying::Nothing);
        let to_copy = differing.clone().filter(|(_, (own, theirs))| copying.includes(**own, **theirs));
        let to_copy: Vec<u8> = to_copy.map(|(segment, _)| segment).collect();
        if !to_copy.is_empty() {
            let spans = to_copy.iter().copied().map(Span::segment).collect();
            self.copied = to_copy;
            return Some(self.copy(spans));
        }
        for (segment, _) in differing {
            let is_copied = self.copied.binary_search(&segment).is_ok();
            coverage::reach_if(Situation::CopiedSegmentDiffers, || is_copied);
            if !(is_copied && is_on(Mutation::CopyTakenForEqual)) {
                self.spans.push_back(Span::segment(segment));
            }
        }
        None
    }

    fn copy(&mut self, spans: Vec<Span>) -> EntropyRequest {
        self.phase = RoundPhase::Copy(spans.clone());
        EntropyRequest::Copy(self.shard, spans)
    }

    fn copied(&mut self, asked: Vec<Span>, page: CopiedPage) -> RoundOutput {
        let Some(rest) = rest(self.shard, asked, &page) else { return RoundOutput::Abort };
        self.items += page.states.items.len() as u64;
        let next = if rest.is_empty() {
            self.phase = RoundPhase::Segments;
            EntropyRequest::Segments(self.shard)
        } else {
            coverage::reach(Situation::CopyContinues);
            self.copy(rest)
        };
        RoundOutput::Store { page: page.states, next }
    }

    fn outcomes_copied(&mut self, asked: OutcomeSpan, page: CopiedPage) -> RoundOutput {
        let after = page.states.outcomes.recorded.last().map(|(id, _)| *id);
        if !page.states.items.is_empty() || (page.is_cut && after <= asked.after) {
            return RoundOutput::Abort;
        }
        self.phase = if page.is_cut {
            RoundPhase::Outcomes(OutcomeSpan { after, ..asked })
        } else {
            RoundPhase::Segments
        };
        RoundOutput::Store { page: page.states, next: self.opening_request() }
    }

    fn found(&mut self, found: Differences) {
        self.suspects.extend(found.suspects);
        for span in found.spans.into_iter().rev() {
            self.spans.push_front(span);
        }
    }

    /// Keeps the items that still differ.
    fn rechecked(
        &mut self,
        suspects: Vec<Suspect>,
        theirs: Vec<Option<u64>>,
        replica: &dyn LocalReplica,
    ) -> Result<(), StoreError> {
        let keys: Vec<ItemKey> = suspects.iter().map(|suspect| suspect.key.clone()).collect();
        let own = replica.digests(self.shard, &keys)?;
        for ((suspect, theirs), own) in suspects.into_iter().zip(theirs).zip(own) {
            coverage::reach_if(Situation::DifferenceGoneAtRecheck, || own == theirs);
            if own != theirs {
                self.differing.push_back(Suspect { theirs, ..suspect });
            }
        }
        Ok(())
    }

    fn fetched(
        &mut self,
        theirs: FetchedStates,
        mut suspects: Vec<Suspect>,
        replica: &dyn LocalReplica,
    ) -> Result<RoundOutput, StoreError> {
        for suspect in suspects.split_off(theirs.states.len()).into_iter().rev() {
            self.differing.push_front(suspect);
        }
        let bytes_max = self.limits.states_bytes;
        let Some(page) = local_merge(replica, self.shard, theirs, suspects, bytes_max)? else {
            return Ok(RoundOutput::Abort);
        };
        let MergePage { merge, suspects } = page;
        self.phase = RoundPhase::Merge(MergePage { merge: None, suspects });
        match merge {
            Some(merge) => Ok(RoundOutput::Merge(merge)),
            None => self.step(RoundInput::Merged, replica),
        }
    }

    fn recheck(&mut self) -> RoundOutput {
        let suspects = self.suspects.split_off(self.suspects.len().saturating_sub(ENTROPY_KEYS_MAX));
        let keys = suspects.iter().map(|suspect| suspect.key.clone()).collect();
        self.phase = RoundPhase::Digests(suspects);
        RoundOutput::Ask(EntropyRequest::Digests(self.shard, keys))
    }

    /// Chooses the next step. Later stages come first, so that little is held in memory.
    fn next(&mut self, replica: &dyn LocalReplica) -> Result<RoundOutput, StoreError> {
        if self.is_one_sided {
            self.to_push.clear();
        }
        while !self.to_push.is_empty() {
            let push = next_push(replica, self.shard, &mut self.to_push, self.page, |keys| {
                states(replica, self.shard, keys, self.limits)
            })?;
            if let Some(states) = push {
                self.phase = RoundPhase::Push;
                return Ok(RoundOutput::Ask(EntropyRequest::Push(self.shard, states)));
            }
        }
        if !self.differing.is_empty() {
            let page = self.differing.len().min(self.page);
            let suspects: Vec<Suspect> = self.differing.drain(..page).collect();
            let keys = suspects.iter().map(|suspect| suspect.key.clone()).collect();
            self.phase = RoundPhase::Fetch(suspects);
            return Ok(RoundOutput::Ask(EntropyRequest::Fetch(self.shard, keys)));
        }
        let is_full = self.suspects.len() >= self.limits.response_rows;
        if !self.suspects.is_empty() && (is_full || self.spans.is_empty()) {
            if !self.rechecks {
                self.differing.extend(self.suspects.drain(..));
                return self.next(replica);
            }
            self.phase = RoundPhase::Pause;
            return Ok(RoundOutput::Pause);
        }
        if self.spans.is_empty() {
            return Ok(RoundOutput::Equal);
        }
        let asked: Vec<Span> = self.spans.drain(..self.spans.len().min(ENTROPY_SPANS_MAX)).collect();
        self.phase = RoundPhase::List(asked.clone());
        Ok(RoundOutput::Ask(EntropyRequest::List(self.shard, asked)))
    }
}
