//! One node in the place of another one: one command stages the change, applies it, has it not wait for a dead node, and
//! watches until everything is where it belongs.
//!
//! ```text
//! old has a role ──Apply──▶ old is down ──Skip──▶ shards are on their way ──Wait──▶ the older versions are retired: Done
//! ```
//!
//! What to do next follows from the cluster's state alone, so a command that was interrupted is finished by running it again.

use super::client::Client;
use super::confirm::confirm;
use super::each_node::short;
use super::error::CliError;
use super::layout::{known_nodes, pick_node, what_is_down};
use super::report::Report;
use super::status::{capacity, duration};
use crate::admin::guarantees::rotation_advice;
use crate::admin::model::{
    ApplyClusterLayoutRequest, ApplyClusterLayoutResponse, ClusterLayoutSkipDeadNodesRequest,
    ClusterLayoutSkipDeadNodesResponse, GetClusterLayoutHistoryResponse, GetClusterLayoutResponse,
    GetClusterStatusResponse, GetShardMapResponse, LocalListWorkersRequest, MultiResponse, NodeAssignedRole,
    NodeResp, NodeRoleAction, NodeRoleChange, PreviewClusterLayoutChangesResponse,
    UpdateClusterLayoutRequest, WorkerInfoResp,
};
use crate::config::Bytes;
use clap::Args;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// Between two looks at how far the change is.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct ReplaceArgs {
    /// The node that goes: its id, or the beginning of it
    old: String,
    /// The node that takes its place, and has no role yet
    new: String,
    /// Another zone than the old node's
    #[arg(short, long)]
    zone: Option<String>,
    /// Another capacity than the old node's, such as 100G
    #[arg(short, long)]
    capacity: Option<Bytes>,
    /// Other tags than the old node's; may be repeated
    #[arg(short, long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Do not ask
    #[arg(long)]
    yes: bool,
    /// Return once the change is made, and say what is left to wait for
    #[arg(long)]
    no_wait: bool,
    /// Go on although other storage nodes are down
    #[arg(long)]
    allow_down_nodes: bool,
}

/// Why a node is not replaced. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplaceError {
    #[error(
        "a node cannot take its own place: a disk that was lost fills again by itself once the node runs"
    )]
    SameNode,
    #[error("node {0} has no role in the layout: there is nothing to replace")]
    NoRole(String),
    #[error(
        "node {0} has a role already: name a node without one, or take the other one out with `troupe layout remove`"
    )]
    HasRole(String),
    #[error("node {0} is not connected: start it, and look for it in `troupe status`")]
    NotConnected(String),
    #[error(
        "other changes of the layout are staged: look at them with `troupe layout show`, and apply or revert them first"
    )]
    OthersStaged,
    #[error(
        "node {old} is down, and {shards} shards have too few other replicas to know everything that it acknowledged. Start \
         it: then it hands over its data. If its disk is lost, go on without what only it held:\n\n    troupe layout assign \
         {new} {role} --replace {old}\n    troupe layout apply --version {version}\n    troupe layout skip-dead-nodes \
         --version {version} --allow-missing-data"
    )]
    OnlyThere { old: String, new: String, shards: usize, role: String, version: u64 },
    #[error("node {0} was given its role back meanwhile: look at `troupe layout show`")]
    TakenBack(String),
}

/// What the cluster says at one moment.
struct Seen {
    layout: GetClusterLayoutResponse,
    history: GetClusterLayoutHistoryResponse,
    status: GetClusterStatusResponse,
}

impl Seen {
    async fn look(client: &Client) -> Result<Seen, CliError> {
        Ok(Seen {
            layout: client.get("GetClusterLayout", &[]).await?,
            history: client.get("GetClusterLayoutHistory", &[]).await?,
            status: client.get("GetClusterStatus", &[]).await?,
        })
    }

    fn role(&self, id: &str) -> Option<NodeAssignedRole> {
        let role = self.layout.roles.iter().find(|role| role.id == id)?;
        Some(NodeAssignedRole { zone: role.zone.clone(), tags: role.tags.clone(), capacity: role.capacity })
    }

    fn node(&self, id: &str) -> Option<&NodeResp> {
        self.status.nodes.iter().find(|node| node.id == id)
    }

    fn is_up(&self, id: &str) -> bool {
        self.node(id).is_some_and(|node| node.is_up)
    }

    /// Nodes that are down and have no role any more: nobody expects them back.
    fn gone(&self) -> BTreeSet<String> {
        let nodes = self.history.update_trackers.iter().flat_map(|trackers| trackers.keys());
        nodes.filter(|id| !self.is_up(id) && self.role(id).is_none()).cloned().collect()
    }
}

/// What is to be done next.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    /// Give the new node this role, which is the old one's, in one version.
    Apply(NodeAssignedRole),
    /// Have the change not wait for the old node, which is down.
    Skip,
    /// Shards are on their way.
    Wait,
    /// The new node holds everything that it is to hold.
    Done,
}

/// Two nodes, by their whole ids.
struct Replacement {
    old: String,
    new: String,
}

impl Replacement {
    /// The nodes that are meant. The old one may have left the layout already.
    fn find(seen: &Seen, args: &ReplaceArgs) -> Result<Replacement, CliError> {
        let known = known_nodes(&seen.status, &seen.layout);
        let removed = seen.history.versions.iter().flat_map(|version| version.removed_nodes.iter().cloned());
        let old = pick_node(known.iter().cloned().chain(removed).collect(), &args.old)?;
        let new = pick_node(known, &args.new)?;
        if old == new {
            return Err(ReplaceError::SameNode.into());
        }
        Ok(Replacement { old, new })
    }

    fn next_step(&self, seen: &Seen) -> Result<Step, ReplaceError> {
        let (old_role, new_role) = (seen.role(&self.old), seen.role(&self.new));
        let Some(role) = old_role else {
            return if new_role.is_some() { self.step_after_apply(seen) } else { Err(self.no_role()) };
        };
        if new_role.is_some() {
            return Err(ReplaceError::HasRole(short(&self.new)));
        }
        if !seen.is_up(&self.new) {
            return Err(ReplaceError::NotConnected(short(&self.new)));
        }
        self.check_staged(&seen.layout)?;
        Ok(Step::Apply(role))
    }

    fn no_role(&self) -> ReplaceError {
        ReplaceError::NoRole(short(&self.old))
    }

    fn step_after_apply(&self, seen: &Seen) -> Result<Step, ReplaceError> {
        let history = &seen.history;
        let without_old = history.versions.iter().find(|version| version.removed_nodes.contains(&self.old));
        let version = without_old.ok_or_else(|| self.no_role())?.version;
        if history.min_ack >= version {
            return Ok(Step::Done);
        }
        let tracker = history.update_trackers.as_ref().and_then(|trackers| trackers.get(&self.old));
        let is_waited_for = tracker.is_some_and(|tracker| tracker.ack < history.current_version);
        Ok(if is_waited_for && !seen.is_up(&self.old) { Step::Skip } else { Step::Wait })
    }

    /// One version makes all staged changes: none may be among them that the operator does not see here.
    fn check_staged(&self, layout: &GetClusterLayoutResponse) -> Result<(), ReplaceError> {
        let is_own = |change: &NodeRoleChange| change.id == self.old || change.id == self.new;
        match layout.staged_parameters.is_none() && layout.staged_role_changes.iter().all(is_own) {
            true => Ok(()),
            false => Err(ReplaceError::OthersStaged),
        }
    }

    /// The change by which the new node gets this role, once the operator knows what it does and agrees.
    async fn agree(
        &self,
        client: &Client,
        seen: &Seen,
        args: &ReplaceArgs,
        role: NodeAssignedRole,
    ) -> Result<UpdateClusterLayoutRequest, CliError> {
        let version = seen.layout.version.saturating_add(1);
        self.check_replicas(client, seen, &role, version).await?;
        let assign = NodeRoleChange { id: self.new.clone(), action: NodeRoleAction::Assign(role.clone()) };
        let remove = NodeRoleChange { id: self.old.clone(), action: NodeRoleAction::Remove { remove: true } };
        let changes = UpdateClusterLayoutRequest { roles: vec![assign, remove], parameters: None };
        let message = match client.post("PreviewClusterLayoutChanges", &[], &changes).await? {
            PreviewClusterLayoutChangesResponse::Error { error } => {
                return Err(CliError::LayoutRefused(error));
            }
            PreviewClusterLayoutChangesResponse::Success {
                message, down_nodes, unserved_partitions, ..
            } => {
                if !down_nodes.is_empty() && !args.allow_down_nodes {
                    let what = what_is_down(version, &down_nodes, unserved_partitions);
                    let command = format!("{} --allow-down-nodes", args.command());
                    return Err(CliError::NodesDown { what, command });
                }
                message
            }
        };
        confirm(args.yes, &self.question(seen, &role, &message))?;
        Ok(changes)
    }

    /// Makes the change the next version.
    async fn apply(
        &self,
        client: &Client,
        changes: &UpdateClusterLayoutRequest,
        version: u64,
    ) -> Result<(), CliError> {
        let staged: GetClusterLayoutResponse = client.post("UpdateClusterLayout", &[], changes).await?;
        self.check_staged(&staged)?;
        let request = ApplyClusterLayoutRequest { version };
        let _: ApplyClusterLayoutResponse = client.post("ApplyClusterLayout", &[], &request).await?;
        eprintln!("Layout version {version} is applied.");
        Ok(())
    }

    /// Refuses where the change would wait for a dead node for ever, as nobody else knows what it held.
    async fn check_replicas(
        &self,
        client: &Client,
        seen: &Seen,
        role: &NodeAssignedRole,
        version: u64,
    ) -> Result<(), CliError> {
        if seen.is_up(&self.old) {
            return Ok(());
        }
        let map: GetShardMapResponse = client.get("GetShardMap", &[]).await?;
        let mut gone = seen.gone();
        gone.insert(self.old.clone());
        let shards = without_enough_replicas(&map, &gone);
        if shards == 0 {
            return Ok(());
        }
        let (old, new) = (short(&self.old), short(&self.new));
        let capacity = role.capacity.map_or_else(|| "-g".to_owned(), |bytes| format!("-c {bytes}"));
        let role = format!("-z {} {capacity}", role.zone);
        Err(ReplaceError::OnlyThere { old, new, shards, role, version }.into())
    }

    fn question(&self, seen: &Seen, role: &NodeAssignedRole, message: &[String]) -> String {
        let (old, new) = (named(seen, &self.old), named(seen, &self.new));
        let becomes_of_old = match (seen.is_up(&self.old), seen.node(&self.old).and_then(|n| n.state_secs)) {
            (true, _) => "is up: it hands over its shards, and is turned away afterwards".to_owned(),
            (false, Some(secs)) => {
                format!("is down for {}: if it comes back, it is turned away", duration(secs))
            }
            (false, None) => "is down: if it comes back, it is turned away".to_owned(),
        };
        format!(
            "Node {old} {becomes_of_old}.\nNode {new} takes its place in zone {}, capacity: {}.\n\n{}\n\nReplace the node?",
            role.zone,
            capacity(role.capacity),
            message.join("\n")
        )
    }

    /// Has the change not wait for the old node. `false` if other nodes still reach it.
    async fn skip(&self, client: &Client, version: u64) -> Result<bool, CliError> {
        let nodes = Some(vec![self.old.clone()]);
        // Nothing may be missing: the change compares with all other replicas, which know what the dead one acknowledged.
        let request = ClusterLayoutSkipDeadNodesRequest { version, allow_missing_data: false, nodes };
        let skipped: ClusterLayoutSkipDeadNodesResponse =
            client.post("ClusterLayoutSkipDeadNodes", &[], &request).await?;
        Ok(!skipped.ack_updated.is_empty())
    }

    /// What the change waits for, a sentence each.
    async fn waits_for(&self, client: &Client, seen: &Seen) -> Result<Vec<String>, CliError> {
        let wanted = LocalListWorkersRequest { busy_only: false, error_only: false };
        let workers: MultiResponse<Vec<WorkerInfoResp>> =
            client.post("ListWorkers", &[("node", &self.new)], &wanted).await?;
        let hand_over =
            workers.success.values().flatten().find(|worker| worker.name == WorkerInfoResp::HAND_OVER);
        let progress = hand_over.and_then(|worker| worker.progress.clone());
        let progress = progress.unwrap_or_else(|| "it does not answer".to_owned());
        let mut left = vec![format!("Node {} takes in its shards: {progress}.", named(seen, &self.new))];
        let trackers = seen.history.update_trackers.iter().flat_map(|trackers| trackers.keys());
        for id in trackers.filter(|id| **id != self.old && !seen.is_up(id) && seen.role(id).is_some()) {
            left.push(format!("Node {} is down: the change waits for it. Start it.", named(seen, id)));
        }
        let mut map: GetShardMapResponse = client.get("GetShardMap", &[]).await?;
        map.versions.retain(|version| version.version < seen.layout.version);
        let shards = without_enough_replicas(&map, &seen.gone());
        if shards > 0 {
            left.push(format!(
                "{shards} shards have too few of their earlier replicas left: start one of those that left, or give up what \
                 only they hold with `troupe layout skip-dead-nodes --version {} --allow-missing-data`.",
                seen.layout.version
            ));
        }
        Ok(left)
    }

    fn report(&self, seen: &Seen, left: &[String], command: &str) -> Report {
        let answer = json!({
            "old": self.old,
            "new": self.new,
            "layoutVersion": seen.layout.version,
            "isComplete": left.is_empty(),
            "waitsFor": left,
        });
        let (old, new) = (named(seen, &self.old), named(seen, &self.new));
        let text = match left {
            [] => format!(
                "Node {new} has taken the place of node {old}, and holds everything that it is to hold.\n{}",
                rotation_advice(&old)
            ),
            left => format!(
                "Node {new} takes the place of node {old}. What is left:\n{}\nThis waits for it:\n\n    {command}",
                left.join("\n")
            ),
        };
        Report::new(&answer, text)
    }
}

impl ReplaceArgs {
    /// The role that the new node gets in the place of the old one.
    fn role_after(&self, old: NodeAssignedRole) -> NodeAssignedRole {
        NodeAssignedRole {
            zone: self.zone.clone().unwrap_or(old.zone),
            tags: if self.tags.is_empty() { old.tags } else { self.tags.clone() },
            capacity: self.capacity.map(|bytes| bytes.0).or(old.capacity),
        }
    }

    /// The command that is running, without its flags.
    fn command(&self) -> String {
        let mut command = format!("troupe layout replace {} {}", self.old, self.new);
        command.extend(self.zone.iter().map(|zone| format!(" -z {zone}")));
        command.extend(self.capacity.iter().map(|bytes| format!(" -c {}", bytes.0)));
        command.extend(self.tags.iter().map(|tag| format!(" -t {tag}")));
        command
    }
}

/// A node as people know it.
fn named(seen: &Seen, id: &str) -> String {
    let hostname = seen.node(id).and_then(|node| node.hostname.as_deref());
    hostname.map_or_else(|| short(id), |hostname| format!("{} ({hostname})", short(id)))
}

/// How many shards have too few replicas besides those that are `gone` for these to include one of every majority. The oldest
/// live version counts: it holds every acknowledged write.
fn without_enough_replicas(map: &GetShardMapResponse, gone: &BTreeSet<String>) -> usize {
    let groups = map.versions.iter().take(1).flat_map(|version| &version.replicas);
    let lacking = groups.filter(|group| {
        let left = group.nodes.iter().filter(|node| !gone.contains(*node)).count();
        left < group.nodes.len().div_ceil(2)
    });
    lacking.flat_map(|group| group.shards.iter().copied()).collect::<BTreeSet<_>>().len()
}

pub(super) async fn run(client: &Client, args: &ReplaceArgs) -> Result<Report, CliError> {
    let mut seen = Seen::look(client).await?;
    let replacement = Replacement::find(&seen, args)?;
    let (mut is_applied, mut told) = (false, Vec::new());
    loop {
        match replacement.next_step(&seen)? {
            Step::Apply(_) if is_applied => {
                return Err(ReplaceError::TakenBack(short(&replacement.old)).into());
            }
            Step::Apply(role) => {
                let changes = replacement.agree(client, &seen, args, args.role_after(role)).await?;
                let applied =
                    replacement.apply(client, &changes, seen.layout.version.saturating_add(1)).await;
                is_applied = true;
                seen = Seen::look(client).await?;
                // A command that was interrupted may have made the change meanwhile: this one is refused then.
                if seen.role(&replacement.old).is_some() {
                    applied?;
                }
                continue;
            }
            Step::Skip if replacement.skip(client, seen.layout.version).await? => {}
            Step::Skip | Step::Wait => {
                let left = replacement.waits_for(client, &seen).await?;
                if args.no_wait {
                    return Ok(replacement.report(&seen, &left, &args.command()));
                }
                if left != told {
                    eprintln!("{}", left.join("\n"));
                    told = left;
                }
                sleep(LOOK_INTERVAL).await;
            }
            Step::Done => return Ok(replacement.report(&seen, &[], "")),
        }
        seen = Seen::look(client).await?;
    }
}

#[cfg(test)]
mod tests;
