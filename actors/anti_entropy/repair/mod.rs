//! A repair finds the items in which two replicas of one shard differ, and merges these items on
//! both replicas.
//!
//! [`Repair`] is the initiator's state machine, and `responder` answers its read requests on the
//! peer. The anti-entropy actor performs the I/O for both.
//!
//! ```text
//! Segments ─▶ List (again into runs of items that differ) ─▶ a pause ─▶ Digests ─▶ Fetch ─▶ merge here
//!  ▲   │ once    ▲                                                                            │
//!  │   ▼         └──────────────── the next spans ◀─────────── Push ◀──────────────────────────┘
//!  Copy, page by page
//! ```
//!
//! A replica that is catching up first copies the peer's idempotency records, because no digest
//! covers them.
//!
//! The initiator keeps all state of the repair, and the responder keeps none. If the responder's
//! writer id changes, the responder may have lost data that it reported earlier, so the repair is
//! aborted.

mod copy;
mod diff;
mod responder;

pub use responder::{ResponseLimits, respond};

use super::message::{AntiEntropyRequest, AntiEntropyResponse, ComparisonSide, CopiedPage};
use super::replica::{FetchedStates, LocalReplica, Span};
use copy::{Copying, rest};
use diff::{Differences, Suspect, differing, local_merge, next_push};
use std::collections::VecDeque;
use troupe_base::ids::{ItemKey, ShardIndex, WriterId};
use troupe_base::limits::{ANTI_ENTROPY_KEYS_MAX, ANTI_ENTROPY_SPANS_MAX, SHARD_SEGMENTS};
use troupe_shard::States;
use troupe_store::StoreError;
use troupe_store::idempotency::IdempotencySpan;

#[derive(Debug)]
pub(crate) enum RepairInput {
    /// The peer has responded to the repair's last request.
    Answered(AntiEntropyResponse),
    Paused,
    /// The item states of the last [`RepairOutput::Merge`] are merged and durable.
    Merged,
}

/// The action that a repair needs next. Each step of a repair produces exactly one action.
#[derive(Debug)]
pub(crate) enum RepairOutput {
    /// Send a request to the peer.
    Ask(AntiEntropyRequest),
    /// Wait before the differing items are rechecked, so that writes in flight can arrive. Then
    /// report [`RepairInput::Paused`].
    Pause,
    /// Merge these item states into the local shard, and then report [`RepairInput::Merged`].
    Merge(States),
    /// Merge a page that was copied from the peer into the local shard, and send the request
    /// `next`. If `next` requests another page, it need not wait for this merge. Any other request
    /// must wait until all copied pages are durable.
    Store {
        page: States,
        next: AntiEntropyRequest,
    },
    /// The repair has finished, because no differences are left to repair.
    Equal,
    /// Abort the repair, because the peer declined a request, changed its writer id, or violated
    /// the protocol.
    Abort,
}

enum RepairPhase {
    IdempotencyRecords(IdempotencySpan),
    Segments,
    Copy(Vec<Span>),
    List(Vec<Span>),
    Pause,
    Digests(Vec<Suspect>),
    Fetch(Vec<Suspect>),
    Merge(Vec<Suspect>),
    Push,
}

pub(crate) struct Repair {
    shard: ShardIndex,
    /// The peer's writer id when the repair began. The repair is aborted if a response has a
    /// different id.
    theirs: WriterId,
    limits: ResponseLimits,
    /// Whether differing items are rechecked after a pause, to avoid repairing writes that are
    /// merely in flight. Set only if both replicas are in sync.
    rechecks: bool,
    /// Which differing segments are copied in bulk after the next comparison of segment digests.
    copying: Copying,
    /// The indexes of the segments that this repair has chosen to copy in bulk, in ascending order.
    copied: Vec<u8>,
    phase: RepairPhase,
    spans: VecDeque<Span>,
    /// The items whose digests differed in a listing from the peer, and that have not been
    /// rechecked yet.
    suspects: Vec<Suspect>,
    /// The items that are waiting to be fetched from the peer, because they still differed at the
    /// recheck or needed no recheck.
    differing: VecDeque<Suspect>,
    /// The items that have been merged locally and may still have to be pushed to the peer.
    to_push: VecDeque<Suspect>,
    /// Whether the repair only fetches and does not push, because the peer's disk is full.
    is_one_sided: bool,
    /// The maximum number of items in one `Fetch` or `Push` request.
    page: usize,
    /// The number of items that this repair has copied or merged so far.
    items: u64,
}

impl Repair {
    /// Creates a repair of `shard`. `own` and `theirs` are the summaries of the local replica and
    /// of the peer from the comparison that triggered the repair.
    pub(crate) fn new(
        shard: ShardIndex,
        own: &ComparisonSide,
        theirs: &ComparisonSide,
        limits: ResponseLimits,
    ) -> Repair {
        let phase = match theirs.idempotency_records_upto_ms {
            Some(upto_ms) => RepairPhase::IdempotencyRecords(IdempotencySpan {
                after: None,
                upto_ms,
            }),
            None => RepairPhase::Segments,
        };

        Repair {
            shard,
            theirs: theirs.writer,
            limits,
            // An out-of-sync replica lacks more than just writes in flight, so a recheck would only
            // waste time.
            rechecks: own.is_in_sync && theirs.is_in_sync,
            copying: Copying::between(own, theirs),
            copied: Vec::new(),
            phase,
            spans: VecDeque::new(),
            suspects: Vec::new(),
            differing: VecDeque::new(),
            to_push: VecDeque::new(),
            is_one_sided: false,
            page: ANTI_ENTROPY_KEYS_MAX,
            items: 0,
        }
    }

    /// Stops pushing item states to the peer for the rest of the repair, because the peer's disk is
    /// full. Fetching continues.
    pub(crate) fn stop_pushing(&mut self) {
        self.is_one_sided = true;
    }

    /// Limits fetches and pushes to a single item until one succeeds, and disables the bulk copy.
    /// Used to probe for free space after the local disk or the peer's disk was full.
    pub(crate) fn begin_with_one(&mut self) {
        self.page = 1;
        self.copying = Copying::Nothing;
    }

    /// Returns whether the repair has stopped pushing because the peer's disk is full. When such a
    /// repair ends, the local replica has all of the peer's items, but the peer may still lack
    /// some.
    pub(crate) fn is_one_sided(&self) -> bool {
        self.is_one_sided
    }

    /// Returns the number of items that this repair has copied or merged so far.
    pub(crate) fn items(&self) -> u64 {
        self.items
    }

    /// Returns the request that starts the repair or continues its first phase: a request for
    /// idempotency records while there are records to copy, and otherwise a request for the segment
    /// digests.
    pub(crate) fn opening_request(&self) -> AntiEntropyRequest {
        if let RepairPhase::IdempotencyRecords(span) = self.phase {
            AntiEntropyRequest::IdempotencyRecords(self.shard, span)
        } else {
            AntiEntropyRequest::Segments(self.shard)
        }
    }

    pub(crate) fn step(
        &mut self,
        input: RepairInput,
        replica: &dyn LocalReplica,
    ) -> Result<RepairOutput, StoreError> {
        // `Push` is only a placeholder. Every step after which the repair continues sets the real
        // phase.
        let phase = std::mem::replace(&mut self.phase, RepairPhase::Push);
        match (input, phase) {
            (RepairInput::Answered(answer), phase) => {
                if answer.writer().is_none_or(|writer| writer != self.theirs) {
                    return Ok(RepairOutput::Abort);
                }
                self.answered(answer, phase, replica)
            }
            (RepairInput::Paused, RepairPhase::Pause) => Ok(self.recheck()),
            (RepairInput::Merged, RepairPhase::Merge(suspects)) => {
                self.page = ANTI_ENTROPY_KEYS_MAX;
                self.items += suspects.len() as u64;
                debug_assert!(
                    self.to_push.is_empty(),
                    "a page is pushed before the next one is fetched"
                );
                self.to_push.extend(suspects);
                self.next(replica)
            }
            (RepairInput::Paused | RepairInput::Merged, _) => Ok(RepairOutput::Abort),
        }
    }

    fn answered(
        &mut self,
        answer: AntiEntropyResponse,
        phase: RepairPhase,
        replica: &dyn LocalReplica,
    ) -> Result<RepairOutput, StoreError> {
        match (answer, phase) {
            (AntiEntropyResponse::Segments(_, digests), RepairPhase::Segments) => {
                if let Some(copy) = self.compare_segments(&replica.segments(self.shard)?, &digests)
                {
                    return Ok(RepairOutput::Ask(copy));
                }
            }
            (AntiEntropyResponse::Copied(_, page), RepairPhase::Copy(asked)) => {
                return Ok(self.copied(asked, page));
            }
            (AntiEntropyResponse::Copied(_, page), RepairPhase::IdempotencyRecords(asked)) => {
                return Ok(self.idempotency_records_copied(asked, page));
            }
            (AntiEntropyResponse::Listed(_, parts), RepairPhase::List(asked)) => {
                if parts.is_empty() || parts.len() > asked.len() {
                    return Ok(RepairOutput::Abort);
                }
                let Some(found) = differing(replica, self.shard, asked, parts, self.limits)? else {
                    return Ok(RepairOutput::Abort);
                };
                self.found(found);
            }
            (AntiEntropyResponse::Digests(_, theirs), RepairPhase::Digests(suspects)) => {
                if theirs.len() != suspects.len() {
                    return Ok(RepairOutput::Abort);
                }
                self.rechecked(suspects, theirs, replica)?;
            }
            (AntiEntropyResponse::Fetched { clock, states, .. }, RepairPhase::Fetch(suspects)) => {
                if states.is_empty() || states.len() > suspects.len() {
                    return Ok(RepairOutput::Abort);
                }
                return self.fetched(FetchedStates { clock, states }, suspects, replica);
            }
            (AntiEntropyResponse::Pushed(_), RepairPhase::Push) => {
                self.page = ANTI_ENTROPY_KEYS_MAX;
            }
            (AntiEntropyResponse::DiskFull(_), RepairPhase::Push) => {
                self.stop_pushing();
            }
            // The response does not match the request of this phase.
            _ => return Ok(RepairOutput::Abort),
        }

        self.next(replica)
    }

    /// Compares the local segment digests with the peer's. If some differing segments should be
    /// copied in bulk, returns the first `Copy` request. Otherwise queues all differing segments
    /// for listing, and returns `None`.
    fn compare_segments(&mut self, own: &[u64], theirs: &[u64]) -> Option<AntiEntropyRequest> {
        debug_assert!(
            self.spans.is_empty() && self.suspects.is_empty() && self.differing.is_empty(),
            "a repair queues its differing segments only once"
        );

        let pairs = own.iter().zip(theirs).take(SHARD_SEGMENTS);
        let differing = (0..=u8::MAX)
            .zip(pairs)
            .filter(|(_, (own, theirs))| own != theirs);

        // A repair makes at most one bulk copy. Differences that remain afterwards are found by
        // listing.
        let copying = std::mem::replace(&mut self.copying, Copying::Nothing);
        let to_copy = differing
            .clone()
            .filter(|(_, (own, theirs))| copying.includes(**own, **theirs));
        let to_copy: Vec<u8> = to_copy.map(|(segment, _)| segment).collect();
        if !to_copy.is_empty() {
            let spans = to_copy.iter().copied().map(Span::segment).collect();
            self.copied = to_copy;
            return Some(self.copy(spans));
        }

        for (segment, _) in differing {
            self.spans.push_back(Span::segment(segment));
        }
        None
    }

    fn copy(&mut self, spans: Vec<Span>) -> AntiEntropyRequest {
        self.phase = RepairPhase::Copy(spans.clone());
        AntiEntropyRequest::Copy(self.shard, spans)
    }

    fn copied(&mut self, asked: Vec<Span>, page: CopiedPage) -> RepairOutput {
        let Some(rest) = rest(self.shard, asked, &page) else {
            return RepairOutput::Abort;
        };

        self.items += page.states.items.len() as u64;
        let next = if rest.is_empty() {
            self.phase = RepairPhase::Segments;
            AntiEntropyRequest::Segments(self.shard)
        } else {
            self.copy(rest)
        };
        RepairOutput::Store {
            page: page.states,
            next,
        }
    }

    fn idempotency_records_copied(
        &mut self,
        asked: IdempotencySpan,
        page: CopiedPage,
    ) -> RepairOutput {
        let ids = page
            .states
            .idempotency_records
            .recorded
            .iter()
            .map(|(id, _)| *id);
        let after = ids.clone().next_back();
        // The next page begins after the last id of this page, so an id that is out of order could
        // cause records to be skipped.
        let is_in_order = asked
            .after
            .into_iter()
            .chain(ids)
            .is_sorted_by(|a, b| a < b);
        if !page.states.items.is_empty() || !is_in_order || (page.is_cut && after.is_none()) {
            return RepairOutput::Abort;
        }
        self.phase = if page.is_cut {
            RepairPhase::IdempotencyRecords(IdempotencySpan { after, ..asked })
        } else {
            RepairPhase::Segments
        };
        RepairOutput::Store {
            page: page.states,
            next: self.opening_request(),
        }
    }

    fn found(&mut self, found: Differences) {
        self.suspects.extend(found.suspects);
        for span in found.spans.into_iter().rev() {
            self.spans.push_front(span);
        }
    }

    /// Compares the peer's current digests of `suspects` (`theirs`) with the local digests, and
    /// queues the items that still differ for fetching.
    fn rechecked(
        &mut self,
        suspects: Vec<Suspect>,
        theirs: Vec<Option<u64>>,
        replica: &dyn LocalReplica,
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
        theirs: FetchedStates,
        mut suspects: Vec<Suspect>,
        replica: &dyn LocalReplica,
    ) -> Result<RepairOutput, StoreError> {
        // The items that did not fit in the response are fetched next.
        for suspect in suspects.split_off(theirs.states.len()).into_iter().rev() {
            self.differing.push_front(suspect);
        }

        let bytes_max = self.limits.states_bytes;
        let Some(merge) = local_merge(replica, self.shard, theirs, &mut suspects, bytes_max)?
        else {
            return Ok(RepairOutput::Abort);
        };

        self.phase = RepairPhase::Merge(suspects);
        if merge.items.is_empty() {
            self.step(RepairInput::Merged, replica)
        } else {
            Ok(RepairOutput::Merge(merge))
        }
    }

    fn recheck(&mut self) -> RepairOutput {
        let suspects = self
            .suspects
            .split_off(self.suspects.len().saturating_sub(ANTI_ENTROPY_KEYS_MAX));
        let keys = suspects.iter().map(|suspect| suspect.key.clone()).collect();
        self.phase = RepairPhase::Digests(suspects);
        RepairOutput::Ask(AntiEntropyRequest::Digests(self.shard, keys))
    }

    /// Chooses the repair's next action. Later stages take priority (push, then fetch, then
    /// recheck, then list), so that few items are kept in memory. Returns `Equal` if no work is
    /// left.
    fn next(&mut self, replica: &dyn LocalReplica) -> Result<RepairOutput, StoreError> {
        debug_assert_eq!(
            self.copying,
            Copying::Nothing,
            "the segment digests are compared before a repair lists spans or ends"
        );

        if self.is_one_sided {
            self.to_push.clear();
        }
        while !self.to_push.is_empty() {
            if let Some(states) = next_push(
                replica,
                self.shard,
                &mut self.to_push,
                self.page,
                self.limits,
            )? {
                self.phase = RepairPhase::Push;
                return Ok(RepairOutput::Ask(AntiEntropyRequest::Push(
                    self.shard, states,
                )));
            }
        }

        if !self.differing.is_empty() {
            let page = self.differing.len().min(self.page);
            let suspects: Vec<Suspect> = self.differing.drain(..page).collect();
            let keys = suspects.iter().map(|suspect| suspect.key.clone()).collect();
            self.phase = RepairPhase::Fetch(suspects);
            return Ok(RepairOutput::Ask(AntiEntropyRequest::Fetch(
                self.shard, keys,
            )));
        }

        // Collect differing items until they fill a page or nothing is left to list, so that one
        // recheck pause serves all of them.
        let is_full = self.suspects.len() >= self.limits.response_rows;
        if !self.suspects.is_empty() && (is_full || self.spans.is_empty()) {
            if !self.rechecks {
                self.differing.extend(self.suspects.drain(..));
                return self.next(replica);
            }
            self.phase = RepairPhase::Pause;
            return Ok(RepairOutput::Pause);
        }

        if self.spans.is_empty() {
            debug_assert!(
                self.suspects.is_empty() && self.differing.is_empty() && self.to_push.is_empty(),
                "a repair ends only when every difference is merged"
            );
            return Ok(RepairOutput::Equal);
        }

        let asked: Vec<Span> = self
            .spans
            .drain(..self.spans.len().min(ANTI_ENTROPY_SPANS_MAX))
            .collect();
        self.phase = RepairPhase::List(asked.clone());
        Ok(RepairOutput::Ask(AntiEntropyRequest::List(
            self.shard, asked,
        )))
    }
}
