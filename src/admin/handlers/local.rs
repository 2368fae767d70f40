//! Endpoints that are addressed to particular nodes. The query parameter `node` is `self` (the
//! default), `*` for all nodes, or a node id.

use crate::call::{AdminCall, json};
use crate::endpoint::{Audited, Endpoint};
use crate::error::{AdminError, AdminResult};
use crate::model::{LocalAnswer, LocalCall, *};
use crate::{Admin, audit, local, traffic};
use actix_web::http::Method;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;

const NODE_MEANING: &str = "The nodes to address: an id, `*` for all, or `self` (the default)";

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        get::<LocalGetNodeInfoResponse>(
            "GetNodeInfo",
            "The versions and features of nodes",
            |_| Ok(LocalCall::GetNodeInfo),
        ),
        get::<LocalGetNodeStatisticsResponse>("GetNodeStatistics", "Statistics of nodes", |_| {
            Ok(LocalCall::GetNodeStatistics)
        }),
        post::<Vec<WorkerInfoResp>>("ListWorkers", "The background workers", |call| {
            call.body_or_default().map(LocalCall::ListWorkers)
        })
        .read_only()
        .may_take::<LocalListWorkersRequest>(),
        post::<WorkerInfoResp>(
            "GetWorkerInfo",
            "The details of one background worker",
            |call| call.body().map(LocalCall::GetWorkerInfo),
        )
        .read_only()
        .takes::<LocalGetWorkerInfoRequest>(),
        post::<BTreeMap<String, String>>(
            "GetWorkerVariable",
            "The worker variables and their values",
            |call| call.body_or_default().map(LocalCall::GetWorkerVariable),
        )
        .read_only()
        .may_take::<LocalGetWorkerVariableRequest>(),
        post::<WorkerVariable>(
            "SetWorkerVariable",
            "Set a worker variable persistently",
            |call| call.body().map(LocalCall::SetWorkerVariable),
        )
        .takes::<WorkerVariable>(),
        post::<String>(
            "CreateMetadataSnapshot",
            "Take snapshots of running nodes; returns their paths",
            |_| Ok(LocalCall::CreateMetadataSnapshot),
        ),
        post::<()>(
            "LaunchRepairOperation",
            "Start, pause or cancel a repair",
            repair,
        )
        .takes::<LocalLaunchRepairOperationRequest>(),
        Endpoint::get::<MultiResponse<Vec<Value>>>(
            "ListBlockErrors",
            block_errors,
            "Always empty, because Troupe stores no blocks",
        )
        .accepts("node", NODE_MEANING),
        get::<PollersResp>("GetPollers", "The number of waiting polls, by node", |_| {
            Ok(LocalCall::GetPollers)
        })
        .extension(),
        get::<TopResp>(
            "GetTop",
            "Sample operations for a few seconds, and return the busiest partitions, buckets, \
             access keys and users",
            |call| {
                Ok(LocalCall::GetTop {
                    seconds: traffic::seconds(call)?,
                })
            },
        )
        .extension()
        .accepts(
            "seconds",
            "The length of the sample in seconds: 1 to 30; default 3",
        ),
        get::<Vec<AlarmResp>>(
            "ListAlarms",
            "Conditions that need an operator's attention, by node",
            |_| Ok(LocalCall::ListAlarms),
        )
        .extension(),
        get::<TrafficResp>(
            "GetTraffic",
            "The K2V requests, errors and latencies of the last hour, by node and minute",
            |_| Ok(LocalCall::GetTraffic),
        )
        .extension(),
        get::<RecentRequestsResp>(
            "ListRecentRequests",
            "The most recent failed and slow K2V requests with their reasons, by node",
            |_| Ok(LocalCall::ListRecentRequests),
        )
        .extension(),
    ]
}

/// A function that converts an admin API request into the [`LocalCall`] that is sent to each
/// addressed node.
type Parse = fn(&AdminCall) -> Result<LocalCall, AdminError>;

/// Declares a `GET` endpoint that is forwarded to the nodes in the `node` parameter. Each node
/// responds with a `T`.
fn get<T: JsonSchema>(name: &'static str, summary: &'static str, parse: Parse) -> Endpoint {
    let handler = async move |admin: &Admin, call: &AdminCall| run(admin, call, parse(call)?).await;
    Endpoint::get::<MultiResponse<T>>(name, handler, summary).accepts("node", NODE_MEANING)
}

fn post<T: JsonSchema>(name: &'static str, summary: &'static str, parse: Parse) -> Endpoint {
    Endpoint {
        method: Method::POST,
        audited: Audited::Always,
        ..get::<T>(name, summary, parse)
    }
}

fn repair(call: &AdminCall) -> Result<LocalCall, AdminError> {
    let asked: LocalLaunchRepairOperationRequest = call.body()?;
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
async fn block_errors(admin: &Admin, call: &AdminCall) -> AdminResult {
    let success = asked(admin, call)?
        .iter()
        .map(|node| (node.to_string(), Vec::<Value>::new()))
        .collect();
    json(&MultiResponse {
        success,
        error: BTreeMap::new(),
    })
}

async fn run(admin: &Admin, call: &AdminCall, local_call: LocalCall) -> AdminResult {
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

fn asked(admin: &Admin, call: &AdminCall) -> Result<Vec<NodeId>, AdminError> {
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
