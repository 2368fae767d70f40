use super::{
    BatchId, Fence, Moment, PeerSide, PollId, Register, RequestId, Staged, States, Transition,
    Watched, WriteError,
};
use std::collections::BTreeSet;
use troupe_base::ids::{NodeId, WriterId};
use troupe_causality::Context;
use troupe_control::layout::ReplicaSet;
use troupe_store::committer::PersistError;
use troupe_store::{SequenceNumber, Write};

/// An input event of the shard's state machine, passed to [`super::ShardCore::step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// Submits the write, merge or removal that was just staged. Its changes are stored atomically.
    Submit {
        request: RequestId,
        /// The result of staging, which contains the new item states.
        staged: Staged,
    },
    /// Stores the shard's metadata row and register in a batch of their own. Does nothing unless
    /// [`super::ShardCore::has_row_to_store`] is true.
    StoreRow,
    /// The committer has committed or rejected a batch. These events arrive in the order in which
    /// the batches were sent to the committer.
    Persisted {
        batch: BatchId,
        /// `Ok` if the batch is durable on this node.
        result: Result<(), PersistError>,
    },
    /// Another replica has responded to a batch that was sent to it, or the request to that replica
    /// has failed.
    PeerAnswered {
        batch: BatchId,
        peer: NodeId,
        /// Whether the peer has confirmed that it stored the batch durably.
        durable: bool,
    },
    /// Another replica has lost data. Its acknowledgements no longer count for the batches that are
    /// still waiting for their quorum.
    PeerLostData { peer: NodeId },
    /// An anti-entropy repair has finished, and everything that it fetched is stored locally.
    RepairStored(RepairEnd),
    /// A notification that may change the replica's sync state.
    Transition(Transition),
    /// A salvage or a recount has found that rows of the shard are missing. The replica resets its
    /// shard clock, which would make the missing values look deleted, and must then be repaired
    /// from every other replica.
    Distrusted,
    /// A pass of tombstone collection has finished this shard. Raises the collection horizon, so
    /// that the next pass may remove more tombstones ([`super::Removal::Collected`]).
    AllowCollection {
        /// The new collection horizon: the sequence number up to which this replica's tombstones
        /// may be removed.
        upto: SequenceNumber,
        /// Whether this node is the shard's only replica in all live layout versions.
        is_sole_replica: bool,
    },
    /// Some tombstones are old enough to collect, but the shard clock does not yet cover the
    /// conditional writes up to `time`. Lets the clock advance based on a majority of `read_set`
    /// instead of all replicas. May be sent only to an in-sync replica.
    TombstonesOverdue { time: u64, read_set: ReplicaSet },
    /// The last row of a shard that this node is dropping has been removed.
    Removed,
    /// The timer of [`super::Effect::ScheduleTick`] has fired.
    Tick,
    /// Registers a poller, which is then woken by every commit to the item or range that it
    /// watches.
    Subscribe {
        poll: PollId,
        /// The item or key range that the poller watches.
        watched: Watched,
    },
    /// Removes a poller.
    Unsubscribe { poll: PollId },
}

/// The result of a completed anti-entropy repair of one shard with one peer. Both replicas now have
/// every value that either had when the repair began, or a newer value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairEnd {
    /// The [`Moment`] of this replica's shard clock when the repair began.
    pub began: Moment,
    /// The state of the peer when the repair began.
    pub side: PeerSide,
    /// All other replicas of the shard, in every live layout version.
    pub others: BTreeSet<NodeId>,
    /// The writer ids whose values the repair may have missed, because the values were in flight to
    /// or from either replica.
    pub in_progress: BTreeSet<WriterId>,
    /// Whether `side` comes from a response to this replica's own request, rather than from a
    /// request of the peer. Only a response helps to close writer ids, because a peer's request may
    /// have been sent before a writer id ended.
    pub is_answer: bool,
    /// The peer's shard clock when the repair began, if this replica requested it. This replica now
    /// has everything that this clock covers.
    pub clock: Context,
    /// The peer's Paxos register if this replica requested it, and an empty register otherwise.
    pub register: Register,
}

/// An action that [`super::ShardCore::step`] asks its caller to perform. Effects must be executed
/// in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Commit `writes` atomically. Batches must reach the committer in the order of these effects.
    Persist {
        /// The id of the batch, to be passed back in [`super::Event::Persisted`].
        batch: BatchId,
        /// The fencing token of the batch. The shard increases the token after a batch is rejected.
        /// The committer rejects all later batches with the old token, because their items build on
        /// state that was never stored.
        fence: Fence,
        writes: Vec<Write>,
    },
    /// Send the complete new item states to the other replicas, in one message per replica. This
    /// may happen before the batch is durable locally, because dots that are lost in a crash are
    /// never minted again.
    SendMerge {
        /// The id of the batch, to be passed back in one [`super::Event::PeerAnswered`] per
        /// replica.
        batch: BatchId,
        peers: Vec<NodeId>,
        /// The item states of the batch, and the shard clock that restores their full contexts.
        states: States,
    },
    /// Respond to a request. Success is reported only once the change is durable on a quorum that
    /// includes this node.
    Answer {
        request: RequestId,
        result: Result<(), WriteError>,
    },
    /// Deliver [`super::Event::Tick`] after [`troupe_base::limits::PEER_TICK_MS`]. At most one tick
    /// is pending at a time, and a tick is scheduled only while the shard is waiting for another
    /// replica.
    ScheduleTick,
    /// Notify a poller that it should read again. Emitted only after the commit that the read will
    /// see.
    Wake { poll: PollId },
}
