//! Requests that one node serves for another node's client: they are withdrawn when the client has
//! gone, and a node that stops finishes them first.

use crate::message::Message;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{RwLock, oneshot};
use troupe_base::ids::NodeId;
use troupe_base::limits::DRAIN_TIMEOUT_S;
use troupe_base::lock;
use troupe_transport::{Peers, Refusal, Subsystem};

/// The calls of one node, in both directions.
pub struct Calls {
    next_number: AtomicU64,
    /// The calls that are being served. Dropping a sender withdraws its call.
    served: Mutex<BTreeMap<(NodeId, u64), oneshot::Sender<()>>>,
    /// Each served call holds it for reading. A node that stops takes it for writing, for good.
    admission: RwLock<()>,
}

/// A call that another node serves. It is withdrawn if this is dropped before
/// [`OutgoingCall::answered`].
pub struct OutgoingCall<'p> {
    peers: &'p Peers,
    to: Option<NodeId>,
    pub number: u64,
}

/// Removes a served call from the table, also if its future is dropped.
struct ServedCall<'c>(&'c Calls, (NodeId, u64));

impl Calls {
    /// `first_number` must be random: a peer may still send the early outcome of a call that this
    /// node made before its restart.
    pub(super) fn new(first_number: u64) -> Calls {
        Calls {
            next_number: AtomicU64::new(first_number),
            served: Mutex::default(),
            admission: RwLock::default(),
        }
    }

    /// Numbers a call to the node `to`.
    pub fn begin<'p>(&self, peers: &'p Peers, to: NodeId) -> OutgoingCall<'p> {
        OutgoingCall {
            peers,
            to: Some(to),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Runs `work`, unless this node is stopping.
    ///
    /// Pass a large future as `pin!(work)`, or each function on its way holds room for a copy.
    pub async fn serve<T>(&self, work: impl Future<Output = T>) -> Result<T, Refusal> {
        let _admitted = self.admission.try_read().map_err(|_| Refusal::Stopping)?;
        Ok(work.await)
    }

    /// Like [`Calls::serve`]. If `call` is withdrawn first, `work` is dropped and `None` returned.
    pub async fn serve_unless_cancelled<T>(
        &self,
        call: (NodeId, u64),
        work: impl Future<Output = T>,
    ) -> Result<Option<T>, Refusal> {
        let (sender, is_cancelled) = oneshot::channel();
        lock(&self.served).insert(call, sender);
        let _served = ServedCall(self, call);
        tokio::select! {
            biased;
            _ = is_cancelled => Ok(None),
            result = self.serve(work) => result.map(Some),
        }
    }

    pub fn cancel(&self, from: NodeId, call: u64) {
        lock(&self.served).remove(&(from, call));
    }

    /// Withdraws all calls of a node that can no longer receive the answers.
    pub fn link_lost(&self, peer: NodeId) {
        lock(&self.served).retain(|(from, _), _| *from != peer);
    }

    /// Waits for `first`, refuses new calls from then on, and waits for those that are being
    /// served. All of that takes at most [`DRAIN_TIMEOUT_S`].
    pub async fn drain_after(&self, first: impl Future<Output = ()>) {
        let drained = async {
            first.await;
            self.admission.write().await
        };
        match tokio::time::timeout(Duration::from_secs(DRAIN_TIMEOUT_S), drained).await {
            Ok(exclusive) => std::mem::forget(exclusive),
            Err(_) => log::warn!(
                "writes of other nodes' clients have not ended within {DRAIN_TIMEOUT_S} s"
            ),
        }
    }
}

impl OutgoingCall<'_> {
    pub fn answered(mut self) {
        self.to = None;
    }
}

impl Drop for OutgoingCall<'_> {
    fn drop(&mut self) {
        if let Some(to) = self.to {
            // Without a link, the other node has withdrawn the call itself.
            let _ = self.peers.tell(
                to,
                Subsystem::Replication,
                Message::Cancel { call: self.number }.encode().into(),
            );
        }
    }
}

impl Drop for ServedCall<'_> {
    fn drop(&mut self) {
        lock(&self.0.served).remove(&self.1);
    }
}
