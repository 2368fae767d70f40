use super::layout::assigned;
use super::layout_statistics::shard_bytes;
use crate::audit::FAILED_NODES;
use crate::call::AdminCall;
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::model::{
    AlarmResp, ConnectNodeResponse, FinalizeUpgradeRequest, FreeSpaceResp,
    GetClusterHealthResponse, GetClusterStatisticsResponse, GetClusterStatusResponse,
    GetUpgradeStatusResponse, NodeResp,
};
use crate::{
    Admin, BucketUsage, LocalAnswer, LocalCall, PeerInfo, PeerLiveness, alarms, hostname, local,
    upgrade,
};
use crate::{api, health};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::limits::{CONTROL_CONFIRM_S, SHARD_COUNT};
use troupe_config::Bytes;
use troupe_control::layout::NodeRole;
use troupe_control::{Command, ControlError};
use troupe_transport::PeerAddr;

/// The maximum number of nodes in one `ConnectClusterNodes` call, which waits for every connection.
/// If exceeded, the request fails with 400.
const CONNECTS_MAX: usize = 100;

/// How long to wait for other nodes to report their free space, memory and bucket totals. The
/// timeout is short because an operator is waiting, and the rest of the status is useful without
/// these values. It allows for nine round trips between distant sites.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::new(api::GetClusterStatus, status),
        Endpoint::new(api::GetClusterHealth, health),
        Endpoint::new(api::GetClusterStatistics, statistics),
        Endpoint::new(api::ConnectClusterNodes, connect),
        Endpoint::new(api::GetUpgradeStatus, upgrade_status).extension(),
        Endpoint::new(api::FinalizeUpgrade, finalize).extension(),
    ]
}

async fn status(admin: &Admin, _: &AdminCall) -> AdminResult<GetClusterStatusResponse> {
    let (space, memory) = tokio::join!(
        ask_all(admin, &LocalCall::GetFreeSpace),
        ask_all(admin, &LocalCall::GetMemory)
    );
    let alarms = alarms::all(admin).await;

    let snapshot = admin.control.snapshot();
    let roles = &snapshot.layout.version().roles;
    let peers = admin.node.peers();
    let held = snapshot.layout.nodes();
    let nodes = roles
        .keys()
        .chain(&held)
        .chain(peers.keys())
        .copied()
        .chain([admin.identity.node]);
    let nodes: BTreeSet<NodeId> = nodes.collect();

    let version = snapshot.layout.version();
    Ok(GetClusterStatusResponse {
        layout_version: version.number,
        alarms: alarms.iter().map(AlarmResp::from).collect(),
        nodes: nodes
            .into_iter()
            .map(|node| {
                let draining = held.contains(&node) && !roles.contains_key(&node);
                let space = space.get(&node).copied();
                let memory = memory.get(&node).copied();
                let node = node_resp(admin, node, roles.get(&node), peers.get(&node));
                NodeResp {
                    draining,
                    data_partition: space,
                    metadata_partition: space,
                    memory,
                    ..node
                }
            })
            .collect(),
    })
}

fn node_resp(
    admin: &Admin,
    node: NodeId,
    role: Option<&NodeRole>,
    peer: Option<&PeerInfo>,
) -> NodeResp {
    let is_self = node == admin.identity.node;
    let own = |text| is_self.then_some(text);
    let (garage_version, addr, hostname) = match peer {
        Some(peer) => (
            peer.version.clone(),
            peer.addr.clone(),
            peer.hostname.clone(),
        ),
        None => (
            own(admin.identity.build.to_string()),
            own(admin.identity.rpc_addr.clone()),
            own(hostname()),
        ),
    };

    NodeResp {
        id: node.to_string(),
        garage_version,
        addr,
        hostname,
        is_up: is_self || peer.is_some_and(|peer| peer.state.is_up()),
        last_seen_secs_ago: peer
            .filter(|peer| !peer.state.is_up())
            .and_then(|peer| peer.since_s),
        state: if is_self {
            Some("up".to_owned())
        } else {
            peer.map(|peer| peer.state.word().to_owned())
        },
        state_secs: peer.and_then(|peer| peer.since_s),
        role: role.map(assigned),
        draining: false,
        data_partition: None,
        metadata_partition: None,
        memory: None,
        link: peer.and_then(|peer| peer.link),
    }
}

/// Connects to nodes, each given in the format that `troupe node id` prints.
async fn connect(
    admin: &Admin,
    call: &AdminCall<Vec<String>>,
) -> AdminResult<Vec<ConnectNodeResponse>> {
    let peers = call.body()?;
    if peers.len() > CONNECTS_MAX {
        return Err(AdminError::Body(format!(
            "it names more than {CONNECTS_MAX} nodes"
        )));
    }

    let attempts = peers.iter().map(|peer| async move {
        let result = match peer.parse::<PeerAddr>() {
            Ok(peer) => admin.node.connect(peer).await.map(|_| ()),
            Err(error) => Err(error.to_string()),
        };
        ConnectNodeResponse {
            success: result.is_ok(),
            error: result.err(),
        }
    });
    let results = join_all(attempts).await;

    let failed: Vec<_> = peers
        .iter()
        .zip(&results)
        .filter_map(|(peer, result)| (!result.success).then_some(peer))
        .collect();
    if !failed.is_empty() {
        call.audit.note(FAILED_NODES, failed);
    }
    Ok(results)
}

/// Executes `call` on this node and on all peers that are up, and returns the responses by node.
/// Nodes that fail, and peers that do not respond within [`PEER_TIMEOUT`], are omitted.
async fn ask_all<T: DeserializeOwned>(admin: &Admin, call: &LocalCall) -> BTreeMap<NodeId, T> {
    let peers = admin
        .node
        .peers()
        .into_iter()
        .filter(|(_, peer)| peer.state == PeerLiveness::Up);
    let asked = peers.map(|(node, _)| async move {
        Some((
            node,
            timeout(PEER_TIMEOUT, admin.node.ask(node, call.clone()))
                .await
                .ok()?,
        ))
    });
    let (of_peers, own) = tokio::join!(join_all(asked), local::answer(admin, call.clone()));

    let parsed = |(node, answer)| match answer {
        LocalAnswer::Success(value) => Some((node, serde_json::from_value(value).ok()?)),
        LocalAnswer::Error(_) => None,
    };
    of_peers
        .into_iter()
        .flatten()
        .chain([(admin.identity.node, own)])
        .filter_map(parsed)
        .collect()
}

/// Handles `GetClusterStatistics`: returns statistics of the whole cluster, both as text and as
/// numeric fields.
async fn statistics(admin: &Admin, _: &AdminCall) -> AdminResult<GetClusterStatisticsResponse> {
    let (health, space, usage) = tokio::join!(
        health::of(admin),
        ask_all::<FreeSpaceResp>(admin, &LocalCall::GetFreeSpace),
        usage_of_all(admin)
    );
    let snapshot = admin.control.snapshot();
    let version = snapshot.layout.version();

    // Items spread evenly over shards, so the disk with the least free space per shard fills first.
    let room = version.roles.keys().filter_map(|node| {
        let shards = version.assignment.shards_on(*node) as u64;
        space.get(node)?.available.checked_div(shards)
    });
    let whole = |shard_bytes: u64| shard_bytes.saturating_mul(SHARD_COUNT as u64);
    let room = room.min().map(whole);

    let lines = [
        ("layout_version", version.number.to_string()),
        (
            "storage_nodes",
            format!("{} ({} up)", health.storage_nodes, health.storage_nodes_ok),
        ),
        (
            "shards",
            format!(
                "{} ({} served)",
                health.partitions, health.partitions_quorum
            ),
        ),
        (
            "replicas_of_each",
            version.parameters.replication_factor.to_string(),
        ),
        (
            "usable_capacity",
            Bytes(whole(shard_bytes(version))).to_string(),
        ),
        (
            "room_until_a_disk_is_full",
            room.map_or_else(|| "unknown".to_owned(), |room| Bytes(room).to_string()),
        ),
        ("buckets", snapshot.buckets().len().to_string()),
        ("access_keys", snapshot.keys().len().to_string()),
    ];
    let freeform = lines
        .iter()
        .map(|(name, value)| format!("{name:<32} {value}\n"))
        .collect();

    Ok(GetClusterStatisticsResponse {
        freeform,
        bucket_count: Some(snapshot.buckets().len() as u64),
        total_object_count: usage
            .as_ref()
            .map(|usage| usage.values().map(|bucket| bucket.entries).sum()),
        total_object_bytes: usage
            .as_ref()
            .map(|usage| usage.values().map(|bucket| bucket.bytes).sum()),
        data_avail: room,
        metadata_avail: room,
        incomplete_avail_info: Some(
            version
                .storage_nodes()
                .iter()
                .any(|node| !space.contains_key(node)),
        ),
    })
}

/// Returns the usage of every bucket, or `None` if the usage of any bucket is not available within
/// [`PEER_TIMEOUT`].
async fn usage_of_all(admin: &Admin) -> Option<BTreeMap<BucketId, BucketUsage>> {
    let buckets: Vec<_> = admin
        .control
        .snapshot()
        .buckets()
        .iter()
        .map(|bucket| bucket.id)
        .collect();
    let count = buckets.len();
    let usage = timeout(PEER_TIMEOUT, admin.data.usage_by_bucket(buckets))
        .await
        .ok()?;
    (usage.len() == count).then_some(usage)
}

async fn health(admin: &Admin, _: &AdminCall) -> AdminResult<GetClusterHealthResponse> {
    Ok(health::of(admin).await)
}

async fn upgrade_status(admin: &Admin, _: &AdminCall) -> AdminResult<GetUpgradeStatusResponse> {
    Ok(upgrade::status(admin))
}

async fn finalize(
    admin: &Admin,
    call: &AdminCall<FinalizeUpgradeRequest>,
) -> AdminResult<GetUpgradeStatusResponse> {
    let version = FormatVersion(call.body()?.format_version);
    let active = admin.control.snapshot().format.active;

    // Check the version before the nodes. Otherwise a mistyped version would be reported as nodes
    // being too old.
    if version.0.saturating_sub(active.0) > 1 {
        return Err(ControlError::WrongFormatVersion {
            given: version,
            active,
        }
        .into());
    }
    if version == active {
        return Ok(upgrade::status(admin));
    }

    check_nodes(admin, version)?;
    let mut changes = admin.control.changes();
    call.change(admin, Command::FinalizeUpgrade { version })
        .await?;

    let activated = changes.wait_for(|()| admin.control.snapshot().format.active >= version);
    // If a node delays the upgrade beyond this timeout, the response has the state `finalizing`.
    let _ = timeout(Duration::from_secs(CONTROL_CONFIRM_S), activated).await;
    Ok(upgrade::status(admin))
}

/// Fails unless every node with a role is up and supports the format `version`.
///
/// This keeps an operator from giving up the option to downgrade for an upgrade that cannot
/// complete now. Safety does not depend on this check.
fn check_nodes(admin: &Admin, version: FormatVersion) -> Result<(), AdminError> {
    let with_role = upgrade::status(admin)
        .nodes
        .into_iter()
        .filter(|node| node.has_role);
    let obstacles: Vec<String> = with_role
        .filter_map(|node| Some(format!("node {} is {}", node.id, node.obstacle(version.0)?)))
        .collect();
    if obstacles.is_empty() {
        Ok(())
    } else {
        Err(AdminError::UpgradeNotReady { version, obstacles })
    }
}
