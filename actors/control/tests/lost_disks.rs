//! Tests that a serving node has every confirmed change. One node misses a confirmed change. Then
//! one node that has the change is partitioned, and another loses its disk. If the first node kept
//! serving without them, it would use the old state and accept a deleted key.

use super::cluster::{Cluster, is_kept};
use super::*;
use troupe_base::limits::CUT_OFF_AFTER_MS;
use troupe_test_fakes::effort::tried;

const CHANGES: usize = 8;

/// The number of nodes that serve in the end, and how many of them lack an acknowledged change.
fn serving_and_wrong(seed: u64, nodes: u8) -> (usize, usize) {
    let mut cluster = Cluster::new(seed, nodes);
    let node = |at: u64| NodeId([1 + u8::try_from((seed + at) % u64::from(nodes)).unwrap(); 32]);
    let [late, away, lost] = [node(0), node(1), node(2)];
    cluster.rest(3);
    while cluster
        .serving()
        .values()
        .any(|state| state.layouts.is_empty())
    {
        cluster.operate(away);
        cluster.rest(1);
    }
    cluster.cut_off(Some(late));
    for _ in 0..CHANGES {
        cluster.operate(lost);
        cluster.rest(1);
    }
    assert!(!cluster.promises.is_empty(), "seed {seed}");

    cluster.cut_off(Some(away));
    cluster.lose_disk(lost);
    cluster.sleep(CUT_OFF_AFTER_MS);
    cluster.rest(5);
    let serving = cluster.serving();
    let knows_all = |state: &ControlState| {
        cluster
            .promises
            .iter()
            .all(|promise| is_kept(state, promise))
    };
    let wrong = serving.values().filter(|state| !knows_all(state)).count();

    cluster.cut_off(None);
    cluster.rest(10);
    let rejoined = cluster.serving();
    assert_eq!(
        rejoined.len(),
        usize::from(nodes),
        "seed {seed}: all serve once all are there"
    );
    assert!(
        rejoined.values().all(|state| cluster
            .promises
            .iter()
            .all(|promise| is_kept(state, promise))),
        "seed {seed}"
    );
    (serving.len(), wrong)
}

#[test]
fn a_serving_node_has_every_confirmed_change_despite_a_partition_and_a_lost_disk() {
    for seed in 0..tried(3, 1) {
        assert_eq!(
            serving_and_wrong(seed, 3),
            (0, 0),
            "seed {seed}: the only intact node is behind"
        );
        assert_eq!(
            serving_and_wrong(seed, 5),
            (4, 0),
            "seed {seed}: two others know it"
        );
    }
}
