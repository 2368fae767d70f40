use super::client::Client;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::report::{Report, confirm};
use clap::{Args, Subcommand};
use troupe_admin::model::{
    AcceptDataLossResponse, LocalLaunchRepairOperationRequest, MultiResponse, RepairType,
    ScrubCommand,
};

#[derive(Debug, Args)]
pub(super) struct RepairArgs {
    /// Do not ask for confirmation
    #[arg(long, global = true)]
    yes: bool,
    /// On every node; not for `lost-data`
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
    /// Abort the comparisons and repairs of replicas in progress, and restart them
    ClearResyncQueue,
    /// Read every row, replace damaged rows from the other replicas, and do what `recount` does
    Scrub {
        /// The action
        #[arg(value_enum, default_value_t = ScrubCommand::Start)]
        command: ScrubCommand,
    },
    /// Verify counters and digests against the rows, and correct them
    Recount {
        /// The action
        #[arg(value_enum, default_value_t = ScrubCommand::Start)]
        command: ScrubCommand,
    },
    /// Rewrite the store's file without its free space; the node uses the new file after its next
    /// stop
    Compact {
        /// The action
        #[arg(value_enum, default_value_t = ScrubCommand::Start)]
        command: ScrubCommand,
    },
    /// Let this node take part in reads again after a data loss, although it was not compared with
    /// all other replicas
    LostData,
    /// Confirm that the clock is right after a jump or a long stop, so that expired values are
    /// deleted at once, and no revocation, time to live or job stays dated in the future
    TrustClock,
}

/// The warning that an operator must confirm for `trust-clock`.
const CLOCK_WARNING: &str = "\
Values that have expired by the new time are deleted for good, even if the clock is set back later.
Times to live, leases and delays whose start is dated in the future start now.
Is the clock right?";

/// The warning that an operator must confirm for `lost-data`.
const DATA_LOSS_WARNING: &str = "\
A node whose store is new or an older copy takes part in no read until each of its shards was compared with every
other replica. This command ends the wait. Data that no running replica holds is then missing from reads: writes that
were acknowledged by this node and by one that is down; deletions, so that deleted items come back; and changes of
buckets and keys, so that a deleted key is valid again. All of it is repaired if those nodes return with their data.
Use this command only if they will not. It also revokes all temporary credentials, because revocations may be missing.
End the wait?";

pub(super) async fn run(client: &Client, args: &RepairArgs) -> Result<Report, CliError> {
    let repair_type = match args.what {
        Repair::Tables => RepairType::Tables,
        Repair::Rebalance => RepairType::Rebalance,
        Repair::ClearResyncQueue => RepairType::ClearResyncQueue,
        Repair::Scrub { command } => RepairType::Scrub(command),
        Repair::Recount { command } => RepairType::Recount(command),
        Repair::Compact { command } => RepairType::Compact(command),
        Repair::TrustClock => {
            confirm(args.yes, CLOCK_WARNING)?;
            RepairType::TrustClock
        }
        Repair::LostData if args.all_nodes => return Err(CliError::LostDataOnAll),
        Repair::LostData => {
            confirm(args.yes, DATA_LOSS_WARNING)?;
            let accepted: AcceptDataLossResponse = client.post("AcceptDataLoss", &[], &()).await?;
            let text = match &accepted.was_waiting {
                Some(reason) => format!("The wait is over. It was: {reason}."),
                None => {
                    "This node votes in reads already: there was nothing to wait for.".to_owned()
                }
            };
            return Ok(Report::new(&accepted, text));
        }
    };

    let takes_time = !matches!(repair_type, RepairType::TrustClock);
    let body = LocalLaunchRepairOperationRequest { repair_type };
    let answers: MultiResponse<()> = client
        .post("LaunchRepairOperation", &[nodes(args.all_nodes)], &body)
        .await?;

    let done = answers
        .success
        .keys()
        .map(|node| format!("Node {} does so.", short(node)));
    let text = done.chain(
        takes_time.then(|| "`troupe worker list` shows the progress of a repair.".to_owned()),
    );
    let text = text.collect::<Vec<_>>().join("\n");
    Ok(Report::new(&answers, text).failing(failure(&answers.error)))
}
