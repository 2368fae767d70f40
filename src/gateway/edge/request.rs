//! Tracks one request on its connection: its start, the end of its body and the end of its
//! response.

use super::capacity::{Purpose, ShareUsedUp};
use super::claim::RequestHandle;
use super::limits::PIECE_BYTES_MAX;
use super::link::{ClientLink, RequestNumber};
use actix_http::error::PayloadError;
use actix_http::{BoxedPayloadStream, ConnectionType, Payload, Request, Response};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING, UPGRADE};
use actix_web::http::{Method, Version};
use actix_web::{HttpMessage, HttpRequest};
use bytes::Bytes;
use futures_util::Stream;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;
use troupe_base::tenant::Tenant;

/// Marks a request as authenticated, and charges it to `tenant`'s share of the connection slots
/// until its response is sent. Call this before the request has any effect, because an
/// unauthenticated request can be aborted at any moment.
pub fn claim(request: &HttpRequest, tenant: Tenant, purpose: Purpose) -> Result<(), ShareUsedUp> {
    handle(request).map_or(Ok(()), |request| request.claim(tenant, purpose, None))
}

/// Returns a weak handle to the request, or `None` if the request did not arrive through a
/// listener.
pub(crate) fn handle(request: &HttpRequest) -> Option<RequestHandle> {
    request
        .extensions()
        .get::<ProgressReporter>()
        .map(|ProgressReporter { link, number }| link.handle(*number))
}

/// Returns the IP address of the request's TCP peer, or `None` for a Unix socket.
pub fn client_address(request: &HttpRequest) -> Option<IpAddr> {
    request.extensions().get::<ProgressReporter>()?.link.address
}

/// A guard for a request whose response is not fully sent yet. Dropping it removes the request from
/// its connection.
#[derive(Debug)]
pub(super) struct InProgress {
    reporter: ProgressReporter,
    /// Whether the connection must close after the response. This is set if the client asked to
    /// close, or asked for a protocol upgrade, after which the start of the next request cannot be
    /// found.
    is_last: bool,
}

/// Reports the progress of a request to its connection.
#[derive(Debug, Clone)]
struct ProgressReporter {
    link: Arc<ClientLink>,
    number: RequestNumber,
}

impl ProgressReporter {
    fn wait(&self) {
        self.link
            .report(self.number, |progress| progress.wait(Instant::now()));
    }

    fn advance(&self, bytes: usize) {
        self.link.report(self.number, |progress| {
            progress.advance(bytes, Instant::now());
        });
    }
}

impl InProgress {
    /// Starts tracking an HTTP/1.1 request whose headers have been received. Returns `None` if the
    /// connection was closed, possibly by another thread.
    pub(super) fn begin(link: Arc<ClientLink>, request: &mut Request) -> Option<InProgress> {
        let number = link.begin(!matches!(request.payload(), Payload::None), Instant::now())?;
        let is_last = request.head().connection_type() != ConnectionType::KeepAlive
            || request.headers().contains_key(UPGRADE)
            || request.method() == Method::CONNECT;
        let in_progress = InProgress {
            reporter: ProgressReporter { link, number },
            is_last,
        };
        in_progress.watch_request(request);
        Some(in_progress)
    }

    /// Creates the guard for an HTTP/2 request that is already registered with `link` under
    /// `number`.
    pub(super) fn of_stream(link: Arc<ClientLink>, number: RequestNumber) -> InProgress {
        InProgress {
            reporter: ProgressReporter { link, number },
            is_last: false,
        }
    }

    /// Wraps the request's body so that its progress is measured, and attaches the extension that
    /// lets the application [`claim`] the request.
    pub(super) fn watch_request(&self, request: &mut Request) {
        request.extensions_mut().insert(self.reporter.clone());
        let payload = request.take_payload();
        if !matches!(payload, Payload::None) {
            let left = announced(request);
            let body = WatchedBody {
                left,
                payload,
                reporter: self.reporter.clone(),
                is_read: false,
            };
            let body: BoxedPayloadStream = Box::pin(body);
            *request.payload() = Payload::from(body);
        }
    }

    /// Returns the request's tenant, or `None` if the request is unauthenticated.
    pub(super) fn tenant(&self) -> Option<Tenant> {
        self.reporter.link.tenant_of(self.reporter.number)
    }

    /// Records on the connection that a request was rejected before its body was read.
    pub(super) fn refuse(link: &ClientLink) {
        let now = Instant::now();
        link.with(|connection| {
            if connection.begin(true, now) {
                connection.end(now);
            }
        });
    }

    /// Wraps the response's body so that it is sent in bounded pieces, and the request ends after
    /// the last piece. With HTTP/1.1, sets `Connection: close` if the connection cannot be reused,
    /// for example because the request body was not read to its end.
    pub(super) fn answer(self, mut response: Response<BoxBody>) -> Response<ResponseBody> {
        let is_last = self.is_last || !response.keep_alive();
        let reporter = &self.reporter;
        let closes = reporter
            .link
            .answer(reporter.number, is_last, Instant::now());
        if closes {
            response
                .head_mut()
                .set_connection_type(ConnectionType::Close);
        }

        response.map_body(|_, body| {
            let is_one_piece =
                matches!(body.size(), BodySize::Sized(bytes) if bytes <= PIECE_BYTES_MAX as u64);
            ResponseBody {
                body,
                is_one_piece,
                rest: Bytes::new(),
                last_bytes: 0,
                request: self,
            }
        })
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.reporter.link.end(self.reporter.number, Instant::now());
    }
}

/// Returns the body length that the request's headers declare, or `None` for a chunked body or an
/// HTTP/2 request. A request without such headers has length zero, even if it asks for a protocol
/// upgrade.
fn announced(request: &Request) -> Option<u64> {
    if request.version() == Version::HTTP_2 {
        return None;
    }
    let length = request.headers().get(CONTENT_LENGTH);
    match length
        .and_then(|length| length.to_str().ok())
        .and_then(|length| length.parse().ok())
    {
        Some(length) => Some(length),
        None if request.headers().contains_key(TRANSFER_ENCODING) => None,
        None => Some(0),
    }
}

/// A request body that notifies the connection when it ends or is dropped.
struct WatchedBody {
    payload: Payload,
    left: Option<u64>,
    reporter: ProgressReporter,
    is_read: bool,
}

impl Stream for WatchedBody {
    type Item = Result<Bytes, PayloadError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let body = self.get_mut();
        if body.left == Some(0) {
            body.is_read = true;
            return Poll::Ready(None);
        }

        let next = Pin::new(&mut body.payload).poll_next(context);
        match &next {
            Poll::Ready(Some(Ok(chunk))) => {
                body.reporter.advance(chunk.len());
                if let Some(left) = &mut body.left {
                    *left = left.saturating_sub(chunk.len() as u64);
                    body.is_read = *left == 0;
                }
            }
            Poll::Ready(None) => {
                body.reporter.advance(0);
                body.is_read = true;
            }
            Poll::Ready(Some(Err(_))) => {}
            Poll::Pending => body.reporter.wait(),
        }
        next
    }
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        self.reporter.advance(0);
        self.reporter
            .link
            .with(|connection| connection.end_body(self.is_read, Instant::now()));
    }
}

/// A response body that is sent in pieces and reports its progress.
pub(super) struct ResponseBody {
    body: BoxBody,
    /// Whether the whole body fits into one piece. Such a body reports no progress, and counts as
    /// waiting for the client until the request ends.
    is_one_piece: bool,
    /// The unsent remainder of a body chunk that was longer than [`PIECE_BYTES_MAX`].
    rest: Bytes,
    /// The length of the piece returned last. These bytes count as sent when the connection asks
    /// for the next piece.
    last_bytes: usize,
    request: InProgress,
}

impl MessageBody for ResponseBody {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let answer = self.get_mut();
        if answer.is_one_piece {
            return Pin::new(&mut answer.body).poll_next(context);
        }
        answer
            .request
            .reporter
            .advance(std::mem::take(&mut answer.last_bytes));
        if answer.rest.is_empty() {
            match Pin::new(&mut answer.body).poll_next(context) {
                Poll::Ready(Some(Ok(piece))) => answer.rest = piece,
                next => return next,
            }
        }
        answer.last_bytes = answer.rest.len().min(PIECE_BYTES_MAX);
        answer.request.reporter.wait();
        Poll::Ready(Some(Ok(answer.rest.split_to(answer.last_bytes))))
    }
}
