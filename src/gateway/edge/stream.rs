//! A socket wrapper that enforces the deadlines of its connection and limits read-ahead.
//!
//! Bytes that arrive while a response is in progress are buffered without being parsed. The HTTP
//! parser gets only a few requests and a limited number of bytes at a time, because a parsed
//! request is much larger than its raw bytes, and the parser's buffer never shrinks. Nothing is
//! read from a client that does not read its responses, because responses to its further requests
//! would pile up.
//!
//! During shutdown the server closes idle connections, on which a request may already be in
//! transit. To tell that client that its request had no effect, the server sends a 408 before it
//! closes the connection (RFC 9110, section 15.5.9).

use super::connection::{CloseReason, ConnectionCore};
use super::limits::{AHEAD_BYTES_MAX, HEADS_AT_ONCE_MAX, PARSED_AT_ONCE_BYTES_MAX};
use super::link::ClientLink;
use actix_server::GracefulShutdownSignal;
use bytes::BytesMut;
use futures_util::FutureExt;
use memchr::memchr_iter;
use std::cell::Cell;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A socket wrapper that fails once its connection has timed out or was evicted, and that limits
/// how much input the HTTP parser gets.
#[derive(Debug)]
pub struct Stream<Io> {
    io: Io,
    link: Arc<ClientLink>,
    stopping: GracefulShutdownSignal,
    /// Whether the last write to the socket blocked or was partial.
    is_write_pending: Rc<Cell<bool>>,
    /// Whether reading is suspended until the pending write completes.
    is_read_paused: bool,
    /// Bytes read ahead and not yet passed to the parser.
    ahead: BytesMut,
    /// The number of request heads passed to the HTTP parser since it last had a chance to process
    /// its input.
    heads: usize,
    /// The number of bytes passed to the HTTP parser since it last had a chance to process its
    /// input.
    passed: usize,
    /// Whether a request's headers exceeded the size limit. All further input is then discarded.
    is_refused: bool,
    /// The number of bytes in the last write. They are reported to the connection during the next
    /// write, which takes the connection's lock anyway.
    written: usize,
}

/// The raw 408 response that is sent when the server closes a connection without having read a
/// complete request. It states that nothing was applied.
pub(super) const NOT_READ_ANSWER: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\ncontent-length: 0\r\nconnection: close\r\nx-troupe-applied: no\r\n\r\n";

const LONG_HEAD_ANSWER: &[u8] =
    b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// The size of each socket read that fills the read-ahead buffer.
const AHEAD_STEP_BYTES: usize = 4 << 10;

impl<Io: AsyncRead + AsyncWrite + Unpin> Stream<Io> {
    /// Wraps a socket that the registry has admitted as `link`.
    pub fn new(io: Io, link: Arc<ClientLink>, stopping: GracefulShutdownSignal) -> Stream<Io> {
        let is_write_pending = Rc::default();
        let ahead = BytesMut::new();
        Stream {
            io,
            link,
            stopping,
            is_write_pending,
            is_read_paused: false,
            ahead,
            heads: 0,
            passed: 0,
            is_refused: false,
            written: 0,
        }
    }

    pub(super) fn link(&self) -> &Arc<ClientLink> {
        &self.link
    }

    /// Returns a shared flag that is true while the last write to the socket blocked or was
    /// partial.
    pub(super) fn is_write_pending(&self) -> Rc<Cell<bool>> {
        Rc::clone(&self.is_write_pending)
    }

    /// Returns a `TimedOut` error if `cut` contains a close reason, which makes the HTTP layer drop
    /// the connection. If the client was too slow to send its headers, first tries to send a 408.
    fn end_if(&mut self, cut: Option<CloseReason>, context: &mut Context<'_>) -> io::Result<()> {
        let Some(reason) = cut else { return Ok(()) };
        if reason == CloseReason::SlowHead && !self.is_write_pending.get() {
            // Best effort: the connection closes either way.
            let _ = Pin::new(&mut self.io).poll_write(context, NOT_READ_ANSWER);
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Registers the task to be woken when the connection is closed, and returns `Pending`. Returns
    /// an error instead if the connection is already closed, which another thread may have done
    /// just now.
    fn wait<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        let cut = self.link.wake_later(context);
        self.end_if(cut, context)?;
        Poll::Pending
    }

    /// Buffers the bytes that arrive while a response is in progress. Returns `Ready` only if the
    /// client has disconnected or the connection is closed.
    fn read_ahead(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.ahead.len() < AHEAD_BYTES_MAX {
            let mut step = [MaybeUninit::uninit(); AHEAD_STEP_BYTES];
            let mut step = ReadBuf::uninit(&mut step);
            match Pin::new(&mut self.io).poll_read(context, &mut step) {
                Poll::Pending => break,
                Poll::Ready(Ok(())) if !step.filled().is_empty() => {
                    self.ahead.extend_from_slice(step.filled());
                    self.link
                        .with(|connection| connection.keep(self.ahead.len()));
                }
                gone @ Poll::Ready(_) => return gone,
            }
        }
        self.wait(context)
    }

    /// Reads at most `bytes_max` bytes into `buffer`, from the read-ahead buffer if it is not
    /// empty, and otherwise from the socket.
    fn take(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        bytes_max: usize,
    ) -> Poll<io::Result<()>> {
        if !self.ahead.is_empty() {
            let length = self.ahead.len().min(buffer.remaining()).min(bytes_max);
            buffer.put_slice(&self.ahead.split_to(length));
        } else if buffer.remaining() <= bytes_max {
            return Pin::new(&mut self.io).poll_read(context, buffer);
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(bytes_max));
            ready!(Pin::new(&mut self.io).poll_read(context, &mut part))?;
            let length = part.filled().len();
            buffer.advance(length);
        }
        Poll::Ready(Ok(()))
    }

    /// Returns `Pending` and wakes the task at once, so that the HTTP parser processes its buffered
    /// input before reading more.
    fn pause<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        self.heads = 0;
        self.passed = 0;
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn refuse_head(&mut self, context: &mut Context<'_>) {
        self.is_refused = true;
        self.link
            .with(|connection| connection.refuse_head(Instant::now()));
        // Best effort: the connection closes either way.
        let _ = Pin::new(&mut self.io).poll_write(context, LONG_HEAD_ANSWER);
    }

    /// Limits the parser's input to [`HEADS_AT_ONCE_MAX`] request heads. Counts the heads in
    /// `buffer` from offset `filled` on, and moves the bytes after the last allowed head back into
    /// the read-ahead buffer.
    fn keep_what_follows(&mut self, filled: usize, buffer: &mut ReadBuf<'_>) {
        let came = &buffer.filled()[filled..];
        let is_last = |_: &usize| {
            self.heads += 1;
            self.heads == HEADS_AT_ONCE_MAX
        };
        let end = ends_of_heads(came).find(is_last);
        if let Some(end) = end.filter(|end| *end < came.len()) {
            let mut ahead = BytesMut::from(&came[end..]);
            ahead.extend_from_slice(&self.ahead);
            self.ahead = ahead;
            buffer.set_filled(filled + end);
        }
    }
}

/// Returns the offsets in `bytes` at which a request's headers may end, which is after each empty
/// line. An empty line inside a body is reported too, which only causes an extra yield.
fn ends_of_heads(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let is_empty_line = |end: &usize| {
        let line = bytes[..*end].strip_suffix(b"\r").unwrap_or(&bytes[..*end]);
        line.ends_with(b"\n")
    };
    memchr_iter(b'\n', bytes)
        .filter(is_empty_line)
        .map(|end| end + 1)
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<Io> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = self.get_mut();
        let (cut, is_ahead, is_multiplexed, head_room) = stream.link.with(|connection| {
            (
                connection.close_reason(),
                connection.is_ahead(),
                connection.is_multiplexed(),
                connection.head_room(),
            )
        });
        stream.end_if(cut, context)?;

        // A client that does not read its responses gets no further request parsed.
        if stream.is_write_pending.get() {
            stream.is_read_paused = true;
            return stream.wait(context);
        }
        if is_ahead {
            return stream.read_ahead(context);
        }

        // The head is too long only if the parser has processed all its input without finding the
        // end.
        if head_room == 0 && stream.passed == 0 {
            stream.refuse_head(context);
        }
        let bytes_max = if is_multiplexed {
            usize::MAX
        } else {
            head_room.min(PARSED_AT_ONCE_BYTES_MAX - stream.passed)
        };
        if stream.heads >= HEADS_AT_ONCE_MAX || bytes_max == 0 {
            return stream.pause(context);
        }

        let filled = buffer.filled().len();
        let read = stream.take(context, buffer, bytes_max);
        if read.is_pending() {
            stream.heads = 0;
            stream.passed = 0;
            return stream.wait(context);
        }
        if !is_multiplexed {
            stream.keep_what_follows(filled, buffer);
            stream.passed += buffer.filled().len() - filled;
        }

        let bytes = buffer.filled().len() - filled;
        if bytes > 0 {
            let ahead_bytes = stream.ahead.len();
            stream.link.with(|connection| {
                connection.keep(ahead_bytes);
                connection.read(bytes, Instant::now);
            });
            if stream.is_refused {
                // The rest of a refused head is discarded.
                buffer.set_filled(filled);
                return stream.pause(context);
            }
        }
        read
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<Io> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let stream = self.get_mut();
        let cut = stream.link.sent(std::mem::take(&mut stream.written));
        // An idle connection may still have the end of its last response to write. Send those bytes
        // if that does not block.
        stream.end_if(cut.filter(|reason| *reason != CloseReason::Idle), context)?;
        stream.is_write_pending.set(true);
        let Poll::Ready(written) = Pin::new(&mut stream.io).poll_write(context, bytes)? else {
            return stream.wait(context);
        };
        stream.written = written;
        stream.is_write_pending.set(written < bytes.len());
        if !stream.is_write_pending.get() && std::mem::take(&mut stream.is_read_paused) {
            context.waker().wake_by_ref();
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = self.get_mut();
        let done = Pin::new(&mut stream.io).poll_flush(context);
        if done.is_pending() {
            stream.wait(context)
        } else {
            done
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = self.get_mut();
        if stream.stopping.notified().now_or_never().is_some()
            && stream.link.with(ConnectionCore::end_keep_alive)
        {
            // Best effort: the connection closes either way.
            let _ = Pin::new(&mut stream.io).poll_write(context, NOT_READ_ANSWER);
        }
        let done = Pin::new(&mut stream.io).poll_shutdown(context);
        if done.is_pending() {
            stream.wait(context)
        } else {
            done
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_end_after_empty_lines() {
        let text = b"GET / HTTP/1.1\r\n\r\nGET /\n\n\nx\r\n\r";
        assert_eq!(ends_of_heads(text).collect::<Vec<_>>(), [18, 25, 26]);
    }
}
