//! Notifies tasks of a change, and wakes them in the order in which they began to wait.
//!
//! Tokio's `watch` channel wakes multiple tasks in a random order, which the simulator cannot
//! reproduce from a seed. Within the engine, use `watch` only if a single task waits on the
//! channel.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// The sending side of a change notification. All clones notify the same listeners.
#[derive(Clone, Debug, Default)]
pub struct ChangeSignal(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    changes: AtomicU64,
    waiters: Notify,
}

/// The receiving side of a [`ChangeSignal`]. A default listener is never notified.
#[derive(Clone, Debug, Default)]
pub struct ChangeListener {
    shared: Arc<Shared>,
    seen: u64,
}

impl ChangeSignal {
    /// Wakes all listeners. Call this after making the change, so that the listeners can see the
    /// change.
    pub fn notify(&self) {
        self.0.changes.fetch_add(1, Ordering::SeqCst);
        self.0.waiters.notify_waiters();
    }

    /// Returns a listener that is notified of all changes after this call.
    pub fn subscribe(&self) -> ChangeListener {
        ChangeListener {
            shared: Arc::clone(&self.0),
            seen: self.0.changes.load(Ordering::SeqCst),
        }
    }
}

impl ChangeListener {
    /// Waits until there is a change that this listener has not seen yet, and marks all changes as
    /// seen. This method is cancel safe.
    pub async fn changed(&mut self) {
        loop {
            // Create the future before the comparison, so that a change right after the comparison
            // is not missed.
            let notified = self.shared.waiters.notified();
            let changes = self.shared.changes.load(Ordering::SeqCst);
            if changes != self.seen {
                self.seen = changes;
                return;
            }
            notified.await;
        }
    }

    /// Marks all changes so far as seen, so that `changed` waits for the next change.
    pub fn mark_unchanged(&mut self) {
        self.seen = self.shared.changes.load(Ordering::SeqCst);
    }

    /// Waits until `is_so` returns true. The condition is checked immediately and after each
    /// change.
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
