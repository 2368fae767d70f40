//! Unary gRPC calls over HTTP/2 (RFC 9113).
//!
//! As for the other protocols, the requests are encoded before a measurement, and the responses are
//! not decoded. A gRPC library would do both during the measurement, on the cores that the server
//! needs.

use std::collections::HashMap;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
const FRAME_BYTES_MAX: usize = 16_384;
const READ_BYTES: usize = 128 << 10;

/// So large that flow control never holds an answer back.
const WINDOW_BYTES: u32 = 1 << 30;
/// The first window of a stream. Requests fit into it, and etcd enforces no other window.
const REQUEST_BYTES_MAX: usize = 65_535;

// The types of frames, their flags, and a setting.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// One connection. Its clones make their calls on it concurrently.
#[derive(Clone)]
pub(crate) struct Channel(mpsc::UnboundedSender<Call>);

type Call = (Vec<u8>, Answer);

/// Receives the body of a response.
type Answer = oneshot::Sender<Vec<u8>>;

/// A Protocol Buffers message, in the [wire format](https://protobuf.dev/programming-guides/encoding/).
#[derive(Default)]
pub(crate) struct Message(Vec<u8>);

/// The state of a connection.
#[derive(Default)]
struct Session {
    unsent: Vec<u8>,
    calls_made: u32,
    /// The calls in flight by stream id, each with the data that it has received.
    calls: HashMap<u32, (Answer, Vec<u8>)>,
    /// The method whose headers are the newest in the server's table.
    indexed_path: Vec<u8>,
    /// How much of the connection's window the responses have used.
    received_bytes: u32,
}

impl Channel {
    /// Spawns the task that serves the connection until all clones are dropped.
    pub(crate) fn open(stream: TcpStream) -> Channel {
        let (calls, queue) = mpsc::unbounded_channel();
        tokio::spawn(Session::default().run(stream, queue));
        Channel(calls)
    }

    /// Sends the result of [`Message::into_request`], and appends the response's body to `answer`.
    ///
    /// # Errors
    /// If the connection or the call fails. A call that fails has no body, so its status need not be
    /// decoded.
    pub(crate) async fn call(&self, request: &[u8], answer: &mut Vec<u8>) -> io::Result<()> {
        let (sender, answered) = oneshot::channel();
        let call = (request.to_vec(), sender);
        self.0.send(call).map_err(io::Error::other)?;

        let body = answered.await.map_err(io::Error::other)?;
        if body.is_empty() {
            return Err(io::Error::other("the server has refused a call"));
        }
        answer.extend_from_slice(&body);
        Ok(())
    }
}

impl Session {
    /// Sends all calls that are ready in one write, as etcd's own client does.
    async fn run(
        mut self,
        mut socket: TcpStream,
        mut queue: mpsc::UnboundedReceiver<Call>,
    ) -> io::Result<()> {
        let window = WINDOW_BYTES.to_be_bytes();
        self.unsent.extend_from_slice(PREFACE);
        self.send(
            SETTINGS,
            0,
            0,
            &[&INITIAL_WINDOW_SIZE[..], &window].concat(),
        );
        self.send(WINDOW_UPDATE, 0, 0, &window);

        let mut unread = Vec::with_capacity(READ_BYTES);
        loop {
            while let Ok(call) = queue.try_recv() {
                self.begin(call);
            }
            socket.write_all(&self.unsent).await?;
            self.unsent.clear();

            tokio::select! {
                call = queue.recv() => match call {
                    Some(call) => self.begin(call),
                    None => return Ok(()),
                },
                bytes = socket.read_buf(&mut unread) => {
                    if bytes? == 0 {
                        return Ok(());
                    }
                    self.receive_all(&mut unread);
                    // The callers' next requests then share a write with the answers to pings.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    fn begin(&mut self, (request, answer): Call) {
        let path_bytes = memchr::memchr(0, &request).expect("a request has a path");
        let (path, body) = request.split_at(path_bytes);
        assert!(body.len() <= REQUEST_BYTES_MAX, "a request is too large");

        let stream = 2 * self.calls_made + 1;
        self.calls_made += 1;
        self.calls.insert(stream, (answer, Vec::new()));
        self.send_headers(stream, path);

        let mut pieces = body.chunks(FRAME_BYTES_MAX).peekable();
        while let Some(piece) = pieces.next() {
            let flags = pieces.peek().map_or(END_STREAM, |_| 0);
            self.send(DATA, flags, stream, piece);
        }
    }

    /// In HPACK (RFC 7541): `POST`, `http`, the path, the authority, the content type and `te`. The
    /// server adds the last four to its table, and later calls of the method refer to them.
    fn send_headers(&mut self, stream: u32, path: &[u8]) {
        if self.indexed_path == path {
            return self.send(HEADERS, END_HEADERS, stream, b"\x83\x86\xc1\xc0\xbf\xbe");
        }

        let start = [0x83, 0x86, 0x44, path.len() as u8];
        let others = b"\x41\x09localhost\x5f\x10application/grpc\x40\x02te\x08trailers";
        self.send(
            HEADERS,
            END_HEADERS,
            stream,
            &[&start, path, others].concat(),
        );
        self.indexed_path = path.to_vec();
    }

    /// Takes the complete frames out of `unread`.
    fn receive_all(&mut self, unread: &mut Vec<u8>) {
        let mut rest = &unread[..];
        while let Some(after) = self.receive(rest) {
            rest = after;
        }
        unread.drain(..unread.len() - rest.len());
    }

    /// Handles the first frame, and returns the bytes after it. `None` if it is incomplete.
    fn receive<'b>(&mut self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        let (head, rest) = bytes.split_first_chunk::<FRAME_HEAD_BYTES>()?;
        let [high, middle, low, kind, flags, stream @ ..] = *head;
        let length = u32::from_be_bytes([0, high, middle, low]);
        let stream = u32::from_be_bytes(stream);
        let (payload, rest) = rest.split_at_checked(length as usize)?;

        match kind {
            SETTINGS if flags & ACK == 0 => self.send(SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => self.send(PING, ACK, 0, payload),
            DATA => self.receive_data(stream, payload),
            HEADERS if flags & END_STREAM != 0 => self.finish(stream),
            RST_STREAM => self.finish(stream),
            _ => {}
        }
        Some(rest)
    }

    fn receive_data(&mut self, stream: u32, payload: &[u8]) {
        if let Some((_, body)) = self.calls.get_mut(&stream) {
            body.extend_from_slice(payload);
        }

        self.received_bytes += payload.len() as u32;
        if self.received_bytes > WINDOW_BYTES / 2 {
            let increment = std::mem::take(&mut self.received_bytes);
            self.send(WINDOW_UPDATE, 0, 0, &increment.to_be_bytes());
        }
    }

    fn finish(&mut self, stream: u32) {
        if let Some((answer, body)) = self.calls.remove(&stream) {
            // The load may have ended.
            let _ = answer.send(body);
        }
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        for part in [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload] {
            self.unsent.extend_from_slice(part);
        }
    }
}

impl Message {
    /// Appends an integer or an enum.
    pub(crate) fn number(self, field: usize, number: usize) -> Message {
        self.varint(field << 3).varint(number)
    }

    pub(crate) fn bytes(self, field: usize, bytes: &[u8]) -> Message {
        let mut message = self.varint(field << 3 | 2).varint(bytes.len());
        message.0.extend_from_slice(bytes);
        message
    }

    pub(crate) fn message(self, field: usize, inner: &Message) -> Message {
        self.bytes(field, &inner.0)
    }

    /// The method's path, followed by gRPC's frame: a zero for "not compressed", the message's
    /// length, and the message.
    pub(crate) fn into_request(self, path: &str) -> Vec<u8> {
        let length = u32::try_from(self.0.len()).expect("a message is smaller than 4 GiB");
        [path.as_bytes(), &[0], &length.to_be_bytes(), &self.0].concat()
    }

    fn varint(mut self, number: usize) -> Message {
        // Postcard's integers are LEB128 too.
        postcard::to_extend(&number, &mut self.0).expect("a vector grows");
        self
    }
}
