use super::*;
use std::collections::BTreeMap;
use troupe_control::layout::Skipped;
use troupe_shard::SyncState;

fn node(id: u8) -> NodeId {
    NodeId([id; 32])
}

const ME: NodeId = NodeId([1; 32]);

fn view(sets: &[(u64, &[u8])]) -> ShardView {
    let set =
        |(version, nodes): &(u64, &[u8])| (*version, nodes.iter().map(|id| node(*id)).collect());
    ShardView {
        sets: sets.iter().map(set).collect(),
        ..ShardView::default()
    }
}

fn with(peer: u8, began: u64) -> Counterpart {
    Counterpart {
        peer: node(peer),
        is_in_sync: true,
        is_recovering: false,
        began,
    }
}

fn doing(task: ShardTask) -> CatchUp {
    CatchUp {
        task,
        has_row: task != ShardTask::NotHeld,
        ..CatchUp::new(None)
    }
}

const CAUGHT_UP: Option<Transition> = Some(Transition::CaughtUp(LossCount(0)));

fn check(task: ShardTask, sets: &[(u64, &[u8])], expected: ShardTask) {
    let mut catch_up = doing(task);
    catch_up.layout_changed(ME, &view(sets));
    assert_eq!(catch_up.task(), expected, "{task:?} under {sets:?}");
}

#[test]
fn the_task_follows_from_the_live_versions() {
    check(
        ShardTask::NotHeld,
        &[(1, &[1, 2, 3])],
        ShardTask::Maintain(1),
    );
    check(ShardTask::NotHeld, &[(1, &[2, 3])], ShardTask::NotHeld);
    check(
        ShardTask::NotHeld,
        &[(1, &[2, 3, 4]), (2, &[1, 2, 3])],
        ShardTask::Receive,
    );
    check(
        ShardTask::Maintain(1),
        &[(1, &[1, 2, 3]), (2, &[1, 2, 4])],
        ShardTask::Maintain(2),
    );
    check(
        ShardTask::Maintain(1),
        &[(1, &[1, 2, 3]), (2, &[2, 3, 4])],
        ShardTask::Maintain(1),
    );
    check(
        ShardTask::Maintain(1),
        &[(2, &[2, 3, 4])],
        ShardTask::Remove,
    );
    check(
        ShardTask::Maintain(1),
        &[(2, &[2, 3, 4]), (3, &[1, 2, 3])],
        ShardTask::Receive,
    );
    check(
        ShardTask::Maintain(1),
        &[(1, &[1, 2, 3]), (2, &[2, 3, 4]), (3, &[1, 2, 3])],
        ShardTask::Maintain(1),
    );
    check(
        ShardTask::Receive,
        &[(1, &[2, 3, 4]), (2, &[1, 2, 3]), (3, &[1, 2, 4])],
        ShardTask::Receive,
    );
    check(
        ShardTask::NotHeld,
        &[(1, &[1, 2, 3]), (2, &[2, 3, 4])],
        ShardTask::Maintain(1),
    );
    check(
        ShardTask::Recover(1),
        &[(1, &[1, 2, 3]), (2, &[1, 2, 4])],
        ShardTask::Recover(2),
    );
    check(ShardTask::Recover(1), &[(2, &[1])], ShardTask::Maintain(2));
    check(ShardTask::Remove, &[(3, &[1, 2, 3])], ShardTask::Remove);
}

#[test]
fn a_gained_shard_is_complete_once_compared_with_all_older_replicas() {
    let view = view(&[(1, &[2, 3, 4]), (2, &[1, 2, 3])]);
    let mut catch_up = doing(ShardTask::NotHeld);
    assert_eq!(catch_up.layout_changed(ME, &view), Some(Transition::Gained));
    for peer in [2, 3, 4] {
        assert_eq!(
            catch_up.compared(with(peer, 5), ME, &view, None),
            None,
            "not everybody writes by the version yet"
        );
        assert_eq!(
            catch_up.compared(with(peer, 5), ME, &view, Some(6)),
            None,
            "it began before that"
        );
    }
    assert_eq!(catch_up.compared(with(2, 6), ME, &view, Some(6)), None);
    assert_eq!(catch_up.compared(with(3, 6), ME, &view, Some(6)), None);
    assert_eq!(
        catch_up.compared(
            Counterpart {
                is_in_sync: false,
                ..with(4, 6)
            },
            ME,
            &view,
            Some(6)
        ),
        None
    );
    assert_eq!(catch_up.task(), ShardTask::Receive);
    assert_eq!(catch_up.compared(with(4, 7), ME, &view, Some(6)), CAUGHT_UP);
    assert_eq!(catch_up.task(), ShardTask::Maintain(2));
}

/// Regression: a gained shard waited for dead replicas for ever, even after the operator had
/// skipped them.
#[test]
fn a_dead_source_is_left_out_if_the_others_hold_every_acknowledged_write() {
    let check = |dead: &[u8], may_miss_data: bool, compared: &[u8], expected: ShardTask| {
        let mut view = view(&[(1, &[2, 3, 4]), (2, &[1, 2, 3])]);
        let skip = Skipped {
            acked: 2,
            synced: if may_miss_data { 2 } else { 0 },
        };
        view.skipped = dead.iter().map(|id| (node(*id), skip)).collect();
        let mut catch_up = doing(ShardTask::NotHeld);
        catch_up.layout_changed(ME, &view);
        for peer in compared {
            catch_up.compared(with(*peer, 6), ME, &view, Some(6));
        }
        assert_eq!(
            catch_up.task(),
            expected,
            "{dead:?} are dead, {compared:?} were compared"
        );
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
    let mut catch_up = doing(ShardTask::Maintain(1));
    assert_eq!(catch_up.layout_changed(ME, &back), None);
    assert_eq!(
        catch_up.task(),
        ShardTask::Maintain(1),
        "reads by version 1 need it"
    );
    assert_eq!(catch_up.target(), Some(3));
    for peer in [2, 3] {
        assert_eq!(catch_up.compared(with(peer, 6), ME, &back, Some(6)), None);
    }
    assert!(catch_up.waits_for(node(4), ME, &back));
    assert_eq!(catch_up.compared(with(4, 6), ME, &back, Some(6)), CAUGHT_UP);
    assert_eq!(
        (catch_up.task(), catch_up.target()),
        (ShardTask::Maintain(3), None)
    );
    // Had version 1 retired before that, the copy would lack what was written by version 2 alone.
    let mut late = doing(ShardTask::Maintain(1));
    assert_eq!(
        late.layout_changed(ME, &view(&[(2, &[2, 3, 4]), (3, &[1, 2, 3])])),
        Some(Transition::Gained)
    );
    assert_eq!(late.task(), ShardTask::Receive);
}

/// Of three replicas, two hold an acknowledged write. When the factor becomes 2, one of the two
/// that are left may lack it, and a read asks one of them.
#[test]
fn replicas_that_stay_compare_for_a_version_that_reads_fewer_of_them() {
    let fewer = ShardView {
        comparing_all: BTreeSet::from([2]),
        ..view(&[(1, &[1, 2, 3]), (2, &[1, 2])])
    };
    let mut catch_up = doing(ShardTask::Maintain(1));
    assert_eq!(catch_up.layout_changed(ME, &fewer), None);
    assert_eq!(
        (catch_up.task(), catch_up.target()),
        (ShardTask::Maintain(1), Some(2)),
        "reads by version 1 need it"
    );
    assert_eq!(catch_up.compared(with(2, 6), ME, &fewer, Some(6)), None);
    assert!(catch_up.waits_for(node(3), ME, &fewer));
    assert_eq!(
        catch_up.compared(with(3, 6), ME, &fewer, Some(6)),
        CAUGHT_UP
    );
    assert_eq!(
        (catch_up.task(), catch_up.target()),
        (ShardTask::Maintain(2), None)
    );
    // With the dead third one left out, the two hold every acknowledged write together.
    let skip = Skipped {
        acked: 2,
        synced: 0,
    };
    let dead = ShardView {
        skipped: BTreeMap::from([(node(3), skip)]),
        ..fewer
    };
    let mut catch_up = doing(ShardTask::Maintain(1));
    catch_up.layout_changed(ME, &dead);
    assert_eq!(catch_up.compared(with(2, 6), ME, &dead, Some(6)), CAUGHT_UP);
    assert_eq!(catch_up.task(), ShardTask::Maintain(2));
}

/// A shard that has just lost data, and its progress, which learned of that at moment 10.
fn recovering(view: &ShardView) -> (SyncState, CatchUp) {
    let mut shard = SyncState::new(ShardState::Live);
    let mut catch_up = CatchUp::new(Some(shard.status()));
    catch_up.layout_changed(ME, view);
    shard.apply(Transition::DataLost);
    assert!(catch_up.restart_after_loss(shard.status(), 10));
    assert_eq!(catch_up.task(), ShardTask::Recover(1));
    (shard, catch_up)
}

#[test]
fn a_replica_that_lost_data_compares_with_every_other_one() {
    let view = view(&[(1, &[1, 2, 3])]);
    let (mut shard, mut catch_up) = recovering(&view);
    catch_up.compared(with(2, 9), ME, &view, Some(0));
    let early = catch_up.compared(with(3, 10), ME, &view, Some(0));
    assert_eq!(
        early, None,
        "the comparison with node 2 began before the loss was known"
    );
    let done = catch_up.compared(with(2, 11), ME, &view, Some(0)).unwrap();
    assert!(
        !catch_up.restart_after_loss(shard.status(), 12),
        "the shard still publishes the same loss"
    );
    shard.apply(done);
    assert!(shard.status().may_vote());
}

#[test]
fn a_second_loss_invalidates_the_comparisons_so_far() {
    let view = view(&[(1, &[1, 2, 3])]);
    let (mut shard, mut catch_up) = recovering(&view);
    catch_up.compared(with(2, 11), ME, &view, Some(0));
    shard.lose_clock();
    assert!(catch_up.restart_after_loss(shard.status(), 12));
    assert_eq!(catch_up.compared(with(3, 13), ME, &view, Some(0)), None);
    shard.apply(catch_up.compared(with(2, 13), ME, &view, Some(0)).unwrap());
    assert!(shard.status().may_vote());
}

#[test]
fn an_operator_may_end_the_wait() {
    let view = view(&[(1, &[1, 2, 3])]);
    let (mut shard, mut catch_up) = recovering(&view);
    assert_eq!(catch_up.end_if_accepted(shard.status(), ME, &view), None);
    shard.apply(Transition::LossAccepted);
    assert!(
        catch_up
            .end_if_accepted(shard.status(), ME, &view)
            .is_some()
    );
    assert_eq!(catch_up.task(), ShardTask::Maintain(1));
}

/// A gained shard with its progress, and the transitions on their way from one to the other.
#[derive(Clone)]
struct Race {
    shard: SyncState,
    catch_up: CatchUp,
    in_flight: Vec<Transition>,
    moment: u64,
    /// The peers whose data the shard has merged since its last loss.
    merged: BTreeSet<u8>,
    is_accepted: bool,
}

impl Race {
    const FOLLOW: usize = 0;
    const DELIVER: usize = 1;
    const COMPARE: [usize; 2] = [2, 3];
    const STEPS: usize = 7;

    fn step(&mut self, step: usize, view: &ShardView) {
        self.moment += 1;
        let before = self.shard.status();
        match step {
            Race::FOLLOW => {
                self.catch_up.restart_after_loss(before, self.moment);
                self.in_flight
                    .extend(self.catch_up.end_if_accepted(before, ME, view));
            }
            Race::DELIVER if self.in_flight.is_empty() => {}
            Race::DELIVER => self.shard.apply(self.in_flight.remove(0)),
            2 | 3 => {
                let peer = u8::try_from(step).unwrap();
                self.merged.insert(peer);
                self.in_flight.extend(self.catch_up.compared(
                    with(peer, self.moment),
                    ME,
                    view,
                    Some(0),
                ));
            }
            4 => self.shard.lose_clock(),
            5 => self.shard.apply(Transition::DataLost),
            _ => {
                self.is_accepted |= before.is_recovering();
                self.shard.apply(Transition::LossAccepted);
            }
        }
        let after = self.shard.status();
        if after.losses != before.losses {
            self.merged = BTreeSet::new();
            self.is_accepted = false;
        }
        let has_gained_its_vote = after.may_vote() && !before.may_vote();
        assert!(
            !has_gained_its_vote || self.is_accepted || self.merged.len() == 2,
            "step {step} from {before:?}"
        );
    }

    fn explore(&self, depth: usize, view: &ShardView) {
        let mut settled = self.clone();
        for _ in 0..2 {
            for step in [Race::FOLLOW].into_iter().chain(Race::COMPARE) {
                settled.step(step, view);
            }
            while !settled.in_flight.is_empty() {
                settled.step(Race::DELIVER, view);
            }
        }
        assert!(
            settled.shard.status().may_vote(),
            "stuck in {:?}",
            settled.shard
        );
        assert_eq!(settled.catch_up.task(), ShardTask::Maintain(2));
        for step in (0..Race::STEPS).filter(|_| depth > 0) {
            let mut next = self.clone();
            next.step(step, view);
            next.explore(depth - 1, view);
        }
    }
}

#[test]
fn in_every_interleaving_a_shard_votes_only_after_comparisons_that_follow_its_last_loss() {
    let view = view(&[(1, &[2, 3]), (2, &[1, 2, 3])]);
    let mut catch_up = CatchUp::new(None);
    let in_flight = catch_up.layout_changed(ME, &view).into_iter().collect();
    let shard = SyncState::new(ShardState::Live);
    Race {
        shard,
        catch_up,
        in_flight,
        moment: 0,
        merged: BTreeSet::new(),
        is_accepted: false,
    }
    .explore(6, &view);
}

#[test]
fn a_replica_waits_only_for_its_sources_that_it_has_not_been_compared_with() {
    let view = view(&[(1, &[2, 3]), (2, &[1, 2])]);
    let mut catch_up = doing(ShardTask::NotHeld);
    catch_up.layout_changed(ME, &view);
    catch_up.compared(with(2, 1), ME, &view, Some(1));
    assert_eq!(
        [2, 3, 4].map(|peer| catch_up.waits_for(node(peer), ME, &view)),
        [false, true, false]
    );
}

/// Its row says that it is being received, and nothing else would correct that.
#[test]
fn a_removed_shard_that_comes_back_with_the_oldest_version_is_told_that_it_is_complete() {
    let mut catch_up = doing(ShardTask::NotHeld);
    assert_eq!(catch_up.layout_changed(ME, &view(&[(1, &[1, 2])])), None);
    assert_eq!(catch_up.layout_changed(ME, &view(&[(2, &[2, 3])])), None);
    catch_up.removed(SyncState::new(ShardState::Receiving).status());
    assert_eq!(
        catch_up.layout_changed(ME, &view(&[(3, &[1, 2])])),
        CAUGHT_UP
    );
}

/// A replica that a salvage has marked, as it is opened.
fn clockless() -> (SyncState, CatchUp) {
    let mut shard = SyncState::new(ShardState::Live);
    shard.lose_clock();
    let catch_up = CatchUp::new(Some(shard.status()));
    (shard, catch_up)
}

#[test]
fn a_clockless_replica_without_a_source_waits_for_an_operator_through_layout_changes() {
    let stays = [view(&[(1, &[1])]), view(&[(1, &[1]), (2, &[1, 2, 3])])];
    // The node starts with an outdated layout, in which it still gains the shard.
    let has_gained = [view(&[(1, &[2]), (2, &[1])]), view(&[(2, &[1])])];

    for views in [stays, has_gained] {
        let (mut shard, mut catch_up) = clockless();
        for view in &views {
            assert_eq!(catch_up.layout_changed(ME, view), None);
            assert_eq!(catch_up.end_if_accepted(shard.status(), ME, view), None);
        }

        shard.apply(Transition::LossAccepted);
        assert_eq!(
            catch_up.end_if_accepted(shard.status(), ME, &views[1]),
            Some(Transition::CaughtUp(shard.status().losses))
        );
    }
}

#[test]
fn a_clockless_replica_that_gains_a_shard_alone_fetches_it_from_the_older_replica() {
    let view = view(&[(1, &[2]), (2, &[1])]);
    let (mut shard, mut catch_up) = clockless();
    catch_up.layout_changed(ME, &view);

    assert_eq!(
        catch_up.clone().compared(with(2, 5), ME, &view, Some(1)),
        Some(Transition::CaughtUp(shard.status().losses))
    );

    shard.apply(Transition::LossAccepted);
    assert_eq!(
        catch_up.end_if_accepted(shard.status(), ME, &view),
        Some(Transition::Gained),
        "accepting the loss does not replace the fetch"
    );
}

#[test]
fn a_sole_replica_that_is_only_recovering_becomes_complete_at_once() {
    let shard = SyncState::new(ShardState::Recovering);
    let mut catch_up = CatchUp::new(Some(shard.status()));
    assert_eq!(catch_up.layout_changed(ME, &view(&[(1, &[1])])), CAUGHT_UP);
}

#[test]
fn only_a_clockless_replica_with_enough_peers_in_sync_stops_waiting_for_recovering_peers() {
    // Each peer is in sync (`s`), recovering (`r`), or has not verified its data yet (`v`).
    let is_exhausted = |is_clockless: bool, peers: &str| {
        let nodes: Vec<u8> = (1..).take(peers.len() + 1).collect();
        let view = view(&[(1, &nodes)]);
        let mut catch_up = match is_clockless {
            true => clockless().1,
            false => recovering(&view).1,
        };
        catch_up.layout_changed(ME, &view);
        for (peer, state) in (2..).zip(peers.chars()) {
            let with = Counterpart {
                is_in_sync: state == 's',
                is_recovering: state == 'r',
                ..with(peer, 11)
            };
            assert_eq!(catch_up.compared(with, ME, &view, Some(0)), None);
        }
        catch_up.exhausted(ME, &view).is_some()
    };

    for peers in ["sr", "rs", "ssrr"] {
        assert!(is_exhausted(true, peers), "{peers}");
        assert!(!is_exhausted(false, peers), "{peers}");
    }
    for peers in ["", "r", "rr", "sv", "srv", "srrr"] {
        assert!(!is_exhausted(true, peers), "{peers}");
    }
}
