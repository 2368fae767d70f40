//! Limits the unsent response bytes of one connection.

use crate::edge::limits::PIECE_BYTES_MAX;
use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::Notify;

/// Shared by the responses of one connection: together they may queue one piece that is not written yet.
pub(super) struct SendQuota {
    handed_over: Cell<usize>,
    /// Whether the last write to the socket was partial.
    is_write_pending: Rc<Cell<bool>>,
    flushed: Notify,
}

impl SendQuota {
    pub(super) fn new(is_write_pending: Rc<Cell<bool>>) -> SendQuota {
        SendQuota { handed_over: Cell::new(0), is_write_pending, flushed: Notify::new() }
    }

    /// Waits until `bytes` may be queued.
    pub(super) async fn reserve(&self, bytes: usize) {
        while self.handed_over.get() > 0 && self.handed_over.get() + bytes > PIECE_BYTES_MAX {
            self.flushed.notified().await;
        }
        self.handed_over.set(self.handed_over.get() + bytes);
    }

    /// Called after the connection had a chance to write. The queued bytes had flow-control window, so they are sent
    /// unless the socket is full.
    pub(super) fn flushed(&self) {
        if !self.is_write_pending.get() && self.handed_over.replace(0) > 0 {
            self.flushed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn while_the_socket_is_full_all_responses_together_queue_one_piece() {
        let is_write_pending = Rc::new(Cell::new(true));
        let outgoing = SendQuota::new(Rc::clone(&is_write_pending));
        assert!(outgoing.reserve(PIECE_BYTES_MAX).now_or_never().is_some());
        let mut waiting: Vec<_> = (0..3).map(|_| Box::pin(outgoing.reserve(PIECE_BYTES_MAX / 2))).collect();
        let mut served = || waiting.iter_mut().filter_map(FutureExt::now_or_never).count();
        assert_eq!(served(), 0);
        outgoing.flushed();
        assert_eq!(served(), 0, "nothing has left");
        is_write_pending.set(false);
        outgoing.flushed();
        assert_eq!(served(), 2);
    }
}
