//! `troupe layout replace`: replaces one node with another. The command stages and applies the
//! layout change, stops waiting for the old node if it is down, and waits until the data has moved.
//!
//! ```text
//! old has a role ──Apply──▶ old is down ──Skip──▶ shards are moving ──Wait──▶ the older versions are retired: Done
//! ```
//!
//! The next step depends only on the cluster's state, so running the command again resumes an
//! interrupted replacement.

use super::client::Client;
use super::each_node::short;
use super::error::{CliError, ReplaceError};
use super::layout_nodes::{describe_down_nodes, known_nodes, pick_node};
use super::report::{Report, confirm, note};
use super::status::capacity;
use clap::Args;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;
use troupe_admin::api;
use troupe_admin::model::{
    ApplyClusterLayoutRequest, ClusterLayoutSkipDeadNodesRequest, GetClusterLayoutHistoryResponse,
    GetClusterLayoutResponse, GetClusterStatusResponse, GetShardMapResponse,
    LocalListWorkersRequest, NodeAssignedRole, NodeResp, NodeRoleAction, NodeRoleChange,
    PreviewClusterLayoutChangesResponse, UpdateClusterLayoutRequest, WorkerInfoResp,
    rotation_advice,
};
use troupe_config::{Bytes, duration};
use troupe_shell_word::quoted;

/// The interval between progress checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct ReplaceArgs {
    /// The node to replace: its id, or a prefix of the id
    old: String,
    /// The new node, which has no role yet
    new: String,
    /// The zone, if it differs from the old node's
    #[arg(short, long)]
    zone: Option<String>,
    /// The capacity, such as 100G, if it differs from the old node's
    #[arg(short, long)]
    capacity: Option<Bytes>,
    /// The tags, if they differ from the old node's; may be repeated
    #[arg(short, long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Return as soon as the change is applied, and print what the change is still waiting for
    #[arg(long)]
    no_wait: bool,
    /// Proceed even if other storage nodes are down
    #[arg(long)]
    allow_down_nodes: bool,
}

/// The layout, the layout history and the node status of the cluster, as last fetched from the
/// admin API.
struct ClusterState {
    layout: GetClusterLayoutResponse,
    history: GetClusterLayoutHistoryResponse,
    status: GetClusterStatusResponse,
}

impl ClusterState {
    async fn fetch(client: &Client) -> Result<ClusterState, CliError> {
        Ok(ClusterState {
            layout: client.get(api::GetClusterLayout, &[]).await?,
            history: client.get(api::GetClusterLayoutHistory, &[]).await?,
            status: client.get(api::GetClusterStatus, &[]).await?,
        })
    }

    fn role(&self, id: &str) -> Option<NodeAssignedRole> {
        self.layout.role(id).map(Into::into)
    }

    fn node(&self, id: &str) -> Option<&NodeResp> {
        self.status.nodes.iter().find(|node| node.id == id)
    }

    fn is_up(&self, id: &str) -> bool {
        self.node(id).is_some_and(|node| node.is_up)
    }

    /// Checks that a majority of the voters is up, because every layout change needs that majority.
    /// The voters are the storage nodes of the oldest live layout version.
    fn check_majority(&self, map: &GetShardMapResponse) -> Result<(), ReplaceError> {
        let groups = map
            .versions
            .iter()
            .take(1)
            .flat_map(|version| &version.replicas);
        let voters: BTreeSet<_> = groups.flat_map(|group| &group.nodes).collect();
        let all = voters.len();
        let down = voters.into_iter().filter(|id| !self.is_up(id));
        let down: Vec<_> = down.cloned().collect();
        if 2 * down.len() < all {
            Ok(())
        } else {
            Err(ReplaceError::NoMajority { down, all })
        }
    }

    /// Returns the nodes that are down and have no role in the current layout, but are still
    /// tracked by the layout change in progress. These nodes are not expected to return.
    fn gone(&self) -> BTreeSet<String> {
        let nodes = self
            .history
            .update_trackers
            .iter()
            .flat_map(|trackers| trackers.keys());
        nodes
            .filter(|id| !self.is_up(id) && self.role(id).is_none())
            .cloned()
            .collect()
    }
}

/// The next step of a replacement.
#[derive(Clone, PartialEq, Eq, Debug)]
enum ReplaceStep {
    /// Apply one layout version that removes the old node and gives this role to the new node.
    Apply(NodeAssignedRole),
    /// Stop waiting for the old node, which is down.
    Skip,
    /// Wait while shards are moving.
    Wait,
    /// The replacement is complete: the new node has the data of all its shards.
    Done,
}

/// The full ids of the old and the new node.
struct Replacement {
    old: String,
    new: String,
}

impl Replacement {
    /// Resolves the id prefixes in `args` to the full ids of the old and the new node. The old node
    /// may already have been removed from the layout.
    fn find(cluster: &ClusterState, args: &ReplaceArgs) -> Result<Replacement, CliError> {
        let known = known_nodes(&cluster.status, &cluster.layout);
        let removed = cluster
            .history
            .versions
            .iter()
            .flat_map(|version| version.removed_nodes.iter().cloned());
        let old = pick_node(known.iter().cloned().chain(removed).collect(), &args.old)?;
        let new = pick_node(known, &args.new)?;
        if old == new {
            return Err(ReplaceError::SameNode.into());
        }
        Ok(Replacement { old, new })
    }

    fn next_step(&self, cluster: &ClusterState) -> Result<ReplaceStep, ReplaceError> {
        let old_role = cluster.role(&self.old);
        let new_role = cluster.role(&self.new);
        let Some(role) = old_role else {
            return if new_role.is_some() {
                self.step_after_apply(cluster)
            } else {
                Err(self.no_role())
            };
        };
        if new_role.is_some() {
            return Err(ReplaceError::HasRole(short(&self.new)));
        }
        if !cluster.is_up(&self.new) {
            return Err(ReplaceError::NotConnected(short(&self.new)));
        }
        self.check_staged(&cluster.layout)?;
        Ok(ReplaceStep::Apply(role))
    }

    fn no_role(&self) -> ReplaceError {
        ReplaceError::NoRole(short(&self.old))
    }

    fn step_after_apply(&self, cluster: &ClusterState) -> Result<ReplaceStep, ReplaceError> {
        let history = &cluster.history;
        let without_old = history
            .versions
            .iter()
            .find(|version| version.removed_nodes.contains(&self.old));
        let version = without_old.ok_or_else(|| self.no_role())?.version;
        if history.min_ack >= version {
            return Ok(ReplaceStep::Done);
        }
        let tracker = history
            .update_trackers
            .as_ref()
            .and_then(|trackers| trackers.get(&self.old));
        let is_waited_for = tracker.is_some_and(|tracker| tracker.ack < history.current_version);
        Ok(if is_waited_for && !cluster.is_up(&self.old) {
            ReplaceStep::Skip
        } else {
            ReplaceStep::Wait
        })
    }

    /// Fails if any change other than this replacement is staged. Applying a version applies all
    /// staged changes, and this command would not show the other changes to the operator.
    fn check_staged(&self, layout: &GetClusterLayoutResponse) -> Result<(), ReplaceError> {
        let is_own = |change: &NodeRoleChange| change.id == self.old || change.id == self.new;
        match layout.staged_parameters.is_none() && layout.staged_role_changes.iter().all(is_own) {
            true => Ok(()),
            false => Err(ReplaceError::OthersStaged),
        }
    }

    /// Checks and previews the layout change that gives `role` to the new node and removes the old
    /// node, and asks the operator for confirmation. Returns the change without staging it.
    async fn confirm_change(
        &self,
        client: &Client,
        cluster: &ClusterState,
        args: &ReplaceArgs,
        role: NodeAssignedRole,
    ) -> Result<UpdateClusterLayoutRequest, CliError> {
        let version = cluster.layout.version.saturating_add(1);
        self.check_replicas(client, cluster, &role, version).await?;

        let assign = NodeRoleChange {
            id: self.new.clone(),
            action: NodeRoleAction::Assign(role.clone()),
        };
        let remove = NodeRoleChange {
            id: self.old.clone(),
            action: NodeRoleAction::Remove { remove: true },
        };
        let changes = UpdateClusterLayoutRequest {
            roles: vec![assign, remove],
            parameters: None,
        };

        let message = match client
            .post(api::PreviewClusterLayoutChanges, &[], &changes)
            .await?
        {
            PreviewClusterLayoutChangesResponse::Error { error } => {
                return Err(CliError::LayoutRefused(error));
            }
            PreviewClusterLayoutChangesResponse::Success {
                message,
                down_nodes,
                unserved_partitions,
                ..
            } => {
                if !down_nodes.is_empty() && !args.allow_down_nodes {
                    let what = describe_down_nodes(version, &down_nodes, unserved_partitions);
                    let command = format!("{} --allow-down-nodes", args.command());
                    return Err(CliError::NodesDown { what, command });
                }
                message
            }
        };

        confirm(args.yes, &self.question(cluster, &role, &message))?;
        Ok(changes)
    }

    /// Stages `changes` and applies them as layout version `version`. Fails without applying if
    /// other changes are staged too.
    async fn apply(
        &self,
        client: &Client,
        changes: &UpdateClusterLayoutRequest,
        version: u64,
    ) -> Result<(), CliError> {
        let staged = client.post(api::UpdateClusterLayout, &[], changes).await?;
        self.check_staged(&staged)?;
        let request = ApplyClusterLayoutRequest { version };
        client.post(api::ApplyClusterLayout, &[], &request).await?;
        note!("Layout version {version} is applied.");
        Ok(())
    }

    /// If the old node is down, checks that the replacement can finish without it. Fails if a
    /// majority of the voters is not up, or if some shards have too few other replicas, because the
    /// change would then wait forever.
    async fn check_replicas(
        &self,
        client: &Client,
        cluster: &ClusterState,
        role: &NodeAssignedRole,
        version: u64,
    ) -> Result<(), CliError> {
        if cluster.is_up(&self.old) {
            return Ok(());
        }

        let map = client.get(api::GetShardMap, &[]).await?;
        cluster.check_majority(&map)?;

        let mut gone = cluster.gone();
        gone.insert(self.old.clone());
        let shards = without_enough_replicas(&map, &gone);
        if shards == 0 {
            return Ok(());
        }

        let old = short(&self.old);
        let new = short(&self.new);
        let capacity = role
            .capacity
            .map_or_else(|| "-g".to_owned(), |bytes| format!("-c {bytes}"));
        let role = format!("-z {} {capacity}", quoted(&role.zone));
        Err(ReplaceError::OnlyThere {
            old,
            new,
            shards,
            role,
            version,
        }
        .into())
    }

    fn question(
        &self,
        cluster: &ClusterState,
        role: &NodeAssignedRole,
        message: &[String],
    ) -> String {
        let old = named(cluster, &self.old);
        let new = named(cluster, &self.new);
        let becomes_of_old = match (
            cluster.is_up(&self.old),
            cluster.node(&self.old).and_then(|n| n.state_secs),
        ) {
            (true, _) => "is up: it hands over its shards, and is refused afterwards".to_owned(),
            (false, Some(secs)) => {
                format!(
                    "is down for {}: if it comes back, it is refused",
                    duration(secs)
                )
            }
            (false, None) => "is down: if it comes back, it is refused".to_owned(),
        };

        format!(
            "Node {old} {becomes_of_old}.\nNode {new} takes its place in zone {}, capacity: {}.\n\n{}\n\nReplace the node?",
            role.zone,
            capacity(role.capacity),
            message.join("\n")
        )
    }

    /// Tells the layout change to stop waiting for the old node. Returns `false` if the node was
    /// not skipped because other nodes can still reach it.
    async fn skip(&self, client: &Client, version: u64) -> Result<bool, CliError> {
        let nodes = Some(vec![self.old.clone()]);
        // Do not allow missing data. The new replicas sync with all remaining replicas, which
        // together have every write that the dead node acknowledged.
        let request = ClusterLayoutSkipDeadNodesRequest {
            version,
            allow_missing_data: false,
            nodes,
        };
        let skipped = client
            .post(api::ClusterLayoutSkipDeadNodes, &[], &request)
            .await?;
        Ok(!skipped.ack_updated.is_empty())
    }

    /// Returns one message for each thing that the layout change is still waiting for.
    async fn waits_for(
        &self,
        client: &Client,
        cluster: &ClusterState,
    ) -> Result<Vec<String>, CliError> {
        let wanted = LocalListWorkersRequest {
            busy_only: false,
            error_only: false,
        };
        let workers = client
            .post(api::ListWorkers, &[("node", &self.new)], &wanted)
            .await?;
        let hand_over = workers
            .success
            .values()
            .flatten()
            .find(|worker| worker.name == WorkerInfoResp::HAND_OVER);
        let progress = hand_over.and_then(|worker| worker.progress.clone());
        let progress = progress.unwrap_or_else(|| "it does not answer".to_owned());
        let mut left = vec![format!(
            "Node {} is receiving its shards: {progress}.",
            named(cluster, &self.new)
        )];
        left.extend(self.awaited_down_nodes(cluster));

        let mut map = client.get(api::GetShardMap, &[]).await?;
        map.versions
            .retain(|version| version.version < cluster.layout.version);
        let shards = without_enough_replicas(&map, &cluster.gone());
        if shards > 0 {
            left.push(format!(
                "{shards} shards have too few of their earlier replicas left: start one of those that left. If all are lost for \
                 good, give up what only they hold with `troupe layout skip-dead-nodes --version {} --allow-missing-data`.",
                cluster.layout.version
            ));
        }
        Ok(left)
    }

    /// Returns a message with advice for each node, other than the old node, that is down and
    /// blocks the layout change.
    fn awaited_down_nodes(&self, cluster: &ClusterState) -> Vec<String> {
        let version = cluster.layout.version;
        let trackers = cluster.history.update_trackers.iter().flatten();
        let down = trackers.filter(|(id, _)| **id != self.old && !cluster.is_up(id));
        let sentences = down.filter_map(|(id, tracker)| {
            let advice = match cluster.role(id) {
                Some(_) => "Start it".to_owned(),
                None if tracker.ack < version => {
                    format!("Start it, or run `troupe layout skip-dead-nodes --version {version}`")
                }
                None => return None,
            };
            Some(format!(
                "Node {} is down: the change waits for it. {advice}.",
                named(cluster, id)
            ))
        });
        sentences.collect()
    }

    fn report(&self, cluster: &ClusterState, left: &[String], command: &str) -> Report {
        let answer = json!({
            "old": self.old,
            "new": self.new,
            "layoutVersion": cluster.layout.version,
            "isComplete": left.is_empty(),
            "waitsFor": left,
        });
        let old = named(cluster, &self.old);
        let new = named(cluster, &self.new);
        let text = match left {
            [] => format!(
                "Node {new} has taken the place of node {old}, and holds all of its shards.\n{}",
                rotation_advice(&old)
            ),
            left => format!(
                "Node {new} takes the place of node {old}. What is left:\n{}\nTo wait for the \
                 rest, run:\n\n    {command}",
                left.join("\n")
            ),
        };
        Report::new(&answer, text)
    }
}

impl ReplaceArgs {
    /// Returns the new node's role: the `old` node's role, with the zone, capacity and tags
    /// overridden by the arguments.
    fn role_after(&self, old: NodeAssignedRole) -> NodeAssignedRole {
        NodeAssignedRole {
            zone: self.zone.clone().unwrap_or(old.zone),
            tags: if self.tags.is_empty() {
                old.tags
            } else {
                self.tags.clone()
            },
            capacity: self.capacity.map(|bytes| bytes.0).or(old.capacity),
        }
    }

    /// Returns a command line that runs this replacement again. It includes the role options, but
    /// not `--yes`, `--no-wait` or `--allow-down-nodes`.
    fn command(&self) -> String {
        let mut command = format!("troupe layout replace {} {}", self.old, self.new);
        command.extend(self.zone.iter().map(|zone| format!(" -z {}", quoted(zone))));
        command.extend(self.capacity.iter().map(|bytes| format!(" -c {}", bytes.0)));
        command.extend(self.tags.iter().map(|tag| format!(" -t {}", quoted(tag))));
        command
    }
}

fn named(cluster: &ClusterState, id: &str) -> String {
    let hostname = cluster.node(id).and_then(|node| node.hostname.as_deref());
    hostname.map_or_else(
        || short(id),
        |hostname| format!("{} ({hostname})", short(id)),
    )
}

/// Counts the shards that may lack an acknowledged write without the nodes in `gone`, because their
/// remaining replicas do not intersect every majority. Uses the oldest live layout version, which
/// has every acknowledged write.
fn without_enough_replicas(map: &GetShardMapResponse, gone: &BTreeSet<String>) -> usize {
    let groups = map
        .versions
        .iter()
        .take(1)
        .flat_map(|version| &version.replicas);
    let lacking = groups.filter(|group| {
        let left = group
            .nodes
            .iter()
            .filter(|node| !gone.contains(*node))
            .count();
        left < group.nodes.len().div_ceil(2)
    });
    lacking
        .flat_map(|group| group.shards.iter().copied())
        .collect::<BTreeSet<_>>()
        .len()
}

pub(super) async fn run(client: &Client, args: &ReplaceArgs) -> Result<Report, CliError> {
    let mut cluster = ClusterState::fetch(client).await?;
    let replacement = Replacement::find(&cluster, args)?;
    let mut is_applied = false;
    let mut printed = Vec::new();

    loop {
        match replacement.next_step(&cluster)? {
            ReplaceStep::Apply(_) if is_applied => {
                return Err(ReplaceError::TakenBack(short(&replacement.old)).into());
            }
            ReplaceStep::Apply(role) => {
                let changes = replacement
                    .confirm_change(client, &cluster, args, args.role_after(role))
                    .await?;
                let applied = replacement
                    .apply(client, &changes, cluster.layout.version.saturating_add(1))
                    .await;
                is_applied = true;
                cluster = ClusterState::fetch(client).await?;
                // Ignore the error if the old node has lost its role anyway. An earlier,
                // interrupted run of the command may have applied the change in the meantime.
                if cluster.role(&replacement.old).is_some() {
                    applied?;
                }
                continue;
            }
            ReplaceStep::Skip if replacement.skip(client, cluster.layout.version).await? => {}
            ReplaceStep::Skip | ReplaceStep::Wait => {
                let left = replacement.waits_for(client, &cluster).await?;
                if args.no_wait {
                    return Ok(replacement.report(&cluster, &left, &args.command()));
                }
                if left != printed {
                    note!("{}", left.join("\n"));
                    printed = left;
                }
                sleep(CHECK_INTERVAL).await;
            }
            ReplaceStep::Done => return Ok(replacement.report(&cluster, &[], "")),
        }
        cluster = ClusterState::fetch(client).await?;
    }
}

#[cfg(test)]
mod tests;
