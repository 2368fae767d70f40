//! `troupe healthcheck`: a yes or no for container engines, service managers and rolling restarts.
//! `troupe health` shows the numbers behind it.

use super::client::{Client, ClientError};
use super::error::CliError;
use super::limits::HEALTH_WAIT_MIN;
use super::report::{Report, fields};
use clap::Args;
use jiff::SignedDuration;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_admin::model::{GetClusterHealthResponse, GetClusterLayoutHistoryResponse};
use troupe_base::clock::monotonic_now;

/// The interval between checks.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct HealthcheckArgs {
    /// Wait up to this long, such as 5m, until every replica of every shard is up and complete, so
    /// that the next node can be restarted
    #[arg(long, value_name = "TIME", value_parser = time)]
    wait: Option<Duration>,
}

fn time(text: &str) -> Result<Duration, String> {
    let time = text
        .parse::<SignedDuration>()
        .ok()
        .and_then(|time| Duration::try_from(time).ok());
    time.ok_or_else(|| "a time such as 30s or 5m is expected".to_owned())
}

pub(super) async fn healthcheck(
    client: &Client,
    args: &HealthcheckArgs,
) -> Result<Report, CliError> {
    let Some(time_limit) = args.wait else {
        return serves(client).await;
    };
    let began = monotonic_now();
    let mut last = Err(ClientError::Silent.into());
    let checks = async {
        loop {
            last = is_whole(client).await;
            if last.is_ok() || began.elapsed() >= time_limit {
                break;
            }
            sleep(PAUSE).await;
        }
    };
    // A check that is cut off leaves the outcome of the one before.
    let _ = timeout(time_limit.max(HEALTH_WAIT_MIN), checks).await;
    last
}

/// Shows the health of the cluster. A degraded cluster serves every shard, so it is no failure.
pub(super) async fn show(client: &Client) -> Result<Report, CliError> {
    let health: GetClusterHealthResponse = client.get("GetClusterHealth", &[]).await?;
    let served = health.partitions_quorum;
    let all = health.partitions;
    let text = fields(&[
        ("Cluster health", health.status.clone()),
        (
            "Connected nodes",
            format!("{} of {}", health.connected_nodes, health.known_nodes),
        ),
        (
            "Storage nodes up",
            format!("{} of {}", health.storage_nodes_up, health.storage_nodes),
        ),
        ("Shards with a quorum", format!("{served} of {all}")),
        (
            "Shards with all replicas",
            format!("{} of {all}", health.partitions_all_ok),
        ),
    ]);

    let reason = format!("{served} of {all} shards can be read and written");
    Ok(
        Report::new(&health, text)
            .failing((served < all).then_some(CliError::NotServed { reason })),
    )
}

/// Succeeds if a read and a write through this node would succeed now, so that a load balancer may
/// send it requests.
async fn serves(client: &Client) -> Result<Report, CliError> {
    let health: GetClusterHealthResponse = client.get("GetClusterHealth", &[]).await?;
    match &health.not_ready {
        None => Ok(Report::new(&health, "")),
        Some(reason) => Err(CliError::NotServed {
            reason: reason.clone(),
        }),
    }
}

/// Succeeds if any node can be restarted without affecting clients. While a layout change moves
/// shards, reads still need the replicas of the older version.
async fn is_whole(client: &Client) -> Result<Report, CliError> {
    let health: GetClusterHealthResponse = client.get("GetClusterHealth", &[]).await?;
    if health.status != "healthy" {
        return Err(CliError::NotWhole {
            whole: health.partitions_all_ok,
            all: health.partitions,
        });
    }
    let layout: GetClusterLayoutHistoryResponse =
        client.get("GetClusterLayoutHistory", &[]).await?;
    if layout.min_ack < layout.current_version {
        return Err(CliError::Moving {
            version: layout.current_version,
        });
    }
    // The replicas may be ready a moment before this node's port opens.
    serves(client).await
}
