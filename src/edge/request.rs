//! One request on its connection: when it begins, when its body is read, and when the last of its answer has left.

use super::limits::PIECE_BYTES_MAX;
use super::link::{Link, RequestNumber};
use super::shares::{Party, Purpose, ShareUsedUp};
use actix_http::error::PayloadError;
use actix_http::{BoxedPayloadStream, ConnectionType, Payload, Request, Response};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING, UPGRADE};
use actix_web::http::{Method, Version};
use actix_web::{HttpMessage, HttpRequest};
use bytes::Bytes;
use futures_util::Stream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

/// Moves a request from the share of strangers to that of `party`, until its answer has left. To be called before the request
/// has any effect, because a stranger's request can be dropped at any moment.
pub(crate) fn claim(request: &HttpRequest, party: Party, purpose: Purpose) -> Result<(), ShareUsedUp> {
    request
        .extensions()
        .get::<Tracker>()
        .map_or(Ok(()), |Tracker { link, number }| link.claim(*number, party, purpose))
}

/// A request that was begun and whose answer has not left completely.
#[derive(Debug)]
pub(super) struct InProgress {
    tracker: Tracker,
    /// Whether the client asked for another protocol. It is answered in this one, on a connection that then ends: what
    /// follows such a request has no length.
    asked_for_upgrade: bool,
}

/// Reports the progress of a request to its connection.
#[derive(Debug, Clone)]
struct Tracker {
    link: Arc<Link>,
    number: RequestNumber,
}

impl Tracker {
    fn wait(&self) {
        self.link.report(self.number, |progress| progress.wait(Instant::now()));
    }

    fn advance(&self, bytes: usize) {
        self.link.report(self.number, |progress| progress.advance(bytes, Instant::now()));
    }
}

impl InProgress {
    /// Begins a request of HTTP/1.1 whose head is complete; `None` if its connection was cut before, perhaps by another thread.
    pub(super) fn begin(link: Arc<Link>, request: &mut Request) -> Option<InProgress> {
        let number = link.begin(!matches!(request.payload(), Payload::None), Instant::now())?;
        let asked_for_upgrade =
            request.headers().contains_key(UPGRADE) || request.method() == Method::CONNECT;
        let in_progress = InProgress { tracker: Tracker { link, number }, asked_for_upgrade };
        in_progress.watch_request(request);
        Some(in_progress)
    }

    /// A request of HTTP/2 that `link` has begun.
    pub(super) fn of_stream(link: Arc<Link>, number: RequestNumber) -> InProgress {
        InProgress { tracker: Tracker { link, number }, asked_for_upgrade: false }
    }

    /// Measures the progress of the body, and lets the application [`claim`] the request.
    pub(super) fn watch_request(&self, request: &mut Request) {
        request.extensions_mut().insert(self.tracker.clone());
        let payload = request.take_payload();
        if !matches!(payload, Payload::None) {
            let left = announced(request);
            let body = WatchedBody { left, payload, tracker: self.tracker.clone(), is_read: false };
            let body: BoxedPayloadStream = Box::pin(body);
            *request.payload() = Payload::from(body);
        }
    }

    /// `None` for the request of a stranger.
    pub(super) fn party(&self) -> Option<Party> {
        self.tracker.link.party_of(self.tracker.number)
    }

    /// Ends it without its body, which is refused.
    pub(super) fn refuse(link: &Link) {
        let now = Instant::now();
        link.with(|connection| {
            if connection.begin(true, now) {
                connection.end(now);
            }
        });
    }

    /// The answer over HTTP/1.1. It closes a connection on which the next head could not be found.
    pub(super) fn answer(self, mut response: Response<BoxBody>) -> Response<Answer> {
        if self.asked_for_upgrade || !self.tracker.link.with(|connection| connection.is_body_read()) {
            response.head_mut().set_connection_type(ConnectionType::Close);
        }
        self.watch_answer(response)
    }

    /// Lets the answer go, in pieces; with its last one the request ends.
    pub(super) fn watch_answer(self, response: Response<BoxBody>) -> Response<Answer> {
        // The first piece is not asked for while earlier answers fill the socket.
        self.tracker.wait();
        response.map_body(|_, body| Answer { body, rest: Bytes::new(), last_bytes: 0, request: self })
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.tracker.link.end(self.tracker.number, Instant::now());
    }
}

/// The length of the body; `None` if its end is marked. A request for another protocol has none but what it announces.
fn announced(request: &Request) -> Option<u64> {
    if request.version() == Version::HTTP_2 {
        return None;
    }
    let length = request.headers().get(CONTENT_LENGTH);
    match length.and_then(|length| length.to_str().ok()).and_then(|length| length.parse().ok()) {
        Some(length) => Some(length),
        None if request.headers().contains_key(TRANSFER_ENCODING) => None,
        None => Some(0),
    }
}

/// A body that reports its end, or that no more of it is wanted.
struct WatchedBody {
    payload: Payload,
    left: Option<u64>,
    tracker: Tracker,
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
                body.tracker.advance(chunk.len());
                if let Some(left) = &mut body.left {
                    *left = left.saturating_sub(chunk.len() as u64);
                    body.is_read = *left == 0;
                }
            }
            Poll::Ready(None) => {
                body.tracker.advance(0);
                body.is_read = true;
            }
            Poll::Ready(Some(Err(_))) => {}
            Poll::Pending => body.tracker.wait(),
        }
        next
    }
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        self.tracker.advance(0);
        self.tracker.link.with(|connection| connection.end_body(self.is_read, Instant::now()));
    }
}

/// The body of an answer.
pub(super) struct Answer {
    body: BoxBody,
    /// What is left of a long piece.
    rest: Bytes,
    /// The length of the last piece. The connection has sent it when it asks for the next one.
    last_bytes: usize,
    request: InProgress,
}

impl MessageBody for Answer {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let answer = self.get_mut();
        answer.request.tracker.advance(std::mem::take(&mut answer.last_bytes));
        if answer.rest.is_empty() {
            match Pin::new(&mut answer.body).poll_next(context) {
                Poll::Ready(Some(Ok(piece))) => answer.rest = piece,
                next => return next,
            }
        }
        answer.last_bytes = answer.rest.len().min(PIECE_BYTES_MAX);
        answer.request.tracker.wait();
        Poll::Ready(Some(Ok(answer.rest.split_to(answer.last_bytes))))
    }
}
