//! The handle through which the rest of the node uses a link.

use crate::outbox::{Outbox, OutgoingMessage};
use crate::{NotSent, OnResult};
use futures_util::task::AtomicWaker;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Context;
use std::time::Duration;
use troupe_base::change_signal::ChangeSignal;
use troupe_base::format::FormatRange;
use troupe_base::lock;
use troupe_base::wake::wake_soon;

/// The handle through which other tasks and threads queue messages on a link and signal the link's
/// task.
pub(super) struct LinkHandle {
    sequence_number: u64,
    run: u64,
    build: FormatRange,
    outbox: Mutex<Outbox<OnResult>>,
    waker: Arc<AtomicWaker>,
    signals: [AtomicBool; 3],
    probes: Mutex<Probes>,
    probes_changed: ChangeSignal,
}

pub(super) enum LinkSignal {
    /// Close the link immediately, without processing anything more that arrives on it.
    End,
    /// Close the link once its requests are answered, because another link between the same two
    /// processes is kept.
    Retire,
    /// Check whether this bulk link is still alive, because the request link to the same peer was
    /// lost.
    Doubt,
}

/// The state of a link's liveness probes: numbered pings that check whether the peer's process is
/// still running.
#[derive(Clone, Copy, Debug, Default)]
struct Probes {
    asked: u64,
    answered: u64,
    /// The link has ended, so no probe will be answered.
    is_over: bool,
}

impl LinkHandle {
    pub(super) fn new(sequence_number: u64, run: u64, build: FormatRange) -> LinkHandle {
        let outbox = Mutex::new(Outbox::new());
        LinkHandle {
            sequence_number,
            run,
            build,
            outbox,
            waker: Arc::default(),
            signals: Default::default(),
            probes: Mutex::default(),
            probes_changed: ChangeSignal::default(),
        }
    }

    /// Asks the link's task to send a ping, and returns whether the peer answers within `timeout`.
    /// Returns false early if the link closes.
    pub(super) async fn is_answered_within(&self, timeout: Duration) -> bool {
        let mut changes = self.probes_changed.subscribe();
        let number = {
            let mut probes = lock(&self.probes);
            probes.asked += 1;
            probes.asked
        };
        self.waker.wake();

        let is_answered = || lock(&self.probes).answered >= number;
        let settled = changes.wait_for(|| is_answered() || lock(&self.probes).is_over);
        tokio::time::timeout(timeout, settled).await.is_ok() && is_answered()
    }

    /// Records that the link has ended, which fails all probes.
    pub(super) fn mark_closed(&self) {
        lock(&self.probes).is_over = true;
        self.probes_changed.notify();
    }

    /// Returns the number of the newest liveness probe that [`LinkHandle::is_answered_within`] has
    /// requested, or 0 if there has been none.
    pub(super) fn newest_probe(&self) -> u64 {
        lock(&self.probes).asked
    }

    /// Records that the peer has answered all liveness probes up to and including `number`.
    pub(super) fn probe_answered(&self, number: u64) {
        let mut probes = lock(&self.probes);
        probes.answered = number.max(probes.answered);
        drop(probes);
        self.probes_changed.notify();
    }

    pub(super) fn sequence_number(&self) -> u64 {
        self.sequence_number
    }

    /// Returns the random id of the peer's process.
    pub(super) fn run(&self) -> u64 {
        self.run
    }

    /// Returns the format versions that the peer supports.
    pub(super) fn build(&self) -> FormatRange {
        self.build
    }

    /// Queues a message on the link and wakes the link's task.
    pub(super) fn send(&self, message: OutgoingMessage<OnResult>) -> Result<(), NotSent> {
        self.outbox().push(message)?;
        wake_soon(&self.waker);
        Ok(())
    }

    pub(super) fn signal(&self, signal: LinkSignal) {
        self.signals[signal as usize].store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Returns whether `signal` is pending, and clears it.
    pub(super) fn take(&self, signal: LinkSignal) -> bool {
        self.signals[signal as usize].swap(false, Ordering::AcqRel)
    }

    /// Registers the waker of the link's task.
    pub(super) fn wake_later(&self, context: &Context<'_>) {
        self.waker.register(context.waker());
    }

    /// Wakes the link's task.
    pub(super) fn wake(&self) {
        self.waker.wake();
    }

    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox<OnResult>> {
        lock(&self.outbox)
    }
}
