//! A model of the lane's thread: a mailbox, and the commit that blocks the thread.

use std::collections::VecDeque;
use troupe_store::lane::Batch;
use troupe_store::lane::core::{Effect, Event, LaneCore};

/// A lane whose batches are of kind `P`.
pub(crate) struct Lane<P> {
    core: LaneCore<P>,
    mailbox: VecDeque<Batch<P>>,
    arrived: u64,
    turn_is_scheduled: bool,
    wants_flush: bool,
    /// The group whose commit blocks the lane's thread; empty if none does.
    committing: Vec<Batch<P>>,
    /// Whether that commit has already taken effect on the disk, or failed.
    is_decided: bool,
}

impl<P> Default for Lane<P> {
    fn default() -> Lane<P> {
        Lane {
            core: LaneCore::default(),
            mailbox: VecDeque::new(),
            arrived: 0,
            turn_is_scheduled: false,
            wants_flush: false,
            committing: Vec::new(),
            is_decided: false,
        }
    }
}

impl<P> Lane<P> {
    pub(crate) fn is_idle(&self) -> bool {
        self.mailbox.is_empty() && !self.wants_flush && !self.is_blocked()
    }

    fn is_blocked(&self) -> bool {
        !self.committing.is_empty()
    }

    /// A batch is put into the mailbox.
    pub(crate) fn arrives(&mut self, batch: Batch<P>) {
        self.arrived += 1;
        self.mailbox.push_back(Batch {
            order: self.arrived,
            ..batch
        });
    }

    /// Returns whether the thread needs to be scheduled, and marks it as scheduled.
    pub(crate) fn wakes(&mut self) -> bool {
        let wakes = !self.is_idle() && !self.is_blocked() && !self.turn_is_scheduled;
        self.turn_is_scheduled |= wakes;
        wakes
    }

    /// Marks the thread as running.
    pub(crate) fn turns(&mut self) {
        self.turn_is_scheduled = false;
    }

    /// The next event that the thread handles.
    pub(crate) fn next(&mut self) -> Option<Event<P>> {
        if self.is_blocked() {
            return None;
        }
        if let Some(batch) = self.mailbox.pop_front() {
            return Some(Event::Arrived(batch));
        }
        std::mem::take(&mut self.wants_flush).then_some(Event::Flush)
    }

    pub(crate) fn step(&mut self, now_ms: u64, event: Event<P>) -> Vec<Effect<P>> {
        self.core.step(now_ms, event)
    }

    pub(crate) fn schedules_flush(&mut self) {
        self.wants_flush = true;
    }

    /// A commit blocks the thread.
    pub(crate) fn begins(&mut self, group: Vec<Batch<P>>) {
        self.committing = group;
        self.is_decided = false;
    }

    pub(crate) fn takes(&mut self) -> Vec<Batch<P>> {
        std::mem::take(&mut self.committing)
    }

    /// Records that the commit has taken effect or failed. The thread has not resumed yet.
    pub(crate) fn decides(&mut self, group: Vec<Batch<P>>) {
        self.committing = group;
        self.is_decided = true;
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.is_decided
    }
}
