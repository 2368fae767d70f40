//! Forwards admin calls between nodes.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::time::Duration;
use troupe_admin::local;
use troupe_admin::model::{LocalLaunchRepairOperationRequest, RepairType};
use troupe_admin::{Admin, LocalAnswer, LocalCall};
use troupe_base::ids::NodeId;
use troupe_base::limits::REQUEST_DEADLINE_MS_MAX;
use troupe_transport::{Link, PeerService, Refusal, Subsystem, Transport};

/// How long another node may take to respond to a forwarded admin call. The deadline is short
/// because an operator is waiting.
const DEADLINE: Duration = Duration::from_secs(5);

/// The peer service that handles the admin calls that other nodes forward to this node.
pub(super) struct OperatorService(pub(super) Admin);

impl PeerService for OperatorService {
    fn serve(&self, peer: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let admin = self.0.clone();
        async move {
            // A call that cannot be parsed is assumed to come from a newer version.
            let call: LocalCall = serde_json::from_slice(&body).map_err(|_| Refusal::NotServed)?;
            let answer = local::answer_peer(&admin, peer, call).await;
            serde_json::to_vec(&answer)
                .map(Bytes::from)
                .map_err(|_| Refusal::Failed)
        }
        .boxed()
    }

    fn on_tell(&self, _: NodeId, _: Bytes) {
        // This service has no one-way messages.
    }

    fn link(&self, _: NodeId, _: bool) {
        // This service keeps no state about links.
    }
}

/// The deadline for slow forwarded admin calls: taking a snapshot, and calls that wait for a
/// control-plane decision. The call fails sooner if the link is lost.
const LONG_DEADLINE: Duration = Duration::from_millis(REQUEST_DEADLINE_MS_MAX);

/// Forwards an admin call to `node` over the transport `carry`, and returns the response. A
/// transport failure is returned as `LocalAnswer::Error`.
pub(super) fn ask(
    carry: &dyn Transport,
    node: NodeId,
    call: &LocalCall,
) -> BoxFuture<'static, LocalAnswer> {
    let Ok(body) = serde_json::to_vec(call) else {
        return std::future::ready(LocalAnswer::Error("the call cannot be sent".to_owned()))
            .boxed();
    };
    let deadline = match call {
        LocalCall::CreateMetadataSnapshot
        | LocalCall::LaunchRepairOperation(LocalLaunchRepairOperationRequest {
            repair_type: RepairType::TrustClock,
        }) => LONG_DEADLINE,
        LocalCall::GetTop { seconds } => DEADLINE + Duration::from_secs((*seconds).into()),
        _ => DEADLINE,
    };

    let asked = carry.request(
        node,
        Link::Request,
        Subsystem::Operator,
        body.into(),
        deadline,
    );
    async move {
        match asked.await {
            Ok(body) => serde_json::from_slice(&body).unwrap_or_else(|_| {
                LocalAnswer::Error("this version cannot parse its response".to_owned())
            }),
            Err(error) => LocalAnswer::Error(error.to_string()),
        }
    }
    .boxed()
}
