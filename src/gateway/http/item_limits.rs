//! The endpoint that publishes the node's size limits for one item, so that a client that copies
//! data can predict which items would be rejected. It needs no authentication, because an import is
//! planned before an access key or a bucket exists.

use bytes::Bytes;
use troupe_base::limits::{PARTITION_KEY_BYTES_MAX, SORT_KEY_BYTES_MAX};
use troupe_config::Config;

/// The path of the endpoint for item limits. It cannot collide with a bucket, because no bucket
/// name begins with a dot.
pub(super) const PATH: &str = "/.well-known/k2v-limits";

/// Builds the JSON response body that lists the limits for one item.
pub(super) fn document(config: &Config) -> Bytes {
    let limits = serde_json::json!({
        "partitionKeyBytesMax": PARTITION_KEY_BYTES_MAX,
        "sortKeyBytesMax": SORT_KEY_BYTES_MAX,
        "valueBytesMax": config.requests.value_bytes_max,
        "concurrentValuesMax": config.requests.concurrent_values_max,
        "itemBytesMax": config.requests.item_bytes_max,
    });
    limits.to_string().into()
}
