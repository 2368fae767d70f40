//! `troupe healthcheck` reports the node's health through its exit code, for container engines,
//! service managers and rolling restarts. `troupe health` shows the underlying numbers.

use super::client::{Client, ClientError};
use super::error::CliError;
use super::limits::HEALTH_WAIT_MIN;
use super::report::{Report, fields};
use clap::Args;
use jiff::SignedDuration;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_admin::api;
use troupe_base::clock::monotonic_now;

/// The interval between the checks of `troupe healthcheck --wait`.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct HealthcheckArgs {
    /// Wait up to this long, such as 5m, until every replica of every shard is up and in sync, so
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
    // If the timeout interrupts a check, return the result of the previous check.
    let _ = timeout(time_limit.max(HEALTH_WAIT_MIN), checks).await;
    last
}

/// Reports the health of the cluster, and makes the command fail if any shard lacks a quorum. A
/// degraded cluster still has a quorum for every shard, so the command succeeds.
pub(super) async fn show(client: &Client) -> Result<Report, CliError> {
    let health = client.get(api::GetClusterHealth, &[]).await?;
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

/// Checks that the node reports itself ready to serve reads and writes, so that a load balancer may
/// send it requests.
async fn serves(client: &Client) -> Result<Report, CliError> {
    let health = client.get(api::GetClusterHealth, &[]).await?;
    match &health.not_ready {
        None => Ok(Report::new(&health, "")),
        Some(reason) => Err(CliError::NotServed {
            reason: reason.clone(),
        }),
    }
}

/// Checks that any one node can be restarted without affecting clients: the cluster is healthy, no
/// layout change is in progress, and this node is ready. A layout change matters because reads
/// still need the replicas of the older version while shards move.
async fn is_whole(client: &Client) -> Result<Report, CliError> {
    let health = client.get(api::GetClusterHealth, &[]).await?;
    if health.status != "healthy" {
        return Err(CliError::NotWhole {
            whole: health.partitions_all_ok,
            all: health.partitions,
        });
    }
    let layout = client.get(api::GetClusterLayoutHistory, &[]).await?;
    if layout.min_ack < layout.current_version {
        return Err(CliError::Moving {
            version: layout.current_version,
        });
    }
    // The replicas may be ready shortly before this node's K2V port opens, so check the node too.
    serves(client).await
}
