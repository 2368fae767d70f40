//! Timeouts, retry limits and thresholds of the commands.

use std::time::Duration;

/// The timeout for connecting to a node, including the TLS handshake. If exceeded, the command
/// exits with code 3.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How many times a call is sent while the node closes the connection without reading the call.
/// After the last attempt, the command exits with code 3.
pub(super) const SEND_ATTEMPTS_MAX: usize = 3;

/// The delay before each liveness probe while a call waits for its response. It is also the timeout
/// of each probe.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The number of consecutive failed liveness probes after which a call fails with exit code 3. For
/// a node that does not respond, this takes 20 seconds.
pub(super) const PROBES_MISSED_MAX: u32 = 2;

/// The minimum timeout of `troupe healthcheck --wait`. A single check needs this long, because the
/// node itself waits one second for an unresponsive peer.
pub(super) const HEALTH_WAIT_MIN: Duration = Duration::from_secs(2);

/// The lifetime of an import's temporary access key. A running import renews the key, so this is
/// how long the key stays valid if the import is killed. It exceeds the clock skew that signatures
/// allow.
pub(super) const IMPORT_KEY_LIFE: Duration = Duration::from_secs(3600);

/// How often an import prints its progress in a large bucket.
pub(super) const IMPORT_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The interval at which an import polls while it waits for Garage's index or for a permission to
/// take effect.
pub(super) const IMPORT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How many times an import checks whether Garage's index has caught up with its writes. If the
/// index still lags, the import copies the items anyway, but does not advise switching to Troupe.
pub(super) const GARAGE_INDEX_CHECKS_MAX: u32 = 25;

/// How many times an import checks whether the node at `--k2v` accepts the import's temporary key.
/// If the node still denies access, the import fails, because the node may belong to a different
/// cluster.
pub(super) const GRANT_CHECKS_MAX: u32 = 50;

/// `troupe status` suggests setting leader zones if the round-trip time to a zone exceeds this
/// multiple of the round-trip time to a majority of the replicas, plus `FAR_ZONE_MARGIN_MS`. For a
/// smaller difference, moving the leaders would gain too little. The margin is needed because a
/// busy machine delays pings by tens of milliseconds.
pub(super) const FAR_ZONE_FACTOR: u64 = 3;
pub(super) const FAR_ZONE_MARGIN_MS: u64 = 30;
