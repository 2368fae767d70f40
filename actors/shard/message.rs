//! What a coordinator sends to the other replicas of a shard, and what they answer.
//!
//! ```text
//! body    = merge+                                      the subsystem's byte precedes it
//! merge   = shard varint ‖ clock ‖ (0 | 1 ‖ omitted) ‖ states varint ‖ state* ‖ outcomes ‖ (0 | 1 ‖ proposal)
//! proposal = id ‖ (0 | 1)                               1 if its values and outcomes are omitted
//! omitted = before varint ‖ digest[16]                  see short_clock.rs
//! clock   = pairs varint ‖ (writer varint ‖ time varint)*   ascending by writer, once for all states
//! state   = bucket[32] ‖ len ‖ partition key ‖ len ‖ sort key ‖ len ‖ Item::encode, stripped by the clock
//! outcomes = [(time varint ‖ hash[16] ‖ len ‖ outcome)] ‖ [(first varint ‖ last varint)]    the latter are forgotten
//! answer  = progress ‖ (0 stored | 1 ‖ WriteError | 2 ‖ clock | 3)+    one for each merge, in their order
//! ```
//!
//! The order of the variants is the wire format, so new ones are appended. Every length is checked
//! against the remaining input before anything is allocated. The body is no longer than
//! [`troupe_base::limits::MESSAGE_BYTES_MAX`].

pub use super::short_clock::Omitted;

use super::{ItemState, ProposalId, States, WriteError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use troupe_base::ids::{BucketId, Partition, PartitionKey, ShardIndex, SortKey};
use troupe_base::limits::{CLOCK_WRITERS_MAX, MERGES_PER_MESSAGE_MAX, SHARD_COUNT};
use troupe_causality::Context;
use troupe_store::idempotency::IdempotencyRecords;
use troupe_store::timelines::StoreProgress;

/// A [`MergeRequest`] as it is sent.
#[derive(Serialize, Deserialize)]
pub struct Message<'a> {
    shard: ShardIndex,
    clock: Context,
    omitted: Option<Omitted>,
    #[serde(borrow)]
    states: Vec<WireItemState<'a>>,
    idempotency_records: Cow<'a, IdempotencyRecords>,
    proposal: Option<MergedProposal>,
}

/// The chosen proposal that a merge stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MergedProposal {
    pub id: ProposalId,
    /// Whether the states omit its values and outcomes. The receiver has to restore them from its
    /// register.
    pub is_omitted: bool,
}

/// An [`ItemState`] that borrows from a message.
#[derive(Serialize, Deserialize)]
pub struct WireItemState<'a> {
    bucket: BucketId,
    partition_key: &'a str,
    sort_key: &'a str,
    #[serde(borrow, with = "serde_bytes")]
    item: &'a [u8],
}

/// Asks a replica to merge states, and to answer once they are durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeRequest {
    /// The shard of all states.
    pub shard: ShardIndex,
    /// The states and the sender's clock.
    pub states: States,
    /// The digest of the entries that the clock omits. The receiver has to restore them before it
    /// merges.
    pub omitted: Option<Omitted>,
    pub proposal: Option<MergedProposal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MergeAnswer {
    /// The states are merged, and durable.
    Stored,
    /// They are not known to be durable.
    Refused(WriteError),
    /// Nothing was merged, because the omitted entries differ from those in this clock of the
    /// replica. It needs the whole clock.
    OtherClock(Context),
    /// Nothing was merged, because the replica's register does not hold the proposal. The replica
    /// needs the values.
    OtherProposal,
}

/// The bytes are not a message, or the message exceeds its bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the message is malformed or exceeds its bounds")]
pub struct MalformedMerge;

impl MergeRequest {
    /// Encodes a merge of `states`, which all belong to `shard`.
    pub fn encode(shard: ShardIndex, states: &States) -> Vec<u8> {
        MergeRequest::encode_short(shard, states, None, None)
    }

    /// Like [`MergeRequest::encode`], with `short` in place of the clock, for a merge that may
    /// store a `chosen` proposal with these states.
    pub fn encode_short(
        shard: ShardIndex,
        states: &States,
        short: Option<(Context, Omitted)>,
        chosen: Option<(MergedProposal, &States)>,
    ) -> Vec<u8> {
        let accepted = chosen.filter(|(proposal, _)| proposal.is_omitted);
        let emptied = accepted.map(|(_, proposed)| states.replace_values_of(proposed, |_| &[]));
        let wire = emptied
            .as_ref()
            .unwrap_or(&states.items)
            .iter()
            .map(|state| WireItemState {
                bucket: state.partition.bucket,
                partition_key: state.partition.key.as_str(),
                sort_key: state.sort_key.as_str(),
                item: state.encoded(),
            });

        let (clock, omitted) = short.unzip();
        let message = Message {
            shard,
            clock: clock.unwrap_or_else(|| states.clock.clone()),
            omitted,
            states: wire.collect(),
            idempotency_records: if accepted.is_some() {
                Cow::default()
            } else {
                Cow::Borrowed(&states.idempotency_records)
            },
            proposal: chosen.map(|(proposal, _)| proposal),
        };
        to_bytes(&message)
    }

    /// Decodes one or more concatenated merges. The items share the body's memory.
    ///
    /// # Errors
    /// [`MalformedMerge`], also if there are more than [`MERGES_PER_MESSAGE_MAX`].
    pub fn decode(body: &Bytes) -> Result<Vec<MergeRequest>, MalformedMerge> {
        let mut requests = Vec::new();
        let mut rest = &body[..];
        while !rest.is_empty() || requests.is_empty() {
            if requests.len() >= MERGES_PER_MESSAGE_MAX {
                return Err(MalformedMerge);
            }
            let request;
            (request, rest) = MergeRequest::take(body, rest)?;
            requests.push(request);
        }
        Ok(requests)
    }

    /// Decodes the first merge in `bytes`, which is a suffix of `body`.
    fn take<'b>(body: &Bytes, bytes: &'b [u8]) -> Result<(MergeRequest, &'b [u8]), MalformedMerge> {
        let (message, rest) = postcard::take_from_bytes(bytes).map_err(|_| MalformedMerge)?;
        let Message {
            shard,
            clock,
            omitted,
            states,
            idempotency_records,
            proposal,
        } = message;
        if shard.index() >= SHARD_COUNT || clock.pairs().len() > CLOCK_WRITERS_MAX {
            return Err(MalformedMerge);
        }

        let open = |state: WireItemState<'_>| {
            let key = PartitionKey::new(state.partition_key).ok()?;
            let partition = Partition::new(state.bucket, key);
            let sort_key = SortKey::new(state.sort_key).ok()?;
            let state = ItemState::new(partition, sort_key, body.slice_ref(state.item))?;
            (state.partition.shard() == shard).then_some(state)
        };
        let items: Option<Vec<ItemState>> = states.into_iter().map(open).collect();
        let items = items.ok_or(MalformedMerge)?;

        let states = States {
            clock,
            items,
            idempotency_records: idempotency_records.into_owned(),
        };
        let request = MergeRequest {
            shard,
            states,
            omitted,
            proposal,
        };
        Ok((request, rest))
    }
}

/// Encodes a message with one allocation of exactly its size. A vector that grew would be
/// reallocated several times, and would need one more allocation to become [`Bytes`].
pub fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    let size = postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default());
    let mut bytes = vec![0; size.expect("it is made of what postcard knows")];
    postcard::to_slice(value, &mut bytes).expect("the buffer is long enough");
    bytes
}

impl MergeAnswer {
    /// Encodes the answers to several merges as one body. `progress` is that after the merges, so a
    /// subscriber's stamp can cover a read repair.
    pub fn encode_all(progress: StoreProgress, answers: &[MergeAnswer]) -> Vec<u8> {
        let mut body = to_bytes(&progress);
        for answer in answers {
            body = postcard::to_extend(answer, body).expect("a vector grows");
        }
        body
    }

    /// Decodes the progress and `count` answers.
    ///
    /// # Errors
    /// [`MalformedMerge`], also if there are more or fewer.
    pub fn decode_all(
        body: &[u8],
        count: usize,
    ) -> Result<(StoreProgress, Vec<MergeAnswer>), MalformedMerge> {
        let (progress, mut body) = postcard::take_from_bytes(body).map_err(|_| MalformedMerge)?;
        let mut answers = Vec::with_capacity(count);
        for _ in 0..count {
            let answer;
            (answer, body) = postcard::take_from_bytes(body).map_err(|_| MalformedMerge)?;
            answers.push(answer);
        }
        if body.is_empty() {
            Ok((progress, answers))
        } else {
            Err(MalformedMerge)
        }
    }
}
