use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use troupe_base::format::FormatRange;
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    DUPLICATES_REPORTED_MAX, LINK_ROUND_TRIP_MS_MAX, LINK_ROUND_TRIPS, LOCATION_BYTES_MAX,
    PING_TIMEOUT_MS, TRANSFER_MS_DEFAULT,
};
use troupe_base::probation::{Probation, RecentHealth};

/// One of the two connections to a peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Link {
    /// The connection for requests that a client is waiting for.
    Request,
    /// The connection for large background transfers. It is separate so that these transfers never
    /// delay client requests.
    Bulk,
}

impl Link {
    pub const ALL: [Link; 2] = [Link::Request, Link::Bulk];
}

/// The configurable timeouts of all links.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkTimeouts {
    /// How long a peer may stay silent after a ping before the link is closed. See
    /// [`PING_TIMEOUT_MS`].
    pub ping: Duration,
    /// The longest time that a request may spend in queues and in transit on a working link, in
    /// addition to its deadline. See [`TRANSFER_MS_DEFAULT`].
    pub transfer: Duration,
}

impl Default for LinkTimeouts {
    fn default() -> LinkTimeouts {
        LinkTimeouts {
            ping: Duration::from_millis(PING_TIMEOUT_MS),
            transfer: Duration::from_millis(TRANSFER_MS_DEFAULT),
        }
    }
}

/// The identity of a node's store and the position of its newest commit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Environment {
    /// A random number, generated when the store is created.
    pub id: u64,
    /// The sequence number of the store's newest commit. It increases with every commit, and
    /// decreases only if an older image of the store was restored.
    pub sequence: u64,
}

/// The state of a peer and of the request link to it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LinkState {
    /// Whether the request link is up.
    pub is_up: bool,
    /// Whether the peer is suspected to be down, because nothing has arrived for
    /// [`troupe_base::limits::LINK_SUSPECT_MS`] after a ping.
    pub is_suspected: bool,
    /// Tracks the link's recent failures. A failure is a loss of the link while the peer's process
    /// kept running, so a restart of the peer does not count.
    pub probation: Probation,
    /// Whether the link currently has a send backlog. Becomes false again once the backlog has
    /// lasted for [`LinkTimeouts::transfer`].
    pub is_backlogged: bool,
    /// The peer's address as `host:port`: the address that the peer advertises or, if it advertises
    /// none, the address that was observed for it.
    pub addr: Option<String>,
    /// The smoothed ping round-trip time in microseconds. `None` before the first pong.
    pub round_trip_us: Option<u64>,
    /// The shortest ping round-trip time on the current connection, in microseconds. Unlike the
    /// smoothed time, it does not grow under load.
    pub least_round_trip_us: Option<u64>,
    /// When the latest pong arrived.
    pub answered_at: Option<Instant>,
    /// The 95th percentile of the peer's recent response times in microseconds, used to decide when
    /// to send a hedged request. `None` before the first response.
    pub answer_p95_us: Option<u64>,
    /// The total size in bytes of the frames sent to the peer over both links since this node
    /// started. The value may lag by a second or two.
    pub sent_bytes: u64,
    /// The total size in bytes of the frames received from the peer over both links since this node
    /// started. The value may lag by a second or two.
    pub received_bytes: u64,
    /// The peer's boot number, which increases with each of its starts. 0 before the first contact.
    pub boot: u64,
    /// The format versions that the peer's build supports. `None` before the first contact.
    pub build: Option<FormatRange>,
    /// The health that the peer reported in its latest ping.
    pub condition: NodeCondition,
}

impl LinkState {
    /// Returns whether the link is up and has no recent failures.
    pub fn is_steady(&self, now: Instant) -> bool {
        self.is_up && self.probation.failures(now) == 0
    }

    /// Returns the time that a fixed timeout for a small request should add for this link's
    /// latency: [`LINK_ROUND_TRIPS`] times the smoothed round-trip time.
    pub fn transit(&self) -> Duration {
        let round_trip = Duration::from_micros(self.round_trip_us.unwrap_or(0));
        round_trip.min(Duration::from_millis(LINK_ROUND_TRIP_MS_MAX)) * LINK_ROUND_TRIPS
    }
}

/// Whether a node's disk accepts writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum DiskState {
    /// The disk accepts writes, as far as the node knows.
    #[default]
    Writable,
    /// The disk is full. Writes that need more space are rejected, while deletions and reads
    /// continue.
    Full,
    /// The disk has stalled: no write has completed for several seconds.
    Stuck,
    /// The store's files were removed, replaced or moved while the node has them open. All writes
    /// are rejected, and reads continue.
    StoreMissing,
}

/// A report that two running processes use the same node key, for example because a node's
/// directory was copied.
#[derive(
    thiserror::Error, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize,
)]
#[error(
    "node {node} runs twice, at {older} and at {newer}: one of them is a copy. The later one, at {newer}, ends"
)]
pub struct Duplicate {
    /// The node id that both processes use.
    pub node: NodeId,
    /// The network location of the process that has run longer. This process keeps running.
    pub older: String,
    /// The network location of the process that started later. This process exits.
    pub newer: String,
}

/// The health that a node reports to its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeCondition {
    pub disk: DiskState,
    /// The duplicate nodes (second processes with a running node's key) that tried to connect to
    /// the reporting node in the last few minutes.
    pub duplicates: Vec<Duplicate>,
    pub health: RecentHealth,
}

impl NodeCondition {
    /// Drops the entries of `duplicates` that exceed the limits on length and count. A correct node
    /// never sends such entries.
    pub(crate) fn truncate(&mut self) {
        self.duplicates.retain(|duplicate| {
            duplicate.older.len() <= LOCATION_BYTES_MAX
                && duplicate.newer.len() <= LOCATION_BYTES_MAX
        });
        self.duplicates.truncate(DUPLICATES_REPORTED_MAX);
    }
}
