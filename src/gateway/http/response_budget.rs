//! Counts the memory of a response until the client has received its last byte.

use super::error::ApiError;
use crate::budget::limits::{COPIES_OF_AN_ITEM, UNCOUNTED_BYTES_MAX};
use crate::budget::{Budget, BudgetOwner, Share};
use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use bytes::Bytes;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use troupe_base::ids::{ItemKey, NodeId, Partition};
use troupe_base::tenant::cpu::time_sliced;
use troupe_causality::Item;
use troupe_data_plane::Replicas;
use troupe_quorum::ReadError;

/// One request's view of the memory budget for responses.
#[derive(Debug, Clone)]
pub struct ResponseBudget {
    /// `None` if the response must do without a share.
    answers: Option<Arc<Budget>>,
    budget_owner: BudgetOwner,
}

impl ResponseBudget {
    pub(crate) fn new(answers: Option<&Arc<Budget>>, budget_owner: BudgetOwner) -> ResponseBudget {
        ResponseBudget {
            answers: answers.cloned(),
            budget_owner,
        }
    }

    /// A budget of `bytes_max` with one payer, apart from the clients' budget.
    pub fn separate(bytes_max: usize) -> ResponseBudget {
        ResponseBudget {
            answers: Some(Budget::new(2 * bytes_max, bytes_max)),
            budget_owner: BudgetOwner::UNAUTHENTICATED_CLIENT,
        }
    }

    /// Waits for a share of about `bytes`. The caller must build the response at once.
    ///
    /// # Errors
    /// [`ApiError::AnswersBusy`]
    pub(crate) async fn estimate(&self, bytes: usize) -> Result<Share, ApiError> {
        let answers = self.answers.as_ref().ok_or(ApiError::AnswersBusy)?;
        answers
            .estimate(self.budget_owner.clone(), bytes)
            .await
            .map_err(|_| ApiError::AnswersBusy)
    }

    /// Waits for a share that covers an item of `bytes` in transit and the response that is built
    /// from it.
    ///
    /// # Errors
    /// [`ApiError::AnswersBusy`]
    pub(crate) async fn item(&self, bytes: usize) -> Result<Share, ApiError> {
        let mut share = self
            .estimate(bytes.saturating_mul(COPIES_OF_AN_ITEM))
            .await?;
        share.hold();
        Ok(share)
    }

    /// The read of ReadItem. Returns what `render` made of the item, the replicas that answered,
    /// and the share of a large item.
    ///
    /// # Errors
    /// As [`ResponseBudget::read`].
    pub async fn read_item<T>(
        &self,
        replicas: &Replicas,
        partition: &Partition,
        key: &ItemKey,
        render: impl Fn(&Item<'_>) -> T,
    ) -> Result<((T, Vec<NodeId>), Option<Share>), ApiError> {
        let read = async |bytes_max| replicas.read_item(partition, key, bytes_max, &render).await;
        self.read(UNCOUNTED_BYTES_MAX, read).await
    }

    /// Runs `read` with a limit of `small_bytes` per item. If an item is larger, reserves memory
    /// for it and runs `read` again. Returns that share with the result.
    ///
    /// # Errors
    /// [`ApiError::AnswersBusy`], or the error of the read.
    pub async fn read<T>(
        &self,
        small_bytes: usize,
        mut read: impl AsyncFnMut(usize) -> Result<T, ReadError>,
    ) -> Result<(T, Option<Share>), ApiError> {
        let mut bytes_max = small_bytes;
        let mut share = None;
        loop {
            let result = {
                let attempt = pin!(read(bytes_max));
                if share.is_none() {
                    attempt.await
                } else {
                    time_sliced(attempt).await
                }
            };

            match result {
                // The item may have grown since the last attempt. No share is held while waiting
                // for one.
                Err(ReadError::TooLarge(bytes)) => {
                    drop(share.take());
                    share = Some(self.item(bytes).await?);
                    bytes_max = bytes;
                }
                read => return Ok((read?, share)),
            }
        }
    }
}

/// Resizes an estimated share to the response's length, and holds it until the response is sent.
pub(crate) fn attach_share(mut response: HttpResponse, mut share: Share) -> HttpResponse {
    share.set_size(sized_bytes(&response));
    if !share.is_empty() {
        response.extensions_mut().insert(HasShare);
    }
    hold(response, share)
}

/// Marks a response whose whole length is counted.
struct HasShare;

/// The bytes of a response that must be counted, and that have no share of their own.
pub(crate) fn uncounted_bytes(response: &HttpResponse) -> usize {
    let bytes = sized_bytes(response);
    if bytes <= UNCOUNTED_BYTES_MAX || response.extensions().contains::<HasShare>() {
        return 0;
    }
    bytes
}

/// Zero for a stream, which counts its pages itself.
pub(crate) fn sized_bytes(response: &HttpResponse) -> usize {
    match response.body().size() {
        BodySize::Sized(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
        BodySize::Stream | BodySize::None => 0,
    }
}

/// Counts a response until it is sent, unless it is too small to have a share.
pub fn attach_share_if_any(response: HttpResponse, share: Option<Share>) -> HttpResponse {
    match share {
        Some(share) => attach_share(response, share),
        None => response,
    }
}

/// Keeps a share until the answer is sent.
pub(crate) fn hold(response: HttpResponse, share: Share) -> HttpResponse {
    if share.is_empty() {
        return response;
    }
    response.map_body(|_, body| {
        BoxBody::new(BodyWithShare {
            body,
            _share: share,
        })
    })
}

struct BodyWithShare {
    body: BoxBody,
    _share: Share,
}

impl MessageBody for BodyWithShare {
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
