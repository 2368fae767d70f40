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

/// An input of [`super::ShardCore::step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The write, merge or removal that was just staged takes effect. All of it is stored in one
    /// transaction, or none.
    Submit {
        request: RequestId,
        /// The new states.
        staged: Staged,
    },
    /// Store the shard's row in a batch of its own. Does nothing unless
    /// [`super::ShardCore::has_row_to_store`].
    StoreRow,
    /// The committer has finished a batch. Batches finish in the order in which they were handed
    /// over.
    Persisted {
        batch: BatchId,
        /// Whether it is durable here.
        result: Result<(), PersistError>,
    },
    /// Another replica has finished a batch.
    PeerAnswered {
        batch: BatchId,
        peer: NodeId,
        /// Whether it is durable there.
        durable: bool,
    },
    /// Another replica has lost data. Its acknowledgements of batches that are not answered yet no
    /// longer count.
    PeerLostData { peer: NodeId },
    /// Everything that a round of anti-entropy brought is stored here.
    RepairStored(RepairEnd),
    /// A report that may change whether this replica is complete.
    Transition(Transition),
    /// A salvage or a recount found that rows of the shard are missing. The replica drops its
    /// clock, which would declare the missing values dead, and has to be compared with every other
    /// replica.
    Distrusted,
    /// A pass of tombstone collection has ended. The next pass may remove more
    /// ([`super::Removal::Collected`]).
    AllowCollection {
        /// Tombstones that this replica stored up to this serial number may be collected.
        upto: SequenceNumber,
        /// Whether no other node holds the shard in any live layout version.
        is_sole_replica: bool,
    },
    /// Tombstones have outlived their delay, and wait for the clock to cover the conditional writes
    /// up to `time`. Only for a complete replica.
    TombstonesOverdue { time: u64, read_set: ReplicaSet },
    /// The last row of a shard that this node is dropping has been removed.
    Removed,
    /// The timer of [`super::Effect::ScheduleTick`] has fired.
    Tick,
    /// A poller wants to be woken by every matching commit from now on.
    Subscribe {
        poll: PollId,
        /// The item or range that it watches.
        watched: Watched,
    },
    /// A poller has left.
    Unsubscribe { poll: PollId },
}

/// The result of a round of anti-entropy: both replicas hold the values that either held when the
/// round began, or newer ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairEnd {
    /// This replica's [`Moment`] when the round began.
    pub began: Moment,
    /// The other replica when the round began.
    pub side: PeerSide,
    /// All other replicas of the shard, in every live layout version.
    pub others: BTreeSet<NodeId>,
    /// The writer ids of which the comparison missed values, because those were on their way to or
    /// from either replica.
    pub in_progress: BTreeSet<WriterId>,
    /// Whether `side` comes from an answer to this replica's request. A request of the other
    /// replica may predate the end of a writer id that this replica knows of by now.
    pub is_answer: bool,
    /// The other replica's clock when the round began, if this replica asked for it. This replica
    /// now has everything that it covers.
    pub clock: Context,
    /// The other replica's register, if this replica asked for it. Otherwise an empty one.
    pub register: Register,
}

/// An output of [`super::ShardCore::step`]. The shell runs effects in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Store the writes in one transaction. Batches reach the committer in the order of these
    /// effects.
    Persist {
        /// Comes back in [`super::Event::Persisted`].
        batch: BatchId,
        /// Raised whenever a batch is refused. The committer then refuses every batch with an older
        /// fence, because its items build on state that was never stored.
        fence: Fence,
        writes: Vec<Write>,
    },
    /// Send the whole new states to the other replicas, in one message each. This may run before
    /// the batch is durable here: dots that a crash loses are never minted again.
    SendMerge {
        /// Comes back in [`super::Event::PeerAnswered`], once for each replica.
        batch: BatchId,
        peers: Vec<NodeId>,
        /// The items of the batch, and the clock to fill them with.
        states: States,
    },
    /// Answer a request. Success is reported only once the quorum, this node included, is durable.
    Answer {
        request: RequestId,
        result: Result<(), WriteError>,
    },
    /// Send [`super::Event::Tick`] in [`troupe_base::limits::PEER_TICK_MS`]. At most one tick is
    /// pending, and it is scheduled only while the shard waits for another replica.
    ScheduleTick,
    /// Notify a poller that it should read again. Emitted only after the commit that the read will
    /// see.
    Wake { poll: PollId },
}
