//! Tests of transaction operations, idempotency keys and leased takes on real engines, with one
//! replica and with three, in paused time.

use crate::conditional::{Leading, operation, transaction, write_if};
use crate::queues::{simulate, simulate_with_limits};
use futures_util::future::{join, join_all};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use troupe_base::clock::wall_now;
use troupe_base::limits::{
    IDEMPOTENCY_KEPT_MS, IDEMPOTENCY_PURGE_INTERVAL_S, SENT_COPY_BYTES_MAX, TAKE_ITEMS_MAX,
};
use troupe_base::request_context::for_tenant;
use troupe_base::tenant::Tenant;
use troupe_causality::{Context, Expiry, Value};
use troupe_in_memory_cluster::{Cluster, partition, texts, until};
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, JobKey, OperationResult, RequestResult, RequeueReason,
    TakeKind, TakeQuery, Transaction, TransactionBody,
};
use troupe_shard::{Condition, FailureReason, Quota, ShardLimits, ValueCopy, WriteError};
use troupe_store::idempotency::{self, IdempotencyState, TransactionId};
use troupe_store::range::KeyRange;
use troupe_transactions::idempotency::keep_purging;

const LEASE: TakeKind = TakeKind::Lease { lease_ms: 1000 };

fn with_one_replica_and_three(scenario: impl AsyncFnOnce(Cluster) + Copy + Send + 'static) {
    [1, 3]
        .into_iter()
        .for_each(|replicas| simulate(replicas, scenario));
}

fn value(text: &str) -> Value<'static> {
    Value::Bytes(text.as_bytes().to_vec().into())
}

pub(crate) fn add(key: &str, amount: i64) -> ItemOperation {
    operation(
        key,
        Some(ItemAction::Add {
            amount,
            min: Some(0),
            max: Some(100),
            expiry: None,
        }),
    )
}

fn get(key: &str) -> ItemOperation {
    ItemOperation {
        wants_values: true,
        ..operation(key, None)
    }
}

fn enqueue(name: &str, delay_ms: u64) -> ItemOperation {
    operation(
        name,
        Some(ItemAction::Enqueue {
            value: value(name),
            delay_ms,
        }),
    )
}

pub(crate) fn lease(will_wait: bool) -> TransactionBody {
    TransactionBody::Take(TakeQuery {
        kind: LEASE,
        items_max: 1,
        will_wait,
    })
}

pub(crate) fn once(number: u8, body: TransactionBody) -> Transaction {
    let id = TransactionId {
        time_ms: wall_now().0,
        hash: [number; 16],
    };
    Transaction {
        once: Some(Idempotency {
            id,
            fingerprint: [0; 8],
        }),
        ..transaction(body)
    }
}

fn key_of(job: &OperationResult) -> &str {
    job.sort_key.as_ref().expect("a job has a key").as_str()
}

fn name_and_attempts(job: &OperationResult) -> (&str, u32) {
    JobKey::parse(key_of(job))
        .map(|key| (key.name, key.attempts))
        .expect("the key of a job")
}

/// Transactions on the shard under test.
pub(crate) trait Transacting {
    async fn send(&self, at: usize, transaction: &Transaction) -> RequestResult;

    /// Delays each message by this long.
    fn spread(&self, delay: Duration);

    async fn apply(&self, operation: ItemOperation) -> OperationResult;

    async fn lease(&self, at: usize) -> Option<OperationResult>;
}

impl Transacting for Cluster {
    async fn send(&self, at: usize, transaction: &Transaction) -> RequestResult {
        self.nodes[at % self.nodes.len()]
            .replicas
            .transact(Arc::new(transaction.clone()))
            .await
    }

    fn spread(&self, delay: Duration) {
        for (from, to) in self
            .nodes
            .iter()
            .flat_map(|from| self.nodes.iter().map(move |to| (from, to)))
        {
            self.network.delay(from.id, to.id, delay);
        }
    }

    async fn apply(&self, operation: ItemOperation) -> OperationResult {
        self.decide(1, vec![operation])
            .await
            .expect("nothing refuses it")
            .remove(0)
    }

    async fn lease(&self, at: usize) -> Option<OperationResult> {
        self.send(at, &transaction(lease(false)))
            .await
            .expect("a majority is up")
            .pop()
    }
}

#[test]
fn additions_that_are_each_sent_three_times_at_once_count_once() {
    with_one_replica_and_three(async |cluster| {
        let requests: Vec<_> = (0..50)
            .map(|id| once(id, TransactionBody::Operations(vec![add("n", 1)])))
            .collect();
        let outcomes = join_all((0..150).map(|copy| cluster.send(copy, &requests[copy / 3]))).await;
        assert!(
            outcomes
                .chunks(3)
                .all(|copies| copies[0] == copies[1] && copies[1] == copies[2])
        );
        let sums: BTreeSet<_> = outcomes
            .iter()
            .flatten()
            .filter_map(|results| results[0].sum)
            .collect();
        assert_eq!(sums, (1..=50).collect());
    });
}

#[test]
fn a_refusal_names_each_item_that_failed_and_changes_no_other() {
    with_one_replica_and_three(async |cluster| {
        for (key, text) in [("text", "007"), ("two", "1"), ("two", "2"), ("full", "1")] {
            cluster
                .write(0, key, Context::empty(), text)
                .await
                .expect("a quorum is up");
        }
        let amounts = [
            ("fine", 1),
            ("text", 1),
            ("two", 1),
            ("full", i64::MAX),
            ("low", -1),
            ("high", 101),
        ];
        let result = cluster
            .decide(1, amounts.map(|(key, amount)| add(key, amount)).into())
            .await;
        let Err(WriteError::ConditionFailed(failed)) = result else {
            panic!("{result:?}")
        };
        use FailureReason::{AboveMax, BelowMin, NotInteger, Overflow, SeveralValues};
        let reasons: Vec<_> = failed.iter().map(|item| item.reason).collect();
        assert_eq!(
            reasons,
            [NotInteger, SeveralValues, Overflow, BelowMin, AboveMax]
        );
        assert!(!cluster.apply(get("fine")).await.existed);
    });
}

#[test]
fn a_touch_keeps_all_siblings_a_set_replaces_them_and_neither_a_touch_nor_a_deletion_creates_a_row()
{
    with_one_replica_and_three(async |cluster| {
        let expiry = Expiry::at_ms(wall_now().0 + 5000);
        for action in [ItemAction::Touch(expiry), ItemAction::Set(Value::Tombstone)] {
            assert!(!cluster.apply(operation("k", Some(action))).await.existed);
            assert!(
                cluster
                    .item(1, "k")
                    .await
                    .expect("a quorum is up")
                    .is_empty()
            );
        }
        for text in ["a", "b"] {
            cluster
                .write(0, "k", Context::empty(), text)
                .await
                .expect("a quorum is up");
        }
        let touched = cluster
            .apply(operation("k", Some(ItemAction::Touch(expiry))))
            .await;
        assert_eq!(touched.expiry, expiry);
        assert_eq!(
            cluster.values(1, "k").await.expect("a quorum is up"),
            ["a", "b"]
        );
        cluster
            .apply(write_if(
                "k",
                Condition::Matches(touched.item_version.etag),
                "c",
            ))
            .await;
        assert_eq!(cluster.apply(get("k")).await.values, [value("c")]);
    });
}

#[test]
fn a_large_value_that_is_touched_or_leased_is_sent_only_to_a_replica_that_lacks_it() {
    simulate(3, async |cluster| {
        // A new cluster starts with the oldest format version, in which values are always sent.
        let format = |at: usize| cluster.nodes[at].control.snapshot().format.active;
        until(|| {
            cluster
                .leaders()
                .into_iter()
                .map(format)
                .all(ValueCopy::may_be_omitted)
        })
        .await;

        let text = "v".repeat(2 * SENT_COPY_BYTES_MAX);
        let leader = cluster.leaders()[0];
        let expiry = Expiry::at_ms(wall_now().0 + 500_000);
        let touch =
            || TransactionBody::Operations(vec![operation("k", Some(ItemAction::Touch(expiry)))]);

        // Returns how often the value was sent. Its copy in the response stays at the leader.
        let values_sent = async |body| {
            let before = cluster.network.traffic().bytes;
            let request = Transaction {
                answer_bytes_max: usize::MAX,
                ..transaction(body)
            };
            let results = cluster.send(leader, &request).await;
            let result = results.expect("a majority is up").remove(0);
            sleep(Duration::from_millis(200)).await;
            let sent = (cluster.network.traffic().bytes - before) / text.len() as u64;

            let key = result.sort_key.as_ref().map_or("k", |key| key.as_str());
            for at in cluster.leaders() {
                let item = cluster.held_of(at, "pk", key);
                assert_eq!(item.etag(), result.item_version.etag, "node {at}");
                assert!(texts(&item) == [text.as_str()], "node {at}");
            }
            sent
        };

        let set = operation("k", Some(ItemAction::Set(value(&text))));
        assert_eq!(values_sent(TransactionBody::Operations(vec![set])).await, 2);
        assert_eq!(values_sent(touch()).await, 0);

        // Only the leader has the value that is touched. The acceptor cannot restore the offer, gets
        // it in full, and responds with its old value. Both peers are then sent the new value.
        let context = cluster.held_of(leader, "pk", "k").token_context();
        cluster.write_only_at(leader, "k", context, &text).await;
        assert_eq!(values_sent(touch()).await, 4);

        let job = ItemAction::Enqueue {
            value: value(&text),
            delay_ms: 0,
        };
        let enqueue = TransactionBody::Operations(vec![operation("job", Some(job))]);
        assert_eq!(values_sent(enqueue).await, 2);
        assert_eq!(values_sent(lease(false)).await, 0);
    });
}

#[test]
fn a_read_proposes_nothing() {
    with_one_replica_and_three(async |cluster| {
        cluster.apply(add("n", 1)).await;
        let accepted = || {
            cluster.nodes[cluster.leaders()[0]]
                .shards
                .register(partition("pk").shard())
                .accepted
        };
        let before = accepted();
        assert_eq!(cluster.apply(get("n")).await.values, [value("1")]);
        assert_eq!(accepted(), before);
    });
}

#[test]
fn a_leader_that_missed_a_refusal_retries_it_although_the_condition_holds_by_now() {
    simulate(3, async |cluster| {
        let [first, second, _] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        cluster.sever(second);
        let mut request = once(
            1,
            TransactionBody::Operations(vec![write_if("k", Condition::Exists, "late")]),
        );
        let refusal = cluster.send(3, &request).await.expect_err("it is absent");
        cluster
            .write(3, "k", Context::empty(), "plain")
            .await
            .expect("a quorum is up");
        cluster.reconnect(second);
        cluster.sever(first);
        assert_eq!(cluster.send(3, &request).await, Err(refusal));
        request
            .once
            .iter_mut()
            .for_each(|once| once.fingerprint = [1; 8]);
        assert_eq!(cluster.send(3, &request).await, Err(WriteError::IdReused));
    });
}

#[test]
fn a_result_is_replayed_until_it_is_purged_and_its_request_is_never_evaluated_again() {
    simulate(1, async |cluster| {
        actix::spawn(keep_purging(cluster.nodes[0].shards.clone()));
        let pass = Duration::from_secs(IDEMPOTENCY_PURGE_INTERVAL_S + 1);
        let id = TransactionId {
            time_ms: wall_now().0 - IDEMPOTENCY_KEPT_MS + 1500 * pass.as_secs(),
            hash: [1; 16],
        };
        let addition = transaction(TransactionBody::Operations(vec![add("n", 1)]));
        let request = Transaction {
            once: Some(Idempotency {
                id,
                fingerprint: [0; 8],
            }),
            ..addition
        };
        let first = cluster
            .send(0, &request)
            .await
            .expect("the id is young enough");
        sleep(pass).await;
        assert_eq!(cluster.send(0, &request).await, Ok(first));
        sleep(pass).await;
        assert_eq!(cluster.send(0, &request).await, Err(WriteError::IdExpired));
        let snapshot = cluster.nodes[0].store.snapshot().expect("it is in memory");
        assert_eq!(
            idempotency::lookup(&snapshot, partition("pk").shard(), id),
            Ok(IdempotencyState::Forgotten)
        );
    });
}

#[test]
fn an_answer_without_memory_is_refused_without_using_up_the_id() {
    with_one_replica_and_three(async |cluster| {
        cluster
            .apply(write_if("k", Condition::Absent, "value"))
            .await;
        let pop = ItemOperation {
            action: Some(ItemAction::Set(Value::Tombstone)),
            ..get("k")
        };
        let request = once(1, TransactionBody::Operations(vec![pop]));
        for _ in 0..2 {
            let small = Transaction {
                answer_bytes_max: 4,
                ..request.clone()
            };
            assert_eq!(
                cluster.send(1, &small).await,
                Err(WriteError::AnswerTooLarge { bytes: 5 })
            );
            assert_eq!(
                cluster.send(1, &request).await.expect("it fits")[0].values,
                [value("value")]
            );
        }
    });
}

#[test]
fn a_job_comes_back_after_its_lease_and_the_late_worker_cannot_touch_it() {
    with_one_replica_and_three(async |cluster| {
        cluster
            .write(0, "~job/0", Context::empty(), "no job")
            .await
            .expect("a quorum is up");
        cluster
            .decide(0, vec![enqueue("later", 1500), enqueue("now", 0)])
            .await
            .expect("a majority is up");
        let first = cluster.lease(1).await.expect("it is due");
        assert_eq!(
            (name_and_attempts(&first), &first.values[..]),
            (("now", 1), &[value("now")][..])
        );
        assert_eq!(cluster.lease(0).await, None);
        sleep(Duration::from_millis(1100)).await;
        let second = cluster.lease(0).await.expect("its lease has ended");
        assert_eq!(name_and_attempts(&second), ("now", 2));
        let extend = operation(
            key_of(&first),
            Some(ItemAction::Requeue {
                delay_ms: 9,
                reason: RequeueReason::Extension,
            }),
        );
        assert!(matches!(
            cluster.decide(0, vec![extend]).await,
            Err(WriteError::ConditionFailed(_))
        ));
        for (job, is_held) in [(first, false), (second, true)] {
            let acknowledge = operation(key_of(&job), Some(ItemAction::Set(Value::Tombstone)));
            assert_eq!(cluster.apply(acknowledge).await.existed, is_held);
        }
        sleep(Duration::from_millis(1100)).await;
        assert_eq!(
            name_and_attempts(&cluster.lease(0).await.expect("it is due")),
            ("later", 1)
        );
        assert_eq!(cluster.lease(0).await, None);
    });
}

#[test]
fn a_deleting_take_leaves_jobs_alone_unless_it_asks_for_them() {
    with_one_replica_and_three(async |cluster| {
        let items = vec![
            enqueue("a", 0),
            enqueue("b", 0),
            write_if("ü", Condition::Absent, "item"),
        ];
        cluster.decide(0, items).await.expect("a majority is up");
        for (prefix, expected) in [("", Some("item")), ("", None), ("~job/", Some("a"))] {
            let query = TakeQuery {
                kind: TakeKind::Delete(KeyRange::prefix(prefix)),
                items_max: 1,
                will_wait: false,
            };
            let mut taken = cluster
                .send(1, &transaction(TransactionBody::Take(query)))
                .await
                .expect("a majority is up");
            assert_eq!(
                taken.pop().and_then(|mut item| item.values.pop()),
                expected.map(value)
            );
        }
    });
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_take_sees_all_of_a_transaction_that_is_decided_while_it_reads_or_waits() {
    let sees_half = |replicas| {
        simulate(replicas, async |cluster| {
            cluster.spread(Duration::from_millis(2));
            let leader = cluster.leaders()[0];
            let set = |key, text| operation(key, Some(ItemAction::Set(value(text))));
            let query = TakeQuery {
                kind: TakeKind::Delete(KeyRange::all()),
                items_max: 9,
                will_wait: false,
            };
            let take = transaction(TransactionBody::Take(query));
            let mut sees_half = false;
            for round in 0..24 {
                if round == 12 {
                    // From now on the take needs a quorum read.
                    cluster.apply(enqueue("job", 0)).await;
                }
                cluster.apply(set("b", "alone")).await;
                cluster.nodes[leader].disk.stall(Duration::from_millis(8));
                let pair = async {
                    sleep(Duration::from_millis(6)).await;
                    cluster
                        .decide(leader, vec![set("a", "pair"), set("b", "pair")])
                        .await
                };
                let late_take = async {
                    sleep(Duration::from_millis(round % 12 * 2)).await;
                    cluster.send(leader, &take).await.expect("a majority is up")
                };
                let (_, (_, taken)) = join(
                    cluster.decide(leader, vec![set("c", "busy")]),
                    join(pair, late_take),
                )
                .await;
                sees_half |= taken
                    .iter()
                    .filter(|item| item.values == [value("pair")])
                    .count()
                    == 1;
                cluster.send(leader, &take).await.expect("a majority is up");
            }
            sees_half
        })
    };
    for replicas in [1, 3] {
        assert!(!sees_half(replicas));
    }
}

#[test]
fn a_take_finds_the_first_item_although_its_leader_lacks_it() {
    let first = simulate(3, async |cluster| {
        let [leader, second, _] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        cluster.apply(write_if("b", Condition::Absent, "b")).await;
        cluster.sever(leader);
        cluster
            .write(second, "a", Context::empty(), "a")
            .await
            .expect("a quorum is up");
        cluster.reconnect(leader);
        let query = TakeQuery {
            kind: TakeKind::Delete(KeyRange::all()),
            items_max: 1,
            will_wait: false,
        };
        let taken = cluster
            .send(leader, &transaction(TransactionBody::Take(query)))
            .await;
        taken.expect("a majority is up").remove(0).values
    });
    assert_eq!(first, [value("a")]);
}

/// The time is virtual, and only messages take any.
#[test]
fn a_transaction_and_a_take_need_two_round_trips_at_a_replica_and_three_at_a_gateway() {
    simulate(3, async |cluster| {
        cluster.network.measure_delays();
        cluster.spread(Duration::from_millis(50));
        let [leader, second, third] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        let round_trips = async |at: usize, request: Transaction| {
            let began = Instant::now();
            assert_eq!(
                cluster
                    .send(at, &request)
                    .await
                    .map(|results| results.len()),
                Ok(1)
            );
            began.elapsed().as_millis() / 100
        };
        let of = |operation| TransactionBody::Operations(vec![operation]);
        cluster.apply(add("n", 1)).await;
        for (id, at, expected) in [(0, leader, 2), (10, second, 2), (20, third, 2), (30, 3, 3)] {
            let requests = [
                transaction(of(write_if(
                    &id.to_string(),
                    Condition::Absent,
                    "without an id",
                ))),
                once(id, of(add("n", 1))),
                once(id + 1, of(enqueue("job", 0))),
                once(id + 2, lease(false)),
            ];
            for request in requests {
                assert_eq!(
                    round_trips(at, request.clone()).await,
                    expected,
                    "{request:?}"
                );
            }
        }
        let count = async |at: usize| {
            let mut most = 0;
            for _ in 0..5 {
                most = most.max(round_trips(at, transaction(of(add("n", 1)))).await);
            }
            most
        };
        assert_eq!(
            join_all([leader, second, third].map(&count)).await[0],
            4,
            "beside two others"
        );
    });
}

#[test]
fn a_leader_sends_one_offer_and_two_merges_for_a_transaction_or_a_take() {
    simulate(3, async |cluster| {
        cluster.apply(add("n", 1)).await;
        sleep(Duration::from_millis(1)).await;
        for request in [
            once(1, TransactionBody::Operations(vec![enqueue("job", 0)])),
            once(2, lease(false)),
        ] {
            let before = cluster.network.traffic().messages;
            let results = cluster
                .send(cluster.leaders()[0], &request)
                .await
                .expect("a majority is up");
            sleep(Duration::from_millis(1)).await;
            assert_eq!(
                (results.len(), cluster.network.traffic().messages - before),
                (1, 2 * 3)
            );
        }
    });
}

#[test]
fn takes_with_the_largest_limit_share_a_group() {
    simulate(3, async |cluster| {
        cluster.spread(Duration::from_millis(50));
        cluster.apply(enqueue("job", 0)).await;
        let query = TakeQuery {
            kind: LEASE,
            items_max: TAKE_ITEMS_MAX,
            will_wait: false,
        };
        let take = transaction(TransactionBody::Take(query));
        let began = Instant::now();
        let taken = join_all((0..50).map(|_| cluster.send(cluster.leaders()[0], &take))).await;
        assert_eq!(
            taken
                .into_iter()
                .map(|jobs| jobs.expect("a majority is up").len())
                .sum::<usize>(),
            1
        );
        assert!(
            began.elapsed().as_millis() / 100 <= 3,
            "round trips: {:?}",
            began.elapsed()
        );
    });
}

#[test]
fn a_value_goes_to_each_replica_once() {
    simulate(3, async |cluster| {
        const BYTES: usize = 200_000;
        cluster.spread(Duration::from_millis(50));
        let [leader, second, third] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        let copies_sent = async |text: &str| {
            let before = cluster.network.traffic().bytes;
            let set = operation("k", Some(ItemAction::Set(value(&text.repeat(BYTES)))));
            cluster
                .decide(leader, vec![set])
                .await
                .expect("a majority is up");
            sleep(Duration::from_secs(5)).await;
            assert!(
                [second, third]
                    .iter()
                    .all(|at| cluster.held(*at, "k") == [text.repeat(BYTES)])
            );
            (cluster.network.traffic().bytes - before) / BYTES as u64
        };
        assert_eq!(copies_sent("a").await, 2, "under a new ballot");
        assert_eq!(copies_sent("b").await, 2, "with an offer");
        for at in [second, third] {
            cluster
                .write_only_at(at, "k", Context::empty(), "short")
                .await;
        }
        let before = cluster.network.traffic().bytes;
        cluster
            .decide(
                leader,
                vec![operation("k", Some(ItemAction::Set(Value::Tombstone)))],
            )
            .await
            .expect("a majority is up");
        assert!(
            cluster.network.traffic().bytes - before < BYTES as u64,
            "the leader has the long value"
        );
    });
}

#[test]
fn a_take_is_charged_to_its_own_tenant_although_it_shares_the_read_of_another() {
    simulate(1, async |cluster| {
        let idempotency_records = troupe_shard::IdempotencyLimits {
            user: Some(1),
            ..Default::default()
        };
        let quota = Some(Quota {
            idempotency_records,
            ..Quota::default()
        });
        let take = |user: &'static str, id| {
            let tenant = Tenant::of_key([1; 12]).user("app", user);
            let request = Arc::new(Transaction {
                quota,
                ..once(id, lease(false))
            });
            for_tenant(Some(tenant), cluster.nodes[0].replicas.transact(request))
        };
        assert_eq!(take("eve", 1).await, Ok(vec![]));
        let results = join(take("eve", 2), take("ann", 3)).await;
        assert_eq!(
            results,
            (Err(WriteError::TooManyIdempotencyRecords), Ok(vec![]))
        );
        assert_eq!(
            take("ann", 4).await,
            Err(WriteError::TooManyIdempotencyRecords)
        );
    });
}

#[test]
fn an_empty_take_is_an_outcome_unless_its_caller_waits() {
    with_one_replica_and_three(async |cluster| {
        let ended = once(1, lease(false));
        let waiting = once(2, lease(true));
        assert_eq!(
            join(cluster.send(0, &ended), cluster.send(0, &waiting)).await,
            (Ok(vec![]), Ok(vec![]))
        );
        cluster
            .decide(0, vec![enqueue("a", 0), enqueue("b", 0)])
            .await
            .expect("a majority is up");
        assert_eq!(cluster.send(1, &ended).await, Ok(vec![]));
        let taken = cluster.send(1, &waiting).await.expect("a majority is up");
        assert_eq!(name_and_attempts(&taken[0]), ("a", 1));
        assert_eq!(cluster.send(0, &waiting).await, Ok(taken));
    });
}

#[test]
fn each_of_many_workers_gets_its_own_job_although_few_fit_into_a_proposal() {
    let limits = ShardLimits {
        proposal_bytes_max: 300,
        ..ShardLimits::default()
    };
    simulate_with_limits(3, limits, async |cluster| {
        join_all((0..60).map(|number| cluster.apply(enqueue(&format!("{number:050}"), 0)))).await;
        let jobs: Vec<_> = join_all((0..70).map(|at| cluster.lease(at)))
            .await
            .into_iter()
            .flatten()
            .collect();
        assert_eq!(
            (
                jobs.len(),
                jobs.iter()
                    .map(name_and_attempts)
                    .collect::<BTreeSet<_>>()
                    .len()
            ),
            (60, 60)
        );
    });
}

#[test]
fn a_job_wakes_one_of_many_waiters_when_it_arrives_or_becomes_due() {
    with_one_replica_and_three(async |cluster| {
        let attempts = Cell::new(0);
        let taken = Cell::new(0);
        let work = async |_| {
            let mut waiter = cluster.nodes[1]
                .replicas
                .take_waiter(&partition("pk"), &LEASE);
            while cluster.lease(1).await.is_none() {
                waiter.ready().await.expect("a quorum is up");
                attempts.set(attempts.get() + 1);
            }
            taken.set(taken.get() + 1);
        };
        let produce = async {
            for (delay_ms, taken_before) in [(0, 0), (300, 1)] {
                sleep(Duration::from_millis(100)).await;
                assert_eq!(taken.get(), taken_before);
                cluster.apply(enqueue("job", delay_ms)).await;
            }
        };
        let all = join(join_all((0..100).map(&work)), produce);
        timeout(Duration::from_millis(700), all)
            .await
            .expect_err("most workers still wait");
        assert_eq!(taken.get(), 2);
        assert!(attempts.get() < 20, "{attempts:?}");
    });
}
