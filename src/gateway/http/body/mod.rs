//! Reads request bodies, with a size limit and a minimum transfer rate, and keeps large ones from
//! blocking a worker.

use super::error::ApiError;
use super::limits::{
    BODY_BYTES_PER_S_MIN, BODY_GRACE_S, BODY_THREADS_MIN, DRAINED_BODY_BYTES_MAX,
    INLINE_BODY_BYTES_MAX, SHORT_BODY_BYTES_MAX,
};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::budget::{Budget, BudgetExhausted, BudgetOwner, Share, UNAUTHENTICATED_CLIENTS};
use actix_web::dev::Payload;
use actix_web::http::header::{CONTENT_LENGTH, HeaderMap};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::lazy;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::LazyLock;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use troupe_base::blocking;
use troupe_base::request_context::current_tenant;
use troupe_base::tenant::FairSemaphore;
use troupe_base::tenant::cpu::time_sliced;

/// A request body that has not been read yet.
pub(crate) struct UnreadBody<'b> {
    payload: Payload,
    /// The declared length, which the HTTP codec enforces. `None` for a chunked body.
    announced: Option<u64>,
    /// The bytes that were read so far.
    received: u64,
    budget: &'b Arc<Budget>,
}

/// A request body that was read completely, and its memory reservation.
#[derive(Debug)]
pub(crate) struct Body {
    /// The whole body.
    pub(crate) bytes: Bytes,
    /// The memory reservation for the body. It must be kept as long as any data that was parsed
    /// from the body.
    pub(crate) share: Share,
}

/// Returns the value of the `Content-Length` header, or `None` if it is absent or invalid.
pub(crate) fn announced_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Runs `work`, such as hashing or parsing, on `body` without blocking the worker for long. A short
/// body is processed immediately, a medium body in its tenant's turn on the worker, and a large
/// body on a separate thread.
pub(crate) async fn process<T: Send + 'static>(
    body: &Bytes,
    work: impl FnOnce(&[u8]) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    static THREADS: LazyLock<FairSemaphore> = LazyLock::new(|| {
        FairSemaphore::new(
            std::thread::available_parallelism()
                .map_or(1, usize::from)
                .max(BODY_THREADS_MIN),
        )
    });

    if body.len() <= SHORT_BODY_BYTES_MAX {
        return work(body);
    }

    let body = body.clone();
    // Boxed, so that this future does not enlarge the future of every waiting poll.
    Box::pin(async move {
        if body.len() <= INLINE_BODY_BYTES_MAX {
            return time_sliced(lazy(|_| work(&body))).await;
        }

        let permit = THREADS
            .acquire(current_tenant(), 1, body.len() as u64)
            .await;
        blocking::run(move || {
            // The thread owns the permit, because the thread keeps running if the client
            // disconnects.
            let _permit = permit;
            work(&body)
        })
        .await?
    })
    .await
}

impl<'b> UnreadBody<'b> {
    pub(crate) fn new(
        payload: Payload,
        headers: &HeaderMap,
        budget: &'b Arc<Budget>,
    ) -> UnreadBody<'b> {
        let announced = if matches!(payload, Payload::None) {
            Some(0)
        } else {
            announced_length(headers)
        };
        UnreadBody {
            payload,
            announced,
            received: 0,
            budget,
        }
    }

    /// Returns the declared length of the body, or `None` for a chunked body.
    pub(super) fn announced(&self) -> Option<u64> {
        self.announced
    }

    /// Returns the number of bytes of a chunked body that were read since the last call, and resets
    /// that count. Returns zero for a body with a declared length.
    pub(super) fn take_unannounced(&mut self) -> u64 {
        if self.announced.is_some() {
            0
        } else {
            std::mem::take(&mut self.received)
        }
    }

    /// Whether the request has no body, so that [`UnreadBody::read`] does not wait.
    pub(crate) fn is_absent(&self) -> bool {
        matches!(self.payload, Payload::None)
    }

    /// Reads the whole body, and charges its memory to `budget_owner`. Fails with `too_large` if
    /// the body exceeds `bytes_max`. Also fails if the body arrives too slowly, or if the memory
    /// budget is exhausted.
    pub(crate) async fn read(
        &mut self,
        bytes_max: usize,
        budget_owner: BudgetOwner,
        too_large: ApiError,
    ) -> Result<Body, ApiError> {
        let is_proven = budget_owner.tenant != UNAUTHENTICATED_CLIENTS;
        let mut share = self.budget.empty_share(budget_owner);
        if let Payload::None = self.payload {
            return Ok(Body {
                bytes: Bytes::new(),
                share,
            });
        }
        if self
            .announced
            .is_some_and(|length| length > bytes_max as u64)
        {
            return Err(too_large);
        }

        let started = Instant::now();
        let mut timeout = pin!(sleep_until(started + Duration::from_secs(BODY_GRACE_S)));
        let mut all = BytesMut::new();
        let mut has_waited = false;
        loop {
            // Even a body that arrived with its headers is delivered only after one yield, so the
            // first wait needs no timer.
            let timed_out = poll_fn(|context| {
                if has_waited {
                    return timeout.as_mut().poll(context);
                }
                has_waited = true;
                context.waker().wake_by_ref();
                Poll::Pending
            });
            let chunk = tokio::select! {
                            biased;
                            chunk = self.payload.next() => chunk,
                            () = timed_out => {
            // The bytes that have arrived extend the deadline.
                                let earned = Duration::from_secs(all.len() as u64 / BODY_BYTES_PER_S_MIN);
                                let deadline = started + Duration::from_secs(BODY_GRACE_S) + earned;
                                if deadline <= Instant::now() {
                                    return Err(ApiError::BodyTimeout);
                                }
                                timeout.as_mut().reset(deadline);
                                continue;
                            }
                        };

            let chunk = match chunk {
                Some(Ok(chunk)) => chunk,
                Some(Err(_)) => return Err(ApiError::BodyIncomplete),
                None => {
                    return Ok(Body {
                        bytes: all.freeze(),
                        share,
                    });
                }
            };

            self.received += chunk.len() as u64;
            if all.is_empty() && self.announced == Some(chunk.len() as u64) {
                // Fast path for a body that arrives in one chunk: avoid a copy, and do not wait for
                // the end of the stream.
                return Ok(Body {
                    bytes: chunk,
                    share,
                });
            }

            if chunk.len() > bytes_max - all.len() {
                return Err(too_large);
            }
            let bytes = all.len() + chunk.len();
            if bytes > UNCOUNTED_BYTES_MAX && share.grow_to(bytes) == Err(BudgetExhausted) {
                return Err(if is_proven {
                    ApiError::BodiesBusy
                } else {
                    ApiError::UnprovenBodiesBusy
                });
            }

            if all.is_empty()
                && let Some(length) = self.announced
            {
                // Untouched pages are not resident, so a client that only announces a long body
                // uses no memory.
                all.reserve(usize::try_from(length).unwrap_or(bytes));
            }
            all.extend_from_slice(&chunk);
        }
    }

    /// Discards the received part of a small unread body, so that the connection can be reused.
    pub(crate) async fn drain(&mut self) {
        let is_large = self
            .announced
            .is_some_and(|length| length > DRAINED_BODY_BYTES_MAX);
        if matches!(self.payload, Payload::None) || is_large {
            return;
        }

        let mut left = DRAINED_BODY_BYTES_MAX;
        let all = async {
            while let Some(Ok(chunk)) = self.payload.next().await
                && chunk.len() as u64 <= left
            {
                left -= chunk.len() as u64;
            }
        };
        // Yield once, so that the connection delivers the bytes that arrived with the headers. If
        // the body is still incomplete, the connection is closed after the response.
        tokio::select! {
            biased;
            () = all => {}
            () = tokio::task::yield_now() => {}
        }
    }
}

#[cfg(test)]
mod tests;
