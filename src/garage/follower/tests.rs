//! Tests of the order in which a follower makes its calls to Garage.

use super::*;
use crate::limits::NEW_KEYS_AHEAD_MAX;
use std::time::Duration;

fn sides(imported: usize, keys: usize, buckets: usize) -> (Baseline, GarageState) {
    let ids = |count| (0..count).map(|at| format!("{at:04}"));
    let garage = GarageState {
        listed_keys: ids(keys).map(|id| (id, Default::default())).collect(),
        buckets: ids(buckets).map(|id| (id, Default::default())).collect(),
        ..GarageState::default()
    };
    (
        Baseline {
            keys: ids(imported).collect(),
            ..Baseline::default()
        },
        garage,
    )
}

#[test]
fn thousands_of_keys_or_of_buckets_do_not_delay_the_calls_that_find_a_revocation() {
    let calls =
        |(troupe, garage)| Schedule::new(Instant::now()).next(&troupe, &garage, Instant::now());
    let key = |id: &str| Subject::Key(id.to_owned());
    let bucket = Subject::Bucket("0000".to_owned());
    assert_eq!(calls(sides(5000, 5000, 1)), [key("0000"), bucket]);
    assert_eq!(calls(sides(1, 1, 5000)), [key("0000")]);
    assert_eq!(calls(sides(5000, 4999, 5000))[0], key("4999"));
    assert_eq!(calls(sides(1, 5000, 5000))[NEW_KEYS_AHEAD_MAX], key("0000"));
}

#[test]
fn the_keys_behind_the_end_of_a_cut_list_take_turns_with_the_others() {
    let (troupe, mut garage) = sides(3, 2, 3);
    garage.are_keys_cut = true;
    let start = Instant::now();
    let mut schedule = Schedule::new(start);
    for (round, id) in (1..).zip(["0000", "0001", "0002", "0000"]) {
        let now = start + Duration::from_secs(round);
        let first = schedule.next(&troupe, &garage, now).remove(0);
        assert_eq!(first, Subject::Key(id.to_owned()));
        schedule.record(now, false, &[(first, true)].into());
    }
}

#[test]
fn calls_take_turns_and_the_age_is_that_of_the_oldest_answer() {
    let (troupe, garage) = sides(3, 3, 3);
    let start = Instant::now();
    let mut schedule = Schedule::new(start);
    let at = |seconds| start + Duration::from_secs(seconds);
    for (round, complete_until) in (1..).zip([0, 0, 1, 2, 3]) {
        let first = schedule.next(&troupe, &garage, at(round)).remove(0);
        schedule.record(at(round), true, &[(first, true)].into());
        assert_eq!(schedule.complete_until(), at(complete_until));
    }
}
