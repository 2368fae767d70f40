use super::*;
use crate::clock::WallMs;
use crate::ids::NodeId;
use crate::limits::{
    CLOCK_CORRECTION_MS_MAX, CLOCK_JUMP_MS_MIN, CLOCK_START_GAP_MS_MAX, CLOCK_UNTRUSTED_MS,
    PEER_CLOCK_BACKWARD_STEP_MS, PEER_CLOCK_DELAY_MS_MAX,
};
use proptest::prelude::*;

/// The true time when the monotonic clock shows zero.
const START: u64 = 1_800_000_000_000;
const DAY: i64 = 24 * 60 * 60 * 1000;

/// The reading of a node whose wall clock is `wrong_ms` ahead of the true time.
fn reading(monotonic_ms: u64, wrong_ms: i64) -> ClockReading {
    ClockReading {
        wall: WallMs((START + monotonic_ms).saturating_add_signed(wrong_ms)),
        monotonic_ms,
    }
}

/// The report of a peer that trusts its clock.
fn trusted(monotonic_ms: u64, wrong_ms: i64) -> ClockReport {
    ClockReport {
        wall: reading(monotonic_ms, wrong_ms).wall,
        untrusted_ms: 0,
        monotonic_ms,
    }
}

/// The report of a right peer that has run on while this machine stood still for `missed_ms`.
fn ran_on(monotonic_ms: u64, missed_ms: i64) -> ClockReport {
    trusted(monotonic_ms.saturating_add_signed(missed_ms), 0)
}

/// The report of a peer whose clock was right, and has just jumped.
fn jumped(monotonic_ms: u64, wrong_ms: i64) -> ClockReport {
    ClockCore::new(reading(0, 0))
        .estimate()
        .own_report(reading(monotonic_ms, wrong_ms))
}

fn peer(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn source(peer: NodeId, transit_ms: u64) -> ReportSource {
    ReportSource {
        peer,
        boot: 0,
        transit_ms,
    }
}

/// A report that took no time.
fn report(core: &mut ClockCore, now: ClockReading, peer: NodeId, report: ClockReport) {
    core.report(now, source(peer, 0), report);
}

/// A node whose clock is wrong by `own`, with peers whose clocks are wrong by so much, or unknown.
fn node(own: i64, peers: &[Option<i64>]) -> ClockCore {
    let mut core = ClockCore::new(reading(0, own));
    core.set_peers((0..).zip(peers).map(|(number, _)| peer(number)));
    for (number, wrong) in (0..).zip(peers) {
        wrong.inspect(|wrong| report(&mut core, reading(0, own), peer(number), trusted(0, *wrong)));
    }
    core
}

const UNKNOWN: i64 = i64::MAX;

/// In place of the time of deletion, if nothing is deleted.
const NEVER: i64 = i64::MIN;

/// How wrong the times are by which values are hidden, times to live begin, and values are deleted.
fn errors(core: &ClockCore, now: ClockReading) -> [i64; 3] {
    let time = core.estimate().at(now);
    let error = |time: WallMs| time.0.cast_signed() - (START + now.monotonic_ms).cast_signed();
    [
        error(time.earliest),
        time.latest.map_or(UNKNOWN, error),
        if time.deletes_upto == WallMs(0) {
            NEVER
        } else {
            error(time.deletes_upto)
        },
    ]
}

#[test]
fn a_single_node_that_starts_far_ahead_deletes_by_its_last_time_for_an_hour_or_until_it_is_confirmed()
 {
    let started = |ahead: i64, peers: &[Option<i64>]| {
        let mut core = node(ahead, peers);
        core.resume(
            reading(0, ahead),
            SavedTime {
                trusted: WallMs(START),
                ..SavedTime::default()
            },
        );
        core
    };
    let reboot = CLOCK_START_GAP_MS_MAX.cast_signed();
    assert_eq!(
        errors(&started(reboot, &[]), reading(500, reboot)),
        [reboot; 3]
    );

    let mut core = started(DAY, &[]);
    let almost = reading(CLOCK_UNTRUSTED_MS - 1, DAY);
    core.tick(almost);
    assert_eq!(errors(&core, almost), [DAY, DAY, 0]);
    assert_eq!(
        core.estimate().untrusted(almost).gap_ms,
        Some(DAY.cast_unsigned())
    );
    assert_eq!(
        errors(&core, reading(500, -DAY)),
        [0, UNKNOWN, NEVER],
        "a clock that is behind deletes nothing"
    );

    let mut restarted = node(DAY, &[]);
    restarted.resume(reading(0, DAY), core.to_save(almost));
    assert!(
        restarted
            .estimate()
            .untrusted(reading(0, DAY))
            .gap_ms
            .is_some()
    );
    restarted.tick(reading(1, DAY));
    assert_eq!(
        errors(&restarted, reading(1, DAY)),
        [DAY; 3],
        "the hour does not begin anew"
    );

    let mut confirmed = core.clone();
    confirmed.trust(almost);
    assert_eq!(errors(&confirmed, almost), [DAY; 3]);
    core.tick(reading(CLOCK_UNTRUSTED_MS, DAY));
    assert_eq!(errors(&core, reading(CLOCK_UNTRUSTED_MS, DAY)), [DAY; 3]);
}

/// The same node after a stop of `stopped_ms`, with a clock that is then wrong by `wrong_ms`. The
/// monotonic clock goes on.
fn restarted(saved: SavedTime, stopped_ms: u64, wrong_ms: i64) -> ClockCore {
    let mut core = ClockCore::new(reading(stopped_ms, wrong_ms));
    core.resume(reading(stopped_ms, wrong_ms), saved);
    core
}

#[test]
fn a_short_day_does_not_count_towards_the_hour_after_a_boot_a_year_ahead() {
    let morning_ms = DAY.cast_unsigned();
    let morning = restarted(node(0, &[]).to_save(reading(0, 0)), morning_ms, 0);

    let boot_ms = morning_ms + CLOCK_UNTRUSTED_MS - 1;
    let ahead = 365 * DAY;
    let core = restarted(morning.to_save(reading(boot_ms, 0)), boot_ms, ahead);
    let deletes_by = |after_ms| errors(&core, reading(boot_ms + after_ms, ahead))[2];
    assert_eq!(deletes_by(CLOCK_UNTRUSTED_MS - 1), -DAY);
    assert_eq!(deletes_by(CLOCK_UNTRUSTED_MS), ahead);
}

#[test]
fn a_restart_keeps_a_jump_untrusted_for_the_rest_of_its_hour() {
    for jump in [5000, DAY] {
        let mut core = node(0, &[]);
        core.tick(reading(0, jump));
        let saved = core.to_save(reading(9000, jump));
        assert!(saved.has_jumped_since(&core.to_save(reading(0, 0))));
        let mut core = restarted(saved, 9500, jump);
        assert_eq!(errors(&core, reading(9500, jump)), [jump, jump, -500]);
        core.tick(reading(CLOCK_UNTRUSTED_MS + 499, jump));
        assert_eq!(
            errors(&core, reading(CLOCK_UNTRUSTED_MS + 499, jump)),
            [jump, jump, -500]
        );
        core.tick(reading(CLOCK_UNTRUSTED_MS + 500, jump));
        assert_eq!(
            errors(&core, reading(CLOCK_UNTRUSTED_MS + 500, jump)),
            [jump; 3]
        );

        assert_eq!(
            errors(&restarted(saved, 9500, 0), reading(9500, 0)),
            [0; 3],
            "the clock was corrected"
        );
        let further = jump + 60_000;
        assert_eq!(
            errors(&restarted(saved, 9000, further), reading(9000, further))[2],
            0
        );
    }
}

#[test]
fn the_clock_of_a_member_counts_from_the_moment_in_which_it_gets_a_role() {
    let mut core = node(DAY, &[]);
    report(&mut core, reading(0, DAY), peer(0), trusted(0, 0));
    assert_eq!(errors(&core, reading(0, DAY)), [DAY; 3]);
    core.set_peers([peer(0), peer(1)]);
    assert_eq!(errors(&core, reading(0, DAY)), [0, DAY, 0]);
}

#[test]
fn a_node_that_was_off_for_long_trusts_its_clock_once_its_peers_confirm_it() {
    let later = DAY.cast_unsigned();
    let mut core = restarted(node(0, &[]).to_save(reading(0, 0)), later, 0);
    core.set_peers([peer(0), peer(1)]);
    for (number, deletes, untrusted_ms) in [(0, -DAY, DAY), (1, 0, 0)] {
        report(
            &mut core,
            reading(later, 0),
            peer(number),
            trusted(later, 0),
        );
        core.tick(reading(later, 0));
        assert_eq!(errors(&core, reading(later, 0)), [0, 0, deletes]);
        assert_eq!(
            core.estimate().own_report(reading(later, 0)).untrusted_ms,
            untrusted_ms
        );
    }
}

#[test]
fn a_peer_that_dies_while_it_distrusts_a_jump_holds_deletion_back_for_an_hour() {
    let mut core = node(DAY, &[None]);
    report(&mut core, reading(0, DAY), peer(0), jumped(0, DAY));
    for (at_ms, deletes) in [(CLOCK_UNTRUSTED_MS - 1, 0), (CLOCK_UNTRUSTED_MS, DAY)] {
        core.tick(reading(at_ms, DAY));
        assert_eq!(errors(&core, reading(at_ms, DAY)), [DAY, DAY, deletes]);
    }
}

#[test]
fn a_time_to_live_records_how_much_of_its_start_is_untrusted() {
    let untrusted = |core: &ClockCore, own| core.estimate().at(reading(5, own)).untrusted_ms;
    assert_eq!(untrusted(&node(0, &[]), -5000), 5000);
    assert_eq!(untrusted(&node(0, &[]), DAY), 0, "a leap leaves one time");
    assert_eq!(untrusted(&node(0, &[]), -DAY), 0);
    assert_eq!(
        untrusted(&node(0, &[Some(0), Some(0)]), DAY),
        0,
        "the jump is outvoted"
    );
    let mut of_two = node(0, &[None]);
    report(&mut of_two, reading(5, 0), peer(0), jumped(5, DAY));
    assert_eq!(untrusted(&of_two, 0), DAY.cast_unsigned());
}

#[test]
fn two_right_clocks_outvote_a_wrong_one() {
    let check = |own, peers: [i64; 2]| errors(&node(own, &peers.map(Some)), reading(500, own));
    assert_eq!(check(DAY, [0, 0]), [0, 0, 0]);
    assert_eq!(
        check(-DAY, [0, 0]),
        [0, 0, -DAY],
        "a node does not delete before its own clock agrees"
    );
    assert_eq!(check(0, [DAY, 0]), [0, 0, 0]);
    assert_eq!(check(0, [0, -DAY]), [0, 0, 0]);
}

#[test]
fn where_two_clocks_disagree_values_last_longer() {
    assert_eq!(
        errors(&node(0, &[Some(DAY), None]), reading(0, 0)),
        [0, DAY, 0]
    );
    assert_eq!(
        errors(&node(-DAY, &[Some(0)]), reading(0, -DAY)),
        [-DAY, 0, -DAY]
    );
}

#[test]
fn a_node_that_has_heard_no_majority_deletes_nothing() {
    let mut core = node(DAY, &[None, None]);
    report(&mut core, reading(0, DAY), peer(9), trusted(0, DAY));
    assert_eq!(core.estimate().at(reading(0, DAY)).deletes_upto, WallMs(0));
}

#[test]
fn a_leap_of_the_clock_is_taken_for_a_suspension_until_a_peer_is_heard() {
    let mut core = node(0, &[Some(0), Some(0)]);
    assert_eq!(errors(&core, reading(1, 5000)), [0, 5000, 0]);
    core.tick(reading(1, DAY));
    report(&mut core, reading(2, DAY), peer(0), trusted(2, 0));
    assert_eq!(
        errors(&core, reading(2, DAY)),
        [0, UNKNOWN, 0],
        "the report may have waited"
    );

    let mut slept = core.clone();
    report(&mut slept, reading(3, DAY), peer(0), ran_on(3, DAY));
    assert_eq!(errors(&slept, reading(3, DAY)), [DAY, DAY, 0]);

    let later_ms = 2 * CLOCK_UNTRUSTED_MS;
    core.tick(reading(later_ms, DAY));
    assert_eq!(errors(&core, reading(later_ms, DAY)), [0, UNKNOWN, 0]);
    report(
        &mut core,
        reading(later_ms, DAY),
        peer(0),
        trusted(later_ms, 0),
    );
    assert_eq!(errors(&core, reading(later_ms, DAY)), [0, 0, 0]);
    report(
        &mut core,
        reading(later_ms, 2 * DAY),
        peer(0),
        trusted(later_ms, 0),
    );
    assert_eq!(
        errors(&core, reading(later_ms, 2 * DAY))[1],
        UNKNOWN,
        "another leap starts another wait"
    );
}

#[test]
fn the_first_report_after_a_pause_of_both_clocks_raises_the_start_of_a_time_to_live() {
    for peers in [1, 2, 4] {
        let mut core = node(0, &vec![Some(0); usize::from(peers)]);
        let now = reading(5, 0);
        report(&mut core, now, peer(0), ran_on(5, DAY));
        assert_eq!(errors(&core, now), [0, DAY, 0]);
        assert_eq!(core.estimate().at(now).for_revocations(), Err(TimeUnknown));
        assert_eq!(core.estimate().pauses(), 1);

        for number in 1..peers {
            report(&mut core, now, peer(number), ran_on(5, DAY));
        }
        assert_eq!(errors(&core, now)[1], DAY);
        assert_eq!(core.estimate().pauses(), 1);
    }
}

#[test]
fn a_sleep_and_a_wrong_clock_of_a_peer_are_no_pause() {
    let known = source(peer(0), 0);
    let rebooted = ReportSource { boot: 1, ..known };
    for (slept, source, sent) in [
        (5000, known, ran_on(5, 5000)),
        (DAY, known, ran_on(5, DAY)),
        (0, known, jumped(5, DAY)),
        (0, known, trusted(5, DAY)),
        (0, rebooted, ran_on(5, DAY)),
    ] {
        let mut core = node(0, &[Some(0), Some(0)]);
        core.report(reading(5, slept), source, sent);
        assert_eq!(errors(&core, reading(5, slept))[1], slept);
        assert_eq!(core.estimate().pauses(), 0);
    }
}

#[test]
fn a_leap_of_the_peer_that_reveals_a_pause_does_not_lengthen_the_pause() {
    let mut core = node(0, &[Some(0), Some(0)]);
    report(&mut core, reading(0, 0), peer(0), jumped(20_000, DAY));
    assert_eq!(errors(&core, reading(0, 0)), [0, 20_000, 0]);
    assert_eq!(core.estimate().pauses(), 1);
}

/// What can happen to the one wrong clock among three.
#[derive(Clone, Copy, Debug)]
enum ClockEvent {
    /// It is set so far ahead of the true time.
    Set(i64),
    /// An operator confirms it.
    Trusted,
    Restart,
    /// So many milliseconds pass without a message.
    Silence(u64),
    /// Its node reports it.
    Gossip,
}

/// Checks after each event that a right node still knows the true time.
fn assert_outvoted(events: &[ClockEvent]) {
    let mut right = node(0, &[Some(0), Some(0)]);
    let mut wrong = node(0, &[Some(0), Some(0)]);
    let mut sender = source(peer(0), 0);
    let mut now_ms = 0;
    let mut wrong_ms = 0;

    for event in events {
        let shown = reading(now_ms, wrong_ms);
        match *event {
            ClockEvent::Set(ahead_ms) => wrong_ms = ahead_ms,
            ClockEvent::Trusted => wrong.trust(shown),
            ClockEvent::Restart => {
                wrong = restarted(wrong.to_save(shown), now_ms, wrong_ms);
                sender.boot += 1;
            }
            ClockEvent::Silence(ms) => now_ms += ms,
            ClockEvent::Gossip => {
                let sent = wrong.estimate().own_report(shown);
                right.report(reading(now_ms, 0), sender, sent);
            }
        }
        wrong.tick(reading(now_ms, wrong_ms));

        let now = reading(now_ms, 0);
        right.tick(now);
        assert_eq!(right.estimate().at(now), now.wall.into());
        assert_eq!(right.estimate().pauses(), 0);
    }
}

/// Regression: the time that the peer trusts advances in each case, which was taken for a pause.
#[test]
fn a_leap_is_outvoted_also_after_a_step_back_or_once_it_is_trusted() {
    use ClockEvent::{Gossip, Set, Silence, Trusted};
    assert_outvoted(&[
        Set(-3000),
        Gossip,
        Silence(20_000),
        Gossip,
        Set(DAY),
        Gossip,
    ]);
    assert_outvoted(&[Set(DAY), Trusted, Gossip]);
    assert_outvoted(&[Set(DAY), Silence(CLOCK_UNTRUSTED_MS), Gossip]);
}

fn clock_event() -> impl Strategy<Value = ClockEvent> {
    let scale = prop::sample::select(vec![1, 5000, 120_000, 1_200_000, 365 * DAY]);
    prop_oneof![
        3 => scale.prop_flat_map(|ms| -ms..ms).prop_map(ClockEvent::Set),
        1 => Just(ClockEvent::Trusted),
        1 => Just(ClockEvent::Restart),
        2 => (0..20_000_u64).prop_map(ClockEvent::Silence),
        1 => Just(ClockEvent::Silence(CLOCK_UNTRUSTED_MS)),
        5 => Just(ClockEvent::Gossip),
    ]
}

proptest! {
    #[test]
    fn no_steps_of_one_clock_among_three_move_the_time_of_the_others(
        events in prop::collection::vec(clock_event(), 0..100),
    ) {
        assert_outvoted(&events);
    }
}

/// A node that was off for a day, and whose clock is then a month behind.
fn without_a_clock() -> ClockCore {
    restarted(
        node(0, &[]).to_save(reading(0, 0)),
        DAY.cast_unsigned(),
        -30 * DAY,
    )
}

#[test]
fn a_node_that_starts_behind_its_saved_time_knows_no_latest_time_until_its_clock_is_set() {
    let mut core = without_a_clock();
    let later_ms = 2 * DAY.cast_unsigned();
    let old = reading(later_ms, -30 * DAY);
    core.tick(old);
    assert_eq!(errors(&core, old), [-DAY, UNKNOWN, NEVER]);
    let time = core.estimate().at(old);
    assert_eq!(
        [START, START + 9 * later_ms].map(|ms| time.has_passed(ms)),
        [Ok(true), Err(TimeUnknown)]
    );
    assert_eq!(time.current(), Err(TimeUnknown));
    assert_eq!(
        errors(&restarted(core.to_save(old), later_ms, -30 * DAY), old)[..2],
        [-2 * DAY, UNKNOWN],
        "a restart begins at the same mark"
    );

    let right = reading(later_ms, 0);
    core.tick(right);
    assert_eq!(
        errors(&core, right),
        [0, 0, -DAY],
        "it goes on as after a long stop"
    );
    assert_eq!(core.estimate().at(right).current(), Ok(right.wall));
}

#[test]
fn most_clocks_must_be_set_before_a_cluster_knows_the_time() {
    let at_ms = DAY.cast_unsigned();
    let old = reading(at_ms, -30 * DAY);
    let mut core = without_a_clock();
    let behind = core.estimate().own_report(old);
    core.set_peers([peer(0), peer(1)]);
    report(&mut core, old, peer(0), behind);
    report(&mut core, old, peer(1), trusted(at_ms, 0));
    assert_eq!(errors(&core, old)[..2], [-DAY, UNKNOWN]);
    report(&mut core, old, peer(0), trusted(at_ms, 0));
    assert_eq!(errors(&core, old)[..2], [0, 0]);
    assert_eq!(
        core.estimate().at(old).current(),
        Ok(reading(at_ms, 0).wall)
    );
}

#[test]
fn a_saved_time_that_was_wrong_gives_way_to_the_peers() {
    let mut core = restarted(node(DAY, &[]).to_save(reading(0, DAY)), 0, 0);
    core.set_peers([peer(0), peer(1)]);
    for (number, moved_back_ms) in [(0, Some(DAY.cast_unsigned())), (1, None)] {
        report(&mut core, reading(0, 0), peer(number), trusted(0, 0));
        core.tick(reading(0, 0));
        assert_eq!(
            core.estimate().untrusted(reading(0, 0)).moved_back_ms,
            moved_back_ms
        );
    }
}

#[test]
fn a_node_that_starts_years_ahead_neither_mints_by_its_clock_nor_saves_it() {
    let ahead = 3650 * DAY;
    let mut core = restarted(node(0, &[]).to_save(reading(0, 0)), 0, ahead);
    core.set_peers([peer(0), peer(1)]);
    assert_eq!(
        core.estimate().at(reading(0, ahead)).for_dots,
        WallMs(START)
    );
    let now = reading(2 * CLOCK_UNTRUSTED_MS, ahead);
    report(&mut core, now, peer(0), trusted(now.monotonic_ms, 0));
    core.tick(now);
    let right = reading(now.monotonic_ms, 0).wall;
    assert_eq!(
        [core.estimate().at(now).for_dots, core.to_save(now).trusted],
        [right; 2]
    );
}

#[test]
fn the_transit_of_reports_shortens_no_time_to_live() {
    for (own, transit_ms, latest) in [(0, 0, 0), (0, 300, 150), (-DAY, 300, 150)] {
        let mut core = node(own, &[None, None]);
        (0..2).for_each(|number| {
            core.report(
                reading(150, own),
                source(peer(number), transit_ms),
                trusted(0, 0),
            );
        });
        assert_eq!(errors(&core, reading(150, own))[..2], [-150, latest]);
    }
}

#[test]
fn a_single_node_serves_by_a_leap_at_once_and_deletes_by_it_after_an_hour() {
    let mut core = node(0, &[]);
    assert_eq!(
        errors(&core, reading(5, DAY)),
        [DAY, DAY, 0],
        "also before it has ticked"
    );
    core.tick(reading(10, DAY));
    core.tick(reading(9 + CLOCK_UNTRUSTED_MS, DAY));
    assert_eq!(
        core.estimate()
            .untrusted(reading(9 + CLOCK_UNTRUSTED_MS, DAY))
            .gap_ms,
        Some(DAY.cast_unsigned())
    );
    core.tick(reading(10 + CLOCK_UNTRUSTED_MS, DAY));
    assert_eq!(
        errors(&core, reading(10 + CLOCK_UNTRUSTED_MS, DAY)),
        [DAY; 3]
    );
}

#[test]
fn another_jump_starts_the_hour_again_and_a_jump_back_ends_it() {
    let mut core = node(0, &[]);
    core.tick(reading(0, DAY));
    core.tick(reading(CLOCK_UNTRUSTED_MS, 2 * DAY));
    assert_eq!(
        errors(&core, reading(CLOCK_UNTRUSTED_MS, 2 * DAY)),
        [2 * DAY, 2 * DAY, 0]
    );
    assert_eq!(
        core.estimate()
            .untrusted(reading(CLOCK_UNTRUSTED_MS, 0))
            .gap_ms,
        None
    );
}

const AWAKE_MS: u64 = 45 * 60_000;

#[test]
fn a_node_that_is_never_awake_for_an_hour_serves_by_its_clock() {
    let mut core = node(0, &[]);
    for naps in 1..5 {
        let slept = naps * DAY;
        let now = reading(naps.cast_unsigned() * AWAKE_MS, slept);
        core.tick(now);
        assert_eq!(errors(&core, now), [slept, slept, 0]);
        assert_eq!(
            core.estimate().at(now).for_dots,
            now.wall,
            "a new tombstone is not as old as the sleep"
        );
    }
}

#[test]
fn small_steps_do_not_prolong_the_hour_after_a_sleep() {
    for woke in [DAY + 2000, DAY - 2000] {
        let mut core = node(0, &[]);
        core.tick(reading(0, DAY));
        core.tick(reading(AWAKE_MS, woke));
        assert_eq!(errors(&core, reading(AWAKE_MS, woke))[2], 0);
        assert_eq!(errors(&core, reading(CLOCK_UNTRUSTED_MS, woke)), [woke; 3]);
    }
}

#[test]
fn a_clock_that_returns_from_a_short_leap_is_trusted() {
    let mut core = node(0, &[]);
    core.tick(reading(0, 300_000));
    assert_eq!(errors(&core, reading(5, 0)), [0; 3]);
}

#[test]
fn a_clock_that_is_moved_back_shortens_no_time_to_live() {
    assert_eq!(errors(&node(0, &[]), reading(5, -5000)), [-5000, 0, -5000]);
    assert_eq!(errors(&node(0, &[]), reading(5, -DAY)), [0, UNKNOWN, NEVER]);
}

/// A limit that `actors/base/design/time.md` states.
#[test]
fn clocks_that_are_moved_back_together_start_a_time_to_live_at_the_new_time() {
    let step = -300_000;
    let mut core = node(0, &[Some(0), Some(0)]);
    for at_ms in [5, 5 + PEER_CLOCK_BACKWARD_STEP_MS] {
        let now = reading(at_ms, step);
        assert_eq!(errors(&core, now)[1], 0);
        for number in 0..2 {
            report(&mut core, now, peer(number), jumped(at_ms, step));
        }
        core.tick(now);
    }
    assert_eq!(errors(&core, reading(4000, step)), [step; 3]);
}

#[test]
fn an_operator_makes_a_clock_trusted() {
    let mut core = node(0, &[]);
    core.trust(reading(5, DAY));
    assert_eq!(errors(&core, reading(6, DAY)), [DAY; 3]);
}

#[test]
fn clocks_that_all_jump_together_hide_values_but_delete_none() {
    let mut core = node(0, &[Some(0), Some(0)]);
    for number in 0..2 {
        report(&mut core, reading(5, DAY), peer(number), jumped(5, DAY));
    }
    assert_eq!(errors(&core, reading(5, DAY)), [DAY, DAY, 0]);
}

#[test]
fn a_node_that_starts_during_a_jump_of_all_clocks_deletes_by_it_only_once_a_majority_trusts_it() {
    let mut core = node(DAY, &[None, None]);
    for number in 0..2 {
        report(&mut core, reading(5, DAY), peer(number), jumped(5, DAY));
    }
    assert_eq!(errors(&core, reading(5, DAY)), [DAY, DAY, 0]);
    report(&mut core, reading(6, DAY), peer(1), trusted(6, DAY));
    assert_eq!(errors(&core, reading(6, DAY)), [DAY; 3]);
}

#[test]
fn a_peer_that_has_just_come_back_from_a_jump_does_not_confirm_a_wrong_clock() {
    let mut core = node(DAY, &[Some(0), Some(0)]);
    report(&mut core, reading(5, DAY), peer(0), jumped(5, DAY));
    report(&mut core, reading(6, DAY), peer(0), trusted(6, 0));
    assert_eq!(errors(&core, reading(6, DAY)), [DAY, DAY, 0]);
}

#[test]
fn a_clock_that_was_moved_back_is_reported_as_it_is() {
    assert_eq!(jumped(5, -5000), trusted(5, -5000));
    assert_eq!(
        jumped(5, -DAY),
        ClockReport {
            untrusted_ms: -DAY,
            ..trusted(5, -DAY)
        }
    );
}

#[test]
fn messages_that_waited_during_a_pause_do_not_set_the_time_back() {
    let mut core = node(0, &[Some(0)]);
    for sent_ms in [1000, 30_000, 59_000] {
        report(&mut core, reading(60_000, 0), peer(0), trusted(sent_ms, 0));
        assert_eq!(errors(&core, reading(60_000, 0)), [0, 0, 0]);
    }
    let later_ms = 60_000 + PEER_CLOCK_BACKWARD_STEP_MS;
    report(
        &mut core,
        reading(later_ms, 0),
        peer(0),
        trusted(later_ms, -DAY),
    );
    assert_eq!(
        errors(&core, reading(later_ms, 0)),
        [-DAY, 0, -DAY],
        "a lasting setback is believed"
    );
}

proptest! {
    #[test]
    fn one_wrong_clock_makes_nothing_early(
        (peers, wrong_at) in (1..7_usize).prop_flat_map(|peers| (Just(peers), 0..=peers)),
        wrong in -DAY..DAY,
    ) {
        let error = |at| if at == wrong_at { wrong } else { 0 };
        let others: Vec<_> = (1..=peers).map(|at| Some(error(at))).collect();
        let [now, ttl_start, deletes_upto] = errors(&node(error(0), &others), reading(9, error(0)));
        prop_assert!(deletes_upto <= now && now <= 0 && ttl_start >= 0);
        prop_assert!(peers == 1 || (now == 0 && ttl_start <= CLOCK_JUMP_MS_MIN.cast_signed()));
    }
}

#[test]
fn one_of_two_clocks_that_is_far_ahead_leaves_only_the_times_between_them_unknown() {
    let time = node(0, &[Some(DAY)]).estimate().at(reading(0, 0));
    let ends = [START, START + 1, START + 2 * DAY.cast_unsigned()];
    assert_eq!(
        ends.map(|ms| time.has_passed(ms)),
        [Ok(true), Err(TimeUnknown), Ok(false)]
    );
}

#[test]
fn clocks_jump_or_are_ahead_only_by_more_than_right_clocks_differ() {
    for (ms, is_far) in [(CLOCK_JUMP_MS_MIN, false), (CLOCK_JUMP_MS_MIN + 1, true)] {
        let saved = |ahead_ms| node(0, &[]).to_save(reading(0, ahead_ms));
        assert_eq!(saved(ms.cast_signed()).has_jumped_since(&saved(0)), is_far);
        assert_eq!(
            node(0, &[])
                .estimate()
                .untrusted(reading(0, ms.cast_signed()))
                .gap_ms
                .is_some(),
            is_far
        );
        let mut core = node(0, &[None]);
        report(
            &mut core,
            reading(0, 0),
            peer(0),
            ClockReport {
                untrusted_ms: ms.cast_signed(),
                ..trusted(0, ms.cast_signed())
            },
        );
        assert_eq!(core.estimate().at(reading(0, 0)).untrusted_ms > 0, is_far);
    }
}

#[test]
fn a_report_that_is_hardly_behind_counts_at_once() {
    let delay_ms = PEER_CLOCK_DELAY_MS_MAX.cast_signed();
    for (behind_ms, ahead_ms) in [(delay_ms, DAY - delay_ms), (delay_ms + 1, DAY)] {
        let mut core = node(0, &[Some(DAY)]);
        report(
            &mut core,
            reading(0, 0),
            peer(0),
            trusted(0, DAY - behind_ms),
        );
        assert_eq!(errors(&core, reading(0, 0))[1], ahead_ms);
    }
}

#[test]
fn the_clock_of_a_member_without_a_role_is_kept_until_it_has_been_silent_for_long() {
    for (silent_ms, ahead_ms) in [(CLOCK_UNTRUSTED_MS - 1, DAY), (CLOCK_UNTRUSTED_MS, 0)] {
        let mut core = node(0, &[]);
        let now = reading(silent_ms, 0);
        report(&mut core, reading(0, 0), peer(0), trusted(0, DAY));
        core.tick(now);
        core.set_peers([peer(0)]);
        assert_eq!(errors(&core, now)[1], ahead_ms);
    }
}

#[test]
fn a_long_stop_is_untrusted_until_a_majority_confirms_the_time_or_the_clock_is_back() {
    let is_untrusted = |peers: &[Option<i64>], ahead_ms| {
        let mut core = node(DAY, peers);
        core.resume(
            reading(0, DAY),
            SavedTime {
                trusted: WallMs(START),
                ..SavedTime::default()
            },
        );
        core.tick(reading(0, DAY));
        core.estimate()
            .untrusted(reading(0, ahead_ms))
            .gap_ms
            .is_some()
    };
    assert!(is_untrusted(&[Some(DAY), Some(DAY), None], DAY));
    assert!(!is_untrusted(&[Some(DAY); 3], DAY));
    assert!(!is_untrusted(&[], 0));
}

#[test]
fn a_correction_of_minutes_refuses_nothing_in_whatever_order_the_nodes_make_it() {
    let most = CLOCK_CORRECTION_MS_MAX.cast_signed();
    for ahead in [90_000, most, -90_000, -most] {
        for (peers, own_turn) in [(0, 0), (2, 0), (2, 1), (2, 2), (4, 1), (4, 2), (4, 3)] {
            let mut core = node(ahead, &vec![Some(ahead); usize::from(peers)]);
            for second in 0..60 {
                let clock = |turn: u8| {
                    let is_corrected = second > 10 * u64::from(turn);
                    reading(second * 1000, if is_corrected { 0 } else { ahead })
                };
                let now = clock(own_turn);
                for (number, turn) in (0..).zip((0..=peers).filter(|turn| *turn != own_turn)) {
                    let sent = node(ahead, &[]).estimate().own_report(clock(turn));
                    report(&mut core, now, peer(number), sent);
                }
                core.tick(now);
                let time = core.estimate().at(now);
                assert!(
                    time.current().is_ok(),
                    "{peers} peers, {second} s: {time:?}"
                );
            }

            let now = reading(60_000, 0);
            for core in [restarted(core.to_save(now), 60_000, 0), core] {
                assert_eq!(core.estimate().at(now).current(), Ok(now.wall));
            }
        }
    }
}

#[test]
fn a_peer_that_dies_while_its_clock_is_behind_is_forgotten_after_an_hour() {
    let mut core = node(-DAY, &[None]);
    report(&mut core, reading(0, -DAY), peer(0), jumped(0, -DAY));
    for (at_ms, latest) in [
        (CLOCK_UNTRUSTED_MS - 1, UNKNOWN),
        (CLOCK_UNTRUSTED_MS, -DAY),
    ] {
        core.tick(reading(at_ms, -DAY));
        assert_eq!(errors(&core, reading(at_ms, -DAY))[1], latest);
    }
}

#[test]
fn a_node_remembers_that_it_went_by_a_later_time_until_that_is_dealt_with() {
    let right = reading(0, 0);
    let ahead = restarted(node(0, &[]).to_save(right), 0, DAY);
    assert_eq!(ahead.moved_back_to(reading(0, DAY)), None);
    assert_eq!(ahead.moved_back_to(reading(0, -DAY)), None, "it is behind");

    for mut core in [restarted(ahead.to_save(reading(0, DAY)), 0, 0), ahead] {
        assert_eq!(core.moved_back_to(right), Some(right.wall));
        core.accept_moved_back(right, right.wall);
        assert_eq!(
            restarted(core.to_save(right), 0, 0).moved_back_to(right),
            None
        );
    }
}

#[test]
fn a_revocation_covers_what_was_issued_before_the_clock_was_moved_back() {
    const STEP: i64 = -300_000;
    let date = |core: &ClockCore, now| core.estimate().at(now).for_revocations();
    let mut core = node(0, &[]);
    core.tick(reading(900, STEP));
    let last_issue = reading(900, 0).wall;

    let now = reading(60_000, STEP);
    assert_eq!(date(&core, now), Ok(reading(60_000, 0).wall));

    let restarted = restarted(core.to_save(now), 60_000, STEP);
    core.trust(now);
    core.accept_moved_back(now, now.wall);
    for core in [restarted, core] {
        assert_eq!(date(&core, now), Ok(last_issue));
        let later = reading(400_000, STEP);
        assert_eq!(date(&core, later), Ok(later.wall));
    }
}

#[test]
fn a_revocation_is_not_dated_by_a_clock_that_was_far_ahead() {
    let mut core = node(0, &[]);
    core.tick(reading(0, DAY));
    let now = reading(5, 0);
    assert_eq!(core.estimate().at(now).for_revocations(), Ok(now.wall));
}

#[test]
fn a_slow_clock_after_a_start_far_ahead_costs_a_time_to_live_at_most_the_length_of_the_stop() {
    const STOP_MS: u64 = 120_000;
    let saved = node(0, &[]).to_save(reading(0, 0));
    let core = restarted(saved, STOP_MS, DAY);
    let error_of_start = |slow_ms: i64| errors(&core, reading(STOP_MS, -slow_ms))[1];

    // A right clock would show the same after a stop of one minute.
    assert_eq!(error_of_start(60_000), -60_000);
    assert_eq!(error_of_start(500_000), -STOP_MS.cast_signed());
    assert_eq!(error_of_start(DAY), UNKNOWN);
}

/// What can happen to a single node. The numbers are minutes.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Step {
    Run(u64),
    Jump(i64),
    /// A stop, during which the wall clock moves by this much.
    Restart(i64),
    BootIn1970,
}

const STEPS: [Step; 12] = [
    Step::Run(25),
    Step::Run(130),
    Step::Jump(-120),
    Step::Jump(-20),
    Step::Jump(-6),
    Step::Jump(6),
    Step::Jump(120),
    Step::Restart(-120),
    Step::Restart(-2),
    Step::Restart(0),
    Step::Restart(120),
    Step::BootIn1970,
];

const TRUST_RETURNS: &str = "a clock that has passed every trusted time refuses nothing";
const NOTHING_REVIVED: &str = "a boot in 1970 revives nothing";
const NOTHING_DELETED: &str = "a jump deletes nothing that an unchanged clock would not";

/// A single node, with what the promises need of its past.
#[derive(Clone)]
struct Machine {
    core: ClockCore,
    now: ClockReading,
    highest_trusted: WallMs,
}

impl Machine {
    fn time(&self) -> ClusterTime {
        self.core.estimate().at(self.now)
    }

    fn restart(&mut self, wall: WallMs) {
        let saved = self.core.to_save(self.now);
        self.now = ClockReading {
            wall,
            monotonic_ms: 0,
        };
        self.core = ClockCore::new(self.now);
        self.core.resume(self.now, saved);
    }

    /// Returns the promise that the step breaks.
    fn take(&mut self, step: Step) -> Result<(), &'static str> {
        let before = self.time();
        let wall = self.now.wall;
        let moved = |minutes: i64| WallMs(wall.0.saturating_add_signed(minutes * 60_000));
        match step {
            Step::Run(minutes) => {
                self.now.wall = moved(minutes.cast_signed());
                self.now.monotonic_ms += minutes * 60_000;
            }
            Step::Jump(minutes) => self.now.wall = moved(minutes),
            Step::Restart(minutes) => self.restart(moved(minutes)),
            Step::BootIn1970 => self.restart(WallMs(0)),
        }
        self.core.tick(self.now);

        let time = self.time();
        if self.now.wall >= self.highest_trusted && time.current() != Ok(self.now.wall) {
            return Err(TRUST_RETURNS);
        }
        if time.latest.is_ok() && time.earliest != self.now.wall {
            return Err("a node that knows the time hides values by its clock");
        }
        if self.now.wall.0 < START / 2 && time.has_passed(START) == Ok(false) {
            return Err(NOTHING_REVIVED);
        }
        if matches!(step, Step::Jump(_)) && before.latest.is_ok_and(|latest| latest < time.agreed) {
            return Err(NOTHING_DELETED);
        }
        self.highest_trusted = self.highest_trusted.max(time.agreed);
        Ok(())
    }

    /// Tries all sequences of `depth` steps. Returns the first that breaks a promise.
    fn explore(&self, depth: usize) -> Result<(), (&'static str, Vec<Step>)> {
        if depth == 0 {
            return Ok(());
        }
        STEPS.into_iter().try_for_each(|step| {
            let mut next = self.clone();
            next.take(step).map_err(|promise| (promise, vec![step]))?;
            next.explore(depth - 1)
                .map_err(|(promise, later)| (promise, [vec![step], later].concat()))
        })
    }
}

#[test]
fn no_four_jumps_stops_and_waits_break_a_promise() {
    let machine = Machine {
        core: node(0, &[]),
        now: reading(0, 0),
        highest_trusted: WallMs(START),
    };
    assert_eq!(machine.explore(4), Ok(()));
}
