use super::{Link, LinkState, Refusal, Subsystem};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use troupe_base::ids::NodeId;
use troupe_base::request_context::TimedPeerRequest;

/// The reason why a request to a peer did not get a successful response.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError {
    /// The request was not sent and will never reach the peer, so it is safe to send it to another
    /// peer.
    #[error("the request was not sent: {0}")]
    NotSent(#[from] NotSent),
    /// The peer may have executed the request, may be executing it, or may never see it.
    #[error("the request was sent and its outcome is unknown: {0}")]
    Unknown(#[from] UnknownResult),
    #[error("the peer refused: {0}")]
    Refused(#[from] Refusal),
}

impl RequestError {
    /// Returns whether the peer may have executed some of the request, or may still do so.
    pub fn may_be_executed(self) -> bool {
        matches!(
            self,
            RequestError::Unknown(_) | RequestError::Refused(Refusal::Failed)
        )
    }
}

/// Why a message was not sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotSent {
    /// The link to the peer is down, or the peer is unknown.
    #[error("there is no link to the peer")]
    NoLink,
    /// The link's queue is at its message or byte limit.
    #[error("the link's send queue is full")]
    QueueFull,
    /// The body is longer than [`troupe_base::limits::MESSAGE_BYTES_MAX`].
    #[error("the message is too long")]
    TooLong,
    #[error("this node is stopping")]
    Stopping,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnknownResult {
    /// The link went down before the response arrived.
    #[error("the link was lost")]
    LinkLost,
    /// The deadline passed before the response arrived.
    #[error("the deadline passed")]
    Deadline,
}

/// A callback that receives the result of a request. The callback runs on a transport thread and
/// must not block.
pub type OnResult = Box<dyn FnOnce(Result<Bytes, RequestError>) + Send>;

/// Sends messages to other nodes. Every method may be called from any thread, and none blocks.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request to `subsystem` of node `to`, and calls `on_result` once with the result. If
    /// the transport itself fails, `on_result` is dropped without being called.
    ///
    /// The peer may work on the request for `deadline`. After that, the request fails with an
    /// unknown outcome. As long as the link works, time spent in queues and in transit does not
    /// count towards the deadline, up to [`LinkTimeouts::transfer`](crate::LinkTimeouts::transfer).
    /// Messages on one link may be reordered. The peer serves the request with the tenant and the
    /// ids from the caller's [`RequestContext`](troupe_base::request_context::RequestContext).
    ///
    /// # Errors
    /// Returns [`NotSent`] if the request cannot be queued. In that case `on_result` is not called.
    fn ask(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        on_result: OnResult,
    ) -> Result<(), NotSent>;

    /// Sends a request like [`Transport::ask`], but returns a future of the result. The request is
    /// queued or rejected by this call, not by the first poll. Dropping the future does not cancel
    /// the request.
    fn request(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let (recipient, result) = oneshot::channel();
        // The caller may have stopped waiting.
        let on_result = Box::new(|result| _ = recipient.send(result));
        if let Err(why) = self.ask(to, link, subsystem, body, deadline, on_result) {
            return ready(Err(why.into())).boxed();
        }
        let timing = TimedPeerRequest::begin(to);
        let answered = move |result: Result<_, _>| {
            drop(timing);
            result.unwrap_or(Err(UnknownResult::LinkLost.into()))
        };
        result.map(answered).boxed()
    }

    /// Sends a one-way message to `subsystem` of node `to` over the request link. Delivery is not
    /// confirmed.
    ///
    /// # Errors
    /// Returns [`NotSent`] if the message cannot be queued, and so will certainly not arrive.
    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent>;

    /// Returns a snapshot of every known peer and the state of its request link. The call is cheap.
    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>>;

    /// Returns the time that remains of the timeout `limit` for a caller that has already waited
    /// `waited` for its peers.
    ///
    /// While a link is draining a send backlog, the timeout restarts, up to
    /// [`LinkTimeouts::transfer`](crate::LinkTimeouts::transfer).
    fn time_left(&self, waited: Duration, limit: Duration) -> Duration {
        limit.saturating_sub(waited)
    }
}

/// Awaits `work`, which sends requests through `peers`, with the timeout `limit`. Returns `None` on
/// timeout.
///
/// The timeout is extended while a link is draining a backlog (see [`Transport::time_left`]),
/// because a fixed timeout would fail every large write on a low-bandwidth link.
pub async fn wait_for_peers<T>(
    peers: &dyn Transport,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    let mut waited = Duration::ZERO;
    let mut left = limit;
    while !left.is_zero() {
        if let Ok(result) = timeout(left, &mut work).await {
            return Some(result);
        }
        waited += left;
        left = peers.time_left(waited, limit);
    }
    None
}

/// A shared handle to the transport.
pub type Peers = Arc<dyn Transport>;
