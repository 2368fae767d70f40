//! `troupe upgrade`: shows or raises the cluster's format version.

use super::client::Client;
use super::error::CliError;
use super::report::{Report, confirm, table};
use clap::Subcommand;
use troupe_admin::api;
use troupe_admin::model::{
    FinalizeUpgradeRequest, GetUpgradeStatusResponse, UpgradeNode, UpgradeState,
};

#[derive(Clone, Copy, Debug, Subcommand)]
pub(super) enum UpgradeCommand {
    /// Show the format version of the cluster, and which nodes support a newer version
    Status,
    /// Switch to the formats of the new build; afterwards no node can go back to the old build
    Finalize {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(client: &Client, command: UpgradeCommand) -> Result<Report, CliError> {
    let status = client.get(api::GetUpgradeStatus, &[]).await?;
    let UpgradeCommand::Finalize { yes } = command else {
        return Ok(show(&status));
    };
    confirm(
        yes || status.state != UpgradeState::Unfinalized,
        &question(&status),
    )?;
    let request = FinalizeUpgradeRequest {
        format_version: status.target_format_version,
    };
    let status = client.post(api::FinalizeUpgrade, &[], &request).await?;
    Ok(show(&status)
        .failing((status.state == UpgradeState::Finalizing).then_some(CliError::StillFinalizing)))
}

fn question(status: &GetUpgradeStatusResponse) -> String {
    let version = status.target_format_version;
    let left = status
        .nodes
        .iter()
        .filter(|node| !node.has_role && node.obstacle(version).is_some());
    let left: String = left
        .map(|node| {
            format!(
                "Node {:.16} has no role and is too old: it will be disconnected. ",
                node.id
            )
        })
        .collect();
    format!(
        "{left}No node can go back to the old build afterwards. Finalise format version {version}?"
    )
}

fn show(status: &GetUpgradeStatusResponse) -> Report {
    let active = status.format_version;
    let target = status.target_format_version;
    let next_step = match status.state {
        UpgradeState::Finalized => "Nothing is left to finalise.".to_owned(),
        UpgradeState::Unfinalized => {
            format!("Nodes can go back until `troupe upgrade finalize` raises it to {target}.")
        }
        UpgradeState::Finalizing => {
            format!("Version {target} is finalised, and waits for all nodes with a role.")
        }
    };

    let row = |node: &UpgradeNode| {
        let state = node.obstacle(target).unwrap_or("ready");
        vec![
            format!("{:.16}", node.id),
            node.hostname.clone().unwrap_or_default(),
            node.build.clone().unwrap_or_default(),
            node.newest_format_version
                .map_or_default(|newest| newest.to_string()),
            if node.has_role {
                state.to_owned()
            } else {
                format!("{state}, no role")
            },
        ]
    };
    let nodes = table(
        &["ID", "Hostname", "Build", "Newest format", "State"],
        status.nodes.iter().map(row),
    );
    Report::new(
        status,
        format!("The cluster uses format version {active}. {next_step}\n\n{nodes}"),
    )
}
