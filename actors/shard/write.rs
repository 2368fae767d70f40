//! The types that carry a client's write from the gateway to its shard, and the rules for applying
//! a write to one item.

use super::{Quota, ShardLimits, WriteError};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{ItemKey, Partition, ShardIndex, SortKey};
use troupe_base::limits::{QUOTA_FREE_SIBLINGS_MAX, TOKEN_WRITERS_MAX};
use troupe_causality::{Context, Dot, ETag, Expiry, Item, Value};
use troupe_control::layout::Layout;
use troupe_store::partition::PartitionDelta;
use troupe_store::totals::Growth;

/// A client's write or deletion of one item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemWrite {
    pub partition: Partition,
    /// The sort key of the item within its partition.
    pub sort_key: SortKey,
    /// The causal context of the write, which covers the values that the client has seen. The write
    /// replaces these values, and any values that have expired.
    pub context: Context,
    pub value: Value<'static>,
}

/// The condition that an item must meet for a conditional write to be applied. The order of the
/// variants is part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// The item has no value.
    Absent,
    /// The item has a value.
    Exists,
    /// The item has this `ETag`.
    Matches(ETag),
}

/// An item that caused a transaction to be rejected, with its state at that time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedCondition {
    /// The sort key of the item within the request's partition.
    pub sort_key: SortKey,
    pub etag: ETag,
    /// The item's causal context, from which its causality token is built.
    pub context: Context,
    /// The reason why the operation could not be applied to the item.
    pub reason: FailureReason,
    /// The time at which the item's last value expires, if it expires.
    pub expiry: Option<Expiry>,
}

/// The reason why an operation of a transaction cannot be applied to its item. The order of the
/// variants is part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FailureReason {
    /// The operation's condition is not met, or the job that the operation moves no longer exists.
    Condition,
    /// The operation adds to a value that is not a 64-bit decimal integer.
    NotInteger,
    /// The operation adds to an item that has several concurrent values.
    SeveralValues,
    /// The result of the addition does not fit into 64 bits.
    Overflow,
    /// The result of the addition is below the operation's minimum.
    BelowMin,
    /// The result of the addition is above the operation's maximum.
    AboveMax,
}

/// The result of one write: the context and `ETag` with which the client can write the item again
/// without reading it first, and the number of existing bytes that the write had to rewrite.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WrittenVersion {
    /// The context for the causality token that is returned to the client. It covers the new value,
    /// but no value that the client has not seen.
    pub context: Context,
    /// The `ETag` that the item has if the written value is its only value.
    pub etag: ETag,
    /// The size in bytes of the item's existing values that were written again, because an item is
    /// always stored and replicated as a whole. If a batch writes an item several times, only the
    /// first write reports these bytes.
    pub rewritten_bytes: u64,
}

/// The writes of one client batch that go to the same shard. They are stored atomically.
#[derive(Clone, Debug)]
pub struct BatchPart {
    /// The shard to which all the writes belong.
    pub shard: ShardIndex,
    /// The writes, in the client's order.
    pub writes: Arc<Vec<ItemWrite>>,
}

/// The parameters with which a shard coordinates a write.
#[derive(Clone, Debug)]
pub struct WritePlan {
    /// The layout that determines the replicas. The write is acknowledged once it is durable on a
    /// write quorum of *each* of the [`Layout::write_sets`].
    ///
    /// The shard holds this reference until the write has ended, even if the client has
    /// disconnected. A node acknowledges a newer layout version only once no reference to an older
    /// layout remains.
    pub layout: Layout,
    /// The caller's quota, if any. [`super::Shards`] combines it with the bucket's quota.
    pub quota: Option<Quota>,
    /// Whether the response should contain a [`WrittenVersion`] for each write. If `false`, the
    /// list in the response is empty.
    pub wants_item_versions: bool,
    /// The cluster time that determines which of an item's existing values have expired.
    /// [`super::Shards`] sets this field.
    pub expiry_time: ClusterTime,
}

impl Condition {
    /// Returns whether an item with the given `etag` meets the condition. Used for both conditional
    /// reads and conditional writes.
    pub fn holds(self, etag: ETag) -> bool {
        match self {
            Condition::Absent => etag == ETag::ABSENT,
            Condition::Exists => etag != ETag::ABSENT,
            Condition::Matches(expected) => etag == expected,
        }
    }
}

impl ItemWrite {
    pub fn key(&self) -> ItemKey {
        ItemKey {
            partition: self.partition.hash,
            sort_key: self.sort_key.clone(),
        }
    }

    /// Applies the write to `item`, and returns the dot of the new value. `mint` creates that dot,
    /// given the write's context and the item before the write.
    ///
    /// # Errors
    /// Returns an error if the item would exceed a limit on concurrent values. `item` may then have
    /// been modified, and must be discarded.
    pub fn apply<'i>(
        &'i self,
        item: &mut Item<'i>,
        limits: &ShardLimits,
        now: ClusterTime,
        mint: impl FnOnce(&Context, &Item<'_>) -> Dot,
    ) -> Result<Dot, WriteError> {
        item.discard_expired(now);
        if self.check(item, limits).is_err() {
            // Discard expiring duplicates of the new value and check again. A heartbeat may write
            // the same value more often within one time to live than the limit on concurrent values
            // allows.
            item.discard_repeated(&self.value);
            self.check(item, limits)?;
        }

        let dot = mint(&self.context, item);
        item.write(dot, &self.context, self.value.borrowed());
        debug_assert!(
            item.siblings_not_covered_by(&self.context).count()
                <= limits.concurrent_values_max.max(1),
            "a write stays within the cap on concurrent values"
        );

        // With more writer ids, the item's causality token would be too long to be accepted again.
        if item.live_writer_count() > TOKEN_WRITERS_MAX {
            return Err(WriteError::TooManyConcurrentValues {
                max: TOKEN_WRITERS_MAX,
            });
        }
        Ok(dot)
    }

    /// Returns the version to report to the client for this write, given its `dot` and the state of
    /// `item` after [`ItemWrite::apply`].
    ///
    /// Like the token of a read, the version's context also covers the earlier dots of the same
    /// writer id, unless one of them is a value that survived the write. Covering a surviving
    /// tombstone is harmless, because it contains no data that could be lost.
    ///
    /// The caller sets `rewritten_bytes` once it has applied all writes to the item.
    pub fn item_version(&self, dot: Dot, item: &Item<'_>) -> WrittenVersion {
        let covers_unseen_value = item.siblings().any(|(other, value)| {
            other.writer == dot.writer && other.time < dot.time && value.bytes().is_some()
        });
        let context = if covers_unseen_value {
            Context::only(dot)
        } else {
            Context::of(dot)
        };

        if item.sibling_count() == 1 {
            return WrittenVersion {
                context,
                etag: item.etag(),
                rewritten_bytes: 0,
            };
        }
        let mut alone = Item::empty();
        alone.write(dot, &Context::empty(), self.value.borrowed());
        WrittenVersion {
            context,
            etag: alone.etag(),
            rewritten_bytes: 0,
        }
    }

    /// Checks that the write would not exceed the limits on the number and total size of the item's
    /// concurrent values. Called before a dot is minted.
    ///
    /// A write that leaves a single value always passes, because otherwise a low limit would make
    /// the store read-only.
    fn check(&self, item: &Item<'_>, limits: &ShardLimits) -> Result<(), WriteError> {
        let ShardLimits {
            concurrent_values_max: max,
            item_bytes_max: bytes_max,
            ..
        } = *limits;
        let mut values = 1_usize;
        let mut bytes = self.value.bytes().map_or(0, <[u8]>::len);
        for (_, value) in item.siblings_not_covered_by(&self.context) {
            values += 1;
            bytes = bytes.saturating_add(value.bytes().map_or(0, <[u8]>::len));
        }

        if values > max.max(1) {
            Err(WriteError::TooManyConcurrentValues { max })
        } else if values > 1 && bytes > bytes_max {
            Err(WriteError::TooManyConcurrentBytes { bytes_max })
        } else {
            Ok(())
        }
    }
}

impl WritePlan {
    /// Creates a plan that uses `layout`, has no quota, and does not request item versions.
    pub fn new(layout: Layout) -> WritePlan {
        WritePlan {
            layout,
            quota: None,
            wants_item_versions: false,
            expiry_time: ClusterTime::default(),
        }
    }
}

/// Returns the quota usage to charge for the writes that change one item from `old` to `new`.
///
/// Deleting an existing item is free, even if a stale causality token leaves the tombstone next to
/// a few other siblings. To compensate, creating an item also needs room for the tombstone that it
/// may later leave.
pub fn quota_charge(
    partition: &Partition,
    sort_key: &SortKey,
    only_deletes: bool,
    old: &Item<'_>,
    new: &Item<'_>,
) -> Growth {
    let growth = Growth::of(
        partition,
        PartitionDelta::between(partition.hash, sort_key, old, new),
    );
    let is_free = only_deletes && !old.is_empty() && new.sibling_count() <= QUOTA_FREE_SIBLINGS_MAX;
    if is_free {
        growth.map(|amount| amount.min(0))
    } else if growth.items > 0 {
        Growth {
            bytes: growth.bytes,
            ..Growth::of_new_item(partition, sort_key.as_str().len(), 0, false)
        }
    } else {
        growth
    }
}

/// Returns the writes sorted by item key, each with its index in the request. Writes to the same
/// item keep the client's order.
pub(super) fn sorted_by_item(writes: &[ItemWrite]) -> Vec<(usize, &ItemWrite)> {
    let mut sorted: Vec<(usize, &ItemWrite)> = writes.iter().enumerate().collect();
    sorted.sort_by(|(_, a), (_, b)| {
        (a.partition.hash, &a.sort_key).cmp(&(b.partition.hash, &b.sort_key))
    });
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::WriterId;
    use troupe_test_fakes::model::partition;

    /// An item with one value and, beside it, so many tombstones.
    fn value_beside(tombstones: usize) -> Item<'static> {
        let values = std::iter::once(Value::Bytes(b"value"[..].into()));
        let values = values.chain(std::iter::repeat_n(Value::Tombstone, tombstones));
        let mut item = Item::empty();
        for (time, value) in (1..).zip(values) {
            let writer = WriterId(1);
            item.write(Dot { writer, time }, &Context::empty(), value);
        }
        item
    }

    fn charge(only_deletes: bool, old: &Item<'_>, new: &Item<'_>) -> Growth {
        let sort_key = SortKey::new("k").unwrap();
        quota_charge(&partition("p"), &sort_key, only_deletes, old, new)
    }

    #[test]
    fn each_condition_holds_for_the_items_that_it_names() {
        let tag = value_beside(0).etag();
        let holds = |condition: Condition| [ETag::ABSENT, tag].map(|etag| condition.holds(etag));
        assert_eq!(holds(Condition::Absent), [true, false]);
        assert_eq!(holds(Condition::Exists), [false, true]);
        assert_eq!(holds(Condition::Matches(tag)), [false, true]);
    }

    #[test]
    fn a_deletion_with_a_stale_token_is_free_only_for_the_first_few_siblings() {
        let last = |only_deletes, siblings: usize| {
            let [old, new] = [siblings - 2, siblings - 1].map(value_beside);
            charge(only_deletes, &old, &new)
        };
        assert_eq!(last(true, QUOTA_FREE_SIBLINGS_MAX), Growth::default());
        assert!(last(true, QUOTA_FREE_SIBLINGS_MAX + 1).bytes > 0);

        let of_write = last(false, QUOTA_FREE_SIBLINGS_MAX);
        assert!(of_write.items == 0 && of_write.bytes > 0, "{of_write:?}");
    }

    #[test]
    fn a_new_item_needs_room_for_its_value_and_for_its_tombstone() {
        assert_eq!(
            charge(false, &Item::empty(), &value_beside(0)),
            Growth::of_new_item(&partition("p"), "k".len(), "value".len(), false)
        );
    }
}
