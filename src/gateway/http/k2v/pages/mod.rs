//! Streams responses of any length in constant memory, page by page, at the client's pace.
//!
//! Each page is read from its own snapshot, which is dropped before the page is sent, so a slow
//! client pins no page of the store. A response that fits in one page is sent with its length.

use super::service::json_ok;
use crate::budget::Share;
use crate::budget::limits::{PAGE_BYTES_ESTIMATE, UNCOUNTED_BYTES_MAX};
use crate::http::error::ApiError;
use crate::http::response_budget::{ResponseBudget, attach_share};
use actix_web::HttpResponse;
use actix_web::body::{BodySize, MessageBody};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, poll_immediate};
use std::pin::Pin;
use std::task::{Context, Poll};
use troupe_base::limits::PAGE_BYTES_MAX;
use troupe_base::tenant::cpu::time_sliced;
use troupe_quorum::ReadError;

/// Whether there is more to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageEnd {
    /// Call again.
    More,
    /// The answer is complete.
    Last,
}

/// A response body that is written page by page.
pub(crate) trait Pages: Unpin + 'static {
    /// Appends the next page. Items may have at most `item_bytes_max` bytes each.
    ///
    /// # Errors
    /// After [`ReadError::TooLarge`] it is called again with a higher limit, and must continue
    /// where it stopped. Any other error is final.
    fn next_page(
        &mut self,
        out: &mut Vec<u8>,
        item_bytes_max: usize,
    ) -> impl Future<Output = Result<PageEnd, ReadError>>;
}

/// Waits for memory, appends the next page, and returns the share that covers it.
pub(crate) async fn next_page(
    pages: &mut impl Pages,
    out: &mut Vec<u8>,
    memory: &ResponseBudget,
) -> Result<(PageEnd, Share), ApiError> {
    let mut share = memory.estimate(PAGE_BYTES_ESTIMATE).await?;
    let mut item_bytes_max = PAGE_BYTES_MAX;
    loop {
        let end = {
            let mut page = std::pin::pin!(pages.next_page(out, item_bytes_max));
            match poll_immediate(page.as_mut()).await {
                Some(end) => end,
                None => {
                    // The page waits for other nodes. Meanwhile other responses may be made.
                    share.hold();
                    page.await
                }
            }
        };

        match end {
            // What is written so far needs this share, so it is sent before the large item is read.
            Err(ReadError::TooLarge(_)) if out.len() > UNCOUNTED_BYTES_MAX => {
                return Ok((PageEnd::More, share));
            }
            Err(ReadError::TooLarge(bytes)) => {
                // No share is held while waiting for one.
                drop(share);
                share = memory.item(bytes).await?;
                item_bytes_max = bytes;
            }
            end => return Ok((end?, share)),
        }
    }
}

/// A 200 response with the JSON body that `pages` write. A failure on the first page becomes an
/// error response. A later one aborts the connection, so that no client mistakes a part for the
/// whole.
pub(crate) async fn json_response(
    mut pages: impl Pages,
    memory: ResponseBudget,
) -> Result<HttpResponse, ApiError> {
    let mut first = Vec::with_capacity(4096);
    let (end, share) = next_page(&mut pages, &mut first, &memory).await?;
    Ok(json_response_from(first, end, pages, share, memory))
}

/// Like [`json_response`], when the first page is already written and `share` is its estimate.
pub(crate) fn json_response_from(
    first: Vec<u8>,
    end: PageEnd,
    pages: impl Pages,
    mut share: Share,
    memory: ResponseBudget,
) -> HttpResponse {
    match end {
        PageEnd::Last => attach_share(json_ok(first), share),
        PageEnd::More => {
            share.set_size(first.len());
            let state = State::Ready(first, pages);
            json_ok(PageBody {
                state,
                memory,
                share: Some(share),
            })
        }
    }
}

/// The body of a streamed answer.
struct PageBody<P> {
    state: State<P>,
    memory: ResponseBudget,
    /// For the page that is being sent.
    share: Option<Share>,
}

enum State<P> {
    /// A page can be sent.
    Ready(Vec<u8>, P),
    /// A page was sent, and the task yields to other connections.
    Resting(P),
    /// The next page is waiting for memory, or being read.
    Waiting(LocalBoxFuture<'static, Result<ReadyPage<P>, ApiError>>),
    /// The last page was sent, or the answer broke off.
    Over,
}

/// A page, and what makes the next one.
struct ReadyPage<P> {
    page: Vec<u8>,
    end: PageEnd,
    share: Share,
    pages: P,
}

impl<P: Pages> MessageBody for PageBody<P> {
    type Error = ApiError;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    /// Called only when the connection can take more. It yields between two pages, so a fast client
    /// cannot starve the worker's other connections.
    fn poll_next(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let body = self.get_mut();
        loop {
            match std::mem::replace(&mut body.state, State::Over) {
                State::Over => return Poll::Ready(None),
                State::Ready(page, pages) => {
                    body.state = State::Resting(pages);
                    return Poll::Ready(Some(Ok(page.into())));
                }
                State::Resting(pages) => {
                    // The previous page was sent. No share is held while waiting for one.
                    body.share = None;
                    let made = time_sliced(Box::pin(make(pages, body.memory.clone())));
                    body.state = State::Waiting(Box::pin(made));
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                State::Waiting(mut made) => match made.as_mut().poll(cx) {
                    Poll::Pending => {
                        body.state = State::Waiting(made);
                        return Poll::Pending;
                    }
                    Poll::Ready(Ok(ReadyPage {
                        page,
                        end,
                        share,
                        pages,
                    })) => {
                        body.share = Some(share);
                        match end {
                            PageEnd::More if page.is_empty() => body.state = State::Resting(pages),
                            PageEnd::More => body.state = State::Ready(page, pages),
                            PageEnd::Last => return Poll::Ready(Some(Ok(page.into()))),
                        }
                    }
                    Poll::Ready(Err(error)) => {
                        error.log("an answer breaks off");
                        return Poll::Ready(Some(Err(error)));
                    }
                },
            }
        }
    }
}

/// Waits for memory and reads the next page.
async fn make<P: Pages>(mut pages: P, memory: ResponseBudget) -> Result<ReadyPage<P>, ApiError> {
    let mut page = Vec::with_capacity(4096);
    let (end, mut share) = next_page(&mut pages, &mut page, &memory).await?;
    share.set_size(page.len());
    Ok(ReadyPage {
        page,
        end,
        share,
        pages,
    })
}

#[cfg(test)]
mod tests;
