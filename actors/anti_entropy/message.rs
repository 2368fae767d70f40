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
//! A state is *stripped* by omitting the entries of its causal context that the message's clock
//! already covers.
//!
//! The order of the enum variants is part of the wire format, so new variants must be appended.
//! Decoding checks all size limits, so that later code does not have to.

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

/// One replica's summary of a shard at the start of a digest comparison. The initiator and the
/// responder each send such a summary, which is called their *side*.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ComparisonSide {
    /// The replica's current writer id in the shard. If the id changes, the replica may have lost
    /// data.
    pub writer: WriterId,
    /// The time (dot counter) up to which the replica had committed its own writes under `writer`
    /// when the comparison began.
    pub committed: u64,
    /// Whether the replica is in sync: it is neither receiving a newly gained shard nor recovering
    /// from data loss.
    pub is_in_sync: bool,
    /// The shard's digest, read after `committed`.
    pub digest: u64,
    /// The logical time of the replica's shard clock, which advances whenever the shard learns
    /// something new. The initiator returns the responder's value in
    /// [`AntiEntropyRequest::Finish`].
    pub learned: Moment,
    /// The writer ids that have values in flight to or from this replica. `digest` does not include
    /// these values.
    pub in_progress: BTreeSet<WriterId>,
    /// A digest of the initiator's shard clock, which asks the responder to send its own clock if
    /// the digests differ. The responder's clock may cover more of the writes of an unreachable
    /// replica.
    pub clock_digest: Option<ClockDigest>,
    /// The responder's shard clock, read before `digest`. Sent only if the initiator is out of
    /// sync, or has sent a `clock_digest` that does not match.
    pub clock: Option<Context>,
    /// The time in the shard's Paxos register up to which all transactions were known to be
    /// finished (chosen and stored at a majority) before `digest` was read.
    pub finished: u64,
    /// Whether the initiator requests the responder's Paxos register, because the initiator is
    /// catching up after a layout change or data loss. A responder sets the flag to say that it is
    /// recovering from a data loss, which a responder of version 0.1.0 never does.
    pub wants_register: bool,
    /// The responder's Paxos register for the shard, if the initiator requested it and the response
    /// has room for it.
    pub register: Option<Box<Register>>,
    /// The number of items that the replica stores in the shard. It is only a hint, which is used
    /// to choose between copying whole segments and searching for differing items, and to report
    /// progress.
    pub items: u64,
    /// The time of the responder's newest idempotency key, up to which the initiator must copy
    /// idempotency records. Sent only together with `register`, and read after it. `None` if the
    /// shard knows no idempotency key.
    pub idempotency_records_upto_ms: Option<u64>,
    /// Whether the replica is probably returning from an outage: no comparison has found it equal
    /// to any other replica since the link to that replica came up. Never set while the replica's
    /// disk is full.
    ///
    /// The flag is only a scheduling hint: it affects which replica starts the repair, and which
    /// peer a returning replica repairs from first.
    pub is_returning: bool,
}

impl ComparisonSide {
    /// Returns whether this replica, rather than `other`, should start the repair, because this
    /// replica probably lacks more data. That is the case if `other` is in sync, and this replica
    /// either is out of sync or is the only one of the two that returns from an outage.
    ///
    /// If all peers started repairs instead, this replica would receive each missing item several
    /// times.
    pub(crate) fn fetches_from(&self, other: &ComparisonSide) -> bool {
        other.is_in_sync && (!self.is_in_sync || (self.is_returning && !other.is_returning))
    }

    /// Returns the reduced form of this summary if the replica is *quiet*: it is in sync, has no
    /// values in flight, and is not catching up. Returns `None` otherwise.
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

/// A digest of the shard clock entries that a replica cannot raise through its own comparisons,
/// because their writers are unreachable. Two replicas use it to find out cheaply whether one of
/// them should send its clock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockDigest {
    /// The writer ids of the sender and of the replicas that the sender can reach. `hash` excludes
    /// their clock entries, and also the entry of the Paxos register.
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

/// Returns the first `BYTES` bytes of the SHA-256 hash of `words`, each encoded as big-endian.
fn hash_of<const BYTES: usize>(words: impl Iterator<Item = u64>) -> [u8; BYTES] {
    let hash = Sha256::digest(words.flat_map(u64::to_be_bytes).collect::<Vec<u8>>());
    std::array::from_fn(|at| hash[at])
}

/// The reduced summary of a *quiet* replica, which is in sync, has no values in flight and is not
/// catching up. It has the only fields of a [`ComparisonSide`] that matter when the digests are
/// equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QuietSide {
    writer: WriterId,
    committed: u64,
    digest: u64,
    finished: u64,
}

impl QuietSide {
    /// Expands this reduced summary into a full [`ComparisonSide`]. The omitted fields get default
    /// values, so the result must not be used to start a repair.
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

/// The compact part of a `Compare` request: a set of shards that are unchanged on the initiator,
/// and one hash of the summaries that the responder reported for them in the last comparison. If
/// the hash still matches, the responder omits these summaries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExpectedSides {
    /// The shards that `hash` covers.
    pub shards: ShardSet,
    /// A hash of the responder's expected summaries, in ascending shard order. For each shard it
    /// covers the fields `writer`, `committed`, `digest` and `finished`.
    pub hash: [u8; 16],
}

impl ExpectedSides {
    /// Builds the shard set and the hash from the summaries in `sides`, which must be in ascending
    /// shard order.
    pub(crate) fn of(sides: impl IntoIterator<Item = (ShardIndex, QuietSide)>) -> ExpectedSides {
        let mut shards = ShardSet::default();
        let hash = hash_of(sides.into_iter().flat_map(|(shard, side)| {
            shards.insert(shard);
            [side.writer.0, side.committed, side.digest, side.finished]
        }));
        ExpectedSides { shards, hash }
    }
}

/// The point in the responder's logical time at which a comparison began. If the comparison leads
/// to a repair, the initiator returns this value in [`AntiEntropyRequest::Finish`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct RepairStart {
    /// The id of the responder's process run, with which the responder detects that it has
    /// restarted since the comparison.
    pub boot: u64,
    /// The responder's logical time: the number of anti-entropy events that it had handled when the
    /// comparison began.
    pub moment: u64,
}

/// A request that the initiator of a digest comparison or repair sends to another replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "a repair has only one request in flight"
)]
pub enum AntiEntropyRequest {
    /// Sends the initiator's summaries of the listed shards, and requests the responder's
    /// summaries. Both replicas learn which of the listed shards are equal. For the unchanged
    /// shards in [`ExpectedSides`], only the initiator learns the result.
    Compare(
        Vec<(ShardIndex, ComparisonSide)>,
        Option<Box<ExpectedSides>>,
    ),
    /// Requests the digests of all segments of a shard.
    Segments(ShardIndex),
    /// Requests a listing of these key ranges. A small range is listed item by item, and a large
    /// range as one digest for each run of consecutive items.
    List(ShardIndex, Vec<Span>),
    /// Requests the current digests of these items, to recheck whether they still differ.
    Digests(ShardIndex, Vec<ItemKey>),
    /// Requests the full states of these items.
    Fetch(ShardIndex, Vec<ItemKey>),
    /// Asks the responder to merge these item states. The response is sent once the states are
    /// durable.
    Push(ShardIndex, States),
    /// Reports that a repair has finished: all differences are merged and durable on both replicas,
    /// so the responder may raise its shard clock.
    Finish {
        shard: ShardIndex,
        began: RepairStart,
        /// The initiator's summary of the shard from the comparison that started the repair.
        asker: ComparisonSide,
        /// The responder's summary of the shard from the comparison that started the repair.
        asked: ComparisonSide,
    },
    /// Requests the first page of the states of all items in these key ranges. The ranges must be
    /// in ascending segment order.
    Copy(ShardIndex, Vec<Span>),
    /// Requests the first page of the shard's idempotency records in this span.
    IdempotencyRecords(ShardIndex, IdempotencySpan),
}

/// The response to an [`AntiEntropyRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AntiEntropyResponse {
    /// The response to [`AntiEntropyRequest::Compare`]: the responder's summaries of the listed
    /// shards, followed by its summaries of the shards in [`ExpectedSides`] if that hash does not
    /// match. A summary is `None` if the responder cannot read the shard or does not serve it to
    /// the initiator.
    Compared(RepairStart, Vec<Option<ComparisonSide>>),
    /// The response to [`AntiEntropyRequest::Segments`]: the responder's writer id, and the digest
    /// of each segment.
    Segments(WriterId, Vec<u64>),
    /// The response to [`AntiEntropyRequest::List`]: the responder's writer id, and the listings of
    /// as many requested key ranges as fit, in order. At least a part of the first range is listed.
    Listed(WriterId, Vec<SpanListing>),
    /// The response to [`AntiEntropyRequest::Digests`]: the responder's writer id, and the digest
    /// of each requested item. A digest is `None` if the item has neither a value nor a tombstone.
    Digests(WriterId, Vec<Option<u64>>),
    /// The response to [`AntiEntropyRequest::Fetch`]: the states of as many requested items as fit,
    /// in order, and of at least one item.
    Fetched {
        /// The responder's writer id.
        writer: WriterId,
        /// The responder's shard clock. It covers no write that is newer than the snapshot from
        /// which `states` were read.
        clock: Context,
        /// The item states, without the causal context entries that `clock` covers. A state is
        /// `None` if the responder has no row for the item.
        states: Vec<Option<ItemState>>,
    },
    /// The response to [`AntiEntropyRequest::Push`] when the states are durable. Contains the
    /// responder's writer id.
    Pushed(WriterId),
    /// The response to [`AntiEntropyRequest::Finish`] when the responder has accepted the result of
    /// the repair.
    Finished,
    /// The responder rejected the request, for example because it does not store the shard, could
    /// not read it, failed to merge, or is overloaded. The initiator aborts the repair.
    Declined,
    /// The response to [`AntiEntropyRequest::Push`] when the responder could not store the states
    /// because its disk is full. Contains the responder's writer id.
    DiskFull(WriterId),
    /// The response to [`AntiEntropyRequest::Copy`] and [`AntiEntropyRequest::IdempotencyRecords`]:
    /// the responder's writer id, and one page of the requested data.
    Copied(WriterId, CopiedPage),
}

/// One page of a bulk copy: the first item states or idempotency records of the requested ranges.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CopiedPage {
    /// As many item states or idempotency records as fit in the page, in key order. Item states
    /// come with the shard clock of the snapshot from which they were read.
    pub states: States,
    /// Whether the page was truncated, so that the requested ranges have more entries after the
    /// last entry of this page.
    pub is_cut: bool,
}

/// A responder's listing of the digests in one requested key range ([`Span`]), or in a prefix of
/// that range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SpanListing {
    pub rows: ListedRows,
    /// The last key that the listing covers if it was truncated. `None` if the listing covers the
    /// whole requested range.
    pub through: Option<ItemKey>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ListedRows {
    /// The key and digest of each item, in ascending key order.
    Items(Vec<(ItemKey, u64)>),
    /// One entry for each run of consecutive items, in ascending key order: the run's last key, and
    /// the XOR of its items' digests.
    Runs(Vec<(ItemKey, u64)>),
}

impl ListedRows {
    pub(crate) fn keys(&self) -> &[(ItemKey, u64)] {
        match self {
            ListedRows::Items(rows) | ListedRows::Runs(rows) => rows,
        }
    }
}

/// The error for an anti-entropy message that cannot be decoded or exceeds the protocol's limits.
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
        postcard::to_vec(self).expect("sequences know their lengths, and a vector grows")
    }

    /// Decodes a request that [`AntiEntropyRequest::encode`] produced, and checks it against the
    /// protocol's limits.
    pub fn decode(body: &[u8]) -> Result<AntiEntropyRequest, MalformedAntiEntropyMessage> {
        decode(body, Self::is_within_bounds)
    }

    /// Returns the shard that the request concerns, or `None` for a `Compare` request, which covers
    /// several shards.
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
        match self {
            AntiEntropyRequest::Compare(sides, expected) => {
                let count = sides.len()
                    + expected
                        .as_ref()
                        .map_or(0, |expected| expected.shards.len());
                count <= SHARD_COUNT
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
        postcard::to_vec(self).expect("sequences know their lengths, and a vector grows")
    }

    /// Decodes a response that [`AntiEntropyResponse::encode`] produced, and checks it against the
    /// protocol's limits.
    pub fn decode(body: &[u8]) -> Result<AntiEntropyResponse, MalformedAntiEntropyMessage> {
        decode(body, Self::is_within_bounds)
    }

    /// Returns the responder's writer id in the shard, or `None` if this kind of response does not
    /// include it.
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
