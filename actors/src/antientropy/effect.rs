use super::event::{AskId, MergeId, RequestId};
use super::message::{Answer, Question};
use super::standing::Held;
use crate::ids::{NodeId, ShardIndex};
use crate::shard::{RoundEnd, States};

/// What the shell must do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a request to a peer over the bulk link.
    Ask {
        /// Must be returned in [`Event::Answered`] within [`crate::antientropy::EntropyLimits::ask_ms`], even on
        /// failure.
        ask: AskId,
        /// The recipient.
        peer: NodeId,
        /// The request.
        question: Question,
    },
    /// Respond to a peer.
    Reply {
        /// The id from [`Event::Asked`].
        request: RequestId,
        /// The response.
        answer: Answer,
    },
    /// Merge states through the shard, then report [`Event::Merged`].
    Merge {
        /// Returned in [`Event::Merged`].
        merge: MergeId,
        /// The shard.
        shard: ShardIndex,
        /// The peer that sent the states.
        from: NodeId,
        /// The states.
        states: States,
    },
    /// Notify the shard that all differences from a peer are stored here. The shard raises its clock to what the peer
    /// had committed when the comparison began, and may close actors that have ended.
    RoundStored {
        /// The shard.
        shard: ShardIndex,
        /// What the comparison proves.
        end: RoundEnd,
    },
    /// Store how the shard is held.
    Hold {
        /// Which shard.
        shard: ShardIndex,
        /// How.
        held: Held,
    },
    /// Remove every row of the shard in bounded batches, its clock last, then report [`Event::Removed`]. Only emitted
    /// once no live layout version assigns the shard to this node.
    Remove {
        /// The shard.
        shard: ShardIndex,
    },
}
