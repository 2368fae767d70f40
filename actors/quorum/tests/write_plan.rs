use crate::write::core::{candidates, reaches_write_quorum, write_plan};
use std::collections::BTreeMap;
use std::sync::Arc;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::{Layout, LayoutVersion, NodeProgress, Tracker};
use troupe_shard::WriteError;
use troupe_test_fakes::layouts::{versions, versions_of};
use troupe_transport::LinkState;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn shard() -> ShardIndex {
    ShardIndex::new(7).unwrap()
}

#[test]
fn no_node_coordinates_a_write_before_there_is_a_layout() {
    let layout = Layout::new(Arc::new(LayoutVersion::empty()));
    let refused = write_plan(&layout, node(1), shard()).err();
    assert_eq!(refused, Some(WriteError::NoLayout));
}

/// A replica without the new layout version knows only nodes 1 to 3, and would take the writer ids
/// of nodes 4 and 5 for ended ones.
#[test]
fn a_replica_that_is_still_receiving_a_shard_coordinates_no_write() {
    let versions = versions(&[&[1, 2, 3], &[3, 4, 5]]);
    let coordinators = |layout: &Layout| {
        let plans = (1..=5).filter(|at| write_plan(layout, node(*at), shard()).is_ok());
        plans.collect::<Vec<u8>>()
    };
    let layout = Layout::of(versions.clone(), BTreeMap::new(), 0);
    assert_eq!(coordinators(&layout), [1, 2, 3]);
    let asked = candidates(&layout, shard(), <[NodeId]>::to_vec);
    assert_eq!(
        asked,
        [3, 4, 5, 1, 2].map(node),
        "another node may already know that reads have moved"
    );

    let synced = BTreeMap::from([(2, ShardIndex::all().collect())]);
    let tracker = Tracker {
        acked: 2,
        synced,
        ..Tracker::default()
    };
    let progress = (1..=5).map(|at| {
        (
            node(at),
            NodeProgress {
                tracker: tracker.clone(),
                ..NodeProgress::default()
            },
        )
    });
    let layout = Layout::of(versions, progress.collect(), 0);
    assert_eq!(coordinators(&layout), [3, 4, 5]);
    assert_eq!(
        candidates(&layout, shard(), <[NodeId]>::to_vec),
        [3, 4, 5].map(node)
    );
}

/// A layout version retires once no write uses it. The client that held the layout may have hung
/// up.
#[test]
fn a_plan_holds_its_layout() {
    let layout = Layout::of(versions(&[&[1, 2, 3]]), BTreeMap::new(), 0);
    let used = layout.watch();
    let plan = write_plan(&layout, node(1), shard()).unwrap();
    drop(layout);
    assert!(used.is_held());
    drop(plan);
    assert!(!used.is_held());
}

/// A write that one of two replicas stored alone would be refused, and reads of that replica would
/// still return it.
#[test]
fn a_replica_that_reaches_too_few_others_coordinates_no_write() {
    let reaches = |copies: u8, nodes: &[u8], up: &[u8]| {
        let layout = Layout::of(versions_of(&[(copies, nodes)]), BTreeMap::new(), 0);
        let link = |number: &u8| {
            (
                node(*number),
                LinkState {
                    is_up: true,
                    ..LinkState::default()
                },
            )
        };
        reaches_write_quorum(&layout, node(1), shard(), &up.iter().map(link).collect())
    };
    assert!(!reaches(2, &[1, 2], &[]));
    assert!(reaches(2, &[1, 2], &[2]));
    assert!(!reaches(4, &[1, 2, 3, 4], &[2]));
    assert!(reaches(3, &[1, 2, 3], &[3]));
    assert!(reaches(1, &[1], &[]));
}
