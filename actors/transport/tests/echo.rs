//! A test subsystem that records its calls. The request body selects its behaviour.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc};
use troupe_base::ids::NodeId;
use troupe_transport::{PeerService, Refusal};

/// One call to a node's subsystem.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Call {
    Request(NodeId, Bytes),
    Tell(NodeId, Bytes),
    Link(NodeId, bool),
}

/// Echoes the request's body. It refuses `refuse`, answers `wait` after `go_on` is notified, and
/// never answers `never`.
pub(crate) struct Echo {
    calls: mpsc::UnboundedSender<Call>,
    pub(crate) go_on: Arc<Notify>,
}

impl Echo {
    pub(crate) fn new() -> (Arc<Echo>, mpsc::UnboundedReceiver<Call>) {
        let (calls, receiver) = mpsc::unbounded_channel();
        (
            Arc::new(Echo {
                calls,
                go_on: Arc::default(),
            }),
            receiver,
        )
    }

    fn record(&self, call: Call) {
        // The test may have dropped the receiver.
        let _ = self.calls.send(call);
    }
}

impl PeerService for Echo {
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.record(Call::Request(from, body.clone()));
        let go_on = Arc::clone(&self.go_on);
        async move {
            match body.as_ref() {
                b"refuse" => Err(Refusal::Busy),
                b"never" => std::future::pending().await,
                b"wait" => {
                    go_on.notified().await;
                    Ok(body)
                }
                _ => Ok(body),
            }
        }
        .boxed()
    }

    fn on_tell(&self, from: NodeId, body: Bytes) {
        self.record(Call::Tell(from, body));
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        self.record(Call::Link(peer, is_up));
    }
}
