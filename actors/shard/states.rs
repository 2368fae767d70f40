//! Item states in the form in which the replicas of a shard send them to each other.

use super::ValueCopy;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Item};
use troupe_store::Write;
use troupe_store::idempotency::IdempotencyRecords;

/// The key and encoded state of one item, as sent between replicas. The item's context omits the
/// entries covered by the shard clock that is sent with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemState {
    /// The item's partition, including the bucket id and partition key, because the receiver may
    /// not have the partition yet.
    pub partition: Partition,
    /// The sort key of the item within its partition.
    pub sort_key: SortKey,
    encoded: Bytes,
}

impl ItemState {
    /// Creates a state from the output of [`Item::encode`]. Returns `None` if `encoded` is not a
    /// valid item. An empty item means that the sender has no row for this key.
    pub fn new(partition: Partition, sort_key: SortKey, encoded: Bytes) -> Option<ItemState> {
        Item::decode(&encoded).is_some().then_some(ItemState {
            partition,
            sort_key,
            encoded,
        })
    }

    /// Creates the empty state of an item for which the sender has no row. The receiver then uses
    /// only the sender's shard clock to determine which values were deleted.
    pub fn lacking(partition: Partition, sort_key: SortKey) -> ItemState {
        ItemState {
            partition,
            sort_key,
            encoded: Bytes::from(Item::empty().encode()),
        }
    }

    /// Creates a state from bytes that this node has encoded itself, without validating them.
    pub fn own(partition: Partition, sort_key: SortKey, encoded: Bytes) -> ItemState {
        ItemState {
            partition,
            sort_key,
            encoded,
        }
    }

    /// Returns the item state that `put` writes, or `None` if `put` is not a `Write::PutItem`. The
    /// state shares its buffer with the row.
    pub(super) fn stored_by(put: &Write) -> Option<ItemState> {
        let Write::PutItem {
            partition,
            sort_key,
            row,
            ..
        } = put
        else {
            return None;
        };
        Some(ItemState::own(
            partition.clone(),
            sort_key.clone(),
            row.item(),
        ))
    }

    pub fn item(&self) -> Item<'_> {
        Item::decode(&self.encoded).expect("it was read before")
    }

    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    pub fn key(&self) -> ItemKey {
        ItemKey {
            partition: self.partition.hash,
            sort_key: self.sort_key.clone(),
        }
    }

    /// Returns the approximate size in bytes of the keys and the encoded item.
    pub fn bytes(&self) -> usize {
        self.partition.key.as_str().len() + self.sort_key.as_str().len() + self.encoded.len()
    }
}

/// A set of item states of one shard, to be merged atomically.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct States {
    /// The sender's shard clock. If the clock covers a value that the sender's item state lacks,
    /// that value has been overwritten or deleted. Without the clock, such values would reappear.
    pub clock: Context,
    pub items: Vec<ItemState>,
    /// The idempotency records to store in the same commit as the items.
    pub idempotency_records: IdempotencyRecords,
    /// The values in `items` that messages may omit, because the replicas probably store the same
    /// bytes. Only the leader that has made a proposal knows its copies.
    #[serde(skip)]
    pub copies: Vec<ValueCopy>,
}

impl States {
    /// Creates a set of item states without idempotency records.
    pub fn new(clock: Context, items: Vec<ItemState>) -> States {
        States {
            clock,
            items,
            ..States::default()
        }
    }

    /// Returns each state with its decoded item, sorted by key. Several states of the same item
    /// keep their relative order.
    pub(super) fn decoded_by_item(&self) -> Vec<(&ItemState, Item<'_>)> {
        let mut decoded: Vec<_> = self
            .items
            .iter()
            .map(|state| (state, state.item()))
            .collect();
        decoded.sort_by(|(a, _), (b, _)| {
            (a.partition.hash, &a.sort_key).cmp(&(b.partition.hash, &b.sort_key))
        });
        decoded
    }

    /// Returns a copy of the items in which each value that also occurs in `other`, under the same
    /// key and dot, is replaced by `part` applied to the value in `other`.
    ///
    /// The sender of a merge uses this to empty the values of a proposal, and the receiver uses it
    /// to restore them.
    pub(super) fn replace_values_of(
        &self,
        other: &States,
        part: fn(&[u8]) -> &[u8],
    ) -> Vec<ItemState> {
        let others: BTreeMap<_, _> = other
            .items
            .iter()
            .map(|state| ((state.partition.hash, &state.sort_key), state))
            .collect();

        let replace = |state: &ItemState| {
            let theirs = others
                .get(&(state.partition.hash, &state.sort_key))
                .map(|theirs| theirs.item());
            let theirs: BTreeMap<_, _> = theirs.iter().flat_map(Item::siblings).collect();

            let mut item = state.item();
            for (dot, value) in item.siblings_mut() {
                if let Some(own) = value.bytes_mut()
                    && let Some(theirs) = theirs.get(&dot).and_then(|theirs| theirs.bytes())
                {
                    *own = Cow::Borrowed(part(theirs));
                }
            }
            ItemState {
                encoded: item.encode().into(),
                ..state.clone()
            }
        };
        self.items.iter().map(replace).collect()
    }

    /// Returns whether there are idempotency records but no items. A full store rejects such a
    /// batch, whereas it accepts idempotency records that accompany deletions.
    pub fn are_only_idempotency_records(&self) -> bool {
        self.items.is_empty() && !self.idempotency_records.recorded.is_empty()
    }
}

impl Serialize for ItemState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ItemState {
            partition,
            sort_key,
            encoded,
        } = self;
        let encoded = serde_bytes::Bytes::new(encoded);
        (partition.bucket, &partition.key, sort_key, encoded).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ItemState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ItemState, D::Error> {
        let (bucket, key, sort_key, encoded) =
            <(BucketId, PartitionKey, SortKey, &serde_bytes::Bytes)>::deserialize(deserializer)?;
        let partition = Partition::new(bucket, key);
        let encoded = Bytes::copy_from_slice(encoded);
        ItemState::new(partition, sort_key, encoded)
            .ok_or_else(|| serde::de::Error::custom("the bytes are not a valid item"))
    }
}
