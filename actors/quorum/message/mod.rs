//! The requests that nodes send to the replicas of a shard, and their answers.
//!
//! ```text
//! body    = postcard(Message)               the subsystem's byte precedes it
//! answer  = postcard(the answer's struct)   which one follows from the question
//!
//! writer   varint          partition  hash[16]         key    len ‖ UTF-8
//! clock   [(writer id, time varint)], ascending by writer id, once for each message
//! item    len ‖ Item::encode, stripped by that clock: fill it before it is merged
//! ```
//!
//! The order of variants is part of the wire format: only append. Decoded messages are checked
//! against the same limits as client requests.

mod answer;
mod history;
mod job_key;
mod selection;
#[cfg(test)]
mod tests;
pub mod transaction;
mod wire_transaction;
mod write;

pub use answer::{
    ChangedKeysAnswer, ChangesAnswer, DigestAnswer, PageAnswer, PageRows, PartitionRow,
    PartitionsAnswer, StateAnswer, SubscribeAnswer, WireClock, WireItem, WireSince, WireState,
};
pub use history::{HistoryAnswer, HistoryEntry, HistoryPurpose, HistoryQuery};
pub use selection::{WireQuery, WireRange, WireSelection};
pub use wire_transaction::WireTransaction;
pub use write::{WireWrite, WriteAnswer, Written};

use self::transaction::{IdempotencyPool, RequestResult};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use troupe_base::ids::{BucketId, ItemKey, NodeId, PartitionHash, ShardIndex, SortKey, WriterId};
use troupe_base::limits::{
    CHANGE_PAGE_BYTES_MAX, HISTORY_ENTRIES_MAX, MARKER_PAIRS_MAX, PAGE_BYTES_MAX, PAGE_ITEMS_MAX,
    QUOTA_PAGE_ROWS, REPLICATION_BATCH_ITEMS_MAX, SHARD_COUNT,
};
use troupe_control::Revocation;
use troupe_control::layout::ShardSet;
use troupe_shard::{
    LogPosition, ProposalId, Quota, Register, RegisterReply, RegisterRequest, Watched, WriteError,
};

/// A request about replicated data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message<'a> {
    /// Coordinate these writes of one shard in one transaction: answered by a [`WriteAnswer`].
    Coordinate {
        /// The newest layout version that the sender knows.
        version: u64,
        /// The writes, in the client's order.
        #[serde(borrow)]
        writes: Vec<WireWrite<'a>>,
        /// Whether the answer is to carry item versions.
        wants_item_versions: bool,
        /// The quota of the client's key and prefix.
        quota: Option<Quota>,
    },
    /// Checks whether these writes would be refused now. Answered by a [`WriteAnswer`].
    Check {
        /// The newest layout version that the sender knows.
        version: u64,
        /// The writes, in the client's order.
        #[serde(borrow)]
        writes: Vec<WireWrite<'a>>,
        /// The quota of the client's key and prefix.
        quota: Option<Quota>,
    },
    /// Requests an item's state hash. Answered by a [`DigestAnswer`].
    ItemDigest {
        partition: [u8; 16],
        sort_key: &'a str,
    },
    /// Requests an item's state. Answered by a [`StateAnswer`].
    ItemState {
        partition: [u8; 16],
        sort_key: &'a str,
        /// The largest state that the sender accepts, in bytes of values.
        bytes_max: u64,
    },
    /// A page for each of several queries of a partition, from one snapshot: answered by a
    /// [`PageAnswer`].
    ItemsPage {
        partition: [u8; 16],
        /// At least one. They share the limits of one page, and are read in this order.
        #[serde(borrow)]
        queries: Vec<WireQuery<'a>>,
        /// Bytes of keys and values at most. The item that exceeds it is the last one.
        bytes_max: u32,
        /// The largest item that the sender accepts as a state. The answer ends before a larger
        /// one.
        item_bytes_max: u64,
        form: PageForm,
    },
    /// Partitions of a bucket with their counters, up to some key: answered by a
    /// [`PartitionsAnswer`].
    PartitionsPage {
        bucket: BucketId,
        /// Which partition keys.
        #[serde(borrow)]
        range: WireRange<'a>,
        /// Partitions at most, at least one.
        rows_max: u32,
    },
    /// Signal every commit from now on, until [`Message::Unsubscribe`] or the end of the link:
    /// answered by a [`SubscribeAnswer`].
    Subscribe {
        /// Names the subscription: unique for the sender as long as it runs.
        poll: u64,
        /// The item or range.
        #[serde(borrow)]
        watched: WireWatched<'a>,
    },
    /// One-way: ends a subscription.
    Unsubscribe {
        /// Which subscription.
        poll: u64,
    },
    /// One-way: a commit touched what the receiver subscribed to.
    Signal {
        /// Which subscription.
        poll: u64,
        /// The state hash of a watched item after the commit, if the sender may vote.
        hash: Option<WireHash>,
    },
    /// What changed in a range since a seen marker: answered by a [`ChangesAnswer`].
    Changes {
        partition: [u8; 16],
        /// Which sort keys.
        #[serde(borrow)]
        range: WireRange<'a>,
        marker: Vec<(WriterId, u64)>,
        #[serde(borrow)]
        awaited: Option<AwaitedState<'a>>,
    },
    /// Requests a page of the keys whose rows changed since a seen marker. Answered by a
    /// [`ChangedKeysAnswer`].
    ChangedKeys {
        partition: [u8; 16],
        #[serde(borrow)]
        selection: WireSelection<'a>,
        /// The marker's pairs. Without any, all keys count as changed.
        marker: Vec<(WriterId, u64)>,
    },
    /// A leader's request to the register of a shard. Answered by a [`RegisterAnswer`].
    Register {
        /// The newest layout version that the leader knows.
        version: u64,
        shard: ShardIndex,
        request: RegisterRequest,
    },
    /// Decide a transaction as the leader of its shard. Answered by a
    /// [`transaction::RequestResult`].
    Transact {
        /// The newest layout version that the sender knows.
        version: u64,
        /// Names the request in [`Message::Cancel`] and [`Message::EarlyResults`].
        call: u64,
        /// Whether a leader whose disk has stalled is to wait for it, because no other replica can
        /// lead.
        waits_for_disk: bool,
        /// The leader, if the sender has no link to it. The receiver then only passes the request
        /// on.
        relay_to: Option<NodeId>,
        #[serde(borrow)]
        transaction: WireTransaction<'a>,
    },
    /// Requests a page of a bucket's change log. Answered by a [`troupe_shard::LogPage`].
    ChangeLog {
        /// The bucket, whose log the sender has subscribed to.
        bucket: BucketId,
        /// Where the page begins. Without a position, the answer names the end of the log.
        from: Option<LogPosition>,
        /// Only partitions whose keys begin with it.
        prefix: &'a str,
        /// Bytes of changes at most. The change that exceeds it is the last one.
        bytes_max: u32,
    },
    /// Find out, as the shard's leader, what becomes of a proposal. Answered by a
    /// [`transaction::Resolution`].
    Resolve {
        /// The newest layout version that the sender knows.
        version: u64,
        shard: ShardIndex,
        /// A register in which the proposal is open.
        register: Box<Register>,
    },
    /// One-way: the client of a request has gone, so nothing more is to be begun for it.
    Cancel {
        /// The number of the request, unique for the sender as long as it runs.
        call: u64,
    },
    /// Requests the totals of buckets. Answered by a `CollectedTotals`.
    BucketTotals {
        buckets: Vec<BucketId>,
        /// The shards to count. Each shard is counted at one node only.
        shards: Box<ShardSet>,
    },
    /// Begins or ends a hold of a bucket's batches. Answered by whether that succeeded, a `bool`.
    PauseBatches {
        bucket: BucketId,
        /// Names the hold: a random number.
        batch_pause: u64,
        /// Whether it begins.
        is_held: bool,
        /// The receiver, and the nodes that the sender cannot reach.
        nodes: Vec<NodeId>,
    },
    /// Requests the totals of the first partitions of a range. Answered by a `RangeTotals`.
    RangeTotals {
        bucket: BucketId,
        /// Which partition keys.
        #[serde(borrow)]
        range: WireRange<'a>,
        /// The shards to count.
        shards: Box<ShardSet>,
        /// Partitions to read at most, at least one.
        rows_max: u32,
    },
    /// Checks that the receiver can pass transactions on to a leader, or is that leader. The leader
    /// answers with the padding, and a relay with the leader's `RecentHealth`.
    Probe { leader: NodeId, padding: &'a str },
    /// Requests the bytes of the outcomes that the receiver has recorded as a leader. Answered by a
    /// `u64`.
    IdempotencyBytes { pool: IdempotencyPool },
    /// One-way: a revocation that a write quorum has stored.
    Revoked(Box<Revocation>),
    /// One-way: the leader has stored a chosen proposal, which is finished once the receiver has
    /// stored it too.
    EarlyResults {
        proposal: ProposalId,
        /// The receiver's calls of [`Message::Transact`] that it decides, and their answers.
        results: Vec<(u64, RequestResult)>,
    },
    /// Asks what the receiver vouches for. Answered by a [`HistoryAnswer`].
    CommitHistory(Box<HistoryQuery>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PageForm {
    /// Whole, stripped by the page's clock.
    States,
    /// Only the state hash.
    Hashes,
    /// Stripped by the page's clock, with an outline of each value in its place.
    Outlines,
    /// As [`PageForm::States`], but no page at all if the queries exceed the limits.
    StatesIfAllFit,
}

/// What a subscription is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum WireWatched<'a> {
    Item {
        partition: [u8; 16],
        sort_key: Cow<'a, str>,
    },
    Range {
        partition: [u8; 16],
        /// Which sort keys.
        #[serde(borrow)]
        range: WireRange<'a>,
    },
    /// The change log of a bucket.
    Bucket { bucket: BucketId },
}

impl WireWatched<'_> {
    /// The wire form of `watched`.
    pub fn of(watched: &Watched) -> WireWatched<'static> {
        match watched {
            Watched::Item(key) => WireWatched::Item {
                partition: key.partition.0,
                sort_key: Cow::Owned(key.sort_key.as_str().to_owned()),
            },
            Watched::Range(partition, range) => WireWatched::Range {
                partition: partition.0,
                range: WireRange::owned(range),
            },
        }
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`MessageError`] if a key or a bound is invalid, or if it names a bucket, which no single
    /// shard serves.
    pub fn open(self) -> Result<Watched, MessageError> {
        match self {
            WireWatched::Item {
                partition,
                sort_key,
            } => {
                let sort_key = SortKey::new(&sort_key).map_err(|_| MessageError::Malformed)?;
                Ok(Watched::Item(ItemKey {
                    partition: PartitionHash(partition),
                    sort_key,
                }))
            }
            WireWatched::Range { partition, range } => {
                Ok(Watched::Range(PartitionHash(partition), range.open()?))
            }
            WireWatched::Bucket { .. } => Err(MessageError::Malformed),
        }
    }
}

/// A message cannot be decoded, or exceeds a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// Not what any node of this wire version sends.
    #[error("the message is malformed")]
    Malformed,
    /// More than one message may ask for or hold.
    #[error("the message exceeds the bound of {0}")]
    Bound(&'static str),
}

impl<'a> Message<'a> {
    /// The bytes that are sent.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads what [`Message::encode`] wrote, and checks its bounds.
    pub fn decode(body: &'a [u8]) -> Result<Message<'a>, MessageError> {
        let message: Message<'a> = decode(body)?;
        message.check()?;
        Ok(message)
    }

    fn check(&self) -> Result<(), MessageError> {
        let within = |is_within: bool, what| {
            if is_within {
                Ok(())
            } else {
                Err(MessageError::Bound(what))
            }
        };
        let lookups = |selection: &WireSelection<'_>| match selection {
            WireSelection::Range(_) => 1,
            WireSelection::Keys(keys) => keys.len(),
        };

        match self {
            Message::Coordinate { writes, .. } | Message::Check { writes, .. } => within(
                (1..=REPLICATION_BATCH_ITEMS_MAX).contains(&writes.len()),
                "writes",
            ),
            Message::Register { shard, request, .. } => within(
                shard.index() < SHARD_COUNT && request.is_of(*shard),
                "one shard's items",
            ),
            Message::Resolve {
                shard, register, ..
            } => within(
                shard.index() < SHARD_COUNT && register.is_of(*shard),
                "one shard's items",
            ),
            Message::ItemsPage {
                queries, bytes_max, ..
            } => {
                within((1..=PAGE_ITEMS_MAX).contains(&queries.len()), "queries")?;
                let is_page =
                    |query: &WireQuery<'_>| (1..=PAGE_ITEMS_MAX as u32).contains(&query.items_max);
                within(queries.iter().all(is_page), "items")?;
                within(*bytes_max <= PAGE_BYTES_MAX as u32, "bytes")?;
                let keys: usize = queries.iter().map(|query| lookups(&query.selection)).sum();
                within(keys <= PAGE_ITEMS_MAX, "keys")
            }
            Message::ChangedKeys {
                selection, marker, ..
            } => {
                within(marker.len() <= MARKER_PAIRS_MAX, "pairs of a marker")?;
                within(lookups(selection) <= PAGE_ITEMS_MAX, "keys")
            }
            Message::PartitionsPage { rows_max, .. } => {
                within((1..=PAGE_ITEMS_MAX as u32).contains(rows_max), "partitions")
            }
            Message::RangeTotals { rows_max, .. } => within(
                (1..=QUOTA_PAGE_ROWS as u32).contains(rows_max),
                "partitions",
            ),
            Message::Changes { marker, .. } => {
                within(marker.len() <= MARKER_PAIRS_MAX, "pairs of a marker")
            }
            Message::CommitHistory(query) => {
                within(query.changes.len() <= HISTORY_ENTRIES_MAX, "changes")
            }
            Message::ChangeLog { bytes_max, .. } => {
                within(*bytes_max <= CHANGE_PAGE_BYTES_MAX as u32, "bytes")
            }
            Message::ItemDigest { .. }
            | Message::ItemState { .. }
            | Message::Transact { .. }
            | Message::Probe { .. }
            | Message::Cancel { .. }
            | Message::Revoked(_)
            | Message::Subscribe { .. }
            | Message::Unsubscribe { .. }
            | Message::BucketTotals { .. }
            | Message::IdempotencyBytes { .. }
            | Message::PauseBatches { .. }
            | Message::EarlyResults { .. }
            | Message::Signal { .. } => Ok(()),
        }
    }
}

pub fn encode(message: &impl Serialize) -> Vec<u8> {
    troupe_shard::message::to_bytes(message)
}

/// Reads one whole message.
pub fn decode<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, MessageError> {
    match postcard::take_from_bytes(body) {
        Ok((message, [])) => Ok(message),
        Ok(_) | Err(_) => Err(MessageError::Malformed),
    }
}

/// A state that the asking node has committed, and that is probably on its way to the replica's
/// disk. A replica at which the item has not changed waits for that commit before it reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AwaitedState<'a> {
    pub sort_key: &'a str,
    pub hash: WireHash,
    /// The longest wait, in milliseconds.
    pub wait_ms: u16,
}

/// 64 bits of a hash: a varint would only be longer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct WireHash(#[serde(with = "postcard::fixint::le")] pub u64);

/// A replica's answer to the leader of a conditional write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegisterAnswer(pub Result<RegisterReply, WriteError>);
