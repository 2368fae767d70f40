//! `set` and `set-many`: write values in place of all others.

use clap::Args;
use k2v_client::ETag;
use serde_json::json;

use super::expiry::ExpiryOptions;
use super::value_source::ValueSource;
use crate::failure::Failure;
use crate::output::Format;
use crate::session::Session;

/// Write a value
///
/// The value is the third argument, a file, or the standard input. It replaces all values of the item, and their
/// expiry. Put a value that looks like an option after `--`. `-o json` prints the new causality token and ETag.
///
/// With a condition (--if-…), one of several racing writers succeeds, and the others exit with 8.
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
        let write = partition.set(self.sk, self.source.read(session)?).expiry(self.expiry.or_never());
        let write = match &self.if_match {
            Some(etag) => write.if_match(etag),
            None if self.if_absent => write.if_absent(),
            None => write,
        };
        let written = write.await.map_err(Failure::write)?;
        if session.out.format().is_some_and(Format::is_json) {
            session.out.json_line(&json!({"ct": written.token, "etag": written.etag}))?;
        }
        Ok(())
    }
}

/// Write up to 1000 items of a partition, all or none
#[derive(Debug, Args)]
pub(crate) struct SetMany {
    /// The partition key
    pk: String,
    /// Each sort key, followed by its value as text
    #[arg(required = true, value_name = "SK VALUE", allow_negative_numbers = true)]
    pairs: Vec<String>,
    #[command(flatten)]
    expiry: ExpiryOptions,
}

impl SetMany {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let (pairs, []) = self.pairs.as_chunks::<2>() else {
            return Err(Failure::usage("a sort key has no value: write \"\" for a value of no bytes"));
        };
        let partition = session.bucket()?.partition(self.pk);
        let items = pairs.iter().map(|[sk, value]| (sk, value));
        partition.set_many(items, self.expiry.or_never()).await.map(drop).map_err(Failure::write)
    }
}
