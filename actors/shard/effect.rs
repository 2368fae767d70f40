use super::{BatchId, Fence, PollId, RequestId, States, WriteError};
use troupe_base::ids::NodeId;
use troupe_store::Write;

/// An output of [`super::ShardCore::step`]. The shell runs effects in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Store the writes in one transaction. Batches reach the lane in the order of these effects.
    Persist {
        /// Comes back in [`super::Event::Persisted`].
        batch: BatchId,
        /// Raised whenever a batch is refused. The lane then refuses every batch with an older fence, because its items
        /// build on state that was never stored.
        fence: Fence,
        /// The writes.
        writes: Vec<Write>,
    },
    /// Send the whole new states to the other replicas, in one message each. This may run before the batch is durable
    /// here: dots that a crash loses are never minted again.
    SendMerge {
        /// Comes back in [`super::Event::PeerAnswered`], once for each replica.
        batch: BatchId,
        /// The receivers.
        peers: Vec<NodeId>,
        /// The items of the batch, and the clock to fill them with.
        states: States,
    },
    /// Answer a request. Success is reported only once the quorum, this node included, is durable.
    Answer {
        /// The request.
        request: RequestId,
        /// The answer.
        outcome: Result<(), WriteError>,
    },
    /// Send [`super::Event::Tick`] in [`troupe_base::limits::PEER_TICK_MS`]. At most one tick is pending, and it is scheduled
    /// only while the shard waits for another replica.
    ScheduleTick,
    /// Notify a poller that it should read again. Emitted only after the commit that the read will see.
    Wake {
        /// The poller.
        poll: PollId,
    },
}
