use super::client::Client;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::report::{Report, confirm};
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use std::time::Duration;
use tokio::time::sleep;
use troupe_admin::api;
use troupe_admin::model::{
    LocalLaunchRepairOperationRequest, LocalListWorkersRequest, RepairType, ScrubCommand,
    WorkerInfoResp, WorkerStateResp,
};
use troupe_base::limits::SHARD_COUNT;

/// The interval between progress checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct RepairArgs {
    /// Do not ask for confirmation
    #[arg(long, global = true)]
    yes: bool,
    /// Run on every node; not allowed for `accept-data-loss`
    #[arg(short, long, global = true)]
    all_nodes: bool,
    #[command(subcommand)]
    what: Repair,
}

#[derive(Clone, Copy, Debug, Subcommand)]
enum Repair {
    /// Compare every shard with its other replicas now, ahead of schedule
    Tables,
    /// Continue moving the shards of a layout change now
    Rebalance,
    /// Abort the anti-entropy comparisons and repairs in progress, and restart them
    ClearResyncQueue,
    /// Verify every page of the store, and also run `recount`; if damage is found, the node
    /// restarts and repairs itself
    Scrub(RepairOrder),
    /// Verify counters and digests against the rows, and correct them
    Recount(RepairOrder),
    /// Rewrite the store's file without its free space; the node uses the new file after its next
    /// stop
    Compact(RepairOrder),
    /// Let this node serve reads again after a data loss, even though it could not fetch the lost
    /// data from other replicas
    AcceptDataLoss,
    /// Confirm that the clock is correct after a jump or a long downtime. Expired values are then
    /// deleted at once, and no revocation, time to live or job stays dated in the future
    TrustClock,
}

#[derive(Clone, Copy, Debug, Args)]
struct RepairOrder {
    /// What to do with the repair
    #[arg(value_enum, default_value_t = ScrubCommand::Start)]
    command: ScrubCommand,
    /// After `start` or `resume`, show the progress until the repair ends, and fail if it did not
    /// complete
    #[arg(long)]
    wait: bool,
}

impl Repair {
    fn is_awaited(self) -> bool {
        let (Repair::Scrub(order) | Repair::Recount(order) | Repair::Compact(order)) = self else {
            return false;
        };
        order.wait && matches!(order.command, ScrubCommand::Start | ScrubCommand::Resume)
    }
}

/// Advice that is printed after every `trust-clock`. It is unconditional because no node knows
/// whether the clock of a backend that issues temporary credentials was ahead.
const NEW_KEY_ADVICE: &str = "\
If a clock was more than ten minutes ahead, a sign-out may not revoke temporary credentials that were issued by that clock.
In that case, give their issuer a new key with `troupe key create`, and delete the old key with `troupe key delete`.";

/// The warning that an operator must confirm for `trust-clock`.
const CLOCK_WARNING: &str = "\
Values that have expired by the new time are deleted permanently, even if the clock is moved back later.
Times to live, leases and delays whose start is dated in the future start now.
Is the clock right?";

/// The warning that an operator must confirm for `accept-data-loss`.
const DATA_LOSS_WARNING: &str = "\
This command makes the node serve reads again although it may lack data.

If the store was damaged and has no other replica, the items that its report lists count as absent from now on. The
damaged files are kept, and you can restore those items from a backup afterwards.

In a cluster, a node that has lost data waits until each of its shards was compared with every other replica. Use this
command only if those replicas will not return. Data that no running replica holds is then missing from reads: writes
that were acknowledged by this node and by one that is down; deletions, so that deleted items come back; and changes of
buckets and keys, so that a deleted key is valid again.

The command also revokes all temporary credentials, because revocations may be missing.
Accept the loss?";

const RESTORE_ADVICE: &str = "If you have a backup, run `troupe backup restore REPOSITORY --bucket NAME --mode missing` \
    for each bucket now. It uses the last backup before this loss.";

pub(super) async fn run(
    client: &Client,
    args: &RepairArgs,
    is_quiet: bool,
) -> Result<Report, CliError> {
    let repair_type = match args.what {
        Repair::Tables => RepairType::Tables,
        Repair::Rebalance => RepairType::Rebalance,
        Repair::ClearResyncQueue => RepairType::ClearResyncQueue,
        Repair::Scrub(order) => RepairType::Scrub(order.command),
        Repair::Recount(order) => RepairType::Recount(order.command),
        Repair::Compact(order) => RepairType::Compact(order.command),
        Repair::TrustClock => {
            confirm(args.yes, CLOCK_WARNING)?;
            RepairType::TrustClock
        }
        Repair::AcceptDataLoss if args.all_nodes => return Err(CliError::AcceptDataLossOnAll),
        Repair::AcceptDataLoss => {
            confirm(args.yes, DATA_LOSS_WARNING)?;
            let accepted = client.post(api::AcceptDataLoss, &[], &()).await?;
            let mut text = match &accepted.was_waiting {
                Some(reason) => format!("The wait is over. It was: {reason}.\n{RESTORE_ADVICE}"),
                None => {
                    "This node votes in reads already: there was nothing to wait for.".to_owned()
                }
            };
            for dir in &accepted.kept_directories {
                text += &format!(
                    "\nThe damaged files and the report on them are kept in {dir}. Remove that \
                     directory when you no longer need them."
                );
            }
            return Ok(Report::new(&accepted, text));
        }
    };

    let body = LocalLaunchRepairOperationRequest { repair_type };
    let answers = client
        .post(api::LaunchRepairOperation, &[nodes(args.all_nodes)], &body)
        .await?;

    let mut lines = Vec::new();
    if args.what.is_awaited() {
        for node in answers.success.keys() {
            let result = wait(client, node, &progress_bar(node, is_quiet)).await?;
            lines.push(format!("Node {} has finished: {result}.", short(node)));
        }
    } else {
        for node in answers.success.keys() {
            lines.push(format!("Node {} has accepted the command.", short(node)));
        }
        lines.push(next_step(repair_type).to_owned());
    }
    Ok(Report::new(&answers, lines.join("\n")).failing(failure(&answers.error)))
}

fn next_step(repair_type: RepairType) -> &'static str {
    match repair_type {
        RepairType::TrustClock => NEW_KEY_ADVICE,
        RepairType::Compact(ScrubCommand::Start | ScrubCommand::Resume) => {
            "Restart the node only after the compaction has finished: `troupe worker list` shows \
             the progress, and --wait waits for it."
        }
        _ => "`troupe worker list` shows the progress of a repair.",
    }
}

/// Polls the repair worker of `node` and updates `bar` until the repair ends. Returns the worker's
/// summary, or an error if the repair was paused or cancelled, or has failed.
async fn wait(client: &Client, node: &str, bar: &ProgressBar) -> Result<String, CliError> {
    loop {
        let worker = repair_worker(client, node).await?;
        let details = worker.freeform.join("; ");
        match (worker.state, worker.queue_length) {
            (WorkerStateResp::Busy, Some(left)) => {
                bar.set_position((SHARD_COUNT as u64).saturating_sub(left));
            }
            (_, Some(0)) => return Ok(details),
            _ => {
                let node = short(node);
                return Err(CliError::RepairUnfinished { node, details });
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn repair_worker(client: &Client, node: &str) -> Result<WorkerInfoResp, CliError> {
    let all = LocalListWorkersRequest::default();
    let answer = client
        .post(api::ListWorkers, &[("node", node)], &all)
        .await?;
    let mut workers = answer.success.into_values().flatten();
    workers
        .find(|worker| worker.name == WorkerInfoResp::REPAIR)
        .ok_or_else(|| failure(&answer.error).unwrap_or_else(|| CliError::NoSuchNode(short(node))))
}

/// Creates a progress bar for a repair on `node`. The bar is drawn only on a terminal and not in
/// quiet mode, and disappears when it is dropped.
fn progress_bar(node: &str, is_quiet: bool) -> ProgressBar {
    if is_quiet {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("Node {msg} {wide_bar} {percent} %, {eta} left")
        .expect("the template is valid");
    ProgressBar::new(SHARD_COUNT as u64)
        .with_style(style)
        .with_message(short(node))
}
