//! The committer's core: decides when to commit, which batches to refuse, and which to retry.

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
    /// A batch came out of the mailbox.
    Arrived(Batch<B>),
    /// The mailbox is empty, or a drain was requested.
    Flush,
    /// The last [`Effect::Commit`] finished.
    Committed {
        /// The group, in the same order.
        group: Vec<Batch<B>>,
        result: Result<(), CommitError>,
    },
}

/// An action for the shell. Effects run in order.
#[derive(PartialEq, Eq, Debug)]
pub enum Effect<B> {
    /// Send [`Event::Flush`] once the mailbox is drained. At most one is pending. Also follows a
    /// commit that left batches waiting, because smaller ones may have arrived meanwhile.
    ScheduleFlush,
    /// Store the group in one transaction, then send [`Event::Committed`]. Always the last effect
    /// of a step, and the only one that blocks.
    Commit(Vec<Batch<B>>),
    /// Make the next opening begin a new epoch, because a shard minted dots for a refused batch.
    /// Precedes the refusal's answer.
    EndEpoch,
    /// Answer a batch: a success after its commit, a refusal after all earlier batches of its owner
    /// were answered. After a refusal the owner continues from the stored state.
    Answer(Batch<B>, Result<(), PersistError>),
    /// End the process, because the store is broken. Precedes every answer that reports the
    /// failure.
    ReportBroken(Failure),
}

#[derive(Debug)]
pub struct CommitterCore<B> {
    pending: BatchQueue<B>,
    /// Groups that ran out of space, to be retried without growing batches or in halves. They
    /// precede `pending`.
    retries: VecDeque<Vec<Batch<B>>>,
    /// Refused batches, answered once no earlier batch awaits a retry.
    refusals: Vec<(Batch<B>, PersistError)>,
    flush_is_scheduled: bool,
    is_committing: bool,
    /// The fence and arrival order of each owner's refused batch. Later batches under that fence
    /// are refused too.
    refused: BTreeMap<Owner, (Fence, u64)>,
    condition: StoreHealth,
}

/// Whether the store accepts writes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum StoreHealth {
    /// All writes are accepted.
    Writable,
    /// The last growing group ran out of space.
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

        // The shell takes the next event from the last effect.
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

    /// Whether nothing waits for a transaction or an answer.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
            && self.retries.is_empty()
            && self.refusals.is_empty()
            && !self.is_committing
    }

    /// Queues a batch. Groups are formed only once the mailbox is drained, so that small batches at
    /// its end are included.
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

    /// Commits the next group that has something left to store.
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

    /// After a commit, runs pending retries and then schedules the batches that arrived meanwhile.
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
        debug_assert!(!self.is_committing, "one group commits at a time");
        let group = self.admit(now_ms, candidates);
        if !group.is_empty() {
            debug_assert!(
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

    /// Refuses the batches that cannot be stored, in order, and returns the others.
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

    /// Refuses a batch and fences off the batches that depend on it.
    fn refuse(&mut self, batch: Batch<B>, error: PersistError) {
        let refusal = (batch.fence, batch.order);
        let known = self.refused.entry(batch.owner).or_insert(refusal);
        // A retried batch may be refused after later batches of its fence were.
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

    /// Handles a group that ran out of space. Growing batches are refused and the others retried. A
    /// group without growing batches is retried in halves.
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
