//! Computes how many shards each node may store, so that the cluster's usable capacity is as large
//! as possible.
//!
//! A cluster is full as soon as one node is full. If every shard has `s` bytes, a node of capacity
//! `c` can store `c / s` shards. The largest `s` for which every shard can be placed determines the
//! cluster's usable capacity.
//!
//! Placement is a flow problem: each shard sends one unit to each of `zones` different zones and
//! the rest to any zone, and each zone passes as much as its nodes can store. All shards are alike,
//! so their flows add up to one flow, whose minimum cut is one of the three sums in
//! [`Demand::fits`] (max-flow min-cut). The sum is exact because shards can share a fractional flow
//! evenly and capacities are integers.

/// The placement requirements of all shards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) shards: u64,
    /// The number of different nodes per shard.
    pub(super) replicas: u64,
    /// The least number of different zones per shard.
    pub(super) zones: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StorageNode {
    pub(super) zone: usize,
    pub(super) capacity_bytes: u64,
}

/// The number of shards that each storage node may store, in the order in which the nodes were
/// passed to `Demand::quotas`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ShardQuotas {
    /// The hard limit of shards for each node. Exceeding it would reduce the cluster's usable
    /// capacity.
    pub(super) most: Vec<u64>,
    /// The preferred limit of shards for each node. Exceeding it would make the node fuller than
    /// other nodes that could take some of its shards.
    pub(super) fair: Vec<u64>,
    /// The size to which each shard can grow before some node is full, in bytes multiplied by
    /// [`Demand::shards`].
    pub(super) shard_size: u128,
}

/// The maximum number of iterations that balance the quotas of nodes which do not limit the usable
/// capacity. Each iteration fixes the quotas of at least one zone, so a cluster needs one iteration
/// for each group of similar zones.
const FAIRNESS_ROUNDS_MAX: usize = 8;

impl Demand {
    /// Computes the quota of shards for each node in `offers` that maximises the shard size, and
    /// thus the usable capacity. Returns `None` if there are too few nodes or zones to place the
    /// shards at all.
    pub(super) fn quotas(&self, offers: &[StorageNode]) -> Option<ShardQuotas> {
        let zone_count = offers.iter().map(|offer| offer.zone + 1).max().unwrap_or(0);
        let largest = offers
            .iter()
            .map(|offer| self.scaled(offer))
            .max()
            .unwrap_or(0);
        let mut sizes = vec![1_u128; zone_count];
        if !self.fits(offers, &sizes) {
            return None;
        }

        // The largest size that fits in all zones at once gives each node its upper bound.
        let all: Vec<usize> = (0..zone_count).collect();
        self.raise(offers, &mut sizes, &all, largest);
        let most = self.shard_limits(offers, &sizes);
        let shard_size = sizes[0];

        // In zones with room to spare, a larger size spreads the shards by the nodes' capacities.
        let mut rising = all;
        for _ in 0..FAIRNESS_ROUNDS_MAX {
            rising.retain(|&zone| {
                let mut alone = sizes.clone();
                alone[zone] += 1;
                self.fits(offers, &alone)
            });
            if rising.is_empty() {
                break;
            }
            let before = sizes.clone();
            self.raise(offers, &mut sizes, &rising, largest);
            if sizes == before {
                break;
            }
        }

        Some(ShardQuotas {
            most,
            fair: self.shard_limits(offers, &sizes),
            shard_size,
        })
    }

    /// Sets the entries of `sizes` for `zones` to the largest common shard size, at most `largest`,
    /// at which all shards can still be placed. Uses binary search.
    fn raise(&self, offers: &[StorageNode], sizes: &mut [u128], zones: &[usize], largest: u128) {
        let with = |sizes: &[u128], size: u128| {
            let mut raised = sizes.to_vec();
            zones.iter().for_each(|&zone| raised[zone] = size);
            raised
        };
        let mut low = zones.first().map_or(1, |&zone| sizes[zone]);
        let mut high = largest + 1;
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if self.fits(offers, &with(sizes, middle)) {
                low = middle;
            } else {
                high = middle;
            }
        }
        zones.iter().for_each(|&zone| sizes[zone] = low);
    }

    /// Returns the node's capacity in bytes multiplied by the number of shards. Shard sizes use the
    /// same scale, so that even the smallest node can store all shards at an integer size of at
    /// least 1.
    fn scaled(&self, offer: &StorageNode) -> u128 {
        u128::from(offer.capacity_bytes) * u128::from(self.shards)
    }

    fn shard_limits(&self, offers: &[StorageNode], sizes: &[u128]) -> Vec<u64> {
        let limit = |offer: &StorageNode| self.scaled(offer) / sizes[offer.zone];
        offers
            .iter()
            .map(|offer| {
                u64::try_from(limit(offer))
                    .unwrap_or(u64::MAX)
                    .min(self.shards)
            })
            .collect()
    }

    /// Whether every shard can be placed if the shards on the nodes of zone `z` have size
    /// `sizes[z]`.
    fn fits(&self, offers: &[StorageNode], sizes: &[u128]) -> bool {
        let mut zones = vec![0_u64; sizes.len()];
        for (offer, limit) in offers.iter().zip(self.shard_limits(offers, sizes)) {
            zones[offer.zone] += limit;
        }
        let passes = |per_shard: u64| -> u64 {
            zones
                .iter()
                .map(|&limit| limit.min(self.shards * per_shard))
                .sum()
        };
        let spare = self.replicas - self.zones;
        passes(1 + spare) >= self.shards * self.replicas
            && passes(spare) >= self.shards * spare
            && passes(1) >= self.shards * self.zones
    }
}
