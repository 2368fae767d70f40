//! How long the commands wait for other machines, and what they call far.

use std::time::Duration;

/// The time to connect, TLS included. After that: exit code 3.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// While a call waits: the pause before each probe of the node, and the time for its answer.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Unanswered probes in a row after which a call fails with exit code 3: after 20 seconds of
/// silence.
pub(super) const PROBES_MISSED_MAX: u32 = 2;

/// The least time that `troupe healthcheck --wait` gives a node, which itself waits a second for a
/// silent peer.
pub(super) const HEALTH_WAIT_MIN: Duration = Duration::from_secs(2);

/// How long the key of a killed import stays valid. It exceeds the clock skew that signatures
/// allow.
pub(super) const IMPORT_KEY_LIFE: Duration = Duration::from_secs(3600);

/// How often an import prints its progress in a large bucket.
pub(super) const IMPORT_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The pause between two checks of something that an import waits for.
pub(super) const IMPORT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Checks whether Garage's index has caught up. After that the import copies, but does not advise
/// to switch.
pub(super) const GARAGE_INDEX_CHECKS_MAX: u32 = 25;

/// Checks whether the import's grant has reached a node. After that the import fails: the node may
/// be of another cluster.
pub(super) const GRANT_CHECKS_MAX: u32 = 50;

/// `troupe status` calls a zone far if its round trip is this many times that to a majority, plus
/// the margin. Nearer leaders would gain too little, and a busy machine delays pings by tens of
/// milliseconds.
pub(super) const FAR_ZONE_FACTOR: u64 = 3;
pub(super) const FAR_ZONE_MARGIN_MS: u64 = 30;
