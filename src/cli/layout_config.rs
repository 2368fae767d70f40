//! `troupe layout config`: stages the parameters of the next layout version.

use super::client::Client;
use super::error::CliError;
use super::report::{Report, confirm};
use clap::{ArgGroup, Args};
use std::collections::BTreeSet;
use troupe_admin::api;
use troupe_admin::model::{
    ApiLayoutParameters, ApiZoneRedundancy, ConsistencyMode, GetClusterLayoutResponse,
    LayoutParameterChanges, NodeRoleAction, NodeRoleChange, UpdateClusterLayoutRequest, are_weaker,
    in_words, leaders_in_words,
};
use troupe_control::layout::LayoutParameters;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("changes").required(true).multiple(true))]
pub(super) struct ConfigArgs {
    /// The number of zones over which the replicas of a shard are spread, or `max`
    #[arg(short, long, group = "changes")]
    redundancy: Option<String>,
    /// The number of nodes that store each item
    #[arg(long, value_name = "COPIES", group = "changes")]
    replication_factor: Option<u8>,
    /// The consistency mode, which determines how many replicas must respond to a read or a write
    #[arg(long, value_name = "MODE", group = "changes")]
    consistency_mode: Option<ConsistencyMode>,
    /// The zones whose nodes lead transactions while they are reachable, such as `north,east`, or
    /// `all`
    #[arg(long, value_name = "ZONES", value_delimiter = ',', group = "changes")]
    leader_zones: Option<Vec<String>>,
    /// Do not ask for confirmation before staging a lower replication factor or a weaker
    /// consistency mode
    #[arg(long)]
    yes: bool,
}

pub(super) async fn config(client: &Client, args: ConfigArgs) -> Result<Report, CliError> {
    let changes = LayoutParameterChanges {
        zone_redundancy: args
            .redundancy
            .as_deref()
            .map(read_redundancy)
            .transpose()?,
        replication_factor: args.replication_factor,
        consistency_mode: args.consistency_mode,
        leader_zones: args.leader_zones.map(|zones| {
            if zones == ["all"] {
                BTreeSet::new()
            } else {
                zones.into_iter().collect()
            }
        }),
    };

    let layout = client.get(api::GetClusterLayout, &[]).await?;
    if let Some(zone) = changes
        .leader_zones
        .iter()
        .flatten()
        .find(|zone| !has_zone(&layout, zone))
    {
        return Err(CliError::NoSuchZone(zone.clone()));
    }

    let before = LayoutParameters::from(layout.parameters);
    let after = layout
        .staged_parameters
        .map_or(before.clone(), Into::into)
        .changed(changes.clone().into());
    // Before the first layout version there is no data to put at risk, so do not ask.
    if layout.version > 0 && are_weaker(&before, &after) {
        let question = format!(
            "This protects the data less.\n    Now:   {}.\n    After: {}.\nStage it?",
            in_words(&before),
            in_words(&after)
        );
        confirm(args.yes, &question)?;
    }

    let request = UpdateClusterLayoutRequest {
        roles: Vec::new(),
        parameters: Some(changes),
    };
    let layout = client.post(api::UpdateClusterLayout, &[], &request).await?;

    let now = &layout.parameters;
    let next = layout.staged_parameters.as_ref().unwrap_or(now);
    let text = format!(
        "Now:\n    {}\nWith the next layout version:\n    {}\n\nReview all changes with `troupe layout show`, then \
         apply them with\n\n    troupe layout apply --version {}",
        described(now),
        described(next),
        layout.version.saturating_add(1)
    );
    Ok(Report::new(&layout, text))
}

/// Whether a current or a staged role is in `zone`.
fn has_zone(layout: &GetClusterLayoutResponse, zone: &str) -> bool {
    let is_staged = |change: &NodeRoleChange| matches!(&change.action, NodeRoleAction::Assign(role) if role.zone == zone);
    layout.roles.iter().any(|role| role.zone == zone)
        || layout.staged_role_changes.iter().any(is_staged)
}

/// Describes the layout parameters in one line of text.
pub(super) fn described(parameters: &ApiLayoutParameters) -> String {
    let zones = match parameters.zone_redundancy {
        ApiZoneRedundancy::Maximum => "as many zones as there are".to_owned(),
        ApiZoneRedundancy::AtLeast(zones) => format!("at least {zones} zone(s)"),
    };
    let leaders = leaders_in_words(&parameters.leader_zones);
    format!(
        "{}. They are spread over {zones}. {leaders}",
        in_words(&parameters.clone().into())
    )
}

fn read_redundancy(text: &str) -> Result<ApiZoneRedundancy, CliError> {
    match text {
        "max" | "maximum" => Ok(ApiZoneRedundancy::Maximum),
        zones => zones
            .parse()
            .map(ApiZoneRedundancy::AtLeast)
            .map_err(|_| CliError::Redundancy(text.to_owned())),
    }
}
