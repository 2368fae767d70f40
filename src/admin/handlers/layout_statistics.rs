//! The statistics of a layout version, in the form of Garage's admin API.

use crate::model::{ComputationStat, ComputationStatNode, ComputationStatZone};
use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::SHARD_COUNT;
use troupe_control::layout::{LayoutVersion, NodeRole};

/// The shard size below which `lowPartitionSize` is reported. Such a small shard suggests that a
/// capacity was given without its unit.
const LOW_SHARD_BYTES: u64 = 1000;

/// Computes the statistics of the layout `version`. `before` is the previous version, against which
/// moved replicas are counted.
pub(super) fn of(before: &LayoutVersion, version: &LayoutVersion) -> ComputationStat {
    let partition_size = shard_bytes(version);
    let mut members: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for node in version.storage_nodes() {
        members
            .entry(&version.roles[&node].zone)
            .or_default()
            .push(node);
    }

    let any_holds = |nodes: &[NodeId], shard| {
        nodes
            .iter()
            .any(|node| version.assignment.holds(*node, shard))
    };
    let zone = |(name, ids): (&&str, &Vec<NodeId>)| {
        let nodes: Vec<_> = ids
            .iter()
            .map(|id| of_node(before, version, *id, partition_size))
            .collect();
        ComputationStatZone {
            name: (*name).to_owned(),
            total_replicated_partitions: sum(&nodes, |node| node.stored_partitions),
            unique_partitions: ShardIndex::all()
                .filter(|shard| any_holds(ids, *shard))
                .count() as u64,
            total_capacity: sum(&nodes, |node| node.total_capacity),
            usable_capacity: sum(&nodes, |node| node.usable_capacity),
            nodes,
        }
    };
    let zones: Vec<_> = members.iter().map(zone).collect();

    let zones_of = |shard| members.values().filter(|ids| any_holds(ids, shard)).count() as u64;
    let total_capacity = sum(&zones, |zone| zone.total_capacity);
    let usable_capacity = sum(&zones, |zone| zone.usable_capacity);
    let before = (before.number > 0).then_some(before);

    ComputationStat {
        replication_factor: version.parameters.replication_factor,
        effective_zone_redundancy: ShardIndex::all().map(zones_of).min().unwrap_or(0),
        partition_size,
        previous_partition_size: before.map(shard_bytes),
        low_partition_size: partition_size < LOW_SHARD_BYTES,
        total_capacity,
        usable_capacity,
        low_usable_capacity: usable_capacity < total_capacity / 5 * 4,
        effective_capacity: partition_size.saturating_mul(SHARD_COUNT as u64),
        total_moved_partitions: before
            .map(|before| version.assignment.moved_since(&before.assignment) as u64),
        zones,
    }
}

fn of_node(
    before: &LayoutVersion,
    version: &LayoutVersion,
    id: NodeId,
    shard_bytes: u64,
) -> ComputationStatNode {
    let role = &version.roles[&id];
    let shards = version.assignment.shards_on(id) as u64;
    let is_new = |shard: &ShardIndex| {
        version.assignment.holds(id, *shard) && !before.assignment.holds(id, *shard)
    };
    ComputationStatNode {
        id: id.to_string(),
        tags: role.tags.clone(),
        stored_partitions: shards,
        new_partitions: ShardIndex::all().filter(is_new).count() as u64,
        total_capacity: role.capacity_bytes.unwrap_or(0),
        usable_capacity: shards * shard_bytes,
    }
}

fn sum<T>(parts: &[T], number: impl Fn(&T) -> u64) -> u64 {
    parts.iter().map(number).fold(0, u64::saturating_add)
}

/// Returns the size in bytes that a shard can reach before the first node is full, if all shards
/// grow equally.
pub(super) fn shard_bytes(version: &LayoutVersion) -> u64 {
    let of_node = |(node, role): (&NodeId, &NodeRole)| {
        let shards = version.assignment.shards_on(*node) as u64;
        role.capacity_bytes?.checked_div(shards)
    };
    version.roles.iter().filter_map(of_node).min().unwrap_or(0)
}
