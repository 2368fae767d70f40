//! Tells tasks that something has changed, in the order in which they began to wait.
//!
//! Tokio's `watch` wakes several tasks in a random order, which no seed of the simulator could
//! replay. Within the engine, it is only for channels on which one task waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ChangeSignal(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    changes: AtomicU64,
    waiters: Notify,
}

/// Receives a [`ChangeSignal`]. The default receives nothing.
#[derive(Clone, Debug, Default)]
pub struct ChangeListener {
    shared: Arc<Shared>,
    seen: u64,
}

impl ChangeSignal {
    /// Call it after the change.
    pub fn notify(&self) {
        self.0.changes.fetch_add(1, Ordering::SeqCst);
        self.0.waiters.notify_waiters();
    }

    /// A listener for the changes from now on.
    pub fn subscribe(&self) -> ChangeListener {
        ChangeListener {
            shared: Arc::clone(&self.0),
            seen: self.0.changes.load(Ordering::SeqCst),
        }
    }
}

impl ChangeListener {
    /// Waits for a change that it has not reported yet. Cancelling it loses nothing.
    pub async fn changed(&mut self) {
        loop {
            // Created first, so that it catches a change right after the comparison.
            let notified = self.shared.waiters.notified();
            let changes = self.shared.changes.load(Ordering::SeqCst);
            if changes != self.seen {
                self.seen = changes;
                return;
            }
            notified.await;
        }
    }

    /// Counts all changes so far as reported.
    pub fn mark_unchanged(&mut self) {
        self.seen = self.shared.changes.load(Ordering::SeqCst);
    }

    /// Checks `is_so` now and after each change, until it holds.
    pub async fn wait_for(&mut self, is_so: impl Fn() -> bool) {
        while !is_so() {
            self.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn changes_since_the_subscription_are_reported_once() {
        let signal = ChangeSignal::default();
        signal.notify();
        let mut listener = signal.subscribe();
        assert_eq!(listener.changed().now_or_never(), None);

        signal.notify();
        signal.notify();
        assert_eq!(listener.changed().now_or_never(), Some(()));
        assert_eq!(listener.changed().now_or_never(), None);
    }
}
