use super::client::Client;
use super::each_node::{failure, nodes};
use super::error::CliError;
use super::remote::RemoteError;
use super::report::Report;
use clap::Subcommand;
use serde_json::json;
use troupe_admin::api;
use troupe_config::Config;
use troupe_node::identity;
use troupe_transport::PeerAddr;

#[derive(Debug, Subcommand)]
pub(super) enum NodeCommand {
    /// Create a new node in `metadata_dir` unless it already contains one, and print the node's id
    Init,
    /// Print this node's id and address; works whether or not it is running
    Id,
    /// Connect to another node, and stay connected
    Connect {
        /// The other node, as `troupe node id` prints it on that node: ID@HOST:PORT. With only
        /// HOST:PORT, any node that knows `rpc_secret` is accepted
        #[arg(value_name = "ID@ADDR")]
        peer: PeerAddr,
    },
}

pub(super) async fn run(client: &Client, command: &NodeCommand) -> Result<Report, CliError> {
    match command {
        NodeCommand::Init => Err(RemoteError::LocalCommand.into()),
        NodeCommand::Id => id(client).await,
        NodeCommand::Connect { peer } => connect(client, peer).await,
    }
}

async fn connect(client: &Client, peer: &PeerAddr) -> Result<Report, CliError> {
    let results = client
        .post(api::ConnectClusterNodes, &[], &vec![peer.to_string()])
        .await?;
    match results.iter().find_map(|result| result.error.clone()) {
        None => Ok(Report::new(&results, format!("Connected to {peer}."))),
        Some(reason) => Err(CliError::NotConnected {
            peer: peer.clone(),
            reason,
        }),
    }
}

async fn id(client: &Client) -> Result<Report, CliError> {
    let own = client.get(api::GetNodeInfo, &[nodes(false)]).await?;
    failure(&own.error).map_or(Ok(()), Err)?;
    let id = own.success.into_keys().next().unwrap_or_default();
    let status = client.get(api::GetClusterStatus, &[]).await?;
    let addr = status
        .nodes
        .into_iter()
        .find(|node| node.id == id)
        .and_then(|node| node.addr);
    Ok(show_id(&id, &addr.unwrap_or_default(), ""))
}

/// Reports the local node's id and address from its files and configuration, so the node need not
/// be running. Creates the node's identity if it is missing and `config` allows that.
pub(super) fn id_from_files(config: &Config) -> Result<Report, CliError> {
    let node = identity::establish(config)?.node;
    let addr = config
        .rpc
        .public_addr
        .clone()
        .unwrap_or_else(|| config.rpc.bind_addr.to_string());
    let hint = match config.rpc.public_addr {
        Some(_) => String::new(),
        None => "\n\nSet `rpc_public_addr` to the address at which other nodes reach this one."
            .to_owned(),
    };
    Ok(show_id(&node.to_string(), &addr, &hint))
}

fn show_id(id: &str, addr: &str, hint: &str) -> Report {
    let full = format!("{id}@{addr}");
    Report::new(&json!({ "id": id, "addr": addr }), format!("{full}{hint}")).short(full)
}
