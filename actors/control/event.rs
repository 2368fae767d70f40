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

/// Identifies one command between the core and the caller that waits for its answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId(pub u64);

/// An input of the control plane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    Start {
        /// 32 random bytes, used as the token key if the cluster has none yet.
        token_key: [u8; 32],
        /// The node's incarnation, which changes after a data loss.
        incarnation: Incarnation,
        /// Whether the node must ask peers before it may assume that there is no cluster yet.
        has_peers: bool,
    },
    /// Every configured peer has turned out to be this node itself, so it has no peers to ask.
    PeersAreSelf,
    /// A caller submits a command.
    Command {
        request: RequestId,
        command: Command,
    },
    /// The rows of the last [`Effect::Persist`] are durable.
    Persisted,
    /// The rows of the last [`Effect::Persist`] are not known to be stored.
    PersistFailed(PersistError),
    /// A message from a peer arrived.
    Received { from: NodeId, envelope: Envelope },
    /// A link came up or went down.
    Link {
        /// The peer at the other end.
        peer: NodeId,
        /// The link's new state.
        is_up: bool,
    },
    /// Time passes.
    Tick {
        /// Milliseconds since the node started, by a clock that never goes back.
        uptime_ms: u64,
    },
    /// The older layouts that this node's requests still use.
    LayoutsInUse(LayoutsInUse),
    /// Whether this node still has everything that it ever stored. The default is `true`.
    DataIntact(bool),
    /// A peer has refused this node because it was removed from the layout.
    TurnedAway,
    /// An operator ends the recovery of promises that this node lost with its disk.
    PromisesLost,
    /// This node holds all data of these shards that the replicas of older layout versions hold.
    Synced {
        /// The [`crate::layout::Layout::sync_version`] for which they were compared.
        version: u64,
        shards: ShardSet,
    },
}

/// An action for the shell. Effects run in order.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Make these rows durable in one transaction, then report [`Event::Persisted`] or
    /// [`Event::PersistFailed`]. Until then there is no other `Persist`.
    Persist {
        /// The new rows, each replacing the row with the same key.
        rows: Vec<Row>,
        /// Whether a row is new or longer than the one it replaces. A full store refuses only such
        /// changes.
        grows: bool,
        /// The format version to which the store must be raised first, if it may have an older one.
        raise_to: Option<FormatVersion>,
    },
    /// Use this snapshot for all later requests. Everything in it is durable.
    Publish(Arc<ControlSnapshot>),
    /// Answer the caller. `Ok` means that the change is durable and published here and on a
    /// majority of the voters.
    Answer {
        request: RequestId,
        result: Result<(), ControlError>,
    },
    /// Send a message, which may be lost. Any local rows that it describes are durable.
    Send { to: NodeId, envelope: Envelope },
    /// Publish this node's status.
    Report(ControlStatus),
}
