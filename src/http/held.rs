//! Answers whose memory is counted until the client has taken their last byte.

use super::error::ApiError;
use crate::budget::limits::COPIES_OF_AN_ITEM;
use crate::budget::{Budget, Owner, Share};
use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use bytes::Bytes;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use troupe_actors::control::KeyId;
use troupe_actors::replication::replicas::ReadError;

/// Where a call's answers find room.
#[derive(Debug, Clone)]
pub(crate) struct Room {
    answers: Arc<Budget>,
    owner: Owner,
}

impl Room {
    pub(crate) fn new(answers: &Arc<Budget>, key: KeyId) -> Room {
        Room { answers: Arc::clone(answers), owner: Owner::Key(key) }
    }

    /// Room for an answer of approximately so many bytes, as soon as there is any. The answer is to be made at once.
    ///
    /// # Errors
    /// [`ApiError::AnswersBusy`]
    pub(crate) async fn estimate(&self, bytes: usize) -> Result<Share, ApiError> {
        self.answers.estimate(self.owner, bytes).await.map_err(|_| ApiError::AnswersBusy)
    }

    /// Room for an item of so many bytes while it comes from other nodes, and for the answer that is made of it.
    ///
    /// # Errors
    /// [`ApiError::AnswersBusy`]
    pub(crate) async fn item(&self, bytes: usize) -> Result<Share, ApiError> {
        let mut share = self.estimate(bytes.saturating_mul(COPIES_OF_AN_ITEM)).await?;
        share.hold();
        Ok(share)
    }

    /// Has `read` ask other nodes for items of at most so many bytes each; what is larger, once there is room for it, with the
    /// share that it takes.
    ///
    /// # Errors
    /// [`ApiError::AnswersBusy`], or whatever else the read ends in.
    pub(crate) async fn read<T>(
        &self,
        small_bytes: usize,
        mut read: impl AsyncFnMut(usize) -> Result<T, ApiError>,
    ) -> Result<(T, Option<Share>), ApiError> {
        let (mut bytes_max, mut share) = (small_bytes, None);
        loop {
            match read(bytes_max).await {
                // It may have grown since it was looked at. A read that waits for room holds none.
                Err(ApiError::Replicas(ReadError::NeedsRoom(bytes))) => {
                    drop(share.take());
                    (bytes_max, share) = (bytes, Some(self.item(bytes).await?));
                }
                read => return Ok((read?, share)),
            }
        }
    }
}

/// Has the answer take as much of an estimated share as it is long, until it is sent.
pub(crate) fn settle(response: HttpResponse, mut share: Share) -> HttpResponse {
    share.settle(match response.body().size() {
        BodySize::None => 0,
        BodySize::Sized(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
        // It counts its pages itself.
        BodySize::Stream => 0,
    });
    hold(response, share)
}

/// The same, for an answer that may be too small to be counted.
pub(crate) fn settle_any(response: HttpResponse, share: Option<Share>) -> HttpResponse {
    match share {
        Some(share) => settle(response, share),
        None => response,
    }
}

/// Keeps a share until the answer is sent.
pub(crate) fn hold(response: HttpResponse, share: Share) -> HttpResponse {
    if share.is_empty() {
        return response;
    }
    response.map_body(|_, body| BoxBody::new(Held { body, _share: share }))
}

struct Held {
    body: BoxBody,
    _share: Share,
}

impl MessageBody for Held {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.get_mut().body).poll_next(context)
    }
}
