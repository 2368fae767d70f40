use super::*;
use crate::FailureCause;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::COMMIT_GROUP_BYTES_MAX;

fn batch(
    order: u64,
    name: &'static str,
    shard: usize,
    fence: u64,
    grows: bool,
) -> Batch<&'static str> {
    let owner = Owner::Shard(ShardIndex::new(shard).unwrap());
    let fence = (0..fence).fold(Fence::first(7), |fence, _| fence.raised());
    Batch {
        owner,
        fence,
        order,
        grows,
        bytes: 1,
        writes: Vec::new(),
        payload: name,
    }
}

fn put(order: u64, name: &'static str, shard: usize, fence: u64) -> Batch<&'static str> {
    batch(order, name, shard, fence, true)
}

fn delete(order: u64, name: &'static str, shard: usize, fence: u64) -> Batch<&'static str> {
    batch(order, name, shard, fence, false)
}

fn kept(batch: Batch<&'static str>) -> Effect<&'static str> {
    Effect::Answer(batch, Ok(()))
}

fn full(batch: Batch<&'static str>) -> Effect<&'static str> {
    Effect::Answer(batch, Err(PersistError::Full(CommitError::DiskFull)))
}

fn fenced(batch: Batch<&'static str>) -> Effect<&'static str> {
    Effect::Answer(batch, Err(PersistError::Fenced))
}

fn failed(group: Vec<Batch<&'static str>>) -> Event<&'static str> {
    Event::Committed {
        group,
        result: Err(CommitError::DiskFull),
    }
}

fn done(group: Vec<Batch<&'static str>>) -> Event<&'static str> {
    Event::Committed {
        group,
        result: Ok(()),
    }
}

/// A committer with these batches queued, at 0 ms.
fn queued(batches: &[Batch<&'static str>]) -> CommitterCore<&'static str> {
    let mut core = CommitterCore::default();
    for batch in batches {
        core.step(0, Event::Arrived(batch.clone()));
    }
    core
}

#[track_caller]
fn check(
    core: &mut CommitterCore<&'static str>,
    now_ms: u64,
    event: Event<&'static str>,
    effects: &[Effect<&'static str>],
) {
    assert_eq!(core.step(now_ms, event), effects);
}

#[test]
fn everything_that_queued_up_is_one_group_and_is_answered_after_it() {
    let mut core = CommitterCore::default();
    let a = put(1, "a", 1, 0);
    let b = delete(2, "b", 2, 0);
    check(
        &mut core,
        0,
        Event::Arrived(a.clone()),
        &[Effect::ScheduleFlush],
    );
    check(&mut core, 0, Event::Arrived(b.clone()), &[]);
    check(
        &mut core,
        0,
        Event::Flush,
        &[Effect::Commit(vec![a.clone(), b.clone()])],
    );
    check(
        &mut core,
        0,
        done(vec![a.clone(), b.clone()]),
        &[kept(a.clone()), kept(b)],
    );
    check(&mut core, 0, Event::Flush, &[]);
    check(&mut core, 0, Event::Arrived(a), &[Effect::ScheduleFlush]);
}

/// Regression: groups were formed as soon as enough batches had arrived, so a small write at the
/// end of the mailbox waited for all large ones before it.
#[test]
fn a_group_is_committed_only_after_the_mailbox_is_drained() {
    let large = |order, name, shard| Batch {
        bytes: COMMIT_GROUP_BYTES_MAX,
        ..put(order, name, shard, 0)
    };
    let a = large(1, "a", 1);
    let b = large(2, "b", 2);
    let c = large(3, "c", 3);
    let mut core = CommitterCore::default();
    check(
        &mut core,
        0,
        Event::Arrived(a.clone()),
        &[Effect::ScheduleFlush],
    );
    check(&mut core, 0, Event::Arrived(b.clone()), &[]);
    check(&mut core, 0, Event::Arrived(c.clone()), &[]);
    check(
        &mut core,
        0,
        Event::Flush,
        &[Effect::Commit(vec![a.clone(), b.clone()])],
    );
    check(
        &mut core,
        0,
        done(vec![a.clone(), b.clone()]),
        &[kept(a), kept(b), Effect::ScheduleFlush],
    );
    let small = put(4, "small", 4, 0);
    check(&mut core, 0, Event::Arrived(small.clone()), &[]);
    assert!(!core.is_idle());
    check(
        &mut core,
        0,
        Event::Flush,
        &[Effect::Commit(vec![c.clone(), small.clone()])],
    );
    check(
        &mut core,
        0,
        done(vec![c.clone(), small.clone()]),
        &[kept(c), kept(small)],
    );
    assert!(core.is_idle());
}

#[test]
fn on_a_full_disk_deletions_are_retried_without_the_growing_batches() {
    let grow = put(2, "grow", 1, 0);
    let shrink = delete(3, "shrink", 2, 0);
    let mut core = queued(&[grow.clone(), shrink.clone()]);
    let group = vec![grow.clone(), shrink.clone()];
    check(&mut core, 0, Event::Flush, &[Effect::Commit(group.clone())]);
    check(
        &mut core,
        0,
        failed(group),
        &[Effect::Commit(vec![shrink.clone()])],
    );
    check(
        &mut core,
        0,
        done(vec![shrink.clone()]),
        &[kept(shrink), Effect::EndEpoch, full(grow)],
    );
}

#[test]
fn batches_after_a_refused_one_are_refused_until_the_shard_raises_its_fence() {
    let before = delete(1, "before", 1, 4);
    let grow = put(2, "grow", 1, 4);
    let after = delete(3, "after", 1, 4);
    let mut core = queued(&[before.clone(), grow.clone(), after.clone()]);
    let group = vec![before.clone(), grow.clone(), after.clone()];
    check(&mut core, 0, Event::Flush, &[Effect::Commit(group.clone())]);
    check(
        &mut core,
        0,
        failed(group),
        &[Effect::Commit(vec![before.clone()])],
    );
    check(
        &mut core,
        0,
        done(vec![before.clone()]),
        &[kept(before), Effect::EndEpoch, full(grow), fenced(after)],
    );

    let late = delete(4, "late", 1, 4);
    let raised = delete(5, "raised", 1, 5);
    let other = delete(6, "other", 2, 4);
    check(
        &mut core,
        0,
        Event::Arrived(late.clone()),
        &[Effect::ScheduleFlush],
    );
    check(&mut core, 0, Event::Arrived(raised.clone()), &[]);
    check(&mut core, 0, Event::Arrived(other.clone()), &[]);
    check(
        &mut core,
        0,
        Event::Flush,
        &[Effect::Commit(vec![raised.clone(), other.clone()])],
    );
    check(
        &mut core,
        0,
        done(vec![raised.clone(), other.clone()]),
        &[kept(raised), kept(other), Effect::EndEpoch, fenced(late)],
    );
}

#[test]
fn a_full_committer_refuses_growing_batches_and_probes_once_a_second() {
    let first = put(1, "first", 1, 0);
    let second = put(2, "second", 2, 0);
    let third = put(3, "third", 3, 0);
    let mut core = queued(std::slice::from_ref(&first));
    check(
        &mut core,
        10,
        Event::Flush,
        &[Effect::Commit(vec![first.clone()])],
    );
    check(
        &mut core,
        10,
        failed(vec![first.clone()]),
        &[Effect::EndEpoch, full(first)],
    );
    check(
        &mut core,
        20,
        Event::Arrived(second.clone()),
        &[Effect::ScheduleFlush],
    );
    check(
        &mut core,
        20,
        Event::Flush,
        &[Effect::EndEpoch, full(second.clone())],
    );

    let probe_at_ms = 10 + FULL_PROBE_INTERVAL_MS;
    check(
        &mut core,
        probe_at_ms,
        Event::Arrived(third.clone()),
        &[Effect::ScheduleFlush],
    );
    check(
        &mut core,
        probe_at_ms,
        Event::Flush,
        &[Effect::Commit(vec![third.clone()])],
    );
    check(
        &mut core,
        probe_at_ms,
        done(vec![third.clone()]),
        &[kept(third)],
    );

    let again = Batch {
        fence: second.fence.raised(),
        order: 4,
        ..second
    };
    check(
        &mut core,
        probe_at_ms,
        Event::Arrived(again.clone()),
        &[Effect::ScheduleFlush],
    );
    check(
        &mut core,
        probe_at_ms,
        Event::Flush,
        &[Effect::Commit(vec![again])],
    );
}

#[test]
fn a_deletion_that_succeeds_does_not_end_the_shortage() {
    let grow = put(2, "grow", 1, 0);
    let shrink = delete(3, "shrink", 2, 0);
    let mut core = queued(std::slice::from_ref(&grow));
    core.step(0, Event::Flush);
    core.step(0, failed(vec![grow]));
    core.step(0, Event::Arrived(shrink.clone()));
    check(
        &mut core,
        0,
        Event::Flush,
        &[Effect::Commit(vec![shrink.clone()])],
    );
    check(&mut core, 0, done(vec![shrink.clone()]), &[kept(shrink)]);
    let grow = put(4, "grow", 1, 1);
    core.step(0, Event::Arrived(grow.clone()));
    check(&mut core, 0, Event::Flush, &[Effect::EndEpoch, full(grow)]);
}

#[test]
fn deletions_that_do_not_fit_together_are_retried_in_smaller_groups() {
    let [a, b, c] = [
        delete(1, "a", 1, 0),
        delete(2, "b", 2, 0),
        delete(3, "c", 1, 0),
    ];
    let mut core = queued(&[a.clone(), b.clone(), c.clone()]);
    let group = vec![a.clone(), b.clone(), c.clone()];
    check(&mut core, 0, Event::Flush, &[Effect::Commit(group.clone())]);
    check(
        &mut core,
        0,
        failed(group),
        &[Effect::Commit(vec![a.clone()])],
    );
    let rest = vec![b.clone(), c.clone()];
    check(
        &mut core,
        0,
        done(vec![a.clone()]),
        &[kept(a), Effect::Commit(rest.clone())],
    );
    check(
        &mut core,
        0,
        failed(rest),
        &[Effect::Commit(vec![b.clone()])],
    );
    check(
        &mut core,
        0,
        failed(vec![b.clone()]),
        &[Effect::Commit(vec![c.clone()])],
    );
    check(
        &mut core,
        0,
        done(vec![c.clone()]),
        &[kept(c), Effect::EndEpoch, full(b)],
    );
}

#[test]
fn after_a_fatal_failure_no_write_is_accepted() {
    let a = put(1, "a", 1, 0);
    let b = delete(2, "b", 2, 7);
    let mut core = queued(std::slice::from_ref(&a));
    check(
        &mut core,
        0,
        Event::Flush,
        &[Effect::Commit(vec![a.clone()])],
    );
    check(
        &mut core,
        0,
        Event::Arrived(b.clone()),
        &[Effect::ScheduleFlush],
    );
    let eio = Failure::from(FailureCause::Io(std::io::Error::other("EIO")));
    let broken = |batch| Effect::Answer(batch, Err(PersistError::Broken(eio.clone())));
    let result = Err(CommitError::Broken(eio.clone()));
    check(
        &mut core,
        0,
        Event::Committed {
            group: vec![a.clone()],
            result,
        },
        &[
            Effect::ReportBroken(eio.clone()),
            Effect::EndEpoch,
            broken(a),
        ],
    );
    check(
        &mut core,
        0,
        Event::Flush,
        &[Effect::EndEpoch, broken(b.clone())],
    );
    check(
        &mut core,
        0,
        Event::Arrived(b.clone()),
        &[Effect::ScheduleFlush],
    );
    check(&mut core, 0, Event::Flush, &[Effect::EndEpoch, broken(b)]);
}

/// A stopped shard's batch may still be in flight when its successor starts.
#[test]
fn a_recreated_shard_is_not_fenced_by_its_predecessors_batches() {
    let under = |fence, order, name| Batch {
        fence,
        ..delete(order, name, 1, 0)
    };
    let mut old = Fence::first(1);
    let mut core = CommitterCore::default();
    for order in 1..4 {
        let grow = Batch {
            grows: true,
            ..under(old, order, "grow")
        };
        let now_ms = order * FULL_PROBE_INTERVAL_MS;
        core.step(now_ms, Event::Arrived(grow.clone()));
        check(
            &mut core,
            now_ms,
            Event::Flush,
            &[Effect::Commit(vec![grow.clone()])],
        );
        core.step(now_ms, failed(vec![grow]));
        old = old.raised();
    }
    let fresh = under(Fence::first(2), 4, "fresh");
    let late = under(Fence::first(1), 5, "late");
    core.step(0, Event::Arrived(fresh.clone()));
    core.step(0, Event::Arrived(late.clone()));
    check(
        &mut core,
        0,
        Event::Flush,
        &[Effect::Commit(vec![fresh.clone()])],
    );
    check(
        &mut core,
        0,
        done(vec![fresh.clone()]),
        &[kept(fresh), Effect::EndEpoch, fenced(late)],
    );
}

#[test]
fn the_first_refusal_of_the_newest_fence_decides_which_batches_are_fenced_off() {
    let mut core = CommitterCore::default();
    // Each line: the order and fence of a refused batch, and the batches on either side of the
    // limit after it.
    for ((order, fence), admitted, fenced) in [
        ((5, 0), (4, 0), (6, 0)),
        ((3, 0), (2, 0), (4, 0)),
        ((8, 1), (7, 1), (1, 0)),
        ((2, 0), (7, 1), (1, 0)),
        ((9, 1), (7, 1), (9, 1)),
    ] {
        core.refuse(put(order, "refused", 1, fence), PersistError::Fenced);
        let is_fenced = |(order, fence)| core.is_fenced(&put(order, "other", 1, fence));
        assert_eq!(
            [admitted, fenced].map(is_fenced),
            [false, true],
            "after {order} under {fence}"
        );
    }
}

mod queue {
    use super::super::*;
    use crate::committer::Fence;
    use troupe_base::ids::ShardIndex;
    use troupe_base::limits::{COMMIT_GROUP_BATCHES_MAX, COMMIT_GROUP_BYTES_MAX};

    fn batch(order: u64, shard: usize, bytes: usize) -> Batch<()> {
        let owner = Owner::Shard(ShardIndex::new(shard).unwrap());
        Batch {
            owner,
            fence: Fence::first(0),
            order,
            grows: true,
            bytes,
            writes: Vec::new(),
            payload: (),
        }
    }

    /// Checks the groups, as indices, that batches of these shards and sizes form.
    fn check(batches: &[(usize, usize)], groups: &[&[u64]]) {
        let mut queue = BatchQueue::default();
        for (order, &(shard, bytes)) in (0..).zip(batches) {
            queue.push(batch(order, shard, bytes));
        }
        for group in groups {
            let taken: Vec<_> = queue.take_group().iter().map(|batch| batch.order).collect();
            assert_eq!(taken, *group, "of {groups:?}");
        }
        assert!(queue.is_empty() && queue.take_group().is_empty());
    }

    const LARGE: usize = COMMIT_GROUP_BYTES_MAX;

    #[test]
    fn batches_that_fit_form_one_group() {
        check(&[(1, 10), (2, 20), (1, 30)], &[&[0, 1, 2]]);
        check(&[(1, 10 * LARGE), (2, LARGE)], &[&[0, 1]]);
    }

    #[test]
    fn small_batches_overtake_large_ones_of_other_shards() {
        check(
            &[(1, LARGE), (2, LARGE), (3, LARGE), (4, 1), (5, 2)],
            &[&[0, 3, 4], &[1, 2]],
        );
    }

    #[test]
    fn batches_of_one_shard_keep_their_order() {
        check(
            &[(1, LARGE), (2, LARGE), (2, 1), (3, LARGE), (3, 1)],
            &[&[0, 1], &[2, 3], &[4]],
        );
        check(
            &[(1, LARGE), (1, 1), (2, LARGE), (2, 1)],
            &[&[0, 1], &[2, 3]],
        );
    }

    #[test]
    fn the_oldest_batch_is_always_taken_however_many_small_ones_come() {
        let mut queue = BatchQueue::default();
        queue.push(batch(0, 1, 1));
        queue.push(batch(1, 2, LARGE));
        for round in 0..3_u64 {
            for n in 0..2 * COMMIT_GROUP_BATCHES_MAX {
                queue.push(batch(10_000 * (round + 1) + n as u64, 3 + n % 500, 1));
            }
            let group = queue.take_group();
            assert_eq!(group.len(), COMMIT_GROUP_BATCHES_MAX);
            assert!(group.is_sorted_by_key(|batch| batch.order));
            assert_eq!(
                group.iter().any(|batch| batch.bytes == LARGE),
                round == 1,
                "in its turn"
            );
        }
    }
}
