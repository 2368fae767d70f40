//! The merge messages that a write's coordinator sends to the shard's other replicas, and their
//! responses.
//!
//! ```text
//! body    = ([copies] ‖ merge)+                         the subsystem's byte precedes it
//! copies  = ff 7f ‖ count varint ‖ copy*                from format version 13 on; see copies.rs
//! merge   = shard varint ‖ clock ‖ (0 | 1 ‖ omitted) ‖ states varint ‖ state* ‖ records ‖ (0 | 1 ‖ proposal)
//! proposal = id ‖ (0 | 1)                               1 if its values and records are omitted
//! omitted = before varint ‖ digest[16]                  see short_clock.rs
//! clock   = pairs varint ‖ (writer varint ‖ time varint)*   ascending by writer, once for all states
//! state   = bucket[32] ‖ len ‖ partition key ‖ len ‖ sort key ‖ len ‖ Item::encode, stripped by the clock
//! records = [(time varint ‖ hash[16] ‖ len ‖ record)] ‖ [(first varint ‖ last varint)]    idempotency records, forgotten keys
//! answer  = progress ‖ (0 stored | 1 ‖ WriteError | 2 ‖ clock | 3)+    one for each merge, in their order
//! ```
//!
//! The order of enum variants is part of the wire format, so new variants must be appended. Every
//! length is checked against the remaining input before anything is allocated. A body is at most
//! [`troupe_base::limits::MESSAGE_BYTES_MAX`] long.

pub use super::short_clock::Omitted;

use super::copies::{self, ValueCopy};
use super::{ItemState, ProposalId, States, WriteError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use troupe_base::ids::{BucketId, Partition, PartitionKey, ShardIndex, SortKey};
use troupe_base::limits::{CLOCK_WRITERS_MAX, MERGES_PER_MESSAGE_MAX};
use troupe_causality::Context;
use troupe_store::idempotency::IdempotencyRecords;
use troupe_store::timelines::StoreProgress;

/// The bytes that introduce the copies of a merge. No merge begins with them, because they encode
/// no valid shard.
const COPIES_MARK: [u8; 2] = [0xff, 0x7f];

/// The wire representation of a [`MergeRequest`].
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

/// Identifies the chosen Paxos proposal whose item states a merge contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MergedProposal {
    pub id: ProposalId,
    /// Whether the merge omits the proposal's values and idempotency records. The receiver must
    /// then restore them from the proposal in its own register.
    pub is_omitted: bool,
}

/// The wire representation of an [`ItemState`], which borrows from the message buffer.
#[derive(Serialize, Deserialize)]
pub struct WireItemState<'a> {
    bucket: BucketId,
    partition_key: &'a str,
    sort_key: &'a str,
    #[serde(borrow, with = "serde_bytes")]
    item: &'a [u8],
}

/// A request that asks a replica to merge item states into its own, and to respond once the result
/// is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeRequest {
    /// The shard to which all the item states belong.
    pub shard: ShardIndex,
    /// The item states to merge, and the sender's shard clock.
    pub states: States,
    /// A digest of the entries that the sender has omitted from its shard clock, if any. The
    /// receiver must restore these entries from its own clock before it merges.
    pub omitted: Option<Omitted>,
    pub proposal: Option<MergedProposal>,
    /// The values that are empty in `states`, and that the receiver must restore from its rows.
    pub copies: Vec<ValueCopy>,
}

/// A replica's response to a [`MergeRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MergeAnswer {
    /// The replica has merged the states and stored them durably.
    Stored,
    /// The merge has failed with this error, so the states are not known to be durable at the
    /// replica.
    Refused(WriteError),
    /// Nothing was merged, because the replica could not restore the omitted clock entries from its
    /// own shard clock, which is returned here. The sender must resend the merge with the full
    /// clock.
    OtherClock(Context),
    /// Nothing was merged, because the replica's register does not contain the proposal whose
    /// values were omitted, or its rows lack the source of a copy. The sender must resend the merge
    /// with the values.
    OtherProposal,
}

/// The error returned when a merge request or response cannot be decoded, or exceeds its limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the message is malformed or exceeds its bounds")]
pub struct MalformedMerge;

impl MergeRequest {
    /// Encodes a merge of `states`, which all belong to `shard`.
    pub fn encode(shard: ShardIndex, states: &States) -> Vec<u8> {
        MergeRequest::encode_short(shard, states, None, None)
    }

    /// Like [`MergeRequest::encode`], but can omit data that the receiver already has.
    ///
    /// `short`, if given, replaces the full shard clock. `chosen` is the Paxos proposal that the
    /// merge stores, with the proposal's states. If its `is_omitted` is set, the proposal's values
    /// and the idempotency records are left out. Otherwise only its copies are left out.
    pub fn encode_short(
        shard: ShardIndex,
        states: &States,
        short: Option<(Context, Omitted)>,
        chosen: Option<(MergedProposal, &States)>,
    ) -> Vec<u8> {
        let accepted = chosen.filter(|(proposal, _)| proposal.is_omitted);
        let copies = chosen
            .filter(|(proposal, proposed)| !proposal.is_omitted && !proposed.copies.is_empty())
            .map(|(_, proposed)| &proposed.copies);
        let emptied = accepted
            .map(|(_, proposed)| states.replace_values_of(proposed, |_| &[]))
            .or_else(|| Some(copies::omit(&states.items, copies?)));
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
        match copies {
            Some(copies) => to_bytes(&(COPIES_MARK, copies, message)),
            None => to_bytes(&message),
        }
    }

    /// Decodes one or more concatenated merges. The decoded items share memory with `body`.
    ///
    /// # Errors
    /// [`MalformedMerge`] if the body is invalid, or contains more than [`MERGES_PER_MESSAGE_MAX`]
    /// merges.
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

    /// Decodes the first merge in `bytes`, which must be a suffix of `body`. Returns the merge and
    /// the remaining bytes.
    fn take<'b>(body: &Bytes, bytes: &'b [u8]) -> Result<(MergeRequest, &'b [u8]), MalformedMerge> {
        let (copies, bytes) = match bytes.strip_prefix(&COPIES_MARK) {
            Some(marked) => postcard::take_from_bytes(marked).map_err(|_| MalformedMerge)?,
            None => (Vec::new(), bytes),
        };
        let (message, rest) = postcard::take_from_bytes(bytes).map_err(|_| MalformedMerge)?;
        let Message {
            shard,
            clock,
            omitted,
            states,
            idempotency_records,
            proposal,
        } = message;
        if clock.pairs().len() > CLOCK_WRITERS_MAX {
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
            ..States::default()
        };
        let request = MergeRequest {
            shard,
            states,
            omitted,
            proposal,
            copies,
        };
        Ok((request, rest))
    }
}

/// Serialises `value` with postcard, using a single allocation of exactly the right size. A growing
/// vector would be reallocated several times, and would need one more allocation to become
/// [`Bytes`].
pub fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    let size = postcard::serialized_size(value);
    let mut bytes = vec![0; size.expect("it is made of what postcard knows")];
    postcard::to_slice(value, &mut bytes).expect("the buffer is long enough");
    bytes
}

impl MergeAnswer {
    /// Encodes the responses to several merges as one message body. `progress` is the store's
    /// commit position after the merges. It is included so that a subscriber's history stamp can
    /// cover a read repair.
    pub fn encode_all(progress: StoreProgress, answers: &[MergeAnswer]) -> Vec<u8> {
        let mut body = to_bytes(&progress);
        for answer in answers {
            postcard::to_extend(answer, &mut body).expect("a vector grows");
        }
        body
    }

    /// Decodes a response body into the peer's commit position and `count` merge responses.
    ///
    /// # Errors
    /// [`MalformedMerge`] if the body is invalid, or does not contain exactly `count` responses.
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
