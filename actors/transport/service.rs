use super::PendingAnswer;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use troupe_base::ids::NodeId;
use troupe_base::request_context::RequestOrigin;

/// The recipient of a message within a node. The number is the wire format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Subsystem {
    /// Buckets, keys, layout.
    Control = 1,
    /// Who is alive.
    Membership = 2,
    /// States of items to be merged and acknowledged.
    Merge = 3,
    /// Requests of gateways, reads of replicas.
    Replication = 4,
    /// Comparing and transferring shards.
    AntiEntropy = 5,
    /// Operators' calls that are forwarded from another node.
    Operator = 6,
}

impl Subsystem {
    /// All subsystems.
    pub const ALL: [Subsystem; 6] = [
        Subsystem::Control,
        Subsystem::Membership,
        Subsystem::Merge,
        Subsystem::Replication,
        Subsystem::AntiEntropy,
        Subsystem::Operator,
    ];

    /// The subsystem with this number, if this version knows one.
    pub fn from_number(number: u8) -> Option<Subsystem> {
        Subsystem::ALL.into_iter().find(|subsystem| *subsystem as u8 == number)
    }
}

/// Why a peer did not execute a request.
///
/// The variant order is the wire format: append only.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The peer is overloaded.
    #[error("it is overloaded")]
    Busy,
    /// It does not serve this subsystem or this kind of request: it is older, or still starting.
    #[error("it does not serve this kind of request")]
    NotServed,
    /// It cannot read the body.
    #[error("it cannot read the request")]
    Malformed,
    /// It is stopping.
    #[error("it is stopping")]
    Stopping,
    /// It failed and logged the reason. The request may be partly executed.
    #[error("it failed")]
    Failed,
    /// The sender has no role in the peer's layout.
    #[error("it answers only nodes with a role in the layout: ask through one of them")]
    NoRole,
}

/// The receiving side of a subsystem. It is called on the transport's threads, so no method may block.
pub trait PeerService: Send + Sync + 'static {
    /// Answers a request. The future is dropped if the request's deadline passes first, but not if its link is lost.
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>>;

    /// Handles a one-way message.
    fn on_tell(&self, from: NodeId, body: Bytes);

    /// Handles a one-way message from a peer without a role. Requests of such a peer never reach a subsystem.
    fn on_untrusted_tell(&self, _from: NodeId, _body: Bytes) {}

    /// The request link to `peer` came up (`is_up`) or went down. A link that is replaced by a newer one is reported as
    /// down and then up. A redundant link from simultaneous dials is not reported.
    fn link(&self, peer: NodeId, is_up: bool);
}

/// The services that a node offers its peers.
#[derive(Clone, Default)]
pub struct Services {
    subsystems: BTreeMap<Subsystem, Arc<dyn PeerService>>,
    trusts: Option<Arc<dyn Fn(NodeId) -> bool + Send + Sync>>,
}

impl Services {
    /// Registers `serve` for `subsystem`.
    #[must_use]
    pub fn with(mut self, subsystem: Subsystem, serve: Arc<dyn PeerService>) -> Services {
        self.subsystems.insert(subsystem, serve);
        self
    }

    /// Restricts peers for which `trusts` is false to [`PeerService::on_untrusted_tell`]. Without it every peer is
    /// trusted.
    #[must_use]
    pub fn trusting(self, trusts: impl Fn(NodeId) -> bool + Send + Sync + 'static) -> Services {
        Services { trusts: Some(Arc::new(trusts)), ..self }
    }

    pub(crate) fn trusts(&self, peer: NodeId) -> bool {
        self.trusts.as_ref().is_none_or(|trusts| trusts(peer))
    }

    /// Delivers a one-way message.
    pub fn on_tell(&self, from: NodeId, subsystem: Subsystem, body: Bytes) {
        match self.subsystems.get(&subsystem) {
            Some(serve) if self.trusts(from) => serve.on_tell(from, body),
            Some(serve) => serve.on_untrusted_tell(from, body),
            None => {}
        }
    }

    /// Starts serving a request of `from` on behalf of `origin`, or refuses it.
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
        Ok(PendingAnswer::start(from, subsystem, origin, || service.serve(from, body)))
    }

    /// Notifies every subsystem that the request link to `peer` came up or went down.
    pub fn link(&self, peer: NodeId, is_up: bool) {
        self.subsystems.values().for_each(|serve| serve.link(peer, is_up));
    }
}
