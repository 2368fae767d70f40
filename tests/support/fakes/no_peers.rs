//! A transport that reaches no other node.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::NodeId;
use troupe_transport::{Link, LinkState, NotSent, OnResult, Peers, Subsystem, Transport};

/// The transport of a node without peers.
#[derive(Clone, Copy, Debug)]
pub struct NoPeers;

impl NoPeers {
    /// Returns it as [`Peers`].
    pub fn peers() -> Peers {
        Arc::new(NoPeers)
    }
}

impl Transport for NoPeers {
    fn ask(
        &self,
        _: NodeId,
        _: Link,
        _: Subsystem,
        _: Bytes,
        _: Duration,
        _: OnResult,
    ) -> Result<(), NotSent> {
        Err(NotSent::NoLink)
    }

    fn tell(&self, _: NodeId, _: Subsystem, _: Bytes) -> Result<(), NotSent> {
        Err(NotSent::NoLink)
    }

    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        Arc::default()
    }
}
