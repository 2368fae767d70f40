//! The requests that nodes send to the replicas of a shard, and the responses.
//!
//! ```text
//! body    = postcard(Message)               preceded by the subsystem's byte
//! answer  = postcard(the answer's struct)   the request determines which struct
//!
//! writer   varint          partition  hash[16]         key    len ‖ UTF-8
//! clock   [(writer id, time varint)], ascending by writer id, once for each message
//! item    len ‖ Item::encode, without what that clock covers: add the clock back before merging
//! ```
//!
//! The order of variants is part of the wire format, so only append variants. Decoded messages are
//! checked against the same limits as client requests.

mod answer;
mod history;
mod job_key;
pub mod receipt;
mod selection;
#[cfg(test)]
mod tests;
pub mod transaction;
mod wire_transaction;
mod write;

pub use answer::{
    ChangedKeysAnswer, ChangesAnswer, DigestAnswer, ItemsAnswer, PageAnswer, PageRows,
    PartitionRow, PartitionsAnswer, StateAnswer, SubscribeAnswer, WireClock, WireItem, WireSince,
    WireState,
};
pub use history::{HistoryAnswer, HistoryEntry, HistoryPurpose, HistoryQuery};
pub use selection::{WireQuery, WireRange, WireSelection};
pub use wire_transaction::WireTransaction;
pub use write::{WireWrite, WriteAnswer, Written};

use self::transaction::{IdempotencyPool, RequestResult};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{BucketId, ItemKey, NodeId, PartitionHash, ShardIndex, SortKey, WriterId};
use troupe_base::limits::{
    CHANGE_PAGE_BYTES_MAX, HISTORY_ENTRIES_MAX, MARKER_PAIRS_MAX, PAGE_BYTES_MAX, PAGE_ITEMS_MAX,
    QUOTA_PAGE_ROWS, READ_BATCH_ITEM_BYTES_MAX, READ_BATCH_ITEMS_MAX, REPLICATION_BATCH_ITEMS_MAX,
};
use troupe_control::Revocation;
use troupe_control::layout::ShardSet;
use troupe_shard::{
    LogPosition, ProposalId, Quota, Register, RegisterReply, RegisterRequest, ValueCopy, Watched,
    WriteError,
};

/// A message from one node to another about replicated data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message<'a> {
    /// Asks the receiver to coordinate these writes to one shard, in one commit. The response is a
    /// [`WriteAnswer`].
    Coordinate {
        /// The newest layout version that the sender knows.
        version: u64,
        /// The writes, in the client's order.
        #[serde(borrow)]
        writes: Vec<WireWrite<'a>>,
        /// Whether the response must include the new item versions.
        wants_item_versions: bool,
        /// The quota of the client's access key and prefix, which the writes must fit.
        quota: Option<Quota>,
    },
    /// Asks whether these writes would currently be rejected, without storing them. The response is
    /// a [`WriteAnswer`].
    Check {
        /// The newest layout version that the sender knows.
        version: u64,
        /// The writes, in the client's order.
        #[serde(borrow)]
        writes: Vec<WireWrite<'a>>,
        /// The quota of the client's access key and prefix, which the writes must fit.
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
        /// The maximum total size of the item's values that the sender accepts, in bytes.
        bytes_max: u64,
    },
    /// Requests one page for each of several queries on a partition, all from one snapshot. The
    /// response is a [`PageAnswer`].
    ItemsPage {
        partition: [u8; 16],
        /// The queries, at least one. They share the limits of one page, and are read in order.
        #[serde(borrow)]
        queries: Vec<WireQuery<'a>>,
        /// The limit on the bytes of keys and values. The item that reaches the limit is the last
        /// item returned.
        bytes_max: u32,
        /// The size in bytes of the largest item state that the sender accepts. The response ends
        /// before a larger item.
        item_bytes_max: u64,
        form: PageForm,
    },
    /// Requests a page of a bucket's partitions with their counters. The response is a
    /// [`PartitionsAnswer`].
    PartitionsPage {
        bucket: BucketId,
        /// The range of partition keys to list.
        #[serde(borrow)]
        range: WireRange<'a>,
        /// The maximum number of partitions to return. Must be at least 1.
        rows_max: u32,
    },
    /// Asks the receiver to signal every commit to `watched` from now on, until a
    /// [`Message::Unsubscribe`] arrives or the link goes down. The response is a
    /// [`SubscribeAnswer`].
    Subscribe {
        /// The subscription's id, which is unique among the sender's subscriptions until the sender
        /// restarts.
        poll: u64,
        /// The item, range or bucket to watch.
        #[serde(borrow)]
        watched: WireWatched<'a>,
    },
    /// One-way: ends a subscription.
    Unsubscribe {
        /// The id of the subscription to end.
        poll: u64,
    },
    /// One-way: notifies the receiver of a commit that affects one of its subscriptions.
    Signal {
        /// The id of the affected subscription.
        poll: u64,
        /// The hash of the watched item's state after the commit. `None` if the subscription is not
        /// for a single item, or the sender does not count towards read quorums.
        hash: Option<WireHash>,
    },
    /// Asks what has changed in a range since a seen marker. The response is a [`ChangesAnswer`].
    Changes {
        partition: [u8; 16],
        /// The range of sort keys to check.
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
        /// The seen marker's pairs of writer id and sequence number. If there are none, all keys
        /// count as changed.
        marker: Vec<(WriterId, u64)>,
    },
    /// A leader's Paxos request to the receiver's register (its Paxos state) for a shard. The
    /// response is a [`RegisterAnswer`].
    Register {
        /// The newest layout version that the leader knows.
        version: u64,
        shard: ShardIndex,
        request: RegisterRequest,
    },
    /// Asks the receiver to run a transaction as the leader of its shard. The response is a
    /// [`transaction::RequestResult`].
    Transact {
        /// The newest layout version that the sender knows.
        version: u64,
        /// The number that identifies this request in [`Message::Cancel`] and
        /// [`Message::EarlyResults`].
        call: u64,
        /// Whether the leader must wait for its disk if the disk has stalled, instead of rejecting
        /// the request. This is set if no other replica can lead.
        waits_for_disk: bool,
        /// The leader to relay the request to, if the sender has no link to that leader. The
        /// receiver then only forwards the request.
        relay_to: Option<NodeId>,
        #[serde(borrow)]
        transaction: WireTransaction<'a>,
    },
    /// Requests a page of a bucket's change log. Answered by a [`troupe_shard::LogPage`].
    ChangeLog {
        /// The bucket, whose log the sender has subscribed to.
        bucket: BucketId,
        /// The position at which the page begins. With `None`, the response only reports the end of
        /// the log.
        from: Option<LogPosition>,
        /// Only changes in partitions whose keys start with this prefix are returned.
        prefix: &'a str,
        /// The limit on the bytes of changes. The change that reaches the limit is the last change
        /// returned.
        bytes_max: u32,
    },
    /// Asks the receiver to resolve an in-doubt proposal as the shard's leader. The response is a
    /// [`transaction::Resolution`].
    Resolve {
        /// The newest layout version that the sender knows.
        version: u64,
        shard: ShardIndex,
        /// A Paxos register that contains the unresolved proposal.
        register: Box<Register>,
    },
    /// One-way: cancels a request whose client has disconnected, so that the receiver starts no
    /// further work for it.
    Cancel {
        /// The number of the request to cancel, which is unique among the sender's requests until
        /// the sender restarts.
        call: u64,
    },
    /// Requests the totals of buckets. Answered by a `CollectedTotals`.
    BucketTotals {
        buckets: Vec<BucketId>,
        /// The shards to count. The sender requests each shard from only one node, so that nothing
        /// is counted twice.
        shards: Box<ShardSet>,
    },
    /// Pauses or resumes a bucket's batch writes for a backup. The response is a `bool` that tells
    /// whether this succeeded.
    PauseBatches {
        bucket: BucketId,
        /// A random number that identifies the pause.
        batch_pause: u64,
        /// `true` to begin the pause, and `false` to end it.
        is_held: bool,
        /// The nodes to pause or resume: the receiver itself, and the nodes that the sender cannot
        /// reach.
        nodes: Vec<NodeId>,
    },
    /// Requests the totals of the first partitions of a range. Answered by a `RangeTotals`.
    RangeTotals {
        bucket: BucketId,
        /// The range of partition keys to count.
        #[serde(borrow)]
        range: WireRange<'a>,
        /// The shards to count.
        shards: Box<ShardSet>,
        /// The maximum number of partitions to read. Must be at least 1.
        rows_max: u32,
    },
    /// Checks that the receiver is `leader`, or can relay transactions to `leader`. The leader
    /// responds with `padding`, and a relay responds with the leader's `RecentHealth`.
    Probe { leader: NodeId, padding: &'a str },
    /// Requests the size in bytes of the idempotency records in `pool` that the receiver has
    /// recorded as a leader. The response is a `u64`.
    IdempotencyBytes { pool: IdempotencyPool },
    /// One-way: announces a revocation of temporary credentials that a write quorum has stored.
    Revoked(Box<Revocation>),
    /// One-way: sends transaction results early, when the leader has stored a chosen proposal. The
    /// results become final once the receiver has stored the proposal too.
    EarlyResults {
        proposal: ProposalId,
        /// The call number and result of each of the receiver's [`Message::Transact`] requests that
        /// the proposal decides.
        results: Vec<(u64, RequestResult)>,
    },
    /// Asks which commits the receiver's data contains. The response is a [`HistoryAnswer`].
    CommitHistory(Box<HistoryQuery>),
    /// Like [`Message::Register`], but the values `copies` are empty in the request's proposal. The
    /// response is an `Option<RegisterAnswer>`, which is `None` if the receiver could not restore
    /// those values, and has therefore ignored the request. Sent from format version 13 on.
    RegisterWithoutCopies {
        /// The newest layout version that the leader knows.
        version: u64,
        shard: ShardIndex,
        request: RegisterRequest,
        copies: Vec<ValueCopy>,
    },
    /// Requests the states or hashes of several items. The response is an [`ItemsAnswer`].
    Items {
        #[serde(borrow)]
        reads: Vec<WireItemRead<'a>>,
        /// How long the receiver may wait for its disk, in milliseconds. The items that it has not
        /// read by then are left out, so that they do not delay the others.
        wait_ms: u16,
    },
}

/// The read of one item in a [`Message::Items`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WireItemRead<'a> {
    pub partition: [u8; 16],
    pub sort_key: &'a str,
    /// The size limit for the item's state, as in [`Message::ItemState`]. `None` requests only the
    /// hash of the state.
    pub bytes_max: Option<u64>,
}

impl<'a> WireItemRead<'a> {
    /// Returns whether the format `version` includes [`Message::Items`].
    pub(crate) fn has_batches(version: FormatVersion) -> bool {
        version >= FormatVersion::V0_2
    }

    /// Returns whether the response is short enough for the read to be part of a
    /// [`Message::Items`].
    fn fits_batch(self) -> bool {
        self.bytes_max <= Some(READ_BATCH_ITEM_BYTES_MAX as u64)
    }

    /// Returns the message that requests only this read.
    pub(crate) fn alone(self) -> Message<'a> {
        let WireItemRead {
            partition,
            sort_key,
            bytes_max,
        } = self;
        match bytes_max {
            None => Message::ItemDigest {
                partition,
                sort_key,
            },
            Some(bytes_max) => Message::ItemState {
                partition,
                sort_key,
                bytes_max,
            },
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PageForm {
    /// Each item's full state, with the page's shard clock stripped from its context.
    States,
    /// Only the hash of each item's state.
    Hashes,
    /// Like `States`, but each value is replaced by its outline (its length and hash).
    Outlines,
    /// Like [`PageForm::States`], but no pages are returned if the queries exceed the limits.
    StatesIfAllFit,
}

/// The wire form of what a subscription watches.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum WireWatched<'a> {
    Item {
        partition: [u8; 16],
        sort_key: Cow<'a, str>,
    },
    Range {
        partition: [u8; 16],
        /// The range of sort keys to watch.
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

    /// Validates the wire form and converts it to a `Watched`.
    ///
    /// # Errors
    /// [`MessageError`] if a key or a bound is invalid, or if this is a `Bucket` subscription,
    /// which no single shard serves.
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

/// The reason why a received message is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message cannot be decoded, or has content that no node with this wire version sends.
    #[error("the message is malformed")]
    Malformed,
    /// The message exceeds a limit. The string names the limited quantity.
    #[error("the message exceeds the bound of {0}")]
    Bound(&'static str),
}

impl<'a> Message<'a> {
    /// Encodes the message for sending.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a message that [`Message::encode`] produced, and checks it against the size limits.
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
            Message::Register { shard, request, .. }
            | Message::RegisterWithoutCopies { shard, request, .. } => {
                within(request.is_of(*shard), "one shard's items")
            }
            Message::Resolve {
                shard, register, ..
            } => within(register.is_of(*shard), "one shard's items"),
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
            Message::Items { reads, .. } => {
                within(reads.len() <= READ_BATCH_ITEMS_MAX, "reads")?;
                within(reads.iter().all(|read| read.fits_batch()), "bytes")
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

/// Decodes a postcard value that must take up all of `body`. Trailing bytes make the message
/// malformed.
pub fn decode<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, MessageError> {
    match postcard::take_from_bytes(body) {
        Ok((message, [])) => Ok(message),
        Ok(_) | Err(_) => Err(MessageError::Malformed),
    }
}

/// An item state that the requesting node has committed, and that the receiving replica will
/// probably commit soon. If the item has not changed at the receiver yet, the receiver waits
/// briefly for that commit before it reports its changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AwaitedState<'a> {
    pub sort_key: &'a str,
    pub hash: WireHash,
    /// The maximum time to wait for the commit, in milliseconds.
    pub wait_ms: u16,
}

/// A 64-bit hash. It is encoded with a fixed width, because a varint would usually be longer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct WireHash(#[serde(with = "postcard::fixint::le")] pub u64);

/// A replica's response to a leader's Paxos request ([`Message::Register`]).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegisterAnswer(pub Result<RegisterReply, WriteError>);
