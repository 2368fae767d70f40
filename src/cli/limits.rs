//! How long the commands wait for other machines.

use std::time::Duration;

/// The time to connect, TLS included. After that: exit code 3.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between TCP keepalive probes, which detect a vanished machine. A call itself has no time limit, because
/// a snapshot may take hours.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// How long the key of a killed import stays valid. It exceeds the clock skew that signatures allow.
pub(super) const IMPORT_KEY_LIFE: Duration = Duration::from_secs(3600);

/// How often an import prints its progress in a large bucket.
pub(super) const IMPORT_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The pause between two checks of something that an import waits for.
pub(super) const IMPORT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Checks whether Garage's index has caught up. After that the import copies, but does not advise to switch.
pub(super) const GARAGE_INDEX_CHECKS_MAX: u32 = 25;

/// Checks whether the import's grant has reached a node. After that the import fails: the node may be of another cluster.
pub(super) const GRANT_CHECKS_MAX: u32 = 50;

/// The newest revocations that `troupe key info` lists. Its JSON has all of them.
pub(super) const REVOCATIONS_SHOWN_MAX: usize = 20;
