//! The parameters that apply to all shards of a layout version: replication factor, zones and
//! quorum sizes.
//!
//! In `consistent` mode with `N` replicas, reads need `R = ⌈N / 2⌉` replicas and writes need
//! `W = N + 1 − R`:
//!
//! ```text
//! N   1  2  3  4  5  6  7
//! R   1  1  2  2  3  3  4      R + W > N: every read quorum intersects every write quorum
//! W   1  2  2  3  3  4  4      W + W > N: any two write quorums intersect
//! ```
//!
//! Two read quorums need not intersect if `N` is even. Read repair must therefore reach a write
//! quorum, not only as many replicas as the read needed.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use troupe_base::limits::{CONTROL_TEXT_BYTES_MAX, NODE_TAGS_MAX};

/// The minimum number of zones over which the replicas of each shard are spread.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum ZoneRedundancy {
    /// Use as many zones as possible: the number of zones with storage nodes, or the replication
    /// factor if that is smaller.
    Maximum,
    AtLeast(u8),
}

/// The consistency mode, which determines the sizes of read and write quorums. The variants are
/// ordered from strictest to weakest.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub enum Consistency {
    /// Quorums intersect, so every read returns every acknowledged write.
    #[default]
    Consistent,
    /// A read needs one replica, and may miss acknowledged writes.
    Degraded,
    /// Reads and writes need one replica. An acknowledged write may be lost with one disk.
    Dangerous,
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Consistency::Consistent => "consistent",
            Consistency::Degraded => "degraded",
            Consistency::Dangerous => "dangerous",
        })
    }
}

impl Consistency {
    /// Returns the number of replicas that must respond to a read, for a shard with `replicas`
    /// replicas. The result is at least 1.
    pub fn read_quorum(self, replicas: usize) -> usize {
        match self {
            Consistency::Consistent => replicas.div_ceil(2).max(1),
            Consistency::Degraded | Consistency::Dangerous => 1,
        }
    }

    /// Returns the number of replicas that must store a write before it is acknowledged, for a
    /// shard with `replicas` replicas. The result is at least 1.
    pub fn write_quorum(self, replicas: usize) -> usize {
        match self {
            Consistency::Consistent | Consistency::Degraded => replicas / 2 + 1,
            Consistency::Dangerous => 1,
        }
    }

    /// Returns the number of replicas that should store the result of a read after read repair, if
    /// they are reachable.
    ///
    /// In `consistent` mode this is a write quorum, so that every later read returns the result
    /// too. In the other modes it is 1, because their reads may miss acknowledged writes anyway.
    pub fn repair_quorum(self, replicas: usize) -> usize {
        match self {
            Consistency::Consistent => self.write_quorum(replicas),
            Consistency::Degraded | Consistency::Dangerous => 1,
        }
    }
}

/// The parameters that apply to all shards of a layout version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct LayoutParameters {
    /// The minimum number of zones over which the replicas of each shard are spread.
    pub zone_redundancy: ZoneRedundancy,
    /// How many replicas each shard has.
    pub replication_factor: u8,
    /// The consistency mode, which determines the sizes of read and write quorums.
    pub consistency: Consistency,
    /// The zones whose replicas are preferred as transaction leaders while they are reachable. If
    /// the set is empty, no zone is preferred.
    pub leader_zones: BTreeSet<String>,
}

impl LayoutParameters {
    /// Parameters with this replication factor, the maximum zone redundancy and the consistent
    /// mode.
    pub fn replicated(replication_factor: u8) -> LayoutParameters {
        LayoutParameters {
            zone_redundancy: ZoneRedundancy::Maximum,
            replication_factor,
            consistency: Consistency::Consistent,
            leader_zones: BTreeSet::new(),
        }
    }

    /// Returns these parameters with `changes` applied.
    #[must_use]
    pub fn changed(self, changes: ParameterChanges) -> LayoutParameters {
        LayoutParameters {
            zone_redundancy: changes.zone_redundancy.unwrap_or(self.zone_redundancy),
            replication_factor: changes
                .replication_factor
                .unwrap_or(self.replication_factor),
            consistency: changes.consistency.unwrap_or(self.consistency),
            leader_zones: changes.leader_zones.unwrap_or(self.leader_zones),
        }
    }

    /// Returns the smallest number of replicas that is certain to intersect every write quorum, and
    /// therefore to include a replica with any acknowledged write.
    fn readers_of_a_write(&self) -> usize {
        let replicas = usize::from(self.replication_factor);
        replicas + 1 - self.consistency.write_quorum(replicas).min(replicas)
    }

    /// Returns whether quorums under these parameters could miss a write that was acknowledged
    /// under `before`, even on unchanged replicas. If so, the existing replicas must sync with all
    /// previous replicas before reads use these parameters.
    ///
    /// For example, suppose that two of three replicas have stored a write. When the replication
    /// factor is lowered to 2, one of the two remaining replicas may lack the write, and a read
    /// asks only one replica.
    pub fn needs_more_of_each_replica(&self, before: &LayoutParameters) -> bool {
        // Transactions use majority quorums in every consistency mode.
        self.readers_of_a_write() < before.readers_of_a_write()
            || self.replication_factor.div_ceil(2) < before.replication_factor.div_ceil(2)
    }
}

/// Parameter changes for the next version. `None` keeps the current value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct ParameterChanges {
    /// See [`LayoutParameters::zone_redundancy`].
    pub zone_redundancy: Option<ZoneRedundancy>,
    /// See [`LayoutParameters::replication_factor`].
    pub replication_factor: Option<u8>,
    /// See [`LayoutParameters::consistency`].
    pub consistency: Option<Consistency>,
    /// See [`LayoutParameters::leader_zones`].
    pub leader_zones: Option<BTreeSet<String>>,
}

impl ParameterChanges {
    pub fn is_empty(&self) -> bool {
        *self == ParameterChanges::default()
    }

    /// Combines these changes with `later`. If both set a parameter, the value in `later` wins.
    #[must_use]
    pub fn then(self, later: ParameterChanges) -> ParameterChanges {
        ParameterChanges {
            zone_redundancy: later.zone_redundancy.or(self.zone_redundancy),
            replication_factor: later.replication_factor.or(self.replication_factor),
            consistency: later.consistency.or(self.consistency),
            leader_zones: later.leader_zones.or(self.leader_zones),
        }
    }

    /// Returns these changes without the values that already equal the parameters in `current`.
    #[must_use]
    pub fn beyond(self, current: &LayoutParameters) -> ParameterChanges {
        ParameterChanges {
            zone_redundancy: self
                .zone_redundancy
                .filter(|new| *new != current.zone_redundancy),
            replication_factor: self
                .replication_factor
                .filter(|new| *new != current.replication_factor),
            consistency: self.consistency.filter(|new| *new != current.consistency),
            leader_zones: self.leader_zones.filter(|new| *new != current.leader_zones),
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NodeRole {
    /// The node's failure domain. Nodes in the same zone may fail together.
    pub zone: String,
    /// The node's storage capacity in bytes. `None` for a gateway node, which stores no shards.
    pub capacity_bytes: Option<u64>,
    /// Free-form labels for operators.
    pub tags: Vec<String>,
}

/// The reason why a node role is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RoleError {
    /// The zone name is empty or too long.
    #[error("a zone has a name of 1 to {CONTROL_TEXT_BYTES_MAX} bytes")]
    Zone,
    /// The capacity is too small.
    #[error("a capacity is at least 1 KB; a node without capacity is a gateway")]
    Capacity,
    /// There are too many tags, or one is empty or too long.
    #[error("a node has at most {NODE_TAGS_MAX} tags of 1 to {CONTROL_TEXT_BYTES_MAX} bytes")]
    Tags,
}

const CAPACITY_BYTES_MIN: u64 = 1000;

impl NodeRole {
    /// Checks the role against its bounds.
    ///
    /// # Errors
    /// [`RoleError`] names the violated bound.
    pub fn check(&self) -> Result<(), RoleError> {
        let is_text = |text: &str| !text.is_empty() && text.len() <= CONTROL_TEXT_BYTES_MAX;
        if !is_text(&self.zone) {
            return Err(RoleError::Zone);
        }
        if self
            .capacity_bytes
            .is_some_and(|bytes| bytes < CAPACITY_BYTES_MIN)
        {
            return Err(RoleError::Capacity);
        }
        if self.tags.len() > NODE_TAGS_MAX || !self.tags.iter().all(|tag| is_text(tag)) {
            return Err(RoleError::Tags);
        }
        Ok(())
    }
}

/// A change of one node's role that is staged for the next layout version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum StagedRole {
    /// No change. Reverting or applying resets a staged role to this.
    Unchanged,
    Assign(NodeRole),
    /// The node leaves the cluster.
    Remove,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_intersect_for_every_factor() {
        let quorums = |replicas| {
            let mode = Consistency::Consistent;
            (
                mode.read_quorum(replicas),
                mode.write_quorum(replicas),
                mode.repair_quorum(replicas),
            )
        };
        let expected = [
            (1, 1, 1),
            (1, 2, 2),
            (2, 2, 2),
            (2, 3, 3),
            (3, 3, 3),
            (3, 4, 4),
            (4, 4, 4),
        ];
        for (replicas, expected) in (1..).zip(expected) {
            let (read, write, _) = quorums(replicas);
            assert_eq!(quorums(replicas), expected, "{replicas} replicas");
            assert!(
                read + write > replicas && write + write > replicas,
                "{replicas} replicas"
            );
            assert_eq!(write, replicas + 1 - read, "{replicas} replicas");
        }
    }

    #[test]
    fn weaker_modes_need_fewer_replicas() {
        let quorums = |mode: Consistency| {
            (
                mode.read_quorum(3),
                mode.write_quorum(3),
                mode.repair_quorum(3),
            )
        };
        assert_eq!(quorums(Consistency::Degraded), (1, 2, 1));
        assert_eq!(quorums(Consistency::Dangerous), (1, 1, 1));
    }

    #[test]
    fn replicas_that_stay_are_compared_where_a_read_will_ask_fewer_of_them() {
        let of = |replication_factor, consistency| LayoutParameters {
            consistency,
            ..LayoutParameters::replicated(replication_factor)
        };
        let needs = |before, after| {
            let before: (u8, Consistency) = before;
            let after: (u8, Consistency) = after;
            of(after.0, after.1).needs_more_of_each_replica(&of(before.0, before.1))
        };
        use Consistency::{Consistent, Dangerous, Degraded};
        for (before, after, expected) in [
            (3, 3, false),
            (3, 2, true),
            (4, 3, false),
            (5, 4, true),
            (1, 3, false),
            (3, 1, true),
        ] {
            assert_eq!(
                needs((before, Consistent), (after, Consistent)),
                expected,
                "{before} to {after}"
            );
        }
        // A read of two may miss what one of three acknowledged alone.
        assert!(needs((3, Dangerous), (3, Consistent)));
        // Two of the three that stay may lack a transaction.
        assert!(needs((5, Consistent), (3, Dangerous)));
        assert!(!needs((3, Degraded), (3, Consistent)) && !needs((3, Consistent), (3, Dangerous)));
    }

    #[test]
    fn changes_keep_what_they_do_not_name() {
        let factor = |factor| ParameterChanges {
            replication_factor: Some(factor),
            ..ParameterChanges::default()
        };
        let zones = ParameterChanges {
            zone_redundancy: Some(ZoneRedundancy::AtLeast(2)),
            ..ParameterChanges::default()
        };
        let current = LayoutParameters::replicated(3);
        let changed = current
            .clone()
            .changed(factor(5).then(zones.clone()).then(factor(2)));
        assert_eq!(
            changed,
            LayoutParameters {
                zone_redundancy: ZoneRedundancy::AtLeast(2),
                ..LayoutParameters::replicated(2)
            }
        );
        assert_eq!(factor(3).then(zones.clone()).beyond(&current), zones);
        assert!(factor(3).beyond(&current).is_empty());
    }
}
