//! `incr`: adds to a counter.

use clap::Args;

use super::expiry::ExpiryOptions;
use crate::failure::Failure;
use crate::session::Session;

/// Add to an integer, and print the sum
///
/// A missing item counts as 0, and only then does an expiry apply. If the item is not an integer, or the sum would
/// leave its bounds, nothing changes and the exit code is 8.
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct Incr {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
    /// What to add; a negative number subtracts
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
        let addition = partition.incr(self.sk, self.by).expiry(self.expiry.or_never());
        let sum = addition.min(self.min.unwrap_or(i64::MIN)).max(self.max.unwrap_or(i64::MAX)).await;
        session.out.json_line(&sum.map_err(Failure::write)?)
    }
}
