//! `rm`: deletes single items, a range of items, all partitions with a given prefix, or everything
//! in a bucket.

use crate::failure::Failure;
use crate::filter::Span;
use crate::output::{self, Format, Line, count, key};
use crate::session::Session;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use k2v_client::limits::DELETION_PARTITIONS_MAX;
use k2v_client::{
    BatchDelete, Bucket, CausalityToken, ETag, Error, InvalidArgument, KeyRange, PartitionCounts,
    Partitions, RECEIPT_PREFIX,
};

/// The number of named items that are deleted concurrently. The client sends these calls in
/// pipelines.
const DELETIONS_MAX: usize = 64;

/// Delete items
///
/// `rm PK SK…` deletes items; `rm PK --prefix X`, `--start`, `--end` or `--all` deletes a range;
/// `rm --all-partitions` empties the bucket. No item that existed when the command began is left. A
/// range keeps the receipts of local copies, unless --prefix begins with ~copy/.
///
/// `rm --partition-prefix X` deletes all partitions whose keys begin with X, such as the partitions
/// of one account. X must end with a separator such as `/`. The command finishes only when another
/// pass, one second later, finds nothing to delete. If other clients keep writing, the exit code
/// is 4.
///
/// On a terminal, deleting a range asks for confirmation. Without a terminal, --all,
/// --partition-prefix and --all-partitions require --yes.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// The partition key
    #[arg(required_unless_present_any = ["all_partitions", "partition_prefix"])]
    pk: Option<String>,
    /// The sort keys
    #[arg(conflicts_with_all = ["prefix", "start", "end", "all"])]
    sk: Vec<String>,
    #[command(flatten)]
    span: Span,
    /// Delete every item of the partition
    #[arg(short, long, conflicts_with_all = ["prefix", "start", "end"], help_heading = "Filter")]
    all: bool,
    /// Delete every item of the partitions whose keys begin with this prefix
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["pk", "prefix", "start", "end", "all", "all_partitions", "if_match"], help_heading = "Filter")]
    partition_prefix: Option<String>,
    /// Delete every item of every partition of the bucket
    #[arg(long, conflicts_with_all = ["pk", "prefix", "start", "end", "all"], help_heading = "Filter")]
    all_partitions: bool,
    /// Delete the item only if it has this ETag, and exit with 8 otherwise; requires exactly one
    /// sort key
    #[arg(long, value_name = "ETAG", conflicts_with_all = ["prefix", "start", "end", "all", "all_partitions", "dry_run"])]
    if_match: Option<ETag>,
    /// Only report what would be deleted
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Rm {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        if let Some(prefix) = &self.partition_prefix {
            return self.delete_partitions(session, prefix).await;
        }
        let Some(pk) = &self.pk else {
            return run(session, self.dry_run, self.yes).await;
        };
        if let Some(etag) = &self.if_match {
            let [sk] = self.sk.as_slice() else {
                return Err(Failure::usage("--if-match needs exactly one sort key"));
            };
            let partition = session.bucket()?.partition(pk);
            return partition
                .delete(sk)
                .if_match(etag)
                .await
                .map(drop)
                .map_err(Failure::write);
        }
        if self.sk.is_empty() {
            return self.delete_range(session, pk).await;
        }
        self.delete_items(session, pk).await
    }

    /// Deletes the items whose sort keys were given as arguments. If some items do not exist, still
    /// deletes the rest and then fails with `NotFound`.
    async fn delete_items(&self, session: &mut Session, pk: &str) -> Result<(), Failure> {
        if self.sk.iter().any(String::is_empty) {
            return Err(Error::from(InvalidArgument::EmptySortKey).into());
        }

        let bucket = session.bucket()?;
        let remove = async |sk| {
            let existed = if self.dry_run {
                live_token(&bucket, pk, sk).await?.is_some()
            } else {
                delete(&bucket, pk, sk).await.map_err(Failure::write)?
            };
            Ok::<_, Failure>((sk, existed))
        };

        let keys = self.sk.iter().map(String::as_str);
        let mut outcomes = stream::iter(keys).map(remove).buffered(DELETIONS_MAX);
        let mut missing = Vec::new();
        while let Some((sk, existed)) = outcomes.try_next().await? {
            if !existed {
                missing.push(key(sk));
            } else if self.dry_run {
                session.out.line(&format!("would delete {}", key(sk)))?;
            }
        }

        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::NotFound(format!(
            "not in {}, or deleted already: {}",
            key(pk),
            missing.join(", ")
        )))
    }

    /// Deletes the range of a partition that the options select.
    async fn delete_range(&self, session: &mut Session, pk: &str) -> Result<(), Failure> {
        self.span.refuse_empty_bounds()?;
        if self.span.is_everything() && !self.all {
            return Err(Failure::usage(
                "say what to delete: sort keys, --prefix, --start, --end, or --all for the whole partition",
            ));
        }

        let bucket = session.bucket()?;
        if self.dry_run {
            return self.list(session, &bucket, pk).await;
        }

        if session.terminal.is_interactive() && !self.yes {
            let items = count(self.count(&bucket, pk).await?, "item");
            session
                .terminal
                .confirm(&format!("Delete {items} of {}?", key(pk)))?;
        } else if self.all && !self.yes {
            return Err(Failure::usage(
                "there is no terminal to ask for confirmation: `rm PK --all` deletes the whole \
                 partition only with --yes",
            ));
        }

        let deleted = bucket
            .delete_ranges(&[self.span.batch_delete(pk)])
            .await
            .map_err(Failure::write)?;
        report(session, deleted.into_iter().sum())
    }

    async fn delete_partitions(&self, session: &mut Session, prefix: &str) -> Result<(), Failure> {
        if prefix.is_empty() {
            return Err(Failure::usage(
                "--partition-prefix is empty, so nothing was deleted: check the variable that it comes from",
            ));
        }

        let bucket = session.bucket()?;
        match bucket.check_deletion_prefix(prefix).await {
            Err(Error::InvalidArgument(InvalidArgument::NoSeparator { .. })) => {
                return Err(Failure::usage(
                    "--partition-prefix must end with a separator such as `/`, because cart/1 would \
                     also cover cart/10. Nothing was deleted: `rm PK --all` deletes one partition, \
                     and `rm PK --prefix '~copy/'` then deletes the receipts of its local copies",
                ));
            }
            checked => checked?,
        }

        let listing = bucket.partitions().receipts().prefix(prefix);
        if self.dry_run {
            return list(session, listing).await;
        }

        if !self.yes {
            if !session.terminal.is_interactive() {
                return Err(Failure::usage(
                    "there is no terminal to ask for confirmation: --partition-prefix deletes \
                     only with --yes",
                ));
            }
            let (partitions, items) = count_all(listing).await?;
            let partitions = count(partitions, "partition");
            let items = count(items, "item");
            session.terminal.confirm(&format!(
                "Delete all {items} in {partitions} under {}?",
                key(prefix)
            ))?;
        }

        let deleted = bucket.delete_partitions(prefix).await.map_err(|error| {
            session
                .terminal
                .remark("some items may already be deleted; the command can be run again");
            Failure::write(error)
        })?;
        report(session, deleted)
    }

    /// Returns the number of items that a range deletion would delete, for the confirmation prompt.
    /// With `--all` the number comes from the index. Otherwise the range is read and counted.
    async fn count(&self, bucket: &Bucket, pk: &str) -> Result<u64, Error> {
        if self.all {
            let only_this = KeyRange::all().start(pk).end(format!("{pk}\0"));
            let found = bucket.partitions().range(only_this).try_next().await?;
            return Ok(found.map_or(0, |partition| partition.entries));
        }
        bucket
            .items(pk)
            .range(self.span.key_range())
            .try_fold(0, async |items, _| Ok(items + 1))
            .await
    }

    async fn list(&self, session: &mut Session, bucket: &Bucket, pk: &str) -> Result<(), Failure> {
        let lines = bucket
            .items(pk)
            .range(self.span.key_range())
            .map_ok(|entry| Line::new(pk, entry));
        let found = output::list(&mut session.out, lines).await?;
        session.out.flush()?;
        session.terminal.remark(&format!(
            "{} would be deleted; nothing was",
            count(found, "item")
        ));
        Ok(())
    }
}

/// Deletes an item, and returns whether it existed. If the server does not support transactions,
/// reads the item and deletes it with the causality token from that read.
async fn delete(bucket: &Bucket, pk: &str, sk: &str) -> Result<bool, Error> {
    match bucket.partition(pk).delete(sk).if_exists().await {
        Err(Error::PreconditionFailed(_)) => Ok(false),
        Err(Error::Unsupported) => match live_token(bucket, pk, sk).await? {
            Some(token) => bucket.delete_item(pk, sk, &token).await.map(|()| true),
            None => Ok(false),
        },
        result => result,
    }
}

/// Reads an item and returns its causality token, or `None` if the item does not exist or is
/// deleted.
async fn live_token(bucket: &Bucket, pk: &str, sk: &str) -> Result<Option<CausalityToken>, Error> {
    match bucket.read_item(pk, sk).await {
        Ok(item) if !item.is_tombstone() => Ok(Some(item.token)),
        Ok(_) | Err(Error::NoSuchKey(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Implements `rm --all-partitions`: deletes every item in the bucket, or only lists the partitions
/// if `is_dry_run` is set.
///
/// Unless `is_granted` (`--yes`) is set, asks for confirmation, and fails if there is no terminal.
pub(super) async fn run(
    session: &mut Session,
    is_dry_run: bool,
    is_granted: bool,
) -> Result<(), Failure> {
    let bucket = session.bucket()?;
    let name = key(bucket.name()).into_owned();
    if is_dry_run {
        return list(session, bucket.partitions().receipts()).await;
    }

    if !is_granted {
        if !session.terminal.is_interactive() {
            return Err(Failure::usage(
                "there is no terminal to ask for confirmation: --all-partitions empties the \
                 bucket only with --yes",
            ));
        }
        let (partitions, items) = count_all(bucket.partitions().receipts()).await?;
        let partitions = count(partitions, "partition");
        let items = count(items, "item");
        session.terminal.confirm(&format!(
            "Delete all {items} in {partitions} of the bucket {name}?"
        ))?;
    }

    let (deleted, done) = delete_all(session, &bucket).await;
    match done {
        Ok(()) => report(session, deleted),
        Err(failure) => {
            session.terminal.remark(&format!(
                "{} deleted before the failure",
                count(deleted, "item")
            ));
            Err(failure)
        }
    }
}

async fn count_all(listing: Partitions) -> Result<(u64, u64), Failure> {
    let add = async |(partitions, items): (u64, u64), partition: PartitionCounts| {
        Ok((partitions + 1, items.saturating_add(partition.entries)))
    };
    Ok(listing.try_fold((0, 0), add).await?)
}

/// Deletes every item in the bucket. Returns the number of items deleted so far together with the
/// result, so that the count can be reported even after a failure.
async fn delete_all(session: &Session, bucket: &Bucket) -> (u64, Result<(), Failure>) {
    let counter = session.terminal.counter();
    let mut chunks = bucket
        .partitions()
        .receipts()
        .try_chunks(DELETION_PARTITIONS_MAX);
    let mut deleted = 0;
    let done = loop {
        let partitions = match chunks.try_next().await {
            Ok(Some(partitions)) => partitions,
            Ok(None) => break Ok(()),
            Err(error) => break Err(error.1.into()),
        };
        let queries: Vec<_> = partitions
            .into_iter()
            .map(|partition| BatchDelete::all(partition.partition_key))
            .flat_map(|items| [items.clone(), items.prefix(RECEIPT_PREFIX)])
            .collect();
        match bucket.delete_ranges(&queries).await {
            Ok(counts) => deleted += counts.into_iter().sum::<u64>(),
            Err(error) => break Err(Failure::write(error)),
        }
        counter.set_position(deleted);
    };
    counter.finish_and_clear();
    (deleted, done)
}

async fn list(session: &mut Session, listing: Partitions) -> Result<(), Failure> {
    let mut items = 0_u64;
    let partitions =
        listing.inspect_ok(|partition| items = items.saturating_add(partition.entries));
    let found = output::list(&mut session.out, partitions).await?;
    session.out.flush()?;
    let partitions = count(found, "partition");
    let items = count(items, "item");
    session.terminal.remark(&format!(
        "{items} in {partitions} would be deleted; nothing was"
    ));
    Ok(())
}

pub(super) fn report(session: &mut Session, deleted: u64) -> Result<(), Failure> {
    match session.out.format_or(Format::Table) {
        Format::Table => session
            .out
            .line(&format!("{} deleted", count(deleted, "item"))),
        Format::Raw => session.out.line(&deleted.to_string()),
        Format::Json | Format::Jsonl => session
            .out
            .json_line(&serde_json::json!({ "deletedItems": deleted })),
    }
}
