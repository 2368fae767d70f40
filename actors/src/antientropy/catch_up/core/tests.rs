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
    Counterpart { peer: node(peer), is_complete: true, began }
}

fn check(held: ShardTask, sets: &[(u64, &[u8])], expected: ShardTask) {
    let mut catch_up = CatchUp::new(held);
    catch_up.layout_changed(ME, &view(sets));
    assert_eq!(catch_up.held, expected, "{held:?} under {sets:?}");
}

#[test]
fn the_task_follows_from_the_live_versions() {
    check(ShardTask::NotHeld, &[(1, &[1, 2, 3])], ShardTask::Maintain(1));
    check(ShardTask::NotHeld, &[(1, &[2, 3])], ShardTask::NotHeld);
    check(ShardTask::NotHeld, &[(1, &[2, 3, 4]), (2, &[1, 2, 3])], ShardTask::Receive);
    check(ShardTask::Maintain(1), &[(1, &[1, 2, 3]), (2, &[1, 2, 4])], ShardTask::Maintain(2));
    check(ShardTask::Maintain(1), &[(1, &[1, 2, 3]), (2, &[2, 3, 4])], ShardTask::Maintain(1));
    check(ShardTask::Maintain(1), &[(2, &[2, 3, 4])], ShardTask::Remove);
    check(ShardTask::Maintain(1), &[(2, &[2, 3, 4]), (3, &[1, 2, 3])], ShardTask::Receive);
    check(
        ShardTask::Maintain(1),
        &[(1, &[1, 2, 3]), (2, &[2, 3, 4]), (3, &[1, 2, 3])],
        ShardTask::Maintain(1),
    );
    check(ShardTask::Receive, &[(1, &[2, 3, 4]), (2, &[1, 2, 3]), (3, &[1, 2, 4])], ShardTask::Receive);
    check(ShardTask::NotHeld, &[(1, &[1, 2, 3]), (2, &[2, 3, 4])], ShardTask::Maintain(1));
    check(ShardTask::Recover(1), &[(1, &[1, 2, 3]), (2, &[1, 2, 4])], ShardTask::Recover(2));
    check(ShardTask::Recover(1), &[(2, &[1])], ShardTask::Maintain(2));
    check(ShardTask::Remove, &[(3, &[1, 2, 3])], ShardTask::Remove);
}

#[test]
fn a_gained_shard_is_complete_once_compared_with_all_older_replicas() {
    let view = view(&[(1, &[2, 3, 4]), (2, &[1, 2, 3])]);
    let mut catch_up = CatchUp::new(ShardTask::NotHeld);
    assert!(catch_up.layout_changed(ME, &view));
    for peer in [2, 3, 4] {
        assert!(
            !catch_up.compared(with(peer, 5), ME, &view, None),
            "not everybody writes by the version yet"
        );
        assert!(!catch_up.compared(with(peer, 5), ME, &view, Some(6)), "it began before that");
    }
    assert!(!catch_up.compared(with(2, 6), ME, &view, Some(6)));
    assert!(!catch_up.compared(with(3, 6), ME, &view, Some(6)));
    assert!(!catch_up.compared(Counterpart { is_complete: false, ..with(4, 6) }, ME, &view, Some(6)));
    assert!(!catch_up.is_complete());
    assert!(catch_up.compared(with(4, 7), ME, &view, Some(6)));
    assert_eq!(catch_up.held, ShardTask::Maintain(2));
    assert!(catch_up.is_complete());
}

/// Regression: a gained shard waited for dead replicas for ever, even after the operator had skipped them.
#[test]
fn a_dead_source_is_left_out_if_the_others_hold_every_acknowledged_write() {
    let check = |dead: &[u8], may_miss_data: bool, compared: &[u8], expected: ShardTask| {
        let mut view = view(&[(1, &[2, 3, 4]), (2, &[1, 2, 3])]);
        let skip = Skipped { acked: 2, synced: if may_miss_data { 2 } else { 0 } };
        view.skipped = dead.iter().map(|id| (node(*id), skip)).collect();
        let mut catch_up = CatchUp::new(ShardTask::NotHeld);
        catch_up.layout_changed(ME, &view);
        for peer in compared {
            catch_up.compared(with(*peer, 6), ME, &view, Some(6));
        }
        assert_eq!(catch_up.held, expected, "{dead:?} are dead, {compared:?} were compared");
    };
    check(&[4], false, &[2, 3], ShardTask::Maintain(2));
    check(&[4], false, &[2], ShardTask::Receive);
    check(&[3, 4], false, &[2], ShardTask::Receive);
    check(&[3, 4], true, &[2], ShardTask::Maintain(2));
    check(&[2, 3, 4], true, &[], ShardTask::Maintain(2));
}

#[test]
fn a_replica_that_a_version_left_out_keeps_its_vote_and_compares_for_the_newest() {
    let back = view(&[(1, &[1, 2, 3]), (2, &[2, 3, 4]), (3, &[1, 2, 3])]);
    let mut catch_up = CatchUp::new(ShardTask::Maintain(1));
    assert!(!catch_up.layout_changed(ME, &back));
    assert!(catch_up.is_complete(), "reads by version 1 need it");
    assert_eq!(catch_up.gained_with(), Some(3));
    for peer in [2, 3] {
        assert!(!catch_up.compared(with(peer, 6), ME, &back, Some(6)));
    }
    assert!(catch_up.waits_for(node(4), ME, &back));
    assert!(catch_up.compared(with(4, 6), ME, &back, Some(6)));
    assert_eq!((catch_up.held, catch_up.gained_with()), (ShardTask::Maintain(3), None));
    // Had version 1 retired before that, the copy would lack what was written by version 2 alone.
    let mut late = CatchUp::new(ShardTask::Maintain(1));
    assert!(late.layout_changed(ME, &view(&[(2, &[2, 3, 4]), (3, &[1, 2, 3])])));
    assert!(!late.is_complete());
}

/// Of three replicas, two hold an acknowledged write. When the factor becomes 2, one of the two that are left may lack it, and a read asks
/// one of them.
#[test]
fn replicas_that_stay_compare_for_a_version_that_reads_fewer_of_them() {
    let fewer = ShardView { comparing_all: BTreeSet::from([2]), ..view(&[(1, &[1, 2, 3]), (2, &[1, 2])]) };
    let mut catch_up = CatchUp::new(ShardTask::Maintain(1));
    assert!(!catch_up.layout_changed(ME, &fewer));
    assert_eq!(
        (catch_up.held, catch_up.gained_with()),
        (ShardTask::Maintain(1), Some(2)),
        "reads by version 1 need it"
    );
    assert!(!catch_up.compared(with(2, 6), ME, &fewer, Some(6)));
    assert!(catch_up.waits_for(node(3), ME, &fewer));
    assert!(catch_up.compared(with(3, 6), ME, &fewer, Some(6)));
    assert_eq!((catch_up.held, catch_up.gained_with()), (ShardTask::Maintain(2), None));
    // With the dead third one left out, the two hold every acknowledged write together.
    let skip = Skipped { acked: 2, synced: 0 };
    let dead = ShardView { skipped: BTreeMap::from([(node(3), skip)]), ..fewer };
    let mut catch_up = CatchUp::new(ShardTask::Maintain(1));
    catch_up.layout_changed(ME, &dead);
    assert!(catch_up.compared(with(2, 6), ME, &dead, Some(6)));
    assert_eq!(catch_up.held, ShardTask::Maintain(2));
}

#[test]
fn a_replica_that_lost_data_compares_with_every_other_one() {
    let view = view(&[(1, &[1, 2, 3])]);
    let mut catch_up = CatchUp::new(ShardTask::Maintain(1));
    catch_up.layout_changed(ME, &view);
    assert!(catch_up.forget(ME, &view, 10));
    assert_eq!(catch_up.held, ShardTask::Recover(1));
    catch_up.compared(with(2, 9), ME, &view, Some(0));
    catch_up.compared(with(3, 10), ME, &view, Some(0));
    assert!(!catch_up.is_complete(), "the comparison with node 2 began before the loss was known");
    catch_up.compared(with(2, 11), ME, &view, Some(0));
    assert!(catch_up.is_complete());
}

#[test]
fn an_operator_may_end_the_wait() {
    let view = view(&[(1, &[1, 2, 3])]);
    let mut catch_up = CatchUp::new(ShardTask::Maintain(1));
    catch_up.layout_changed(ME, &view);
    catch_up.forget(ME, &view, 10);
    assert!(catch_up.stop_waiting(ME, &view));
    assert!(catch_up.is_complete());
}
