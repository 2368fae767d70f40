//! The inputs and outputs of [`crate::core::AntiEntropyCore`].

use crate::catch_up::ShardView;
use crate::limits::Rate;
use crate::message::{AntiEntropyRequest, AntiEntropyResponse};
use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::Layout;
use troupe_shard::{RepairEnd, States, Transition, WriteError};

/// Identifies an outgoing request within one run of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct AskId(pub u64);

/// Identifies an incoming request. The shell chooses it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct IncomingId(pub u64);

/// Identifies a merge within one run of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct MergeId(pub u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MergeResult {
    /// The states are durable.
    Stored,
    /// Nothing was merged, because the disk is full.
    DiskFull,
    /// Any other failure. The states may not be durable.
    Failed,
}

impl From<Result<(), WriteError>> for MergeResult {
    fn from(result: Result<(), WriteError>) -> MergeResult {
        match result {
            Ok(()) => MergeResult::Stored,
            Err(WriteError::InsufficientStorage(_)) => MergeResult::DiskFull,
            Err(_) => MergeResult::Failed,
        }
    }
}

/// The inputs of [`crate::core::AntiEntropyCore`].
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it lives for one step")]
pub(crate) enum Event {
    /// Sent every [`troupe_base::limits::ANTI_ENTROPY_TICK_MS`], or more rarely while the core is
    /// idle.
    Tick,
    /// The live layout versions changed.
    Layout(AntiEntropyView),
    /// A link went up or down.
    Link {
        peer: NodeId,
        /// The link's new state.
        is_up: bool,
    },
    /// The result of [`Effect::Ask`].
    Answered {
        ask: AskId,
        /// The response; `None` if the request failed.
        answer: Option<AntiEntropyResponse>,
        /// Bytes of request and response together.
        bytes: u64,
    },
    /// A peer sent a request.
    Asked {
        /// Returned in [`Effect::Reply`].
        request: IncomingId,
        from: NodeId,
        question: AntiEntropyRequest,
    },
    /// The result of [`Effect::Merge`].
    Merged { merge: MergeId, result: MergeResult },
    /// The result of [`Effect::Remove`]: the shard's rows and clock are gone.
    Removed(ShardIndex),
    /// At least one shard has published a new [`troupe_shard::ReplicaStatus`].
    StatusChanged,
    /// A peer has voided the acknowledgements from before this node's data loss. Comparisons with
    /// it count from now on.
    Invalidated { peer: NodeId },
    /// An operator changed the rate limit.
    Rate(Rate),
    /// An operator requested comparisons ahead of schedule.
    CompareNow(CompareNow),
}

/// What the shell must do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// Send a request to a peer over the bulk link.
    Ask {
        /// Must be returned in [`Event::Answered`] within [`crate::AntiEntropyLimits::ask_ms`],
        /// even on failure.
        ask: AskId,
        peer: NodeId,
        question: AntiEntropyRequest,
    },
    /// Respond to a peer.
    Reply {
        /// The id from [`Event::Asked`].
        request: IncomingId,
        answer: AntiEntropyResponse,
    },
    /// Respond to a peer with the result of [`crate::respond`], at any later time. It waits for the
    /// disk, so it runs off the core's thread.
    Read {
        /// The id from [`Event::Asked`].
        request: IncomingId,
        question: AntiEntropyRequest,
    },
    /// Merge states through the shard, in one transaction or several, then report
    /// [`Event::Merged`].
    Merge {
        /// Returned in [`Event::Merged`].
        merge: MergeId,
        shard: ShardIndex,
        /// The peer that sent the states.
        from: NodeId,
        states: States,
    },
    /// Notify the shard that all differences from a peer are stored here. The shard raises its
    /// clock to what the peer had committed when the comparison began, and may close writer ids
    /// that have ended.
    RepairStored {
        shard: ShardIndex,
        /// What the comparison proves.
        end: RepairEnd,
    },
    /// Request a transition from the shard, after all earlier [`Effect::RepairStored`] and
    /// transitions for it.
    Transition {
        shard: ShardIndex,
        /// The request, which the shard may refuse.
        transition: Transition,
    },
    /// Remove every row of the shard in bounded batches, its clock last, then report
    /// [`Event::Removed`]. Only emitted once no live layout version assigns the shard to this node.
    /// It waits until the retired versions have drained.
    Remove { shard: ShardIndex },
}

/// Which shards to compare ahead of schedule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompareNow {
    /// Every shard.
    All,
    /// Shards that are being received or are recovering.
    Incomplete,
    /// Every shard, after aborting the running rounds.
    Restart,
}

/// The part of the layout that anti-entropy needs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct AntiEntropyView {
    /// The shards that any live version assigns to this node, with their replicas.
    pub shards: BTreeMap<ShardIndex, ShardView>,
    /// The newest version that all nodes acknowledged: none of their writes uses only older
    /// versions.
    pub acked: u64,
}

impl AntiEntropyView {
    /// The view of `layout` for those of `shards` that `node` holds.
    pub(crate) fn of(
        layout: &Layout,
        node: NodeId,
        shards: impl IntoIterator<Item = ShardIndex>,
    ) -> AntiEntropyView {
        let common = ShardView {
            sets: Vec::new(),
            comparing_all: layout.comparing_all(),
            never_read: layout.never_read(),
            skipped: layout.skipped(),
        };
        let view = |shard| {
            let sets = layout.live_replicas(shard).into_iter();
            let sets = sets.map(|(version, nodes)| (version, nodes.iter().copied().collect()));
            let view = ShardView {
                sets: sets.collect(),
                ..common.clone()
            };
            (shard, view)
        };

        let held = shards
            .into_iter()
            .filter(|shard| layout.is_replica(node, *shard));
        let acked = layout
            .sync_version()
            .unwrap_or_else(|| layout.oldest_live());
        AntiEntropyView {
            shards: held.map(view).collect(),
            acked,
        }
    }
}
