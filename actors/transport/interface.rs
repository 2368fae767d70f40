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

/// Why a request has no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError {
    /// The peer never sees the request, so it is safe to ask another one.
    #[error("the request was not sent: {0}")]
    NotSent(#[from] NotSent),
    /// The peer may have executed the request, may be executing it, or may never see it.
    #[error("the request was sent and its outcome is unknown: {0}")]
    Unknown(#[from] UnknownResult),
    #[error("the peer refused: {0}")]
    Refused(#[from] Refusal),
}

impl RequestError {
    /// Whether the peer may have executed some of the request, or may still do so.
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
    /// There is no link to this peer, or the peer is not known.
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
    /// The link went down before the answer came.
    #[error("the link was lost")]
    LinkLost,
    /// The deadline passed before the answer came.
    #[error("the deadline passed")]
    Deadline,
}

/// Receives the outcome of a request. It runs on a transport thread and must not block.
pub type OnResult = Box<dyn FnOnce(Result<Bytes, RequestError>) + Send>;

/// Sends messages to other nodes. Every method may be called from any thread, and none blocks.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request to `subsystem` of node `to`, and calls `on_result` once with the outcome.
    /// If the transport fails, `on_result` is dropped instead.
    ///
    /// The peer may work on it for `deadline`, and then the outcome is unknown. Time in queues and
    /// in transit does not count while the link works, up to
    /// [`LinkTimeouts::transfer`](crate::LinkTimeouts::transfer). Messages on one link may be
    /// reordered. The peer serves the request with the account and the ids of the caller's
    /// [`RequestContext`](troupe_base::request_context::RequestContext).
    ///
    /// # Errors
    /// [`NotSent`]; `on_result` is not called.
    fn ask(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        on_result: OnResult,
    ) -> Result<(), NotSent>;

    /// Like [`Transport::ask`], but returns a future. The request is queued or refused by this
    /// call, not by the first poll. Dropping the future does not cancel it.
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
    /// [`NotSent`] if the message certainly does not arrive.
    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent>;

    /// A cheap snapshot of every known peer and the state of its request link.
    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>>;

    /// What is left of the `limit` of a wait for peers that has lasted for `waited`. The limit
    /// starts anew while a link works off a backlog, up to
    /// [`LinkTimeouts::transfer`](crate::LinkTimeouts::transfer).
    fn time_left(&self, waited: Duration, limit: Duration) -> Duration {
        limit.saturating_sub(waited)
    }
}

/// Awaits `work`, which sends requests through `peers`, until [`Transport::time_left`] of `limit`
/// is zero. A plain timeout would fail every large write on a thin link.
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
