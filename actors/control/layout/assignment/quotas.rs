//! How many shards a node may hold at most, so that the cluster can store as much as possible.
//!
//! A cluster is full when one node is. If every shard has `s` bytes, a node of capacity `c` can
//! hold `c / s` shards. The largest `s` for which every shard can be placed determines the
//! cluster's usable capacity. Placement is a flow problem: each shard sends one unit to each of
//! `zones` different zones and the rest to any zone, and each zone passes as much as its nodes can
//! hold. All shards are alike, so their flows add up to one flow, whose minimum cut is one of the
//! three sums in [`Demand::fits`] (max-flow min-cut). The sum is exact because shards can share a
//! fractional flow evenly and capacities are integers.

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

/// How many shards each node may hold, in the order of the offers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ShardQuotas {
    /// More than this would make the cluster's usable capacity smaller.
    pub(super) most: Vec<u64>,
    /// More than this would make a node fuller than other nodes that could take some of its shards.
    pub(super) fair: Vec<u64>,
    /// Bytes that a shard may grow to before a node is full, in units of 1 / [`Demand::shards`].
    pub(super) shard_size: u128,
}

/// Rounds that even out the nodes which do not limit the usable capacity. Each round settles at
/// least one zone, so a cluster needs as many rounds as it has kinds of zones.
const FAIRNESS_ROUNDS_MAX: usize = 8;

impl Demand {
    /// The quotas of the largest shard size. `None` if there are too few nodes or zones for any.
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

    /// Raises the shard size of some zones' nodes, together, as far as the demand still fits.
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

    /// Capacity in units of 1 / shards of a byte, so that even the smallest node holds all shards
    /// of some size.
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
