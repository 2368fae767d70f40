//! `troupe garage`. The command itself reads Garage, and sends what it has read to a node.

mod follow;
mod import;
mod items;
mod temporary_key;

use super::client::{Client, ClientError};
use super::error::CliError;
use super::report::Report;
use clap::{Args, Subcommand};
use futures_util::TryFutureExt;
use futures_util::future::LocalBoxFuture;
use http_body_util::BodyExt;
use hyper::Method;
use std::path::PathBuf;
use troupe_config::{Secret, cleaned};
use troupe_garage::{GarageAdmin, GarageError, SYNC_CALL, TroupeAccess};

#[derive(Debug, Subcommand)]
pub(super) enum GarageCommand {
    /// Bring over the keys, buckets and K2V items of a Garage that is in use
    ///
    /// It prints a plan first, only reads Garage, and can be repeated. It keeps the items that applications have written
    /// or deleted in Troupe. The exit code is 0 once Troupe has every write of Garage.
    Import(import::ImportArgs),
    /// Keep keys, buckets, aliases and grants as Garage has them, until interrupted
    ///
    /// It changes only what it has imported, and deletes no items. With `garage.follow` in their configuration, the
    /// nodes do this themselves.
    Follow(GarageArgs),
}

#[derive(Debug, Args)]
pub(super) struct GarageArgs {
    /// The admin API of Garage, such as `http://garage:3903`
    #[arg(long, value_name = "URL")]
    garage_admin: String,
    /// A file that holds an admin token of Garage; or set TROUPE_GARAGE__ADMIN_TOKEN
    #[arg(long, value_name = "FILE")]
    garage_token_file: Option<PathBuf>,
}

pub(super) async fn run(client: &Client, command: GarageCommand, is_quiet: bool) -> Result<Report, CliError> {
    match command {
        GarageCommand::Import(args) => import::run(client, args).await,
        GarageCommand::Follow(args) => follow::run(client, &args.connect()?, is_quiet).await,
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
        Ok(GarageAdmin::new(&self.garage_admin, cleaned(token.reveal()))?)
    }
}

impl TroupeAccess for Client {
    fn exchange(&self, request: Vec<u8>) -> LocalBoxFuture<'_, Result<Vec<u8>, GarageError>> {
        let answer = async {
            let body = self.send(Method::POST, SYNC_CALL, &[], request.into()).await?;
            Ok(body.collect().await?.to_bytes().to_vec())
        };
        Box::pin(answer.map_err(|error: ClientError| GarageError::Troupe(error.to_string())))
    }
}
