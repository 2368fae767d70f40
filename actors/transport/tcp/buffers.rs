use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use troupe_base::limits::FRAME_BYTES_MAX;

/// The initial buffer size, which suffices for most reads of most links.
const FIRST_BYTES: usize = 16 << 10;

/// A buffer of received bytes that have not been consumed yet. It contains at most one frame of the
/// maximum size plus the bytes that were read along with that frame.
#[derive(Default)]
pub(super) struct Incoming {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Incoming {
    /// Returns the received bytes that have not been consumed yet.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Marks the first `bytes` bytes of the buffer as consumed.
    pub(super) fn take(&mut self, bytes: usize) {
        self.start += bytes;
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }
    }

    /// Reads from `stream` into the buffer, and returns the number of bytes read, which is 0 at the
    /// end of the stream. The caller must consume all complete frames first.
    pub(super) fn poll_read<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.reserve();
        let mut spare = ReadBuf::new(&mut self.buffer[self.end..]);
        ready!(Pin::new(stream).poll_read(cx, &mut spare))?;
        let read_bytes = spare.filled().len();
        self.end += read_bytes;
        Poll::Ready(Ok(read_bytes))
    }

    fn reserve(&mut self) {
        if self.end < self.buffer.len() {
            return;
        }
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        // The buffer contains only an incomplete frame here, so growing it up to twice the maximum
        // frame size always makes room.
        if self.end * 2 > self.buffer.len() || self.buffer.is_empty() {
            let longer_bytes = (self.buffer.len() * 2).clamp(FIRST_BYTES, 2 * FRAME_BYTES_MAX);
            self.buffer.resize(longer_bytes, 0);
        }
    }
}

/// A buffer of encoded frames that have not been completely written to the socket yet.
#[derive(Default)]
pub(super) struct Unsent {
    frames: Vec<u8>,
    written_bytes: usize,
}

impl Unsent {
    /// Returns whether all buffered frames have been written.
    pub(super) fn is_empty(&self) -> bool {
        self.written_bytes == self.frames.len()
    }

    /// Clears the buffer and returns it, so that the next frames can be encoded into it. Call this
    /// only after all buffered frames have been written.
    pub(super) fn next(&mut self) -> &mut Vec<u8> {
        debug_assert!(self.is_empty(), "frames would be lost");
        self.frames.clear();
        self.written_bytes = 0;
        &mut self.frames
    }

    /// Writes and flushes the buffer.
    pub(super) fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.is_empty() {
            let unwritten = &self.frames[self.written_bytes..];
            match ready!(Pin::new(&mut *stream).poll_write(cx, unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written_bytes => self.written_bytes += written_bytes,
            }
        }
        Pin::new(stream).poll_flush(cx)
    }
}
