//! HTTP/2: serves many concurrent requests on one connection.
//!
//! ```text
//! connection ─▶ request ─▶ a connection slot ─▶ exchange ─▶ outgoing, shared by the connection's responses
//!                                └─▶ none free: refused unprocessed, so the client may retry
//! ```
//!
//! Counting only connections would not bound the resources of a connection with a hundred requests.
//! So every concurrent request after the first, polls included, takes its own connection slot
//! (`connections_max`). A connection buffers no more unsent response bytes than an HTTP/1.1
//! connection does. A request is cancelled when its stream is reset or its connection closes.

use super::PROBES;
use super::limits::{
    CLIENT_SILENCE, HTTP2_HEAD_BYTES_MAX, HTTP2_STREAMS_MAX, HTTP2_WINDOW_BYTES, PIECE_BYTES_MAX,
};
use super::link::ClientLink;
use super::registry::Registry;
use super::request::{InProgress, ResponseBody};
use super::stream::Stream;
use actix_http::error::PayloadError;
use actix_http::header::HttpDate;
use actix_http::{BoxedPayloadStream, HttpMessage, Payload, Request, Response, ResponseHead};
use actix_server::GracefulShutdownSignal;
use actix_service::Service;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::ServiceResponse;
use actix_web::http::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, HOST, HeaderMap, HeaderName, HeaderValue,
    TRANSFER_ENCODING, UPGRADE,
};
use actix_web::http::{Method, StatusCode, Uri, Version};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{AbortHandle, Abortable};
use futures_util::stream::FuturesUnordered;
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::timeout;
use troupe_base::clock::monotonic_now;
use troupe_base::process::cluster_now;

/// Serves a connection until the client disconnects, or until the server stops and the last
/// response is sent.
///
/// # Errors
/// The connection broke or was closed, or the client violated the protocol.
pub async fn serve<Io, App, CheckExpect>(
    stream: Stream<Io>,
    services: Rc<WorkerServices<App, CheckExpect>>,
) -> io::Result<()>
where
    Io: AsyncRead + AsyncWrite + Unpin,
    App: Service<Request, Response = ServiceResponse, Error = Response<BoxBody>>,
    CheckExpect: Fn(&Request) -> Result<(), Response<BoxBody>>,
{
    let link = Arc::clone(stream.link());
    link.with(|connection| connection.multiplex(monotonic_now()));
    let outgoing = Rc::new(SendQuota::new(stream.is_write_pending()));
    let mut connection = settings()
        .handshake::<_, Bytes>(stream)
        .await
        .map_err(io::Error::other)?;

    let mut exchanges = FuturesUnordered::new();
    let mut is_leaving = false;
    let mut stopped = pin!(services.stopping.notified());
    loop {
        let accepted = poll_fn(|context| {
            let accepted = connection.poll_accept(context);
            outgoing.flushed();
            accepted
        });
        let asks_to_leave = tokio::select! {
            // Poll the running requests first, so that each is authenticated before the next is
            // accepted. Otherwise a tenant's burst of requests would count as unauthenticated.
            biased;
            () = &mut stopped, if !is_leaving => true,
            Some(asks_to_leave) = exchanges.next(), if !exchanges.is_empty() => asks_to_leave == Ok(true),
            accepted = accepted => {
                let Some(accepted) = accepted else { return Ok(()) };
                let (request, mut respond) = accepted.map_err(io::Error::other)?;
                let (abort, shed) = AbortHandle::new_pair();
                match begin(&link, &services.registry, abort) {
                    Some(in_progress) => {
                        let services = Rc::clone(&services);
                        let outgoing = Rc::clone(&outgoing);
                        let exchange =
                            async move { run(&services, in_progress, request, respond, &outgoing).await };
                        exchanges.push(Abortable::new(exchange, shed));
                    }
                    None => respond.send_reset(Reason::REFUSED_STREAM),
                }
                // One read may deliver hundreds of requests, so let other connections run between
                // two of them. The yield happens in a separate task, because this task wakes itself
                // and would resume before sockets are polled.
                let _ = actix_rt::spawn(tokio::task::yield_now()).await;
                false
            }
        };

        if asks_to_leave && !is_leaving {
            // Requests in flight are still served. The client sends its next request on another
            // connection.
            connection.graceful_shutdown();
            is_leaving = true;
        }
    }
}

fn settings() -> Builder {
    let mut settings = Builder::new();
    settings
        .max_concurrent_streams(HTTP2_STREAMS_MAX)
        .max_header_list_size(HTTP2_HEAD_BYTES_MAX)
        .initial_window_size(HTTP2_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_WINDOW_BYTES)
        .max_send_buffer_size(PIECE_BYTES_MAX);
    settings
}

/// Registers a new HTTP/2 request on its connection. The request takes an additional connection
/// slot if the connection already has other requests. Returns `None` if no slot is available or the
/// connection is closed.
fn begin(link: &Arc<ClientLink>, registry: &Registry, abort: AbortHandle) -> Option<InProgress> {
    let now = monotonic_now();
    let is_alone = link.with(|connection| !connection.has_streams());
    let slot = if is_alone {
        None
    } else {
        Some(registry.slot(now)?)
    };
    // Another thread may have shed the connection just now.
    let number = link.begin_stream(slot, abort, now)?;
    Some(InProgress::of_stream(Arc::clone(link), number))
}

/// The services that handle the requests of one worker.
pub struct WorkerServices<App, CheckExpect> {
    /// The application, which turns requests into responses.
    pub app: App,
    /// Decides whether a client that sent `Expect: 100-continue` may send its body.
    pub check_expect: CheckExpect,
    /// Fires when the server stops.
    pub stopping: GracefulShutdownSignal,
    /// The listener's connection registry, which provides the slots for a connection's additional
    /// concurrent requests.
    pub registry: Arc<Registry>,
}

/// Serves a request. Returns whether the response asks the client to close the connection.
pub(super) async fn run<App, CheckExpect>(
    services: &WorkerServices<App, CheckExpect>,
    in_progress: InProgress,
    request: http::Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    outgoing: &SendQuota,
) -> bool
where
    App: Service<Request, Response = ServiceResponse, Error = Response<BoxBody>>,
    CheckExpect: Fn(&Request) -> Result<(), Response<BoxBody>>,
{
    let Some(mut request) = to_http1_request(request) else {
        respond.send_reset(Reason::PROTOCOL_ERROR);
        return false;
    };
    in_progress.watch_request(&mut request);
    let is_head = request.method() == Method::HEAD;

    let expects_continue = request.headers().contains_key(EXPECT);
    let refusal = if expects_continue {
        (services.check_expect)(&request).err()
    } else {
        None
    };
    let answer = match refusal {
        Some(refusal) => refusal,
        None => {
            if expects_continue {
                let mut continue_response = http::Response::new(());
                *continue_response.status_mut() = http::StatusCode::CONTINUE;
                // If the client is gone, reading the body fails.
                let _ = respond.send_informational(continue_response);
            }
            tokio::select! {
                answer = services.app.call(request) => answer.map_or_else(|error| error, Response::from),
                // Cancel the handler if the client resets the stream, which frees the resources of
                // a poll at once.
                _ = poll_fn(|context| respond.poll_reset(context)) => return false,
            }
        }
    };

    let asks_to_leave = !answer.keep_alive();
    // Do not wait for flow control when sending an error or a probe's response. Otherwise an
    // unauthenticated client could keep its slot by never reading the response.
    let delivery = match in_progress.tenant() {
        _ if is_head => Delivery::HeadOnly,
        Some(PROBES) => Delivery::BodyIfItFits,
        None if !answer.status().is_success() => Delivery::BodyIfItFits,
        Some(_) | None => Delivery::Whole,
    };
    if let Err(error) = send(in_progress.answer(answer), delivery, respond, outgoing).await {
        log::debug!("a response could not be sent: {error}");
    }
    asks_to_leave
}

/// Converts the request to its HTTP/1.1 form: a bare path, and the authority in the `Host` header,
/// which signatures cover.
fn to_http1_request(request: http::Request<RecvStream>) -> Option<Request> {
    let (head, body) = request.into_parts();
    let payload = if body.is_end_stream() {
        Payload::None
    } else {
        let body: BoxedPayloadStream = Box::pin(StreamBody(body));
        Payload::from(body)
    };

    let mut request = Request::with_payload(payload);
    let converted = request.head_mut();
    converted.method = Method::from_bytes(head.method.as_str().as_bytes()).ok()?;
    converted.uri =
        Uri::try_from(head.uri.path_and_query().map_or("/", |path| path.as_str())).ok()?;
    converted.version = Version::HTTP_2;

    for (name, value) in &head.headers {
        let name = HeaderName::from_bytes(name.as_str().as_bytes()).ok()?;
        converted
            .headers
            .append(name, HeaderValue::from_bytes(value.as_bytes()).ok()?);
    }
    if let Some(authority) = head.uri.authority() {
        converted
            .headers
            .insert(HOST, HeaderValue::from_str(authority.as_str()).ok()?);
    }

    Some(request)
}

/// A request body that reopens the flow-control window as the application reads it.
struct StreamBody(RecvStream);

impl futures_util::Stream for StreamBody {
    type Item = Result<Bytes, PayloadError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let body = &mut self.get_mut().0;
        let broken = |error| PayloadError::Io(io::Error::other(error));
        Poll::Ready(match ready!(body.poll_data(context)) {
            None => None,
            Some(Err(error)) => Some(Err(broken(error))),
            Some(Ok(chunk)) => {
                let released = body.flow_control().release_capacity(chunk.len());
                Some(released.map(|()| chunk).map_err(broken))
            }
        })
    }
}

/// Connection-level headers, which HTTP/2 forbids in a response.
const CONNECTION_HEADERS: [HeaderName; 3] = [CONNECTION, TRANSFER_ENCODING, UPGRADE];

fn head_of(answer: &ResponseHead, size: BodySize) -> Result<http::Response<()>, http::Error> {
    let mut head = http::Response::builder().status(answer.status.as_u16());
    let headers: &HeaderMap = answer.headers();
    for (name, value) in headers
        .iter()
        .filter(|(name, _)| !CONNECTION_HEADERS.contains(name))
    {
        head = head.header(name.as_str(), value.as_bytes());
    }
    let has_length = ![StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&answer.status);
    if let BodySize::Sized(bytes) = size
        && has_length
        && !headers.contains_key(CONTENT_LENGTH)
    {
        head = head.header("content-length", bytes);
    }
    if !headers.contains_key("date") {
        let now = UNIX_EPOCH + Duration::from_millis(cluster_now().0);
        head = head.header("date", HttpDate::from(now).to_string());
    }
    head.body(())
}

/// Whether the body of a response is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    HeadOnly,
    /// Send the body only as far as it fits into the client's flow-control window without waiting.
    /// Used if the status code alone is enough.
    BodyIfItFits,
    Whole,
}

async fn send(
    answer: Response<ResponseBody>,
    delivery: Delivery,
    mut respond: SendResponse<Bytes>,
    outgoing: &SendQuota,
) -> io::Result<()> {
    let (answer, body) = answer.into_parts();
    let size = body.size();
    let is_over = delivery == Delivery::HeadOnly || size.is_eof();
    // Whether the body fits is known only after the headers are sent, so omit `Content-Length`.
    let promised = if delivery == Delivery::BodyIfItFits {
        BodySize::Stream
    } else {
        size
    };
    let head = head_of(answer.head(), promised).map_err(io::Error::other)?;
    let mut stream = respond
        .send_response(head, is_over)
        .map_err(io::Error::other)?;
    if is_over {
        return Ok(());
    }

    let mut body = pin!(body);
    while let Some(piece) = poll_fn(|context| body.as_mut().poll_next(context)).await {
        let sent = match piece {
            Ok(piece)
                if delivery == Delivery::BodyIfItFits && !has_window(&mut stream, piece.len()) =>
            {
                break;
            }
            Ok(piece) => send_piece(piece, &mut stream, outgoing).await,
            Err(error) => Err(io::Error::other(error.to_string())),
        };
        if let Err(error) = sent {
            // The client must not mistake the partial body for a complete one.
            stream.send_reset(Reason::INTERNAL_ERROR);
            return Err(error);
        }
    }

    stream
        .send_data(Bytes::new(), true)
        .map_err(io::Error::other)
}

fn has_window(stream: &mut SendStream<Bytes>, bytes: usize) -> bool {
    stream.reserve_capacity(bytes);
    stream.capacity() >= bytes
}

async fn send_piece(
    mut piece: Bytes,
    stream: &mut SendStream<Bytes>,
    outgoing: &SendQuota,
) -> io::Result<()> {
    while !piece.is_empty() {
        stream.reserve_capacity(piece.len().min(PIECE_BYTES_MAX));
        let room = match stream.capacity() {
            0 => {
                let room = timeout(
                    CLIENT_SILENCE,
                    poll_fn(|context| stream.poll_capacity(context)),
                )
                .await;
                let gone = || io::Error::from(io::ErrorKind::BrokenPipe);
                room.map_err(|_| io::ErrorKind::TimedOut)?
                    .ok_or_else(gone)?
                    .map_err(io::Error::other)?
            }
            room => room,
        };

        let length = room.min(piece.len()).min(PIECE_BYTES_MAX);
        outgoing.reserve(length).await;
        // Copy the piece, so that a slow client does not keep the whole response in memory.
        let copy = Bytes::copy_from_slice(&piece.split_to(length));
        stream.send_data(copy, false).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Limits the unsent response data of one HTTP/2 connection. All its responses together may queue
/// at most [`PIECE_BYTES_MAX`] bytes that are not yet written to the socket.
pub(super) struct SendQuota {
    handed_over: Cell<usize>,
    /// Whether the last write to the socket was partial.
    is_write_pending: Rc<Cell<bool>>,
    flushed: Notify,
}

impl SendQuota {
    pub(super) fn new(is_write_pending: Rc<Cell<bool>>) -> SendQuota {
        SendQuota {
            handed_over: Cell::new(0),
            is_write_pending,
            flushed: Notify::new(),
        }
    }

    /// Waits until `bytes` more bytes may be queued on the connection, and counts them as queued.
    pub(super) async fn reserve(&self, bytes: usize) {
        while self.handed_over.get() > 0 && self.handed_over.get() + bytes > PIECE_BYTES_MAX {
            self.flushed.notified().await;
        }
        self.handed_over.set(self.handed_over.get() + bytes);
    }

    /// Resets the count of queued bytes and wakes waiting responses, unless the socket is full.
    ///
    /// Called after the connection had a chance to write. The queued bytes were within the
    /// flow-control window, so only a full socket can have kept them from being sent.
    fn flushed(&self) {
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
        let mut waiting: Vec<_> = (0..3)
            .map(|_| Box::pin(outgoing.reserve(PIECE_BYTES_MAX / 2)))
            .collect();
        let mut served = || {
            waiting
                .iter_mut()
                .filter_map(FutureExt::now_or_never)
                .count()
        };
        assert_eq!(served(), 0);
        outgoing.flushed();
        assert_eq!(served(), 0, "nothing has left");
        is_write_pending.set(false);
        outgoing.flushed();
        assert_eq!(served(), 2);
    }
}
