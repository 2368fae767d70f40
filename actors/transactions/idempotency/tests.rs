use super::*;
use troupe_base::ids::{Partition, PartitionKey};
use troupe_base::limits::{QUOTA_ALLOWANCE_BYTES_MIN, QUOTA_USER_ALLOWANCE_BYTES_MIN};
use troupe_quorum::message::transaction::{Idempotency, TakeKind, TakeQuery};
use troupe_store::idempotency::TransactionId;
use troupe_store::range::KeyRange;

const MIB: u64 = 1 << 20;
const BUCKET: BucketId = BucketId([1; 32]);

/// The smallest allowances that quotas give.
const LIMITS: IdempotencyLimits = IdempotencyLimits {
    bucket: Some(QUOTA_ALLOWANCE_BYTES_MIN),
    key: Some(QUOTA_ALLOWANCE_BYTES_MIN),
    user: Some(QUOTA_USER_ALLOWANCE_BYTES_MIN),
};

fn user(key: u8, number: u8) -> BudgetKey {
    let owner = Tenant::of_key([key; 12]).user("bucket", &number.to_string());
    BudgetKey {
        bucket: BUCKET,
        owner,
        kind: IdempotencyKind::Values,
    }
}

fn take(kind: TakeKind) -> Transaction {
    Transaction {
        partition: Partition::new(BUCKET, PartitionKey::new("p").unwrap()),
        once: Some(Idempotency {
            id: TransactionId {
                time_ms: 1,
                hash: [1; 16],
            },
            fingerprint: [1; 8],
        }),
        body: TransactionBody::Take(TakeQuery {
            kind,
            items_max: 1,
            will_wait: false,
        }),
        answer_bytes_max: 10 << 20,
        quota: None,
    }
}

/// Records an outcome if there is room for it.
fn add(
    pools: &mut Pools,
    now_ms: u64,
    tenant: BudgetKey,
    bytes: u64,
    limits: IdempotencyLimits,
) -> bool {
    pools.forget_purged(now_ms);
    let has_room = pools.reserve(now_ms, tenant, bytes, limits, u64::MAX);
    if has_room {
        pools.release(tenant, bytes);
        pools.record(now_ms, tenant, bytes);
    }
    has_room
}

#[test]
fn a_steady_user_always_has_room_and_one_without_room_can_delete() {
    let writes = BudgetKey {
        kind: IdempotencyKind::Rest,
        ..user(1, 0)
    };
    let pools = &mut Pools::default();
    let end_ms = 3 * IDEMPOTENCY_KEPT_MS;
    for now_ms in (0..end_ms).step_by(1000) {
        assert!(add(
            pools,
            now_ms,
            writes,
            20 * (1 + 100) * IDEMPOTENCY_PART_BYTES as u64,
            LIMITS
        ));
    }

    // A burst uses up the allowance.
    assert!(add(
        pools,
        end_ms,
        writes,
        QUOTA_USER_ALLOWANCE_BYTES_MIN / 2,
        LIMITS
    ));
    assert!(!add(pools, end_ms, writes, 1, LIMITS));
    assert!(add(
        pools,
        end_ms,
        BudgetKey {
            kind: IdempotencyKind::Deletions,
            ..writes
        },
        1,
        LIMITS
    ));
}

#[test]
fn greedy_users_stay_within_their_key_and_their_bucket_and_leave_room_for_others() {
    let of_key = IdempotencyLimits {
        bucket: None,
        ..LIMITS
    };
    let of_bucket = IdempotencyLimits {
        key: None,
        ..LIMITS
    };
    for (limits, keys) in [(of_key, 1), (of_bucket, 10)] {
        let pools = &mut Pools::default();
        let mut held = 0;
        for number in 0..100 {
            while add(pools, 1, user(number % keys, number), 3 * MIB, limits) {
                held += 3 * MIB;
            }
        }
        assert!(
            (512 * MIB..QUOTA_ALLOWANCE_BYTES_MIN).contains(&held),
            "{held}"
        );
        assert_eq!(pools.last_refusal, Some((1, BUCKET)));

        // Another user, the key itself and another bucket still have room.
        let backend = BudgetKey {
            owner: user(0, 0).owner.key(),
            ..user(0, 0)
        };
        let unknown_peer = BudgetKey {
            bucket: BucketId([2; 32]),
            ..user(99, 0)
        };
        for (tenant, bytes) in [
            (user(0, 200), 20_000),
            (backend, 20_000),
            (unknown_peer, 100 * MIB),
        ] {
            assert!(
                add(pools, IDEMPOTENCY_KEPT_MS, tenant, bytes, limits),
                "{tenant:?}"
            );
        }

        // The purge makes room again.
        assert!(add(
            pools,
            1 + IDEMPOTENCY_KEPT_MS + PERIOD_MS,
            user(0, 0),
            3 * MIB,
            limits
        ));
        pools.forget_purged(9 * IDEMPOTENCY_KEPT_MS);
        assert!(pools.ledgers.is_empty());
    }
}

#[test]
fn waiting_requests_count_against_the_free_space_and_a_full_store_can_be_emptied() {
    let budget = IdempotencyBudget::default();
    let lease = take(TakeKind::Lease { lease_ms: 1 });
    let mut waiting: Vec<_> = (0..20)
        .filter_map(|_| budget.reserve(None, &lease, None, 800 * MIB, 0))
        .collect();
    assert_eq!((waiting.len(), budget.short_bucket()), (8, Some(BUCKET)));
    assert!(
        budget
            .reserve(
                None,
                &take(TakeKind::Delete(KeyRange::all())),
                None,
                0,
                100 * MIB
            )
            .is_some()
    );

    // Only the real outcome stays charged.
    budget.record(waiting.remove(0), &lease, &Ok(Vec::new()));
    drop(waiting);
    assert_eq!(
        budget.bytes(IdempotencyPool::Bucket(BUCKET)),
        IDEMPOTENCY_PART_BYTES as u64
    );
}

#[test]
fn a_full_store_gives_requests_that_add_values_only_the_smallest_pool() {
    let budget = IdempotencyBudget::default();
    let lease = take(TakeKind::Lease { lease_ms: 1 });
    let reservations = (0..100).map_while(|_| budget.reserve(None, &lease, None, 0, 0));
    let held: Vec<_> = reservations.collect();
    let before_last: u64 = held.iter().skip(1).map(|room| room.bytes).sum();
    assert!(before_last < IDEMPOTENCY_BYTES_MIN, "{before_last}");
}

#[test]
fn idempotency_records_leave_half_of_the_free_space_however_often_the_node_restarts() {
    let space = 8000 * MIB;
    let lease = take(TakeKind::Lease { lease_ms: 1 });
    let mut stored = 0;
    for _start in 0..100 {
        let budget = IdempotencyBudget::default();
        let mut held = Vec::new();
        while let Some(room) = budget.reserve(None, &lease, None, space - stored, stored) {
            stored += room.bytes;
            held.push(room);
        }
    }
    assert!((space / 4..=space / 2).contains(&stored), "{stored}");
}
