use crate::{PendingAnswer, Refusal};
use bytes::Bytes;
use futures_util::FutureExt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Sleep;

type RequestResult = Result<Bytes, Refusal>;

/// A peer's request that has finished.
pub(super) struct FinishedRequest {
    pub(super) id: u64,
    /// The size of the request's body.
    pub(super) body_bytes: usize,
    /// `None` if the deadline passed first.
    pub(super) answer: Option<RequestResult>,
}

impl FinishedRequest {
    pub(super) fn refused(id: u64, body_bytes: usize, refusal: Refusal) -> FinishedRequest {
        FinishedRequest { id, body_bytes, answer: Some(Err(refusal)) }
    }
}

/// A peer's request that is being served.
pub(super) struct ServingRequest {
    id: u64,
    body_bytes: usize,
    answer: PendingAnswer,
    time_is_up: Pin<Box<Sleep>>,
}

impl ServingRequest {
    /// Starts serving a request. One that finishes at once needs no slot and no timer.
    pub(super) fn start(
        id: u64,
        body_bytes: usize,
        deadline: Duration,
        mut answer: PendingAnswer,
    ) -> Result<FinishedRequest, ServingRequest> {
        // The caller polls a pending request again with a real waker.
        match answer.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(answer) => Ok(FinishedRequest { id, body_bytes, answer: Some(answer) }),
            Poll::Pending => Err(ServingRequest {
                id,
                body_bytes,
                answer,
                time_is_up: Box::pin(tokio::time::sleep(deadline)),
            }),
        }
    }
}

impl Future for ServingRequest {
    type Output = FinishedRequest;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<FinishedRequest> {
        let this = self.get_mut();
        let answer = match this.answer.poll_unpin(cx) {
            Poll::Ready(answer) => Some(answer),
            Poll::Pending if this.time_is_up.as_mut().poll(cx).is_ready() => None,
            Poll::Pending => return Poll::Pending,
        };
        Poll::Ready(FinishedRequest { id: this.id, body_bytes: this.body_bytes, answer })
    }
}
