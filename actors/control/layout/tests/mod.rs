mod hand_over;
mod routes;

use super::*;
use std::sync::Arc;
use troupe_base::ids::NodeId;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// Versions 1, 2, … in each of which these nodes store everything, with three replicas. Each byte
/// of a node's id is its number. The test kit has the same function for other crates, but it
/// returns the types of another copy of this one.
fn versions(of_each: &[&[u8]]) -> Vec<Arc<LayoutVersion>> {
    let with_three: Vec<(u8, &[u8])> = of_each.iter().map(|nodes| (3, *nodes)).collect();
    versions_of(&with_three)
}

/// Like [`versions`], with a replication factor for each version.
fn versions_of(of_each: &[(u8, &[u8])]) -> Vec<Arc<LayoutVersion>> {
    let mut made = vec![Arc::new(LayoutVersion::empty())];
    for (replicas, nodes) in of_each {
        let before = &made[made.len() - 1];
        let role = NodeRole {
            zone: "z".to_owned(),
            capacity_bytes: Some(1_000_000),
            tags: Vec::new(),
        };
        let mut staged: Vec<(NodeId, StagedRole)> = before
            .roles
            .keys()
            .map(|node| (*node, StagedRole::Remove))
            .collect();
        staged.extend(
            nodes
                .iter()
                .map(|number| (NodeId([*number; 32]), StagedRole::Assign(role.clone()))),
        );
        let staged = staged.iter().map(|(node, change)| (node, change));
        let next = before
            .next(staged, LayoutParameters::replicated(*replicas))
            .expect("there are as many nodes as replicas");
        made.push(Arc::new(next));
    }
    made.split_off(1)
}
