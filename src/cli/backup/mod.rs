//! `troupe backup`. The command itself reads and writes the repository, and calls a node only for the cluster's data.

mod args;
mod node_access;
mod progress;
mod text;

pub(super) use args::BackupCommand;

use super::client::Client;
use super::confirm::confirm;
use super::error::CliError;
use super::report::Report;
use args::{IdentityArg, RepositoryArg, RestoreArgs};
use node_access::NodeAccess;
use progress::Display;
use troupe_backup::{
    BackupOptions, BackupTime, Cluster, PartitionFilter, PrivateKeys, Repository, Restore, RestoreCounts,
};

/// `list`, `verify` and `prune` do not ask for the `client`, so they need neither a node nor its configuration.
pub(super) async fn run(
    client: &dyn Fn() -> Result<Client, CliError>,
    command: BackupCommand,
    is_quiet: bool,
) -> Result<Report, CliError> {
    let display = Display::new(is_quiet);
    match command {
        BackupCommand::Create { repository, bucket, recipient, plain_secrets } => {
            let node = NodeAccess::connect(client()?, "CreateBackup").await?;
            let repository = Repository::open_or_create(&repository.repository)?;
            let options = BackupOptions { buckets: bucket, recipient, has_plain_secrets: plain_secrets };
            let backup = display
                .during(troupe_backup::create(Cluster(&node), &repository, &options, &display.meter))
                .await?;
            Ok(Report::new(&backup, text::created(&backup)).short(backup.time.to_string()))
        }
        BackupCommand::List { repository } => {
            let spans = Repository::open(&repository.repository, None).await?.spans().await?;
            Ok(Report::new(&spans, text::spans(&spans)))
        }
        BackupCommand::Verify { repository, identity, max_age } => {
            let repository = open(&repository, &identity).await?;
            let found = display.during(troupe_backup::verify(&repository, &display.meter)).await?;
            let failure = match found.newest_intact {
                _ if !found.faults.is_empty() => Some("some objects of the repository cannot be used"),
                _ if found.for_another_key > 0 => {
                    Some("some backups are encrypted to another key than those in the file of --identity")
                }
                None => Some("the repository has no complete backup"),
                Some(newest) => max_age
                    .filter(|age| BackupTime::now().since(newest) > *age)
                    .map(|_| "the newest backup is older than --max-age"),
            };
            Ok(Report::new(&found, text::verified(&found)).failing(failure.map(CliError::BadBackups)))
        }
        BackupCommand::Restore(args) => restore(client()?, &args, &display).await,
        BackupCommand::Prune { repository, keep, dry_run } => {
            let repository = Repository::open(&repository.repository, None).await?;
            let pruned =
                display.during(troupe_backup::prune(&repository, keep, dry_run, &display.meter)).await?;
            Ok(Report::new(&pruned, text::pruned(&pruned, dry_run)))
        }
    }
}

async fn restore(client: Client, args: &RestoreArgs, display: &Display) -> Result<Report, CliError> {
    let node = NodeAccess::connect(client, "RestoreBackup").await?;
    let (repository, options) = (open(&args.repository, &args.identity).await?, args.options());
    let restore =
        display.during(Restore::plan(Cluster(&node), &repository, &options, &display.meter)).await?;
    let (plan, text) = (restore.report(), text::planned(restore.report(), &options));
    let has_work = options.bucket.is_none()
        || plan.buckets.iter().any(|bucket| bucket.new || bucket.items.written() > 0);
    if options.partitions != PartitionFilter::All
        && plan.buckets.iter().all(|bucket| bucket.items == RestoreCounts::default())
    {
        let reason = "the backup has no item in these partitions: check the key, or choose an earlier backup with --at";
        return Ok(Report::new(plan, text).failing(Some(CliError::BadBackups(reason))));
    }
    if args.dry_run || !has_work {
        return Ok(Report::new(plan, format!("{text}\nNothing was changed.")));
    }
    if !(display.is_quiet && args.yes) {
        eprintln!("{text}\nIf the restore is interrupted, run it again with --at {}.", plan.time);
    }
    confirm(args.yes, "Restore this?")?;
    let done = display.during(restore.apply()).await?;
    Ok(Report::new(&done, text::restored(&done, &options)))
}

async fn open(repository: &RepositoryArg, identity: &IdentityArg) -> Result<Repository, CliError> {
    let keys = identity.identity.as_deref().map(PrivateKeys::read).transpose()?;
    Ok(Repository::open(&repository.repository, keys).await?)
}
