//! Revocations of temporary credentials, and the limits of keys.

use super::*;
use crate::limits::KEY_REVOCATIONS_MAX;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use troupe_base::ids::PartitionKey;

const NOW_MS: u64 = 1000;

pub(super) fn revocation(prefix: &str, up_to_ms: u64) -> Revocation {
    let prefix = PartitionKey::new(prefix).ok();
    let aliases = BTreeSet::from([alias("app")]);
    Revocation {
        prefix,
        bucket: BUCKET,
        aliases,
        up_to_ms,
        displaced_ms: None,
        archived_ms: None,
        is_archived: false,
        serial: 0,
    }
}

fn archived(prefix: &str, up_to_ms: u64) -> Revocation {
    Revocation { is_archived: true, ..revocation(prefix, up_to_ms) }
}

#[test]
fn a_revocation_covers_one_prefix_of_a_bucket_and_of_the_heir_to_its_name() {
    let revocations = Revocations::from_iter([revocation("u/ann/", 7), revocation("a", 9)]);
    let covers = |prefix, issued_ms| revocations.covers("other", Some(BUCKET), prefix, issued_ms);
    assert_eq!([0, 7, 8].map(|issued_ms| covers("u/ann/", issued_ms)), [true, true, false]);
    assert_eq!(["", "u/", "u/ann/x"].map(|prefix| covers(prefix, 0)), [false; 3]);
    let elsewhere = |name| revocations.covers(name, Some(BucketId([1; 32])), "u/ann/", 7);
    assert_eq!(["app", "other"].map(elsewhere), [true, false]);
}

#[test]
fn the_oldest_revocation_is_displaced_and_then_covers_every_prefix() {
    let mut slots = Vec::new();
    let added = [("a", 1), ("b", 2), ("a", 3), ("c", 4)]
        .map(|(prefix, ms)| revocation(prefix, ms).add_to(&mut slots, 2, NOW_MS));
    assert_eq!(added, [0, 1, 0, 1]);
    let revocations = Revocations::from_iter(slots);
    assert_eq!([2, 3].map(|issued_ms| revocations.covers("app", None, "z", issued_ms)), [true, false]);
}

#[test]
fn a_flood_of_archived_revocations_ends_no_other_credentials_and_spares_that_of_an_operator() {
    let mut slots = Vec::new();
    revocation("locked out", 1).add_to(&mut slots, 4, NOW_MS);
    (2..100).for_each(|ms| _ = archived(&ms.to_string(), ms).add_to(&mut slots, 4, NOW_MS));
    let revocations = Revocations::from_iter(slots.clone());
    assert_eq!(["locked out", "ann"].map(|prefix| revocations.covers("app", None, prefix, 0)), [true, false]);
    assert_eq!([96, 97].map(|issued_ms| revocations.needs_archive(issued_ms)), [true, false]);
    let restored: Revocations = slots.into_iter().map(Revocation::without_archive).collect();
    assert_eq!([96, 97].map(|issued_ms| restored.covers("app", None, "ann", issued_ms)), [true, false]);
}

#[test]
fn a_time_in_the_future_applies_to_no_other_prefix_after_a_flood_and_a_restore() {
    let ahead_ms = NOW_MS + 700;
    for (of_operators, is_archived, ahead) in
        [(0, true, 1), (4, true, 1), (0, true, 4), (4, true, 4), (0, false, 6)]
    {
        let mut slots = Vec::new();
        let mut add = |prefix: String, up_to_ms, is_archived| {
            Revocation { is_archived, ..revocation(&prefix, up_to_ms) }.add_to(&mut slots, 4, NOW_MS);
        };
        (0..of_operators).for_each(|number| add(format!("operator {number}"), 1, false));
        (0..ahead).for_each(|number| add(format!("ahead {number}"), ahead_ms, is_archived));
        (2..100).for_each(|ms| add(ms.to_string(), ms, is_archived));
        let mut restored = Vec::new();
        for revocation in &slots {
            revocation.clone().without_archive().add_to(&mut restored, 4, NOW_MS);
        }
        for revocations in [slots, restored].map(Revocations::from_iter) {
            assert!(revocations.all_up_to_ms() < Some(100), "{revocations:?}");
            let is_revoked = |number| revocations.covers("app", None, &format!("ahead {number}"), ahead_ms);
            assert!((0..ahead).all(is_revoked), "{revocations:?}");
        }
    }
}

#[test]
#[ignore = "slow: run `.ci/run`"]
fn a_request_learns_that_a_revocation_may_have_passed_through_the_slots_unseen() {
    let slots_max = usize::from(KEY_REVOCATIONS_MAX);
    let old = |serial: u16| Revocation { serial: serial.into(), ..revocation(&format!("old {serial}"), 0) };
    let mut slots: Vec<_> = (0..KEY_REVOCATIONS_MAX).map(old).collect();
    let admitted = slots.iter().cloned().collect::<Revocations>().serial();
    let slot = archived("ann", 1).add_to(&mut slots, slots_max, NOW_MS);
    assert!(!slots.iter().cloned().collect::<Revocations>().may_have_dropped(admitted));
    let flood = (0..)
        .take_while(|number| archived(&number.to_string(), 2).add_to(&mut slots, slots_max, NOW_MS) != slot);
    assert_eq!(flood.count(), slots_max / 2);
    assert!(Revocations::from_iter(slots).may_have_dropped(admitted));
}

#[test]
fn limits_and_revocations_outlast_an_import_of_their_key_and_a_restart() {
    let limits = Limits { requests_per_second: NonZeroU64::new(5), ..Limits::default() };
    let import = |revision, name: &str| {
        let secret = SecretKey::from_random([3; 32]);
        let name = name.parse().unwrap();
        let key = ImportChange::Key { id: KEY, secret, name, expires_ms: None, may_create_buckets: false };
        Command::Import { revision, changes: vec![key] }
    };
    let mut plane = Plane::new();
    for command in [
        import(0, "old"),
        Command::UpdateKey {
            id: KEY,
            name: None,
            expires_ms: None,
            may_create_buckets: None,
            limits: LimitChanges {
                requests_per_second: Some(limits.requests_per_second),
                ..LimitChanges::default()
            },
        },
        Command::Revoke { key: KEY, revocations: vec![revocation("a", 1), revocation("b", 2)] },
        Command::Revoke { key: KEY, revocations: vec![revocation("b", 3)] },
        import(1, "new"),
    ] {
        plane.run(command).unwrap();
    }
    let plane = plane.restarted();
    let key = plane.snapshot.key_by_id(KEY).unwrap();
    assert_eq!(key.limits, limits);
    assert_eq!(
        key.revocations.as_slice(),
        [revocation("a", 1), Revocation { serial: 2, ..revocation("b", 3) }]
    );
}

proptest! {
    #[test]
    fn revoked_credentials_stay_revoked_in_a_bounded_number_of_slots(
        asked in prop::collection::vec(("[a-f]?", 0..20_u64, any::<bool>()), 1..20),
        now_ms in 0..30_u64,
    ) {
        let mut slots = Vec::new();
        for (prefix, up_to_ms, is_archived) in &asked {
            let revocation = Revocation { is_archived: *is_archived, ..revocation(prefix, *up_to_ms) };
            let slots_max = if now_ms < 20 { 6 } else { 3 };
            prop_assert!(revocation.add_to(&mut slots, 3, now_ms) < slots_max);
        }
        let revocations = Revocations::from_iter(slots);
        for (prefix, up_to_ms, is_archived) in &asked {
            let is_looked_up = *is_archived && revocations.needs_archive(*up_to_ms);
            prop_assert!(is_looked_up || revocations.covers("app", Some(BUCKET), prefix, *up_to_ms));
        }
    }
}
