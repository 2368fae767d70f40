use super::message::{Answer, Question};
use super::pace::Rate;
use super::standing::ShardView;
use crate::ids::{NodeId, ShardIndex};
use crate::layout::Layout;
use crate::shard::WriteError;
use std::collections::{BTreeMap, BTreeSet};

/// A question that waits for its answer, unique within one run of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AskId(pub u64);

/// Another replica's question that waits for its answer: the caller's number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

/// A merge that is on its way to the disk, unique within one run of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MergeId(pub u64);

/// What became of states that were to be merged here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergeOutcome {
    /// They are durable.
    Stored,
    /// Nothing was merged: the disk has no room.
    NoRoom,
    /// They are not known to be durable, for another reason.
    Failed,
}

impl From<Result<(), WriteError>> for MergeOutcome {
    fn from(outcome: Result<(), WriteError>) -> MergeOutcome {
        match outcome {
            Ok(()) => MergeOutcome::Stored,
            Err(WriteError::InsufficientStorage(_)) => MergeOutcome::NoRoom,
            Err(_) => MergeOutcome::Failed,
        }
    }
}

/// What happens to anti-entropy.
#[derive(Debug)]
pub enum Event {
    /// Time passes: every [`crate::limits::ENTROPY_TICK_MS`].
    Tick,
    /// The live layout versions changed.
    Layout(EntropyView),
    /// A link came or went.
    Link {
        /// To which node.
        peer: NodeId,
        /// Whether it is there now.
        is_up: bool,
    },
    /// The end of [`super::Effect::Ask`].
    Answered {
        /// Which question.
        ask: AskId,
        /// What came back; `None` if nothing did.
        answer: Option<Answer>,
        /// Bytes of question and answer.
        bytes: u64,
    },
    /// Another replica asks.
    Asked {
        /// Comes back in [`super::Effect::Reply`].
        request: RequestId,
        /// Who asks.
        from: NodeId,
        /// What.
        question: Question,
    },
    /// The end of [`super::Effect::Merge`].
    Merged {
        /// Which one.
        merge: MergeId,
        /// What became of it.
        outcome: MergeOutcome,
    },
    /// The end of [`super::Effect::Remove`]: nothing is left of the shard, its clock included.
    Removed(ShardIndex),
    /// This node lost its memory of these shards: peers heard of commits that its store does not have.
    LostMemory(BTreeSet<ShardIndex>),
    /// A peer voided what this node acknowledged before it lost its memory: comparisons with it count from now on.
    Voided {
        /// Which one.
        peer: NodeId,
    },
    /// An operator wants it faster or slower.
    Rate(Rate),
    /// An operator does not want to wait for the turn of shards.
    Hurry(Hurry),
    /// Of these shards nothing is waited for any more: an operator said so, or the shard saw itself that it is complete.
    MemoryIsBack(BTreeSet<ShardIndex>),
}

/// What is to be compared now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hurry {
    /// Every shard.
    All,
    /// Those that are on their way here, or came back after a loss.
    Incomplete,
    /// Every shard, anew: rounds under way are given up.
    Anew,
}

/// What anti-entropy needs to know of the layout.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EntropyView {
    /// The shards that any live version gives this node, and their replicas. The others are not listed.
    pub shards: BTreeMap<ShardIndex, ShardView>,
    /// The newest version of which every node acknowledged that none of its writes uses only older ones.
    pub acked: u64,
}

impl EntropyView {
    /// What `layout` says about those of `shards` that `node` holds.
    pub fn of(layout: &Layout, node: NodeId, shards: impl IntoIterator<Item = ShardIndex>) -> EntropyView {
        let common = ShardView {
            sets: Vec::new(),
            comparing_all: layout.comparing_all(),
            never_read: layout.never_read(),
            skipped: layout.skipped(),
        };
        let view = |shard| {
            let sets = layout.live_replicas(shard).into_iter();
            let sets = sets.map(|(version, nodes)| (version, nodes.iter().copied().collect()));
            (shard, ShardView { sets: sets.collect(), ..common.clone() })
        };
        let held = shards.into_iter().filter(|shard| layout.is_holder(node, *shard));
        let acked = layout.sync_version().unwrap_or_else(|| layout.oldest_live());
        EntropyView { shards: held.map(view).collect(), acked }
    }
}
