//! The end of a link that the rest of the node holds.

use crate::transport::outbox::{Outbox, Outgoing};
use crate::transport::{NotSent, OnOutcome};
use futures_util::task::AtomicWaker;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Context;
use std::time::Duration;
use tokio::sync::watch;

/// The end of a link that the rest of the node holds.
pub(super) struct Handle {
    serial: u64,
    outbox: Mutex<Outbox<OnOutcome>>,
    waker: AtomicWaker,
    has_ended: AtomicBool,
    is_retired: AtomicBool,
    signs: watch::Sender<Signs>,
}

/// Numbered probes of whether the peer's process is still running.
#[derive(Clone, Copy, Debug, Default)]
struct Signs {
    asked: u64,
    answered: u64,
    /// The link has ended, so no probe will be answered.
    is_over: bool,
}

impl Handle {
    pub(super) fn new(serial: u64) -> Handle {
        let outbox = Mutex::new(Outbox::new());
        Handle {
            serial,
            outbox,
            waker: AtomicWaker::new(),
            has_ended: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            signs: watch::Sender::default(),
        }
    }

    /// Whether the peer's process answers a new ping within `patience`.
    pub(super) async fn is_answered_within(&self, patience: Duration) -> bool {
        let mut signs = self.signs.subscribe();
        let mut number = 0;
        self.signs.send_modify(|signs| {
            signs.asked += 1;
            number = signs.asked;
        });
        self.waker.wake();
        let settled = signs.wait_for(|signs| signs.answered >= number || signs.is_over);
        let settled = tokio::time::timeout(patience, settled).await;
        settled.is_ok_and(|signs| signs.is_ok_and(|signs| signs.answered >= number))
    }

    /// Records that the link has ended, which fails all probes.
    pub(super) fn is_over(&self) {
        self.signs.send_modify(|signs| signs.is_over = true);
    }

    /// The number of the newest probe by [`Handle::is_answered_within`], or 0 before the first.
    pub(super) fn sign_asked(&self) -> u64 {
        self.signs.borrow().asked
    }

    /// Records that the probes up to `number` are answered.
    pub(super) fn sign_came(&self, number: u64) {
        self.signs.send_modify(|signs| signs.answered = number.max(signs.answered));
    }

    pub(super) fn serial(&self) -> u64 {
        self.serial
    }

    /// Queues a message.
    pub(super) fn send(&self, message: Outgoing<OnOutcome>) -> Result<(), NotSent> {
        self.outbox().push(message)?;
        self.waker.wake();
        Ok(())
    }

    /// Ends the link: nothing that comes over it is processed any more.
    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether [`Handle::end`] was called.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Ends the link after a grace period for messages in flight, because another link between the same processes is
    /// kept.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether [`Handle::retire`] was called.
    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Registers the waker of the link's task.
    pub(super) fn wake_later(&self, context: &Context<'_>) {
        self.waker.register(context.waker());
    }

    /// Wakes the link's task.
    pub(super) fn wake(&self) {
        self.waker.wake();
    }

    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox<OnOutcome>> {
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
