//! HTTP/2: many requests at a time on one connection.
//!
//! ```text
//! connection ─▶ request ─▶ a connection slot ─▶ exchange ─▶ outgoing, shared by the connection's responses
//!                                └─▶ none free: refused unprocessed, so the client may retry
//! ```
//!
//! The connection limit alone would not bound a connection with a hundred requests. So every concurrent request after
//! the first, polls included, takes a connection slot (`connections_max`). A connection buffers no more unsent response
//! bytes than an HTTP/1.1 connection does. A request ends when its stream or its connection does.

mod exchange;
mod outgoing;

pub use self::exchange::WorkerServices;

use self::outgoing::SendQuota;
use super::limits::{HTTP2_HEAD_BYTES_MAX, HTTP2_STREAMS_MAX, HTTP2_WINDOW_BYTES, PIECE_BYTES_MAX};
use super::link::ClientLink;
use super::registry::Registry;
use super::request::InProgress;
use super::stream::Stream;
use actix_http::{Request, Response};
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
use troupe_base::clock::monotonic_now;

/// Serves a connection until the client disconnects, or until the server stops and the last response is sent.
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
    let mut connection = settings().handshake::<_, Bytes>(stream).await.map_err(io::Error::other)?;
    let (mut exchanges, mut is_leaving) = (FuturesUnordered::new(), false);
    let mut stopped = pin!(services.stopping.notified());
    loop {
        let accepted = poll_fn(|context| {
            let accepted = connection.poll_accept(context);
            outgoing.flushed();
            accepted
        });
        let asks_to_leave = tokio::select! {
            // Each request is verified before the next is accepted. Otherwise a tenant's burst would count as
            // unauthenticated.
            biased;
            () = &mut stopped, if !is_leaving => true,
            Some(asks_to_leave) = exchanges.next(), if !exchanges.is_empty() => asks_to_leave == Ok(true),
            accepted = accepted => {
                let Some(accepted) = accepted else { return Ok(()) };
                let (request, mut respond) = accepted.map_err(io::Error::other)?;
                let (abort, shed) = AbortHandle::new_pair();
                match begin(&link, &services.registry, abort) {
                    Some(in_progress) => {
                        let (services, outgoing) = (Rc::clone(&services), Rc::clone(&outgoing));
                        let exchange =
                            async move { exchange::run(&services, in_progress, request, respond, &outgoing).await };
                        exchanges.push(Abortable::new(exchange, shed));
                    }
                    None => respond.send_reset(Reason::REFUSED_STREAM),
                }
                // One read may deliver hundreds of requests, so let other connections run between two of them. The
                // yield happens in a separate task, because this task wakes itself and would resume before sockets are
                // polled.
                let _ = actix_rt::spawn(tokio::task::yield_now()).await;
                false
            }
        };
        if asks_to_leave && !is_leaving {
            // Requests in flight are still served. The client sends its next request on another connection.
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

/// Gives a request a slot. The only request of a connection uses the connection's slot.
fn begin(link: &Arc<ClientLink>, registry: &Registry, abort: AbortHandle) -> Option<InProgress> {
    let now = monotonic_now();
    let is_alone = link.with(|connection| !connection.has_streams());
    let slot = if is_alone { None } else { Some(registry.slot(now)?) };
    // Another thread may have shed the connection just now.
    let number = link.begin_stream(slot, abort, now)?;
    Some(InProgress::of_stream(Arc::clone(link), number))
}
