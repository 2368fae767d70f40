//! What a connection is doing, and how long it may go on with it.

use super::limits::{HEAD_TIMEOUT, KEEP_ALIVE, LEFTOVER_BYTES_MAX, LEFTOVER_TIMEOUT};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::budget::{NoRoom, Share};
use std::time::{Duration, Instant};

/// What the client is expected to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Nothing: its last answer is sent, or it has just connected.
    Idle,
    /// Finish a head.
    Head,
    /// Send a body that somebody reads.
    Body,
    /// Wait for its answer, and take it.
    Answer,
    /// Notice that its answer came before its body was read.
    Leftover,
    /// Wait for the answers to several requests, and take them.
    Streams,
}

/// Why a connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cut {
    /// A head took too long.
    SlowHead,
    /// There was nothing to do for too long, or others need the room.
    Idle,
    /// An unread body does not end.
    Leftover,
    /// The memory for unfinished heads is used up.
    NoRoom,
}

/// The state of one connection: a core, which knows nothing of sockets.
#[derive(Debug)]
pub(super) struct Connection {
    phase: Phase,
    since: Instant,
    /// Bytes that were read in this phase and belong to no body that somebody reads.
    loose_bytes: usize,
    /// Bytes that were read and not handed over.
    ahead_bytes: usize,
    /// Requests under way; `None` if it has one at a time.
    streams: Option<usize>,
    /// Takes account of the bytes of a head until its answer is sent.
    head_share: Share,
    is_body_read: bool,
    /// From the first byte of a TLS handshake to the end of the phase.
    is_in_handshake: bool,
    cut: Option<Cut>,
}

impl Connection {
    /// A new connection has to send a head as if it had begun to: connecting costs nothing.
    pub(super) fn new(now: Instant, head_share: Share) -> Connection {
        Connection {
            phase: Phase::Head,
            since: now,
            loose_bytes: 0,
            ahead_bytes: 0,
            streams: None,
            head_share,
            is_body_read: true,
            is_in_handshake: false,
            cut: None,
        }
    }

    pub(super) fn cut_reason(&self) -> Option<Cut> {
        self.cut
    }

    pub(super) fn cut(&mut self, reason: Cut) {
        self.cut.get_or_insert(reason);
    }

    pub(super) fn begin_handshake(&mut self) {
        self.is_in_handshake = true;
    }

    pub(super) fn is_in_handshake(&self) -> bool {
        self.is_in_handshake
    }

    /// Whether what comes now waits for the answer that is being made.
    pub(super) fn is_ahead(&self) -> bool {
        self.phase == Phase::Answer
    }

    /// So many bytes were read and wait for their turn.
    pub(super) fn keep(&mut self, ahead_bytes: usize) {
        self.ahead_bytes = ahead_bytes;
    }

    /// Bytes were handed over.
    pub(super) fn read(&mut self, bytes: usize, clock: impl FnOnce() -> Instant) {
        match self.phase {
            // Frames of HTTP/2 are bounded by its own settings.
            Phase::Body | Phase::Answer | Phase::Streams => return,
            Phase::Idle if self.streams.is_some() => return,
            Phase::Idle => self.enter(Phase::Head, clock()),
            Phase::Head | Phase::Leftover => {}
        }
        self.loose_bytes += bytes;
        match self.phase {
            Phase::Head if self.loose_bytes > UNCOUNTED_BYTES_MAX => {
                if self.head_share.grow_to(self.loose_bytes) == Err(NoRoom) {
                    self.cut(Cut::NoRoom);
                }
            }
            Phase::Leftover if self.loose_bytes > LEFTOVER_BYTES_MAX => self.cut(Cut::Leftover),
            Phase::Idle | Phase::Head | Phase::Body | Phase::Answer | Phase::Leftover | Phase::Streams => {}
        }
    }

    pub(super) fn is_multiplexed(&self) -> bool {
        self.streams.is_some()
    }

    /// Its client speaks HTTP/2: from now on it has any number of requests at a time.
    pub(super) fn multiplex(&mut self, now: Instant) {
        self.streams = Some(0);
        self.enter(Phase::Idle, now);
    }

    pub(super) fn has_streams(&self) -> bool {
        self.streams.is_some_and(|streams| streams > 0)
    }

    /// One of several requests begins, unless the connection was cut.
    pub(super) fn begin_stream(&mut self, now: Instant) -> bool {
        if self.cut.is_some() {
            return false;
        }
        self.streams = self.streams.map(|streams| streams + 1);
        self.enter(Phase::Streams, now);
        true
    }

    /// One of several requests has ended.
    pub(super) fn end_stream(&mut self, now: Instant) {
        self.streams = self.streams.map(|streams| streams.saturating_sub(1));
        if !self.has_streams() {
            self.enter(Phase::Idle, now);
        }
    }

    /// A head is complete. Says whether its request begins: not on a connection that was cut, as the answer would not leave.
    pub(super) fn begin(&mut self, has_body: bool, now: Instant) -> bool {
        if self.cut.is_some() {
            return false;
        }
        self.is_body_read = !has_body;
        self.enter(if has_body { Phase::Body } else { Phase::Answer }, now);
        true
    }

    /// Whether the body was read to its end.
    pub(super) fn is_body_read(&self) -> bool {
        self.is_body_read
    }

    /// The body is no longer read; perhaps because it was read to its end.
    pub(super) fn end_body(&mut self, is_read: bool, now: Instant) {
        self.is_body_read = is_read;
        if self.phase == Phase::Body {
            self.enter(Phase::Answer, now);
        }
    }

    /// The answer has left. Says whether something was read ahead that has its turn now.
    pub(super) fn end(&mut self, now: Instant) -> bool {
        let waits = self.ahead_bytes > 0;
        let next = match (self.is_body_read, self.ahead_bytes) {
            (false, _) => Phase::Leftover,
            // What was read ahead may be the beginning of a head.
            (true, 1..) => Phase::Head,
            (true, 0) => Phase::Idle,
        };
        self.head_share.shrink_to(0);
        self.enter(next, now);
        waits
    }

    /// How long it has been in this phase; `None` while it has a request.
    pub(super) fn waited(&self, now: Instant) -> Option<Duration> {
        self.allowance().map(|_| now.saturating_duration_since(self.since))
    }

    /// Cuts it if its time is over.
    pub(super) fn check_time(&mut self, now: Instant) {
        if self.allowance().is_some_and(|allowance| now >= self.since + allowance) {
            self.cut(match self.phase {
                Phase::Head => Cut::SlowHead,
                Phase::Idle | Phase::Body | Phase::Answer | Phase::Streams => Cut::Idle,
                Phase::Leftover => Cut::Leftover,
            });
        }
    }

    fn allowance(&self) -> Option<Duration> {
        match self.phase {
            Phase::Idle => Some(KEEP_ALIVE),
            Phase::Head => Some(HEAD_TIMEOUT),
            Phase::Leftover => Some(LEFTOVER_TIMEOUT),
            Phase::Body | Phase::Answer | Phase::Streams => None,
        }
    }

    fn enter(&mut self, phase: Phase, now: Instant) {
        self.phase = phase;
        self.since = now;
        self.is_in_handshake = false;
        self.loose_bytes = 0;
    }
}

#[cfg(test)]
mod tests;
