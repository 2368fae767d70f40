//! `troupe garage`. The command's own process reads from Garage, and sends the data to a Troupe
//! node.

mod import;
mod items;
mod temporary_key;

use super::client::Client;
use super::error::CliError;
use super::report::{Report, harmless_line, note};
use clap::{Args, Subcommand};
use futures_util::TryFutureExt;
use futures_util::future::LocalBoxFuture;
use import::{ImportArgs, run_import};
use std::path::PathBuf;
use troupe_admin::api;
use troupe_config::{Secret, cleaned};
use troupe_garage::{FollowerStatus, GarageAdmin, GarageError, GarageFollower, TroupeAccess};
use troupe_node::StopSignals;

#[derive(Debug, Subcommand)]
pub(super) enum GarageCommand {
    /// Import the keys, buckets and K2V items of a running Garage
    ///
    /// The command prints a plan first, never writes to Garage, and can be run again. It does not
    /// overwrite items that applications have written or deleted in Troupe. The exit code is 0 once
    /// Troupe has all of Garage's writes.
    Import(ImportArgs),
    /// Keep keys, buckets, aliases and permissions in sync with Garage, until interrupted
    ///
    /// The command changes only what it has imported, and deletes no items. If `garage.follow` is
    /// set in the configuration, the nodes do this themselves.
    Follow(GarageArgs),
}

#[derive(Debug, Args)]
pub(super) struct GarageArgs {
    /// The admin API of Garage, such as `http://garage:3903`
    #[arg(long, value_name = "URL")]
    garage_admin: String,
    /// A file that contains a Garage admin token; or set TROUPE_GARAGE__ADMIN_TOKEN
    #[arg(long, value_name = "FILE")]
    garage_token_file: Option<PathBuf>,
}

pub(super) async fn run(
    client: &Client,
    command: GarageCommand,
    is_quiet: bool,
) -> Result<Report, CliError> {
    match command {
        GarageCommand::Import(args) => run_import(client, args).await,
        GarageCommand::Follow(args) => follow(client, &args.connect()?, is_quiet).await,
    }
}

impl GarageArgs {
    fn connect(&self) -> Result<GarageAdmin, CliError> {
        let token = match &self.garage_token_file {
            Some(path) => Secret::read_file(path, true).map_err(CliError::GarageTokenFile)?,
            None => Secret::new(std::env::var("TROUPE_GARAGE__ADMIN_TOKEN").map_err(|_| {
                GarageError::Setting(
                    "Garage's admin token is missing: give --garage-token-file or set TROUPE_GARAGE__ADMIN_TOKEN; \
                     `garage admin-token create` creates one",
                )
            })?),
        };
        Ok(GarageAdmin::new(
            &self.garage_admin,
            cleaned(token.reveal()),
        )?)
    }
}

impl TroupeAccess for Client {
    fn exchange(&self, request: Vec<u8>) -> LocalBoxFuture<'_, Result<Vec<u8>, GarageError>> {
        Box::pin(
            self.binary(api::SyncWithGarage, request)
                .map_err(|error| GarageError::Troupe(error.to_string())),
        )
    }
}

/// Keeps Troupe's keys and buckets in sync with Garage until a stop signal arrives. Fails at the
/// start if Garage's address or token is wrong. Later failures are printed and retried.
async fn follow(client: &Client, garage: &GarageAdmin, is_quiet: bool) -> Result<Report, CliError> {
    let follower = GarageFollower::new(garage, client);
    follower.check().await?;
    let mut signals = StopSignals::listen()?;

    let mut shown = None;
    let print = |line: &str| note!("{:.0} {}", jiff::Timestamp::now(), harmless_line(line));
    let on_round = |changes: &[String], status: &FollowerStatus| {
        changes
            .iter()
            .filter(|_| !is_quiet)
            .for_each(|change| print(change));
        let has_changed = shown.as_ref() != Some(&status.problem);
        if has_changed {
            shown = Some(status.problem.clone());
            match &status.problem {
                Some(problem) => print(&format!("warning: {problem}")),
                None if is_quiet => {}
                None => print("following Garage"),
            }
        }
    };

    follower.run(signals.wait(), on_round).await;
    Ok(Report::done(
        "Stopped following. Keys and buckets stay as they are now.".to_owned(),
    ))
}
