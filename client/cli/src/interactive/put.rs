//! `put`: K2V's plain write, which works with every server.

use clap::Args;
use k2v_client::{Bucket, CausalityToken, Error};

use super::expiry::ExpiryOptions;
use super::siblings::refused_write;
use super::value_source::ValueSource;
use crate::failure::Failure;
use crate::session::Session;

/// Write a value, and keep those of concurrent writers
///
/// The value is the third argument, a file, or the standard input. It replaces the current value: the item is read
/// first, and its causality token is sent with the write. A value that is written in between stays as a concurrent one.
/// If the item already holds concurrent values, nothing is written, and the exit code is 4. Put a value that looks like
/// an option after `--`.
///
/// Unlike `set`, this works with every K2V server. After exit code 6 or 7, the value may have been written.
#[derive(Debug, Args)]
pub(crate) struct Put {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
    #[command(flatten)]
    source: ValueSource,
    /// Write without reading: the value is added as a concurrent one
    #[arg(long, group = "mode")]
    blind: bool,
    /// Replace what this causality token covers, instead of reading the item first
    #[arg(short, long, value_name = "TOKEN", allow_hyphen_values = true, group = "mode")]
    causality: Option<CausalityToken>,
    /// Replace concurrent values too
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

    /// The token of the item's values; `None` if the item was never written.
    async fn current_token(&self, bucket: &Bucket) -> Result<Option<CausalityToken>, Failure> {
        match bucket.read_item(&self.pk, &self.sk).await {
            Ok(item) if item.is_conflict() && !self.force => Err(refused_write(&self.pk, &self.sk, &item)),
            Ok(item) => Ok(Some(item.token)),
            Err(Error::NoSuchKey(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
