//! The committer's core: a state machine without I/O that decides when to commit, which batches to
//! reject, and which to retry.

mod queue;
#[cfg(test)]
mod tests;

use super::{Batch, Fence, Owner, PersistError};
use crate::{CommitError, Failure};
use queue::BatchQueue;
use std::collections::{BTreeMap, VecDeque};
use troupe_base::limits::FULL_PROBE_INTERVAL_MS;

/// An input of the committer.
#[derive(PartialEq, Eq, Debug)]
pub enum Event<B> {
    /// A batch was received from the mailbox.
    Arrived(Batch<B>),
    /// The mailbox is empty or a drain was requested, so the queued batches should be committed.
    Flush,
    /// The last [`Effect::Commit`] finished.
    Committed {
        /// The batches of the commit, in the same order as in [`Effect::Commit`].
        group: Vec<Batch<B>>,
        result: Result<(), CommitError>,
    },
}

/// An action that the committer actor must perform. Effects run in order.
#[derive(PartialEq, Eq, Debug)]
pub enum Effect<B> {
    /// Send [`Event::Flush`] once the mailbox is drained. At most one flush is scheduled at a time.
    ///
    /// A commit that leaves batches waiting is also followed by this effect, so that the next group
    /// can include smaller batches that arrived during the commit.
    ScheduleFlush,
    /// Store the batches in one atomic commit, then send [`Event::Committed`]. This is always the
    /// last effect of a step, and the only effect that blocks.
    Commit(Vec<Batch<B>>),
    /// Force a new epoch when the store is next opened, because a shard issued dots for a rejected
    /// batch, and they are not stored. This effect precedes the [`Effect::Answer`] that reports the
    /// rejection.
    EndEpoch,
    /// Deliver a batch's result to its owner. A success is delivered after the commit, and a
    /// rejection after the results of the owner's earlier batches. After a rejection, the owner
    /// continues from the stored state.
    Answer(Batch<B>, Result<(), PersistError>),
    /// Terminate the process, because the store has failed fatally. This effect precedes every
    /// [`Effect::Answer`] that reports the failure.
    ReportBroken(Failure),
}

#[derive(Debug)]
pub struct CommitterCore<B> {
    pending: BatchQueue<B>,
    /// Groups whose commit failed. After running out of space, a group is retried without its
    /// growing batches, or in halves. Retries are handled before `pending`.
    retries: VecDeque<Vec<Batch<B>>>,
    /// Rejected batches. Their errors are delivered once no earlier batch is waiting for a retry.
    refusals: Vec<(Batch<B>, PersistError)>,
    flush_is_scheduled: bool,
    is_committing: bool,
    /// For each owner, the fence and arrival order of the first rejected batch under its highest
    /// rejected fence. Later batches with that fence, and all batches with a lower fence, are
    /// rejected too.
    refused: BTreeMap<Owner, (Fence, u64)>,
    condition: StoreHealth,
}

/// Whether the store accepts writes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum StoreHealth {
    /// All writes are accepted.
    Writable,
    /// The last commit that would have grown the store ran out of space. Growing batches are
    /// rejected until `probe_at_ms`, when one group is tried again.
    Full {
        cause: CommitError,
        probe_at_ms: u64,
    },
    /// A commit failed fatally.
    Broken(Failure),
}

impl<B> Default for CommitterCore<B> {
    fn default() -> CommitterCore<B> {
        CommitterCore {
            pending: BatchQueue::default(),
            retries: VecDeque::new(),
            refusals: Vec::new(),
            flush_is_scheduled: false,
            is_committing: false,
            refused: BTreeMap::new(),
            condition: StoreHealth::Writable,
        }
    }
}

impl<B> CommitterCore<B> {
    /// Handles one event. `now_ms` comes from a monotonic clock.
    pub fn step(&mut self, now_ms: u64, event: Event<B>) -> Vec<Effect<B>> {
        let mut effects = Vec::new();
        match event {
            Event::Arrived(batch) => self.arrived(batch, &mut effects),
            Event::Flush => {
                self.flush_is_scheduled = false;
                self.flush(now_ms, &mut effects);
            }
            Event::Committed { group, result } => {
                debug_assert!(self.is_committing, "only a commit that began can end");
                self.is_committing = false;
                self.committed(now_ms, group, result, &mut effects);
                self.after_commit(now_ms, &mut effects);
            }
        }

        // The actor keeps only the event that the last effect returns.
        debug_assert!(
            !effects
                .iter()
                .rev()
                .skip(1)
                .any(|effect| matches!(effect, Effect::Commit(_))),
            "a commit is the last effect of its step"
        );
        self.assert_invariants();
        effects
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.is_committing || self.flush_is_scheduled || self.is_idle(),
            "no batch is left waiting"
        );
        debug_assert!(
            self.is_committing || (self.retries.is_empty() && self.refusals.is_empty()),
            "retries and refusals wait only for a commit"
        );
    }

    /// Returns whether no batch is queued, being committed, or waiting for the delivery of its
    /// result.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
            && self.retries.is_empty()
            && self.refusals.is_empty()
            && !self.is_committing
    }

    /// Queues a batch and schedules a flush. Groups are formed only once the mailbox is drained, so
    /// that small batches at the end of the mailbox are included.
    fn arrived(&mut self, batch: Batch<B>, effects: &mut Vec<Effect<B>>) {
        self.pending.push(batch);
        self.schedule_flush(effects);
    }

    fn schedule_flush(&mut self, effects: &mut Vec<Effect<B>>) {
        if !self.flush_is_scheduled {
            self.flush_is_scheduled = true;
            effects.push(Effect::ScheduleFlush);
        }
    }

    /// Starts the commit of the next group, taking retries first. Skips groups whose batches are
    /// all rejected.
    fn flush(&mut self, now_ms: u64, effects: &mut Vec<Effect<B>>) {
        self.retry(now_ms, effects);
        while !self.is_committing {
            self.answer_refusals(effects);
            let group = self.pending.take_group();
            if group.is_empty() {
                return;
            }
            self.try_to_store(now_ms, group, effects);
        }
    }

    /// Continues after a commit: starts the next retry if there is one. Otherwise delivers the
    /// pending rejections, and schedules a flush if batches are waiting.
    fn after_commit(&mut self, now_ms: u64, effects: &mut Vec<Effect<B>>) {
        self.retry(now_ms, effects);
        if !self.is_committing {
            self.answer_refusals(effects);
            if !self.pending.is_empty() {
                self.schedule_flush(effects);
            }
        }
    }

    fn retry(&mut self, now_ms: u64, effects: &mut Vec<Effect<B>>) {
        while !self.is_committing
            && let Some(group) = self.retries.pop_front()
        {
            self.try_to_store(now_ms, group, effects);
        }
    }

    fn try_to_store(
        &mut self,
        now_ms: u64,
        candidates: Vec<Batch<B>>,
        effects: &mut Vec<Effect<B>>,
    ) {
        assert!(!self.is_committing, "one group commits at a time");
        let group = self.admit(now_ms, candidates);
        if !group.is_empty() {
            assert!(
                !matches!(self.condition, StoreHealth::Broken(_)),
                "a broken store is not written"
            );
            debug_assert!(
                group
                    .iter()
                    .chain(self.retries.iter().filter_map(|later| later.first()))
                    .is_sorted_by_key(|batch| batch.order),
                "a group and its retries keep the order of arrival"
            );
            self.is_committing = true;
            effects.push(Effect::Commit(group));
        }
    }

    fn answer_refusals(&mut self, effects: &mut Vec<Effect<B>>) {
        debug_assert!(
            self.retries.is_empty(),
            "a refusal waits for the earlier batches"
        );
        self.refusals.sort_by_key(|(batch, _)| batch.order);
        let minted = self
            .refusals
            .iter()
            .any(|(batch, _)| matches!(batch.owner, Owner::Shard(_)));
        if minted {
            effects.push(Effect::EndEpoch);
        }
        effects.extend(
            self.refusals
                .drain(..)
                .map(|(batch, error)| Effect::Answer(batch, Err(error))),
        );
    }

    /// Returns the batches of `group` that may be committed, in order. Rejects batches that are
    /// fenced, batches that would grow a full store, and all batches if the store is broken.
    ///
    /// For a full store, one group with growing batches is admitted every `FULL_PROBE_INTERVAL_MS`
    /// to test whether space has been freed.
    fn admit(&mut self, now_ms: u64, group: Vec<Batch<B>>) -> Vec<Batch<B>> {
        let refuses_growth = match &mut self.condition {
            StoreHealth::Writable => None,
            StoreHealth::Full { probe_at_ms, .. }
                if now_ms >= *probe_at_ms && group.iter().any(|b| b.grows) =>
            {
                *probe_at_ms = now_ms.saturating_add(FULL_PROBE_INTERVAL_MS);
                None
            }
            StoreHealth::Full { cause, .. } => Some(PersistError::Full(cause.clone())),
            StoreHealth::Broken(failure) => {
                let error = PersistError::Broken(failure.clone());
                self.refusals
                    .extend(group.into_iter().map(|batch| (batch, error.clone())));
                return Vec::new();
            }
        };

        let mut admitted = Vec::with_capacity(group.len());
        for batch in group {
            match &refuses_growth {
                _ if self.is_fenced(&batch) => {
                    self.refusals.push((batch, PersistError::Fenced));
                }
                Some(error) if batch.grows => self.refuse(batch, error.clone()),
                Some(_) | None => admitted.push(batch),
            }
        }
        admitted
    }

    fn is_fenced(&self, batch: &Batch<B>) -> bool {
        self.refused
            .get(&batch.owner)
            .is_some_and(|&(fence, order)| {
                batch.fence < fence || (batch.fence == fence && batch.order > order)
            })
    }

    /// Rejects a batch, and records its fence so that the batches that depend on it are rejected
    /// too.
    fn refuse(&mut self, batch: Batch<B>, error: PersistError) {
        let refusal = (batch.fence, batch.order);
        let known = self.refused.entry(batch.owner).or_insert(refusal);
        // Keep the earliest rejection under the highest fence. A retried batch may be rejected
        // after later batches with the same fence.
        if batch.fence > known.0 || (batch.fence == known.0 && batch.order < known.1) {
            *known = refusal;
        }
        self.refusals.push((batch, error));
    }

    fn committed(
        &mut self,
        now_ms: u64,
        group: Vec<Batch<B>>,
        result: Result<(), CommitError>,
        effects: &mut Vec<Effect<B>>,
    ) {
        match result {
            Ok(()) => {
                if group.iter().any(|batch| batch.grows) {
                    self.condition = StoreHealth::Writable;
                }
                effects.extend(group.into_iter().map(|batch| Effect::Answer(batch, Ok(()))));
            }
            Err(CommitError::Broken(failure)) => {
                effects.push(Effect::ReportBroken(failure.clone()));
                self.condition = StoreHealth::Broken(failure);
                self.retries.push_front(group);
            }
            Err(
                cause @ (CommitError::MapFull | CommitError::DiskFull | CommitError::FilesMissing),
            ) => {
                self.out_of_space(now_ms, group, cause);
            }
        }
    }

    /// Handles a group whose commit ran out of space.
    ///
    /// If the group has batches that grow the store, marks the store as full and retries the group
    /// without them. Otherwise retries the group in two halves, or rejects it if it is a single
    /// batch.
    fn out_of_space(&mut self, now_ms: u64, mut group: Vec<Batch<B>>, cause: CommitError) {
        if group.iter().any(|batch| batch.grows) {
            let probe_at_ms = now_ms.saturating_add(FULL_PROBE_INTERVAL_MS);
            self.condition = StoreHealth::Full { cause, probe_at_ms };
            self.retries.push_front(group);
        } else if group.len() > 1 {
            let later = group.split_off(group.len() / 2);
            self.retries.push_front(later);
            self.retries.push_front(group);
        } else {
            for batch in group {
                self.refuse(batch, PersistError::Full(cause.clone()));
            }
        }
    }
}
