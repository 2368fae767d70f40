//! What comes in at a shard, and in which order it is handled.
//!
//! An actor's mailbox would be drained before anything else is looked at: a flooded shard did not hear of its commits
//! for seconds, and neither did the other shards of its thread. So requests wait in a bounded queue of their own, and a
//! shard takes *turns*: what was committed first, then one request at a time; and after a bounded number of messages or
//! bytes it lets the others of its thread have theirs.

use super::mail::{Input, Mail};
use crate::limits::{SHARD_YIELD_BYTES, SHARD_YIELD_MESSAGES};
use futures_util::Stream;
use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// What a shard has handled in its turn, counted by the inbox and by the shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Turn(Rc<Cell<Spent>>);

#[derive(Clone, Copy, Debug, Default)]
struct Spent {
    messages: usize,
    bytes: usize,
}

impl Turn {
    /// The message that is being handled made so many bytes of new states.
    pub(super) fn spend(&self, bytes: usize) {
        let spent = self.0.get();
        self.0.set(Spent { bytes: spent.bytes.saturating_add(bytes), ..spent });
    }

    fn is_over(&self) -> bool {
        let Spent { messages, bytes } = self.0.get();
        messages >= SHARD_YIELD_MESSAGES || bytes >= SHARD_YIELD_BYTES
    }

    fn count(&self) {
        let spent = self.0.get();
        self.0.set(Spent { messages: spent.messages + 1, ..spent });
    }

    fn end(&self) {
        self.0.set(Spent::default());
    }
}

/// Between a shard and the requests that wait for it. Commits and answers of other replicas pass.
#[derive(Clone, Debug, Default)]
pub(super) struct Gate(Rc<RefCell<Closed>>);

#[derive(Debug, Default)]
struct Closed {
    is_closed: bool,
    /// Who found it closed.
    task: Option<Waker>,
}

impl Gate {
    pub(super) fn close(&self) {
        self.0.borrow_mut().is_closed = true;
    }

    pub(super) fn open(&self) {
        let Closed { task, .. } = self.0.take();
        if let Some(task) = task {
            task.wake();
        }
    }

    fn is_closed(&self, task: &Context<'_>) -> bool {
        let mut closed = self.0.borrow_mut();
        closed.task = closed.is_closed.then(|| task.waker().clone());
        closed.is_closed
    }
}

/// The mail of one shard as it comes to its turn.
pub(super) struct Inbox {
    pub(super) mail: Arc<Mail>,
    /// Whether an answer wakes the shard. Otherwise it is found when there is something else to do: the last replica's mostly comes when the
    /// client has long been told.
    pub(super) awaited: Rc<Cell<bool>>,
    pub(super) turn: Turn,
    pub(super) gate: Gate,
}

impl Stream for Inbox {
    type Item = Input;

    fn poll_next(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Input>> {
        if self.turn.is_over() {
            // Polled again once everybody else who is ready on this thread was.
            self.turn.end();
            task.waker().wake_by_ref();
            return Poll::Pending;
        }
        let next = self.mail.take(task, !self.gate.is_closed(task), self.awaited.get());
        if next.is_some() {
            self.turn.count();
            return Poll::Ready(next);
        }
        self.turn.end();
        Poll::Pending
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.mail.end();
    }
}
