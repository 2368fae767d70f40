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
    /// Requests that a client waits for.
    Request,
    /// Large background transfers, kept apart so that they never delay requests.
    Bulk,
}

impl Link {
    pub const ALL: [Link; 2] = [Link::Request, Link::Bulk];
}

/// The configurable timeouts of all links.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkTimeouts {
    /// See [`PING_TIMEOUT_MS`].
    pub ping: Duration,
    /// See [`TRANSFER_MS_DEFAULT`].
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

/// One store of a node: its random id and its newest commit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Environment {
    /// A random number, generated when the store is created.
    pub id: u64,
    /// Its commit sequence. It increases with every commit, and decreases only if an older image of
    /// the store was restored.
    pub sequence: u64,
}

/// The state of a peer and of the request link to it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LinkState {
    /// Whether the request link is up.
    pub is_up: bool,
    /// Whether nothing has arrived after a ping for [`troupe_base::limits::LINK_SUSPECT_MS`].
    pub is_suspected: bool,
    /// Its failures are the losses of links to a process that kept running.
    pub probation: Probation,
    /// Whether the link has had a backlog, for less than [`LinkTimeouts::transfer`].
    pub is_backlogged: bool,
    /// The peer's address as `host:port`. It is the one that the peer advertises, or else the one
    /// at which it is seen.
    pub addr: Option<String>,
    /// The smoothed ping round-trip time in microseconds. `None` before the first pong.
    pub round_trip_us: Option<u64>,
    /// The shortest one on the present link. Unlike the smoothed time, it does not grow under load.
    pub least_round_trip_us: Option<u64>,
    /// When the latest pong arrived.
    pub answered_at: Option<Instant>,
    /// The 95th percentile of recent response times in microseconds, for hedging. `None` before the
    /// first answer.
    pub answer_p95_us: Option<u64>,
    /// Bytes of frames sent to the peer over both links since this node started, as of a second or
    /// two ago.
    pub sent_bytes: u64,
    /// The same for received frames.
    pub received_bytes: u64,
    /// The peer's boot number, which increases with each of its starts. 0 before the first contact.
    pub boot: u64,
    /// The format versions that the peer's program supports. `None` before the first contact.
    pub build: Option<FormatRange>,
    /// The health that the peer reported in its latest ping.
    pub condition: NodeCondition,
}

impl LinkState {
    /// Whether the link is up, and has not been lost lately.
    pub fn is_steady(&self, now: Instant) -> bool {
        self.is_up && self.probation.failures(now) == 0
    }

    /// What a plain timeout for a small request should add for this link: [`LINK_ROUND_TRIPS`] of
    /// its round trips.
    pub fn transit(&self) -> Duration {
        let round_trip = Duration::from_micros(self.round_trip_us.unwrap_or(0));
        round_trip.min(Duration::from_millis(LINK_ROUND_TRIP_MS_MAX)) * LINK_ROUND_TRIPS
    }
}

/// Whether a node's disk accepts writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum DiskState {
    /// It does, as far as the node knows.
    #[default]
    Writable,
    /// The disk is full: growing writes are refused, deletions and reads continue.
    Full,
    /// It has answered no write for seconds.
    Stuck,
    /// The store's files were removed, replaced or moved while the node has them open. All writes
    /// are rejected, and reads continue.
    StoreMissing,
}

/// Two running processes with the same node key, for example after its folder was copied.
#[derive(
    thiserror::Error, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize,
)]
#[error(
    "node {node} runs twice, at {older} and at {newer}: one of them is a copy. The later one, at {newer}, ends"
)]
pub struct Duplicate {
    /// The node that both claim to be.
    pub node: NodeId,
    /// The location of the process that has run longer. It keeps running.
    pub older: String,
    /// The location of the other process. It exits.
    pub newer: String,
}

/// The health that a node reports to its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeCondition {
    pub disk: DiskState,
    /// The duplicate nodes that tried to connect to it in the last minutes.
    pub duplicates: Vec<Duplicate>,
    pub health: RecentHealth,
}

impl NodeCondition {
    /// Drops entries that exceed the limits, which a correct node never sends.
    pub(crate) fn truncate(&mut self) {
        self.duplicates.retain(|duplicate| {
            duplicate.older.len() <= LOCATION_BYTES_MAX
                && duplicate.newer.len() <= LOCATION_BYTES_MAX
        });
        self.duplicates.truncate(DUPLICATES_REPORTED_MAX);
    }
}
