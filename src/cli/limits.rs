//! How long the commands wait for a node on another machine.

use std::time::Duration;

/// For the connection, TLS included. Beyond it: exit code 3.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Between TCP keepalive probes. A call has no time limit, as a snapshot may take hours; these notice a machine that is gone.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
