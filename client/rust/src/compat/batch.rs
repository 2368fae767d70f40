//! The request and result types of the Garage-compatible API.

use crate::batch::{BatchDelete, BatchInsert, BatchRead, PartitionCounts};
use crate::item::{Entry, Item, Value};
use crate::poll::{Changes, PollRange};
use crate::range::{KeyRange, Page};
use crate::token::CausalityToken;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;

/// One write of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct BatchInsertOp<'a> {
    /// The partition key.
    pub partition_key: &'a str,
    /// The sort key.
    pub sort_key: &'a str,
    /// The causality token from the last read of the item. The write replaces the values that the
    /// token covers. With `None`, the write adds a concurrent value.
    pub causality: Option<CausalityToken>,
    /// The value to write, or a tombstone to delete the item.
    pub value: K2vValue,
}

impl From<&BatchInsertOp<'_>> for BatchInsert {
    fn from(op: &BatchInsertOp<'_>) -> Self {
        Self {
            partition_key: op.partition_key.to_owned(),
            sort_key: op.sort_key.to_owned(),
            token: op.causality.clone(),
            value: op.value.clone().into(),
            condition: None,
            expiry: None,
        }
    }
}

/// One read query of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct BatchReadOp<'a> {
    /// The partition to read.
    pub partition_key: &'a str,
    /// The range of sort keys.
    pub filter: Filter<'a>,
    /// Whether to read only the item whose sort key is the filter's `start`.
    pub single_item: bool,
    /// Whether to return only items that have several concurrent values.
    pub conflicts_only: bool,
    /// Whether to also return deleted items, which contain only tombstones.
    pub tombstones: bool,
}

impl From<&BatchReadOp<'_>> for BatchRead {
    fn from(op: &BatchReadOp<'_>) -> Self {
        Self {
            partition_key: op.partition_key.to_owned(),
            range: op.filter.into(),
            single_item: op.single_item,
            conflicts_only: op.conflicts_only,
            tombstones: op.tombstones,
            etags: false,
        }
    }
}

/// One delete query of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct BatchDeleteOp<'a> {
    /// The partition to delete from.
    pub partition_key: &'a str,
    /// If set, only items whose sort key begins with this prefix are deleted.
    pub prefix: Option<&'a str>,
    /// The first sort key to delete, included.
    pub start: Option<&'a str>,
    /// The end of the range, excluded.
    pub end: Option<&'a str>,
    /// Whether to delete only the item whose sort key is `start`.
    pub single_item: bool,
}

impl<'a> BatchDeleteOp<'a> {
    /// Creates a query that deletes every item of the partition.
    #[must_use]
    pub fn new(partition_key: &'a str) -> Self {
        Self {
            partition_key,
            ..Self::default()
        }
    }
}

impl From<&BatchDeleteOp<'_>> for BatchDelete {
    fn from(op: &BatchDeleteOp<'_>) -> Self {
        Self {
            partition_key: op.partition_key.to_owned(),
            prefix: op.prefix.map(str::to_owned),
            start: op.start.map(str::to_owned),
            end: op.end.map(str::to_owned),
            single_item: op.single_item,
        }
    }
}

/// Which keys to list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct Filter<'a> {
    /// The key at which the range starts, inclusive.
    pub start: Option<&'a str>,
    /// The end of the range, excluded.
    pub end: Option<&'a str>,
    /// If set, only keys that begin with this prefix are listed.
    pub prefix: Option<&'a str>,
    /// The maximum number of results.
    pub limit: Option<u64>,
    /// Whether to list keys in descending order.
    pub reverse: bool,
}

impl From<Filter<'_>> for KeyRange {
    fn from(filter: Filter<'_>) -> Self {
        Self {
            prefix: filter.prefix.map(str::to_owned),
            start: filter.start.map(str::to_owned),
            end: filter.end.map(str::to_owned),
            limit: filter.limit,
            reverse: filter.reverse,
        }
    }
}

/// Which sort keys to poll.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct PollRangeFilter<'a> {
    /// The first sort key, included.
    pub start: Option<&'a str>,
    /// The end of the range, excluded.
    pub end: Option<&'a str>,
    /// If set, only sort keys that begin with this prefix are polled.
    pub prefix: Option<&'a str>,
}

impl From<PollRangeFilter<'_>> for PollRange {
    fn from(filter: PollRangeFilter<'_>) -> Self {
        Self {
            prefix: filter.prefix.map(str::to_owned),
            start: filter.start.map(str::to_owned),
            end: filter.end.map(str::to_owned),
            etags: false,
        }
    }
}

/// One page of a listing of items or partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaginatedRange<V> {
    /// The results on this page, by sort key for items and by partition key for partitions.
    pub items: BTreeMap<String, V>,
    /// The `start` of the next page; `None` if this was the last.
    pub next_start: Option<String>,
}

impl From<Page<Entry>> for PaginatedRange<CausalValue> {
    fn from(page: Page<Entry>) -> Self {
        Self {
            items: by_sort_key(page.items),
            next_start: page.next_start,
        }
    }
}

impl From<Page<PartitionCounts>> for PaginatedRange<PartitionInfo> {
    fn from(page: Page<PartitionCounts>) -> Self {
        let with_key = |partition: PartitionCounts| {
            let PartitionCounts {
                partition_key,
                entries,
                conflicts,
                values,
                bytes,
            } = partition;
            (
                partition_key,
                PartitionInfo {
                    entries,
                    conflicts,
                    values,
                    bytes,
                },
            )
        };
        Self {
            items: page.items.into_iter().map(with_key).collect(),
            next_start: page.next_start,
        }
    }
}

/// The result of polling a range: the items that changed, and the seen marker for the next poll.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollRangeResult {
    /// The current state of each changed item, by sort key.
    pub items: BTreeMap<String, CausalValue>,
    /// The seen marker to pass to the next poll, which then returns only later changes.
    pub seen_marker: String,
}

impl From<Changes> for PollRangeResult {
    fn from(changes: Changes) -> Self {
        Self {
            items: by_sort_key(changes.items),
            seen_marker: changes.marker.into(),
        }
    }
}

/// The item counts and total size of one partition, as listed by `read_index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionInfo {
    /// The number of items that have at least one value other than a tombstone.
    pub entries: u64,
    /// The number of items that have several concurrent values.
    pub conflicts: u64,
    /// The number of values in the partition, not counting tombstones.
    pub values: u64,
    /// The total size of the partition's values, in bytes.
    pub bytes: u64,
}

fn by_sort_key(entries: Vec<Entry>) -> BTreeMap<String, CausalValue> {
    entries
        .into_iter()
        .map(|entry| (entry.sort_key, entry.item.into()))
        .collect()
}

/// One value of an item. In JSON: base64, or `null` for a tombstone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum K2vValue {
    /// The item was deleted.
    Tombstone,
    /// The item holds these bytes.
    Value(Vec<u8>),
}

impl From<Vec<u8>> for K2vValue {
    fn from(data: Vec<u8>) -> Self {
        Self::Value(data)
    }
}

impl From<Option<Vec<u8>>> for K2vValue {
    fn from(data: Option<Vec<u8>>) -> Self {
        data.map_or(Self::Tombstone, Self::Value)
    }
}

impl From<Value> for K2vValue {
    fn from(value: Value) -> Self {
        match value {
            Value::Tombstone => Self::Tombstone,
            Value::Data(data) => Self::Value(data.into()),
        }
    }
}

impl From<K2vValue> for Value {
    fn from(value: K2vValue) -> Self {
        match value {
            K2vValue::Tombstone => Self::Tombstone,
            K2vValue::Value(data) => Self::Data(Bytes::from(data)),
        }
    }
}

impl Serialize for K2vValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Value::from(self.clone()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for K2vValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Value::deserialize(deserializer).map(Self::from)
    }
}

/// The concurrent values of an item, with the token that covers them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CausalValue {
    /// The causality token that covers exactly these values. A write that carries the token
    /// replaces them.
    pub causality: CausalityToken,
    /// The item's concurrent values. There is always at least one.
    pub value: Vec<K2vValue>,
}

impl From<Item> for CausalValue {
    fn from(item: Item) -> Self {
        Self {
            causality: item.token,
            value: item.values.into_iter().map(K2vValue::from).collect(),
        }
    }
}
