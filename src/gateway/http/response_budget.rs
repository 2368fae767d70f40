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
    /// The node's budget for responses. If `None`, every attempt to reserve memory fails, so only
    /// small responses are possible.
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

    /// Creates a separate budget in which a single owner, such as the admin console, can reserve up
    /// to `bytes_max` bytes. It is independent of the budget for K2V clients.
    pub fn separate(bytes_max: usize) -> ResponseBudget {
        ResponseBudget {
            answers: Some(Budget::new(2 * bytes_max, bytes_max)),
            budget_owner: BudgetOwner::UNAUTHENTICATED_CLIENT,
        }
    }

    /// Waits until `bytes`, the estimated size of a response, can be reserved. The caller must then
    /// build the response promptly, because only a few estimates may be open at a time.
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

    /// Waits until enough memory is reserved to fetch an item of `bytes` from other nodes and to
    /// build a response from it.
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

    /// Reads one item for `ReadItem`, reserving memory if the item is large. Returns the output of
    /// `render`, the replicas that responded, and the memory reservation, if any.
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

    /// Runs `read` with a size limit of `small_bytes` per item. If an item is larger, reserves
    /// memory for it and runs `read` again with a higher limit. Returns the result and the memory
    /// reservation, if any.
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
                // This can repeat, because the item may have grown since the last attempt. Release
                // the old share first, because waiting while holding a share could deadlock.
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

/// Resizes the memory reservation `share` to the response's actual length, and keeps it until the
/// response is sent.
pub(crate) fn attach_share(mut response: HttpResponse, mut share: Share) -> HttpResponse {
    share.set_size(sized_bytes(&response));
    if !share.is_empty() {
        response.extensions_mut().insert(HasShare);
    }
    hold(response, share)
}

/// A response extension that marks a response whose whole length is already charged to the memory
/// budget.
struct HasShare;

/// Returns how many bytes of `response` still have to be charged to a memory budget. This is zero
/// if the response is small, streamed or already charged.
pub(crate) fn uncounted_bytes(response: &HttpResponse) -> usize {
    let bytes = sized_bytes(response);
    if bytes <= UNCOUNTED_BYTES_MAX || response.extensions().contains::<HasShare>() {
        return 0;
    }
    bytes
}

/// Returns the length of the response's body. Returns zero for a streamed body, which reserves
/// memory for each page itself.
pub(crate) fn sized_bytes(response: &HttpResponse) -> usize {
    match response.body().size() {
        BodySize::Sized(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
        BodySize::Stream | BodySize::None => 0,
    }
}

/// If there is a memory reservation `share`, resizes it to the response's length and keeps it until
/// the response is sent. Small responses have no reservation.
pub fn attach_share_if_any(response: HttpResponse, share: Option<Share>) -> HttpResponse {
    match share {
        Some(share) => attach_share(response, share),
        None => response,
    }
}

/// Attaches the memory reservation `share` to the response's body, so that it is released only
/// after the response is sent.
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
