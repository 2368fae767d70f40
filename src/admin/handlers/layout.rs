use super::down_nodes;
use super::layout_statistics::{self, shard_bytes};
use crate::call::AdminCall;
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::model::{
    ApplyClusterLayoutRequest, ApplyClusterLayoutResponse, CancelClusterLayoutRequest,
    ClusterLayoutSkipDeadNodesRequest, ClusterLayoutSkipDeadNodesResponse, ClusterLayoutVersion,
    ClusterLayoutVersionStatus, DownNode, GetClusterLayoutHistoryResponse,
    GetClusterLayoutResponse, LayoutNodeRole, NodeAssignedRole, NodeRoleAction, NodeRoleChange,
    NodeUpdateTrackers, PreviewClusterLayoutChangesResponse, RevertClusterLayoutRequest,
    UpdateClusterLayoutRequest, in_words, leaders_in_words, rotation_advice,
};
use crate::{Admin, api, search};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::SHARD_COUNT;
use troupe_base::process::cluster_time;
use troupe_config::Bytes;
use troupe_control::layout::{
    Layout, LayoutParameters, LayoutVersion, NodeRole, ParameterChanges, StagedRole,
};
use troupe_control::{Command, ControlError, ControlSnapshot};

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::new(api::GetClusterLayout, get),
        Endpoint::new(api::GetClusterLayoutHistory, history),
        Endpoint::new(api::UpdateClusterLayout, update),
        Endpoint::new(api::PreviewClusterLayoutChanges, preview)
            .read_only()
            .optional_body(),
        Endpoint::new(api::ApplyClusterLayout, apply),
        Endpoint::new(api::RevertClusterLayout, revert).optional_body(),
        Endpoint::new(api::ClusterLayoutSkipDeadNodes, skip_dead_nodes),
        Endpoint::new(api::CancelClusterLayout, cancel).extension(),
    ]
}

async fn get(admin: &Admin, _: &AdminCall) -> AdminResult<GetClusterLayoutResponse> {
    Ok(current(admin, &admin.control.snapshot()))
}

async fn history(admin: &Admin, _: &AdminCall) -> AdminResult<GetClusterLayoutHistoryResponse> {
    let snapshot = admin.control.snapshot();
    let layout = &snapshot.layout;
    // The storage nodes of an older version are needed, and vote, until the newer version has taken
    // over.
    let oldest_needed = layout.oldest_live().min(snapshot.voter_version);
    let current_version = layout.version().number;

    let roles_before = |version: &LayoutVersion| {
        let before = snapshot
            .layout_history
            .iter()
            .rfind(|before| before.number < version.number);
        before.into_iter().flat_map(|before| before.roles.keys())
    };
    let version = |version: &LayoutVersion| {
        let removed = roles_before(version).filter(|node| !version.roles.contains_key(node));
        let storage_nodes = version.storage_nodes().len() as u64;
        ClusterLayoutVersion {
            version: version.number,
            status: match version.number {
                number if number == current_version => ClusterLayoutVersionStatus::Current,
                number if number >= oldest_needed => ClusterLayoutVersionStatus::Draining,
                _ => ClusterLayoutVersionStatus::Historical,
            },
            storage_nodes,
            gateway_nodes: version.roles.len() as u64 - storage_nodes,
            removed_nodes: removed.map(NodeId::to_string).collect(),
        }
    };

    Ok(GetClusterLayoutHistoryResponse {
        current_version,
        min_ack: oldest_needed,
        versions: snapshot
            .layout_history
            .iter()
            .rev()
            .map(|v| version(v))
            .collect(),
        update_trackers: trackers(layout),
    })
}

/// Returns each node's progress in the current layout change, or `None` if only one layout version
/// is live.
fn trackers(layout: &Layout) -> Option<BTreeMap<String, NodeUpdateTrackers>> {
    (layout.oldest_live() < layout.version().number).then(|| {
        let of = |node: NodeId| {
            let progress = layout.progress(node).cloned().unwrap_or_default();
            let has_synced = |version: &u64| {
                ShardIndex::all().all(|shard| {
                    !layout.is_replica(node, shard) || progress.has_synced(shard, *version)
                })
            };
            let numbers: Vec<u64> = layout
                .live_versions()
                .map(|version| version.number)
                .collect();
            NodeUpdateTrackers {
                ack: progress.tracker.acked.max(progress.skipped.acked),
                sync: numbers
                    .into_iter()
                    .rev()
                    .find(has_synced)
                    .unwrap_or(layout.oldest_live()),
                sync_ack: progress.tracker.released.max(progress.skipped.acked),
            }
        };

        layout
            .nodes()
            .into_iter()
            .map(|node| (node.to_string(), of(node)))
            .collect()
    })
}

/// Handles `ClusterLayoutSkipDeadNodes`: stops a layout change from waiting for nodes that are
/// down. Running nodes are never skipped, because they report their own progress.
async fn skip_dead_nodes(
    admin: &Admin,
    call: &AdminCall<ClusterLayoutSkipDeadNodesRequest>,
) -> AdminResult<ClusterLayoutSkipDeadNodesResponse> {
    let asked = call.body()?;
    let meant = asked.nodes.map(|ids| {
        ids.iter()
            .map(|id| search::node(id))
            .collect::<Result<BTreeSet<_>, _>>()
    });
    let mut nodes = admin.control.snapshot().layout.nodes();
    if let Some(meant) = meant.transpose()? {
        nodes.retain(|node| meant.contains(node));
    }
    let nodes = down_nodes::among(admin, &Vec::from_iter(nodes)).await;

    let version = asked.version;
    let may_miss_data = asked.allow_missing_data;
    if may_miss_data {
        // Accepting missing data revokes all temporary credentials, so the node must know the time.
        cluster_time().current()?;
    }

    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    call.audit.note("skipped", &ids);
    call.change(
        admin,
        Command::SkipDeadNodes {
            nodes,
            version,
            may_miss_data,
        },
    )
    .await?;

    if !ids.is_empty() {
        log::warn!(
            "layout version {version} no longer waits for {}",
            ids.join(", ")
        );
    }
    Ok(ClusterLayoutSkipDeadNodesResponse {
        sync_updated: if may_miss_data {
            ids.clone()
        } else {
            Vec::new()
        },
        ack_updated: ids,
    })
}

async fn update(
    admin: &Admin,
    call: &AdminCall<UpdateClusterLayoutRequest>,
) -> AdminResult<GetClusterLayoutResponse> {
    let asked = call.body()?;
    let roles = asked
        .roles
        .into_iter()
        .map(staged)
        .collect::<Result<_, _>>()?;
    let parameters = asked.parameters.map(Into::into);
    call.change(admin, Command::StageLayout { roles, parameters })
        .await?;
    Ok(current(admin, &admin.control.snapshot()))
}

fn staged(change: NodeRoleChange) -> Result<(NodeId, StagedRole), AdminError> {
    let node = search::node(&change.id)?;
    let staged = match change.action {
        NodeRoleAction::Remove { remove: true } => StagedRole::Remove,
        NodeRoleAction::Remove { remove: false } => {
            return Err(AdminError::Field {
                field: "remove",
                expected: "true, or left out",
            });
        }
        NodeRoleAction::Assign(role) => StagedRole::Assign(NodeRole {
            zone: role.zone,
            capacity_bytes: role.capacity,
            tags: role.tags,
        }),
    };
    Ok((node, staged))
}

/// Previews the staged changes together with those in the request, without staging the latter.
async fn preview(
    admin: &Admin,
    call: &AdminCall<UpdateClusterLayoutRequest>,
) -> AdminResult<PreviewClusterLayoutChangesResponse> {
    let asked = call.body_or_default()?;
    let snapshot = admin.control.snapshot();
    let current = snapshot.layout.version();

    let mut roles = snapshot.staged_roles.clone();
    for change in asked.roles {
        let (node, change) = staged(change)?;
        roles.insert(node, change);
    }
    let parameters = snapshot
        .staged_parameters
        .clone()
        .then(asked.parameters.map_or_default(Into::into));
    let parameters = current.next_parameters(parameters, &admin.identity.configured);

    Ok(match current.next(&roles, parameters) {
        Ok(next) => {
            let (down_nodes, unserved_partitions) = down_nodes::of_version(admin, &next);
            PreviewClusterLayoutChangesResponse::Success {
                message: explain(current, &next),
                statistics: Some(Box::new(layout_statistics::of(current, &next))),
                new_layout: response(&next, &BTreeMap::new(), None),
                down_nodes,
                unserved_partitions,
            }
        }
        Err(error) => PreviewClusterLayoutChangesResponse::Error {
            error: error.to_string(),
        },
    })
}

/// Handles `ApplyClusterLayout`: turns the staged changes into a new layout version.
///
/// The call succeeds even if nodes are down, and names them in its response. Garage's tools send
/// only a version number and must keep working, and a node could stop right after any check anyway.
/// The command `troupe layout apply` makes its own check, and refuses if nodes are down.
async fn apply(
    admin: &Admin,
    call: &AdminCall<ApplyClusterLayoutRequest>,
) -> AdminResult<ApplyClusterLayoutResponse> {
    let ApplyClusterLayoutRequest { version } = call.body()?;
    let before = admin.control.snapshot().layout.version().clone();
    call.change(admin, Command::ApplyLayout { version }).await?;
    let snapshot = admin.control.snapshot();
    let applied = snapshot.layout.version();
    let mut message = explain(&before, applied);
    let (down, _) = down_nodes::of_version(admin, applied);
    message.extend(down.iter().map(awaited));
    message.extend(down_nodes::leaving(admin, &before, applied).iter().map(|node| {
        format!(
            "Node {node} is leaving and is down. To stop waiting for it: `troupe layout skip-dead-nodes --version \
             {version}`"
        )
    }));
    let statistics = Some(layout_statistics::of(&before, applied));
    Ok(ApplyClusterLayoutResponse {
        message,
        layout: current(admin, &snapshot),
        statistics,
    })
}

/// Handles `CancelClusterLayout`: creates a layout version with the roles and shard assignment of
/// the version that reads still use. The change does not wait for nodes that lose their role as a
/// result and are down. With `dry_run`, only describes the change.
async fn cancel(
    admin: &Admin,
    call: &AdminCall<CancelClusterLayoutRequest>,
) -> AdminResult<ApplyClusterLayoutResponse> {
    let CancelClusterLayoutRequest { version, dry_run } = call.body()?;
    let layout = admin.control.snapshot().layout.clone();
    let (back_to, next) = layout
        .cancellation(version)
        .ok_or(ControlError::NotInProgress(version))?;
    let leaving: Vec<NodeId> = layout
        .nodes()
        .into_iter()
        .filter(|node| !next.roles.contains_key(node))
        .collect();

    let mut message = vec![format!(
        "Version {} goes back to the roles and shards of version {back_to}, whose replicas hold every acknowledged write.",
        next.number
    )];
    message.extend(copies_of_each(layout.version(), &next));
    drop(layout);
    message.extend(
        leaving
            .iter()
            .map(|node| format!("Node {node} loses its role.")),
    );
    message.extend(
        leaving
            .iter()
            .map(|node| rotation_advice(&node.to_string())),
    );
    let (down, _) = down_nodes::of_version(admin, &next);
    message.extend(down.iter().map(awaited));

    if !dry_run {
        let dead = down_nodes::among(admin, &leaving).await;
        call.change(
            admin,
            Command::CancelLayout {
                version,
                back_to,
                dead,
            },
        )
        .await?;
    }

    Ok(ApplyClusterLayoutResponse {
        message,
        layout: current(admin, &admin.control.snapshot()),
        statistics: None,
    })
}

fn awaited(node: &DownNode) -> String {
    format!(
        "Node {} is {}: the change cannot finish until it is back.",
        node.id, node.state
    )
}

async fn revert(
    admin: &Admin,
    call: &AdminCall<RevertClusterLayoutRequest>,
) -> AdminResult<GetClusterLayoutResponse> {
    let RevertClusterLayoutRequest { version } = call.body_or_default()?;
    if version
        .is_some_and(|version| version != admin.control.snapshot().layout.version().number + 1)
    {
        return Err(AdminError::Field {
            field: "version",
            expected: "the current version plus one, or left out",
        });
    }
    call.change(admin, Command::RevertLayout).await?;
    Ok(current(admin, &admin.control.snapshot()))
}

fn current(admin: &Admin, snapshot: &ControlSnapshot) -> GetClusterLayoutResponse {
    let version = snapshot.layout.version();
    let staged = snapshot.staged_parameters.clone();
    let next = |changes| version.next_parameters(changes, &admin.identity.configured);
    let staged_parameters = (!staged.is_empty()).then(|| next(staged));
    GetClusterLayoutResponse {
        parameters: next(ParameterChanges::default()).into(),
        ..response(version, &snapshot.staged_roles, staged_parameters)
    }
}

fn response(
    version: &LayoutVersion,
    staged: &BTreeMap<NodeId, StagedRole>,
    staged_parameters: Option<LayoutParameters>,
) -> GetClusterLayoutResponse {
    GetClusterLayoutResponse {
        version: version.number,
        roles: version
            .roles
            .iter()
            .map(|(node, role)| role_of(version, *node, role))
            .collect(),
        parameters: version.parameters.clone().into(),
        partition_size: shard_bytes(version),
        staged_role_changes: staged
            .iter()
            .filter_map(|(node, change)| change_of(*node, change))
            .collect(),
        staged_parameters: staged_parameters.map(Into::into),
    }
}

fn role_of(version: &LayoutVersion, node: NodeId, role: &NodeRole) -> LayoutNodeRole {
    let shards = version.assignment.shards_on(node) as u64;
    let is_storage = role.capacity_bytes.is_some();
    LayoutNodeRole {
        id: node.to_string(),
        zone: role.zone.clone(),
        tags: role.tags.clone(),
        capacity: role.capacity_bytes,
        stored_partitions: is_storage.then_some(shards),
        usable_capacity: is_storage.then_some(shards * shard_bytes(version)),
    }
}

fn change_of(node: NodeId, change: &StagedRole) -> Option<NodeRoleChange> {
    let action = match change {
        StagedRole::Unchanged => return None,
        StagedRole::Remove => NodeRoleAction::Remove { remove: true },
        StagedRole::Assign(role) => NodeRoleAction::Assign(assigned(role)),
    };
    Some(NodeRoleChange {
        id: node.to_string(),
        action,
    })
}

pub(super) fn assigned(role: &NodeRole) -> NodeAssignedRole {
    NodeAssignedRole {
        zone: role.zone.clone(),
        tags: role.tags.clone(),
        capacity: role.capacity_bytes,
    }
}

/// Describes the replication factor of `version`, and the failures that reads and writes tolerate.
/// If this differs from `before`, returns one line for each version.
fn copies_of_each(before: &LayoutVersion, version: &LayoutVersion) -> Vec<String> {
    let of = |version: &LayoutVersion| in_words(&version.parameters);
    if before.number == 0 || of(before) == of(version) {
        return vec![format!("{}.", of(version))];
    }
    vec![
        format!("Before: {}.", of(before)),
        format!("After:  {}.", of(version)),
    ]
}

fn explain(before: &LayoutVersion, version: &LayoutVersion) -> Vec<String> {
    let copies = version.parameters.replication_factor;
    let replicas = SHARD_COUNT * usize::from(copies);
    let moved = version.assignment.moved_since(&before.assignment);
    let gains = version
        .roles
        .keys()
        .chain(before.roles.keys())
        .copied()
        .collect::<BTreeSet<_>>();
    let gains = gains.into_iter().filter_map(|node| {
        let had = before.assignment.shards_on(node);
        let has = version.assignment.shards_on(node);
        (had != has).then(|| format!("Node {node}: {had} shards before, {has} afterwards."))
    });

    let storage = version.storage_nodes().len();
    let mut lines = vec![
        format!(
            "Version {}: {SHARD_COUNT} shards, each on {copies} of {storage} storage node(s).",
            version.number
        ),
        format!("{moved} of {replicas} replicas go to a node that does not hold them yet."),
        format!(
            "Usable capacity: {}.",
            Bytes(shard_bytes(version).saturating_mul(SHARD_COUNT as u64))
        ),
    ];

    lines.extend(copies_of_each(before, version));
    if before.parameters.leader_zones != version.parameters.leader_zones {
        lines.push(leaders_in_words(&version.parameters.leader_zones));
    }
    lines.extend(gains);
    let removed = before
        .roles
        .keys()
        .filter(|node| !version.roles.contains_key(node));
    lines.extend(removed.map(|node| rotation_advice(&node.to_string())));
    lines
}
