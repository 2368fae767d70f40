//! The answers of replicas to reads.
//!
//! ```text
//! every answer   may vote bool ‖ …: whether it counts towards a quorum of reads
//! digest         0 | 1 hash u64 LE of what is alive
//! state          clock ‖ 0 | 1 item | 2 bytes
//! items          no vote ‖ [len ‖ digest | state | nothing]
//! pages          clock ‖ 0 | 1 omitted u64 LE ‖ 0 [(upto 0 | 1 key, [(key, item)])] | 1 [(upto, [(key, hash u64 LE)])] | 2 bytes
//! partitions     shards that may not vote [varint] instead of one bool ‖ upto 0 | 1 key ‖ [(key, counters, digest u64 LE)]
//! subscribe      0 subscribed | 1 too many | 2 stopping
//! changes        marker's pair 0 | 1 (writer, time) ‖ 0 everything | 1 [key] | 2 as the rows say | 3 marker expired ‖ [hash u64 LE]
//!                pages and changes end with: running timeline ‖ last change (timeline ‖ number)
//! changed keys   no vote ‖ upto 0 | 1 key ‖ [key]
//! change log     no vote ‖ continuous bool ‖ [(partition key, sort key)] ‖ log ‖ offset ‖ end bool
//! ```

use super::{MessageError, RegisterAnswer, WireHash, WriteAnswer, decode, encode};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use troupe_base::ids::WriterId;
use troupe_causality::{Context, Item};
use troupe_store::partition::PartitionCounters;
use troupe_store::timelines::StoreProgress;

/// The response to [`super::Message::ItemDigest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DigestAnswer {
    /// Whether the response counts towards a read quorum.
    pub may_vote: bool,
    /// The hash of the item's state, or `None` if the replica has no row for the item.
    pub hash: Option<WireHash>,
}

/// The response to [`super::Message::ItemState`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateAnswer<'a> {
    /// Whether the response counts towards a read quorum.
    pub may_vote: bool,
    /// The replica's shard clock. It was stripped from the item's context, and must be added back
    /// before a merge.
    pub clock: WireClock,
    /// The replica's state of the item.
    #[serde(borrow)]
    pub item: WireState<'a>,
}

/// The response to [`super::Message::Items`]: for each read, in the same order, an encoded
/// [`DigestAnswer`] or [`StateAnswer`]. It is empty if the replica has not read the item, in which
/// case the read must be requested alone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ItemsAnswer<'a>(#[serde(borrow)] pub Vec<&'a serde_bytes::Bytes>);

impl<'a> FromIterator<&'a [u8]> for ItemsAnswer<'a> {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(answers: I) -> ItemsAnswer<'a> {
        ItemsAnswer(answers.into_iter().map(serde_bytes::Bytes::new).collect())
    }
}

/// The wire form of one replica's state of an item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WireState<'a> {
    /// The replica has no row for the item.
    Missing,
    /// The stored state, with the shard clock stripped from its context.
    Item(#[serde(borrow)] WireItem<'a>),
    /// The item's values exceed the request's size limit. The field is their size in bytes.
    TooLarge(u64),
}

impl WireState<'_> {
    /// Converts the result of a local item read to its wire form. An empty item becomes `Missing`,
    /// and an `Err` with the item's size becomes `TooLarge`.
    pub fn of(item: &Result<Item<'_>, usize>) -> WireState<'static> {
        match item {
            Ok(item) if item.is_empty() => WireState::Missing,
            Ok(item) => WireState::Item(WireItem::of(item)),
            Err(bytes) => WireState::TooLarge(*bytes as u64),
        }
    }

    /// Decodes the item, reversing [`WireState::of`]. The inner error is the size of an item that
    /// was too large to send.
    ///
    /// # Errors
    /// [`MessageError::Malformed`].
    pub fn open(&self) -> Result<Result<Item<'static>, usize>, MessageError> {
        Ok(match self {
            WireState::Missing => Ok(Item::empty()),
            WireState::Item(item) => Ok(item.open()?.into_owned()),
            WireState::TooLarge(bytes) => Err(usize::try_from(*bytes).unwrap_or(usize::MAX)),
        })
    }
}

/// The response to [`super::Message::ChangedKeys`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangedKeysAnswer<'a> {
    /// The last key that the replica scanned; `None` if it scanned the whole selection.
    #[serde(borrow)]
    pub upto: Option<&'a str>,
    /// The changed keys, ascending.
    #[serde(borrow)]
    pub keys: Vec<&'a str>,
}

/// The response to [`super::Message::ItemsPage`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageAnswer<'a> {
    /// Whether the response counts towards a read quorum.
    pub may_vote: bool,
    /// The replica's shard clock. It was stripped from the items' contexts, and must be added back
    /// before a merge.
    pub clock: WireClock,
    /// The sum of the state hashes of the tombstones that the replica scanned but omitted, so that
    /// replicas can compare them. `None` if the queries exceed the limits of a page.
    pub omitted: Option<WireHash>,
    /// One page for each query, for as many queries as fit into the limits.
    #[serde(borrow)]
    pub rows: PageRows<'a>,
    /// The replica's latest commit, for the history stamp of a subscriber that receives these
    /// items.
    pub progress: StoreProgress,
}

/// One page in a response: the last key that the replica scanned (`None` if it scanned the whole
/// selection), and the rows in the selection's order.
type WirePage<'a, T> = (Option<&'a str>, Vec<(&'a str, T)>);

/// The pages in a response, in the requested form.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PageRows<'a> {
    /// Pages of item states or outlines, used for every form except [`super::PageForm::Hashes`].
    States(#[serde(borrow)] Vec<WirePage<'a, WireItem<'a>>>),
    /// Pages of state hashes, used for [`super::PageForm::Hashes`].
    Hashes(#[serde(borrow)] Vec<WirePage<'a, WireHash>>),
    /// The first item exceeds the request's size limit. The field is the item's size in bytes.
    TooLarge(u64),
}

/// The response to [`super::Message::PartitionsPage`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionsAnswer<'a> {
    /// The shards for which this response does not count towards a read quorum.
    pub voteless: Vec<u16>,
    /// The last key that the replica scanned; `None` if it scanned the whole range.
    #[serde(borrow)]
    pub upto: Option<Cow<'a, str>>,
    /// The partitions, in the order of the range.
    #[serde(borrow)]
    pub rows: Vec<PartitionRow<'a>>,
}

/// One partition's counters and digest at one replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionRow<'a> {
    /// The partition's key.
    pub key: Cow<'a, str>,
    /// The partition's counters at this replica.
    pub counters: PartitionCounters,
    /// The digest of the partition's live writes (dots), by which replicas are compared.
    pub digest: WireHash,
}

/// The response to [`super::Message::Subscribe`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SubscribeAnswer {
    /// The subscription is established, so every later commit will be signalled.
    Subscribed {
        /// Whether the replica counts towards a quorum.
        may_vote: bool,
    },
    /// The subscription was rejected, because the shard has reached its limit of concurrent polls.
    TooMany,
    /// The subscription was rejected, because the replica is shutting down.
    Stopping,
}

/// The response to [`super::Message::Changes`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangesAnswer<'a> {
    /// Whether the response counts towards a read quorum.
    pub may_vote: bool,
    /// The replica's entry in the next seen marker: its writer id and current sequence number.
    /// Every later snapshot of the replica contains all changes up to that number.
    pub reach: Option<(WriterId, u64)>,
    /// Which rows have changed since the marker, or how to find them.
    #[serde(borrow)]
    pub since: WireSince<'a>,
    /// The state hashes of the first keys in [`WireSince::Recent`], in the same order, from a
    /// snapshot that includes all changes up to `reach`. The hash of an item without a row is zero.
    pub hashes: Vec<WireHash>,
    /// The replica's latest commit, for the history stamp of a subscriber that receives these
    /// items.
    pub progress: StoreProgress,
}

/// What a replica knows about the rows that have changed since a seen marker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WireSince<'a> {
    /// The replica does not recognize the marker, so every row counts as changed.
    Everything,
    /// Exactly these sort keys of the range have changed. They are in ascending order.
    Recent(#[serde(borrow)] Vec<Cow<'a, str>>),
    /// The changed rows must be found by scanning the range for sequence numbers above the
    /// marker's.
    Unseen,
    /// The marker has expired, because a tombstone that the client has not seen was
    /// garbage-collected.
    Expired,
}

/// The wire form of a shard clock: a version vector of the writes that a replica has received.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WireClock(Vec<(WriterId, u64)>);

impl WireClock {
    /// Copies `clock` into its wire form.
    pub fn of(clock: &Context) -> WireClock {
        WireClock(clock.pairs().to_vec())
    }

    /// Validates the received clock and converts it to a `Context`.
    ///
    /// # Errors
    /// [`MessageError::Malformed`] if the writer ids are not in ascending order.
    pub fn open(self) -> Result<Context, MessageError> {
        Context::from_ascending(self.0).ok_or(MessageError::Malformed)
    }
}

/// An encoded item. The bytes are either owned or borrowed from a received message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WireItem<'a>(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>);

impl<'a> WireItem<'a> {
    /// Encodes an item.
    pub fn of(item: &Item<'_>) -> WireItem<'static> {
        WireItem(Cow::Owned(item.encode()))
    }

    /// Decodes the item. The result borrows from the encoded bytes.
    ///
    /// # Errors
    /// [`MessageError::Malformed`].
    pub fn open(&'a self) -> Result<Item<'a>, MessageError> {
        Item::decode(&self.0).ok_or(MessageError::Malformed)
    }
}

macro_rules! answers {
    ($($name:ty),*) => {$(
        impl<'a> $name {
            /// Encodes the response for sending.
            pub fn encode(&self) -> Vec<u8> {
                encode(self)
            }

            /// Decodes a response that `encode` produced.
            ///
            /// # Errors
            /// [`MessageError::Malformed`].
            pub fn decode(body: &'a [u8]) -> Result<$name, MessageError> {
                decode(body)
            }
        }
    )*};
}
answers!(
    ChangedKeysAnswer<'a>,
    StateAnswer<'a>,
    ItemsAnswer<'a>,
    PageAnswer<'a>,
    PartitionsAnswer<'a>,
    ChangesAnswer<'a>
);
answers!(DigestAnswer, SubscribeAnswer, RegisterAnswer, WriteAnswer);
