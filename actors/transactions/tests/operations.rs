//! What the operations of one transaction do to its items.

use super::group::{NOW, act, get, item, job, key, now, set, value};
use crate::apply::{Applier, ItemsByKey, LeaderTime};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClockStep;
use troupe_causality::{ETag, Expiry, Value};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, JobKey, OperationResult, RequeueReason,
};
use troupe_shard::{
    Condition, FailureReason, Quota, QuotaLimit, QuotaOwner, ShardLimits, WriteError,
};
use troupe_test_fakes::model::partition;

/// The number of items that change, and the result of the first operation.
fn apply(
    operations: &[ItemOperation],
    stored: &[(&str, Value<'static>)],
    quota: Option<Quota>,
) -> Result<(usize, OperationResult), WriteError> {
    let mut applier = Applier {
        now: now(),
        limits: ShardLimits::default(),
        time: 0,
    };
    let olds = stored.iter().map(|(at, old)| (key(at), item(old.clone())));
    let olds: ItemsByKey<'_> = olds.collect();
    let (news, mut results) = applier.apply(&partition("pk"), operations, &olds, quota)?;
    Ok((news.len(), results.remove(0)))
}

fn reasons(refusal: WriteError) -> Vec<FailureReason> {
    let WriteError::ConditionFailed(failed) = refusal else {
        panic!("{refusal:?}")
    };
    failed.iter().map(|item| item.reason).collect()
}

fn expiring(text: &'static str, at_ms: u64) -> Value<'static> {
    Value::until(text.as_bytes().into(), Expiry::at_ms(at_ms))
}

#[test]
fn a_counter_may_reach_its_bounds_and_keeps_its_expiry() {
    use FailureReason::{AboveMax, BelowMin, NotInteger};
    let later = NOW.0 + 1000;
    let add = |old: &'static str, amount| {
        let action = ItemAction::Add {
            amount,
            min: Some(2),
            max: Some(9),
            expiry: None,
        };
        let both = ["m", "n"].map(|key| act(key, action.clone()));
        let applied = apply(
            &both,
            &["m", "n"].map(|key| (key, expiring(old, later))),
            None,
        );
        let (_, result) = applied.map_err(reasons)?;
        assert_eq!(result.expiry, Expiry::at_ms(later));
        Ok(result.sum.unwrap())
    };

    assert_eq!([add("5", -3), add("5", 4)], [Ok(2), Ok(9)]);
    assert_eq!(
        [add("5", -4), add("5", 5), add("05", 1)],
        [BelowMin, AboveMax, NotInteger].map(|reason| Err(vec![reason; 2]))
    );
}

#[test]
fn a_deletion_writes_only_to_an_item_that_has_a_value_even_an_expired_one() {
    for (old, changed, existed) in [
        (value("v"), 1, true),
        (expiring("v", 1000), 1, false),
        (Value::Tombstone, 0, false),
    ] {
        let (count, result) = apply(&[set("k", Value::Tombstone)], &[("k", old)], None).unwrap();
        assert_eq!((count, result.existed), (changed, existed));
    }
}

#[test]
fn an_expired_value_has_a_tag_for_its_writer_and_none_for_a_reader() {
    let expired = || expiring("v", 1000);
    let (_, written) = apply(&[set("k", expired())], &[], None).unwrap();
    assert_ne!(written.item_version.etag, ETag::ABSENT);

    let (_, read) = apply(&[get("k")], &[("k", expired())], None).unwrap();
    assert_eq!(read.item_version.etag, ETag::ABSENT);
}

#[test]
fn only_a_take_counts_as_an_attempt_only_a_retry_ends_a_lease_and_a_job_moves_only_once() {
    let old = job(1, 3);
    for (reason, attempts, is_leased) in [
        (RequeueReason::Take, 4, true),
        (RequeueReason::Extension, 3, true),
        (RequeueReason::Retry, 3, false),
    ] {
        let delay_ms = 500;
        let requeue = [act(&old, ItemAction::Requeue { delay_ms, reason })];
        let (changed, result) = apply(&requeue, &[(&old, value("v"))], None).unwrap();
        let new = result.sort_key.unwrap();
        let new = JobKey::parse(new.as_str()).unwrap();
        assert_eq!(
            (changed, new.due_ms, new.attempts, new.is_leased),
            (2, NOW.0 + delay_ms, attempts, is_leased)
        );

        let again = apply(&requeue, &[(&old, Value::Tombstone)], None);
        assert_eq!(again.map_err(reasons), Err(vec![FailureReason::Condition]));
    }
}

#[test]
fn a_deletion_needs_no_quota_even_beside_a_write() {
    let full = Some(QuotaLimit {
        max: 1,
        used: 1,
        owner: QuotaOwner::Bucket,
    });
    let quota = Some(Quota {
        tombstone_bytes: full,
        ..Quota::default()
    });
    let operations = [set("a", Value::Tombstone), set("b", value("2"))];
    let stored = [("a", value("1")), ("b", value("1"))];
    assert!(apply(&operations, &stored, quota).is_ok());

    let creation = apply(&operations, &stored[..1], quota);
    assert!(matches!(creation, Err(WriteError::QuotaExceeded(_))));
}

#[test]
fn a_job_without_a_delay_is_due_at_once_although_the_time_of_jobs_lags() {
    let jobs = WallMs(NOW.0 - 50);
    let lagging = LeaderTime { jobs, ..now() };
    assert_eq!([0, 1].map(|ms| lagging.due_after(ms)), [jobs.0, NOW.0 + 1]);
}

#[test]
fn after_a_step_of_the_clock_only_the_holder_can_write_a_lock_until_its_lease_ends() {
    let lease = |start_ms| Expiry::after(WallMs(start_ms).into(), 30_000);
    let held = item(Value::until(b"first"[..].into(), lease(100_000)));
    let etag = held.etag();
    let olds = ItemsByKey::from([(key("lock"), held)]);

    // The clock was set a minute ahead as soon as the lock had been taken.
    let after = |age_ms, condition, action: fn(Option<Expiry>) -> ItemAction| {
        let time = WallMs(160_000 + age_ms);
        let now = LeaderTime {
            cluster: time.into(),
            step: ClockStep {
                gain_ms: 60_000,
                age_ms,
            },
            ..now()
        };
        let operation = ItemOperation {
            condition: Some(condition),
            ..act("lock", action(lease(time.0)))
        };
        let mut applier = Applier {
            now,
            limits: ShardLimits::default(),
            time: 0,
        };
        let operations = [operation];
        let applied = applier.apply(&partition("pk"), &operations, &olds, None);
        applied.map(|(_, results)| results[0].existed)
    };
    let claim = |expiry| ItemAction::Set(Value::until(b"second"[..].into(), expiry));
    let renew = ItemAction::Touch;

    assert_eq!(
        after(29_000, Condition::Absent, claim),
        Err(WriteError::TimeUnknown)
    );
    assert_eq!(after(29_000, Condition::Matches(etag), renew), Ok(true));
    let as_absent = Condition::Matches(troupe_causality::Item::empty().etag());
    assert_eq!(
        after(29_000, as_absent, claim),
        Err(WriteError::TimeUnknown)
    );
    let revival = after(29_000, Condition::Exists, renew).unwrap_err();
    assert_eq!(reasons(revival), [FailureReason::Condition]);

    assert_eq!(after(30_000, Condition::Absent, claim), Ok(false));
    let late = after(30_000, Condition::Matches(etag), renew).unwrap_err();
    assert_eq!(reasons(late), [FailureReason::Condition]);
}
