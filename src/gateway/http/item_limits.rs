//! The node's limits for one item, so that a copy can foresee refusals. They are public, because
//! the plan of an import needs them before a key or a bucket exists.

use bytes::Bytes;
use troupe_base::limits::{PARTITION_KEY_BYTES_MAX, SORT_KEY_BYTES_MAX};
use troupe_config::Config;

/// No bucket name begins with a dot.
pub(super) const PATH: &str = "/.well-known/k2v-limits";

/// The body of the answer.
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
