//! Limits the bytes that concurrent uploads have in flight to what the network link can carry. This
//! limit is the *upload window*.
//!
//! The timeout of an upload, and a node's minimum rate for receiving a body, assume that the upload
//! gets a fair share of the link. Without a limit, many uploads on a slow link would all time out
//! together.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::limits;

/// The queue in which calls with large bodies (uploads) wait until the upload window, which limits
/// the bytes in flight, has room.
#[derive(Debug)]
pub(super) struct UploadQueue(Mutex<State>);

impl UploadQueue {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State {
            window_bytes: limits::UPLOAD_WINDOW_BYTES_MIN,
            bytes_in_flight: 0,
            next_ticket: 0,
            waiting: BTreeMap::new(),
            in_flight: BTreeMap::new(),
        }))
    }

    /// Waits until an upload of `bytes` may start. Uploads start in the order of their arrival.
    pub(super) async fn enter(&self, bytes: usize) -> UploadPlace<'_> {
        let place = UploadPlace {
            line: self,
            ticket: self.state().new_ticket(),
            bytes,
            is_delivered: false,
        };
        place.acquire().await;
        place
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The slot of one upload attempt in the [`UploadQueue`]. Dropping the slot frees it, and grows or
/// shrinks the upload window according to how the upload went.
pub(super) struct UploadPlace<'a> {
    line: &'a UploadQueue,
    ticket: u64,
    bytes: usize,
    is_delivered: bool,
}

impl UploadPlace<'_> {
    /// Waits until the upload window has room for this upload. After [`Self::release`], the upload
    /// keeps its original position, ahead of the uploads that arrived later.
    pub(super) async fn acquire(&self) {
        let (wake, turn) = oneshot::channel();
        let bytes = self.bytes;
        self.line.state().join(self.ticket, Waiting { bytes, wake });
        // This cannot fail, because the sender is discarded only when the slot is released or
        // dropped.
        _ = turn.await;
    }

    /// Stops counting this upload against the upload window, although its attempt continues. The
    /// window shrinks as it does for a failed upload.
    pub(super) fn release(&self) {
        self.line.state().remove(self.ticket, false);
    }

    /// Returns whether any upload is waiting for room in the window.
    pub(super) fn has_waiters(&self) -> bool {
        !self.line.state().waiting.is_empty()
    }

    /// Frees the slot and counts the upload as delivered, which can grow the upload window. Call
    /// this after a response which proves that a node has received the whole body.
    pub(super) fn leave_delivered(mut self) {
        self.is_delivered = true;
    }
}

impl Drop for UploadPlace<'_> {
    fn drop(&mut self) {
        self.line.state().remove(self.ticket, self.is_delivered);
    }
}

#[derive(Debug)]
struct State {
    /// An upload starts only while fewer bytes than this are in flight.
    window_bytes: usize,
    bytes_in_flight: usize,
    next_ticket: u64,
    waiting: BTreeMap<u64, Waiting>,
    in_flight: BTreeMap<u64, InFlight>,
}

#[derive(Debug)]
struct Waiting {
    bytes: usize,
    wake: oneshot::Sender<()>,
}

#[derive(Debug)]
struct InFlight {
    bytes: usize,
    admitted_at: Instant,
}

impl State {
    fn new_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    /// Adds an upload to the queue, which is ordered by `ticket`, and starts waiting uploads if the
    /// window has room.
    fn join(&mut self, ticket: u64, upload: Waiting) {
        self.waiting.insert(ticket, upload);
        self.admit_waiting();
    }

    /// Removes an upload, and starts waiting uploads if that makes room.
    ///
    /// If the upload was in flight, also resizes the window. The window is halved if the upload was
    /// not delivered or took longer than `UPLOAD_TIME_TARGET`. Otherwise it grows by the upload's
    /// size, provided that it was at least half full.
    fn remove(&mut self, ticket: u64, is_delivered: bool) {
        self.waiting.remove(&ticket);
        let Some(upload) = self.in_flight.remove(&ticket) else {
            return;
        };

        if !is_delivered || upload.admitted_at.elapsed() > limits::UPLOAD_TIME_TARGET {
            self.window_bytes = (self.window_bytes / 2).max(limits::UPLOAD_WINDOW_BYTES_MIN);
        } else if self.bytes_in_flight >= self.window_bytes / 2 {
            // Grow only a window that is at least half full, because a mostly empty window does not
            // show what the link can carry.
            self.window_bytes += upload.bytes;
        }

        self.bytes_in_flight -= upload.bytes;
        self.admit_waiting();
    }

    /// Starts waiting uploads, in order, until the window is full.
    ///
    /// The uploads count as in flight immediately, before their tasks run. Otherwise uploads that
    /// finish together would find the window mostly empty, and would not grow it.
    fn admit_waiting(&mut self) {
        while self.bytes_in_flight < self.window_bytes
            && self.in_flight.len() < limits::CALLS_MAX
            && let Some((ticket, Waiting { bytes, wake })) = self.waiting.pop_first()
        {
            let admitted_at = Instant::now();
            self.in_flight
                .insert(ticket, InFlight { bytes, admitted_at });
            self.bytes_in_flight += bytes;
            // If the upload was just cancelled, dropping its slot removes it.
            _ = wake.send(());
        }
    }
}
