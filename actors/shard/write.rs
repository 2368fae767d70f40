//! A client's write as it travels from the gateway to its shard, and the rules that apply to a
//! single item.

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

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemWrite {
    pub partition: Partition,
    /// The item within the partition.
    pub sort_key: SortKey,
    /// The values that the writer has seen. The write overwrites those, and the values that have
    /// expired.
    pub context: Context,
    pub value: Value<'static>,
}

/// What a conditional write expects of its item. The order of the variants is the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// The item has no value.
    Absent,
    /// The item has a value.
    Exists,
    /// The item has this tag.
    Matches(ETag),
}

/// An item for which a transaction was refused, as it was then.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedCondition {
    /// The item within the request's partition.
    pub sort_key: SortKey,
    pub etag: ETag,
    /// The context of the item's causality token.
    pub context: Context,
    /// What is wrong with it.
    pub reason: FailureReason,
    /// When its last value expires.
    pub expiry: Option<Expiry>,
}

/// Why an operation cannot be applied to its item. The order of the variants is the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FailureReason {
    /// Its condition does not hold, or the job that it moves is gone.
    Condition,
    /// It adds to a value that is no decimal integer of 64 bits.
    NotInteger,
    /// It adds to an item with several values.
    SeveralValues,
    /// The sum needs more than 64 bits.
    Overflow,
    /// The sum is below the operation's minimum.
    BelowMin,
    /// The sum is above its maximum.
    AboveMax,
}

/// What a writer needs in order to write the same item again without reading it, and what its write
/// has cost beyond the value that it brought.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WrittenVersion {
    /// The context of a causality token. It covers the new value, and no value that the writer has
    /// not seen.
    pub context: Context,
    /// The tag that the item has if the write is its only sibling.
    pub etag: ETag,
    /// The bytes of stored values that were written again, because a row and its replication always
    /// have the whole item. Of a batch's writes to one item, only the first reports them.
    pub rewritten_bytes: u64,
}

/// The writes of one request to one shard. They are stored in one transaction.
#[derive(Clone, Debug)]
pub struct BatchPart {
    /// The shard of all writes.
    pub shard: ShardIndex,
    /// The writes, in the client's order.
    pub writes: Arc<Vec<ItemWrite>>,
}

/// How a shard coordinates a write.
#[derive(Clone, Debug)]
pub struct WritePlan {
    /// The write is acknowledged once a write quorum of *each* of [`Layout::write_sets`] is
    /// durable.
    ///
    /// The shard holds the layout until the write has ended, even if the client has hung up. A node
    /// acknowledges a newer layout version only once nothing holds an older layout.
    pub layout: Layout,
    /// The caller's quota, if it has one. [`super::Shards`] adds the bucket's.
    pub quota: Option<Quota>,
    /// Whether the answer has a [`WrittenVersion`] for each write. Otherwise it has none.
    pub wants_item_versions: bool,
    /// The cluster's time, by which writes judge expiring values. [`super::Shards`] fills it in.
    pub expiry_time: ClusterTime,
}

impl Condition {
    /// Whether an item with the tag `etag` is as expected. Reads and writes both ask this.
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

    /// Applies the write to `item`, and returns its dot. `mint` receives the context that is
    /// overwritten and the item before the write.
    ///
    /// # Errors
    /// The item would exceed a limit on concurrent values. It may have been changed, and must be
    /// discarded.
    pub fn apply<'i>(
        &'i self,
        item: &mut Item<'i>,
        limits: &ShardLimits,
        now: ClusterTime,
        mint: impl FnOnce(&Context, &Item<'_>) -> Dot,
    ) -> Result<Dot, WriteError> {
        item.discard_expired(now);
        if self.check(item, limits).is_err() {
            // A heartbeat may repeat its value more often within a time to live than an item holds
            // values.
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

    /// The item version for this write, given its dot and the state that [`ItemWrite::apply`] left.
    ///
    /// Like the token of a read, it covers the earlier dots of the writer id too, unless one of
    /// them is a value that survived the write. A surviving tombstone may be covered, because it
    /// holds nothing that could be lost.
    ///
    /// The caller fills in `rewritten_bytes`, once it has applied all writes to the item.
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

    /// Checks the write against the item's current state, before a dot is minted. A write that
    /// leaves a single value always passes. Otherwise a low limit would make the store read-only.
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
    /// A plan by `layout`, without a quota and without item versions.
    pub fn new(layout: Layout) -> WritePlan {
        WritePlan {
            layout,
            quota: None,
            wants_item_versions: false,
            expiry_time: ClusterTime::default(),
        }
    }
}

/// How much of the quota the writes to one item need. Deleting a stored item needs none, even if a
/// stale token leaves the tombstone beside a few other siblings. So a new item needs room for the
/// tombstone that it may leave.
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

/// The writes with their places in the request. Writes to one item keep the client's order.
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
