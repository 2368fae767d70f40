//! Tests of layout changes whose joining nodes die or are isolated. Each shard has one replica
//! here, so writes need every node.

use super::cluster::Cluster;
use super::*;
use crate::layout::{LayoutsInUse, ParameterChanges, StagedRole};
use troupe_base::ids::{ClusterId, ShardIndex};
use troupe_base::limits::{CUT_OFF_AFTER_MS, JOINING_NODE_ABSENT_MS};

/// The absence, and a few seconds for two decrees.
const BOUND_S: u64 = JOINING_NODE_ABSENT_MS / 1000 + 8;

/// A cluster of `old` nodes whose version 2 adds one more and has this many replicas.
fn growing(old: u8, replicas: u8) -> (Cluster, Vec<NodeId>, NodeId) {
    let mut cluster = Cluster::new(0, 0);
    let nodes: Vec<NodeId> = (1..=old)
        .map(|number| cluster.add([number; 32], 0))
        .collect();
    let new = cluster.add([old + 1; 32], 0);
    nodes
        .iter()
        .for_each(|node| cluster.command(nodes[0], stage(*node, "here")));
    cluster.command(nodes[0], Command::ApplyLayout { version: 1 });
    cluster.command(nodes[0], stage(new, "here"));
    let parameters = ParameterChanges {
        replication_factor: Some(replicas),
        ..ParameterChanges::default()
    };
    cluster.command(
        nodes[0],
        Command::StageLayout {
            roles: Vec::new(),
            parameters: Some(parameters),
        },
    );
    cluster.command(nodes[0], Command::ApplyLayout { version: 2 });
    assert_eq!(newest(&cluster, new), 2);
    (cluster, nodes, new)
}

fn newest(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.state(node).current_layout().number
}

/// Lets the nodes end their requests and compare their shards for version 3. Returns the oldest
/// live version.
fn hand_over(cluster: &mut Cluster, nodes: &[NodeId]) -> u64 {
    let synced = Event::Synced {
        version: 3,
        shards: ShardIndex::all().collect(),
    };
    for event in [
        Event::LayoutsInUse(LayoutsInUse::NONE),
        synced,
        // Once to release the older version, and once to drain it.
        Event::LayoutsInUse(LayoutsInUse::NONE),
        Event::LayoutsInUse(LayoutsInUse::NONE),
    ] {
        nodes
            .iter()
            .for_each(|node| cluster.step(*node, event.clone()));
        cluster.rest(2);
    }
    cluster.state(nodes[0]).layout().oldest_live()
}

#[test]
fn a_version_whose_new_node_died_is_cancelled_and_reported_until_an_operator_acts() {
    for (old, replicas) in [(1, 2), (3, 1)] {
        let (mut cluster, nodes, new) = growing(old, replicas);
        cluster.end(new);
        cluster.rest(BOUND_S);
        assert_eq!(hand_over(&mut cluster, &nodes), 3);
        let state = cluster.state(nodes[0]);
        assert_eq!(
            state.current_layout().assignment,
            state.layouts[&1].assignment
        );
        assert_eq!(
            (newest(&cluster, nodes[0]), state.cancelled_version()),
            (3, Some(2))
        );
        cluster.command(nodes[0], Command::RevertLayout);
        assert!(
            nodes
                .iter()
                .all(|node| cluster.state(*node).cancelled_version().is_none())
        );
    }
}

#[test]
fn a_new_node_that_is_back_in_time_keeps_its_role() {
    let (mut cluster, nodes, new) = growing(1, 2);
    for _ in 0..2 {
        cluster.cut_off(Some(new));
        cluster.rest(CUT_OFF_AFTER_MS / 1000);
        cluster.cut_off(None);
        cluster.rest(1);
    }
    assert_eq!(newest(&cluster, nodes[0]), 2);
}

#[test]
fn nothing_is_cancelled_if_writes_do_not_need_the_new_node_or_would_wait_for_an_old_one() {
    for (replicas, old_dead) in [(3, 0), (1, 1)] {
        let (mut cluster, nodes, new) = growing(3, replicas);
        nodes[..old_dead]
            .iter()
            .chain([&new])
            .for_each(|node| _ = cluster.end(*node));
        cluster.rest(BOUND_S);
        assert_eq!(newest(&cluster, nodes[2]), 2, "{replicas} replicas");
    }
}

#[test]
fn a_version_is_cancelled_once_the_old_node_that_was_absent_too_is_back() {
    let (mut cluster, nodes, new) = growing(3, 1);
    cluster.end(new);
    cluster.cut_off(Some(nodes[0]));
    cluster.rest(BOUND_S);
    assert_eq!(newest(&cluster, nodes[2]), 2);
    cluster.cut_off(None);
    cluster.rest(8);
    assert_eq!(hand_over(&mut cluster, &nodes), 3);
}

#[test]
fn a_new_node_that_most_voters_reach_keeps_its_role() {
    let (mut cluster, nodes, new) = growing(3, 1);
    cluster.step(
        nodes[0],
        Event::Link {
            peer: new,
            is_up: false,
        },
    );
    cluster.step(
        new,
        Event::Link {
            peer: nodes[0],
            is_up: false,
        },
    );
    cluster.rest(BOUND_S);
    assert_eq!(newest(&cluster, nodes[0]), 2);
}

#[test]
fn a_new_node_that_is_cut_off_never_serves_by_a_version_that_the_others_have_left() {
    let (mut cluster, nodes, new) = growing(3, 1);
    let mut has_served_late = false;
    cluster.cut_off(Some(new));
    for _ in 0..BOUND_S {
        cluster.rest(1);
        let is_skipped = nodes
            .iter()
            .any(|node| cluster.state(*node).skipped.contains_key(&new));
        has_served_late |= is_skipped && cluster.serving().contains_key(&new);
    }
    assert!(!has_served_late);
    assert_eq!(hand_over(&mut cluster, &nodes), 3);

    cluster.cut_off(None);
    cluster.rest(3);
    assert_eq!(newest(&cluster, new), 3);
    assert!(!cluster.serving().contains_key(&new));
}

#[test]
fn a_version_that_removes_all_running_nodes_is_cancelled_too() {
    for is_by_operator in [true, false] {
        let mut cluster = Cluster::new(0, 0);
        let [first, second, third, new] = [1, 2, 3, 4].map(|number| cluster.add([number; 32], 0));
        let nodes = [first, second, third];
        nodes
            .iter()
            .for_each(|node| cluster.command(first, stage(*node, "here")));
        cluster.command(first, Command::ApplyLayout { version: 1 });
        cluster.command(first, stage(new, "here"));
        let roles = nodes.map(|node| (node, StagedRole::Remove)).to_vec();
        cluster.command(
            first,
            Command::StageLayout {
                roles,
                parameters: None,
            },
        );
        cluster.command(first, Command::ApplyLayout { version: 2 });
        cluster.end(new);
        if is_by_operator {
            cluster.command(
                first,
                Command::CancelLayout {
                    version: 2,
                    back_to: 1,
                    dead: vec![new],
                },
            );
        } else {
            cluster.rest(BOUND_S);
        }
        assert_eq!(hand_over(&mut cluster, &nodes), 3);

        // A node that knows only the cluster's id verifies the whole chain, and one that has left
        // version 1 does not.
        let state = cluster.state(first);
        let id = Some(ClusterId(state.layouts[&1].id().0));
        assert_eq!(
            ControlState::default()
                .proven_layouts(id, 0, state)
                .layouts
                .len(),
            3
        );
        let mut earlier = state.clone();
        earlier.layouts.remove(&3);
        assert_eq!(
            [1, 2].map(|oldest| earlier.proven_layouts(id, oldest, state).layouts.len()),
            [1, 0]
        );
    }
}
