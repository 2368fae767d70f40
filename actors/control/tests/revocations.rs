//! Revocations of temporary credentials, and the limits of keys.

use super::*;
use crate::limits::{
    KEY_REVOCATIONS_MAX, PACED_REVOCATIONS_MAX, REVOCATION_KEPT_MS, UNPACED_REVOCATIONS_MAX,
};
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use troupe_base::ids::PartitionKey;

pub(super) fn revocation(prefix: &str, up_to_ms: u64) -> Revocation {
    let prefix = PartitionKey::new(prefix).ok();
    let aliases = BTreeSet::from([alias("app")]);
    Revocation { prefix, bucket: BUCKET, aliases, up_to_ms, displaced_ms: None }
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
        .map(|(prefix, ms)| revocation(prefix, ms).add_to(&mut slots, 2));
    assert_eq!(added, [0, 1, 0, 1]);
    let revocations = Revocations::from_iter(slots);
    assert_eq!([2, 3].map(|issued_ms| revocations.covers("app", None, "z", issued_ms)), [true, false]);
}

#[test]
fn a_flood_that_waits_as_it_is_told_cannot_fill_the_slots_with_young_revocations() {
    let flood = |count, now_ms| std::iter::repeat_n(revocation("u/eve/", now_ms), count);
    let mut slots: Vec<_> = flood(UNPACED_REVOCATIONS_MAX - 1, 0).collect();
    let wait_ms =
        |slots: &[Revocation], now_ms| slots.iter().cloned().collect::<Revocations>().wait_ms(now_ms);
    let mut now_ms = 0;
    while now_ms < REVOCATION_KEPT_MS {
        assert_eq!(wait_ms(&slots, now_ms), None);
        // Twenty other nodes admit a call at the same moment as the last one.
        slots.extend(flood(PACED_REVOCATIONS_MAX + 20, now_ms));
        now_ms += wait_ms(&slots, now_ms).unwrap();
    }
    assert!(slots.len() < KEY_REVOCATIONS_MAX.into());
    slots.extend(flood(PACED_REVOCATIONS_MAX, 2 * now_ms));
    assert_eq!(wait_ms(&slots, 2 * now_ms), None, "old revocations do not count");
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
    assert_eq!(key.revocations.as_slice(), [revocation("a", 1), revocation("b", 3)]);
}

proptest! {
    #[test]
    fn revoked_credentials_stay_revoked_in_a_bounded_number_of_slots(
        asked in prop::collection::vec(("[a-f]?", 0..20_u64), 1..20),
    ) {
        let mut slots = Vec::new();
        for (prefix, up_to_ms) in &asked {
            prop_assert!(revocation(prefix, *up_to_ms).add_to(&mut slots, 3) < 3);
        }
        let revocations = Revocations::from_iter(slots);
        for (prefix, up_to_ms) in &asked {
            prop_assert!(revocations.covers("app", Some(BUCKET), prefix, *up_to_ms));
        }
    }
}
