//! How long the commands wait for a node on another machine.

use std::time::Duration;

/// The time to connect, TLS included. After that: exit code 3.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between TCP keepalive probes, which detect a vanished machine. A call itself has no time limit, because
/// a snapshot may take hours.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
