//! The messages with which replicas find and repair their differences.
//!
//! ```text
//! body     = postcard(AntiEntropyRequest), after the subsystem's byte
//! response = postcard(AntiEntropyResponse)
//!
//! shard  varint     key    (hash[16], len ‖ UTF-8)     clock  [(writer varint, time varint)], ascending by writer
//! state  (bucket[32], len ‖ partition key, len ‖ sort key, len ‖ Item::encode), stripped by the message's clock
//! ```
//!
//! The order of the variants is the wire format: only append. Decoding checks all bounds, so later
//! code need not.

use super::replica::Span;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use troupe_base::ids::{ItemKey, ShardIndex, WriterId};
use troupe_base::limits::{
    ANTI_ENTROPY_KEYS_MAX, ANTI_ENTROPY_LIST_ROWS, ANTI_ENTROPY_SCAN_ROWS_MAX,
    ANTI_ENTROPY_SPANS_MAX, SHARD_COUNT, SHARD_SEGMENTS,
};
use troupe_causality::Context;
use troupe_control::layout::ShardSet;
use troupe_shard::{ItemState, Moment, Register, States};
use troupe_store::idempotency::IdempotencySpan;

/// One replica's summary of a shard at the start of a comparison.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ComparisonSide {
    /// Its current writer id. If the id changes, the replica may have lost data.
    pub writer: WriterId,
    /// The newest time of `writer` that was committed when the round began.
    pub committed: u64,
    /// Whether the replica is complete: it is neither being received nor recovering.
    pub is_in_sync: bool,
    /// The shard's digest, read after `committed`.
    pub digest: u64,
    /// The logical time of the replica's shard clock. Returned in [`AntiEntropyRequest::Finish`].
    pub learned: Moment,
    /// Writer ids with values in flight, here or elsewhere, that `digest` does not include.
    pub in_progress: BTreeSet<WriterId>,
    /// Asks for the peer's clock, if that has another digest. It may cover more of an unreachable
    /// replica's dots.
    pub clock_digest: Option<ClockDigest>,
    /// Its clock, read before `digest`, if the peer has asked for it or is incomplete.
    pub clock: Option<Context>,
    /// The conditional writes up to this time were finished before `digest` was read.
    pub finished: u64,
    /// Whether it wants the peer's register, because it is catching up.
    pub wants_register: bool,
    /// Its register, if the peer requested it and the response has room for it.
    pub register: Option<Box<Register>>,
    /// The items that it stores. This chooses between copying and narrowing, and shows progress. It
    /// proves nothing.
    pub items: u64,
    /// Beside `register`, and read after it: the time of its newest request id, if it knows any.
    pub idempotency_records_upto_ms: Option<u64>,
    /// Whether it has been equal to no other replica since their links came up. This chooses who
    /// starts the round, and proves nothing.
    pub is_returning: bool,
}

impl ComparisonSide {
    /// Whether `other` leaves the round to this replica, which probably lacks more. If all its
    /// peers pushed, it would receive each item several times.
    pub(crate) fn fetches_from(&self, other: &ComparisonSide) -> bool {
        other.is_in_sync && (!self.is_in_sync || (self.is_returning && !other.is_returning))
    }

    /// `None` unless the replica is complete, has no values in flight, and is not catching up.
    pub(crate) fn quiet(&self) -> Option<QuietSide> {
        let ComparisonSide {
            writer,
            committed,
            digest,
            finished,
            ..
        } = *self;
        let is_quiet = self.is_in_sync && self.in_progress.is_empty() && !self.wants_register;
        is_quiet.then_some(QuietSide {
            writer,
            committed,
            digest,
            finished,
        })
    }
}

/// A digest of the entries of a shard clock that a replica cannot raise by itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockDigest {
    /// The writer ids of the replicas that it reaches, its own included. They are left out, as the
    /// register's is.
    pub reached: BTreeSet<WriterId>,
    pub hash: [u8; 8],
}

impl ClockDigest {
    pub(crate) fn of(clock: &Context, reached: BTreeSet<WriterId>) -> ClockDigest {
        let others = clock
            .dots()
            .filter(|dot| dot.writer != WriterId::REGISTER && !reached.contains(&dot.writer));
        ClockDigest {
            hash: hash_of(others.flat_map(|dot| [dot.writer.0, dot.time])),
            reached,
        }
    }
}

/// The first bytes of SHA-256 over the words, big-endian.
fn hash_of<const BYTES: usize>(words: impl Iterator<Item = u64>) -> [u8; BYTES] {
    let hash = Sha256::digest(words.flat_map(u64::to_be_bytes).collect::<Vec<u8>>());
    std::array::from_fn(|at| hash[at])
}

/// All that a comparison of equal replicas learns from the side of a quiet one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QuietSide {
    writer: WriterId,
    committed: u64,
    digest: u64,
    finished: u64,
}

impl QuietSide {
    /// The side that it stands for. No round can begin with it.
    pub(crate) fn side(self) -> ComparisonSide {
        let QuietSide {
            writer,
            committed,
            digest,
            finished,
        } = self;
        ComparisonSide {
            writer,
            committed,
            digest,
            finished,
            is_in_sync: true,
            ..ComparisonSide::default()
        }
    }
}

/// Shards of which the initiator expects the responder's sides to be those of their last
/// comparison.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExpectedSides {
    /// The shards.
    pub shards: ShardSet,
    /// A hash of the sides, ascending by shard: writer id, committed, digest and finished.
    pub hash: [u8; 16],
}

impl ExpectedSides {
    /// `sides` ascend by shard.
    pub(crate) fn of(sides: impl IntoIterator<Item = (ShardIndex, QuietSide)>) -> ExpectedSides {
        let mut shards = ShardSet::default();
        let hash = hash_of(sides.into_iter().flat_map(|(shard, side)| {
            shards.insert(shard);
            [side.writer.0, side.committed, side.digest, side.finished]
        }));
        ExpectedSides { shards, hash }
    }
}

/// The start of a round in the responder's logical time. Returned in
/// [`AntiEntropyRequest::Finish`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct RepairStart {
    /// The run of the responder's process.
    pub boot: u64,
    /// The number of events that the responder had handled.
    pub moment: u64,
}

/// A request from the initiator of a comparison or round.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "a round has one request under way"
)]
pub enum AntiEntropyRequest {
    /// Exchanges shard summaries. Both replicas learn which of the listed shards are equal, and the
    /// initiator also learns it of the expected ones.
    Compare(
        Vec<(ShardIndex, ComparisonSide)>,
        Option<Box<ExpectedSides>>,
    ),
    /// The digests of a shard's segments.
    Segments(ShardIndex),
    /// Lists these spans: item by item if they are small, otherwise as digests of runs.
    List(ShardIndex, Vec<Span>),
    /// The current digests of these items.
    Digests(ShardIndex, Vec<ItemKey>),
    /// The states of these items.
    Fetch(ShardIndex, Vec<ItemKey>),
    /// Merges these states. The response follows once they are durable.
    Push(ShardIndex, States),
    /// All differences are merged and durable on both sides.
    Finish {
        shard: ShardIndex,
        began: RepairStart,
        /// The initiator's side at the start of the round.
        asker: ComparisonSide,
        /// The responder's side at the start of the round.
        asked: ComparisonSide,
    },
    /// The states of all items in these spans, which ascend by segment.
    Copy(ShardIndex, Vec<Span>),
    IdempotencyRecords(ShardIndex, IdempotencySpan),
}

/// The response to a [`AntiEntropyRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AntiEntropyResponse {
    /// To [`AntiEntropyRequest::Compare`]: the listed shards, and then the expected ones unless the
    /// hash is right. `None` for one that this node does not hold.
    Compared(RepairStart, Vec<Option<ComparisonSide>>),
    /// To [`AntiEntropyRequest::Segments`].
    Segments(WriterId, Vec<u64>),
    /// To [`AntiEntropyRequest::List`]: as many spans as fit, in order, and at least a part of the
    /// first.
    Listed(WriterId, Vec<SpanListing>),
    /// To [`AntiEntropyRequest::Digests`]; `None` for an item that holds neither a value nor a
    /// tombstone.
    Digests(WriterId, Vec<Option<u64>>),
    /// To [`AntiEntropyRequest::Fetch`]: as many states as fit, in order, and at least one.
    Fetched {
        /// The responder's writer id.
        writer: WriterId,
        /// The responder's clock, not newer than the states.
        clock: Context,
        /// The states, stripped by `clock`; `None` for an item without a row.
        states: Vec<Option<ItemState>>,
    },
    /// To [`AntiEntropyRequest::Push`].
    Pushed(WriterId),
    /// To [`AntiEntropyRequest::Finish`].
    Finished,
    /// The shard is not held here or could not be read, or a merge failed. The round ends.
    Declined,
    /// To [`AntiEntropyRequest::Push`]: nothing was stored, because the disk is full.
    DiskFull(WriterId),
    /// To [`AntiEntropyRequest::Copy`] and [`AntiEntropyRequest::IdempotencyRecords`].
    Copied(WriterId, CopiedPage),
}

/// The first states or outcomes of some spans.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CopiedPage {
    /// As many states as fit, in key order, with the clock of their snapshot.
    pub states: States,
    /// Whether the spans have more items after the last of them.
    pub is_cut: bool,
}

/// The contents of a span, or of a prefix of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SpanListing {
    pub rows: ListedRows,
    /// The last key covered; `None` if the whole span is.
    pub through: Option<ItemKey>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ListedRows {
    /// Each item with its digest, ascending.
    Items(Vec<(ItemKey, u64)>),
    /// Runs of items: the last key of each and the XOR of its digests, ascending.
    Runs(Vec<(ItemKey, u64)>),
}

impl ListedRows {
    pub(crate) fn keys(&self) -> &[(ItemKey, u64)] {
        match self {
            ListedRows::Items(rows) | ListedRows::Runs(rows) => rows,
        }
    }
}

/// A message that cannot be decoded or exceeds its bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the message is malformed or exceeds its bounds")]
pub struct MalformedAntiEntropyMessage;

fn decode<T: DeserializeOwned>(
    body: &[u8],
    is_within_bounds: fn(&T) -> bool,
) -> Result<T, MalformedAntiEntropyMessage> {
    match postcard::take_from_bytes(body) {
        Ok((message, [])) if is_within_bounds(&message) => Ok(message),
        Ok(_) | Err(_) => Err(MalformedAntiEntropyMessage),
    }
}

impl AntiEntropyRequest {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("sequences know their lengths, and a vector grows")
    }

    /// Reads what [`AntiEntropyRequest::encode`] wrote.
    pub fn decode(body: &[u8]) -> Result<AntiEntropyRequest, MalformedAntiEntropyMessage> {
        decode(body, Self::is_within_bounds)
    }

    /// The shard that the request is about; `None` if it covers several.
    pub fn shard(&self) -> Option<ShardIndex> {
        match self {
            AntiEntropyRequest::Compare(..) => None,
            AntiEntropyRequest::Segments(shard)
            | AntiEntropyRequest::List(shard, _)
            | AntiEntropyRequest::Digests(shard, _)
            | AntiEntropyRequest::Fetch(shard, _)
            | AntiEntropyRequest::Push(shard, _)
            | AntiEntropyRequest::Copy(shard, _)
            | AntiEntropyRequest::IdempotencyRecords(shard, _)
            | AntiEntropyRequest::Finish { shard, .. } => Some(*shard),
        }
    }

    fn is_within_bounds(&self) -> bool {
        let is_shard = |shard: ShardIndex| shard.index() < SHARD_COUNT;
        if !self.shard().is_none_or(is_shard) {
            return false;
        }

        match self {
            AntiEntropyRequest::Compare(sides, expected) => {
                let count = sides.len()
                    + expected
                        .as_ref()
                        .map_or(0, |expected| expected.shards.len());
                count <= SHARD_COUNT && sides.iter().all(|(shard, _)| is_shard(*shard))
            }
            AntiEntropyRequest::Segments(_) | AntiEntropyRequest::Finish { .. } => true,
            AntiEntropyRequest::IdempotencyRecords(_, span) => {
                span.after.is_none_or(|after| after.time_ms <= span.upto_ms)
            }
            AntiEntropyRequest::List(shard, spans) => {
                (1..=ANTI_ENTROPY_SPANS_MAX).contains(&spans.len())
                    && spans.iter().all(|span| span.is_well_formed(*shard))
            }
            AntiEntropyRequest::Copy(shard, spans) => {
                spans.is_sorted_by(|a, b| a.segment < b.segment)
                    && spans.iter().all(|span| span.is_well_formed(*shard))
            }
            AntiEntropyRequest::Digests(shard, keys) | AntiEntropyRequest::Fetch(shard, keys) => {
                (1..=ANTI_ENTROPY_KEYS_MAX).contains(&keys.len())
                    && keys.iter().all(|key| key.partition.shard() == *shard)
            }
            AntiEntropyRequest::Push(shard, states) => {
                states.items.len() <= ANTI_ENTROPY_KEYS_MAX
                    && states
                        .items
                        .iter()
                        .all(|state| state.partition.shard() == *shard)
            }
        }
    }
}

impl AntiEntropyResponse {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("sequences know their lengths, and a vector grows")
    }

    /// Reads what [`AntiEntropyResponse::encode`] wrote.
    pub fn decode(body: &[u8]) -> Result<AntiEntropyResponse, MalformedAntiEntropyMessage> {
        decode(body, Self::is_within_bounds)
    }

    /// The responder's writer id in the shard, if the response includes it.
    pub fn writer(&self) -> Option<WriterId> {
        match self {
            AntiEntropyResponse::Segments(writer, _)
            | AntiEntropyResponse::Listed(writer, _)
            | AntiEntropyResponse::Digests(writer, _)
            | AntiEntropyResponse::Fetched { writer, .. }
            | AntiEntropyResponse::Copied(writer, _)
            | AntiEntropyResponse::Pushed(writer)
            | AntiEntropyResponse::DiskFull(writer) => Some(*writer),
            AntiEntropyResponse::Compared(..)
            | AntiEntropyResponse::Finished
            | AntiEntropyResponse::Declined => None,
        }
    }

    fn is_within_bounds(&self) -> bool {
        match self {
            AntiEntropyResponse::Compared(_, sides) => sides.len() <= SHARD_COUNT,
            AntiEntropyResponse::Segments(_, digests) => digests.len() == SHARD_SEGMENTS,
            AntiEntropyResponse::Listed(_, parts) => {
                parts.len() <= ANTI_ENTROPY_SPANS_MAX
                    && parts.iter().all(SpanListing::is_within_bounds)
            }
            AntiEntropyResponse::Digests(_, digests) => digests.len() <= ANTI_ENTROPY_KEYS_MAX,
            AntiEntropyResponse::Fetched { states, .. } => states.len() <= ANTI_ENTROPY_KEYS_MAX,
            AntiEntropyResponse::Copied(_, page) => {
                page.states.items.len() <= ANTI_ENTROPY_KEYS_MAX
            }
            AntiEntropyResponse::Pushed(_)
            | AntiEntropyResponse::DiskFull(_)
            | AntiEntropyResponse::Finished
            | AntiEntropyResponse::Declined => true,
        }
    }
}

impl SpanListing {
    fn is_within_bounds(&self) -> bool {
        let rows_max = match self.rows {
            ListedRows::Items(_) => ANTI_ENTROPY_LIST_ROWS,
            ListedRows::Runs(_) => ANTI_ENTROPY_SCAN_ROWS_MAX / ANTI_ENTROPY_LIST_ROWS + 1,
        };
        let rows = self.rows.keys();
        rows.len() <= rows_max
            && rows.is_sorted_by(|a, b| a.0 < b.0)
            && match (rows.last(), &self.through) {
                (Some((last, _)), Some(through)) => last <= through,
                (Some(_) | None, None) | (None, Some(_)) => true,
            }
    }
}
