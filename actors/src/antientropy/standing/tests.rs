use super::*;

fn node(id: u8) -> NodeId {
    NodeId([id; 32])
}

const ME: NodeId = NodeId([1; 32]);

fn view(sets: &[(u64, &[u8])]) -> ShardView {
    let set = |(version, nodes): &(u64, &[u8])| (*version, nodes.iter().map(|id| node(*id)).collect());
    ShardView { sets: sets.iter().map(set).collect(), ..ShardView::default() }
}

fn with(peer: u8, began: u64) -> Counterpart {
    Counterpart { peer: node(peer), is_whole: true, began }
}

fn check(held: Held, sets: &[(u64, &[u8])], expected: Held) {
    let mut standing = Standing::new(held);
    standing.laid_out(ME, &view(sets));
    assert_eq!(standing.held, expected, "{held:?} under {sets:?}");
}

#[test]
fn how_a_shard_is_held_follows_from_the_live_versions() {
    check(Held::Absent, &[(1, &[1, 2, 3])], Held::Live(1));
    check(Held::Absent, &[(1, &[2, 3])], Held::Absent);
    check(Held::Absent, &[(1, &[2, 3, 4]), (2, &[1, 2, 3])], Held::Receiving);
    check(Held::Live(1), &[(1, &[1, 2, 3]), (2, &[1, 2, 4])], Held::Live(2));
    check(Held::Live(1), &[(1, &[1, 2, 3]), (2, &[2, 3, 4])], Held::Live(1));
    check(Held::Live(1), &[(2, &[2, 3, 4])], Held::Dropping);
    check(Held::Live(1), &[(2, &[2, 3, 4]), (3, &[1, 2, 3])], Held::Receiving);
    check(Held::Live(1), &[(1, &[1, 2, 3]), (2, &[2, 3, 4]), (3, &[1, 2, 3])], Held::Live(1));
    check(Held::Receiving, &[(1, &[2, 3, 4]), (2, &[1, 2, 3]), (3, &[1, 2, 4])], Held::Receiving);
    check(Held::Absent, &[(1, &[1, 2, 3]), (2, &[2, 3, 4])], Held::Live(1));
    check(Held::Amnesiac(1), &[(1, &[1, 2, 3]), (2, &[1, 2, 4])], Held::Amnesiac(2));
    check(Held::Amnesiac(1), &[(2, &[1])], Held::Live(2));
    check(Held::Dropping, &[(3, &[1, 2, 3])], Held::Dropping);
}

#[test]
fn a_gained_shard_is_complete_once_compared_with_all_older_replicas() {
    let view = view(&[(1, &[2, 3, 4]), (2, &[1, 2, 3])]);
    let mut standing = Standing::new(Held::Absent);
    assert!(standing.laid_out(ME, &view));
    for peer in [2, 3, 4] {
        assert!(
            !standing.compared(with(peer, 5), ME, &view, None),
            "not everybody writes by the version yet"
        );
        assert!(!standing.compared(with(peer, 5), ME, &view, Some(6)), "it began before that");
    }
    assert!(!standing.compared(with(2, 6), ME, &view, Some(6)));
    assert!(!standing.compared(with(3, 6), ME, &view, Some(6)));
    assert!(!standing.compared(Counterpart { is_whole: false, ..with(4, 6) }, ME, &view, Some(6)));
    assert!(!standing.is_complete());
    assert!(standing.compared(with(4, 7), ME, &view, Some(6)));
    assert_eq!(standing.held, Held::Live(2));
    assert!(standing.is_complete());
}

/// Regression: a gained shard waited for dead replicas for ever, even after the operator had skipped them.
#[test]
fn a_dead_source_is_left_out_if_the_others_hold_every_acknowledged_write() {
    let check = |dead: &[u8], may_miss_data: bool, compared: &[u8], expected: Held| {
        let mut view = view(&[(1, &[2, 3, 4]), (2, &[1, 2, 3])]);
        let said = Skipped { acked: 2, synced: if may_miss_data { 2 } else { 0 } };
        view.skipped = dead.iter().map(|id| (node(*id), said)).collect();
        let mut standing = Standing::new(Held::Absent);
        standing.laid_out(ME, &view);
        for peer in compared {
            standing.compared(with(*peer, 6), ME, &view, Some(6));
        }
        assert_eq!(standing.held, expected, "{dead:?} are dead, {compared:?} were compared");
    };
    check(&[4], false, &[2, 3], Held::Live(2));
    check(&[4], false, &[2], Held::Receiving);
    check(&[3, 4], false, &[2], Held::Receiving);
    check(&[3, 4], true, &[2], Held::Live(2));
    check(&[2, 3, 4], true, &[], Held::Live(2));
}

#[test]
fn a_replica_that_a_version_left_out_keeps_its_vote_and_compares_for_the_newest() {
    let back = view(&[(1, &[1, 2, 3]), (2, &[2, 3, 4]), (3, &[1, 2, 3])]);
    let mut standing = Standing::new(Held::Live(1));
    assert!(!standing.laid_out(ME, &back));
    assert!(standing.is_complete(), "reads by version 1 need it");
    assert_eq!(standing.gained_with(), Some(3));
    for peer in [2, 3] {
        assert!(!standing.compared(with(peer, 6), ME, &back, Some(6)));
    }
    assert!(standing.waits_for(node(4), ME, &back));
    assert!(standing.compared(with(4, 6), ME, &back, Some(6)));
    assert_eq!((standing.held, standing.gained_with()), (Held::Live(3), None));
    // Had version 1 retired before that, the copy would lack what was written by version 2 alone.
    let mut late = Standing::new(Held::Live(1));
    assert!(late.laid_out(ME, &view(&[(2, &[2, 3, 4]), (3, &[1, 2, 3])])));
    assert!(!late.is_complete());
}

/// Of three replicas, two hold an acknowledged write. When the factor becomes 2, one of the two that are left may lack it, and a read asks
/// one of them.
#[test]
fn replicas_that_stay_compare_for_a_version_that_reads_fewer_of_them() {
    let fewer = ShardView { comparing_all: BTreeSet::from([2]), ..view(&[(1, &[1, 2, 3]), (2, &[1, 2])]) };
    let mut standing = Standing::new(Held::Live(1));
    assert!(!standing.laid_out(ME, &fewer));
    assert_eq!(
        (standing.held, standing.gained_with()),
        (Held::Live(1), Some(2)),
        "reads by version 1 need it"
    );
    assert!(!standing.compared(with(2, 6), ME, &fewer, Some(6)));
    assert!(standing.waits_for(node(3), ME, &fewer));
    assert!(standing.compared(with(3, 6), ME, &fewer, Some(6)));
    assert_eq!((standing.held, standing.gained_with()), (Held::Live(2), None));
    // With the dead third one left out, the two hold every acknowledged write together.
    let said = Skipped { acked: 2, synced: 0 };
    let dead = ShardView { skipped: BTreeMap::from([(node(3), said)]), ..fewer };
    let mut standing = Standing::new(Held::Live(1));
    standing.laid_out(ME, &dead);
    assert!(standing.compared(with(2, 6), ME, &dead, Some(6)));
    assert_eq!(standing.held, Held::Live(2));
}

#[test]
fn a_replica_that_lost_its_memory_asks_every_other_one() {
    let view = view(&[(1, &[1, 2, 3])]);
    let mut standing = Standing::new(Held::Live(1));
    standing.laid_out(ME, &view);
    assert!(standing.forget(ME, &view, 10));
    assert_eq!(standing.held, Held::Amnesiac(1));
    standing.compared(with(2, 9), ME, &view, Some(0));
    standing.compared(with(3, 10), ME, &view, Some(0));
    assert!(!standing.is_complete(), "the comparison with node 2 began before the loss was known");
    standing.compared(with(2, 11), ME, &view, Some(0));
    assert!(standing.is_complete());
}

#[test]
fn an_operator_may_end_the_wait() {
    let view = view(&[(1, &[1, 2, 3])]);
    let mut standing = Standing::new(Held::Live(1));
    standing.laid_out(ME, &view);
    standing.forget(ME, &view, 10);
    assert!(standing.stop_waiting(ME, &view));
    assert!(standing.is_complete());
}
