use super::assignment::{Assignment, AssignmentError};
use super::parameters::{LayoutParameters, NodeRole, ParameterChanges, StagedRole};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use troupe_base::ids::NodeId;

/// The hash of a layout version's content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LayoutId(pub [u8; 32]);

impl fmt::Debug for LayoutId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LayoutId({})", hex::encode(self.0))
    }
}

/// One immutable version of the layout.
///
/// Persisted and hashed as postcard, fields in this order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct LayoutVersion {
    /// The version number, counted from 1. Version 0 is the empty layout that every node starts
    /// with.
    pub number: u64,
    /// The id of the previous layout version. In a cluster's first version, this is a hash of a
    /// timestamp, which makes the cluster id unique.
    pub parent: LayoutId,
    /// The replication factor, zone redundancy, consistency mode and leader zones of this version.
    pub parameters: LayoutParameters,
    /// Every node that has a role.
    pub roles: BTreeMap<NodeId, NodeRole>,
    /// The nodes that store the replicas of each shard.
    pub assignment: Assignment,
}

impl LayoutVersion {
    /// Returns version 0, the layout before anything was applied. It has no roles and assigns no
    /// shards.
    pub fn empty() -> LayoutVersion {
        LayoutVersion {
            number: 0,
            parent: LayoutId([0; 32]),
            parameters: LayoutParameters::replicated(0),
            roles: BTreeMap::new(),
            assignment: Assignment::default(),
        }
    }

    /// Returns the parameters for the next layout version: this version's parameters with `staged`
    /// applied. For the empty version 0, `first` is used as the base instead.
    pub fn next_parameters(
        &self,
        staged: ParameterChanges,
        first: &LayoutParameters,
    ) -> LayoutParameters {
        let before = if self.number == 0 {
            first
        } else {
            &self.parameters
        };
        before.clone().changed(staged)
    }

    /// Computes the next layout version by applying `staged_roles` and reassigning the shards under
    /// `parameters`.
    ///
    /// # Errors
    /// [`AssignmentError`] if the shards cannot be assigned with the resulting roles, or if a new
    /// leader zone has no storage node.
    pub fn next<'s>(
        &self,
        staged_roles: impl IntoIterator<Item = (&'s NodeId, &'s StagedRole)>,
        parameters: LayoutParameters,
    ) -> Result<LayoutVersion, AssignmentError> {
        let mut roles = self.roles.clone();
        for (node, change) in staged_roles {
            match change {
                StagedRole::Unchanged => {}
                StagedRole::Assign(role) => _ = roles.insert(*node, role.clone()),
                StagedRole::Remove => _ = roles.remove(node),
            }
        }
        let assignment = Assignment::compute(&roles, &parameters, &self.assignment)?;

        // Check only new leader zones. An existing leader zone may lose its last node, because
        // otherwise a dead site could not be removed.
        let has_storage = |zone: &String| {
            roles
                .values()
                .any(|role| role.zone == *zone && role.capacity_bytes.is_some())
        };
        let mut named = parameters
            .leader_zones
            .difference(&self.parameters.leader_zones);
        if let Some(zone) = named.find(|zone| !has_storage(zone)) {
            return Err(AssignmentError::NoSuchLeaderZone(zone.clone()));
        }

        let number = self.number + 1;
        Ok(LayoutVersion {
            number,
            parent: self.id(),
            parameters,
            roles,
            assignment,
        })
    }

    /// Returns the storage nodes, which are the nodes whose role has a capacity.
    pub fn storage_nodes(&self) -> BTreeSet<NodeId> {
        let storage = self
            .roles
            .iter()
            .filter(|(_, role)| role.capacity_bytes.is_some());
        storage.map(|(node, _)| *node).collect()
    }

    pub(super) fn is_in_leader_zone(&self, node: NodeId) -> bool {
        self.roles
            .get(&node)
            .is_some_and(|role| self.parameters.leader_zones.contains(&role.zone))
    }

    /// SHA-256 of the persisted form.
    pub fn id(&self) -> LayoutId {
        LayoutId(Sha256::digest(self.encode()).into())
    }

    /// The bytes that are persisted and hashed.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("maps and sequences know their lengths, and a vector grows")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Layout;
    use std::sync::Arc;
    use troupe_base::ids::ShardIndex;
    use troupe_base::limits::SHARD_COUNT;

    fn one_node(zone: &str) -> BTreeMap<NodeId, StagedRole> {
        let role = NodeRole {
            zone: zone.to_owned(),
            capacity_bytes: Some(1_000_000_000),
            tags: vec!["first".to_owned()],
        };
        BTreeMap::from([(NodeId([7; 32]), StagedRole::Assign(role))])
    }

    #[test]
    fn the_same_changes_to_the_same_version_make_the_same_one() {
        let next = |zone| {
            LayoutVersion::empty()
                .next(&one_node(zone), LayoutParameters::replicated(1))
                .unwrap()
        };
        assert_eq!(next("a").id(), next("a").id());
        assert_ne!(next("a").id(), next("b").id());
        let second = next("a")
            .next(&one_node("a"), LayoutParameters::replicated(1))
            .unwrap();
        assert_eq!(second.parent, next("a").id());
        assert_ne!(second.id(), next("a").id());
    }

    #[test]
    fn every_shard_is_routed_to_its_replicas() {
        let empty = Layout::new(Arc::new(LayoutVersion::empty()));
        assert!(!empty.is_assigned());
        assert!(ShardIndex::all().all(|shard| empty.replicas(shard).is_empty()));
        let first = LayoutVersion::empty()
            .next(&one_node("a"), LayoutParameters::replicated(1))
            .unwrap();
        let layout = Layout::new(Arc::new(first));
        assert!(layout.is_assigned());
        assert!(ShardIndex::all().all(|shard| layout.replicas(shard) == [NodeId([7; 32])]));
    }

    #[test]
    fn the_persisted_form_never_changes() {
        let version = LayoutVersion::empty()
            .next(&one_node("par1"), LayoutParameters::replicated(1))
            .unwrap();
        let bytes = version.encode();
        let (head, table) = bytes.split_at(bytes.len() - SHARD_COUNT);
        let parent = hex::encode(LayoutVersion::empty().id().0);
        let node = "07".repeat(32);
        assert_eq!(
            hex::encode(head),
            format!("01{parent}0001000001{node}0470617231018094ebdc030105666972737401{node}8008")
        );
        assert!(table.iter().all(|byte| *byte == 0));
        assert_eq!(
            parent,
            "2c34ce1df23b838c5abf2a7f6437cca3d3067ed509ff25f11df6b11b582b51eb"
        );
    }
}
