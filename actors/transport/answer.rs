//! Serves a peer's request in the context of the clients' requests that caused it, and logs how it ended.

use super::{Refusal, Subsystem};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use log::Level;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::NodeId;
use troupe_base::limits::PEER_REQUEST_SLOW_MS;
use troupe_base::request_context::{REQUEST_LOG_TARGET, RequestContext, RequestOrigin};

/// The future of the answer to a peer's request.
pub struct PendingAnswer {
    answer: BoxFuture<'static, Result<Bytes, Refusal>>,
    /// `None` for the peer's own work, and once the end is logged.
    client_work: Option<ClientWork>,
}

struct ClientWork {
    context: RequestContext,
    from: NodeId,
    subsystem: Subsystem,
    began: Instant,
}

impl PendingAnswer {
    pub(super) fn start(
        from: NodeId,
        subsystem: Subsystem,
        origin: RequestOrigin,
        serve: impl FnOnce() -> BoxFuture<'static, Result<Bytes, Refusal>>,
    ) -> PendingAnswer {
        if origin == RequestOrigin::default() {
            return PendingAnswer { answer: serve(), client_work: None };
        }
        let work = ClientWork { context: origin.into(), from, subsystem, began: monotonic_now() };
        PendingAnswer { answer: work.context.enter(serve), client_work: Some(work) }
    }
}

impl Future for PendingAnswer {
    type Output = Result<Bytes, Refusal>;

    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        let PendingAnswer { answer, client_work } = self.get_mut();
        let Some(work) = client_work else { return answer.as_mut().poll(task) };
        let answer = ready!(work.context.enter(|| answer.as_mut().poll(task)));
        match &answer {
            Ok(_) => work.log(Level::Debug, format_args!("answered a peer")),
            Err(refusal) => work.log(Level::Info, format_args!("refused a peer ({refusal:?})")),
        }
        *client_work = None;
        Poll::Ready(answer)
    }
}

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        if let Some(work) = &self.client_work {
            work.log(Level::Info, format_args!("gave up on a peer's request"));
        }
    }
}

impl ClientWork {
    /// Slow work is logged at `info`. The warning is left to the node that the client called.
    fn log(&self, level: Level, ending: std::fmt::Arguments<'_>) {
        let ClientWork { context, from, subsystem, began } = self;
        let whole_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let ms = whole_ms(monotonic_now().saturating_duration_since(*began));
        // An operator's call may wait on purpose.
        let is_slow = ms > PEER_REQUEST_SLOW_MS && *subsystem != Subsystem::Operator;
        let level = if is_slow { Level::Info } else { level };
        if log::log_enabled!(target: REQUEST_LOG_TARGET, level) {
            let disk_ms = whole_ms(context.disk());
            context.enter(
                || log::log!(target: REQUEST_LOG_TARGET, level, from:%, subsystem:?, ms, disk_ms; "{ending}"),
            );
        }
    }
}
