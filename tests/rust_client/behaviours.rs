//! The library has the behaviours of `tests/vectors/behaviours.md`, at three real nodes of which
//! one is killed half way. Each behaviour is a function of its name, which also names its
//! partition.
//!
//! With `TROUPE_TEST_PIPELINED`, even a lone call travels in a pipeline, if it may.
//! `TROUPE_TEST_ONLY=lock|queue` selects behaviours by parts of their names. The kill always runs.

use crate::faulty_proxy::{FaultyProxy, certificate, fault_cases};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Full};
use k2v_client::{
    AsJson, BatchDelete, BatchInsert, BatchRead, Bucket, Call, ClientBuilder, Delegation, Error,
    ErrorClass, Event, Events, Expiry, FailureReason, InvalidArgument, Items, K2vClient, KeyRange,
    Lock, Op, Partition, Queue, QueueStats, RateLimit, ResetReason, RetryPolicy, Scope, Union,
    Value,
};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{BUCKET, Cluster, free_address};

const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(250);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn the_library_has_the_behaviours_of_every_client() {
    let mut cluster = Cluster::start(3);
    let endpoints: Vec<_> = cluster
        .members
        .iter()
        .map(|member| format!("http://{}", member.k2v_addr))
        .collect();
    let bucket = bucket_at(&cluster, &endpoints.join(","));
    macro_rules! check {
        ($($behaviour:ident($($argument:expr),*);)*) => {$(
            if is_selected(stringify!($behaviour)) {
                println!("{}", stringify!($behaviour));
                let partition = bucket.partition(stringify!($behaviour));
                tokio::time::timeout(TIMEOUT, $behaviour(&partition, $($argument),*)).await.unwrap();
            }
        )*};
    }
    check! {
        values_round_trip();
        missing_item_has_no_value();
        naughty_keys_round_trip(&bucket);
        insert_replaces_what_was_read();
        value_skips_tombstones(&bucket);
        set_leaves_no_siblings();
        many_items_are_set_and_read_in_one_step();
        pop_has_one_winner();
        touch_changes_only_the_expiry();
        transact_is_all_or_nothing();
        keys_are_listed_without_values();
        lock_is_renewed_or_known_lost(&cluster);
        queue_delays_and_waits();
        queue_moves_failing_jobs_to_dead_letters(&bucket);
        key_that_cannot_read_sets_deletes_and_enqueues(&bucket, &endpoints[1]);
        resolve_merges_siblings();
        create_has_one_winner();
        batches_write_and_read_many_items(&bucket);
        listings_stream_across_pages(&bucket);
        watch_yields_content_then_changes();
        watch_says_why_it_resets(&bucket);
        watch_resumes_a_listing(&bucket);
        watch_prunes_deleted_items(&bucket);
        watch_follows_several_partitions(&bucket);
        errors_have_classes(&cluster);
        widest_action_must_be_spelt_out(&bucket, &endpoints[1]);
        update_keeps_the_expiry();
        poll_waits_for_a_change();
        poll_outlasts_a_stopping_node(&cluster);
        write_repeated_by_a_proxy_is_applied_once(&cluster);
        etag_survives_a_compressing_proxy(&cluster);
        watch_of_many_partitions_resumes(&cluster, &bucket);
        wrong_clock_is_corrected(&cluster);
        watches_do_not_block_other_calls(&bucket);
        cancelled_calls_leave_the_client_usable();
        slow_down_is_awaited_at_the_same_node(&cluster);
        slow_down_beyond_the_deadline_is_an_error(&cluster);
        garbled_answer_is_applied_once(&cluster);
        request_can_be_followed(&cluster);
        stuck_dead_letter_holds_up_no_job(&bucket, &endpoints[0]);
        delegated_limits_apply(&bucket, &endpoints[0]);
        revoked_credentials_are_denied(&bucket, &endpoints[0]);
        subject_is_revoked_alone(&bucket, &endpoints[0]);
        faults_have_the_listed_outcomes(&cluster);
        foreign_answer_is_an_outage(&cluster);
        slow_transfer_does_not_time_out(&cluster);
        nearest_endpoint_is_preferred(&cluster);
        endless_waits_outlast_an_outage(&cluster);
        iterated_job_is_renewed();
        lost_lease_is_reported(&cluster);
        burst_of_calls_waits_in_line(&cluster);
        stopped_worker_costs_no_attempt(&cluster, &bucket);
        unsent_claim_is_unavailable(&cluster);
        wrong_address_is_named(&cluster);
        crashing_job_spares_its_batch(&bucket);
        queue_is_counted(&bucket);
        url_opens_the_bucket_in_any_region(&cluster);
        pipelined_calls_have_their_own_outcomes(&cluster, &bucket);
        each_incr_counts_once_if_a_pipeline_is_cut(&cluster);
    }
    kill_the_first_node_under_load(&mut cluster, &bucket).await;
    check! {
        replace_needs_the_current_etag();
        update_counts_every_increment();
        take_hands_out_each_item_once();
        incr_counts_within_its_bounds();
        lock_has_one_holder();
        queue_redelivers_until_acknowledged();
        rate_limit_admits_exactly_its_limit();
        lost_answer_is_applied_once(&cluster);
        refusal_after_a_lost_answer_is_unknown(&cluster);
        values_expire();
        conditional_batch_is_all_or_nothing(&bucket);
        presigned_urls_need_no_credentials(&bucket);
        delegated_credentials_are_confined(&bucket, &endpoints[1]);
        dead_endpoint_is_skipped(&cluster);
        unapplied_write_is_repeated(&cluster);
        lost_answer_is_repeated_only_if_safe(&cluster);
        update_stops_at_an_unknown_outcome(&cluster);
    }
}

fn is_selected(behaviour: &str) -> bool {
    let only = std::env::var("TROUPE_TEST_ONLY").unwrap_or_default();
    only.split('|').any(|part| behaviour.contains(part))
}

async fn kill_the_first_node_under_load(cluster: &mut Cluster, bucket: &Bucket) {
    let (kill, is_time) = tokio::sync::mpsc::channel(3);
    let calls = bucket.partition("calls");
    let pipelined = bucket.partition("pipelined");
    let watched = bucket.partition("watched");
    let (killed, is_killed) = tokio::sync::watch::channel(false);
    let half_way = HalfWay { kill, is_killed };
    let both = async {
        tokio::join!(
            calls_survive_a_killed_node(&calls, half_way.clone()),
            pipelined_calls_survive_a_killed_node(&pipelined, half_way.clone()),
            watch_survives_a_killed_node(&watched, bucket, half_way.clone()),
            async {
                let mut is_time = is_time;
                for _ in 0..3 {
                    is_time.recv().await.unwrap();
                }
                cluster.kill(0);
                killed.send_replace(true);
            },
        )
    };
    tokio::time::timeout(TIMEOUT * 2, both).await.unwrap();
}

/// The cluster's bucket, for a new client of these endpoints.
fn bucket_at(cluster: &Cluster, endpoints: &str) -> Bucket {
    let key = &cluster.credentials;
    client_builder(&key.region, endpoints, &key.key_id, &key.secret)
        .build()
        .unwrap()
        .bucket(BUCKET)
}

fn client_builder(
    region: &str,
    endpoints: impl AsRef<str>,
    key: &str,
    secret: &str,
) -> ClientBuilder {
    let builder = K2vClient::builder(region, endpoints, key, secret);
    if std::env::var_os("TROUPE_TEST_PIPELINED").is_some() {
        builder.pipeline_every_call()
    } else {
        builder
    }
}

/// The first node is killed once all three behaviours that span the kill have asked for it.
#[derive(Clone)]
struct HalfWay {
    kill: tokio::sync::mpsc::Sender<()>,
    is_killed: tokio::sync::watch::Receiver<bool>,
}

impl HalfWay {
    async fn kill(&mut self) {
        self.kill.send(()).await.unwrap();
        self.is_killed
            .wait_for(|is_killed| *is_killed)
            .await
            .unwrap();
    }
}

async fn text(partition: &Partition, sk: &str) -> Option<String> {
    let item = partition.get(sk).await.unwrap();
    item.value()
        .unwrap()
        .map(|data| String::from_utf8(data.to_vec()).unwrap())
}

async fn sort_keys(items: Items) -> Vec<String> {
    items
        .page_size(4)
        .map_ok(|entry| entry.sort_key)
        .try_collect()
        .await
        .unwrap()
}

#[track_caller]
fn class(result: Result<impl Debug, Error>) -> ErrorClass {
    result.unwrap_err().class()
}

/// The same partition through a proxy in front of a node that stays up.
fn behind_proxy(
    partition: &Partition,
    cluster: &Cluster,
    script: &str,
) -> (Partition, FaultyProxy) {
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, script);
    (
        bucket_at(cluster, &proxy.endpoint).partition(partition.key()),
        proxy,
    )
}

async fn values_round_trip(partition: &Partition) {
    for value in [Bytes::from_iter(0..=255), Bytes::new(), "grüß 🦀".into()] {
        partition.set("s", &value).await.unwrap();
        assert_eq!(
            partition.get("s").await.unwrap().value().unwrap(),
            Some(&value)
        );
    }
    partition.set("s", AsJson(("ann", 7))).await.unwrap();
    assert_eq!(
        partition.get("s").await.unwrap().json().unwrap(),
        Some(("ann".to_owned(), 7))
    );
}

async fn missing_item_has_no_value(partition: &Partition) {
    let missing = partition.get("s").await.unwrap();
    assert_eq!(missing.value().unwrap(), None);
    let (awaited, written) = tokio::join!(partition.wait_for("s"), partition.set("s", "v"));
    assert_eq!(awaited.unwrap().etag, Some(written.unwrap().etag));
    assert!(
        partition
            .poll("s", &missing.token, HOUR)
            .await
            .unwrap()
            .is_some()
    );
    partition.delete("s").await.unwrap();
    let deleted = partition.get("s").await.unwrap();
    assert_eq!(
        (deleted.value().unwrap(), &deleted.etag),
        (None, &missing.etag)
    );
}

async fn naughty_keys_round_trip(partition: &Partition, bucket: &Bucket) {
    for key in [
        "a//b",
        "a/../b",
        "..",
        "%2F",
        "a+b c",
        "?#&=",
        "line\nfeed\0",
        "مرحبا 🦀",
    ] {
        let naughty = bucket.partition(key);
        naughty.create(key, key).expires_in(HOUR).await.unwrap();
        assert_eq!(text(&naughty, key).await.unwrap(), key);
        assert_eq!(sort_keys(naughty.items()).await, [key]);
    }
    assert_eq!(class(partition.get("").await), ErrorClass::InvalidRequest);
}

async fn insert_replaces_what_was_read(partition: &Partition) {
    let one = partition.insert("s", "one").await.unwrap();
    partition.insert("s", "unseen").await.unwrap();
    partition
        .insert("s", "two")
        .token(&one.token)
        .await
        .unwrap();
    let values = BTreeSet::from_iter(partition.get("s").await.unwrap().values);
    assert_eq!(values, BTreeSet::from(["two".into(), "unseen".into()]));
}

async fn set_leaves_no_siblings(partition: &Partition) {
    try_join_all(["a", "b"].map(|value| partition.insert("s", value)))
        .await
        .unwrap();
    join_all((0..8).map(async |racer: u8| {
        partition.set("s", [racer]).await.unwrap();
        assert_eq!(partition.get("s").await.unwrap().values.len(), 1);
    }))
    .await;
}

async fn many_items_are_set_and_read_in_one_step(partition: &Partition) {
    join_all((0..8).map(async |racer: u8| {
        partition
            .set_many([("a", [racer]), ("b", [racer])], Expiry::In(HOUR))
            .await
            .unwrap();
        let items = partition
            .get_many(["b", "a", "missing", "a"])
            .await
            .unwrap();
        assert_eq!(items["a"].values, items["b"].values);
        assert!(items["a"].expires_at().is_some() && items["missing"].is_tombstone());
    }))
    .await;
    let too_many = (0..=1_000).map(|number| (number.to_string(), "v"));
    assert_eq!(
        class(partition.set_many(too_many, Expiry::Never).await),
        ErrorClass::InvalidRequest
    );
    assert_eq!(sort_keys(partition.items()).await, ["a", "b"]);
    assert!(partition.get_many([""; 0]).await.unwrap().is_empty());
}

async fn pop_has_one_winner(partition: &Partition) {
    partition
        .set_many([("a", ""), ("b", "")], Expiry::Never)
        .await
        .unwrap();
    let popped = try_join_all((0..8).map(|_| partition.pop("a")))
        .await
        .unwrap();
    assert_eq!(
        popped
            .into_iter()
            .flatten()
            .flat_map(|taken| taken.values)
            .collect::<Vec<_>>(),
        [""]
    );
    assert_eq!(
        [
            partition.delete("b").await.unwrap(),
            partition.delete("b").await.unwrap()
        ],
        [true, false]
    );
}

#[track_caller]
fn reason(result: Result<impl Debug, Error>) -> FailureReason {
    result.unwrap_err().remote().unwrap().failed[0].reason
}

async fn incr_counts_within_its_bounds(partition: &Partition) {
    partition.incr("n", 0).expires_in(HOUR).await.unwrap();
    let expiry = partition.get("n").await.unwrap().expires_at().unwrap();
    let sums = try_join_all((0..10).map(|_| partition.incr("n", 1).expires_in(HOUR * 2))).await;
    assert_eq!(
        BTreeSet::from_iter(sums.unwrap()),
        BTreeSet::from_iter(1..=10)
    );
    assert_eq!(partition.get("n").await.unwrap().expires_at(), Some(expiry));
    assert_eq!(
        reason(partition.incr("n", 1).max(10).await),
        FailureReason::AboveMax
    );
    assert_eq!(
        reason(partition.incr("n", -11).min(0).await),
        FailureReason::BelowMin
    );
    assert_eq!(
        reason(partition.incr("n", i64::MAX).await),
        FailureReason::Overflow
    );
    assert_eq!(partition.incr("n", i64::MIN).await.unwrap(), i64::MIN + 10);
    partition.set("n", "1.5").await.unwrap();
    assert_eq!(
        reason(partition.incr("n", 1).await),
        FailureReason::NotInteger
    );
}

async fn touch_changes_only_the_expiry(partition: &Partition) {
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(4_000_000_000_001);
    partition.set("s", "v").expires_in(HOUR).await.unwrap();
    for (expiry, expected) in [(Expiry::At(time), Some(time)), (Expiry::Never, None)] {
        assert!(
            partition.touch("s", expiry).await.unwrap()
                && !partition.touch("missing", expiry).await.unwrap()
        );
        let item = partition.get("s").await.unwrap();
        assert_eq!(
            (item.expires_at(), item.values),
            (expected, vec!["v".into()])
        );
    }
    assert_eq!(sort_keys(partition.items()).await, ["s"]);
}

async fn transact_is_all_or_nothing(partition: &Partition) {
    partition.set("a", "old").await.unwrap();
    let ops = [
        Op::set("a", "new").and_get(),
        Op::incr("n", 5),
        Op::check("open", &k2v_client::Condition::Exists),
    ];
    let refused = partition.transact(&ops).await.unwrap_err();
    let failed = refused
        .remote()
        .unwrap()
        .failed
        .iter()
        .map(|item| (item.sort_key.as_str(), item.reason));
    assert_eq!(Vec::from_iter(failed), [("open", FailureReason::Condition)]);
    partition.set("open", "").await.unwrap();
    let results = partition.transact(&ops).await.unwrap();
    assert_eq!(
        (&results[0].values, results[1].sum, results[2].existed),
        (&Some(vec!["old".into()]), Some(5), Some(true))
    );
    assert_eq!(partition.get("a").await.unwrap().etag, results[0].etag);
}

async fn keys_are_listed_without_values(partition: &Partition) {
    partition
        .set_many(["a", "b1", "b2", "b3"].map(|sk| (sk, "v")), Expiry::Never)
        .await
        .unwrap();
    partition.delete("b2").await.unwrap();
    for keys in [
        partition.keys(KeyRange::all().prefix("b")),
        partition.items().start("b").page_size(1).keys(),
    ] {
        assert_eq!(keys.try_collect::<Vec<_>>().await.unwrap(), ["b1", "b3"]);
    }
}

async fn key_that_cannot_read_sets_deletes_and_enqueues(
    partition: &Partition,
    bucket: &Bucket,
    endpoint: &str,
) {
    let rights = Delegation {
        read: false,
        ..Delegation::read_write(Scope::AllPartitions, HOUR)
    };
    let writer = delegated(bucket, &rights, endpoint).partition(partition.key());
    writer
        .set_many([("a", "v"), ("b", "v")], Expiry::Never)
        .await
        .unwrap();
    writer.delete("a").await.unwrap();
    assert_eq!(class(writer.pop("b").await), ErrorClass::Denied);
    assert_eq!(sort_keys(partition.items()).await, ["b"]);
    Queue::new(&writer).put("job").await.unwrap();
}

async fn lock_has_one_holder(partition: &Partition) {
    let lock = Lock::new(partition, "lock").lease(HOUR);
    let mut turns = join_all((0..5).map(async |_| {
        let work = async |fence: u64| {
            let step = partition.incr("steps", 1).await.unwrap();
            assert_eq!(partition.incr("steps", 1).await.unwrap(), step + 1);
            (step, fence)
        };
        lock.acquire().await.unwrap().run(work).await.unwrap()
    }))
    .await;
    turns.sort_unstable();
    assert!(
        turns.is_sorted_by(|earlier, later| earlier.1 < later.1),
        "{turns:?}"
    );
    let holder = lock
        .acquire()
        .await
        .unwrap()
        .run(|_| std::future::pending::<()>());
    tokio::select! {
        ended = holder => panic!("{ended:?}"),
        other = lock.try_acquire(MOMENT) => assert!(other.unwrap().is_none()),
    }
    assert!(
        lock.acquire().await.unwrap().fence() > turns[4].1,
        "dropped work releases its lock"
    );
}

async fn lock_is_renewed_or_known_lost(partition: &Partition, cluster: &Cluster) {
    // A busy machine may delay a renewal beyond the lease, so the lease grows until it is kept.
    for seconds in [2, 8, 32] {
        let lease = Duration::from_secs(seconds);
        let lock = Lock::new(partition, format!("renewed {seconds}")).lease(lease);
        match lock
            .acquire()
            .await
            .unwrap()
            .run(|_| lock.try_acquire(lease + MOMENT))
            .await
        {
            Err(Error::LockLost(_)) if seconds < 32 => {}
            other => {
                assert!(other.unwrap().unwrap().is_none());
                break;
            }
        }
    }
    let lock = Lock::new(partition, "lock").lease(Duration::from_secs(4));
    let mut old = lock
        .clone()
        .lease(Duration::from_secs(1))
        .acquire()
        .await
        .unwrap();
    let new = lock.acquire().await.unwrap();
    assert!(!old.is_held() && new.fence() > old.fence());
    assert!(!old.renew().await.unwrap() && !old.release().await.unwrap());
    let work = async |_| {
        assert!(partition.delete("lock").await.unwrap());
        std::future::pending::<()>().await;
    };
    assert!(matches!(new.run(work).await, Err(Error::LockLost(_))));

    // The work ends in time, but the renewal that is under way outlasts the lease.
    let mut outcome = Err(Error::LockLost(None));
    for seconds in [3, 12, 48] {
        let (frozen, proxy) = behind_proxy(partition, cluster, "pass,freeze");
        let lock = Lock::new(&frozen, format!("frozen {seconds}"));
        let lock = lock.lease(Duration::from_secs(seconds));
        let work = async |_| {
            while proxy.writes() < 2 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        outcome = async { lock.acquire().await?.run(work).await }.await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome.unwrap();
}

async fn queue_redelivers_until_acknowledged(partition: &Partition) {
    let queue = Queue::new(partition).lease(MOMENT);
    let name = queue.put("v").await.unwrap();
    let mut jobs = queue.jobs();
    let first = queue.take(HOUR, 1).await.unwrap().remove(0);
    let second = jobs.try_next().await.unwrap().unwrap();
    assert!(!first.extend(HOUR).await.unwrap() && !first.ack().await.unwrap());
    assert!(
        second.extend(HOUR).await.unwrap() && queue.take(MOMENT * 2, 1).await.unwrap().is_empty()
    );
    assert!(second.retry(Duration::ZERO).await.unwrap());
    let third = jobs.try_next().await.unwrap().unwrap();
    assert_eq!(
        (&third.name, third.attempts, &third.value[..]),
        (&name, 3, &b"v"[..])
    );
    assert!(third.ack().await.unwrap() && sort_keys(partition.items()).await.is_empty());
}

async fn queue_delays_and_waits(partition: &Partition) {
    let queue = Queue::new(partition).lease(HOUR);
    let values = async || {
        Vec::from_iter(
            queue
                .take(HOUR, 9)
                .await
                .unwrap()
                .into_iter()
                .map(|job| job.value),
        )
    };
    queue.put_delayed("late", HOUR).await.unwrap();
    for value in ["c", "a", "b"] {
        queue.put(value).await.unwrap();
    }
    assert_eq!(values().await, ["c", "a", "b"]);
    assert_eq!(
        tokio::join!(values(), queue.put_delayed("soon", MOMENT)).0,
        ["soon"]
    );
}

async fn queue_moves_failing_jobs_to_dead_letters(partition: &Partition, bucket: &Bucket) {
    let dead = bucket.partition(format!("dead letters of {}", partition.key()));
    let queue = Queue::new(partition).dead_letter(1, &dead);
    let name = queue.put("bad").await.unwrap();
    assert!(
        queue
            .take(HOUR, 1)
            .await
            .unwrap()
            .remove(0)
            .retry(HOUR)
            .await
            .unwrap()
    );
    assert!(sort_keys(partition.items()).await.is_empty());
    queue.put("abandoned").await.unwrap();
    let late = queue.take(HOUR, 1).await.unwrap().remove(0);
    partition
        .transact(&[Op::requeue(late.key().await)])
        .await
        .unwrap();
    queue.put("good").await.unwrap();
    assert_eq!(queue.take(HOUR, 1).await.unwrap()[0].value, "good");
    assert!(!late.retry(HOUR).await.unwrap());
    assert_eq!(sort_keys(dead.items()).await.len(), 2);
    assert_eq!(Queue::new(&dead).take(HOUR, 1).await.unwrap()[0].name, name);
    assert_eq!(sort_keys(partition.items()).await.len(), 1);
    assert_eq!(
        class(queue.dead_letter(1, partition).take(HOUR, 1).await),
        ErrorClass::InvalidRequest
    );
}

async fn rate_limit_admits_exactly_its_limit(partition: &Partition) {
    let limit = RateLimit::new(partition, 5, HOUR);
    let hits = try_join_all((0..12).map(|_| limit.hit("ann", 1)))
        .await
        .unwrap();
    let (allowed, refused): (Vec<_>, Vec<_>) = hits.into_iter().partition(|hit| hit.allowed);
    assert_eq!(
        BTreeSet::from_iter(allowed.iter().map(|hit| hit.remaining)),
        BTreeSet::from_iter(0..5)
    );
    assert_eq!(
        refused
            .iter()
            .filter(|hit| (HOUR / 2..=HOUR).contains(&hit.retry_after))
            .count(),
        7
    );
    assert!(limit.hit("bob", 5).await.unwrap().allowed);
    assert!(
        RateLimit::new(partition, 1, HOUR)
            .hit("ann", 1)
            .await
            .unwrap()
            .allowed
    );
    limit.reset("ann").await.unwrap();
    assert_eq!(
        sort_keys(partition.items()).await,
        ["ann/1/3600000", "bob/5/3600000"]
    );
}

async fn value_skips_tombstones(partition: &Partition, bucket: &Bucket) {
    let old = partition.set("s", "old").await.unwrap();
    partition.insert("s", "new").await.unwrap();
    bucket
        .delete_item(partition.key(), "s", &old.token)
        .await
        .unwrap();
    assert!(
        partition
            .get("s")
            .await
            .unwrap()
            .values
            .contains(&Value::Tombstone)
    );
    assert_eq!(text(partition, "s").await.unwrap(), "new");
    partition.insert("s", "another").await.unwrap();
    assert!(matches!(
        partition.get("s").await.unwrap().value(),
        Err(Error::Siblings { count: 2 })
    ));
    assert!(matches!(
        partition.update("s", |_| "v").await,
        Err(Error::Siblings { .. })
    ));
}

async fn resolve_merges_siblings(partition: &Partition) {
    partition.insert("s", "a\n").expires_in(HOUR).await.unwrap();
    let never = |_: &[Value]| -> Value { panic!("there is no conflict") };
    assert_eq!(partition.resolve("s", never).await.unwrap(), "a\n".into());
    partition
        .insert("s", "b\n")
        .expires_in(HOUR * 2)
        .await
        .unwrap();
    let last_expiry = partition
        .get("s")
        .await
        .unwrap()
        .expires
        .into_iter()
        .max()
        .unwrap();
    partition.resolve("s", Union::lines()).await.unwrap();
    let merged = partition.get("s").await.unwrap();
    assert_eq!(
        (merged.values, merged.expires),
        (vec!["a\nb\n".into()], vec![last_expiry])
    );
}

async fn create_has_one_winner(partition: &Partition) {
    let results = join_all((0..8).map(|racer| partition.create("s", racer.to_string()))).await;
    let winner = results.iter().position(Result::is_ok).unwrap();
    let losers = results
        .iter()
        .filter(|result| matches!(result, Err(Error::PreconditionFailed(_))));
    assert_eq!(losers.count(), 7, "{results:?}");
    assert_eq!(text(partition, "s").await.unwrap(), winner.to_string());
}

async fn replace_needs_the_current_etag(partition: &Partition) {
    let one = partition.create("s", "one").await.unwrap();
    let two = partition.replace("s", "two", &one.etag).await.unwrap();
    let refused = partition
        .replace("s", "three", &one.etag)
        .await
        .unwrap_err();
    assert_eq!(refused.class(), ErrorClass::PreconditionFailed);
    assert_eq!(refused.remote().unwrap().failed[0].etag, two.etag);
    assert_eq!(
        class(partition.delete("s").if_match(&one.etag).await),
        ErrorClass::PreconditionFailed
    );
    let listed = partition.items().try_next().await.unwrap().unwrap().item;
    assert_eq!(
        (listed.etag().unwrap(), &listed.values[..]),
        (&two.etag, &["two".into()][..])
    );
    partition.delete("s").if_match(&two.etag).await.unwrap();
    assert_eq!(text(partition, "s").await, None);
}

async fn increment(partition: &Partition) -> Result<u64, Error> {
    partition
        .update_json("count", |count| count.unwrap_or(0) + 1)
        .await
}

async fn update_counts_every_increment(partition: &Partition) {
    let counts = try_join_all((0..10).map(|_| increment(partition)))
        .await
        .unwrap();
    assert_eq!(BTreeSet::from_iter(counts), BTreeSet::from_iter(1..=10));
    assert_eq!(
        partition
            .update("count", |_| Value::Tombstone)
            .await
            .unwrap(),
        Value::Tombstone
    );
    assert_eq!(text(partition, "count").await, None);
}

async fn take_hands_out_each_item_once(partition: &Partition) {
    let keys: Vec<String> = (10..30).map(|number| number.to_string()).collect();
    try_join_all(keys.iter().map(|key| partition.insert(key, key)))
        .await
        .unwrap();
    assert_eq!(partition.pop("29").await.unwrap().unwrap().values, ["29"]);
    assert_eq!(partition.pop("29").await.unwrap(), None);
    let taker = async |_| {
        let mut mine = Vec::new();
        loop {
            let page = partition.take(&KeyRange::all().limit(3)).await.unwrap();
            if page.is_empty() {
                return mine;
            }
            mine.extend(page.into_iter().map(|taken| taken.sort_key));
        }
    };
    let mut taken = join_all((0..4).map(taker)).await.concat();
    taken.sort();
    assert_eq!(taken, keys[..19]);
}

async fn values_expire(partition: &Partition) {
    let before = SystemTime::now();
    partition.set("long", "v").expires_in(HOUR).await.unwrap();
    let expires = partition.get("long").await.unwrap().expires_at().unwrap();
    let second = Duration::from_secs(1);
    assert!((before + HOUR - second..=SystemTime::now() + HOUR + second).contains(&expires));
    assert_eq!(
        partition
            .items()
            .try_next()
            .await
            .unwrap()
            .unwrap()
            .item
            .expires,
        [Some(expires)]
    );
    partition
        .update("short", |_| "v")
        .expires_in(MOMENT)
        .await
        .unwrap();
    let mut item = partition.get("short").await.unwrap();
    while item.value().unwrap().is_some() {
        item = partition
            .poll("short", &item.token, HOUR)
            .await
            .unwrap()
            .unwrap();
    }
    assert_eq!(sort_keys(partition.items()).await, ["long"]);
}

async fn batches_write_and_read_many_items(partition: &Partition, bucket: &Bucket) {
    let keys = ["a", "b"].map(|name| format!("{}/{name}", partition.key()));
    let written = bucket
        .write_batch(&keys.each_ref().map(|pk| BatchInsert::new(pk, "s", pk)))
        .await
        .unwrap();
    let pages = bucket
        .read_batch(&keys.each_ref().map(|pk| BatchRead::item(pk, "s").etags()))
        .await
        .unwrap();
    for index in 0..2 {
        let item = &pages[index].items[0].item;
        assert_eq!(
            (item.etag().unwrap(), &item.values[0]),
            (&written[index].etag, &Value::from(&keys[index]))
        );
    }
    assert_eq!(
        bucket.partition(&keys[0]).delete_prefix("s").await.unwrap(),
        1
    );
}

async fn conditional_batch_is_all_or_nothing(partition: &Partition, bucket: &Bucket) {
    let held = partition.create("held", "old").await.unwrap();
    let write = |sk| BatchInsert::new(partition.key(), sk, "new");
    let refused = bucket
        .write_batch(&[write("free").if_absent(), write("held").if_absent()])
        .await;
    let Err(Error::PreconditionFailed(refusal)) = refused else {
        panic!("{refused:?}")
    };
    let failed: Vec<_> = refusal
        .failed
        .iter()
        .map(|item| (item.sort_key.as_str(), &item.etag))
        .collect();
    assert_eq!(failed, [("held", &held.etag)]);
    assert_eq!(sort_keys(partition.items()).await, ["held"]);
    bucket
        .write_batch(&[
            write("free").if_absent(),
            write("held").if_match(&held.etag),
        ])
        .await
        .unwrap();
    assert_eq!(
        [
            text(partition, "free").await.unwrap(),
            text(partition, "held").await.unwrap()
        ],
        ["new"; 2]
    );
}

async fn listings_stream_across_pages(partition: &Partition, bucket: &Bucket) {
    let keys: Vec<String> = (10..30).map(|number| number.to_string()).collect();
    let prefix = format!("{}/", partition.key());
    let items = keys
        .iter()
        .map(|key| BatchInsert::new(partition.key(), key, "v"));
    let partitions = keys
        .iter()
        .map(|key| BatchInsert::new(format!("{prefix}{key}"), "s", "v"));
    bucket
        .insert_batch(&items.chain(partitions).collect::<Vec<_>>())
        .await
        .unwrap();
    assert_eq!(sort_keys(partition.items()).await, keys);
    assert_eq!(
        sort_keys(partition.items().start("13").end("29").limit(9)).await,
        keys[3..12]
    );
    assert!(
        sort_keys(partition.items().prefix("1").reverse())
            .await
            .iter()
            .eq(keys[..10].iter().rev())
    );
    let listed = bucket
        .partitions()
        .prefix(&prefix)
        .reverse()
        .limit(9)
        .page_size(4);
    let listed: Vec<_> = listed
        .map_ok(|counts| counts.partition_key.replace(&prefix, ""))
        .try_collect()
        .await
        .unwrap();
    assert!(listed.iter().eq(keys.iter().rev().take(9)), "{listed:?}");
}

async fn watch_yields_content_then_changes(partition: &Partition) {
    partition.set("old", "v").await.unwrap();
    let mut watch = partition.watch();
    until_seen(&mut watch, &[&format!("{} old", partition.key())]).await;
    for (sk, write) in [("new", Op::set("new", "v")), ("old", Op::delete("old"))] {
        let etag = partition.transact(&[write]).await.unwrap().remove(0).etag;
        // An item may be delivered twice.
        let is_it = |event| matches!(event, Event::Item { entry, .. } if entry.sort_key == sk && entry.item.etag == etag);
        while !is_it(watch.try_next().await.unwrap().unwrap()) {}
    }
}

async fn watch_says_why_it_resets(partition: &Partition, bucket: &Bucket) {
    let open = || bucket.watch_partitions([partition.key()]);
    let foreign = open().since("of-another-cluster".into());
    for (mut events, reason) in [(open(), ResetReason::New), (foreign, ResetReason::Lost)] {
        assert_eq!(
            events.try_next().await.unwrap(),
            Some(Event::Reset {
                partition_key: None,
                reason
            })
        );
    }
}

/// The events before the first that `is_end` accepts, and the cursor after that one.
async fn events_until(mut events: Events, is_end: impl Fn(&Event) -> bool) -> (Vec<Event>, String) {
    let before = (&mut events)
        .map(Result::unwrap)
        .take_while(|event| std::future::ready(!is_end(event)));
    let before = before.collect().await;
    loop {
        if let Some(Event::Cursor(cursor)) = events.try_next().await.unwrap() {
            return (before, cursor.into());
        }
    }
}

async fn watch_resumes_a_listing(partition: &Partition, bucket: &Bucket) {
    let pk = partition.key();
    let writes: Vec<_> = ('a'..='l')
        .map(|sk| BatchInsert::new(pk, sk.to_string(), "x".repeat(20_000)))
        .collect();
    bucket.insert_batch(&writes).await.unwrap();
    let key_of = |event: &Event| match event {
        Event::Item { entry, .. } => entry.sort_key.clone(),
        Event::Reset { .. } => "reset".to_owned(),
        Event::Prune(_) | Event::Ready | Event::Cursor(_) => String::new(),
    };
    for is_prefix in [false, true] {
        let open = || {
            if is_prefix {
                bucket.watch_prefix(pk)
            } else {
                bucket.watch_partitions([pk])
            }
        };
        let (_, cursor) = events_until(open(), |event| key_of(event) == "h").await;
        let (rest, _) =
            events_until(open().since(cursor.into()), |event| *event == Event::Ready).await;
        let keys: String = rest.iter().map(key_of).collect();
        assert!(!keys.contains("reset"), "{keys}");
        assert!(('i'..='l').all(|key| keys.contains(key)), "{keys}");
        // A prefix's watch repeats an item, at any place, when the slowest replica logs it.
        assert!(is_prefix || keys.starts_with("ijkl"), "{keys}");
    }
}

async fn watch_prunes_deleted_items(partition: &Partition, bucket: &Bucket) {
    let kept = ["b", "\u{ff5e}", "\u{ff5e}\u{ff5e}", "\u{1f600}"];
    let deleted = ["a", "bb", "\u{ff5f}", "\u{1f601}"];
    let writes = kept.map(|sk| BatchInsert::new(partition.key(), sk, "x".repeat(150_000)));
    bucket.insert_batch(&writes).await.unwrap();
    let open = || bucket.watch_partitions([partition.key()]);
    let (_, cursor) = events_until(open(), |event| *event == Event::Ready).await;
    // The suffix makes it the cursor of a watch that has found its marker expired.
    let resumed = open().since(format!("{cursor}~p~").into()).prune();
    let mut found = Vec::new();
    for event in events_until(resumed, |event| *event == Event::Ready)
        .await
        .0
    {
        if let Event::Prune(prune) = event {
            found.push(
                kept.into_iter()
                    .chain(deleted)
                    .filter(|key| prune.is_deleted(key))
                    .collect::<Vec<_>>(),
            );
        }
    }
    assert!(found.len() > 1 && found.concat() == deleted, "{found:?}");
}

/// Reads events until each of `wanted`, as `pk sk`, has come, and returns all items that came.
async fn until_seen(events: &mut Events, wanted: &[&str]) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    while !wanted.iter().all(|item| seen.contains(*item)) {
        if let Event::Item {
            partition_key,
            entry,
        } = events.next().await.unwrap().unwrap()
        {
            seen.insert(format!("{partition_key} {}", entry.sort_key));
        }
    }
    seen
}

async fn watch_follows_several_partitions(_: &Partition, bucket: &Bucket) {
    bucket.insert_item("notes", "old", "v", None).await.unwrap();
    let mut two = bucket.watch_partitions(["notes", "tags"]);
    let mut all = bucket.watch_all_partitions();
    for events in [&mut two, &mut all] {
        assert!(matches!(
            events.try_next().await.unwrap(),
            Some(Event::Reset { .. })
        ));
        until_seen(events, &["notes old"]).await;
        while events.try_next().await.unwrap() != Some(Event::Ready) {}
    }
    for pk in ["other", "notes", "tags"] {
        bucket.insert_item(pk, "new", "v", None).await.unwrap();
    }
    assert!(
        !until_seen(&mut two, &["notes new", "tags new"])
            .await
            .contains("other new")
    );
    until_seen(&mut all, &["notes new", "tags new", "other new"]).await;
}

async fn presigned_urls_need_no_credentials(partition: &Partition, bucket: &Bucket) {
    let send = async |method: &str, url: &str, body: &'static str| {
        let request = http::Request::builder()
            .method(method)
            .uri(url)
            .header("accept", "*/*");
        let answer = bucket
            .client()
            .http_client()
            .send(request.body(Full::from(body)).unwrap())
            .await
            .unwrap();
        (
            answer.status().as_u16(),
            answer.into_body().collect().await.unwrap().to_bytes(),
        )
    };
    let put = partition.presign_put("a b/+", HOUR).unwrap();
    let get = partition.presign_get("a b/+", HOUR).unwrap();
    assert_eq!(send("PUT", &put, "uploaded").await.0, 204);
    assert_eq!(send("GET", &get, "").await, (200, "uploaded".into()));
    assert_eq!(send("PUT", &get, "forged").await.0, 403);
    assert_eq!(
        class(partition.presign_get("s", HOUR * 24 * 8)),
        ErrorClass::InvalidRequest
    );
}

/// The bucket, for a client with temporary credentials.
fn delegated(bucket: &Bucket, delegation: &Delegation, endpoint: &str) -> Bucket {
    let key = bucket.delegate(delegation).unwrap();
    let builder = client_builder(
        "garage",
        endpoint,
        &key.access_key_id,
        &key.secret_access_key,
    );
    // The default deadline would outlast the longest debt.
    let retry = RetryPolicy {
        deadline: Duration::from_secs(30),
        ..RetryPolicy::default()
    };
    builder
        .retry(retry)
        .session_token(&key.session_token)
        .build()
        .unwrap()
        .bucket(BUCKET)
}

async fn delegated_credentials_are_confined(
    partition: &Partition,
    bucket: &Bucket,
    endpoint: &str,
) {
    let scope = || Scope::Prefix(partition.key().into());
    let writer = delegated(bucket, &Delegation::read_write(scope(), HOUR), endpoint);
    let reader = delegated(bucket, &Delegation::read(scope(), HOUR), endpoint);
    writer
        .partition(partition.key())
        .create("s", "v")
        .await
        .unwrap();
    assert_eq!(
        text(&reader.partition(partition.key()), "s").await.unwrap(),
        "v"
    );
    assert_eq!(
        class(reader.partition(partition.key()).set("s", "w").await),
        ErrorClass::Denied
    );
    assert_eq!(
        class(writer.partition("elsewhere").get("s").await),
        ErrorClass::Denied
    );
    assert_eq!(
        class(writer.delegate(&Delegation::read(scope(), HOUR))),
        ErrorClass::InvalidRequest
    );
    presigned_urls_need_no_credentials(&writer.partition(partition.key()), &writer).await;
}

async fn stuck_dead_letter_holds_up_no_job(partition: &Partition, bucket: &Bucket, endpoint: &str) {
    let name = format!("{}/dead", partition.key());
    let rights = Delegation::read_write(Scope::Prefix(name.clone()), HOUR);
    let full = delegated(
        bucket,
        &Delegation {
            stored_bytes: NonZeroU64::new(1),
            ..rights
        },
        endpoint,
    );
    let queue = Queue::new(partition)
        .lease(HOUR)
        .dead_letter(1, &full.partition(name));
    for limit in [Some(1), Some(9), None] {
        queue.put("abandoned").await.unwrap();
        let abandoned = queue.take(HOUR, 1).await.unwrap().remove(0);
        partition
            .transact(&[Op::requeue(abandoned.key().await)])
            .await
            .unwrap();
        if let Some(limit) = limit {
            queue.put("sound").await.unwrap();
            assert_eq!(queue.take(HOUR, limit).await.unwrap()[0].value, "sound");
        }
    }
    assert!(matches!(
        queue.take(HOUR, 1).await,
        Err(Error::QuotaExceeded(_))
    ));
    assert_eq!(sort_keys(partition.items()).await.len(), 5);
}

async fn delegated_limits_apply(partition: &Partition, bucket: &Bucket, endpoint: &str) {
    let limited = |name: &str,
                   [requests_per_second, bytes_per_second, stored_bytes]: [Option<NonZeroU64>;
                       3]| {
        let prefix = format!("{}/{name}", partition.key());
        let rights = Delegation::read_write(Scope::Prefix(prefix.clone()), HOUR);
        let limits = Delegation {
            requests_per_second,
            bytes_per_second,
            stored_bytes,
            ..rights
        };
        delegated(bucket, &limits, endpoint).partition(prefix)
    };
    let slow = limited("requests", [NonZeroU64::new(4), None, None]);
    let sums = try_join_all((0..8).map(|_| slow.incr("n", 1)))
        .await
        .unwrap();
    assert_eq!(sums.into_iter().max(), Some(8));
    for (user, code) in [
        (
            limited("bytes", [None, NonZeroU64::new(10), None]),
            "SlowDown",
        ),
        (
            limited("stored", [None, None, NonZeroU64::new(1_000)]),
            "QuotaExceeded",
        ),
    ] {
        for number in 0..u32::MAX {
            if let Err(error) = user.set(number.to_string(), "v".repeat(10_000)).await {
                assert_eq!(error.remote().unwrap().code, code);
                break;
            }
            tokio::time::sleep(MOMENT).await;
        }
    }
}

async fn revoked_credentials_are_denied(partition: &Partition, bucket: &Bucket, endpoint: &str) {
    let rights = Delegation::read(Scope::Prefix(partition.key().into()), HOUR);
    let user = delegated(bucket, &rights, endpoint);
    assert_eq!(
        class(user.revoke(partition.key()).await),
        ErrorClass::Denied
    );
    assert_eq!(class(bucket.revoke("").await), ErrorClass::InvalidRequest);
    let mut events = user.watch_partitions([partition.key()]);
    events.try_next().await.unwrap();
    bucket.revoke(partition.key()).await.unwrap();
    let ended = events.try_collect::<Vec<_>>().await.unwrap_err();
    assert_eq!(
        (ended.class(), ended.remote().unwrap().code.as_str()),
        (ErrorClass::Denied, "RevokedToken")
    );
    delegated(bucket, &rights, endpoint)
        .partition(partition.key())
        .get("s")
        .await
        .unwrap();
}

async fn subject_is_revoked_alone(partition: &Partition, bucket: &Bucket, endpoint: &str) {
    let key = partition.key();
    let rights = |subject: &str, prefix: &str| {
        Delegation::read(Scope::Prefix(prefix.into()), HOUR).subject(subject)
    };
    let member =
        |subject: &str, prefix: &str| delegated(bucket, &rights(subject, prefix), endpoint);
    let bob = format!("{key} \"bö\"");
    let other = format!("{key}/other");
    let ann = member(&format!("{key} ann"), key);
    let elsewhere = member(&bob, &other);
    let here = member(&bob, key);
    let mut events = here.watch_partitions([key]);
    events.try_next().await.unwrap();

    bucket.revoke_subject(&bob).await.unwrap();
    for events in [events, elsewhere.watch_partitions([other.as_str()])] {
        let ended = events.try_collect::<Vec<_>>().await.unwrap_err();
        assert_eq!(ended.remote().unwrap().code, "RevokedToken");
    }
    for spared in [ann, member(&"é".repeat(128), key)] {
        spared.partition(key).get("s").await.unwrap();
    }
    for slip in ["", "bob\n", &"é".repeat(129)] {
        assert_eq!(
            class(bucket.delegate(&rights(slip, key))),
            ErrorClass::InvalidRequest
        );
        assert_eq!(
            class(bucket.revoke_subject(slip).await),
            ErrorClass::InvalidRequest
        );
    }
}

async fn slow_down_is_awaited_at_the_same_node(partition: &Partition, cluster: &Cluster) {
    let (_, proxy) = behind_proxy(partition, cluster, "slow,pass,slow,pass,stop");
    // It never answers, so it cannot win a probe against a slow first endpoint.
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = format!("{},http://{}", proxy.endpoint, other.local_addr().unwrap());
    let slowed = bucket_at(cluster, &endpoints).partition(partition.key());
    slowed.insert("s", "v").await.unwrap();
    assert_eq!((slowed.incr("n", 1).await.unwrap(), proxy.writes()), (1, 4));
    slowed.incr("n", 1).await.unwrap_err();
    assert!(
        slowed
            .presign_get("s", HOUR)
            .unwrap()
            .starts_with(&proxy.endpoint),
        "it is still preferred"
    );
}

async fn slow_down_beyond_the_deadline_is_an_error(partition: &Partition, cluster: &Cluster) {
    let (slowed, proxy) = behind_proxy(partition, cluster, "lose,stop+");
    assert_eq!(class(slowed.incr("n", 1).await), ErrorClass::OutcomeUnknown);
    for error in [
        slowed.incr("n", 1).await.unwrap_err(),
        slowed.insert("s", "v").await.unwrap_err(),
    ] {
        assert_eq!(
            (error.class(), error.retry_after()),
            (ErrorClass::Unavailable, Some(HOUR))
        );
    }
    assert_eq!(proxy.writes(), 4);

    let (slowed, _) = behind_proxy(partition, cluster, "pass,slow+");
    let held = Lock::new(&slowed, "lock")
        .lease(Duration::from_secs(8))
        .acquire()
        .await
        .unwrap();
    let lost = held.run(|_| std::future::pending::<()>()).await;
    assert!(
        matches!(&lost, Err(Error::LockLost(Some(cause))) if cause.retry_after().is_some()),
        "{lost:?}"
    );
}

async fn garbled_answer_is_applied_once(partition: &Partition, cluster: &Cluster) {
    let (lossy, proxy) = behind_proxy(partition, cluster, "garble");
    assert_eq!((lossy.incr("n", 1).await.unwrap(), proxy.writes()), (1, 2));
}

async fn request_can_be_followed(partition: &Partition, cluster: &Cluster) {
    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let key = &cluster.credentials;
    let endpoint = format!("http://{}", cluster.members[1].k2v_addr);
    let builder = client_builder(&key.region, endpoint, &key.key_id, &key.secret);
    let client = builder.traceparent(|| Some(PARENT.into())).build().unwrap();
    let request = client
        .signed_request(&Call::read_item(BUCKET, "p", "s").unwrap())
        .unwrap();
    assert_eq!(request.headers()["traceparent"], PARENT);
    assert!(
        !request.headers()["authorization"]
            .to_str()
            .unwrap()
            .contains("traceparent")
    );
    let error = client
        .bucket(BUCKET)
        .read_item(partition.key(), "s")
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains(error.request_id().unwrap()),
        "{error}"
    );
}

async fn errors_have_classes(partition: &Partition, cluster: &Cluster) {
    assert_eq!(
        class(partition.insert("k".repeat(2_000), "v").await),
        ErrorClass::InvalidRequest
    );
    let endpoint = format!("http://{}", cluster.members[1].k2v_addr);
    let stranger = client_builder("garage", endpoint, &cluster.credentials.key_id, "wrong")
        .build()
        .unwrap();
    assert_eq!(
        class(
            stranger
                .bucket(BUCKET)
                .partition("p")
                .create("s", "v")
                .await
        ),
        ErrorClass::Denied
    );
    let unreachable = bucket_at(cluster, &format!("http://{}", free_address()));
    assert_eq!(
        class(unreachable.partition("p").create("s", "v").await),
        ErrorClass::Unavailable
    );
}

async fn faults_have_the_listed_outcomes(partition: &Partition, cluster: &Cluster) {
    partition.set("s", "v").await.unwrap();
    let key = &cluster.credentials;
    join_all(
        fault_cases(cluster.members[1].k2v_addr)
            .iter()
            .map(async |case| {
                let builder =
                    client_builder(&key.region, &case.endpoints, &key.key_id, &key.secret);
                let client = builder.request_timeout(HOUR).retry(RetryPolicy {
                    deadline: HOUR,
                    ..RetryPolicy::default()
                });
                let faulty = client
                    .build()
                    .unwrap()
                    .bucket(BUCKET)
                    .partition(partition.key());
                let result = match case.call {
                    "get" => faulty
                        .get("s")
                        .await
                        .map(|item| assert_eq!(item.values, ["v".into()])),
                    "incr" => faulty.incr(&case.name, 1).await.map(drop),
                    _ => faulty.insert(&case.name, "1").await.map(drop),
                };
                match (case.outcome.as_str(), result) {
                    ("ok", Ok(())) => {
                        assert!(
                            case.call == "get" || text(partition, &case.name).await.unwrap() == "1",
                            "{case:?}"
                        );
                    }
                    ("unknown", Err(Error::OutcomeUnknown(_))) => {}
                    (_, result) => panic!("{case:?}: {result:?}"),
                }
            }),
    )
    .await;
}

async fn foreign_answer_is_an_outage(partition: &Partition, cluster: &Cluster) {
    let (away, proxy) = behind_proxy(partition, cluster, "all:missing+");
    assert_eq!(class(away.set("s", "v").await), ErrorClass::Unavailable);
    proxy.set_script("pass");
    let mut events = bucket_at(cluster, &proxy.endpoint).watch_partitions([partition.key()]);
    partition.set("before", "v").await.unwrap();
    until_seen(&mut events, &[&format!("{} before", partition.key())]).await;
    proxy.set_script("all:portal,redirect,missing,blocked");
    proxy.cut();
    partition.set("after", "v").await.unwrap();
    until_seen(&mut events, &[&format!("{} after", partition.key())]).await;
}

async fn slow_transfer_does_not_time_out(partition: &Partition, cluster: &Cluster) {
    let value = Bytes::from(vec![7; 200_000]);
    partition.set("down", &value).await.unwrap();
    // It takes longer than `limits::WAIT_GRACE`.
    let large = Bytes::from(vec![7; 270_000]);
    Queue::new(partition).put(&large).await.unwrap();
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "all:thin+");
    let key = &cluster.credentials;
    let brief = Duration::from_secs(5);
    let builder = client_builder(&key.region, &proxy.endpoint, &key.key_id, &key.secret);
    let client = builder.request_timeout(brief).retry(RetryPolicy {
        deadline: brief,
        ..RetryPolicy::default()
    });
    let thin = client
        .build()
        .unwrap()
        .bucket(BUCKET)
        .partition(partition.key());
    let queue = Queue::new(&thin);
    let (written, read, taken) = tokio::join!(
        async { thin.set("up", &value).await },
        thin.get("down"),
        queue.take(Duration::ZERO, 1)
    );
    assert_eq!(taken.unwrap()[0].value, large);
    assert_eq!((written.is_ok(), proxy.writes()), (true, 2), "{written:?}");
    assert_eq!(read.unwrap().value().unwrap(), Some(&value));
}

async fn nearest_endpoint_is_preferred(partition: &Partition, cluster: &Cluster) {
    let [far, near] =
        ["all:far+", "pass"].map(|script| FaultyProxy::start(cluster.members[1].k2v_addr, script));
    let both = bucket_at(cluster, &format!("{},{}", far.endpoint, near.endpoint))
        .partition(partition.key());
    for (script, preferred) in [("pass", &near), ("all:refuse+", &far), ("pass", &near)] {
        near.set_script(script);
        while !both
            .presign_get("s", HOUR)
            .unwrap()
            .starts_with(&format!("{}/", preferred.endpoint))
        {
            both.get("s").await.unwrap();
        }
    }
}

async fn endless_waits_outlast_an_outage(partition: &Partition, cluster: &Cluster) {
    let reports = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&reports);
    let report = move |_: &Error| _ = counter.fetch_add(1, Ordering::Relaxed);
    let (away, proxy) = behind_proxy(partition, cluster, "unavailable,full,full,pass,full");
    Queue::new(partition).put("v").await.unwrap();
    let queue = Queue::new(&away)
        .lease(HOUR)
        .on_interruption(report.clone());
    assert!(
        !queue
            .jobs()
            .try_next()
            .await
            .unwrap()
            .unwrap()
            .ack()
            .await
            .unwrap()
    );
    assert_eq!(reports.load(Ordering::Relaxed), 3);
    proxy.set_script("unavailable,full,full");
    assert!(
        Lock::new(&away, "lock")
            .on_interruption(report)
            .acquire()
            .await
            .unwrap()
            .is_held()
    );
    assert_eq!(reports.load(Ordering::Relaxed), 5);
    proxy.set_script("deny+");
    assert_eq!(class(queue.jobs().try_next().await), ErrorClass::Denied);
}

async fn iterated_job_is_renewed(partition: &Partition) {
    // A busy machine may delay a renewal beyond the lease, so the lease grows until it is kept.
    for lease in [1, 4, 16].map(Duration::from_secs) {
        let queue = Queue::new(partition).lease(lease);
        queue.put("slow").await.unwrap();
        let job = queue.jobs().try_next().await.unwrap().unwrap();
        match queue.take(lease + MOMENT, 1).await.unwrap().pop() {
            Some(stolen) => assert!(stolen.ack().await.unwrap()),
            None => {
                drop(job);
                return assert_eq!(queue.take(HOUR, 1).await.unwrap()[0].attempts, 2);
            }
        }
    }
    panic!("the lease is not renewed");
}

async fn lost_lease_is_reported(partition: &Partition, cluster: &Cluster) {
    let (sender, mut losses) = tokio::sync::mpsc::unbounded_channel();
    let report = move |error: &Error| {
        if matches!(error, Error::LeaseLost { .. }) {
            sender.send(error.to_string()).unwrap();
        }
    };
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "pass,full+");
    let stalled = bucket_at(cluster, &proxy.endpoint).partition(partition.key());
    let stalled = Queue::new(&stalled)
        .lease(MOMENT)
        .on_interruption(report.clone());
    let other = Queue::new(partition).lease(HOUR).on_interruption(report);
    other.put("v").await.unwrap();

    let first = stalled.jobs().try_next().await.unwrap().unwrap();
    // The client counts the lease from the answer, which may have been late.
    tokio::time::sleep(MOMENT).await;
    let second = other.take(HOUR, 1).await.unwrap().remove(0);
    proxy.set_script("pass");
    assert!(losses.recv().await.unwrap().contains("blocked runtime"));
    assert!(!first.ack().await.unwrap());
    assert!(losses.is_empty());

    partition
        .transact(&[Op::requeue(second.key().await)])
        .await
        .unwrap();
    let third = other.take(HOUR, 1).await.unwrap().remove(0);
    assert!(!second.ack().await.unwrap());
    assert!(third.ack().await.unwrap());
    assert_eq!(losses.len(), 1);
}

async fn stopped_worker_costs_no_attempt(
    partition: &Partition,
    cluster: &Cluster,
    bucket: &Bucket,
) {
    let direct = Queue::new(partition);
    let dead = bucket.partition(format!("{}/dead", partition.key()));
    let (away, proxy) = behind_proxy(partition, cluster, "hold");
    let queue = Queue::new(&away).lease(HOUR).dead_letter(1, &dead);

    // The stop comes when the job is leased, and the answer has not arrived.
    direct.put("first").await.unwrap();
    let mut jobs = queue.jobs_until(async {
        while direct.stats().await.unwrap().leased == 0 {
            tokio::time::sleep(MOMENT / 10).await;
        }
    });
    let job = jobs.try_next().await.unwrap().unwrap();
    assert_eq!(job.attempts, 1);
    assert!(job.ack().await.unwrap());
    let before = proxy.writes();
    assert!(jobs.next().await.is_none());
    assert_eq!(proxy.writes(), before);

    // The proxy keeps the idle worker's take open at the node.
    proxy.set_script("pass");
    let before = proxy.writes();
    let mut jobs = queue.jobs_until(writes_arrive(&proxy, before + 1));
    assert!(jobs.next().await.is_none());
    direct.put("second").await.unwrap();
    assert_eq!(direct.take(HOUR, 1).await.unwrap()[0].attempts, 1);
}

async fn unsent_claim_is_unavailable(partition: &Partition, cluster: &Cluster) {
    let (bucket, proxy) = behind_gate(cluster);
    let gated = bucket.partition(partition.key());
    let keys: Vec<_> = (0..100).map(|n| n.to_string()).collect();
    let burst = try_join_all(
        keys.iter()
            .map(|sk| bucket.insert_item(gated.key(), sk, "gated", None)),
    );
    let lock = Lock::new(&gated, "lock");
    let claim = async {
        writes_arrive(&proxy, 100).await;
        let error = lock.try_acquire(Duration::ZERO).await.unwrap_err();
        proxy.set_script("pass");
        Ok(error)
    };

    let (_, error) = tokio::try_join!(burst, claim).unwrap();
    assert_eq!(error.class(), ErrorClass::Unavailable);
    assert!(error.to_string().contains("in line"), "{error}");
    assert!(lock.try_acquire(Duration::ZERO).await.unwrap().is_some());
}

async fn writes_arrive(proxy: &FaultyProxy, count: usize) {
    while proxy.writes() < count {
        tokio::time::sleep(MOMENT / 10).await;
    }
}

/// A patient client, whose writes of the word "gated" the proxy holds.
fn behind_gate(cluster: &Cluster) -> (Bucket, FaultyProxy) {
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "gate+");
    let key = &cluster.credentials;
    let builder = client_builder(&key.region, &proxy.endpoint, &key.key_id, &key.secret);
    let bucket = builder
        .request_timeout(HOUR)
        .build()
        .unwrap()
        .bucket(BUCKET);
    (bucket, proxy)
}

async fn burst_of_calls_waits_in_line(partition: &Partition, cluster: &Cluster) {
    let (bucket, proxy) = behind_gate(cluster);
    let gated = bucket.partition(partition.key());
    Queue::new(partition).put("v").await.unwrap();
    let job = Queue::new(&gated).take(HOUR, 1).await.unwrap().remove(0);
    let token = gated.get("0").await.unwrap().token;
    let before = proxy.writes();

    let polls = try_join_all((0..100).map(|_| gated.poll("0", &token, HOUR)));
    let keys: Vec<_> = (0..120).map(|n| n.to_string()).collect();
    let burst = try_join_all(
        keys.iter()
            .map(|sk| bucket.insert_item(gated.key(), sk, "gated", None)),
    );
    let check = async {
        writes_arrive(&proxy, before + 100).await;
        assert!(tokio::time::timeout(MOMENT, gated.get("a")).await.is_err());
        assert_eq!(proxy.writes(), before + 100);
        assert!(job.extend(HOUR).await?);
        proxy.set_script("pass");
        Ok(())
    };
    tokio::try_join!(polls, burst, check).unwrap();
}

async fn wrong_address_is_named(partition: &Partition, cluster: &Cluster) {
    let node = cluster.members[1].k2v_addr;
    let key = &cluster.credentials;
    let open = |endpoint: &str| {
        client_builder(&key.region, endpoint, &key.key_id, &key.secret)
            .root_certificates_pem(certificate())
            .retry(RetryPolicy {
                backoff_base: Duration::ZERO,
                ..RetryPolicy::default()
            })
            .build()
            .unwrap()
            .bucket(BUCKET)
    };
    let [tls, alert, refusing] =
        ["tls", "alert", "bad-request"].map(|script| FaultyProxy::start(node, script).endpoint);

    for (bucket, advice) in [
        (bucket_at(cluster, &tls), "not trusted"),
        (bucket_at(cluster, &format!("{tls},{tls}")), "not trusted"),
        (open(&format!("https://{node}")), "use http://"),
        (open(&alert), "use https://"),
        (open(&refusing), "use https://"),
    ] {
        let set = bucket.partition(partition.key()).set("a", "1").await;
        let inserted = bucket.insert_item(partition.key(), "a", "1", None).await;
        for error in [set.unwrap_err(), inserted.unwrap_err()] {
            assert_eq!(error.class(), ErrorClass::Unavailable, "{error:?}");
            assert!(error.to_string().contains(advice), "{error:?}");
        }
    }
    assert_eq!(
        text(&open(&tls).partition(partition.key()), "a").await,
        None
    );
}

async fn crashing_job_spares_its_batch(partition: &Partition, bucket: &Bucket) {
    for max_attempts in [1, 2] {
        let dead = bucket.partition(format!("{}/{max_attempts}", partition.key()));
        let queue = Queue::new(partition)
            .lease(HOUR)
            .dead_letter(max_attempts, &dead);
        partition
            .transact(&["a", "crash", "b"].map(|name| Op::enqueue(name, name)))
            .await
            .unwrap();
        while let jobs = queue.take(Duration::ZERO, 9).await.unwrap()
            && !jobs.is_empty()
        {
            let crashes = jobs.iter().any(|job| job.name == "crash");
            for job in jobs {
                let key = job.key().await;
                partition
                    .transact(&[if crashes {
                        Op::requeue(key)
                    } else {
                        Op::delete(key)
                    }])
                    .await
                    .unwrap();
            }
        }
        let letters = Queue::new(&dead).take(HOUR, 9).await.unwrap();
        assert_eq!(
            Vec::from_iter(letters.into_iter().map(|job| job.name)),
            ["crash"]
        );
    }
}

async fn queue_is_counted(partition: &Partition, bucket: &Bucket) {
    let dead = bucket.partition(format!("{}/dead", partition.key()));
    let queue = Queue::new(partition).lease(HOUR).dead_letter(9, &dead);
    assert_eq!(queue.stats().await.unwrap(), QueueStats::default());
    let no_jobs: Vec<String> =
        serde_json::from_str(include_str!("../vectors/no-jobs.json")).unwrap();
    for key in no_jobs.iter().map(String::as_str).chain(["state"]) {
        for partition in [partition, &dead] {
            partition
                .set_many([(key, "")], Expiry::Never)
                .await
                .unwrap();
        }
    }
    partition
        .transact(&["j"; 7].map(|name| Op::enqueue(name, "")))
        .await
        .unwrap();
    let mut jobs = queue.take(HOUR, 4).await.unwrap();
    assert!(jobs[0].extend(HOUR).await.unwrap() && jobs.remove(1).retry(HOUR).await.unwrap());
    queue.put_delayed("", HOUR).await.unwrap();
    Queue::new(&dead).put("").await.unwrap();
    let stats = queue.stats().await.unwrap();
    assert_eq!(
        [stats.due, stats.delayed, stats.leased, stats.dead],
        [3, 2, 3, 1]
    );
    assert!(
        !stats.oldest_age.is_zero() && stats.oldest_age < HOUR,
        "{stats:?}"
    );
}

async fn url_opens_the_bucket_in_any_region(partition: &Partition, cluster: &Cluster) {
    let key = &cluster.credentials;
    let hosts = format!("{},{}", free_address(), cluster.members[1].k2v_addr);
    let url = format!(
        "k2v://{}:{}@{hosts}/{BUCKET}?region=eu-west-1",
        key.key_id, key.secret
    );
    let bucket = Bucket::from_url(&url).unwrap();
    assert_eq!(
        bucket
            .partition(partition.key())
            .incr("n", 1)
            .await
            .unwrap(),
        1
    );
    assert!(!format!("{bucket:?}").contains(&key.secret));
}

async fn dead_endpoint_is_skipped(partition: &Partition, cluster: &Cluster) {
    let endpoints = format!(
        "http://{},http://{}",
        free_address(),
        cluster.members[1].k2v_addr
    );
    let fresh = || bucket_at(cluster, &endpoints).partition(partition.key());
    fresh().create("s", "v").await.unwrap();
    assert_eq!(text(&fresh(), "s").await.unwrap(), "v");
    assert!(fresh().pop("s").await.unwrap().is_some());
}

async fn unapplied_write_is_repeated(partition: &Partition, cluster: &Cluster) {
    let (lossy, proxy) = behind_proxy(partition, cluster, "refuse,refuse");
    lossy.create("s", "v").await.unwrap();
    assert_eq!(
        (proxy.writes(), text(partition, "s").await.unwrap()),
        (3, "v".to_owned())
    );
}

async fn lost_answer_is_repeated_only_if_safe(partition: &Partition, cluster: &Cluster) {
    let (lossy, proxy) = behind_proxy(partition, cluster, "lose,pass,lose+");
    lossy
        .insert("a", "v")
        .token(&lossy.get("a").await.unwrap().token)
        .await
        .unwrap();
    assert_eq!(
        class(lossy.insert("b", "v").await),
        ErrorClass::OutcomeUnknown
    );
    assert_eq!(proxy.writes(), 3);
}

async fn lost_answer_is_applied_once(partition: &Partition, cluster: &Cluster) {
    let (lossy, proxy) = behind_proxy(partition, cluster, &["lose,pass"; 20].join(","));
    assert_eq!(lossy.incr("a", 1).await.unwrap(), 1);
    lossy.create("b", "v").await.unwrap();
    let batch = [BatchInsert::new(partition.key(), "c", "v").if_absent()];
    bucket_at(cluster, &proxy.endpoint)
        .write_batch(&batch)
        .await
        .unwrap();
    assert_eq!(lossy.pop("b").await.unwrap().unwrap().values, ["v"]);
    assert_eq!(lossy.take(&KeyRange::all()).await.unwrap()[0].values, ["1"]);
    let queue = Queue::new(&lossy);
    queue.put("job").await.unwrap();
    let job = queue.take(HOUR, 9).await.unwrap().remove(0);
    assert!(job.attempts == 1 && job.ack().await.unwrap());
    assert!(
        Lock::new(&lossy, "lock")
            .acquire()
            .await
            .unwrap()
            .release()
            .await
            .unwrap()
    );
    assert_eq!(sort_keys(partition.items()).await, ["c"]);
}

async fn refusal_after_a_lost_answer_is_unknown(partition: &Partition, cluster: &Cluster) {
    let (lossy, _proxy) = behind_proxy(partition, cluster, "lose,deny+");
    assert_eq!(class(lossy.incr("n", 1).await), ErrorClass::OutcomeUnknown);
    assert_eq!(class(lossy.incr("n", 1).await), ErrorClass::Denied);
    assert_eq!(text(partition, "n").await.unwrap(), "1");
}

async fn update_stops_at_an_unknown_outcome(partition: &Partition, cluster: &Cluster) {
    let key = &cluster.credentials;
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "lose+");
    let policy = RetryPolicy {
        deadline: Duration::from_secs(3),
        ..RetryPolicy::default()
    };
    let client =
        client_builder(&key.region, &proxy.endpoint, &key.key_id, &key.secret).retry(policy);
    let lossy = client
        .build()
        .unwrap()
        .bucket(BUCKET)
        .partition(partition.key());
    let mut calls = 0;
    let update = lossy.update_json("count", |count| {
        calls += 1;
        count.unwrap_or(0) + 1
    });
    assert_eq!(class(update.await), ErrorClass::OutcomeUnknown);
    partition.wait_for("count").await.unwrap();
    assert_eq!(
        (calls, text(partition, "count").await.unwrap()),
        (1, "1".to_owned())
    );
}

async fn widest_action_must_be_spelt_out(partition: &Partition, bucket: &Bucket, endpoint: &str) {
    for sk in ["a", "b"] {
        partition.insert(sk, "1.5").await.unwrap();
    }
    let all = || BatchDelete::all(partition.key());
    for result in [
        partition.delete_prefix("").await.map(drop),
        bucket
            .delete_batch(&[all().prefix("a"), all().prefix("")])
            .await
            .map(drop),
        bucket.delete_batch(&[all().start("")]).await.map(drop),
        partition.take(&KeyRange::all().prefix("")).await.map(drop),
        partition.take(&KeyRange::all().start("")).await.map(drop),
        partition
            .take(&KeyRange::all().reverse().end(""))
            .await
            .map(drop),
        partition.pop("").await.map(drop),
        partition.replace("a", "w", &"".into()).await.map(drop),
        bucket
            .delegate(&Delegation::read(Scope::Prefix(String::new()), HOUR))
            .map(drop),
        bucket.watch_prefix("").try_next().await.map(drop),
    ] {
        assert!(
            matches!(result, Err(Error::InvalidArgument(_))),
            "{result:?}"
        );
    }
    assert_eq!(
        class(bucket.watch_partitions([""; 0]).try_next().await),
        ErrorClass::InvalidRequest
    );
    assert!(matches!(
        partition.update_json("a", |_| f64::NAN).await,
        Err(Error::InvalidArgument(InvalidArgument::Value(_)))
    ));
    let everything = delegated(
        bucket,
        &Delegation::read(Scope::AllPartitions, HOUR),
        endpoint,
    );
    assert_eq!(
        text(&everything.partition(partition.key()), "a")
            .await
            .unwrap(),
        "1.5"
    );
    assert_eq!(bucket.delete_batch(&[all()]).await.unwrap(), [2]);
}

async fn update_keeps_the_expiry(partition: &Partition) {
    let [early, late] = [1, 2].map(|hours| {
        SystemTime::UNIX_EPOCH + HOUR * (1_000_000 + hours) + Duration::from_millis(7)
    });
    let expiry = async |sk| partition.get(sk).await.unwrap().expires_at();
    partition.set("s", "v").expires_at(early).await.unwrap();
    partition.update("s", |_| "kept").await.unwrap();
    assert_eq!(expiry("s").await, Some(early));
    partition
        .update("s", |_| "given")
        .expires_at(late)
        .await
        .unwrap();
    assert_eq!(expiry("s").await, Some(late));
    partition
        .update("s", |_| "permanent")
        .expiry(Expiry::Never)
        .await
        .unwrap();
    assert_eq!(expiry("s").await, None);
    partition.set("s", "v").expires_at(early).await.unwrap();
    partition.update("s", |_| Value::Tombstone).await.unwrap();
    partition.update("s", |_| "new").await.unwrap();
    assert_eq!(expiry("s").await, None);

    for (sk, merge, expected) in [
        (
            "kept",
            partition.resolve("kept", Union::lines()),
            Some(late),
        ),
        (
            "given",
            partition.resolve("given", Union::lines()).expires_at(early),
            Some(early),
        ),
        (
            "never",
            partition
                .resolve("never", Union::lines())
                .expiry(Expiry::Never),
            None,
        ),
    ] {
        partition.insert(sk, "a\n").expires_at(late).await.unwrap();
        partition.insert(sk, "b\n").expires_at(early).await.unwrap();
        merge.await.unwrap();
        assert_eq!(expiry(sk).await, expected, "{sk}");
    }
    partition.insert("kept", "permanent\n").await.unwrap();
    partition.resolve("kept", Union::lines()).await.unwrap();
    assert_eq!(expiry("kept").await, None);
}

async fn poll_waits_for_a_change(partition: &Partition) {
    let old = partition.set("s", "old").await.unwrap();
    assert_eq!(
        partition
            .poll("s", &old.token, Duration::from_secs(1))
            .await
            .unwrap(),
        None
    );
    let (polled, new) = tokio::join!(
        partition.poll("s", &old.token, HOUR),
        partition.set("s", "new")
    );
    assert_eq!(polled.unwrap().unwrap().values, ["new".into()]);
    let new = new.unwrap();
    let (polled, _) = tokio::join!(partition.poll("s", &new.token, HOUR), partition.delete("s"));
    assert!(polled.unwrap().unwrap().is_tombstone());
}

async fn poll_outlasts_a_stopping_node(partition: &Partition, cluster: &Cluster) {
    let old = partition.set("s", "old").await.unwrap();
    partition.set("s", "new").await.unwrap();

    let (restarted, _proxy) = behind_proxy(partition, cluster, "all:early,early");
    let polled = restarted.poll("s", &old.token, HOUR).await.unwrap();
    assert_eq!(polled.unwrap().values, ["new".into()]);

    let (stopped, _proxy) = behind_proxy(partition, cluster, "all:early,refuse+");
    let error = stopped.poll("s", &old.token, HOUR).await.unwrap_err();
    assert_eq!(error.class(), ErrorClass::Unavailable);
}

async fn write_repeated_by_a_proxy_is_applied_once(partition: &Partition, cluster: &Cluster) {
    let (repeating, proxy) = behind_proxy(partition, cluster, "repeat+");
    repeating.create("lock", "mine").await.unwrap();
    assert_eq!(repeating.incr("count", 1).await.unwrap(), 1);
    assert!(repeating.delete("lock").await.unwrap());
    assert_eq!(
        (proxy.writes(), text(partition, "count").await.unwrap()),
        (3, "1".to_owned())
    );
}

async fn etag_survives_a_compressing_proxy(partition: &Partition, cluster: &Cluster) {
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "all:compress+");
    let compressed = bucket_at(cluster, &proxy.endpoint).partition(partition.key());
    let written = compressed.set("count", "1").await.unwrap();
    assert_eq!(
        partition.get("count").await.unwrap().etag,
        Some(written.etag)
    );
    assert_eq!(increment(&compressed).await.unwrap(), 2);
}

async fn watch_of_many_partitions_resumes(
    partition: &Partition,
    cluster: &Cluster,
    bucket: &Bucket,
) {
    // Encoded, these keys are longer than a URL can be.
    let keys: Vec<_> = (0..64)
        .map(|number| format!("{}{number}{}", partition.key(), "é".repeat(200)))
        .collect();
    bucket
        .insert_batch(
            &keys
                .iter()
                .map(|pk| BatchInsert::new(pk, "old", "v"))
                .collect::<Vec<_>>(),
        )
        .await
        .unwrap();
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "all:limit+");
    let mut events = bucket_at(cluster, &proxy.endpoint).watch_partitions(&keys);
    while events.try_next().await.unwrap() != Some(Event::Ready) {}
    proxy.cut();
    bucket
        .insert_item(&keys[63], "new", "v", None)
        .await
        .unwrap();
    loop {
        match events.try_next().await.unwrap().unwrap() {
            Event::Item { entry, .. } if entry.sort_key == "new" => break,
            event => assert!(
                !matches!(event, Event::Reset { .. }),
                "the watch has started again"
            ),
        }
    }
}

/// The proxy makes the client's clock wrong, and a node corrects it.
async fn wrong_clock_is_corrected(partition: &Partition, cluster: &Cluster) {
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "skew,skew");
    let bucket = bucket_at(cluster, &proxy.endpoint);
    let misled = bucket.partition(partition.key());
    assert!(matches!(
        misled.create("s", "v").await,
        Err(Error::ClockSkew(_))
    ));
    let derived_are_valid = async || {
        let url = misled.presign_get("s", HOUR / 2).unwrap();
        let request = http::Request::get(url).body(Full::default()).unwrap();
        let answer = bucket.client().http_client().send(request).await.unwrap();
        let reader = delegated(
            &bucket,
            &Delegation::read(Scope::AllPartitions, HOUR / 2),
            &proxy.endpoint,
        );
        (
            answer.status() != 403,
            reader.partition(partition.key()).get("s").await.is_ok(),
        )
    };
    assert_eq!(derived_are_valid().await, (false, false));
    misled.create("s", "v").await.unwrap();
    // The node has refused first the signature, and then the request id.
    assert_eq!(proxy.writes(), 5);
    assert_eq!(derived_are_valid().await, (true, true));

    // A wrong `Date` misleads only the ids, and the next answer corrects them.
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "misdate");
    let misled = bucket_at(cluster, &proxy.endpoint).partition(partition.key());
    misled.incr("n", 1).await.unwrap();
    assert_eq!((misled.incr("n", 1).await.unwrap(), proxy.writes()), (2, 3));
}

/// The library's own tests show the same for HTTP/2.
async fn watches_do_not_block_other_calls(partition: &Partition, bucket: &Bucket) {
    let mut watches: Vec<_> = (0..120)
        .map(|_| bucket.watch_partitions([partition.key()]))
        .collect();
    for events in &mut watches {
        while events.try_next().await.unwrap() != Some(Event::Ready) {}
    }
    assert_eq!(increment(partition).await.unwrap(), 1);
    for events in &mut watches {
        until_seen(events, &[&format!("{} count", partition.key())]).await;
    }
}

async fn cancelled_calls_leave_the_client_usable(partition: &Partition) {
    let written = partition.set("s", "mine").await.unwrap();
    partition.set("other", "not mine").await.unwrap();
    // Each call is dropped at another stage, and its answer must not reach the next one.
    for turns in (0..20).cycle().take(200) {
        tokio::select! {
            _ = async { tokio::join!(partition.get("other"), partition.poll("s", &written.token, HOUR)) } => panic!("nothing has changed"),
            () = async { for _ in 0..turns { tokio::task::yield_now().await } } => {}
        }
        assert_eq!(text(partition, "s").await.unwrap(), "mine");
    }
    assert_eq!(increment(partition).await.unwrap(), 1);
}

async fn calls_survive_a_killed_node(partition: &Partition, mut half_way: HalfWay) {
    let is_killed = half_way.is_killed.clone();
    // Each writer goes on until it has counted three times after the kill.
    let writer = async |_| {
        let mut sums = Vec::new();
        let mut since_the_kill = 0;
        while since_the_kill < 3 {
            sums.push(partition.incr("count", 1).await.unwrap());
            since_the_kill += u64::from(*is_killed.borrow());
        }
        sums
    };
    let killer = async {
        partition.wait_for("count").await.unwrap();
        half_way.kill().await;
    };
    let (tallies, ()) = tokio::join!(join_all((0..3).map(writer)), killer);
    let mut sums = tallies.concat();
    sums.sort_unstable();
    let stored: i64 = partition
        .get("count")
        .await
        .unwrap()
        .json()
        .unwrap()
        .unwrap();
    assert_eq!(sums, Vec::from_iter(1..=stored));
}

async fn watch_survives_a_killed_node(
    partition: &Partition,
    bucket: &Bucket,
    mut half_way: HalfWay,
) {
    let mut watch = bucket.watch(partition.key(), k2v_client::PollRange::all());
    let mut events = bucket.watch_partitions([partition.key()]);
    watch.try_next().await.unwrap();
    while events.try_next().await.unwrap() != Some(Event::Ready) {}
    partition.set("before", "v").await.unwrap();
    half_way.kill().await;
    partition.set("after", "v").await.unwrap();
    until_seen(&mut watch, &["watched before", "watched after"]).await;
    until_seen(&mut events, &["watched before", "watched after"]).await;
}

/// Runs calls on one thread, where those that begin together surely share one pipeline.
fn on_one_thread<T>(calls: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().unwrap();
    tokio::task::block_in_place(move || runtime.block_on(calls))
}

async fn pipelined_calls_have_their_own_outcomes(
    partition: &Partition,
    cluster: &Cluster,
    bucket: &Bucket,
) {
    let large = Bytes::from(vec![0; 1 << 20]);
    let values = [("a", "1".into()), ("large", large.clone())];
    partition.set_many(values, Expiry::In(HOUR)).await.unwrap();
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "pass");
    let own = Delegation::read_write(Scope::Prefix(partition.key().into()), HOUR);
    let user = delegated(bucket, &own, &proxy.endpoint);
    let items = user.partition(partition.key());
    let other = user.partition("other");

    let (too_long, denied, taken, found, missing, fetched, sum) = on_one_thread(async {
        tokio::join!(
            items.get("k".repeat(1025)),
            other.get("a"),
            items.create("a", "2"),
            items.get("a"),
            items.get("missing"),
            items.get("large"),
            items.incr("n", i64::MAX),
        )
    });

    assert_eq!(class(too_long), ErrorClass::InvalidRequest);
    assert!(denied.as_ref().unwrap_err().request_id().is_some());
    assert_eq!(class(denied), ErrorClass::Denied);
    assert_eq!(class(taken), ErrorClass::PreconditionFailed);
    assert_eq!(found.unwrap(), partition.get("a").await.unwrap());
    assert_eq!(missing.unwrap(), partition.get("missing").await.unwrap());
    assert_eq!(fetched.unwrap().value().unwrap(), Some(&large));
    assert_eq!(sum.unwrap(), i64::MAX);
    assert_eq!(proxy.pipelines(), 1);
}

async fn each_incr_counts_once_if_a_pipeline_is_cut(partition: &Partition, cluster: &Cluster) {
    let proxy = FaultyProxy::start(cluster.members[1].k2v_addr, "pass");
    let key = &cluster.credentials;
    let builder = client_builder(&key.region, &proxy.endpoint, &key.key_id, &key.secret);
    let client = builder.retry(RetryPolicy {
        backoff_base: Duration::ZERO,
        ..RetryPolicy::default()
    });
    let items = client
        .build()
        .unwrap()
        .bucket(BUCKET)
        .partition(partition.key());

    let mut repetitions = BTreeSet::new();
    let mut round = 0;
    while !repetitions.contains(&0) {
        // `pipelines.rs` cuts at every byte, which costs less without a cluster.
        proxy.set_script(&format!("cut-{}", round * 37));
        round += 1;
        let before = proxy.writes();
        let additions = [items.incr("up", 1), items.incr("down", -1)];
        let sums = on_one_thread(try_join_all(additions));
        assert_eq!(sums.unwrap(), [round, -round]);
        repetitions.insert(proxy.writes() - before - 2);
    }
    assert!(
        repetitions.is_superset(&[0, 1, 2].into()),
        "{repetitions:?}"
    );
}

async fn pipelined_calls_survive_a_killed_node(partition: &Partition, mut half_way: HalfWay) {
    let is_killed = half_way.is_killed.clone();
    let count = async {
        let mut round = 0;
        let mut rounds_after = 0;
        while rounds_after < 3 {
            round += 1;
            rounds_after += u32::from(*is_killed.borrow());
            // Each counter has a step of its own, which shows whose answer a sum is.
            let add = |step: i64| partition.incr(step.to_string(), step);
            let sums = try_join_all((1..=8).map(add)).await.unwrap();
            assert_eq!(sums, Vec::from_iter((1..=8).map(|step| round * step)));
        }
    };
    tokio::join!(count, half_way.kill());
}
