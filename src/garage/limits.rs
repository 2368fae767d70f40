//! The limits and intervals of one-off and continuous imports from Garage.

use std::time::Duration;
use troupe_base::limits::{CONTROL_COMMAND_S_MAX, CONTROL_CONFIRM_S};

/// The interval between the starts of two rounds of a continuous import. Each round reads Garage
/// and applies the differences.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_secs(2);

/// How long one round of a continuous import spends on calls for individual keys and buckets. The
/// next round makes the remaining calls, so a revocation that one round just misses takes two
/// rounds to apply.
pub(crate) const ROUND_CALLS_TIME: Duration = Duration::from_secs(3);

/// The timeout for reading all pages of one list in a one-off import. If exceeded, the import
/// fails.
pub(crate) const IMPORT_LIST_TIME: Duration = Duration::from_secs(60);

/// How long one round of a continuous import spends reading a detailed list, which includes grants.
/// The remaining grants are read with one call per key or bucket.
pub(crate) const INFO_LIST_TIME: Duration = Duration::from_secs(2);

/// How long a continuous import waits before it retries the detailed lists, which include grants,
/// after they have failed. The delay is long because Garage logs each rejected call.
pub(crate) const INFO_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The number of entries per page when listing keys or buckets. Before version 2.5, Garage ignores
/// the requested limit and truncates its lists at this length.
pub(crate) const PAGE_ENTRIES: usize = 10_000;

/// The number of entries per page of a detailed list, which includes grants. These pages are
/// smaller because they are more expensive for Garage, and a page that times out is lost entirely.
pub(crate) const INFO_PAGE_ENTRIES: usize = 1000;

/// The timeout for one call to Garage. A continuous import also uses it for all pages of a list
/// together. If exceeded, Garage counts as unreachable.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The age at which a continuous import discards the state that it has read from Garage instead of
/// applying it, for example after the machine was suspended. The calls of a normal round end
/// sooner.
pub(crate) const STATE_AGE_MAX: Duration = Duration::from_secs(10);

/// The timeout for a whole round of a continuous import, including the requests to the Troupe node.
/// It is longer than the time that the node waits for a control-plane change to be chosen and
/// confirmed.
pub(crate) const ROUND_TIMEOUT: Duration =
    Duration::from_secs(CONTROL_COMMAND_S_MAX + CONTROL_CONFIRM_S + 10);

/// The lag behind Garage at which a continuous import raises an alarm. This is long enough for
/// Garage to restart.
pub const AGE_ALARM: Duration = Duration::from_secs(30);

/// The maximum number of concurrent calls to Garage. Each call keeps one of Garage's CPU cores
/// busy.
pub(crate) const CALLS_MAX: usize = 4;

/// The maximum number of new keys that a round of a continuous import reads before it reads the
/// grants of known keys. Further new keys are read in the time that remains.
pub(crate) const NEW_KEYS_AHEAD_MAX: usize = 16;

/// The maximum size of one response from Garage, of all pages of a list together, and of a request
/// to a Troupe node. This allows for about 100,000 keys. Exceeding the limit is an error.
pub const BODY_BYTES_MAX: usize = 32 << 20;

/// The maximum size of one bucket's CORS rules, as in S3. Garage accepts larger rules. The import
/// rejects such rules, but continues with the other buckets.
pub(crate) const CORS_BYTES_MAX: usize = 64 << 10;

/// The maximum number of import changes in one control-plane command (decree), which keeps the
/// command below one megabyte.
pub(crate) const DECREE_CHANGES_MAX: usize = 1000;

/// The maximum number of times that a one-off import reads Garage and applies the differences. The
/// import fails if differences remain after the last pass.
pub(crate) const IMPORT_PASSES_MAX: usize = 10;

/// The maximum number of bucket names that a note in the import report lists.
pub(crate) const NAMED_BUCKETS_MAX: usize = 10;

/// The maximum number of characters from a Garage response that an error message quotes.
pub(crate) const QUOTED_CHARS_MAX: usize = 200;
