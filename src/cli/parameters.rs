//! `troupe layout config`: the replication factor, the zone redundancy and the consistency mode.

use super::client::Client;
use super::confirm::confirm;
use super::error::CliError;
use super::report::Report;
use clap::{ArgGroup, Args};
use troupe_admin::guarantees::{are_weaker, in_words};
use troupe_admin::model::{
    ApiLayoutParameters, ApiZoneRedundancy, ConsistencyMode, GetClusterLayoutResponse,
    LayoutParameterChanges, UpdateClusterLayoutRequest,
};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("changes").required(true).multiple(true))]
pub(super) struct ConfigArgs {
    /// The number of zones over which the copies of a shard are spread, or `max`
    #[arg(short, long, group = "changes")]
    redundancy: Option<String>,
    /// The number of nodes that store each item
    #[arg(long, value_name = "COPIES", group = "changes")]
    replication_factor: Option<u8>,
    /// How many copies reads and writes need
    #[arg(long, value_name = "MODE", group = "changes")]
    consistency_mode: Option<ConsistencyMode>,
    /// Do not ask for confirmation before staging fewer copies or a weaker mode
    #[arg(long)]
    yes: bool,
}

pub(super) async fn config(client: &Client, args: ConfigArgs) -> Result<Report, CliError> {
    let changes = LayoutParameterChanges {
        zone_redundancy: args.redundancy.as_deref().map(read_redundancy).transpose()?,
        replication_factor: args.replication_factor,
        consistency_mode: args.consistency_mode,
    };
    let layout: GetClusterLayoutResponse = client.get("GetClusterLayout", &[]).await?;
    let before = layout.parameters.into();
    let staged =
        troupe_control::layout::LayoutParameters::from(layout.staged_parameters.unwrap_or(layout.parameters));
    let after = staged.changed(changes.into());
    // Before the first version there is nothing to lose.
    if layout.version > 0 && are_weaker(before, after) {
        let question = format!(
            "This protects the data less.\n    Now:   {}.\n    After: {}.\nStage it?",
            in_words(before),
            in_words(after)
        );
        confirm(args.yes, &question)?;
    }
    let request = UpdateClusterLayoutRequest { roles: Vec::new(), parameters: Some(changes) };
    let layout: GetClusterLayoutResponse = client.post("UpdateClusterLayout", &[], &request).await?;
    let (now, next) = (layout.parameters, layout.staged_parameters.unwrap_or(layout.parameters));
    let text = format!(
        "Now:\n    {}\nWith the next layout version:\n    {}\n\nReview all changes with `troupe layout show`, then \
         apply them with\n\n    troupe layout apply --version {}",
        described(now),
        described(next),
        layout.version.saturating_add(1)
    );
    Ok(Report::new(&layout, text))
}

/// The parameters in one line.
pub(super) fn described(parameters: ApiLayoutParameters) -> String {
    let zones = match parameters.zone_redundancy {
        ApiZoneRedundancy::Maximum => "as many zones as there are".to_owned(),
        ApiZoneRedundancy::AtLeast(zones) => format!("at least {zones} zone(s)"),
    };
    format!("{}. They lie in {zones}.", in_words(parameters.into()))
}

fn read_redundancy(text: &str) -> Result<ApiZoneRedundancy, CliError> {
    match text {
        "max" | "maximum" => Ok(ApiZoneRedundancy::Maximum),
        zones => {
            zones.parse().map(ApiZoneRedundancy::AtLeast).map_err(|_| CliError::Redundancy(text.to_owned()))
        }
    }
}
