//! The end of a link that the rest of the node holds.

use crate::outbox::{Outbox, OutgoingMessage};
use crate::{NotSent, OnOutcome};
use futures_util::task::AtomicWaker;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Context;
use std::time::Duration;
use tokio::sync::watch;
use troupe_base::format::FormatRange;
use troupe_base::wake::wake_soon;

/// The end of a link that the rest of the node holds.
pub(super) struct LinkHandle {
    serial: u64,
    run: u64,
    program: FormatRange,
    outbox: Mutex<Outbox<OnOutcome>>,
    waker: Arc<AtomicWaker>,
    has_ended: AtomicBool,
    is_retired: AtomicBool,
    is_doubted: AtomicBool,
    probes: watch::Sender<Probes>,
}

/// Numbered probes of whether the peer's process is still running.
#[derive(Clone, Copy, Debug, Default)]
struct Probes {
    asked: u64,
    answered: u64,
    /// The link has ended, so no probe will be answered.
    is_over: bool,
}

impl LinkHandle {
    pub(super) fn new(serial: u64, run: u64, program: FormatRange) -> LinkHandle {
        let outbox = Mutex::new(Outbox::new());
        LinkHandle {
            serial,
            run,
            program,
            outbox,
            waker: Arc::default(),
            has_ended: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            is_doubted: AtomicBool::new(false),
            probes: watch::Sender::default(),
        }
    }

    /// Whether the peer's process answers a new ping within `timeout`.
    pub(super) async fn is_answered_within(&self, timeout: Duration) -> bool {
        let mut probes = self.probes.subscribe();
        let mut number = 0;
        self.probes.send_modify(|probes| {
            probes.asked += 1;
            number = probes.asked;
        });
        self.waker.wake();
        let settled = probes.wait_for(|probes| probes.answered >= number || probes.is_over);
        let settled = tokio::time::timeout(timeout, settled).await;
        settled.is_ok_and(|probes| probes.is_ok_and(|probes| probes.answered >= number))
    }

    /// Records that the link has ended, which fails all probes.
    pub(super) fn mark_closed(&self) {
        self.probes.send_modify(|probes| probes.is_over = true);
    }

    /// The number of the newest probe by [`LinkHandle::is_answered_within`], or 0 before the first.
    pub(super) fn newest_probe(&self) -> u64 {
        self.probes.borrow().asked
    }

    /// Records that the probes up to `number` are answered.
    pub(super) fn probe_answered(&self, number: u64) {
        self.probes.send_modify(|probes| probes.answered = number.max(probes.answered));
    }

    pub(super) fn serial(&self) -> u64 {
        self.serial
    }

    /// The random id of the peer's process.
    pub(super) fn run(&self) -> u64 {
        self.run
    }

    /// The format versions that the peer supports.
    pub(super) fn program(&self) -> FormatRange {
        self.program
    }

    /// Queues a message.
    pub(super) fn send(&self, message: OutgoingMessage<OnOutcome>) -> Result<(), NotSent> {
        self.outbox().push(message)?;
        wake_soon(&self.waker);
        Ok(())
    }

    /// Ends the link: nothing that comes over it is processed any more.
    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether [`LinkHandle::end`] was called.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Ends the link once its requests are answered, because another link between the same processes is kept.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether [`LinkHandle::retire`] was called.
    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Tells a bulk link that the request link was lost.
    pub(super) fn doubt(&self) {
        self.is_doubted.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether [`LinkHandle::doubt`] was called since the last call.
    pub(super) fn take_doubt(&self) -> bool {
        self.is_doubted.swap(false, Ordering::AcqRel)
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
