//! Tracks *calls*: requests that one node serves for another node's client. A call is cancelled
//! when its client disconnects, and a node that shuts down first finishes the calls that it is
//! serving.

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

/// The state of the forwarded client requests (calls) that this node sends to other nodes and
/// serves for them.
pub struct Calls {
    next_number: AtomicU64,
    /// The calls that this node is serving, by calling node and call number. Dropping the channel's
    /// sender cancels the call.
    served: Mutex<BTreeMap<(NodeId, u64), oneshot::Sender<()>>>,
    /// The lock that admits calls. Each call holds it for reading while it is served. A node that
    /// shuts down takes it for writing and never releases it.
    admission: RwLock<()>,
}

/// A guard for a request that this node has forwarded to another node. Dropping the guard before
/// [`OutgoingCall::answered`] cancels the request.
pub struct OutgoingCall<'p> {
    peers: &'p Peers,
    to: Option<NodeId>,
    pub number: u64,
}

/// A guard that removes a served call from `Calls::served` when the call ends or its future is
/// dropped.
struct ServedCall<'c>(&'c Calls, (NodeId, u64));

impl Calls {
    /// Creates an empty table of calls, whose numbers start at `first_number`. That number must be
    /// random, because a peer may still send an early result for a call that this node made before
    /// it restarted.
    pub(super) fn new(first_number: u64) -> Calls {
        Calls {
            next_number: AtomicU64::new(first_number),
            served: Mutex::default(),
            admission: RwLock::default(),
        }
    }

    /// Assigns a number to a new call to the node `to`. Returns a guard that cancels the call if it
    /// is dropped before the response arrives.
    pub fn begin<'p>(&self, peers: &'p Peers, to: NodeId) -> OutgoingCall<'p> {
        OutgoingCall {
            peers,
            to: Some(to),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Runs `work` for another node, and makes a shutdown wait for it. Returns `Refusal::Stopping`
    /// if this node is already shutting down.
    ///
    /// Pass a large future as `pin!(work)`. Otherwise each async function that it passes through
    /// reserves space for a copy of it.
    pub async fn serve<T>(&self, work: impl Future<Output = T>) -> Result<T, Refusal> {
        let _admitted = self.admission.try_read().map_err(|_| Refusal::Stopping)?;
        Ok(work.await)
    }

    /// Runs `work` like [`Calls::serve`]. If `call` is cancelled first, drops `work` and returns
    /// `None`.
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

    /// Cancels all calls from `peer`, which can no longer receive the responses because its link is
    /// down.
    pub fn link_lost(&self, peer: NodeId) {
        lock(&self.served).retain(|(from, _), _| *from != peer);
    }

    /// Drains the node for shutdown: waits for `first`, then rejects new calls and waits for the
    /// calls in flight. Gives up with a warning after [`DRAIN_TIMEOUT_S`] in total, in which case
    /// new calls are not rejected.
    pub async fn drain_after(&self, first: impl Future<Output = ()>) {
        let drained = async {
            first.await;
            self.admission.write().await
        };
        match tokio::time::timeout(Duration::from_secs(DRAIN_TIMEOUT_S), drained).await {
            Ok(exclusive) => std::mem::forget(exclusive),
            Err(_) => log::warn!(
                "writes forwarded by other nodes did not finish within {DRAIN_TIMEOUT_S} s: \
                 shutting down anyway"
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
            // If the link is down, the other node has already cancelled the call.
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
