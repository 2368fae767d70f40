//! Command-line options for the rate limits and the storage quota of an access key or of temporary
//! credentials.

use super::bucket::{Bound, bound};
use clap::Args;
use std::num::NonZeroU64;
use troupe_admin::model::ApiKeyLimitChanges;
use troupe_config::Bytes;

#[derive(Debug, Args)]
pub(super) struct LimitArgs {
    /// The maximum number of requests per second at each node, or `none`
    #[arg(long, value_name = "COUNT", value_parser = bound::<NonZeroU64>)]
    requests_per_second: Option<Bound<NonZeroU64>>,
    /// The maximum bytes per second of requests and responses at each node, such as 1MiB, or `none`
    #[arg(long, value_name = "SIZE", value_parser = size)]
    bytes_per_second: Option<Bound<NonZeroU64>>,
    /// The maximum bytes stored in the partitions that the key or credentials may write to, such as
    /// 10GiB, or `none`
    #[arg(long, value_name = "SIZE", value_parser = size)]
    stored_bytes: Option<Bound<NonZeroU64>>,
}

impl LimitArgs {
    /// Returns the requested changes to the limits, or `None` if no limit option was given.
    pub(super) fn changes(&self) -> Option<ApiKeyLimitChanges> {
        let changes = ApiKeyLimitChanges {
            requests_per_second: self.requests_per_second.map(|max| max.0),
            bytes_per_second: self.bytes_per_second.map(|max| max.0),
            stored_bytes: self.stored_bytes.map(|max| max.0),
        };
        (changes != ApiKeyLimitChanges::default()).then_some(changes)
    }
}

fn size(text: &str) -> Result<Bound<NonZeroU64>, String> {
    let Bound(size) = bound::<Bytes>(text).map_err(|error| error.to_string())?;
    let positive = |Bytes(bytes)| {
        NonZeroU64::new(bytes).ok_or("a limit must be above 0: use `none` to remove it")
    };
    Ok(Bound(size.map(positive).transpose()?))
}
