use super::command::{Command, ControlError};
use super::message::Envelope;
use super::rows::Row;
use super::snapshot::ControlSnapshot;
use super::status::ControlStatus;
use crate::layout::{Incarnation, LayoutsInUse, ShardSet};
use std::sync::Arc;
use troupe_base::format::FormatVersion;
use troupe_base::ids::NodeId;
use troupe_store::committer::PersistError;

/// A node-local id that matches the core's response to the caller that submitted a command.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId(pub u64);

/// An input to the control plane's state machine, `ControlCore`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    Start {
        /// 32 random bytes, used as the key that seals causality tokens if the cluster has no such
        /// key yet.
        token_key: [u8; 32],
        /// The node's incarnation, which changes after a data loss.
        incarnation: Incarnation,
        /// Whether peers are configured. If so, a new node must contact them before it may assume
        /// that no cluster exists yet.
        has_peers: bool,
    },
    /// Every configured peer address leads to this node itself, so there are no peers to wait for.
    PeersAreSelf,
    /// A caller submits a command.
    Command {
        request: RequestId,
        command: Command,
    },
    /// The rows of the last [`Effect::Persist`] are durable.
    Persisted,
    /// The last [`Effect::Persist`] failed. Depending on the error, its rows may or may not be
    /// stored.
    PersistFailed(PersistError),
    /// A message from a peer arrived.
    Received { from: NodeId, envelope: Envelope },
    /// The connection to a peer came up or went down.
    Link {
        /// The peer at the other end.
        peer: NodeId,
        /// Whether the connection is now up.
        is_up: bool,
    },
    /// A periodic timer tick, which drives retries, timeouts and digest exchanges.
    Tick {
        /// Milliseconds since the node started, by a monotonic clock.
        uptime_ms: u64,
    },
    /// The older layouts that this node's requests still use.
    LayoutsInUse(LayoutsInUse),
    /// Reports whether this node still has all data that it ever stored, that is, whether no data
    /// loss is suspected. The core assumes `true` until told otherwise.
    DataIntact(bool),
    /// A peer has rejected this node because this node was removed from the layout.
    TurnedAway,
    /// An operator has told this node to stop recovering the Paxos promises that it lost with its
    /// disk, and to vote again with the replies received so far.
    PromisesLost,
    /// This node has fetched all data of `shards` from the replicas in older layout versions.
    Synced {
        /// The [`crate::layout::Layout::sync_version`] for which the shards were synced.
        version: u64,
        shards: ShardSet,
    },
}

/// An I/O action that the state machine asks the control-plane actor to perform. Effects must be
/// run in order.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Write these rows durably and atomically, then report [`Event::Persisted`] or
    /// [`Event::PersistFailed`]. The core emits no further `Persist` until it receives that report.
    Persist {
        /// The new rows, each replacing the row with the same key.
        rows: Vec<Row>,
        /// Whether any row is new or longer than the row that it replaces. A full store rejects
        /// only such writes.
        grows: bool,
        /// The format version to which the store must be raised for this write. `None` if the store
        /// is known to have the required version.
        raise_to: Option<FormatVersion>,
    },
    /// Use this snapshot for all later requests. Everything in it is durable.
    Publish(Arc<ControlSnapshot>),
    /// Respond to the caller of a command. `Ok` means that the change is durable and published on
    /// this node and, if it needed consensus, on a majority of the voters.
    Answer {
        request: RequestId,
        result: Result<(), ControlError>,
    },
    /// Send a message to a peer, without any guarantee of delivery. All local state that the
    /// message reports is already durable.
    Send { to: NodeId, envelope: Envelope },
    /// Publish this node's status.
    Report(ControlStatus),
}
