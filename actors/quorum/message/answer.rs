//! The answers of replicas to reads.
//!
//! ```text
//! every answer   may vote bool ‖ …: whether it counts towards a quorum of reads
//! digest         0 | 1 hash u64 LE of what is alive
//! state          clock ‖ 0 | 1 item | 2 bytes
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

/// The answer to [`super::Message::ItemDigest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DigestAnswer {
    /// Whether the answer counts towards a quorum.
    pub may_vote: bool,
    /// The item's state hash; `None` if the replica holds no row of it.
    pub hash: Option<WireHash>,
}

/// The answer to [`super::Message::ItemState`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateAnswer<'a> {
    /// Whether the answer counts towards a quorum.
    pub may_vote: bool,
    /// The shard clock that the item was stripped by.
    pub clock: WireClock,
    /// The item.
    #[serde(borrow)]
    pub item: WireState<'a>,
}

/// What a replica holds of an item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WireState<'a> {
    /// No row.
    Missing,
    /// The stripped state.
    Item(#[serde(borrow)] WireItem<'a>),
    /// The state has this many bytes of values, which exceeds the request's limit.
    TooLarge(u64),
}

impl WireState<'_> {
    /// Encodes an item, which is empty if it has no row, or the size of one that is too large.
    pub fn of(item: &Result<Item<'_>, usize>) -> WireState<'static> {
        match item {
            Ok(item) if item.is_empty() => WireState::Missing,
            Ok(item) => WireState::Item(WireItem::of(item)),
            Err(bytes) => WireState::TooLarge(*bytes as u64),
        }
    }

    /// The inverse of [`WireState::of`].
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

/// The answer to [`super::Message::ChangedKeys`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangedKeysAnswer<'a> {
    /// The last key that the replica scanned; `None` if it scanned the whole selection.
    #[serde(borrow)]
    pub upto: Option<&'a str>,
    /// The changed keys, ascending.
    #[serde(borrow)]
    pub keys: Vec<&'a str>,
}

/// The answer to [`super::Message::ItemsPage`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageAnswer<'a> {
    /// Whether the answer counts towards a quorum.
    pub may_vote: bool,
    /// The shard clock that the items were stripped by.
    pub clock: WireClock,
    /// The sum of the state hashes of the tombstones that the replica read and left out. `None` if
    /// the queries exceed the limits of a page.
    pub omitted: Option<WireHash>,
    /// A page for each query, as far as the limits allow.
    #[serde(borrow)]
    pub rows: PageRows<'a>,
    /// For the stamp of a subscriber that receives these items.
    pub progress: StoreProgress,
}

/// The last key that a replica scanned, unless it scanned the whole selection; and the rows in the
/// selection's order.
type WirePage<'a, T> = (Option<&'a str>, Vec<(&'a str, T)>);

/// The pages of an answer, in the form that was asked for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PageRows<'a> {
    /// Every form but [`super::PageForm::Hashes`].
    States(#[serde(borrow)] Vec<WirePage<'a, WireItem<'a>>>),
    /// [`super::PageForm::Hashes`]
    Hashes(#[serde(borrow)] Vec<WirePage<'a, WireHash>>),
    /// The first item has this many bytes, which exceeds the request's limit.
    TooLarge(u64),
}

/// The answer to [`super::Message::PartitionsPage`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionsAnswer<'a> {
    /// Shards in which the replica may not vote.
    pub voteless: Vec<u16>,
    /// The last key that the replica scanned; `None` if it scanned the whole range.
    #[serde(borrow)]
    pub upto: Option<Cow<'a, str>>,
    /// The partitions, in the order of the range.
    #[serde(borrow)]
    pub rows: Vec<PartitionRow<'a>>,
}

/// A partition as a replica counts it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionRow<'a> {
    /// The partition's key.
    pub key: Cow<'a, str>,
    /// Its counters.
    pub counters: PartitionCounters,
    /// The digest of its live dots.
    pub digest: WireHash,
}

/// The answer to [`super::Message::Subscribe`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SubscribeAnswer {
    /// Every commit from now on is signalled.
    Subscribed {
        /// Whether the replica counts towards a quorum.
        may_vote: bool,
    },
    /// The shard has reached its limit of polls.
    TooMany,
    /// The replica is stopping.
    Stopping,
}

/// The answer to [`super::Message::Changes`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangesAnswer<'a> {
    /// Whether the answer counts towards a quorum.
    pub may_vote: bool,
    /// The replica's pair of the next marker. Snapshots taken from now on contain everything up to
    /// it.
    pub reach: Option<(WriterId, u64)>,
    /// Where the changes are.
    #[serde(borrow)]
    pub since: WireSince<'a>,
    /// The state hashes of the first keys of [`WireSince::Recent`], from a snapshot that contains
    /// `reach`. Zero without a row.
    pub hashes: Vec<WireHash>,
    /// For the stamp of a subscriber that receives these items.
    pub progress: StoreProgress,
}

/// Where the changes since a marker are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WireSince<'a> {
    /// The replica does not recognise the marker.
    Everything,
    /// In these items of the range, ascending, and no other.
    Recent(#[serde(borrow)] Vec<Cow<'a, str>>),
    /// In the rows of the range whose serial number is above the marker's.
    Unseen,
    /// A tombstone that the client has not seen was collected.
    Expired,
}

/// A shard clock.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WireClock(Vec<(WriterId, u64)>);

impl WireClock {
    /// The clock, copied.
    pub fn of(clock: &Context) -> WireClock {
        WireClock(clock.pairs().to_vec())
    }

    /// The clock that was sent.
    ///
    /// # Errors
    /// [`MessageError::Malformed`] if its writer ids do not ascend.
    pub fn open(self) -> Result<Context, MessageError> {
        Context::from_ascending(self.0).ok_or(MessageError::Malformed)
    }
}

/// An item's encoding, as it is or borrowed from a message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WireItem<'a>(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>);

impl<'a> WireItem<'a> {
    /// Encodes an item.
    pub fn of(item: &Item<'_>) -> WireItem<'static> {
        WireItem(Cow::Owned(item.encode()))
    }

    /// The item that was sent, as it stands in the message.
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
            /// The bytes that are sent.
            pub fn encode(&self) -> Vec<u8> {
                encode(self)
            }

            /// Reads what `encode` wrote.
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
    PageAnswer<'a>,
    PartitionsAnswer<'a>,
    ChangesAnswer<'a>
);
answers!(DigestAnswer, SubscribeAnswer, RegisterAnswer, WriteAnswer);
