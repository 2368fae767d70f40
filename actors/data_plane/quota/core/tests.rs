use super::*;
use troupe_base::ids::{Partition, PartitionKey, SortKey};

fn bytes(bytes: i64) -> Growth {
    Growth {
        bytes,
        ..Growth::default()
    }
}

fn counted(stored: i64, scanned: u64) -> ScopeUsage {
    let mut usage = ScopeUsage::default();
    usage.end_count(
        0,
        ScopeCount {
            stored: bytes(stored),
            scanned,
            is_partial: false,
        },
    );
    usage
}

fn quota(max: u64, used: u64) -> Quota {
    Quota {
        bytes: Some(QuotaLimit {
            max,
            used,
            owner: QuotaOwner::Bucket,
        }),
        ..Quota::default()
    }
}

#[test]
fn a_count_replaces_only_the_writes_that_ended_before_it_began() {
    let mut usage = counted(0, 0);
    usage.begin_write(bytes(1 + 10 + 100 + 1000));
    usage.end_write(bytes(1), true);
    usage.begin_count();
    usage.end_write(bytes(10), true);
    usage.end_write(bytes(100), false);
    assert_eq!(usage.estimate(), bytes(1011));
    usage.end_count(
        0,
        ScopeCount {
            stored: bytes(5),
            ..ScopeCount::default()
        },
    );
    assert_eq!(usage.estimate(), bytes(1015));
    usage.end_count(
        0,
        ScopeCount {
            is_partial: true,
            ..ScopeCount::default()
        },
    );
    assert_eq!(usage.counted(), bytes(5));
}

#[test]
fn a_partial_count_frees_nothing_and_counts_nothing_twice() {
    let count = |usage: &mut ScopeUsage, found, is_partial| {
        usage.begin_count();
        let count = ScopeCount {
            stored: bytes(found),
            scanned: 0,
            is_partial,
        };
        usage.end_count(0, count);
        usage.estimate()
    };
    for (found, estimate) in [(0, 130), (100, 130), (110, 130), (130, 130), (170, 170)] {
        let mut usage = counted(100, 0);
        usage.begin_write(bytes(30));
        usage.end_write(bytes(30), true);
        assert_eq!(count(&mut usage, found, true), bytes(estimate));
        assert_eq!(count(&mut usage, found, true), bytes(estimate));
        assert_eq!(count(&mut usage, 7, false), bytes(7));
    }
}

#[test]
fn a_scope_has_changed_from_the_end_of_a_write_until_the_next_count_begins() {
    let mut usage = counted(0, 0);
    let growth = Growth {
        items: 2,
        ..bytes(10)
    };
    let items = Some(QuotaLimit {
        max: 9,
        used: 1,
        owner: QuotaOwner::Bucket,
    });
    let room = |usage: &ScopeUsage| {
        usage
            .with_writes_in_flight(Quota {
                items,
                ..Quota::default()
            })
            .items
            .unwrap()
            .room()
    };
    usage.begin_write(growth);
    assert_eq!((usage.has_changed(), room(&usage)), (false, 6));
    usage.end_write(growth, true);
    assert_eq!(
        (usage.has_changed(), room(&usage), usage.counts_begun()),
        (true, 8, 0)
    );
    usage.begin_count();
    assert_eq!((usage.has_changed(), usage.counts_begun()), (false, 1));
}

#[test]
fn a_job_reserves_room_for_its_key_but_no_more_than_there_is() {
    let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap());
    let growth = Growth::of_new_item(&partition, 4 + QUOTA_JOB_KEY_BYTES, 1, false);
    let action = Some(ItemAction::Enqueue {
        value: Value::Bytes(b"v"[..].into()),
        delay_ms: 0,
    });
    let sort_key = SortKey::new("name").unwrap();
    let job = ItemOperation {
        sort_key,
        condition: None,
        wants_values: false,
        action,
    };
    let body = TransactionBody::Operations(vec![job]);
    let transaction = Transaction {
        partition,
        once: None,
        body,
        answer_bytes_max: 0,
        quota: None,
    };
    let demand = WriteDemand::of_transaction(&transaction);
    assert_eq!(demand.within(Quota::default()), growth);
    assert_eq!(demand.within(quota(10, 3)), Growth { bytes: 7, ..growth });
}

#[test]
fn the_nodes_divide_an_eighth_of_the_room() {
    let has_credit =
        |growth, nodes| counted(200, 0).has_credit(quota(1000, 200), bytes(growth), nodes);
    assert!(has_credit(100, 1) && !has_credit(101, 1) && has_credit(25, 4) && !has_credit(26, 4));
}

#[test]
fn a_write_waits_only_for_the_first_count_and_for_short_ones() {
    let short = counted(0, 10);
    let long = counted(0, 2 * QUOTA_PAGE_ROWS as u64);
    assert_eq!(
        ScopeUsage::default().recount(0, false),
        Recount::BeforeTheWrite
    );
    assert_eq!(
        [short.recount(0, false), short.recount(0, true)],
        [Recount::NotYet, Recount::BeforeTheWrite]
    );
    assert_eq!(
        short.recount(QUOTA_COUNT_AGE_MS_MAX, false),
        Recount::InBackground
    );
    assert_eq!(
        [1, 2].map(|pages| long.recount(pages * QUOTA_PAGE_DELAY_MS, true)),
        [Recount::NotYet, Recount::InBackground]
    );
}

/// The quota of a user who holds 1,000 of the 3,000 bytes in a bucket for 10,000.
fn of_user(prefix: &str, max: Option<u64>, factor: u64, [own, all]: [Growth; 2]) -> Quota {
    let bucket = BucketId([1; 32]);
    let user = Some((QuotaScope::of_prefix(bucket, prefix), max));
    let caller = CallerQuotas {
        bucket,
        key: None,
        user,
        has_neighbours: !prefix.is_empty(),
    };
    let mut usage = PerScope {
        user: counted(1000, 1),
        ..PerScope::default()
    };
    usage.user.begin_write(own);
    usage.bucket.begin_write(all);
    caller
        .quotas(quota(10_000, 3000), usage, factor, u64::MAX)
        .combined()
}

#[test]
fn a_user_without_a_limit_of_its_own_leaves_as_much_as_it_holds() {
    let room = |prefix, max| of_user(prefix, max, 1, [bytes(0); 2]).bytes.unwrap().room();
    assert_eq!(
        [room("u/", None), room("u/", Some(7000)), room("", None)],
        [3000, 6000, 7000]
    );
    assert_eq!(
        of_user("u/", None, 1, [bytes(0); 2])
            .idempotency_records
            .user,
        Some(QUOTA_USER_ALLOWANCE_BYTES_MIN)
    );
}

#[test]
fn a_user_who_moves_jobs_leaves_a_quarter_of_the_common_room() {
    let room = |max| of_user("u/", max, 4, [bytes(0); 2]).bytes.unwrap().room();
    assert_eq!(
        [room(None), room(Some(3000)), room(Some(1000))],
        [5000, 5000, 3000]
    );
}

#[test]
fn the_tombstones_of_greedy_users_leave_each_new_user_its_own_limit() {
    let room = |tombstone_bytes| {
        let used = Growth {
            tombstone_bytes,
            ..Growth::default()
        };
        let common = Quota::new(QuotaOwner::Key, None, Some(10_000), used, 0);
        share(common, counted(0, 0), Some(100), false)
            .room()
            .tombstone_bytes
    };
    assert_eq!([0, 4000, 5000].map(room), [2500, 500, 100]);
}

#[test]
fn a_prefix_that_is_full_of_tombstones_has_room_with_the_limit_that_its_refusal_names() {
    let tombstones = |tombstone_bytes| Growth {
        tombstone_bytes,
        ..Growth::default()
    };
    let mut full = ScopeUsage::default();
    let count = ScopeCount {
        stored: tombstones(128 << 20),
        ..ScopeCount::default()
    };
    full.end_count(0, count);
    let usage = PerScope {
        key: full,
        user: full,
        bucket: ScopeUsage::default(),
    };

    for key in [None, Some((QuotaScope::default(), 50 << 20))] {
        let write = |stored_bytes| {
            let caller = CallerQuotas {
                bucket: BucketId(Default::default()),
                key: key.clone(),
                user: Some((QuotaScope::default(), Some(stored_bytes))),
                has_neighbours: true,
            };
            let quotas = caller.quotas(Quota::default(), usage, 1, u64::MAX);
            quotas.combined().check(tombstones(100))
        };

        let refusal = write(20_000_000).unwrap_err().for_user().to_string();
        let remedy = "have storedBytes of these credentials raised well above";
        assert!(refusal.contains(remedy), "{refusal}");
        assert_eq!(write(300_000_000), Ok(()));
    }
}

#[test]
fn the_writes_in_flight_of_other_users_count_against_the_bucket() {
    let room = |max| {
        of_user("u/", max, 1, [bytes(0), bytes(4000)])
            .bytes
            .unwrap()
            .room()
    };
    assert_eq!([room(None), room(Some(7000))], [1000, 3000]);
}
