//! The node's handle to the anti-entropy actor, and the service that receives peers' requests.

use super::event::{CompareNow, IncomingId};
use super::progress::EntropyProgress;
use super::throttle::Rate;
use crate::anti_entropy::message::{EntropyRequest, EntropyResponse};
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{mpsc, oneshot};
use troupe_base::ids::NodeId;
use troupe_transport::{PeerService, Refusal};

/// Messages from other threads.
pub(super) enum IncomingRequest {
    /// A peer's request, with the channel for its response.
    Asked { from: NodeId, question: Box<EntropyRequest>, answer: oneshot::Sender<EntropyResponse> },
    /// A link has come up, perhaps so soon after a break that no tick has seen it down.
    Linked(NodeId),
}

/// A handle to the anti-entropy actor. Cheap to clone.
#[derive(Clone)]
pub struct Entropy {
    pub(super) progress: Arc<ArcSwap<EntropyProgress>>,
    pub(super) rate: Arc<ArcSwap<Rate>>,
    pub(super) manual_comparisons: Arc<Mutex<Vec<CompareNow>>>,
}

impl Entropy {
    /// The counters, about a second old.
    pub fn progress(&self) -> Arc<EntropyProgress> {
        self.progress.load_full()
    }

    /// Requests comparisons at the next tick.
    pub fn compare_now(&self, what: CompareNow) {
        let mut manual_comparisons = self.manual_comparisons.lock().unwrap_or_else(PoisonError::into_inner);
        if !manual_comparisons.contains(&what) {
            manual_comparisons.push(what);
        }
    }

    /// The rate limit.
    pub fn rate(&self) -> Rate {
        **self.rate.load()
    }

    /// Changes the rate limit, from the next tick on.
    pub fn set_rate(&self, rate: Rate) {
        self.rate.store(Arc::new(rate));
    }
}

/// The service that the transport delivers requests to.
#[derive(Clone)]
pub struct EntropyService {
    pub(super) inputs: mpsc::Sender<IncomingRequest>,
}

impl PeerService for EntropyService {
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let inputs = self.inputs.clone();
        Box::pin(async move {
            let question = Box::new(EntropyRequest::decode(&body).map_err(|_| Refusal::Malformed)?);
            let (answer, answered) = oneshot::channel();
            inputs.try_send(IncomingRequest::Asked { from, question, answer }).map_err(|_| Refusal::Busy)?;
            // The sender is dropped when the actor stops.
            let answer = answered.await.map_err(|_| Refusal::Stopping)?;
            Ok(answer.encode().into())
        })
    }

    fn on_tell(&self, _: NodeId, _: Bytes) {
        // The protocol has no one-way messages.
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        // The actor also reads the link table at each tick, so a full queue costs only time.
        if is_up {
            let _ = self.inputs.try_send(IncomingRequest::Linked(peer));
        }
    }
}

/// Allocates ids for incoming requests.
#[derive(Debug, Default)]
pub(super) struct IncomingIds {
    next: u64,
}

impl IncomingIds {
    pub(super) fn next(&mut self) -> IncomingId {
        self.next += 1;
        IncomingId(self.next)
    }
}
