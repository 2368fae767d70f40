//! Tests of revocations of temporary credentials, and of the limits of access keys.

use super::*;
use crate::layout::Incarnation;
use std::num::NonZeroU64;
use troupe_base::cluster_time::{ClusterTime, TimeUnknown};

const OTHER_KEY: KeyId = KeyId::from_random([0x12; 12]);

fn with_two_keys() -> Plane {
    let mut plane = Plane::new();
    plane.run(create_key(KEY, "one")).unwrap();
    plane.run(create_key(OTHER_KEY, "other")).unwrap();
    plane
}

fn revoked(plane: &Plane) -> [Option<u64>; 2] {
    [KEY, OTHER_KEY].map(|id| {
        let key = plane.snapshot.key_by_id(id).unwrap();
        plane.snapshot.all_revoked_up_to_ms(key, plane.now)
    })
}

#[test]
fn the_time_up_to_which_all_credentials_are_revoked_only_rises() {
    let mut plane = with_two_keys();
    for (key, up_to_ms, expected) in [
        (Some(KEY), 7, [Some(7), None]),
        (None, 5, [Some(7), Some(5)]),
        (Some(KEY), 6, [Some(7), Some(5)]),
        (None, 9, [Some(9); 2]),
        (None, 1, [Some(9); 2]),
    ] {
        plane.run(Command::RevokeAll { key, up_to_ms }).unwrap();
        plane = plane.restarted();
        assert_eq!(revoked(&plane), expected);
    }
}

#[test]
fn a_revocation_of_all_from_the_future_ends_at_a_correction_and_hides_no_later_one() {
    for key in [None, Some(KEY)] {
        let mut plane = with_two_keys();
        let now_ms = plane.now.0;
        let tomorrow_ms = now_ms + 86_400_000;
        let revoke = |up_to_ms| Command::RevokeAll { key, up_to_ms };
        for (command, expected_ms) in [
            (revoke(tomorrow_ms), tomorrow_ms),
            (Command::RecordClockCorrection { known: 0, now_ms }, now_ms),
            (revoke(now_ms + 5), now_ms + 5),
        ] {
            plane.run(command).unwrap();
            plane = plane.restarted();
            assert_eq!(revoked(&plane)[0], Some(expected_ms));
        }
    }
}

#[test]
fn an_undated_revocation_refuses_everything_until_the_clock_is_set_or_confirmed() {
    const DAY_MS: u64 = 86_400_000;
    for set_ahead_ms in [2 * DAY_MS, 0] {
        let mut plane = with_two_keys();
        let mark_ms = plane.now.0 + DAY_MS;
        plane
            .run(Command::RevokeAllUndated { key: KEY, mark_ms })
            .unwrap();
        plane = plane.restarted();

        plane.now.0 += set_ahead_ms;
        let now_ms = plane.now.0;
        assert!(revoked(&plane)[0] > Some(now_ms));
        assert_eq!(
            plane.snapshot.awaits_clock_correction(plane.now),
            set_ahead_ms > 0
        );

        plane
            .run(Command::RecordClockCorrection { known: 0, now_ms })
            .unwrap();
        assert_eq!(revoked(&plane), [Some(now_ms), None]);

        plane.now.0 += 9 * DAY_MS;
        assert_eq!(revoked(&plane)[0], Some(now_ms.max(mark_ms)));
        assert!(!plane.snapshot.awaits_clock_correction(plane.now));
    }
}

#[test]
fn nodes_that_notice_the_same_correction_record_it_once() {
    let mut plane = Plane::new();
    for (known, now_ms, expected) in [(0, 900_000, 1), (0, 900_500, 1), (0, 5, 2), (2, 5, 3)] {
        plane
            .run(Command::RecordClockCorrection { known, now_ms })
            .unwrap();
        assert_eq!(plane.snapshot.clock_corrections.count(), expected);
    }
}

#[test]
fn skipping_dead_nodes_revokes_all_credentials_only_if_it_may_miss_data() {
    let mut plane = with_two_keys();
    for may_miss_data in [false, true] {
        plane
            .run(Command::SkipDeadNodes {
                nodes: vec![NodeId([1; 32])],
                version: 1,
                may_miss_data,
            })
            .unwrap();
        assert_eq!(
            revoked(&plane).map(|up_to_ms| up_to_ms >= Some(plane.now.0)),
            [may_miss_data; 2]
        );
    }
}

fn on_a_new_store(now: ClusterTime) -> Plane {
    let mut plane = with_two_keys().restarted();
    assert_eq!(revoked(&plane), [None; 2]);
    plane.core =
        ControlCore::load(NODE, LayoutParameters::replicated(1), &listed(&plane.rows)).unwrap();
    let start = Event::Start {
        token_key: [9; 32],
        incarnation: Incarnation(2),
        has_peers: false,
    };
    let effects = plane.core.step(now, start);
    plane.drain(effects);
    plane
}

#[test]
fn a_new_store_of_a_sole_replica_revokes_all_credentials() {
    let plane = on_a_new_store(NOW.into());
    assert!(revoked(&plane)[0] >= Some(NOW.0));
    assert!(
        !plane
            .snapshot
            .awaits_clock_correction(WallMs(NOW.0 + 86_400_000))
    );
}

#[test]
fn a_new_store_without_a_clock_revokes_all_credentials_up_to_when_that_is_set() {
    let mut plane = on_a_new_store(ClusterTime {
        latest: Err(TimeUnknown),
        ..NOW.into()
    });

    plane.now.0 += 86_400_000;
    let now_ms = plane.now.0;
    assert!(plane.snapshot.awaits_clock_correction(plane.now));
    plane
        .run(Command::RecordClockCorrection { known: 0, now_ms })
        .unwrap();
    assert_eq!(revoked(&plane), [Some(now_ms); 2]);
}

#[test]
fn a_new_cluster_of_one_survivor_revokes_all_credentials() {
    let rows = listed(&with_two_keys().rows);
    let state = ControlState::from_rows(
        &NewCluster::of(&rows, NODE, NODE, WallMs(77).into())
            .unwrap()
            .rows,
    )
    .unwrap();
    assert_eq!(state.revoked_up_to_ms, [(None, [(0, 77)].into())].into());
}

#[test]
fn an_import_keeps_the_limits_and_the_revocation_of_a_key() {
    let mut plane = Plane::new();
    let import = |revision, name: &str| Command::Import {
        revision,
        changes: vec![ImportChange::Key {
            id: KEY,
            secret: SecretKey::from_random([0x33; 32]),
            name: name.parse().unwrap(),
            expires_ms: None,
            may_create_buckets: false,
        }],
    };
    let rate = NonZeroU64::new(5);
    let limits = LimitChanges {
        requests_per_second: Some(rate),
        ..LimitChanges::default()
    };
    for command in [
        import(0, "old"),
        Command::UpdateKey {
            id: KEY,
            name: None,
            expires_ms: None,
            may_create_buckets: None,
            limits,
        },
        Command::RevokeAll {
            key: Some(KEY),
            up_to_ms: 3,
        },
        import(1, "new"),
    ] {
        plane.run(command).unwrap();
    }
    let plane = plane.restarted();
    let key = plane.snapshot.key_by_id(KEY).unwrap();
    assert_eq!(
        (
            key.limits.requests_per_second,
            plane.snapshot.all_revoked_up_to_ms(key, plane.now)
        ),
        (rate, Some(3))
    );
}
