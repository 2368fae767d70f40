//! Places every shard's replicas on different nodes, in enough zones, within the nodes' capacities,
//! and with the least data movement.
//!
//! ```text
//!                 ┌─▶ plus (zones) ──1──▶ zone A ──1──▶ node ─┐ fair quota: cost 0
//! source ─▶ shard ┤                   ╲╱                      ├─▶ sink
//!                 └─▶ minus (rest) ─────▶ zone B ──1──▶ node ─┘ up to its maximum: cost 1
//!                                              new replica: MOVE_COST
//! ```
//!
//! There are two steps, each optimal. First, `quotas` computes how many shards each node may store
//! so that the cluster's usable capacity is as large as possible. Then `flow` finds an assignment
//! within these quotas that moves the fewest replicas and, subject to that, fills the nodes evenly.
//! The flow network is taken from Auvolat, Quelen et al., "An algorithm for the geo-distributed and
//! redundant storage in Garage" (2022), which solves the same two problems in the same order.

mod flow;
mod quotas;
#[cfg(test)]
mod tests;

use super::parameters::{LayoutParameters, NodeRole, ZoneRedundancy};
use flow::{ArcId, Network, Vertex};
use quotas::{Demand, ShardQuotas, StorageNode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::SHARD_COUNT;

/// The mapping from each shard to the nodes that store its replicas.
///
/// `table` contains the replicas as indices into `nodes`, grouped by shard.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Assignment {
    nodes: Vec<NodeId>,
    table: Vec<u16>,
}

/// The reason why the shards cannot be assigned with the given roles and parameters. No layout
/// version is created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AssignmentError {
    /// There are fewer storage nodes than the replication factor.
    #[error(
        "the replication factor is {replication_factor}, but {storage_nodes} node(s) have a capacity: assign roles to \
         more nodes, or lower `replication_factor`"
    )]
    TooFewNodes {
        /// The requested number of replicas per shard.
        replication_factor: usize,
        /// The number of nodes whose role has a capacity.
        storage_nodes: usize,
    },
    /// The zone redundancy exceeds the number of zones or the replication factor.
    #[error(
        "replicas must be in at least {zones_wanted} zones, but only {zones} are possible: change \
         the zone redundancy"
    )]
    TooFewZones {
        /// The requested minimum number of zones per shard.
        zones_wanted: usize,
        /// The smaller of the number of zones and the replication factor.
        zones: usize,
    },
    /// A newly configured leader zone has no storage node.
    #[error(
        "the leader zone {0:?} has no node with a capacity: name the zones that `troupe layout show` lists"
    )]
    NoSuchLeaderZone(String),
    /// There are more storage nodes than an assignment's 16-bit node indices can address.
    #[error(
        "{storage_nodes} nodes have a capacity, and a layout holds at most {max}: make some of them gateways"
    )]
    TooManyNodes {
        /// The number of nodes whose role has a capacity.
        storage_nodes: usize,
        max: usize,
    },
}

/// The cost in the flow network of moving a replica to a new node. It exceeds the total cost of any
/// imbalance, so that minimising data movement takes priority.
const MOVE_COST: i64 = 1 << 32;

impl Assignment {
    /// Assigns every shard to as many storage nodes as `parameters` require, moving as few replicas
    /// as possible relative to `before`. The result is deterministic, so every node computes the
    /// same assignment.
    ///
    /// # Errors
    /// [`AssignmentError`] if there are too few zones, or too few or too many storage nodes.
    pub fn compute(
        roles: &BTreeMap<NodeId, NodeRole>,
        parameters: &LayoutParameters,
        before: &Assignment,
    ) -> Result<Assignment, AssignmentError> {
        let (nodes, mut placements) = Assignment::placements(roles, parameters, before)?;
        Ok(Assignment {
            nodes,
            table: placements.fill(),
        })
    }

    fn placements(
        roles: &BTreeMap<NodeId, NodeRole>,
        parameters: &LayoutParameters,
        before: &Assignment,
    ) -> Result<(Vec<NodeId>, Placements), AssignmentError> {
        let replication_factor = usize::from(parameters.replication_factor);
        let storage: Vec<(NodeId, &str, u64)> = roles
            .iter()
            .filter_map(|(node, role)| Some((*node, role.zone.as_str(), role.capacity_bytes?)))
            .collect();
        let storage_nodes = storage.len();
        if replication_factor > storage_nodes {
            return Err(AssignmentError::TooFewNodes {
                replication_factor,
                storage_nodes,
            });
        }
        let max = usize::from(u16::MAX);
        if storage_nodes > max {
            return Err(AssignmentError::TooManyNodes { storage_nodes, max });
        }

        let names: BTreeSet<&str> = storage.iter().map(|(_, zone, _)| *zone).collect();
        let zones = names.len().min(replication_factor);
        let zones_wanted = match parameters.zone_redundancy {
            ZoneRedundancy::Maximum => zones,
            ZoneRedundancy::AtLeast(wanted) => usize::from(wanted),
        };
        if zones_wanted > zones {
            return Err(AssignmentError::TooFewZones {
                zones_wanted,
                zones,
            });
        }

        let demand = Demand {
            shards: SHARD_COUNT as u64,
            replicas: replication_factor as u64,
            zones: zones_wanted as u64,
        };
        let zone_of = |name| {
            names
                .iter()
                .position(|known| *known == name)
                .unwrap_or_default()
        };
        let offers: Vec<StorageNode> = storage
            .iter()
            .map(|&(_, zone, capacity_bytes)| StorageNode {
                zone: zone_of(zone),
                capacity_bytes,
            })
            .collect();
        let quotas = demand.quotas(&offers).ok_or(AssignmentError::TooFewNodes {
            replication_factor,
            storage_nodes,
        })?;

        let nodes: Vec<NodeId> = storage.iter().map(|(node, _, _)| *node).collect();
        let held_before = |shard, node: usize| before.holds(nodes[node], shard);
        let placements = Placements::new(demand, &offers, &quotas, held_before);
        Ok((nodes, placements))
    }

    /// Whether `node` holds a replica of `shard`.
    pub fn holds(&self, node: NodeId, shard: ShardIndex) -> bool {
        let per_shard = self.table.len() / SHARD_COUNT;
        let replicas = &self.table[shard.index() * per_shard..][..per_shard];
        replicas
            .iter()
            .any(|index| self.nodes[usize::from(*index)] == node)
    }

    /// The number of replicas that lie on a different node than in `before`, and so have to be
    /// copied.
    pub fn moved_since(&self, before: &Assignment) -> usize {
        let per_shard = self.table.len() / SHARD_COUNT;
        let shards = ShardIndex::all().flat_map(|shard| std::iter::repeat_n(shard, per_shard));
        let placed = shards.zip(&self.table);
        placed
            .filter(|(shard, index)| !before.holds(self.nodes[usize::from(**index)], *shard))
            .count()
    }

    /// Returns the number of shards of which `node` stores a replica.
    pub fn shards_on(&self, node: NodeId) -> usize {
        let index = self
            .nodes
            .iter()
            .position(|other| *other == node)
            .and_then(|i| u16::try_from(i).ok());
        index.map_or(0, |index| {
            self.table.iter().filter(|entry| **entry == index).count()
        })
    }

    /// Returns whether the assignment is well-formed: every index refers to a node, and every shard
    /// has the same number of replicas.
    pub(crate) fn is_sound(&self) -> bool {
        self.table.len().is_multiple_of(SHARD_COUNT)
            && self
                .table
                .iter()
                .all(|index| usize::from(*index) < self.nodes.len())
    }

    /// `table` with node ids in place of indices.
    pub(super) fn expand(&self) -> Arc<[NodeId]> {
        self.table
            .iter()
            .map(|index| self.nodes[usize::from(*index)])
            .collect()
    }
}

/// The flow network of all shards, and the arc of each possible replica.
struct Placements {
    network: Network,
    source: Vertex,
    sink: Vertex,
    /// One entry for each pair of shard and node, grouped by shard: the node's index, and the arc
    /// that carries flow if the node gets a replica of the shard.
    arcs: Vec<(u16, ArcId)>,
}

impl Placements {
    fn new(
        demand: Demand,
        offers: &[StorageNode],
        quotas: &ShardQuotas,
        held_before: impl Fn(ShardIndex, usize) -> bool,
    ) -> Placements {
        let mut network = Network::default();
        let source = network.vertex();
        let sink = network.vertex();

        // A node's shards beyond its fair quota have a small cost.
        let nodes: Vec<Vertex> = offers.iter().map(|_| network.vertex()).collect();
        for (node, (most, fair)) in nodes.iter().zip(quotas.most.iter().zip(&quotas.fair)) {
            network.arc(*node, sink, narrow(*fair), 0);
            network.arc(*node, sink, narrow(most.saturating_sub(*fair)), 1);
        }

        let zone_count = offers.iter().map(|offer| offer.zone + 1).max().unwrap_or(0);
        let spare = narrow(demand.replicas - demand.zones);
        let mut arcs = Vec::with_capacity(SHARD_COUNT * offers.len());
        for shard in ShardIndex::all() {
            let plus = network.vertex();
            let minus = network.vertex();
            network.arc(source, plus, narrow(demand.zones), 0);
            network.arc(source, minus, spare, 0);
            let zones: Vec<Vertex> = (0..zone_count)
                .map(|_| {
                    let zone = network.vertex();
                    network.arc(plus, zone, 1, 0);
                    network.arc(minus, zone, spare, 0);
                    zone
                })
                .collect();

            for (index, (offer, node)) in (0..).zip(offers.iter().zip(&nodes)) {
                let cost = if held_before(shard, usize::from(index)) {
                    0
                } else {
                    MOVE_COST
                };
                arcs.push((index, network.arc(zones[offer.zone], *node, 1, cost)));
            }
        }

        Placements {
            network,
            source,
            sink,
            arcs,
        }
    }

    /// Solves the flow network, and returns the node index of each chosen replica, grouped by
    /// shard.
    fn fill(&mut self) -> Vec<u16> {
        self.network.fill(self.source, self.sink);
        self.arcs
            .iter()
            .filter(|(_, arc)| self.network.flow(*arc) > 0)
            .map(|(index, _)| *index)
            .collect()
    }
}

/// Converts a count to the `u32` capacity of an arc, saturating. Nothing is lost in practice,
/// because counts are at most the number of shards.
fn narrow(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
