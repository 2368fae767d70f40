//! The bounds of importing and following.

use std::time::Duration;
use troupe_base::limits::{CONTROL_COMMAND_S_MAX, CONTROL_CONFIRM_S};

/// From the start of one round of a follower to the start of the next.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_secs(2);

/// How long a round asks for keys and buckets. The next round asks for the rest. A revocation that
/// one round just misses takes two.
pub(crate) const ROUND_CALLS_TIME: Duration = Duration::from_secs(3);

/// How long an import reads one list, with all its pages. Beyond it, the import fails.
pub(crate) const IMPORT_LIST_TIME: Duration = Duration::from_secs(60);

/// How long a round reads a list with grants. It asks for the rest one by one.
pub(crate) const INFO_LIST_TIME: Duration = Duration::from_secs(2);

/// The wait until a follower tries the lists with grants again. Garage logs each refusal.
pub(crate) const INFO_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The entries of a page. Before 2.5, Garage ignores the limit, and cuts its lists at this length.
pub(crate) const PAGE_ENTRIES: usize = 10_000;

/// The entries of a page with grants. They cost Garage more, and a page that is late is lost whole.
pub(crate) const INFO_PAGE_ENTRIES: usize = 1000;

/// The wait for one answer of Garage, and a follower's for a whole list. Beyond it, Garage counts
/// as unreachable.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The age at which a follower drops what it has read, as after a suspension. The calls of a round
/// end sooner.
pub(crate) const STATE_AGE_MAX: Duration = Duration::from_secs(10);

/// A follower's wait for a round, or for its node. It is longer than the node's wait for a
/// change to be chosen and confirmed.
pub(crate) const ROUND_TIMEOUT: Duration =
    Duration::from_secs(CONTROL_COMMAND_S_MAX + CONTROL_CONFIRM_S + 10);

/// The age that raises an alarm. It allows for a restart of Garage.
pub const AGE_ALARM: Duration = Duration::from_secs(30);

/// Calls to Garage at a time. Each keeps one of its cores busy.
pub(crate) const CALLS_MAX: usize = 4;

/// New keys that a round reads before the grants of the known ones. The others get the time that is
/// left.
pub(crate) const NEW_KEYS_AHEAD_MAX: usize = 16;

/// Bytes of an answer of Garage, of all pages of a list, and of a request to a node: about 100,000
/// keys. A longer one is an error.
pub const BODY_BYTES_MAX: usize = 32 << 20;

/// Bytes of one bucket's CORS rules, as in S3. Garage takes more, which are refused for that bucket
/// alone.
pub(crate) const CORS_BYTES_MAX: usize = 64 << 10;

/// Changes in one decree, which keeps it under a megabyte.
pub(crate) const DECREE_CHANGES_MAX: usize = 1000;

/// How often an import reads Garage before it gives up on finding no difference.
pub(crate) const IMPORT_PASSES_MAX: usize = 10;

/// Buckets that a note names.
pub(crate) const NAMED_BUCKETS_MAX: usize = 10;

/// Characters of a text from Garage that a message repeats.
pub(crate) const QUOTED_CHARS_MAX: usize = 200;
