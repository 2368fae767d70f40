use bytes::Bytes;
use futures_util::future::BoxFuture;
use log::Level;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::NodeId;
use troupe_base::limits::PEER_REQUEST_SLOW_MS;
use troupe_base::probation::RecentHealth;
use troupe_base::request_context::{REQUEST_LOG_TARGET, RequestContext, RequestOrigin};

/// The part of a node to which a message is addressed. The discriminant is part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Subsystem {
    /// The control plane: buckets, access keys and the layout.
    Control = 1,
    /// Membership: which nodes are alive.
    Membership = 2,
    /// Replicated item states, which the receiver merges and acknowledges.
    Merge = 3,
    /// Client requests that a gateway forwards to a replica, and reads from replicas.
    Replication = 4,
    /// Anti-entropy: comparing shards between replicas and transferring their data.
    AntiEntropy = 5,
    /// Admin API calls that another node forwards.
    Operator = 6,
}

impl Subsystem {
    pub const ALL: [Subsystem; 6] = [
        Subsystem::Control,
        Subsystem::Membership,
        Subsystem::Merge,
        Subsystem::Replication,
        Subsystem::AntiEntropy,
        Subsystem::Operator,
    ];

    /// Returns the subsystem with the wire number `number`, or `None` if this build does not know
    /// the number.
    pub fn from_number(number: u8) -> Option<Subsystem> {
        Subsystem::ALL
            .into_iter()
            .find(|subsystem| *subsystem as u8 == number)
    }
}

/// The reason why a peer rejected a request or failed to complete it.
///
/// The variant order is part of the wire format, so only append variants.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The peer is overloaded.
    #[error("it is overloaded")]
    Busy,
    /// The peer does not serve this subsystem or this kind of request, because it runs an older
    /// build or is still starting.
    #[error("it does not serve this kind of request")]
    NotServed,
    /// The peer cannot decode the request body.
    #[error("it cannot read the request")]
    Malformed,
    #[error("it is stopping")]
    Stopping,
    /// The peer failed while executing the request, and logged the reason. The request may be
    /// partly executed.
    #[error("it failed")]
    Failed,
    /// The sender has no role in the peer's layout.
    #[error("it answers only nodes with a role in the layout: ask through one of them")]
    NoRole,
}

/// The handler for the messages that peers send to one subsystem. Its methods are called on the
/// transport's threads and must not block.
pub trait PeerService: Send + Sync + 'static {
    /// Serves a request from the peer `from` and returns the response. The future is dropped if the
    /// request's deadline passes first, but not if the link is lost.
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>>;

    /// Handles a one-way message.
    fn on_tell(&self, from: NodeId, body: Bytes);

    /// Handles a one-way message from a peer that has no role in the layout. The default ignores
    /// the message. Requests from such a peer are rejected before they reach a subsystem.
    fn on_untrusted_tell(&self, _from: NodeId, _body: Bytes) {}

    /// Called when the request link to `peer` comes up (`is_up`) or goes down. A link that is
    /// replaced by a newer link is reported as down and then up. A redundant link, created when
    /// both nodes dial at the same time, is not reported.
    fn link(&self, peer: NodeId, is_up: bool);
}

/// The services that a node offers its peers.
#[derive(Clone, Default)]
pub struct Services {
    subsystems: BTreeMap<Subsystem, Arc<dyn PeerService>>,
    trusts: Option<Arc<dyn Fn(NodeId) -> bool + Send + Sync>>,
    disk_health: Option<Arc<dyn Fn() -> RecentHealth + Send + Sync>>,
}

impl Services {
    /// Registers `serve` as the handler of the messages for `subsystem`.
    #[must_use]
    pub fn with(mut self, subsystem: Subsystem, serve: Arc<dyn PeerService>) -> Services {
        self.subsystems.insert(subsystem, serve);
        self
    }

    /// Sets the predicate that decides which peers are trusted. The requests of an untrusted peer
    /// are rejected, and its one-way messages go to [`PeerService::on_untrusted_tell`]. By default,
    /// every peer is trusted.
    #[must_use]
    pub fn trusting(self, trusts: impl Fn(NodeId) -> bool + Send + Sync + 'static) -> Services {
        Services {
            trusts: Some(Arc::new(trusts)),
            ..self
        }
    }

    /// Sets the function that [`Services::disk_health`] calls.
    #[must_use]
    pub fn with_disk_health(
        self,
        disk_health: impl Fn() -> RecentHealth + Send + Sync + 'static,
    ) -> Services {
        Services {
            disk_health: Some(Arc::new(disk_health)),
            ..self
        }
    }

    /// Returns the recent health of the node's disk, which each ping reports to the peer.
    pub fn disk_health(&self) -> RecentHealth {
        self.disk_health
            .as_ref()
            .map_or_else(RecentHealth::default, |health| health())
    }

    pub(crate) fn trusts(&self, peer: NodeId) -> bool {
        self.trusts.as_ref().is_none_or(|trusts| trusts(peer))
    }

    /// Delivers a one-way message to the handler of `subsystem`. Drops the message if no handler is
    /// registered.
    pub fn on_tell(&self, from: NodeId, subsystem: Subsystem, body: Bytes) {
        match self.subsystems.get(&subsystem) {
            Some(serve) if self.trusts(from) => serve.on_tell(from, body),
            Some(serve) => serve.on_untrusted_tell(from, body),
            None => {}
        }
    }

    /// Starts serving a request from the peer `from`, and returns the future of the response.
    /// `origin` identifies the client request on whose behalf the peer sent it.
    ///
    /// Rejects the request if the peer is not trusted or `subsystem` has no handler.
    pub fn serve(
        &self,
        from: NodeId,
        subsystem: Subsystem,
        origin: RequestOrigin,
        body: Bytes,
    ) -> Result<PendingAnswer, Refusal> {
        if !self.trusts(from) {
            return Err(Refusal::NoRole);
        }
        let service = self.subsystems.get(&subsystem).ok_or(Refusal::NotServed)?;
        Ok(PendingAnswer::start(from, subsystem, origin, || {
            service.serve(from, body)
        }))
    }

    /// Notifies every subsystem that the request link to `peer` came up or went down.
    pub fn link(&self, peer: NodeId, is_up: bool) {
        self.subsystems
            .values()
            .for_each(|serve| serve.link(peer, is_up));
    }
}

/// A future that resolves to the response to a peer's request.
pub struct PendingAnswer {
    answer: BoxFuture<'static, Result<Bytes, Refusal>>,
    /// The details for logging work that is done on behalf of a client. `None` if the request is
    /// the peer's own background work, or if the result has already been logged.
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
            return PendingAnswer {
                answer: serve(),
                client_work: None,
            };
        }
        let work = ClientWork {
            context: origin.into(),
            from,
            subsystem,
            began: monotonic_now(),
        };
        PendingAnswer {
            answer: work.context.enter(serve),
            client_work: Some(work),
        }
    }
}

impl Future for PendingAnswer {
    type Output = Result<Bytes, Refusal>;

    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        let PendingAnswer {
            answer,
            client_work,
        } = self.get_mut();
        let Some(work) = client_work else {
            return answer.as_mut().poll(task);
        };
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
    /// Logs the end of a peer's request at `level`, or at `info` if the request was slow. Only the
    /// node that received the client's request logs a warning about slowness.
    fn log(&self, level: Level, ending: std::fmt::Arguments<'_>) {
        let ClientWork {
            context,
            from,
            subsystem,
            began,
        } = self;
        let whole_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let ms = whole_ms(monotonic_now().saturating_duration_since(*began));
        // An admin API call may wait intentionally, so it never counts as slow.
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
