//! The commands that write items: `set`, `set-many`, `put`, `incr`, `touch` and `transact`.

use super::value_source::ValueSource;
use super::{ExpiryOptions, refused_write};
use crate::encoding::text_of;
use crate::failure::Failure;
use crate::output::{Format, key};
use crate::records::has_too_many_values;
use crate::session::Session;
use crate::terminal::VALUE_BYTES_MAX;
use clap::{ArgGroup, Args};
use k2v_client::{Bucket, CausalityToken, ETag, Error, Op};
use serde_json::{Map, Value as Json, json};

/// Write a value
///
/// The value is the third argument, a file, or the standard input. It replaces all values of the
/// item, and their expiry. Put a value that looks like an option after `--`. `-o json` prints the
/// new causality token and ETag.
///
/// With a condition (--if-…), only one of several racing writers succeeds, and the rest exit
/// with 8.
#[derive(Debug, Args)]
pub(crate) struct Set {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
    #[command(flatten)]
    source: ValueSource,
    /// Write only if the item has no value: it was never written, is deleted, or has expired
    #[arg(long)]
    if_absent: bool,
    /// Write only if the item has this ETag, which `get -o json` prints
    #[arg(long, value_name = "ETAG", conflicts_with = "if_absent")]
    if_match: Option<ETag>,
    #[command(flatten)]
    expiry: ExpiryOptions,
}

impl Set {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let partition = session.bucket()?.partition(self.pk);
        let write = partition
            .set(self.sk, self.source.read(session)?)
            .expiry(self.expiry.or_never());
        let write = match &self.if_match {
            Some(etag) => write.if_match(etag),
            None if self.if_absent => write.if_absent(),
            None => write,
        };
        let written = write.await.map_err(Failure::write)?;
        if session.out.format().is_some_and(Format::is_json) {
            session
                .out
                .json_line(&json!({"ct": written.token, "etag": written.etag}))?;
        }
        Ok(())
    }
}

/// Write up to 1000 items of a partition atomically
#[derive(Debug, Args)]
pub(crate) struct SetMany {
    /// The partition key
    pk: String,
    /// Each sort key, followed by its value as text
    #[arg(
        required = true,
        value_name = "SK VALUE",
        allow_negative_numbers = true
    )]
    pairs: Vec<String>,
    #[command(flatten)]
    expiry: ExpiryOptions,
}

impl SetMany {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let (pairs, []) = self.pairs.as_chunks::<2>() else {
            return Err(Failure::usage(
                "a sort key has no value: write \"\" for a value of no bytes",
            ));
        };
        let partition = session.bucket()?.partition(self.pk);
        let items = pairs.iter().map(|[sk, value]| (sk, value));
        partition
            .set_many(items, self.expiry.or_never())
            .await
            .map(drop)
            .map_err(Failure::write)
    }
}

/// Write a value, preserving values from concurrent writers
///
/// The value is the third argument, a file, or the standard input. It replaces the current value:
/// the item is read first, and its causality token is sent with the write. A value that another
/// client writes between the read and the write is kept as a concurrent value. If the item already
/// has concurrent values, nothing is written, and the exit code is 4. Put a value that looks like
/// an option after `--`.
///
/// Unlike `set`, this works with every K2V server. After exit code 6 or 7, the value may have been
/// written.
#[derive(Debug, Args)]
pub(crate) struct Put {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
    #[command(flatten)]
    source: ValueSource,
    /// Write without reading first: existing values are kept as concurrent values
    #[arg(long, group = "mode")]
    blind: bool,
    /// Replace the values that this causality token covers, instead of reading the item first
    #[arg(
        short,
        long,
        value_name = "TOKEN",
        allow_hyphen_values = true,
        group = "mode"
    )]
    causality: Option<CausalityToken>,
    /// Write even if the item has concurrent values, and replace them all
    #[arg(long, group = "mode")]
    force: bool,
    #[command(flatten)]
    expiry: ExpiryOptions,
}

impl Put {
    pub(crate) async fn run(mut self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let value = self.source.read(session)?;
        let token = match self.causality.take() {
            None if !self.blind => self.current_token(&bucket).await?,
            token => token,
        };
        let Some(expiry) = self.expiry.given() else {
            return bucket
                .insert_item(&self.pk, &self.sk, value, token.as_ref())
                .await
                .map_err(Failure::write);
        };
        let partition = bucket.partition(&self.pk);
        let mut insert = partition.insert(&self.sk, value).expiry(expiry);
        if let Some(token) = &token {
            insert = insert.token(token);
        }
        insert.await.map(drop).map_err(Failure::write)
    }

    /// Reads the item and returns its causality token, or `None` if the item does not exist. Fails
    /// if the item has concurrent values, unless `--force` is set.
    async fn current_token(&self, bucket: &Bucket) -> Result<Option<CausalityToken>, Failure> {
        match bucket.read_item(&self.pk, &self.sk).await {
            Ok(item) if item.is_conflict() && !self.force => {
                Err(refused_write(&self.pk, &self.sk, &item))
            }
            Ok(item) => Ok(Some(item.token)),
            Err(Error::NoSuchKey(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Add to an integer, and print the sum
///
/// A missing item counts as 0. An expiry option applies only if the item was missing. If the item
/// is not an integer, or the sum would be out of bounds, nothing changes and the exit code is 8.
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct Incr {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
    /// The amount to add; a negative number subtracts
    #[arg(long, value_name = "N", default_value_t = 1)]
    by: i64,
    /// The lowest sum allowed
    #[arg(long, value_name = "N")]
    min: Option<i64>,
    /// The highest sum allowed
    #[arg(long, value_name = "N")]
    max: Option<i64>,
    #[command(flatten)]
    expiry: ExpiryOptions,
}

impl Incr {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let partition = session.bucket()?.partition(self.pk);
        let addition = partition
            .incr(self.sk, self.by)
            .expiry(self.expiry.or_never());
        let sum = addition
            .min(self.min.unwrap_or(i64::MIN))
            .max(self.max.unwrap_or(i64::MAX))
            .await;
        session.out.json_line(&sum.map_err(Failure::write)?)
    }
}

/// Change when an item expires
///
/// The value is not changed. If the item has no value, the exit code is 3.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("when").required(true).args(["ttl", "expires_at", "never_expires"])))]
pub(crate) struct Touch {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
    #[command(flatten)]
    expiry: ExpiryOptions,
    /// Remove the expiry
    #[arg(long)]
    never_expires: bool,
}

impl Touch {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let partition = session.bucket()?.partition(self.pk);
        if partition
            .touch(self.sk, self.expiry.or_never())
            .await
            .map_err(Failure::write)?
        {
            return Ok(());
        }
        Err(Failure::NotFound(
            "the item was never written, is deleted, or has expired".into(),
        ))
    }
}

/// Read, check and write items of a partition atomically
///
/// An operation is an object as in the K2V API. It has "sk", optionally "if" ("absent", "exists" or
/// an ETag) and "get":true, and at most one action: "set":BASE64, "delete":true, "add":N (with
/// "min", "max"), "touch":true, "enqueue":BASE64 or "requeue":true (with "delay"). "ttl" or
/// "expires" give an expiry, in seconds.
///
/// The results are printed as a JSON list. If an operation fails, nothing changes and the exit code
/// is 8.
#[derive(Debug, Args)]
pub(crate) struct Transact {
    /// The partition key
    pk: String,
    /// A JSON list of up to 1000 operations [default: the standard input]
    ops: Option<String>,
}

impl Transact {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let partition = session.bucket()?.partition(self.pk);
        let json = self
            .ops
            .map_or_else(|| text_of(std::io::stdin(), VALUE_BYTES_MAX), Ok);
        let json = json.map_err(Failure::io("read the standard input"))?;
        let ops = parse_operations(json.as_bytes())?;
        session
            .out
            .json_document(&partition.transact(&ops).await.map_err(naming_items)?)
    }
}

/// Parses the JSON list of a transaction's operations, and checks that each has a sort key.
fn parse_operations(json: &[u8]) -> Result<Vec<Op>, Failure> {
    if has_too_many_values(json) {
        return Err(Failure::usage(
            "the JSON is too large for a list of 1000 operations",
        ));
    }
    let malformed = |error: serde_json::Error| {
        Failure::usage(format!(
            "the operations are not a JSON list of objects: {error}"
        ))
    };
    let objects: Vec<Map<String, Json>> = serde_json::from_slice(json).map_err(malformed)?;

    let has_sort_key = |object: &Map<String, Json>| object.get("sk").is_some_and(Json::is_string);
    if !objects.iter().all(has_sort_key) {
        return Err(Failure::usage(
            r#""sk" is missing or not a string: each operation needs a sort key, as in {"sk":"apples","add":1}"#,
        ));
    }
    serde_json::from_value(objects.into()).map_err(malformed)
}

/// Converts the error of a transaction to a failure. If conditions failed, adds the sort keys of
/// those items to the hint, because the server's message does not name them.
fn naming_items(error: Error) -> Failure {
    let Error::PreconditionFailed(refusal) = &error else {
        return Failure::write(error);
    };
    let items = refusal
        .failed
        .iter()
        .map(|item| key(&item.sort_key))
        .collect::<Vec<_>>()
        .join(", ");
    let failure = Failure::write(error);
    let hint = format!("Failed: {items}. {}", failure.hint().unwrap_or_default());
    failure.with_hint(hint)
}
