//! Item states of one shard as they travel between its replicas.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Item};
use troupe_store::Write;
use troupe_store::idempotency::IdempotencyRecords;

/// The state of one item, stripped by the clock that travels with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemState {
    /// The partition with its names, which the receiver may not know yet.
    pub partition: Partition,
    /// The item within the partition.
    pub sort_key: SortKey,
    encoded: Bytes,
}

impl ItemState {
    /// Takes the output of [`Item::encode`], and returns `None` for any other bytes. An empty item
    /// stands for one that the sender does not hold.
    pub fn new(partition: Partition, sort_key: SortKey, encoded: Bytes) -> Option<ItemState> {
        Item::decode(&encoded).is_some().then_some(ItemState {
            partition,
            sort_key,
            encoded,
        })
    }

    /// The state of an item that the sender does not hold. The sender's clock alone says which
    /// values it has discarded.
    pub fn lacking(partition: Partition, sort_key: SortKey) -> ItemState {
        ItemState {
            partition,
            sort_key,
            encoded: Bytes::from(Item::empty().encode()),
        }
    }

    /// Takes bytes that this node encoded itself, without checking them.
    pub fn own(partition: Partition, sort_key: SortKey, encoded: Bytes) -> ItemState {
        ItemState {
            partition,
            sort_key,
            encoded,
        }
    }

    /// The state that `put` stores, if it stores an item. It shares its bytes with the row.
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

    /// Its approximate size.
    pub fn bytes(&self) -> usize {
        self.partition.key.as_str().len() + self.sort_key.as_str().len() + self.encoded.len()
    }
}

/// States of one shard, to be merged in one transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct States {
    /// The sender's shard clock. A value that it covers and the state lacks is dead. Without the
    /// clock, overwritten values would come back.
    pub clock: Context,
    pub items: Vec<ItemState>,
    /// Outcomes of requests that are stored with them.
    pub idempotency_records: IdempotencyRecords,
}

impl States {
    /// States without outcomes.
    pub fn new(clock: Context, items: Vec<ItemState>) -> States {
        States {
            clock,
            items,
            idempotency_records: IdempotencyRecords::default(),
        }
    }

    /// The states with their decoded items, sorted by key. Several states of one item keep their
    /// order.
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

    /// The items, in which each value that `other` has under the same dot is replaced by a `part`
    /// of that one.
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

    /// Whether there are outcomes and no items. A full store refuses those, and accepts the
    /// outcomes of deletions.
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
            .ok_or_else(|| serde::de::Error::custom("the bytes are no item"))
    }
}
