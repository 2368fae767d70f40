//! The phase of a connection, and the deadline of each phase.

use super::limits::{
    HEAD_BYTES_MAX, HEAD_TIMEOUT, KEEP_ALIVE, LEFTOVER_BYTES_MAX, LEFTOVER_TIMEOUT,
};
use std::time::{Duration, Instant};

/// What the client is expected to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    /// Nothing: its last response was sent, or it has just connected.
    Idle,
    Head,
    /// Send a body that the application reads.
    Body,
    /// Wait for its response and receive it.
    Answer,
    /// Notice that the response was sent before its body was read.
    Leftover,
    /// Wait for the responses to several requests and receive them.
    Streams,
}

/// Why a connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// A head took too long.
    SlowHead,
    /// The connection was idle for too long, or its slot is needed.
    Idle,
    /// An unread body does not end.
    Leftover,
}

/// How much of its next head a client has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HeadProgress {
    Nothing,
    Part,
}

/// The state of one connection. This is a core: it does no I/O.
#[derive(Debug)]
pub(super) struct ConnectionCore {
    phase: ConnectionPhase,
    since: Instant,
    /// Bytes read in this phase, other than those of a body that the application reads.
    non_body_bytes: usize,
    /// Bytes read ahead and not yet passed to the HTTP parser.
    ahead_bytes: usize,
    /// The number of open HTTP/2 streams; `None` for HTTP/1.1.
    streams: Option<usize>,
    head: HeadProgress,
    is_body_read: bool,
    /// Whether the client may send a request after the current one.
    keeps_alive: bool,
    /// From the first byte of a TLS handshake to the end of the phase.
    is_in_handshake: bool,
    cut: Option<CloseReason>,
}

impl ConnectionCore {
    /// A new connection starts under the deadline for a head, because connecting costs a client
    /// nothing.
    pub(super) fn new(now: Instant) -> ConnectionCore {
        ConnectionCore {
            phase: ConnectionPhase::Head,
            since: now,
            non_body_bytes: 0,
            ahead_bytes: 0,
            streams: None,
            head: HeadProgress::Nothing,
            is_body_read: true,
            keeps_alive: true,
            is_in_handshake: false,
            cut: None,
        }
    }

    pub(super) fn close_reason(&self) -> Option<CloseReason> {
        self.cut
    }

    pub(super) fn cut(&mut self, reason: CloseReason) {
        self.cut.get_or_insert(reason);
    }

    pub(super) fn begin_handshake(&mut self) {
        self.is_in_handshake = true;
        self.head = HeadProgress::Part;
    }

    pub(super) fn is_in_handshake(&self) -> bool {
        self.is_in_handshake
    }

    /// Whether incoming bytes must wait until the current response is sent.
    pub(super) fn is_ahead(&self) -> bool {
        self.phase == ConnectionPhase::Answer
    }

    /// Records how many bytes are buffered by read-ahead.
    pub(super) fn keep(&mut self, ahead_bytes: usize) {
        self.ahead_bytes = ahead_bytes;
    }

    /// Records bytes that were passed to the HTTP parser.
    pub(super) fn read(&mut self, bytes: usize, clock: impl FnOnce() -> Instant) {
        match self.phase {
            // Frames of HTTP/2 are bounded by its own settings.
            ConnectionPhase::Body | ConnectionPhase::Answer | ConnectionPhase::Streams => return,
            ConnectionPhase::Idle if self.streams.is_some() => return,
            ConnectionPhase::Idle => self.enter(ConnectionPhase::Head, clock()),
            ConnectionPhase::Head | ConnectionPhase::Leftover => {}
        }
        self.non_body_bytes += bytes;
        self.head = HeadProgress::Part;
        if self.phase == ConnectionPhase::Leftover && self.non_body_bytes > LEFTOVER_BYTES_MAX {
            self.cut(CloseReason::Leftover);
        }
    }

    /// A client that owes a body counts like one that owes the rest of a head. A flood of those is
    /// then shed before a client that has just connected.
    pub(super) fn head(&self) -> HeadProgress {
        if self.is_body_read {
            self.head
        } else {
            HeadProgress::Part
        }
    }

    /// How many more bytes the parser may get before it has found the end of a head.
    pub(super) fn head_room(&self) -> usize {
        let is_head = self.phase == ConnectionPhase::Head;
        HEAD_BYTES_MAX.saturating_sub(if is_head { self.non_body_bytes } else { 0 })
    }

    /// Records that a head was too long. What follows is discarded like an unread body.
    pub(super) fn refuse_head(&mut self, now: Instant) {
        self.keeps_alive = false;
        self.enter(ConnectionPhase::Leftover, now);
    }

    pub(super) fn is_multiplexed(&self) -> bool {
        self.streams.is_some()
    }

    /// Switches to HTTP/2, where the connection can have several requests at a time.
    pub(super) fn multiplex(&mut self, now: Instant) {
        self.streams = Some(0);
        self.enter(ConnectionPhase::Idle, now);
    }

    pub(super) fn has_streams(&self) -> bool {
        self.streams.is_some_and(|streams| streams > 0)
    }

    /// Begins an HTTP/2 request. Returns false if the connection was closed.
    pub(super) fn begin_stream(&mut self, now: Instant) -> bool {
        if self.cut.is_some() {
            return false;
        }
        self.streams = self.streams.map(|streams| streams + 1);
        self.enter(ConnectionPhase::Streams, now);
        true
    }

    /// Ends an HTTP/2 request.
    pub(super) fn end_stream(&mut self, now: Instant) {
        self.streams = self.streams.map(|streams| streams.saturating_sub(1));
        if !self.has_streams() {
            self.enter(ConnectionPhase::Idle, now);
        }
    }

    /// Begins a request whose head is complete. Returns false if the connection was closed, because
    /// the response could not be sent.
    pub(super) fn begin(&mut self, has_body: bool, now: Instant) -> bool {
        if self.cut.is_some() {
            return false;
        }
        self.is_body_read = !has_body;
        self.enter(
            if has_body {
                ConnectionPhase::Body
            } else {
                ConnectionPhase::Answer
            },
            now,
        );
        true
    }

    /// Whether the body was read to its end.
    pub(super) fn is_body_read(&self) -> bool {
        self.is_body_read
    }

    /// Records that the application stopped reading the body. `is_read` is true if it reached the
    /// end.
    pub(super) fn end_body(&mut self, is_read: bool, now: Instant) {
        self.is_body_read = is_read;
        if self.phase == ConnectionPhase::Body {
            self.enter(ConnectionPhase::Answer, now);
        }
    }

    /// Records that no further request will be served. Returns whether an HTTP/1.1 client is
    /// between requests and has not been told so.
    pub(super) fn end_keep_alive(&mut self) -> bool {
        let is_between = matches!(self.phase, ConnectionPhase::Idle | ConnectionPhase::Head);
        std::mem::take(&mut self.keeps_alive) && is_between && !self.is_multiplexed()
    }

    /// Records that the response was sent. Returns whether bytes that were read ahead can be
    /// processed now.
    pub(super) fn end(&mut self, now: Instant) -> bool {
        let waits = self.ahead_bytes > 0;
        let next = match (self.is_body_read, self.ahead_bytes) {
            (false, _) => ConnectionPhase::Leftover,
            // The bytes read ahead may be the start of a head.
            (true, 1..) => ConnectionPhase::Head,
            (true, 0) => ConnectionPhase::Idle,
        };
        self.enter(next, now);
        waits
    }

    /// How long it has been in this phase; `None` while it has a request.
    pub(super) fn waited(&self, now: Instant) -> Option<Duration> {
        self.allowance()
            .map(|_| now.saturating_duration_since(self.since))
    }

    /// Closes the connection if its deadline has passed.
    pub(super) fn check_time(&mut self, now: Instant) {
        if self
            .allowance()
            .is_some_and(|allowance| now >= self.since + allowance)
        {
            self.cut(match self.phase {
                ConnectionPhase::Head => CloseReason::SlowHead,
                ConnectionPhase::Idle
                | ConnectionPhase::Body
                | ConnectionPhase::Answer
                | ConnectionPhase::Streams => CloseReason::Idle,
                ConnectionPhase::Leftover => CloseReason::Leftover,
            });
        }
    }

    fn allowance(&self) -> Option<Duration> {
        match self.phase {
            ConnectionPhase::Idle => Some(KEEP_ALIVE),
            ConnectionPhase::Head => Some(HEAD_TIMEOUT),
            ConnectionPhase::Leftover => Some(LEFTOVER_TIMEOUT),
            ConnectionPhase::Body | ConnectionPhase::Answer | ConnectionPhase::Streams => None,
        }
    }

    fn enter(&mut self, phase: ConnectionPhase, now: Instant) {
        // Otherwise a deadline could close the connection under a waiting poll.
        debug_assert!(
            !self.has_streams() || phase == ConnectionPhase::Streams,
            "a connection with open streams only waits for their responses"
        );

        self.phase = phase;
        self.since = now;
        self.is_in_handshake = false;
        self.non_body_bytes = 0;
        self.head = HeadProgress::Nothing;
    }
}

#[cfg(test)]
mod tests;
