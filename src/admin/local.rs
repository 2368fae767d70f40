//! Executes the admin calls that concern a single node. The node that receives such a call from a
//! client forwards it to the addressed nodes.

use super::api::{self, ApiCall};
use super::model::{
    AlarmResp, ConnectionParameters, FreeSpaceResp, LocalAnswer, LocalCall,
    LocalGetNodeInfoResponse, LocalGetNodeStatisticsResponse, LocalGetWorkerInfoRequest,
    LocalGetWorkerVariableRequest, LocalLaunchRepairOperationRequest, LocalListWorkersRequest,
    MultiResponse, PollersResp, RepairType, WorkerInfoResp, WorkerStateResp, WorkerVariable,
};
use super::traffic::{recent_requests, sample, traffic};
use super::{Admin, NodeIdentity, RunningNode, VariableError, alarms, hostname};
use jiff::SignedDuration;
use serde::Serialize;
use serde_json::{Value, json};
use std::fmt::Write;
use std::path::Path;
use troupe_audit::Initiator;
use troupe_base::blocking;
use troupe_base::ids::NodeId;
use troupe_config::Bytes;

/// Executes `call` on this node. Work that may wait for the disk runs on another thread, so the
/// calling thread is not blocked.
pub async fn answer(admin: &Admin, call: LocalCall) -> LocalAnswer {
    let node = &admin.node;
    let answered = match call {
        LocalCall::GetNodeInfo => Ok(part_of(api::GetNodeInfo, &node_info(&admin.identity))),
        LocalCall::GetNodeStatistics => {
            let freeform = statistics(admin).await;
            Ok(part_of(
                api::GetNodeStatistics,
                &LocalGetNodeStatisticsResponse { freeform },
            ))
        }
        LocalCall::ListAlarms => {
            let alarms = alarms::all(admin)
                .await
                .iter()
                .map(AlarmResp::from)
                .collect();
            Ok(part_of(api::ListAlarms, &alarms))
        }
        LocalCall::ListWorkers(wanted) => {
            let workers = node
                .report()
                .workers
                .into_iter()
                .filter(|worker| is_wanted(worker, wanted));
            Ok(part_of(api::ListWorkers, &workers.collect()))
        }
        LocalCall::GetWorkerInfo(LocalGetWorkerInfoRequest { id }) => {
            let worker = node
                .report()
                .workers
                .into_iter()
                .find(|worker| worker.id == id);
            worker
                .map(|worker| part_of(api::GetWorkerInfo, &worker))
                .ok_or_else(|| format!("no worker has the id {id}"))
        }
        LocalCall::GetFreeSpace => {
            let space = node.free_space().await.map(|space| json!(space));
            space.ok_or_else(|| "the free space of its disk cannot be determined".to_owned())
        }
        LocalCall::GetMemory => node
            .memory()
            .await
            .map(|memory| json!(memory))
            .ok_or_else(|| "its store cannot be read".to_owned()),
        LocalCall::GetTop { seconds } => sample(admin, seconds)
            .await
            .map(|top| part_of(api::GetTop, &top))
            .map_err(|error| error.to_string()),
        LocalCall::GetTraffic => Ok(part_of(api::GetTraffic, &traffic(admin))),
        LocalCall::ListRecentRequests => {
            Ok(part_of(api::ListRecentRequests, &recent_requests(admin)))
        }
        LocalCall::GetPollers => {
            let pollers = node.status().pollers;
            Ok(part_of(api::GetPollers, &PollersResp { pollers }))
        }
        LocalCall::GetServing => Ok(json!(node.status().serving)),
        LocalCall::ConfirmReplicas { of } => node.confirm_replicas(of).map(|nodes| json!(nodes)),
        LocalCall::GetWorkerVariable(LocalGetWorkerVariableRequest { variable }) => {
            variables(&**node, variable)
        }
        LocalCall::SetWorkerVariable(WorkerVariable { variable, value }) => {
            let set = move |node: &dyn RunningNode| match node.set_variable(&variable, &value) {
                Ok(value) => Ok(part_of(
                    api::SetWorkerVariable,
                    &WorkerVariable { variable, value },
                )),
                Err(error) => Err(error.to_string()),
            };
            run_blocking(admin, set).await
        }
        LocalCall::LaunchRepairOperation(LocalLaunchRepairOperationRequest {
            repair_type: RepairType::TrustClock,
        }) => match node.trust_clock().await {
            Ok(()) => Ok(Value::Null),
            Err(error) => Err(format!(
                "the clock is trusted, but revocations may still be dated in the future: {error}"
            )),
        },
        LocalCall::LaunchRepairOperation(LocalLaunchRepairOperationRequest { repair_type }) => {
            run_blocking(admin, move |node| {
                node.launch_repair(repair_type).map(|()| Value::Null)
            })
            .await
        }
        LocalCall::CreateMetadataSnapshot => {
            run_blocking(admin, |node| node.take_snapshot().map(Value::from)).await
        }
    };

    answered.map_or_else(LocalAnswer::Error, LocalAnswer::Success)
}

/// Executes a call that `peer` has forwarded, like [`answer`]. A call that changes something is
/// recorded in this node's audit log under the peer's id. The peer's audit log has the original
/// caller.
pub async fn answer_peer(admin: &Admin, peer: NodeId, call: LocalCall) -> LocalAnswer {
    let (action, details) = match &call {
        LocalCall::SetWorkerVariable(asked) => (api::SetWorkerVariable.name, json!(asked)),
        LocalCall::LaunchRepairOperation(asked) => (api::LaunchRepairOperation.name, json!(asked)),
        LocalCall::CreateMetadataSnapshot => (api::CreateMetadataSnapshot.name, Value::Null),
        LocalCall::GetNodeInfo
        | LocalCall::GetNodeStatistics
        | LocalCall::ListWorkers(_)
        | LocalCall::GetWorkerInfo(_)
        | LocalCall::GetWorkerVariable(_)
        | LocalCall::GetFreeSpace
        | LocalCall::GetMemory
        | LocalCall::GetTop { .. }
        | LocalCall::ListAlarms
        | LocalCall::GetPollers
        | LocalCall::GetServing
        | LocalCall::ConfirmReplicas { .. }
        | LocalCall::GetTraffic
        | LocalCall::ListRecentRequests => return answer(admin, call).await,
    };

    let line = Initiator {
        who: format!("node:{peer}"),
        via: "rpc",
        from: None,
    }
    .begin(action);
    line.record_fields(details);

    let answer = answer(admin, call).await;
    line.finish(if matches!(answer, LocalAnswer::Success(_)) {
        "ok"
    } else {
        "failed"
    });
    answer
}

/// Encodes this node's part of the response to a call. The call is only passed so that the compiler
/// checks the type of `part`.
fn part_of<const IS_POST: bool, Request, T: Serialize>(
    _: ApiCall<IS_POST, Request, MultiResponse<T>>,
    part: &T,
) -> Value {
    json!(part)
}

fn node_info(identity: &NodeIdentity) -> LocalGetNodeInfoResponse {
    LocalGetNodeInfoResponse {
        node_id: identity.node.to_string(),
        hostname: Some(hostname()),
        garage_version: identity.build.to_string(),
        garage_features: Some(vec!["k2v".to_owned(), "lmdb".to_owned()]),
        rust_version: env!("CARGO_PKG_RUST_VERSION").to_owned(),
        db_engine: "lmdb".to_owned(),
        connection_parameters: ConnectionParameters {
            region: identity.region.clone(),
            k2v_endpoint: identity.public.k2v_endpoint.clone(),
            s3_endpoint: identity.public.s3_endpoint.clone(),
            s3_use_path_style: identity.public.is_s3_path_style,
        },
    }
}

/// Runs `command` on another thread, because it may block on the disk.
async fn run_blocking(
    admin: &Admin,
    command: impl FnOnce(&dyn RunningNode) -> Result<Value, String> + Send + 'static,
) -> Result<Value, String> {
    let node = admin.node.clone();
    blocking::run(move || command(&*node))
        .await
        .map_err(|error| error.to_string())?
}

/// Returns the worker variable `name` as a JSON object, or all variables if `name` is `None`.
fn variables(node: &dyn RunningNode, name: Option<String>) -> Result<Value, String> {
    let mut variables = node.variables();
    let Some(name) = name else {
        return Ok(json!(variables));
    };
    match variables.remove(name.as_str()) {
        Some(value) => Ok(json!({ name: value })),
        None => Err(VariableError::Unknown { name }.to_string()),
    }
}

/// Returns the available and total space of the file system that contains the directory `folder`,
/// or `None` if the system does not report it.
pub fn free_space(folder: &Path) -> Option<FreeSpaceResp> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Some(FreeSpaceResp {
        available: bytes(disk.f_bavail),
        total: bytes(disk.f_blocks),
    })
}

fn is_wanted(worker: &WorkerInfoResp, wanted: LocalListWorkersRequest) -> bool {
    let is_busy = matches!(
        worker.state,
        WorkerStateResp::Busy | WorkerStateResp::Throttled { .. }
    );
    (is_busy || !wanted.busy_only) && (worker.consecutive_errors > 0 || !wanted.error_only)
}

/// Returns the text for `troupe stats`: the build on the first line, and then one statistic per
/// line.
async fn statistics(admin: &Admin) -> String {
    // Measure the store first, so that the report has its current size.
    admin.node.memory().await;
    let mut text = format!("{}\n", admin.identity.build);
    for metric in admin
        .node
        .report()
        .metrics
        .iter()
        .filter(|metric| metric.is_statistic)
    {
        // Writing into a string cannot fail.
        let _ = writeln!(
            text,
            "{:<32} {}",
            metric.name,
            in_units(metric.name, metric.value)
        );
    }
    text
}

/// Formats a metric's value for display: as a size if `name` contains `bytes`, as a duration if it
/// ends with `seconds`, and otherwise as a number.
fn in_units(name: &str, value: f64) -> String {
    if name.contains("bytes") {
        Bytes(value as u64).to_string()
    } else if name.ends_with("seconds") {
        format!("{:#}", SignedDuration::from_millis((value * 1000.0) as i64))
    } else {
        value.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_are_formatted_in_the_unit_of_their_name() {
        let check = |name, value, expected: &str| assert_eq!(in_units(name, value), expected);
        check("journal_max_bytes", 67_108_864.0, "67.1 MB");
        check("rpc_sent_bytes_total", 12.0, "12 B");
        check("checkpoint_seconds", 0.108_918_753, "108ms");
        check("anti_entropy_oldest_seconds", 3_723.0, "1h 2m 3s");
        check("items", 12_345.0, "12345");
    }
}
