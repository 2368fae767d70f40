//! What operators ask of this node through others, and of others through this one.

use crate::admin::local;
use crate::admin::{Admin, LocalAnswer, LocalCall};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use troupe_actors::ids::NodeId;
use troupe_actors::limits::REQUEST_DEADLINE_MS_MAX;
use troupe_actors::transport::{Link, PeerService, Refusal, Subsystem, Transport};

/// How long another node may take: an operator waits.
const DEADLINE: Duration = Duration::from_secs(5);

/// Answers other nodes, once the node has something to show.
#[derive(Clone, Default)]
pub(super) struct OperatorService(Arc<OnceLock<Admin>>);

impl OperatorService {
    /// From now on.
    pub(super) fn show(&self, admin: Admin) {
        // It is said once.
        let _ = self.0.set(admin);
    }
}

impl PeerService for OperatorService {
    fn serve(&self, _: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let shown = Arc::clone(&self.0);
        async move {
            let admin = shown.get().ok_or(Refusal::NotServed)?;
            // A call of a newer version.
            let call: LocalCall = serde_json::from_slice(&body).map_err(|_| Refusal::NotServed)?;
            let answer = local::answer(admin, call).await;
            serde_json::to_vec(&answer).map(Bytes::from).map_err(|_| Refusal::Failed)
        }
        .boxed()
    }

    fn on_tell(&self, _: NodeId, _: Bytes) {
        // Nothing is told one way.
    }

    fn link(&self, _: NodeId, _: bool) {
        // Nothing depends on it.
    }
}

/// How long a copy of its stores may take: the link's own end comes first if it is lost.
const SNAPSHOT_DEADLINE: Duration = Duration::from_millis(REQUEST_DEADLINE_MS_MAX);

/// Asks another node.
pub(super) fn ask(carry: &dyn Transport, node: NodeId, call: &LocalCall) -> BoxFuture<'static, LocalAnswer> {
    let Ok(body) = serde_json::to_vec(call) else {
        return std::future::ready(LocalAnswer::Error("the call cannot be sent".to_owned())).boxed();
    };
    let deadline = match call {
        LocalCall::CreateMetadataSnapshot => SNAPSHOT_DEADLINE,
        LocalCall::GetTop { seconds } => DEADLINE + Duration::from_secs((*seconds).into()),
        _ => DEADLINE,
    };
    let asked = carry.request(node, Link::Request, Subsystem::Operator, body.into(), deadline);
    async move {
        match asked.await {
            Ok(body) => serde_json::from_slice(&body).unwrap_or_else(|_| {
                LocalAnswer::Error("it answers in a way that this version does not understand".to_owned())
            }),
            Err(error) => LocalAnswer::Error(error.to_string()),
        }
    }
    .boxed()
}
