//! HTTP/2: many requests at a time on one connection.
//!
//! ```text
//! connection ─▶ request ─▶ a place among all connections ─▶ exchange ─▶ outgoing, one share for all of a connection's answers
//!                                      └─▶ none left: refused unseen, the client may send it again
//! ```
//!
//! What bounds connections elsewhere would not bound one that carries a hundred requests. So each request beside another takes the
//! place of a connection (`connections_max`), polls included, and a connection holds no more of answers that its client does
//! not take than one of HTTP/1.1 does. Its requests end with it, and each with its stream.

pub(super) mod door;
mod exchange;
mod outgoing;

use self::outgoing::Outgoing;
use super::limits::{HTTP2_HEAD_BYTES_MAX, HTTP2_STREAMS_MAX, HTTP2_WINDOW_BYTES, PIECE_BYTES_MAX};
use super::link::Link;
use super::registry::Registry;
use super::request::InProgress;
use super::stream::Stream;
use actix_http::{Request, Response};
use actix_server::GracefulShutdownSignal;
use actix_service::Service;
use actix_web::body::BoxBody;
use actix_web::dev::ServiceResponse;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{AbortHandle, Abortable};
use futures_util::stream::FuturesUnordered;
use h2::Reason;
use h2::server::Builder;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use troupe_actors::clock::monotonic_now;

/// What the requests of a worker are served by.
pub(super) struct Serving<App, Judge> {
    pub(super) app: App,
    /// Says whether a client that waits for the word should send its body.
    pub(super) judge: Judge,
    pub(super) stopping: GracefulShutdownSignal,
    pub(super) registry: Arc<Registry>,
}

/// Serves a connection until its client leaves, or until the server stops and the last answer has left.
///
/// # Errors
/// The connection broke, was cut, or its client does not keep to the protocol.
pub(super) async fn serve<Io, App, Judge>(
    stream: Stream<Io>,
    serving: Rc<Serving<App, Judge>>,
) -> io::Result<()>
where
    Io: AsyncRead + AsyncWrite + Unpin,
    App: Service<Request, Response = ServiceResponse, Error = Response<BoxBody>>,
    Judge: Fn(&Request) -> Result<(), Response<BoxBody>>,
{
    let link = Arc::clone(stream.link());
    link.with(|connection| connection.multiplex(monotonic_now()));
    let outgoing = Rc::new(Outgoing::new(stream.is_write_open()));
    let mut connection = settings().handshake::<_, Bytes>(stream).await.map_err(io::Error::other)?;
    let (mut exchanges, mut is_leaving) = (FuturesUnordered::new(), false);
    let mut stopped = pin!(serving.stopping.notified());
    loop {
        let accepted = poll_fn(|context| {
            let accepted = connection.poll_accept(context);
            outgoing.flushed();
            accepted
        });
        let asks_to_leave = tokio::select! {
            // Each request is verified before the next is accepted, or a tenant's burst would count as that of a stranger.
            biased;
            () = &mut stopped, if !is_leaving => true,
            Some(asks_to_leave) = exchanges.next(), if !exchanges.is_empty() => asks_to_leave == Ok(true),
            accepted = accepted => {
                let Some(accepted) = accepted else { return Ok(()) };
                let (request, mut respond) = accepted.map_err(io::Error::other)?;
                let (abort, shed) = AbortHandle::new_pair();
                match begin(&link, &serving.registry, abort) {
                    Some(in_progress) => {
                        let (serving, outgoing) = (Rc::clone(&serving), Rc::clone(&outgoing));
                        let exchange =
                            async move { exchange::run(&serving, in_progress, request, respond, &outgoing).await };
                        exchanges.push(Abortable::new(exchange, shed));
                    }
                    None => respond.send_reset(Reason::REFUSED_STREAM),
                }
                // One read may bring hundreds of requests. Other connections have their turn between two of them.
                // A task of its own yields, because this one wakes itself and would go on before sockets are polled.
                let _ = actix_rt::spawn(tokio::task::yield_now()).await;
                false
            }
        };
        if asks_to_leave && !is_leaving {
            // Whatever is on its way is served; the client sends the next request on another connection.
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

/// Gives a request its place: its connection's own if it is the only one there.
fn begin(link: &Arc<Link>, registry: &Registry, abort: AbortHandle) -> Option<InProgress> {
    let now = monotonic_now();
    let is_alone = link.with(|connection| !connection.has_streams());
    let seat = if is_alone { None } else { Some(registry.seat(now)?) };
    // It may have been cut to make room, perhaps at this moment.
    let number = link.begin_stream(seat, abort, now)?;
    Some(InProgress::of_stream(Arc::clone(link), number))
}
