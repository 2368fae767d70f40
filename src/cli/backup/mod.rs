//! `troupe backup`. The command's own process reads and writes the backup repository, and calls a
//! node only to read or write the cluster's data.

mod progress;
mod text;
mod values;

use super::client::{Client, ClientError};
use super::error::CliError;
use super::report::{Report, confirm, note};
use clap::{Args, Subcommand, ValueEnum};
use futures_util::future::LocalBoxFuture;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use progress::Display;
use reqwest::StatusCode;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;
use troupe_admin::api;
use troupe_backup::{
    BackupError, BackupOptions, BackupRequest, BackupTime, Cluster, ClusterAccess, HistoryOptions,
    Meter, PartitionFilter, PrivateKeys, Recipient, Repository, RepositoryLocation, Restore,
    RestoreCounts, RestoreMode, RestoreOptions, RestoreTime, Retention, Verification,
};
use troupe_base::ids::{PartitionKey, SortKey};
use troupe_config::Secret;
use troupe_control::Alias;

/// Runs a `troupe backup` command. `client` is called only by commands that need a node, so
/// `auth-key`, `list`, `history`, `verify` and `prune` work without a node or its configuration.
pub(super) async fn run(
    client: &dyn Fn() -> Result<Client, CliError>,
    command: BackupCommand,
    is_quiet: bool,
) -> Result<Report, CliError> {
    let display = Display {
        meter: Meter::default(),
        is_quiet,
    };

    match command {
        BackupCommand::AuthKey { identity } => {
            let keys = PrivateKeys::read(&identity)?.auth_keys();
            Ok(Report::new(&keys, keys.join("\n")).short(keys.join("\n")))
        }
        BackupCommand::Create {
            repository,
            bucket,
            recipient,
            auth_key,
            plaintext_secrets,
            new_repository,
            new_key,
        } => {
            let recipient = read_recipient(recipient, auth_key)?;

            let node = NodeAccess::connect(client()?, api::CreateBackup).await?;
            let repository = Repository::open_or_create(&repository.repository, recipient)?;
            let options = BackupOptions {
                buckets: bucket,
                has_plaintext_secrets: plaintext_secrets,
                is_repository_new: new_repository,
                is_key_new: new_key,
            };
            let backup = display
                .during(troupe_backup::create(
                    Cluster(&node),
                    &repository,
                    &options,
                    &display.meter,
                ))
                .await?;
            Ok(Report::new(&backup, text::created(&backup)).short(backup.time.to_string()))
        }
        BackupCommand::List { repository } => {
            let spans = Repository::open(&repository.repository, None)
                .await?
                .spans()
                .await?;
            Ok(Report::new(&spans, text::spans(&spans)))
        }
        BackupCommand::History(args) => history(args, &display).await,
        BackupCommand::Verify {
            repository,
            identity,
            max_age,
            since,
        } => {
            let repository = open(&repository, &identity).await?;
            let found = display
                .during(troupe_backup::verify(&repository, since, &display.meter))
                .await?;
            let failure = judge(&found, max_age);
            Ok(
                Report::new(&found, text::verified(&found, identity.identity.is_some()))
                    .failing(failure.map(CliError::BadBackups)),
            )
        }
        BackupCommand::Restore(args) => restore(client()?, &args, &display).await,
        BackupCommand::Prune {
            repository,
            keep,
            thin,
            dry_run,
        } => {
            let repository = Repository::open(&repository.repository, None).await?;
            let pruned = display
                .during(troupe_backup::prune(
                    &repository,
                    Retention { keep, thin },
                    dry_run,
                    &display.meter,
                ))
                .await?;
            Ok(Report::new(&pruned, text::pruned(&pruned, dry_run)))
        }
        BackupCommand::Retire { yes } => retire(&client()?, yes).await,
    }
}

/// Builds the encryption recipient from `--recipient` and the authentication key in the file that
/// `--auth-key` names. Returns `None` without `--recipient`.
fn read_recipient(
    public_key: Option<String>,
    auth_key_file: Option<PathBuf>,
) -> Result<Option<Recipient>, BackupError> {
    let auth_key = auth_key_file
        .map(|file| Secret::read_file(&file, true))
        .transpose()
        .map_err(|error| BackupError::Refused(format!("--auth-key: {error}")))?;
    let auth_key = auth_key.as_ref().map_or("", Secret::reveal);
    public_key
        .map(|text| Recipient::new(&text, auth_key))
        .transpose()
}

/// Returns whether `text` appears to contain an age private key: `AGE-SECRET-KEY-` followed by more
/// than 32 bytes.
pub(super) fn holds_private_key(text: &str) -> bool {
    text.split_once("AGE-SECRET-KEY-")
        .is_some_and(|(_, rest)| rest.len() > 32)
}

/// Returns the reason why `troupe backup verify` must fail for the result `found`, or `None` if the
/// verification passes.
fn judge(found: &Verification, max_age: Option<Duration>) -> Option<&'static str> {
    let now = BackupTime::now();
    let as_of = found.all_as_of;
    let is_old = |age| as_of.is_none_or(|as_of| now.since(as_of) > age);
    let is_age_unknown = as_of.is_some_and(|as_of| as_of.age_at(now).is_none());
    let reason = if found.has_fault_since {
        "some objects of the repository cannot be used"
    } else if found.forked {
        "two copies of the cluster have used the repository: when only the original does, delete its object `fork`"
    } else if !found.has_intact_since {
        "the repository has no complete backup"
    } else if max_age.is_some_and(is_old) {
        "some bucket has no backup within --max-age"
    } else if max_age.is_some() && is_age_unknown {
        "the newest backup of some bucket is dated in the future: check the clocks, and back up again"
    } else {
        return None;
    };
    Some(reason)
}

async fn history(args: HistoryArgs, display: &Display) -> Result<Report, CliError> {
    let repository = open(&args.repository, &args.identity).await?;
    let options = HistoryOptions {
        bucket: args.bucket,
        partition: args.partition,
        sort_key: args.sort_key,
        since: args.since.map(|since| match since {
            RestoreTime::At(time) => time,
            RestoreTime::Ago(span) => BackupTime::now().minus(span),
        }),
        limit: args.limit.get(),
    };
    let history = display
        .during(troupe_backup::item_history(
            &repository,
            &options,
            &display.meter,
        ))
        .await?;

    let failure = if !history.unreadable.is_empty() {
        Some(
            "some backups cannot be read, so versions may be missing: check --identity, and run `troupe backup verify` with it",
        )
    } else if history.versions.is_empty() {
        Some("no backup has this bucket: check its name, and --since")
    } else if history.versions.iter().all(|it| it.values.is_empty()) && !history.has_more {
        Some("no backup has this item: check the partition key and the sort key")
    } else {
        None
    };
    let text = values::history(&history, &options);
    Ok(Report::new(&history, text).failing(failure.map(CliError::BadBackups)))
}

async fn restore(
    client: Client,
    args: &RestoreArgs,
    display: &Display,
) -> Result<Report, CliError> {
    let node = NodeAccess::connect(client, api::RestoreBackup).await?;
    let repository = open(&args.repository, &args.identity).await?;
    let options = args.options();
    let mut restore = display
        .during(Restore::plan(
            Cluster(&node),
            &repository,
            &options,
            &display.meter,
        ))
        .await?;
    if args.dry_run {
        display.during(restore.read_values()).await?;
    }
    let plan = restore.report();
    let mut text = text::planned(plan, &options, args.dry_run);
    match restore.check_mode() {
        Err(error) if args.dry_run => {
            text += &format!("\nWithout --dry-run, this is refused: {error}.");
        }
        checked => checked?,
    }
    let incomplete = (!plan.missing.is_empty()).then_some(CliError::IncompleteRestore);

    let has_work = options.bucket.is_none()
        || plan
            .buckets
            .iter()
            .any(|bucket| bucket.new || bucket.items.written() > 0);
    let is_empty = plan
        .buckets
        .iter()
        .all(|bucket| bucket.items == RestoreCounts::default() && bucket.left_out == 0);
    if options.partitions != PartitionFilter::All && is_empty {
        let reason = "the backup has no item that these options select: check the key, or choose an earlier backup with --at";
        let failure = incomplete.unwrap_or(CliError::BadBackups(reason));
        return Ok(Report::new(plan, text).failing(Some(failure)));
    }
    if args.dry_run || !has_work {
        return Ok(Report::new(plan, format!("{text}\nNothing was changed.")).failing(incomplete));
    }

    if !(display.is_quiet && args.yes) {
        note!(
            "{text}\nIf the restore is interrupted, run it again with --at {}.",
            plan.selected_time
        );
    }
    confirm(args.yes, "Restore this?")?;
    let done = display.during(restore.apply()).await?;
    Ok(Report::new(&done, text::restored(&done, &options)).failing(incomplete))
}

async fn retire(client: &Client, yes: bool) -> Result<Report, CliError> {
    confirm(
        yes,
        "Run without a continuous backup, and without an alarm about that?",
    )?;
    client.post(api::RetireBackup, &[], &()).await?;
    Ok(Report::done(
        "The cluster expects no continuous backup. No backup was deleted.".to_owned(),
    ))
}

async fn open(repository: &RepositoryArg, identity: &IdentityArg) -> Result<Repository, CliError> {
    let keys = identity
        .identity
        .as_deref()
        .map(PrivateKeys::read)
        .transpose()?;
    Ok(Repository::open(&repository.repository, keys).await?)
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Print the secret that authenticates encrypted backups; nodes need this secret, but cannot
    /// decrypt backups with it
    AuthKey {
        /// The file with the private key, as created by `age-keygen`
        #[arg(long, value_name = "FILE")]
        identity: PathBuf,
    },
    /// Back up the cluster, uploading only data that the repository does not have yet
    Create {
        #[command(flatten)]
        repository: RepositoryArg,
        /// Back up only this bucket; may be repeated
        #[arg(long, value_name = "NAME")]
        bucket: Vec<String>,
        /// Encrypt to this public key from `age-keygen`; the backup then includes the secrets of
        /// access keys
        #[arg(long, value_name = "KEY")]
        recipient: Option<String>,
        /// The file with the recipient's authentication key, which `troupe backup auth-key` prints
        #[arg(long, value_name = "FILE", requires = "recipient")]
        auth_key: Option<PathBuf>,
        /// Include the secrets of access keys even though the backup is not encrypted
        #[arg(long, conflicts_with = "recipient")]
        plaintext_secrets: bool,
        /// Allow a new repository at a location that the cluster has used before but that is now
        /// empty, for example after swapping disks
        #[arg(long)]
        new_repository: bool,
        /// Change the repository's key to --recipient; older backups still need the old key
        #[arg(long, requires = "recipient")]
        new_key: bool,
    },
    /// List the points in time that can be restored
    List {
        #[command(flatten)]
        repository: RepositoryArg,
    },
    /// List the values that one item has had in the backups, with their times
    History(HistoryArgs),
    /// Read every object, and list the backups that depend on a damaged, missing or forged object
    Verify {
        #[command(flatten)]
        repository: RepositoryArg,
        #[command(flatten)]
        identity: IdentityArg,
        /// Also fail if the newest backup of any bucket is older than this, such as 26h
        #[arg(long, value_name = "TIME", value_parser = parse_span)]
        max_age: Option<Duration>,
        /// Do not fail for errors that affect only backups before this time, such as
        /// 2030-01-31T12:00:00Z
        #[arg(long, value_name = "TIME", value_parser = timestamp)]
        since: Option<BackupTime>,
    },
    /// Restore a backup into the running cluster, after showing what would change
    Restore(RestoreArgs),
    /// Delete old backups; the newest backup is always kept
    Prune {
        #[command(flatten)]
        repository: RepositoryArg,
        /// Keep the backups that are needed to restore this far into the past, such as 35d or 6mo
        #[arg(long, value_name = "TIME", value_parser = retention, allow_hyphen_values = true)]
        keep: Duration,
        /// For days that ended at least this long ago, such as 2d, keep only the last backup of
        /// each day
        #[arg(long, value_name = "TIME", value_parser = retention, allow_hyphen_values = true)]
        thin: Option<Duration>,
        /// Only show what would be deleted
        #[arg(long)]
        dry_run: bool,
    },
    /// Confirm that the continuous backup was stopped on purpose, which clears its alarm
    Retire {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RepositoryArg {
    /// A local directory, or s3://BUCKET/PREFIX with AWS_ENDPOINT_URL, AWS_REGION,
    /// AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment
    repository: RepositoryLocation,
}

#[derive(Debug, Args)]
pub(crate) struct IdentityArg {
    /// The file with the private key; if given, only backups that were written for that key are
    /// accepted
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    repository: RepositoryArg,
    /// The item's bucket, by its name in the backups
    #[arg(long, value_name = "NAME")]
    bucket: String,
    /// The item's partition key
    #[arg(long, value_name = "KEY", value_parser = PartitionKey::new)]
    partition: PartitionKey,
    /// The item's sort key
    #[arg(long, value_name = "KEY", value_parser = SortKey::new)]
    sort_key: SortKey,
    /// Search only the backups made since this time: 2030-01-31T12:00:00Z, or "2d ago"
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<RestoreTime>,
    /// Stop after this many versions
    #[arg(long, value_name = "N", default_value = "20")]
    limit: NonZeroUsize,
    #[command(flatten)]
    identity: IdentityArg,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    repository: RepositoryArg,
    /// The bucket to restore, by its name in the backup; if omitted, all buckets and keys are
    /// restored into a new, empty cluster
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
    /// Restore only this partition
    #[arg(long, value_name = "KEY", requires = "bucket", conflicts_with = "prefix", value_parser = PartitionKey::new)]
    partition: Option<PartitionKey>,
    /// Restore only this item of the partition; may be repeated
    #[arg(long, value_name = "KEY", requires = "partition", conflicts_with = "prefix", value_parser = SortKey::new)]
    sort_key: Vec<SortKey>,
    /// Restore only the partitions whose keys begin with this prefix, which must end with a
    /// separator such as `/`
    #[arg(long, requires = "bucket", value_parser = crate::prefix::prefix)]
    prefix: Option<PartitionKey>,
    /// Restore into a new bucket with this name, on which no key has permissions
    #[arg(long, value_name = "NAME", requires = "bucket")]
    into: Option<Alias>,
    /// Use the newest backup made at or before this time: 2030-01-31T12:00:00Z, or "20m ago"
    /// [default: the newest, or the last before a recent `accept-data-loss`]
    #[arg(long, value_name = "TIME", value_parser = time)]
    at: Option<RestoreTime>,
    /// How to treat the items that are already in the cluster; required for a whole bucket that is
    /// in use, and otherwise `missing` by default
    #[arg(long)]
    mode: Option<Mode>,
    /// Also restore expiring items and jobs into a bucket that is in use, which reopens ended
    /// sessions and released locks, and runs finished jobs again
    #[arg(long, requires = "bucket", conflicts_with = "into")]
    restore_expiring_and_jobs: bool,
    /// Also restore keys and permissions that were revoked after the backup was made
    #[arg(long, conflicts_with = "into")]
    restore_revoked_access: bool,
    /// Skip damaged and missing objects, restore the rest, list what is missing, and exit with 4 if
    /// anything is; an item whose state in the backup is unknown is never overwritten or deleted
    #[arg(long)]
    skip_damaged: bool,
    #[command(flatten)]
    identity: IdentityArg,
    /// Only read and check the backup, and list the items and values that would change
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    /// Write only the items that are deleted or absent, including those that users have deleted
    Missing,
    /// Also overwrite the items that differ, which resets counters to their values in the backup
    Replace,
    /// Also delete the items that are not in the backup, and roll back expiring items and jobs
    Exact,
}

impl RestoreArgs {
    fn options(&self) -> RestoreOptions {
        let partitions = self
            .partition
            .clone()
            .map(|key| match &self.sort_key[..] {
                [] => PartitionFilter::One(key),
                sort_keys => PartitionFilter::Items(key, sort_keys.iter().cloned().collect()),
            })
            .or(self.prefix.clone().map(PartitionFilter::Prefix));
        RestoreOptions {
            bucket: self.bucket.clone(),
            partitions: partitions.unwrap_or(PartitionFilter::All),
            into: self.into.clone(),
            at: self.at,
            restores_revoked_access: self.restore_revoked_access,
            skips_damaged: self.skip_damaged,
            restores_expiring_and_jobs: self.restore_expiring_and_jobs,
            mode: self.mode.map(|mode| match mode {
                Mode::Missing => RestoreMode::Missing,
                Mode::Replace => RestoreMode::Replace,
                Mode::Exact => RestoreMode::Exact,
            }),
        }
    }
}

fn parse_span(text: &str) -> Result<Duration, &'static str> {
    let span = text.parse::<Span>().ok().filter(Span::is_positive);
    let duration = span.and_then(|span| {
        span.negate()
            .to_duration(&Timestamp::now().to_zoned_datetime(TimeZone::UTC))
            .ok()
    });
    duration
        .map(jiff::SignedDuration::unsigned_abs)
        .ok_or("a time such as 35d or 12h is expected")
}

/// Parses a retention period such as `35d`. Rejects the unit `m`, which would mean minutes here but
/// means months in other backup tools.
fn retention(text: &str) -> Result<Duration, &'static str> {
    let is_ambiguous = text
        .split(|letter: char| !letter.is_alphabetic())
        .any(|unit| unit == "m");
    if is_ambiguous {
        Err("write `mo` for months, or `min` for minutes")
    } else {
        parse_span(text)
    }
}

fn time(text: &str) -> Result<RestoreTime, String> {
    match text
        .strip_suffix(" ago")
        .and_then(|ago| parse_span(ago).ok())
    {
        Some(ago) => Ok(RestoreTime::Ago(ago)),
        None => timestamp(text)
            .map(RestoreTime::At)
            .map_err(|rule| format!("{rule}, or \"20m ago\"")),
    }
}

/// Parses a point in time. Rejects a time without a UTC offset, because a guessed time zone could
/// be hours off.
fn timestamp(text: &str) -> Result<BackupTime, &'static str> {
    let time = text
        .parse::<Timestamp>()
        .ok()
        .and_then(|time| time.as_millisecond().try_into().ok());
    time.map(BackupTime).ok_or(
        "a time with its zone is expected, such as 2030-01-31T12:00:00Z or \"2030-01-31 13:00+01\"",
    )
}

/// Gives a backup or a restore access to the cluster, by sending each of its requests to the admin
/// API operation `call`.
struct NodeAccess {
    client: Client,
    call: api::Post<api::Binary, api::Binary>,
}

impl NodeAccess {
    /// Checks that the node is reachable, and fails immediately if it is not. Later requests
    /// instead wait for a node that is restarting.
    async fn connect(
        client: Client,
        call: api::Post<api::Binary, api::Binary>,
    ) -> Result<NodeAccess, ClientError> {
        client.reach().await?;
        Ok(NodeAccess { client, call })
    }
}

impl ClusterAccess for NodeAccess {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async {
            self.client
                .binary(self.call, request.encode())
                .await
                .map_err(|error| match error {
                    ClientError::Refused { status, .. }
                    | ClientError::UnexpectedResponse { status }
                        if !status.is_server_error() && status != StatusCode::REQUEST_TIMEOUT =>
                    {
                        BackupError::Refused(error.to_string())
                    }
                    ClientError::NotHttp => BackupError::Refused(error.to_string()),
                    _ => BackupError::Unavailable(error.to_string()),
                })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_from_the_future_does_not_pass_for_a_fresh_one() {
        let ahead = |ms| Verification {
            all_as_of: Some(BackupTime(BackupTime::now().0 + ms)),
            has_intact_since: true,
            ..Verification::default()
        };
        let hour = Some(Duration::from_secs(3600));
        assert_eq!(judge(&ahead(1000), hour), None);
        assert_eq!(judge(&ahead(86_400_000), None), None);
        assert!(judge(&ahead(86_400_000), hour).unwrap().contains("future"));
    }

    #[test]
    fn a_time_that_could_be_misread_is_refused() {
        assert_eq!(
            time("1970-01-01 01:00:01+01"),
            Ok(RestoreTime::At(BackupTime(1000)))
        );
        assert_eq!(
            time(&BackupTime(1234).to_string()),
            Ok(RestoreTime::At(BackupTime(1234)))
        );
        assert_eq!(
            time("20m ago"),
            Ok(RestoreTime::Ago(Duration::from_secs(1200)))
        );
        for text in [
            "",
            "20m",
            "-20m ago",
            "2030-01-31",
            "2030-01-31T12:00:00",
            "1700000000",
        ] {
            assert!(time(text).is_err(), "{text}");
        }
        assert_eq!(retention("35d"), Ok(Duration::from_secs(35 * 86_400)));
        for text in ["", "35", "0d", "-1d", "6m", "1y6m"] {
            assert!(retention(text).is_err(), "{text}");
        }
    }
}
