use super::client::Client;
use super::each_node::short;
use super::error::CliError;
use super::layout_config::{ConfigArgs, config, described};
use super::layout_nodes::{describe_down_nodes, known_nodes, pick_node};
use super::replace::{self, ReplaceArgs};
use super::report::{Report, confirm, or_dash, table};
use super::status::capacity;
use clap::{Args, Subcommand};
use troupe_admin::api;
use troupe_admin::model::{
    ApplyClusterLayoutRequest, CancelClusterLayoutRequest, ClusterLayoutSkipDeadNodesRequest,
    GetClusterLayoutResponse, GetClusterStatusResponse, NodeAssignedRole, NodeRoleAction,
    NodeRoleChange, PreviewClusterLayoutChangesResponse, UpdateClusterLayoutRequest,
};
use troupe_config::{Bytes, duration};

#[derive(Debug, Subcommand)]
pub(super) enum LayoutCommand {
    /// Stage a role for nodes
    Assign(AssignArgs),
    /// Stage the removal of a node
    Remove {
        /// The node's id, or a prefix of the id
        node: String,
    },
    /// Stage the replication factor, the zone redundancy, the consistency mode and the leader zones
    Config(ConfigArgs),
    /// Show the current roles and the staged changes
    Show,
    /// Apply the staged changes
    #[command(disable_version_flag = true)]
    Apply {
        /// The number of the new version, as `layout show -q` prints it
        #[arg(long)]
        version: u64,
        /// Proceed even if storage nodes of the new version are down
        #[arg(long)]
        allow_down_nodes: bool,
    },
    /// Replace a node, such as a dead node, with a new node, and wait until the new node has its
    /// data
    Replace(ReplaceArgs),
    /// Cancel a layout version that does not serve reads yet, for example because its new nodes
    /// have died
    #[command(disable_version_flag = true)]
    Cancel {
        /// The number of the version to cancel, which must be the newest version
        #[arg(long)]
        version: u64,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Discard the staged changes, and clear the alarm about a version that the nodes have
    /// cancelled
    Revert {
        /// Accepted for scripts; no confirmation is needed
        #[arg(long)]
        yes: bool,
    },
    /// List all layout versions, and the progress of each node in a change
    History,
    /// Stop a layout change from waiting for nodes that are down and will not come back
    #[command(disable_version_flag = true)]
    SkipDeadNodes {
        /// The layout version that should stop waiting for the dead nodes
        #[arg(long)]
        version: u64,
        /// Proceed even if some data may exist only on the dead nodes; that data is lost. Revokes
        /// all temporary credentials
        #[arg(long)]
        allow_missing_data: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct AssignArgs {
    /// The ids of the nodes, or prefixes of the ids
    #[arg(required = true)]
    nodes: Vec<String>,
    /// The zone, which groups nodes that may fail together
    #[arg(short, long)]
    zone: Option<String>,
    /// The capacity of each node, such as 100G
    #[arg(short, long, conflicts_with = "gateway")]
    capacity: Option<Bytes>,
    /// Make the nodes gateways, which serve requests but store no shards
    #[arg(short, long)]
    gateway: bool,
    /// A node to remove in the same version, such as a dead node; may be repeated
    #[arg(long, value_name = "NODE")]
    replace: Vec<String>,
    /// A free-form label; may be repeated, and replaces the existing tags
    #[arg(short, long = "tag", value_name = "TAG")]
    tags: Vec<String>,
}

pub(super) async fn run(client: &Client, command: LayoutCommand) -> Result<Report, CliError> {
    match command {
        LayoutCommand::Assign(args) => assign(client, args).await,
        LayoutCommand::Remove { node } => {
            let change = removal(client, &node).await?;
            stage(
                client,
                UpdateClusterLayoutRequest {
                    roles: vec![change],
                    parameters: None,
                },
            )
            .await
        }
        LayoutCommand::Config(args) => config(client, args).await,
        LayoutCommand::Show => show(client).await,
        LayoutCommand::Apply {
            version,
            allow_down_nodes,
        } => apply(client, version, allow_down_nodes).await,
        LayoutCommand::Replace(args) => replace::run(client, &args).await,
        LayoutCommand::Cancel { version, yes } => cancel(client, version, yes).await,
        LayoutCommand::Revert { yes: _ } => {
            let layout = client
                .post(api::RevertClusterLayout, &[], &Default::default())
                .await?;
            Ok(Report::new(&layout, "The staged changes are discarded."))
        }
        LayoutCommand::History => history(client).await,
        LayoutCommand::SkipDeadNodes {
            version,
            allow_missing_data,
        } => {
            let request = ClusterLayoutSkipDeadNodesRequest {
                version,
                allow_missing_data,
                nodes: None,
            };
            skip_dead_nodes(client, request).await
        }
    }
}

async fn removal(client: &Client, node: &str) -> Result<NodeRoleChange, CliError> {
    let id = find_node(client, node).await?;
    Ok(NodeRoleChange {
        id,
        action: NodeRoleAction::Remove { remove: true },
    })
}

async fn assign(client: &Client, args: AssignArgs) -> Result<Report, CliError> {
    let layout = client.get(api::GetClusterLayout, &[]).await?;
    let mut roles = Vec::new();
    for node in &args.nodes {
        let id = find_node(client, node).await?;
        let role = next_role(&layout, &id, &args)?;
        roles.push(NodeRoleChange {
            id,
            action: NodeRoleAction::Assign(role),
        });
    }
    for node in &args.replace {
        roles.push(removal(client, node).await?);
    }

    stage(
        client,
        UpdateClusterLayoutRequest {
            roles,
            parameters: None,
        },
    )
    .await
}

/// Computes the role that `layout assign` stages for node `id`. An omitted option keeps the value
/// of the node's staged role, or else of its current role.
fn next_role(
    layout: &GetClusterLayoutResponse,
    id: &str,
    args: &AssignArgs,
) -> Result<NodeAssignedRole, CliError> {
    let before = layout.next_role(id);
    let no_role = || CliError::NoRoleYet(short(id));

    let zone = args
        .zone
        .clone()
        .or_else(|| before.as_ref().map(|role| role.zone.clone()));
    let capacity = match (args.gateway, args.capacity) {
        (true, _) => None,
        (false, Some(bytes)) => Some(bytes.0),
        (false, None) => before.as_ref().ok_or_else(no_role)?.capacity,
    };
    let tags = match args.tags.is_empty() {
        true => before.map_or_default(|role| role.tags),
        false => args.tags.clone(),
    };

    Ok(NodeAssignedRole {
        zone: zone.ok_or_else(no_role)?,
        tags,
        capacity,
    })
}

async fn stage(client: &Client, changes: UpdateClusterLayoutRequest) -> Result<Report, CliError> {
    let layout = client.post(api::UpdateClusterLayout, &[], &changes).await?;
    if !layout.has_staged() {
        return Ok(Report::new(
            &layout,
            "Nothing is staged: the layout is already as requested.",
        ));
    }
    let next = layout.version.saturating_add(1);
    let text = format!(
        "The change is staged. Review it with `troupe layout show`, then apply it with\n\n    troupe layout apply \
         --version {next}"
    );
    Ok(Report::new(&layout, text))
}

async fn show(client: &Client) -> Result<Report, CliError> {
    let layout = client.get(api::GetClusterLayout, &[]).await?;
    let status = client.get(api::GetClusterStatus, &[]).await?;

    let head = ["ID", "Tags", "Zone", "Capacity", "Shards", "State"];
    let rows = layout.roles.iter().map(|role| {
        let shards = or_dash(role.stored_partitions);
        let capacity = capacity(role.capacity);
        vec![
            role.id.clone(),
            role.tags.join(","),
            role.zone.clone(),
            capacity,
            shards,
            state_of(&status, &role.id),
        ]
    });
    let mut text = format!("==== CURRENT LAYOUT, VERSION {} ====\n", layout.version);
    text += &match layout.roles.is_empty() {
        true => "No nodes currently have a role in the cluster.".to_owned(),
        false => table(&head, rows),
    };
    text += &format!("\n\n{}\n", described(&layout.parameters));
    if !layout.has_staged() {
        return Ok(Report::new(&layout, text));
    }

    let next = layout.version.saturating_add(1);
    text += "\n==== STAGED CHANGES ====\n";
    let rows = layout
        .staged_role_changes
        .iter()
        .map(|change| change_row(change, &status));
    text += &table(&["ID", "Tags", "Zone", "Capacity", "State"], rows);
    if let Some(parameters) = &layout.staged_parameters {
        text += &format!("\n{}\n", described(parameters));
    }
    text += &preview(client, next).await?;
    Ok(Report::new(&layout, text).short(next.to_string()))
}

/// Describes the state of node `id` for a table, including for how long the node has been down.
/// Returns "never seen" for an unknown node.
fn state_of(status: &GetClusterStatusResponse, id: &str) -> String {
    let node = status.nodes.iter().find(|node| node.id == id);
    match node.and_then(|node| Some((node.is_up, node.state.as_deref()?, node.state_secs))) {
        None => "never seen".to_owned(),
        Some((false, state, Some(secs))) => format!("{state} for {}", duration(secs)),
        Some((_, state, _)) => state.to_owned(),
    }
}

async fn preview(client: &Client, next: u64) -> Result<String, CliError> {
    let preview = client
        .post(api::PreviewClusterLayoutChanges, &[], &Default::default())
        .await?;

    Ok(match preview {
        PreviewClusterLayoutChangesResponse::Error { error } => {
            format!("\n\nThese changes cannot be applied: {error}\n")
        }
        PreviewClusterLayoutChangesResponse::Success {
            message,
            down_nodes,
            unserved_partitions,
            ..
        } => {
            let mut text = format!("\n\n{}\n\n", message.join("\n"));
            let mut flag = "";
            if !down_nodes.is_empty() {
                text += &format!(
                    "{}\n\n",
                    describe_down_nodes(next, &down_nodes, unserved_partitions)
                );
                flag = " --allow-down-nodes";
            }

            text += &format!(
                "To apply:   troupe layout apply --version {next}{flag}\nTo discard: troupe \
                 layout revert\n"
            );
            text
        }
    })
}

fn change_row(change: &NodeRoleChange, status: &GetClusterStatusResponse) -> Vec<String> {
    let state = state_of(status, &change.id);
    match &change.action {
        NodeRoleAction::Remove { .. } => {
            vec![
                change.id.clone(),
                String::new(),
                String::new(),
                "leaves".to_owned(),
                state,
            ]
        }
        NodeRoleAction::Assign(role) => {
            vec![
                change.id.clone(),
                role.tags.join(","),
                role.zone.clone(),
                capacity(role.capacity),
                state,
            ]
        }
    }
}

/// Applies the staged changes as layout version `version`. Fails if a storage node of the new
/// version is down, unless `allow_down_nodes` is set. Nodes that the version removes may be down,
/// so that a dead node can be removed.
async fn apply(client: &Client, version: u64, allow_down_nodes: bool) -> Result<Report, CliError> {
    if !allow_down_nodes {
        let preview = client
            .post(api::PreviewClusterLayoutChanges, &[], &Default::default())
            .await?;
        // Ignore an error in the preview: `ApplyClusterLayout` below then fails with the reason.
        if let PreviewClusterLayoutChangesResponse::Success {
            new_layout,
            down_nodes,
            unserved_partitions,
            ..
        } = preview
            && new_layout.version == version
            && !down_nodes.is_empty()
        {
            return Err(CliError::NodesDown {
                what: describe_down_nodes(version, &down_nodes, unserved_partitions),
                command: format!("troupe layout apply --version {version} --allow-down-nodes"),
            });
        }
    }

    let request = ApplyClusterLayoutRequest { version };
    let applied = client.post(api::ApplyClusterLayout, &[], &request).await?;
    Ok(Report::new(&applied, applied.message.join("\n")))
}

async fn cancel(client: &Client, version: u64, yes: bool) -> Result<Report, CliError> {
    let call = async |dry_run| {
        let request = CancelClusterLayoutRequest { version, dry_run };
        client.post(api::CancelClusterLayout, &[], &request).await
    };
    confirm(
        yes,
        &format!(
            "{}\n\nCancel version {version}?",
            call(true).await?.message.join("\n")
        ),
    )?;
    let cancelled = call(false).await?;
    Ok(Report::new(&cancelled, cancelled.message.join("\n")))
}

async fn history(client: &Client) -> Result<Report, CliError> {
    let history = client.get(api::GetClusterLayoutHistory, &[]).await?;
    let rows = history.versions.iter().map(|version| {
        let status = format!("{:?}", version.status).to_lowercase();
        let storage = version.storage_nodes.to_string();
        let gateways = version.gateway_nodes.to_string();
        vec![version.version.to_string(), status, storage, gateways]
    });
    let mut text = table(
        &["Version", "Status", "Storage nodes", "Gateway nodes"],
        rows,
    );

    if let Some(trackers) = &history.update_trackers {
        let rows = trackers.iter().map(|(node, tracker)| {
            let numbers = [tracker.ack, tracker.sync, tracker.sync_ack];
            std::iter::once(node.clone())
                .chain(numbers.map(|number| number.to_string()))
                .collect()
        });
        text += "\n\n==== PROGRESS OF EACH NODE, BY LAYOUT VERSION ====\n";
        text += &table(&["ID", "Writes use", "Synced", "Reads use"], rows);
    }
    Ok(Report::new(&history, text))
}

async fn skip_dead_nodes(
    client: &Client,
    request: ClusterLayoutSkipDeadNodesRequest,
) -> Result<Report, CliError> {
    let skipped = client
        .post(api::ClusterLayoutSkipDeadNodes, &[], &request)
        .await?;
    let version = request.version;
    if skipped.ack_updated.is_empty() {
        return Ok(Report::new(
            &skipped,
            "No node with a role is down: none is skipped.",
        ));
    }

    let mut text = format!("Version {version} no longer waits for writes and reads of:\n");
    skipped
        .ack_updated
        .iter()
        .for_each(|node| text += &format!("    {node}\n"));
    text += &match skipped.sync_updated.is_empty() {
        true => {
            "The version still waits for them where it needs their data: start them. Only if they \
             are permanently lost, give that data up with --allow-missing-data"
                .to_owned()
        }
        false => "Data that only these nodes stored is lost. It may include writes that were \
             acknowledged while other replicas were down. Running nodes keep their shards until a \
             running node has taken them over: if all new replicas of a shard are dead, use \
             `troupe layout cancel`, or apply a version without them."
            .to_owned(),
    };
    Ok(Report::new(&skipped, text))
}

/// Resolves `prefix` to the full id of a known node, and fails unless exactly one node matches. A
/// full id is accepted even if it is unknown, because a node may get its role before it connects.
async fn find_node(client: &Client, prefix: &str) -> Result<String, CliError> {
    let status = client.get(api::GetClusterStatus, &[]).await?;
    let layout = client.get(api::GetClusterLayout, &[]).await?;
    pick_node(known_nodes(&status, &layout), prefix)
}
