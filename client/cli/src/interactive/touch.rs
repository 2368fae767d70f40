//! `touch`: changes an expiry.

use clap::{ArgGroup, Args};

use super::expiry::ExpiryOptions;
use crate::failure::Failure;
use crate::session::Session;

/// Change when an item expires
///
/// The value stays. If the item has none, the exit code is 3.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("when").required(true).args(["ttl", "expires_at", "never_expires"])))]
pub(crate) struct Touch {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
    #[command(flatten)]
    expiry: ExpiryOptions,
    /// The value no longer expires
    #[arg(long)]
    never_expires: bool,
}

impl Touch {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let partition = session.bucket()?.partition(self.pk);
        if partition.touch(self.sk, self.expiry.or_never()).await.map_err(Failure::write)? {
            return Ok(());
        }
        Err(Failure::NotFound("the item was never written, is deleted, or has expired".into()))
    }
}
