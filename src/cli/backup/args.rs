use clap::{Args, Subcommand, ValueEnum};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use std::path::PathBuf;
use std::time::Duration;
use troupe_backup::{
    BackupTime, PartitionFilter, Recipient, RepositoryLocation, RestoreMode, RestoreOptions,
};
use troupe_base::ids::PartitionKey;
use troupe_control::Alias;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum BackupCommand {
    /// Back up the cluster; only what the repository lacks is uploaded
    Create {
        #[command(flatten)]
        repository: RepositoryArg,
        /// Only this bucket; can be repeated
        #[arg(long, value_name = "NAME")]
        bucket: Vec<String>,
        /// Encrypt to this public key, which `age-keygen` makes; the backup then holds the secrets of access keys
        #[arg(long, value_name = "KEY")]
        recipient: Option<Recipient>,
        /// Store the secrets of access keys although the backup is not encrypted
        #[arg(long, conflicts_with = "recipient")]
        plain_secrets: bool,
    },
    /// Show the times that can be restored
    List {
        #[command(flatten)]
        repository: RepositoryArg,
    },
    /// Read every object, and name the backups that need a damaged or missing one
    Verify {
        #[command(flatten)]
        repository: RepositoryArg,
        #[command(flatten)]
        identity: IdentityArg,
        /// Also fail if the newest backup is older than this, such as 26h
        #[arg(long, value_name = "TIME", value_parser = duration)]
        max_age: Option<Duration>,
    },
    /// Write a backup into the running cluster; it first shows what would change
    Restore(RestoreArgs),
    /// Delete old backups; the newest one always stays
    Prune {
        #[command(flatten)]
        repository: RepositoryArg,
        /// How far back a restore must reach, such as 35d or 6mo
        #[arg(long, value_name = "TIME", value_parser = retention, allow_hyphen_values = true)]
        keep: Duration,
        /// Only show what would be deleted
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct RepositoryArg {
    /// A folder of this machine, or s3://BUCKET/PREFIX with AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY in the environment
    pub(super) repository: RepositoryLocation,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct IdentityArg {
    /// The file with the private key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    pub(super) identity: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct RestoreArgs {
    #[command(flatten)]
    pub(super) repository: RepositoryArg,
    /// The bucket, by its name in the backup; without it, all buckets and keys go into a new, empty cluster
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
    /// Only this partition
    #[arg(long, value_name = "KEY", requires = "bucket", conflicts_with = "prefix", value_parser = PartitionKey::new)]
    partition: Option<PartitionKey>,
    /// Only the partitions whose keys begin with this
    #[arg(long, requires = "bucket", value_parser = PartitionKey::new)]
    prefix: Option<PartitionKey>,
    /// Make a new bucket of this name, without permissions
    #[arg(long, value_name = "NAME", requires = "bucket")]
    into: Option<Alias>,
    /// Take the newest backup from this time or before: 2030-01-31T12:00:00Z, or "20m ago" [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = time)]
    at: Option<BackupTime>,
    /// What happens to the items that the cluster holds
    #[arg(long, default_value = "missing")]
    mode: Mode,
    #[command(flatten)]
    pub(super) identity: IdentityArg,
    /// Only read and check the backup, and show what would change
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(super) yes: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    /// Write only the items that are deleted or absent
    Missing,
    /// Also overwrite the items that differ
    Replace,
    /// Also delete the items that the backup lacks
    Exact,
}

impl RestoreArgs {
    pub(super) fn options(&self) -> RestoreOptions {
        let partitions = self
            .partition
            .clone()
            .map(PartitionFilter::One)
            .or(self.prefix.clone().map(PartitionFilter::Prefix));
        RestoreOptions {
            bucket: self.bucket.clone(),
            partitions: partitions.unwrap_or(PartitionFilter::All),
            into: self.into.clone(),
            at: self.at,
            mode: match self.mode {
                Mode::Missing => RestoreMode::Missing,
                Mode::Replace => RestoreMode::Replace,
                Mode::Exact => RestoreMode::Exact,
            },
        }
    }
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let span = text.parse::<Span>().ok().filter(|span| span.is_positive());
    let duration =
        span.and_then(|span| span.negate().to_duration(&Timestamp::now().to_zoned(TimeZone::UTC)).ok());
    duration.map(jiff::SignedDuration::unsigned_abs).ok_or("a time such as 35d or 12h is expected")
}

/// In other backup programs, `6m` keeps six months.
fn retention(text: &str) -> Result<Duration, &'static str> {
    let is_ambiguous = text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "m");
    if is_ambiguous { Err("write `mo` for months, or `min` for minutes") } else { duration(text) }
}

/// A time without a zone is refused: a guess could be hours off.
fn time(text: &str) -> Result<BackupTime, &'static str> {
    let time = match text.strip_suffix(" ago") {
        Some(ago) => duration(ago).ok().map(|ago| BackupTime::now().minus(ago)),
        None => text
            .parse::<Timestamp>()
            .ok()
            .and_then(|time| time.as_millisecond().try_into().ok())
            .map(BackupTime),
    };
    time.ok_or("a time with its zone is expected, such as 2030-01-31T12:00:00Z or \"2030-01-31 13:00+01\", or \"20m ago\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_could_be_misread_is_refused() {
        assert_eq!(time("1970-01-01 01:00:01+01"), Ok(BackupTime(1000)));
        assert_eq!(time(&BackupTime(1234).to_string()), Ok(BackupTime(1234)));
        assert!(time("20m ago").unwrap() <= BackupTime::now().minus(Duration::from_secs(1200)));
        for text in ["", "20m", "-20m ago", "2030-01-31", "2030-01-31T12:00:00", "1700000000"] {
            assert!(time(text).is_err(), "{text}");
        }
        assert_eq!(retention("35d"), Ok(Duration::from_secs(35 * 86_400)));
        for text in ["", "35", "0d", "-1d", "6m", "1y6m"] {
            assert!(retention(text).is_err(), "{text}");
        }
    }
}
