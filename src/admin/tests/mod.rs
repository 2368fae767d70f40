mod access;
mod buckets;
mod deletion;
mod keys;
mod layout;
mod nodes;
mod openapi;
mod permissions;
mod workers;

use super::*;
use crate::model::{
    FreeSpaceResp, ListLargestPartitionsResponse, PartitionConflicts, RepairType, WorkerInfoResp,
    WorkerLastError, WorkerStateResp,
};
use actix::Arbiter;
use actix_web::body::to_bytes;
use actix_web::http::StatusCode;
use actix_web::{App, test};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use troupe_backup::{BackupError, BackupRequest};
use troupe_base::clock::{WallMs, wall_now};
use troupe_base::ids::{BucketId, NodeId, ShardIndex};
use troupe_config::Secret;
use troupe_control::layout::{Incarnation, LayoutParameters, NodeRole, StagedRole};
use troupe_control::{Command, Control, ControlOptions};
use troupe_store::Epoch;
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::CommitterActor;
use troupe_test_fakes::no_peers::NoPeers;
use troupe_test_fakes::store::memory_store;
use troupe_transport::{DiskState, Goodbye, PeerAddr};

pub(super) const NODE: NodeId = NodeId([0xaa; 32]);

/// The node's only peer.
pub(super) const PEER: NodeId = NodeId([0xbb; 32]);

/// A node whose values the test sets.
#[derive(Default)]
pub(super) struct FixedNode {
    usage: Mutex<BucketUsage>,
    /// Up, with the same clock, unless a test says otherwise.
    peer_state: Mutex<Option<PeerLiveness>>,
    is_loss_accepted: Mutex<bool>,
    rate: Mutex<String>,
    is_stopping: Mutex<bool>,
    /// Whether no shard has enough replicas.
    is_alone: Mutex<bool>,
    is_peer_full: Mutex<bool>,
    link_losses: Mutex<u32>,
    is_removed: Mutex<bool>,
    /// Those of its jobs.
    alarms: Mutex<Vec<Alarm>>,
    free_space: Mutex<Option<FreeSpaceResp>>,
    certificates: Mutex<Vec<(&'static str, WallMs)>>,
}

impl StoredData for FixedNode {
    fn usage(&self, _: BucketId) -> BucketRead<'_, BucketUsage> {
        Box::pin(async { Ok(*self.usage.lock().unwrap()) })
    }

    fn usage_by_bucket(
        &self,
        _: Vec<BucketId>,
    ) -> LocalBoxFuture<'_, BTreeMap<BucketId, BucketUsage>> {
        Box::pin(async { BTreeMap::new() })
    }

    fn is_empty(&self, _: BucketId) -> BucketRead<'_, bool> {
        Box::pin(async { Ok(self.usage.lock().unwrap().entries == 0) })
    }

    fn conflicts(
        &self,
        _: BucketId,
        after: Option<String>,
    ) -> BucketRead<'_, Vec<PartitionConflicts>> {
        let first = PartitionConflicts {
            partition_key: "pk".to_owned(),
            conflicts: 2,
        };
        Box::pin(async move {
            Ok(if after.is_none() {
                vec![first]
            } else {
                Vec::new()
            })
        })
    }

    fn largest_partitions(
        &self,
        _: BucketId,
        _: u64,
    ) -> BucketRead<'_, ListLargestPartitionsResponse> {
        Box::pin(async { Ok(ListLargestPartitionsResponse::default()) })
    }

    fn idempotency_bytes(
        &self,
        _: troupe_quorum::message::transaction::IdempotencyPool,
    ) -> LocalBoxFuture<'_, u64> {
        Box::pin(async { 0 })
    }

    fn stored_bytes_of_key(&self, _: &troupe_control::AccessKey) -> LocalBoxFuture<'_, u64> {
        Box::pin(async { 0 })
    }

    fn revoke(
        &self,
        _: troupe_control::Revocation,
    ) -> LocalBoxFuture<'_, Result<(), troupe_shard::WriteError>> {
        Box::pin(async { Ok(()) })
    }

    fn serve_backup<'a>(
        &'a self,
        _: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

impl RunningNode for FixedNode {
    fn status(&self) -> NodeStatus {
        NodeStatus {
            not_serving: self
                .is_stopping
                .lock()
                .unwrap()
                .then_some("the node is stopping"),
            serving: LocalServing {
                votes: ShardIndex::all().collect(),
                takes_writes: true,
            },
            disk: DiskState::Writable,
            is_removed: *self.is_removed.lock().unwrap(),
            turned_away: vec![("c:1".to_owned(), Goodbye::Removed)],
            certificates: self.certificates.lock().unwrap().clone(),
            pollers: 3,
        }
    }

    fn report(&self) -> JobReport {
        let mut report = JobReport::default();
        report.statistic("pollers", "Polls that wait.", 3.0);
        report.metric("hedges_total", "Reads that asked again.", 6.0);
        report.alarms.clone_from(&self.alarms.lock().unwrap());
        if !*self.is_loss_accepted.lock().unwrap() {
            report
                .alarms
                .push(AlarmKind::DataLoss.raise("this node lost data"));
        }
        let worker = |id, state, consecutive_errors| WorkerInfoResp {
            id,
            name: format!("worker {id}"),
            state,
            errors: consecutive_errors,
            consecutive_errors,
            last_error: (consecutive_errors > 0).then(|| WorkerLastError {
                message: "no link".to_owned(),
                secs_ago: 3,
            }),
            persistent_errors: None,
            progress: None,
            queue_length: None,
            tranquility: None,
            freeform: Vec::new(),
        };
        report.workers = vec![
            worker(1, WorkerStateResp::Busy, 0),
            worker(2, WorkerStateResp::Idle, 2),
            worker(3, WorkerStateResp::Throttled { duration_secs: 0.5 }, 0),
        ];
        report
    }

    fn write_metrics(&self, out: &mut troupe_gateway::metrics::Exposition) {
        out.counter("counted", "A count.", 7_u64);
    }

    fn peers(&self) -> BTreeMap<NodeId, PeerInfo> {
        let text = |text: &str| Some(text.to_owned());
        let state = *self.peer_state.lock().unwrap();
        let peer = PeerInfo {
            build: None,
            state: state.unwrap_or(PeerLiveness::Up),
            since_s: Some(90),
            addr: text("b:1"),
            version: Some(Build::new("unknown").to_string()),
            hostname: text("host-b"),
            clock_ahead_ms: state.map(|_| -61_000),
            disk: if *self.is_peer_full.lock().unwrap() {
                DiskState::Full
            } else {
                DiskState::Writable
            },
            link_losses: *self.link_losses.lock().unwrap(),
            link: Some(crate::model::LinkResp {
                round_trip_micros: 50_000,
                sent_bytes: 1,
                received_bytes: 2,
            }),
        };
        BTreeMap::from([(PEER, peer)])
    }

    fn served(&self) -> BoxFuture<'_, ShardAvailability> {
        let is_full = *self.is_peer_full.lock().unwrap();
        let by_quorum = if *self.is_alone.lock().unwrap() {
            0
        } else {
            1024
        };
        let by_all = if is_full { 0 } else { by_quorum };
        Box::pin(std::future::ready(ShardAvailability {
            readable: by_quorum,
            by_quorum,
            by_all,
        }))
    }

    fn free_space(&self) -> BoxFuture<'_, Option<FreeSpaceResp>> {
        Box::pin(async {
            self.free_space.lock().unwrap().or(Some(FreeSpaceResp {
                available: 30,
                total: 40,
            }))
        })
    }

    fn memory(&self) -> BoxFuture<'_, Option<model::MemoryResp>> {
        Box::pin(async {
            Some(model::MemoryResp {
                store_bytes: 50,
                limit_bytes: 20,
            })
        })
    }

    fn disk_reads(&self) -> model::DiskReadsResp {
        model::DiskReadsResp {
            waits: Some(5),
            major_faults: Some(6),
            bytes: None,
        }
    }

    fn accept_data_loss(
        &self,
        _: troupe_base::clock::WallMs,
    ) -> BoxFuture<'_, Result<Option<String>, troupe_control::ControlError>> {
        let was_accepted = std::mem::replace(&mut *self.is_loss_accepted.lock().unwrap(), true);
        Box::pin(async move { Ok((!was_accepted).then(|| "this node lost data".to_owned())) })
    }

    fn confirm_replicas(&self, _: NodeId) -> Result<crate::LocalOtherReplicas, String> {
        Err("it has no layout".to_owned())
    }

    fn keep_damaged_files(&self) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }

    fn trust_clock(&self) -> BoxFuture<'_, Result<(), troupe_control::ControlError>> {
        Box::pin(async { Ok(()) })
    }

    fn take_snapshot(&self) -> Result<String, String> {
        Ok("snapshots/1".to_owned())
    }

    fn launch_repair(&self, repair: RepairType) -> Result<(), String> {
        matches!(repair, RepairType::Scrub(_))
            .then_some(())
            .ok_or_else(|| "nothing to pause".to_owned())
    }

    fn variables(&self) -> BTreeMap<&'static str, String> {
        BTreeMap::from([("rate", self.rate.lock().unwrap().clone())])
    }

    fn set_variable(&self, name: &str, value: &str) -> Result<String, VariableError> {
        if name != "rate" {
            return Err(VariableError::Unknown {
                name: name.to_owned(),
            });
        }
        value.clone_into(&mut self.rate.lock().unwrap());
        Ok(value.to_owned())
    }

    fn ask(&self, node: NodeId, call: LocalCall) -> BoxFuture<'_, LocalAnswer> {
        assert_eq!(node, PEER);
        let answer = match call {
            LocalCall::ListWorkers(_) => LocalAnswer::Success(serde_json::json!([])),
            LocalCall::GetFreeSpace => {
                LocalAnswer::Success(serde_json::json!({ "available": 1, "total": 2 }))
            }
            _ => LocalAnswer::Error("it is stopping".to_owned()),
        };
        Box::pin(std::future::ready(answer))
    }

    fn connect(&self, peer: PeerAddr) -> BoxFuture<'_, Result<NodeId, String>> {
        let result = if peer.node == Some(PEER) {
            Ok(PEER)
        } else {
            Err("nobody is there".to_owned())
        };
        Box::pin(std::future::ready(result))
    }
}

/// The API over a control plane in memory.
pub(super) struct Api {
    admin: Admin,
    node: Arc<FixedNode>,
}

impl Api {
    /// The API of a single-node cluster.
    pub(super) async fn new(access: ListenerAuth, tokens: PortTokens) -> Api {
        let api = Api::without_layout(access, tokens).await;
        let role = NodeRole {
            zone: "here".to_owned(),
            capacity_bytes: Some(1_000_000),
            tags: Vec::new(),
        };
        let roles = vec![(NODE, StagedRole::Assign(role))];
        api.control()
            .change(Command::StageLayout {
                roles,
                parameters: None,
            })
            .await
            .unwrap();
        api.control()
            .change(Command::ApplyLayout { version: 1 })
            .await
            .unwrap();
        api
    }

    pub(super) fn control(&self) -> &Control {
        &self.admin.control
    }

    pub(super) async fn without_layout(access: ListenerAuth, tokens: PortTokens) -> Api {
        Api::on_rows(&[], access, tokens).await
    }

    /// The API of a node that starts with these rows, and reaches no peer.
    pub(super) async fn on_rows(
        rows: &[troupe_control::Row],
        access: ListenerAuth,
        tokens: PortTokens,
    ) -> Api {
        let options = ControlOptions {
            node: NODE,
            first_parameters: LayoutParameters::replicated(1),
            token_key: [7; 32],
            incarnation: Incarnation(1),
            has_peers: false,
            node_key: [1; 32],
        };
        let store = Arc::new(memory_store(Epoch(1)));
        let committer = CommitterActor::start_on(
            &Arbiter::current(),
            store,
            Box::new(|reason| panic!("{reason}")),
        );
        let control = Control::start(
            rows,
            CommitterHandle::new(committer.recipient()),
            NoPeers::peers(),
            Box::new(|_| ()),
            options,
        )
        .await
        .unwrap();
        let node = Arc::new(FixedNode::default());
        let identity = NodeIdentity {
            node: NODE,
            build: Build::new("unknown"),
            rpc_addr: "127.0.0.1:3901".to_owned(),
            region: "garage".to_owned(),
            public: Default::default(),
            configured: LayoutParameters::replicated(1),
        };
        let garage = troupe_garage::GarageService::new(control.clone());
        Api {
            admin: Admin {
                control,
                garage,
                node: node.clone(),
                data: node.clone(),
                activity: Arc::default(),
                top: Arc::default(),
                identity,
                tokens,
                guesses: Arc::default(),
                allowed_hosts: Vec::new(),
                access,
                console: None,
            },
            node,
        }
    }

    pub(super) async fn on_socket() -> Api {
        Api::new(ListenerAuth::Socket, PortTokens::default()).await
    }

    /// Sets the peer's state, and its clock to a minute behind.
    pub(super) fn set_peer(&self, state: PeerLiveness) {
        *self.node.peer_state.lock().unwrap() = Some(state);
    }

    pub(super) fn fill_buckets(&self, usage: BucketUsage) {
        *self.node.usage.lock().unwrap() = usage;
    }

    /// Makes a call and returns the status and the body text.
    pub(super) async fn raw(
        &self,
        method: &str,
        path: &str,
        token: Option<&str>,
        body: &str,
    ) -> (StatusCode, String) {
        let admin = self.admin.clone();
        let app = test::init_service(App::new().configure(|app| admin.configure(app))).await;
        let mut request = test::TestRequest::with_uri(path).method(method.parse().unwrap());
        if let Some(token) = token {
            request = request.insert_header(("Authorization", format!("Bearer {token}")));
        }
        let response =
            test::call_service(&app, request.set_payload(body.to_owned()).to_request()).await;
        let status = response.status();
        let Ok(body) = to_bytes(response.into_body()).await else {
            panic!("the body broke off")
        };
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    pub(super) async fn get(&self, path: &str) -> Value {
        let (status, body) = self.raw("GET", path, None, "").await;
        assert_eq!(status, StatusCode::OK, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    pub(super) async fn post(&self, path: &str, body: Value) -> Value {
        let (status, text) = self.raw("POST", path, None, &body.to_string()).await;
        assert_eq!(status, StatusCode::OK, "{path} {body}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    /// Makes a call that is refused: status, code and message.
    pub(super) async fn refused(
        &self,
        method: &str,
        path: &str,
        body: Value,
    ) -> (u16, String, String) {
        let (status, text) = self.raw(method, path, None, &body.to_string()).await;
        let error: model::ErrorBody = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (error.region.as_str(), error.path.as_str()),
            ("garage", path.split('?').next().unwrap())
        );
        (status.as_u16(), error.code, error.message)
    }
}

/// Checks that an object has every `mandatory` field and otherwise only `optional` ones. The lists
/// are copied by hand from the API's description.
pub(super) fn check_fields(object: &Value, mandatory: &[&str], optional: &[&str]) {
    let object = object.as_object().unwrap();
    for name in mandatory {
        assert!(
            object.contains_key(*name),
            "{name} is missing in {object:?}"
        );
    }
    for name in object.keys() {
        assert!(
            mandatory.contains(&name.as_str()) || optional.contains(&name.as_str()),
            "{name} is too much"
        );
    }
}

pub(super) fn secret(text: &str) -> Option<Secret> {
    Some(Secret::new(text))
}
