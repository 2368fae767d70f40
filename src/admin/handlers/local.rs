//! Endpoints that are addressed to particular nodes. The query parameter `node` is `self` (the
//! default), `*` for all nodes, or a node id.

use crate::api::{self, ApiCall};
use crate::call::{AdminCall, json};
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::model::{LocalAnswer, LocalCall, LocalLaunchRepairOperationRequest, MultiResponse};
use crate::{Admin, audit, local, traffic};
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;

const NODE_MEANING: &str = "The nodes to address: an id, `*` for all, or `self` (the default)";

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        forwarded(api::GetNodeInfo, |_| Ok(LocalCall::GetNodeInfo)),
        forwarded(api::GetNodeStatistics, |_| Ok(LocalCall::GetNodeStatistics)),
        forwarded(api::ListWorkers, |call| {
            call.body_or_default().map(LocalCall::ListWorkers)
        })
        .read_only()
        .optional_body(),
        forwarded(api::GetWorkerInfo, |call| {
            call.body().map(LocalCall::GetWorkerInfo)
        })
        .read_only(),
        forwarded(api::GetWorkerVariable, |call| {
            call.body_or_default().map(LocalCall::GetWorkerVariable)
        })
        .read_only()
        .optional_body(),
        forwarded(api::SetWorkerVariable, |call| {
            call.body().map(LocalCall::SetWorkerVariable)
        }),
        forwarded(api::CreateMetadataSnapshot, |_| {
            Ok(LocalCall::CreateMetadataSnapshot)
        }),
        forwarded(api::LaunchRepairOperation, repair),
        Endpoint::new(api::ListBlockErrors, block_errors).accepts("node", NODE_MEANING),
        forwarded(api::GetPollers, |_| Ok(LocalCall::GetPollers)).extension(),
        forwarded(api::GetTop, |call| {
            Ok(LocalCall::GetTop {
                seconds: traffic::seconds(call)?,
            })
        })
        .extension()
        .accepts(
            "seconds",
            "The length of the sample in seconds: 1 to 30; default 3",
        ),
        forwarded(api::ListAlarms, |_| Ok(LocalCall::ListAlarms)).extension(),
        forwarded(api::GetTraffic, |_| Ok(LocalCall::GetTraffic)).extension(),
        forwarded(api::ListRecentRequests, |_| {
            Ok(LocalCall::ListRecentRequests)
        })
        .extension(),
    ]
}

/// Declares an endpoint that is forwarded to the nodes in the `node` parameter. `parse` converts the
/// request into the [`LocalCall`] that each node receives.
///
/// The nodes' responses are passed on without being parsed as a `T`, because a node may run
/// another release.
fn forwarded<const IS_POST: bool, Request: JsonSchema + 'static, T: JsonSchema>(
    call: ApiCall<IS_POST, Request, MultiResponse<T>>,
    parse: fn(&AdminCall<Request>) -> AdminResult<LocalCall>,
) -> Endpoint {
    let handler =
        async move |admin: &Admin, call: &AdminCall<Request>| run(admin, call, parse(call)?).await;
    Endpoint::preencoded(call, handler).accepts("node", NODE_MEANING)
}

fn repair(call: &AdminCall<LocalLaunchRepairOperationRequest>) -> AdminResult<LocalCall> {
    let asked = call.body()?;
    if !asked.repair_type.is_offered() {
        let reason =
            "Troupe does not offer this repair: `troupe repair --help` lists the available ones";
        return Err(AdminError::NotOffered {
            endpoint: call.endpoint,
            reason,
        });
    }
    Ok(LocalCall::LaunchRepairOperation(asked))
}

/// Handles `ListBlockErrors`, which Garage's Kubernetes operator requires. Returns an empty list
/// for each addressed node without contacting it, because Troupe stores no blocks.
async fn block_errors(admin: &Admin, call: &AdminCall) -> AdminResult<MultiResponse<Vec<Value>>> {
    let success = asked(admin, call)?
        .iter()
        .map(|node| (node.to_string(), Vec::new()))
        .collect();
    Ok(MultiResponse {
        success,
        error: BTreeMap::new(),
    })
}

async fn run<R>(admin: &Admin, call: &AdminCall<R>, local_call: LocalCall) -> AdminResult {
    let answers = asked(admin, call)?.into_iter().map(|node| {
        let local_call = local_call.clone();
        async move { (node, ask(admin, node, local_call).await) }
    });
    let mut response = MultiResponse::<Value> {
        success: BTreeMap::new(),
        error: BTreeMap::new(),
    };
    for (node, answer) in join_all(answers).await {
        match answer {
            LocalAnswer::Success(value) => _ = response.success.insert(node.to_string(), value),
            LocalAnswer::Error(reason) => _ = response.error.insert(node.to_string(), reason),
        }
    }
    if !response.error.is_empty() {
        call.audit
            .note(audit::FAILED_NODES, Vec::from_iter(response.error.keys()));
    }
    json(&response)
}

fn asked<R>(admin: &Admin, call: &AdminCall<R>) -> Result<Vec<NodeId>, AdminError> {
    let this = admin.identity.node;
    match call.parameter("node") {
        None | Some("self") => Ok(vec![this]),
        Some("*") => Ok(known(admin).into_iter().collect()),
        Some(id) => {
            let mut known = known(admin).into_iter();
            let node = known.find(|node| node.to_string() == id);
            node.map(|node| vec![node])
                .ok_or_else(|| AdminError::NoSuchNode(id.to_owned()))
        }
    }
}

/// Returns the nodes that `node=*` addresses: this node, all nodes with a role, and all other nodes
/// that are up.
fn known(admin: &Admin) -> BTreeSet<NodeId> {
    let up = admin
        .node
        .peers()
        .into_iter()
        .filter(|(_, peer)| peer.state.is_up())
        .map(|(node, _)| node);
    let snapshot = admin.control.snapshot();
    let roles = snapshot.layout.version().roles.keys().copied();
    roles.chain(up).chain([admin.identity.node]).collect()
}

async fn ask(admin: &Admin, node: NodeId, call: LocalCall) -> LocalAnswer {
    if node != admin.identity.node {
        return admin.node.ask(node, call).await;
    }
    local::answer(admin, call).await
}
