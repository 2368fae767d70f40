//! The phase of a connection, and the deadline of each phase.

use super::limits::{
    HEAD_BYTES_MAX, HEAD_TIMEOUT, KEEP_ALIVE, LEFTOVER_BYTES_MAX, LEFTOVER_TIMEOUT,
};
use std::time::{Duration, Instant};

/// The stage of the request cycle that a connection is in. The phase determines the connection's
/// deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    /// No request is in flight, and the server waits for the next request.
    Idle,
    Head,
    /// The client is sending a request body, which the application reads.
    Body,
    /// The response is being computed or sent.
    Answer,
    /// The response was sent before the request was read completely. The server discards further
    /// input until the client disconnects.
    Leftover,
    /// An HTTP/2 connection has at least one request in flight.
    Streams,
}

/// The reason why the server closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The client took too long to send a request's headers.
    SlowHead,
    /// The connection was idle for too long, or was evicted or aborted by the server.
    Idle,
    /// Discarding an unread request body exceeded the time or size limit.
    Leftover,
}

/// Whether a client has sent any part of its next request's headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HeadProgress {
    Nothing,
    Part,
}

/// The state machine of one connection, which tracks its phase and deadline. It does no I/O.
#[derive(Debug)]
pub(super) struct ConnectionCore {
    phase: ConnectionPhase,
    since: Instant,
    /// The number of bytes of request headers or of discarded input that were read in the current
    /// phase.
    non_body_bytes: usize,
    /// Bytes read ahead and not yet passed to the HTTP parser.
    ahead_bytes: usize,
    /// The number of open HTTP/2 streams; `None` for HTTP/1.1.
    streams: Option<usize>,
    head: HeadProgress,
    is_body_read: bool,
    /// Whether the client may send a request after the current one.
    keeps_alive: bool,
    /// Whether a TLS handshake has begun. Stays set until the connection enters its next phase.
    is_in_handshake: bool,
    cut: Option<CloseReason>,
}

impl ConnectionCore {
    /// Creates the state of a new connection. It starts with the short deadline for request headers
    /// instead of the idle timeout, because opening a connection costs a client nothing.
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

    /// Returns whether a response is in progress, so that incoming bytes must be buffered instead
    /// of parsed.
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
            // In these phases, and on an idle HTTP/2 connection, no head is being read. HTTP/2
            // frames are bounded by the HTTP/2 settings.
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

    /// Returns whether the client has sent part of a request, which groups connections for
    /// eviction. An incomplete body counts like incomplete headers, so that a flood of incomplete
    /// requests is evicted before a client that has just connected.
    pub(super) fn head(&self) -> HeadProgress {
        if self.is_body_read {
            self.head
        } else {
            HeadProgress::Part
        }
    }

    /// Returns how many more bytes of the current request's headers may be read before they exceed
    /// [`HEAD_BYTES_MAX`].
    pub(super) fn head_room(&self) -> usize {
        let is_head = self.phase == ConnectionPhase::Head;
        HEAD_BYTES_MAX.saturating_sub(if is_head { self.non_body_bytes } else { 0 })
    }

    /// Records that a request's headers were too long. Further input is discarded like an unread
    /// body.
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

    /// Records the start of an HTTP/1.1 request whose headers are complete. Returns false if the
    /// connection is already closed: the request must then not run, because its response could not
    /// be sent.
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

    /// Returns whether the current request's body was read to its end.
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

    /// Records that no further request will be served. Returns true if this is an HTTP/1.1
    /// connection between requests, whose client still expects to be able to send another request.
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

    /// Returns how long the connection has been waiting for its client in the current phase, or
    /// `None` while a request is in flight.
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
        // Otherwise the deadline of another phase could close the connection while a poll is
        // waiting.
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
