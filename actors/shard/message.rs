//! What a coordinator sends to the other replicas of a shard, and what they answer.
//!
//! ```text
//! body    = merge+                                      the subsystem's byte precedes it
//! merge   = shard varint ‖ clock ‖ (0 | 1 ‖ omitted) ‖ states varint ‖ state* ‖ outcomes ‖ (0 | 1 ‖ proposal)
//! proposal = id ‖ (0 | 1)                               1 if its values and outcomes are omitted
//! omitted = before varint ‖ digest[16]                  see below
//! clock   = pairs varint ‖ (writer varint ‖ time varint)*   ascending by writer, once for all states
//! state   = bucket[32] ‖ len ‖ partition key ‖ len ‖ sort key ‖ len ‖ Item::encode, stripped by the clock
//! outcomes = [(time varint ‖ hash[16] ‖ len ‖ outcome)] ‖ [(first varint ‖ last varint)]    the latter are forgotten
//! answer  = (0 stored | 1 ‖ WriteError | 2 ‖ clock | 3)+    one for each message, in their order
//! ```
//!
//! The order of the variants is the wire format, so new ones are appended. Every length is checked
//! against the remaining input before anything is allocated. The body is no longer than
//! [`troupe_base::limits::MESSAGE_BYTES_MAX`].

use super::{ItemState, ProposalId, States, WriteError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::hash::Hasher;
use troupe_base::ids::{BucketId, Partition, PartitionKey, ShardIndex, SortKey, WriterId};
use troupe_base::limits::{
    CLOCK_WRITERS_MAX, MERGES_PER_MESSAGE_MAX, NAMED_WRITERS_MAX, SHARD_COUNT,
};
use troupe_causality::{CLOSED, Context};
use troupe_store::outcomes::Outcomes;

/// A [`MergeRequest`] as it is sent.
#[derive(Serialize, Deserialize)]
pub struct Message<'a> {
    shard: ShardIndex,
    clock: Context,
    omitted: Option<Omitted>,
    #[serde(borrow)]
    states: Vec<WireItemState<'a>>,
    outcomes: Cow<'a, Outcomes>,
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
    pub(super) fn encode_short(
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
            outcomes: if accepted.is_some() {
                Cow::default()
            } else {
                Cow::Borrowed(&states.outcomes)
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
        let (
            Message {
                shard,
                clock,
                omitted,
                states,
                outcomes,
                proposal,
            },
            rest,
        ) = postcard::take_from_bytes(bytes).map_err(|_| MalformedMerge)?;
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
            outcomes: outcomes.into_owned(),
        };
        Ok((
            MergeRequest {
                shard,
                states,
                omitted,
                proposal,
            },
            rest,
        ))
    }
}

/// Serialising into a slice copies an item at once. Serialising into a vector would copy it byte by
/// byte.
pub(super) fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    let size = postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default());
    let mut bytes = vec![0; size.expect("it is made of what postcard knows")];
    postcard::to_slice(value, &mut bytes).expect("the buffer is long enough");
    bytes
}

impl MergeAnswer {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("a vector grows")
    }

    /// Decodes what [`MergeAnswer::encode`] wrote.
    pub fn decode(body: &[u8]) -> Result<MergeAnswer, MalformedMerge> {
        MergeAnswer::decode_all(body, 1)?
            .pop()
            .ok_or(MalformedMerge)
    }

    /// Encodes the answers to several merges as one body.
    pub fn encode_all(answers: impl IntoIterator<Item = MergeAnswer>) -> Vec<u8> {
        answers
            .into_iter()
            .flat_map(|answer| answer.encode())
            .collect()
    }

    /// Decodes `count` answers.
    ///
    /// # Errors
    /// [`MalformedMerge`], also if there are more or fewer.
    pub fn decode_all(mut body: &[u8], count: usize) -> Result<Vec<MergeAnswer>, MalformedMerge> {
        let mut answers = Vec::with_capacity(count);
        for _ in 0..count {
            let answer;
            (answer, body) = postcard::take_from_bytes(body).map_err(|_| MalformedMerge)?;
            answers.push(answer);
        }
        if body.is_empty() {
            Ok(answers)
        } else {
            Err(MalformedMerge)
        }
    }
}

// A shard clock without the old entries that the receiver has as well.
//
// Each restart of a replica ends a writer id, which stays in every clock: closed, or open while a
// replica is away. A merge carries one digest in place of all of them. The receiver puts its own
// old entries back in and compares the digest. It either gets exactly the sender's clock or asks
// for the whole one. So this changes the size of a merge, never its meaning.

/// The entries that a clock leaves out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Omitted {
    /// They are closed, or have a lower time than this.
    before: u64,
    digest: [u8; 16],
}

impl Omitted {
    fn of(before: u64, pairs: &[(WriterId, u64)]) -> Omitted {
        let mut hasher = SipHasher13::new();
        for (writer, time) in pairs {
            hasher.write([writer.0, *time].map(u64::to_le_bytes).as_flattened());
        }
        Omitted {
            before,
            digest: hasher.finish128().as_u128().to_le_bytes(),
        }
    }
}

fn is_old(time: u64, before: u64) -> bool {
    time == CLOSED || time < before
}

/// Leaves the old entries out of `clock`; `None` if there are none. The `unshared` writer ids are
/// named in any case, with the time 0 where the clock lacks them.
pub(super) fn shorten(
    clock: &Context,
    unshared: &BTreeSet<WriterId>,
) -> Option<(Context, Omitted)> {
    let mut open: Vec<u64> = clock
        .dots()
        .map(|dot| dot.time)
        .filter(|time| *time != CLOSED)
        .collect();
    open.sort_unstable();
    let before = open
        .into_iter()
        .nth_back(NAMED_WRITERS_MAX)
        .map_or(0, |newest_omitted| newest_omitted + 1);
    let is_omitted =
        |(writer, time): &&(WriterId, u64)| is_old(*time, before) && !unshared.contains(writer);
    clock.pairs().iter().find(is_omitted)?;
    let (omitted, mut named): (Vec<_>, Vec<_>) = clock.pairs().iter().partition(is_omitted);
    named.extend(
        unshared
            .iter()
            .filter(|writer| clock.time_of(**writer) == 0)
            .map(|writer| (*writer, 0)),
    );
    named.sort_unstable();
    Some((
        Context::from_ascending(named)?,
        Omitted::of(before, &omitted),
    ))
}

/// The clock that was shortened to `named`; `None` if `own`, the receiver's clock, has other old
/// entries than were omitted.
pub(super) fn restore(named: &Context, omitted: Omitted, own: &Context) -> Option<Context> {
    let is_named = |writer: &WriterId| {
        named
            .pairs()
            .binary_search_by_key(writer, |pair| pair.0)
            .is_ok()
    };
    let mut pairs = own.pairs().to_vec();
    pairs.retain(|(writer, time)| is_old(*time, omitted.before) && !is_named(writer));
    if Omitted::of(omitted.before, &pairs) != omitted {
        return None;
    }
    pairs.extend(named.pairs().iter().filter(|(_, time)| *time > 0));
    pairs.sort();
    Context::from_ascending(pairs)
}

/// The writer ids whose entries differ.
pub(super) fn unshared(ours: &Context, theirs: &Context) -> BTreeSet<WriterId> {
    let writers = ours.dots().chain(theirs.dots()).map(|dot| dot.writer);
    writers
        .filter(|writer| ours.time_of(*writer) != theirs.time_of(*writer))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, btree_set};
    use proptest::prelude::*;

    fn clock() -> impl Strategy<Value = Context> {
        btree_map(
            (0..16_u64).prop_map(WriterId),
            prop_oneof![3 => 1..9_u64, 1 => Just(CLOSED)],
            0..16,
        )
        .prop_map(|pairs| Context::from_ascending(pairs.into_iter().collect()).unwrap())
    }

    proptest! {
        #[test]
        fn a_clock_is_restored_exactly_or_not_at_all(
            sent in clock(), own in clock(), guess in btree_set((0..6_u64).prop_map(WriterId), 0..4)
        ) {
            let restored = shorten(&sent, &guess).and_then(|(named, omitted)| restore(&named, omitted, &own));
            prop_assert!(restored.is_none_or(|restored| restored == sent));
        }

        #[test]
        fn a_sender_that_knows_the_receivers_clock_is_understood(sent in clock(), own in clock()) {
            if let Some((named, omitted)) = shorten(&sent, &unshared(&sent, &own)) {
                prop_assert_eq!(restore(&named, omitted, &own), Some(sent));
            }
        }
    }
}
