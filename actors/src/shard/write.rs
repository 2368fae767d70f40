//! A client's write as it travels from the gateway to its shard, and the rules that apply to a single item.

use super::{BucketQuota, ShardLimits, WriteError};
use crate::causality::{Context, Item, Value};
use crate::ids::{ItemKey, NodeId, Partition, ShardIndex, SortKey};
use crate::layout::{Layout, LayoutParameters, LayoutVersion, NodeRole, StagedRole};
use crate::store::partition::PartitionDelta;
use crate::store::totals::Growth;
use std::sync::Arc;

/// One write to one item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemWrite {
    /// The partition.
    pub partition: Partition,
    /// The item within the partition.
    pub sort_key: SortKey,
    /// The values that the writer has seen. The write overwrites exactly those.
    pub context: Context,
    /// The new value.
    pub value: Value<'static>,
}

/// The writes of one request to one shard. They are stored in one transaction.
#[derive(Clone, Debug)]
pub struct BatchPart {
    /// The shard of all writes.
    pub shard: ShardIndex,
    /// The writes, in the client's order.
    pub writes: Arc<Vec<ItemWrite>>,
}

/// The conditions under which a shard coordinates a write.
#[derive(Clone, Debug)]
pub struct WritePlan {
    /// The write is acknowledged once a write quorum of *each* of [`Layout::write_sets`] is durable.
    ///
    /// The shard holds the layout until the write has ended, even if the client has hung up. A node acknowledges a
    /// newer layout version only once nothing holds an older layout.
    pub layout: Layout,
    /// The bucket's quota, if it has one. [`super::Shards`] fills it in.
    pub quota: Option<BucketQuota>,
}

impl ItemWrite {
    /// The item's key.
    pub fn key(&self) -> ItemKey {
        ItemKey { partition: self.partition.hash, sort_key: self.sort_key.clone() }
    }

    /// Checks the write against the item's current state, before a dot is minted. A write that leaves a single value
    /// always passes. Otherwise a low limit would make the store read-only.
    pub(super) fn check(&self, item: &Item<'_>, limits: &ShardLimits) -> Result<(), WriteError> {
        let ShardLimits { concurrent_values_max: max, item_bytes_max: bytes_max, .. } = *limits;
        let (mut values, mut bytes) = (1_usize, self.value.bytes().map_or(0, <[u8]>::len));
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
    /// A plan by `layout`, without a quota.
    pub fn new(layout: Layout) -> WritePlan {
        WritePlan { layout, quota: None }
    }

    /// [`WritePlan::majority_of`] a single node.
    pub fn sole_replica(node: NodeId) -> WritePlan {
        WritePlan::majority_of(&[node])
    }

    /// A plan for shards that run without a control plane: each of `nodes` holds every shard, and a majority must be
    /// durable. This computes a whole layout, so call it once and clone the plan.
    ///
    /// # Panics
    /// Unless `nodes` are 1 to 255 different nodes.
    pub fn majority_of(nodes: &[NodeId]) -> WritePlan {
        let role = NodeRole { zone: "default".to_owned(), capacity_bytes: Some(1 << 30), tags: Vec::new() };
        let role = StagedRole::Assign(role);
        let parameters = LayoutParameters::replicated(u8::try_from(nodes.len()).expect("at most 255 nodes"));
        let version = LayoutVersion::empty().next(nodes.iter().map(|node| (node, &role)), parameters);
        WritePlan::new(Layout::new(Arc::new(version.expect("there is one node for each replica"))))
    }
}

/// How much of the quota the writes to one item need. Deleting a stored item needs none, even if a stale token leaves
/// the tombstone beside other siblings: the number of siblings has its own limit.
pub(super) fn quota_charge(writes: &[&ItemWrite], old: &Item<'_>, new: &Item<'_>) -> Growth {
    let ItemWrite { partition, sort_key, .. } = writes[0];
    let growth = Growth::of(partition, PartitionDelta::between(partition.hash, sort_key, old, new));
    let is_deletion = !old.is_empty() && writes.iter().all(|write| write.value.bytes().is_none());
    if is_deletion { Growth { bytes: growth.bytes.min(0), ..growth } } else { growth }
}
