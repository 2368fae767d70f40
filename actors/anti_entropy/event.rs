//! The inputs and outputs of [`crate::core::AntiEntropyCore`].

use crate::catch_up::ShardView;
use crate::limits::Rate;
use crate::message::{AntiEntropyRequest, AntiEntropyResponse};
use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::Layout;
use troupe_shard::{RepairEnd, States, Transition, WriteError};

/// The id of a request that this node sends to a peer. It is unique within one run of the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct AskId(pub u64);

/// The id of a request that a peer has sent to this node. The actor assigns it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct IncomingId(pub u64);

/// The id of a merge of item states into a local shard. It is unique within one run of the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct MergeId(pub u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MergeResult {
    /// The item states were merged and are durable.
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
    /// A timer tick. Sent every [`troupe_base::limits::ANTI_ENTROPY_TICK_MS`], or less often while
    /// the core is idle.
    Tick,
    /// The live layout versions changed.
    Layout(AntiEntropyView),
    /// The link to a peer went up or down.
    Link {
        peer: NodeId,
        /// Whether the link is now up.
        is_up: bool,
    },
    /// The request that an [`Effect::Ask`] sent has received a response or has failed.
    Answered {
        ask: AskId,
        /// The response; `None` if the request failed.
        answer: Option<AntiEntropyResponse>,
        /// The combined size of the request and the response, in bytes.
        bytes: u64,
    },
    /// A peer sent a request.
    Asked {
        /// The request's id, which the core returns in [`Effect::Reply`] or [`Effect::Read`].
        request: IncomingId,
        from: NodeId,
        question: AntiEntropyRequest,
    },
    /// The merge that an [`Effect::Merge`] started has finished or failed.
    Merged { merge: MergeId, result: MergeResult },
    /// The removal that an [`Effect::Remove`] started has finished: the shard's rows and clock are
    /// deleted.
    Removed(ShardIndex),
    /// At least one shard has published a new [`troupe_shard::ReplicaStatus`].
    StatusChanged,
    /// A peer has invalidated the write acknowledgements that this node sent before it lost data.
    /// Comparisons with this peer that begin from now on count towards the recovery.
    Invalidated { peer: NodeId },
    /// An operator changed the rate limit.
    Rate(Rate),
    /// An operator requested comparisons ahead of schedule.
    CompareNow(CompareNow),
}

/// An action that the anti-entropy core asks its actor to perform. The actor must execute effects
/// in the order in which the core returns them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// Send a request to a peer over the bulk link.
    Ask {
        /// The request's id. The actor must return it in [`Event::Answered`] within
        /// [`crate::AntiEntropyLimits::ask_ms`], even if the request fails.
        ask: AskId,
        peer: NodeId,
        question: AntiEntropyRequest,
    },
    /// Respond to a peer.
    Reply {
        /// The id of the request to respond to, from [`Event::Asked`].
        request: IncomingId,
        answer: AntiEntropyResponse,
    },
    /// Respond to a peer's read-only request with the result of [`crate::respond`], at any later
    /// time. The read may block on the disk, so it should not run on the core's thread.
    Read {
        /// The id of the request to respond to, from [`Event::Asked`].
        request: IncomingId,
        question: AntiEntropyRequest,
    },
    /// Merge item states into the local shard, in one or more commits, and then report
    /// [`Event::Merged`].
    Merge {
        /// The merge's id, which the actor returns in [`Event::Merged`].
        merge: MergeId,
        shard: ShardIndex,
        /// The peer that sent the states.
        from: NodeId,
        states: States,
    },
    /// Notify the local shard that it has durably stored everything that it lacked compared with a
    /// peer. The shard then raises its clock to what the peer had committed when the comparison
    /// began, and may close writer ids that are no longer in use (mark them as fully received).
    RepairStored {
        shard: ShardIndex,
        /// The result of the comparison, including what the peer had committed when the comparison
        /// began.
        end: RepairEnd,
    },
    /// Ask the local shard to change its sync state. The request must be delivered after all
    /// earlier [`Effect::RepairStored`] notifications and transitions for the same shard.
    Transition {
        shard: ShardIndex,
        /// The requested state change. The shard may reject it, for example after a further data
        /// loss.
        transition: Transition,
    },
    /// Delete all rows of the shard in bounded batches, its clock last, and then report
    /// [`Event::Removed`]. The core emits this effect only when no live layout version assigns the
    /// shard to this node. The actor delays the removal until no request uses a retired layout
    /// version that includes the replica.
    Remove { shard: ShardIndex },
}

/// Selects the shards that `AntiEntropy::compare_now` compares with their peers ahead of schedule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompareNow {
    /// Compare every shard.
    All,
    /// Compare only the shards that are out of sync: newly gained in a layout change, or recovering
    /// from data loss.
    OutOfSync,
    /// Abort the running repairs, and compare every shard.
    Restart,
}

/// The part of the layout that anti-entropy needs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct AntiEntropyView {
    /// The shards that any live layout version assigns to this node, each with its replicas.
    pub shards: BTreeMap<ShardIndex, ShardView>,
    /// The newest layout version that all nodes have acknowledged. Every write that is in flight,
    /// or that starts later, is also sent to the replicas of this version or of a newer version.
    pub acked: u64,
}

impl AntiEntropyView {
    /// Extracts the view of `node` from `layout`. The view includes only the members of `shards` of
    /// which `node` is a replica.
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
