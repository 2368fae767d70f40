//! Unary gRPC calls over HTTP/2.
//!
//! The requests are rendered before a measurement, and the answers are not decoded, as for the
//! other protocols. A gRPC library would do both during it, on the cores that the server needs.

use bytes::Bytes;
use h2::client::SendRequest;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Request, Uri, header};
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;

/// So large that flow control never holds an answer back.
const WINDOW_BYTES: u32 = 1 << 30;

/// One connection. Its clones make their calls on it concurrently.
#[derive(Clone)]
pub(crate) struct Channel(SendRequest<Bytes>);

/// A Protocol Buffers message, in the [wire format](https://protobuf.dev/programming-guides/encoding/).
#[derive(Default)]
pub(crate) struct Message(Vec<u8>);

/// Hides that a socket takes vectored writes. With those, h2 spends a system call on each body of
/// 256 bytes or more. Without them it sends all ready calls at once, as etcd's own client does.
struct Unvectored(OwnedWriteHalf);

impl Channel {
    /// Spawns the task that serves the connection until all clones are dropped.
    pub(crate) async fn open(stream: TcpStream) -> io::Result<Channel> {
        let (reader, writer) = stream.into_split();
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(tokio::io::join(reader, Unvectored(writer)))
            .await
            .map_err(io::Error::other)?;
        tokio::spawn(connection);
        Ok(Channel(sender))
    }

    /// Sends the result of [`Message::into_request`], and appends the response's body to `answer`.
    ///
    /// # Errors
    /// If the connection fails, or the call's status is not `OK`.
    pub(crate) async fn call(
        &mut self,
        request: &[u8],
        answer: &mut Vec<u8>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let path_bytes = memchr::memchr(0, request).ok_or("the request has no path")?;
        let mut frame = Bytes::copy_from_slice(request);
        let uri = Uri::builder()
            .scheme(Scheme::HTTP)
            .authority(Authority::from_static("localhost"))
            .path_and_query(PathAndQuery::from_maybe_shared(frame.split_to(path_bytes))?)
            .build()?;
        let head = Request::post(uri)
            .header(
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/grpc"),
            )
            .header(header::TE, HeaderValue::from_static("trailers"))
            .body(())?;

        std::future::poll_fn(|context| self.0.poll_ready(context)).await?;
        let (response, mut stream) = self.0.send_request(head, false)?;
        stream.send_data(frame, true)?;

        let (head, mut body) = response.await?.into_parts();
        while let Some(chunk) = body.data().await.transpose()? {
            body.flow_control().release_capacity(chunk.len())?;
            answer.extend_from_slice(&chunk);
        }

        // A response without a body has its status in the head.
        let trailers: HeaderMap = body.trailers().await?.unwrap_or(head.headers);
        match trailers.get("grpc-status") {
            Some(status) if status == "0" => Ok(()),
            _ => Err(format!("the call has failed: {trailers:?}").into()),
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

    fn varint(self, number: usize) -> Message {
        // Postcard's integers are LEB128 too.
        Message(postcard::to_extend(&number, self.0).expect("a vector grows"))
    }
}

impl AsyncWrite for Unvectored {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
