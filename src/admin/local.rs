//! Calls that concern a single node. The node that receives such a call forwards it to the addressed nodes.

use super::model::{
    DiskReadsResp, FindingResp, FreeSpaceResp, LocalAnswer, LocalCall, LocalGetNodeInfoResponse,
    LocalGetNodeStatisticsResponse, LocalGetWorkerInfoRequest, LocalGetWorkerVariableRequest,
    LocalLaunchRepairOperationRequest, LocalListWorkersRequest, PollersResp, WorkerInfoResp, WorkerStateResp,
    WorkerVariable,
};
use super::{
    Admin, Gauge, NodeIdentity, NodeView, Program, VariableError, activity, findings, hostname, top,
};
use jiff::SignedDuration;
use serde_json::{Value, json};
use std::fmt::Write;
use std::path::Path;
use troupe_audit::Initiator;
use troupe_base::blocking;
use troupe_base::ids::NodeId;
use troupe_config::Bytes;

/// Handles a call for this node without blocking the calling thread.
pub async fn answer(admin: &Admin, call: LocalCall) -> LocalAnswer {
    let answered = match call {
        LocalCall::GetTop { seconds } => {
            top::sample(admin, seconds).await.map(|top| json!(top)).map_err(|error| error.to_string())
        }
        LocalCall::ListFindings => {
            Ok(findings::all(admin).await.iter().map(|finding| json!(FindingResp::from(finding))).collect())
        }
        LocalCall::GetNodeStatistics => {
            admin.view.measure_store().await;
            Ok(json!(LocalGetNodeStatisticsResponse {
                freeform: freeform(admin.identity.program, &*admin.view)
            }))
        }
        LocalCall::GetFreeSpace => {
            let space = admin.view.free_space().await.map(|space| json!(space));
            space.ok_or_else(|| "the free space of its disk cannot be determined".to_owned())
        }
        LocalCall::GetMemory => {
            admin.view.measure_store().await;
            admin
                .view
                .memory()
                .map(|memory| json!(memory))
                .ok_or_else(|| "its store cannot be read".to_owned())
        }
        LocalCall::GetTraffic => Ok(json!(activity::traffic(admin))),
        LocalCall::ListRecentRequests => Ok(json!(activity::recent_requests(admin))),
        call => {
            let (identity, view) = (admin.identity.clone(), admin.view.clone());
            let answered = blocking::run(move || answer_blocking(&identity, &*view, call)).await;
            answered.unwrap_or_else(|error| Err(error.to_string()))
        }
    };
    answered.map_or_else(LocalAnswer::Error, LocalAnswer::Success)
}

/// Like [`answer`], for a call that `peer` has forwarded. The peer's audit log names the caller.
pub async fn answer_peer(admin: &Admin, peer: NodeId, call: LocalCall) -> LocalAnswer {
    let (action, details) = match &call {
        LocalCall::SetWorkerVariable(asked) => ("SetWorkerVariable", json!(asked)),
        LocalCall::LaunchRepairOperation(asked) => ("LaunchRepairOperation", json!(asked)),
        LocalCall::CreateMetadataSnapshot => ("CreateMetadataSnapshot", Value::Null),
        LocalCall::GetNodeInfo
        | LocalCall::GetNodeStatistics
        | LocalCall::ListWorkers(_)
        | LocalCall::GetWorkerInfo(_)
        | LocalCall::GetWorkerVariable(_)
        | LocalCall::GetFreeSpace
        | LocalCall::GetMemory
        | LocalCall::GetTop { .. }
        | LocalCall::ListFindings
        | LocalCall::GetPollers
        | LocalCall::GetServing
        | LocalCall::GetTraffic
        | LocalCall::ListRecentRequests => return answer(admin, call).await,
    };
    let line = Initiator { who: format!("node:{peer}"), via: "rpc", from: None }.begin(action);
    line.note_fields(details);
    let answer = answer(admin, call).await;
    line.finish(if matches!(answer, LocalAnswer::Success(_)) { "ok" } else { "failed" });
    answer
}

/// Handles the calls that may read stores or disks.
fn answer_blocking(identity: &NodeIdentity, view: &dyn NodeView, call: LocalCall) -> Result<Value, String> {
    match call {
        LocalCall::GetTop { .. }
        | LocalCall::ListFindings
        | LocalCall::GetNodeStatistics
        | LocalCall::GetFreeSpace
        | LocalCall::GetMemory
        | LocalCall::GetTraffic
        | LocalCall::ListRecentRequests => unreachable!("`answer` handles these itself"),
        LocalCall::GetNodeInfo => Ok(json!(LocalGetNodeInfoResponse {
            node_id: identity.node.to_string(),
            hostname: Some(hostname()),
            garage_version: identity.program.to_string(),
            garage_features: Some(vec!["k2v".to_owned(), "lmdb".to_owned()]),
            rust_version: env!("CARGO_PKG_RUST_VERSION").to_owned(),
            db_engine: "lmdb".to_owned(),
        })),
        LocalCall::ListWorkers(wanted) => {
            let workers = view.workers().into_iter().filter(|worker| is_wanted(worker, wanted));
            Ok(json!(workers.collect::<Vec<_>>()))
        }
        LocalCall::GetWorkerInfo(LocalGetWorkerInfoRequest { id }) => {
            let worker = view.workers().into_iter().find(|worker| worker.id == id);
            worker.map(|worker| json!(worker)).ok_or_else(|| format!("no worker has the id {id}"))
        }
        LocalCall::GetWorkerVariable(LocalGetWorkerVariableRequest { variable }) => {
            let mut variables = view.variables();
            match variable {
                None => Ok(json!(variables)),
                Some(name) => match variables.remove(name.as_str()) {
                    Some(value) => Ok(json!({ name: value })),
                    None => Err(VariableError::Unknown { name }.to_string()),
                },
            }
        }
        LocalCall::SetWorkerVariable(WorkerVariable { variable, value }) => {
            match view.set_variable(&variable, &value) {
                Ok(value) => Ok(json!(WorkerVariable { variable, value })),
                Err(error) => Err(error.to_string()),
            }
        }
        LocalCall::LaunchRepairOperation(LocalLaunchRepairOperationRequest { repair_type }) => {
            view.launch_repair(repair_type).map(|()| Value::Null)
        }
        LocalCall::GetPollers => Ok(json!(PollersResp { pollers: view.pollers() })),
        LocalCall::GetServing => Ok(json!(view.serving())),
        LocalCall::CreateMetadataSnapshot => view.take_snapshot().map(|path| json!(path)),
    }
}

/// The free space on the disk that holds a folder.
pub fn free_space(folder: &Path) -> Option<FreeSpaceResp> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Some(FreeSpaceResp { available: bytes(disk.f_bavail), total: bytes(disk.f_blocks) })
}

fn is_wanted(worker: &WorkerInfoResp, wanted: LocalListWorkersRequest) -> bool {
    let is_busy = matches!(worker.state, WorkerStateResp::Busy | WorkerStateResp::Throttled { .. });
    (is_busy || !wanted.busy_only) && (worker.consecutive_errors > 0 || !wanted.error_only)
}

/// The counts of reads from the disk that are known.
pub(super) fn disk_counters(view: &dyn NodeView) -> impl Iterator<Item = Gauge> {
    let DiskReadsResp { waits, major_faults, bytes } = view.disk_reads();
    let counters = [
        ("disk_waits_total", "Reads that waited for the disk on the pool of readers.", waits),
        ("major_page_faults_total", "Accesses to pages that were not in memory.", major_faults),
        ("disk_read_bytes_total", "Bytes that came from the disk, not from the page cache.", bytes),
    ];
    counters.into_iter().filter_map(|(name, help, count)| Some(Gauge { name, help, value: count? as f64 }))
}

/// The version and the gauges, a line each.
fn freeform(program: Program, view: &dyn NodeView) -> String {
    let mut text = format!("{program}\n");
    for gauge in view.gauges().into_iter().chain(disk_counters(view)) {
        // Writing into a string cannot fail.
        let _ = writeln!(text, "{:<32} {}", gauge.name, in_units(&gauge));
    }
    text
}

/// Formats a gauge for display, in the unit that its name ends with.
fn in_units(Gauge { name, value, .. }: &Gauge) -> String {
    if name.contains("bytes") {
        Bytes(*value as u64).to_string()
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
        let check =
            |name, value, expected: &str| assert_eq!(in_units(&Gauge { name, help: "", value }), expected);
        check("journal_max_bytes", 67_108_864.0, "67.1 MB");
        check("rpc_sent_bytes_total", 12.0, "12 B");
        check("checkpoint_seconds", 0.108_918_753, "108ms");
        check("anti_entropy_oldest_seconds", 3_723.0, "1h 2m 3s");
        check("items", 12_345.0, "12345");
    }
}
