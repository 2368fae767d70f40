//! Seeded tests of takes and conditional writes on real engines, with paused time. The oracle
//! checks safety (each job is taken once) and liveness (no outcome is unknown, and no client waits
//! long).

use crate::conditional::{Leading, transaction, write_if};
use futures_util::future::{join, join_all, join3};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use troupe_base::limits::{LATE_COMMIT_MS, STALLED_AFTER_MS};
use troupe_causality::{Context, Value};
use troupe_in_memory_cluster::{Cluster, partition, with_paused_time};
use troupe_quorum::message::transaction::{TakeKind, TakeQuery, TransactionBody};
use troupe_quorum::range_read::tombstone;
use troupe_shard::{Condition, ShardLimits, WriteError, WritePlan};
use troupe_store::range::KeyRange;
use troupe_test_fakes::effort::seeds;
use troupe_test_fakes::effort::tried;
use troupe_test_fakes::layouts::held_by;

/// The seeds of each condition, unless `TROUPE_SIM_SHELL_SEEDS` names another number.
const SEEDS: u64 = 3;

/// Stands for an item that a take has returned although another one had deleted it.
const GONE: &str = "(gone)";

const REQUESTS_PER_CLIENT: usize = 25;

/// The longest virtual time that a client may go without success.
pub(crate) const GAP_MAX: Duration = Duration::from_secs(5);

/// What is wrong with the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trouble {
    /// All disks pause now and then, some long enough to count as stalled.
    SlowDisks,
    /// One replica's messages take long.
    SlowNode,
    /// The leader's disk stalls for longer than the run takes.
    StalledLeader,
    /// The same for another replica.
    StalledFollower,
    /// The first two leaders cannot reach each other, so both lead until the second has found a
    /// relay.
    CutLink,
}

/// What the clients of one run have seen.
#[derive(Default, Debug)]
struct Observed {
    queued: BTreeSet<String>,
    taken: Vec<String>,
    unknown: usize,
    /// Creations of a new key that were refused, or acknowledged and then missing.
    wrong: usize,
    gap: Duration,
}

struct Run {
    cluster: Cluster,
    random: RefCell<StdRng>,
    observed: RefCell<Observed>,
}

/// Runs a scenario with paused time, on a separate thread. The node with index `replicas` is only a
/// gateway.
pub(crate) fn simulate<T: Send + 'static>(
    replicas: u8,
    scenario: impl AsyncFnOnce(Cluster) -> T + Send + 'static,
) -> T {
    simulate_with_limits(replicas, ShardLimits::default(), scenario)
}

pub(crate) fn simulate_with_limits<T: Send + 'static>(
    replicas: u8,
    limits: ShardLimits,
    scenario: impl AsyncFnOnce(Cluster) -> T + Send + 'static,
) -> T {
    let run = move || {
        with_paused_time(async {
            scenario(Cluster::start_with_limits(replicas, replicas + 1, limits).await).await
        })
    };
    std::thread::spawn(run).join().expect("the test ends")
}

/// Returns the promise that the run breaks.
fn run(trouble: Trouble, seed: u64) -> Result<(), String> {
    let observed = simulate(3, async move |cluster| {
        let run = Run {
            cluster,
            random: StdRng::seed_from_u64(seed).into(),
            observed: RefCell::default(),
        };
        run.play(trouble).await;
        run.observed.take()
    });
    let Observed {
        queued,
        taken,
        unknown,
        wrong,
        gap,
    } = observed;
    let distinct: BTreeSet<String> = taken.iter().cloned().collect();
    let promises = [
        (unknown == 0, "no outcome is unknown"),
        (wrong == 0, "a new key is created"),
        (
            distinct.len() == taken.len() && !distinct.contains(GONE),
            "no job is taken twice",
        ),
        (
            !queued.is_empty() && queued.is_subset(&distinct),
            "no job is lost",
        ),
        // Slow disks are no single fault.
        (
            gap <= GAP_MAX || trouble == Trouble::SlowDisks,
            "no client waits long",
        ),
    ];
    let broken = promises.iter().find(|(holds, _)| !holds);
    broken.map_or(Ok(()), |(_, promise)| {
        Err(format!("{promise}: {trouble:?}, seed {seed}, gap {gap:?}"))
    })
}

impl Run {
    fn draw(&self, bound_ms: u64) -> Duration {
        Duration::from_millis(self.random.borrow_mut().random_range(0..bound_ms))
    }

    async fn play(&self, trouble: Trouble) {
        let cluster = &self.cluster;
        let [leader, second, third] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        let stalled = match trouble {
            Trouble::StalledLeader => Some(leader),
            Trouble::StalledFollower => Some(second),
            Trouble::SlowDisks | Trouble::SlowNode | Trouble::CutLink => None,
        };
        let nodes = || (0..4).filter(|node| Some(*node) != stalled);
        let clients = join3(
            join_all(nodes().map(|node| self.keep_taking(node))),
            join_all(nodes().map(|node| self.keep_creating(node))),
            self.keep_queueing(third),
        );
        let fault = async {
            sleep(self.draw(300)).await;
            stalled
                .iter()
                .for_each(|node| cluster.nodes[*node].disk.stall(Duration::from_secs(600)));
            if trouble == Trouble::CutLink {
                cluster
                    .network
                    .sever(cluster.nodes[leader].id, cluster.nodes[second].id);
            }
        };
        // A link that is lost leaves the requests on it unknown, so the clients of that run begin
        // after the cut.
        let clients = async {
            sleep(Duration::from_millis(if trouble == Trouble::CutLink {
                300
            } else {
                0
            }))
            .await;
            clients.await;
        };
        tokio::select! {
            biased;
            _ = join(clients, fault) => {}
            () = self.keep_disturbing(trouble, leader) => {}
        }
        while self.take(third).await != Ok(0) {
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Draws new delays for all links, and pauses of the disks.
    async fn keep_disturbing(&self, trouble: Trouble, slow: usize) {
        let nodes = &self.cluster.nodes;
        loop {
            for (from, to) in (0..4).flat_map(|from| (0..4).map(move |to| (from, to))) {
                let is_slow = trouble == Trouble::SlowNode && (from == slow || to == slow);
                self.cluster.network.delay(
                    nodes[from].id,
                    nodes[to].id,
                    self.draw(if is_slow { 60 } else { 6 }),
                );
            }
            if trouble == Trouble::SlowDisks && self.draw(12).is_zero() {
                nodes[self.draw(3).as_millis() as usize]
                    .disk
                    .stall(self.draw(2 * STALLED_AFTER_MS));
            }
            sleep(self.draw(100) + Duration::from_millis(1)).await;
        }
    }

    /// Repeats a request that was not applied.
    async fn insist<T>(
        &self,
        request: impl AsyncFn() -> Result<T, WriteError>,
    ) -> Result<T, WriteError> {
        sleep(self.draw(40)).await;
        let began = Instant::now();
        let result = loop {
            match request().await {
                Err(
                    WriteError::Preempted
                    | WriteError::NotAdmitted
                    | WriteError::QueueFull
                    | WriteError::OutOfCandidates
                    | WriteError::Overloaded
                    | WriteError::NoCoordinator,
                ) if began.elapsed() <= 12 * GAP_MAX => {
                    sleep(Duration::from_millis(10)).await;
                }
                result => break result,
            }
        };
        let mut observed = self.observed.borrow_mut();
        observed.gap = observed.gap.max(began.elapsed());
        observed.unknown += usize::from(matches!(result, Err(WriteError::Unknown(_))));
        result
    }

    async fn take(&self, node: usize) -> Result<usize, WriteError> {
        let taken = take(&self.cluster, node).await?;
        let count = taken.len();
        self.observed.borrow_mut().taken.extend(taken);
        Ok(count)
    }

    async fn keep_taking(&self, node: usize) {
        for _ in 0..REQUESTS_PER_CLIENT {
            // `insist` has recorded a failure.
            let _ = self.insist(async || self.take(node).await).await;
        }
    }

    async fn keep_creating(&self, node: usize) {
        for number in 0..REQUESTS_PER_CLIENT {
            let key = format!("name {node}.{number}");
            let create = async || {
                self.cluster
                    .decide(node, vec![write_if(&key, Condition::Absent, &key)])
                    .await
            };
            let is_created = self.insist(create).await.is_ok();
            let is_missing = self
                .cluster
                .values(node, &key)
                .await
                .is_ok_and(|values| values != [key.clone()]);
            self.observed.borrow_mut().wrong += usize::from(!is_created || is_missing);
        }
    }

    /// Adds jobs to few keys with plain writes, so that items change while they are being taken.
    async fn keep_queueing(&self, node: usize) {
        for number in 0..3 * REQUESTS_PER_CLIENT {
            sleep(self.draw(30)).await;
            let key = format!("job {}", number % 3);
            let job = number.to_string();
            if self
                .cluster
                .write(node, &key, Context::empty(), &job)
                .await
                .is_ok()
            {
                self.observed.borrow_mut().queued.insert(job);
            }
        }
    }
}

pub(crate) async fn take(cluster: &Cluster, node: usize) -> Result<Vec<String>, WriteError> {
    let query = TakeQuery {
        kind: TakeKind::Delete(KeyRange::prefix("job")),
        items_max: 1,
        will_wait: false,
    };
    let taken = cluster.nodes[node]
        .replicas
        .transact(transaction(TransactionBody::Take(query)).into())
        .await?;
    let mut jobs = Vec::new();
    for item in taken {
        let values = item.values.iter().filter_map(Value::bytes);
        jobs.extend(values.map(|job| String::from_utf8_lossy(job).into_owned()));
        jobs.extend((!item.existed).then(|| GONE.to_owned()));
    }
    Ok(jobs)
}

#[test]
fn one_sick_node_or_link_leaves_no_outcome_unknown_and_loses_no_job() {
    let seeds = seeds(SEEDS);
    let troubles = [
        Trouble::SlowDisks,
        Trouble::SlowNode,
        Trouble::StalledLeader,
        Trouble::StalledFollower,
        Trouble::CutLink,
    ];
    let troubles = tried(troubles.to_vec(), vec![Trouble::StalledLeader]);
    let runs = troubles
        .into_iter()
        .flat_map(|trouble| (0..seeds).map(move |seed| run(trouble, seed)));
    let broken: Vec<String> = runs.filter_map(Result::err).collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn nothing_is_proposed_for_a_client_that_has_gone() {
    let is_written = |through_gateway: bool| {
        simulate(3, async move |cluster| {
            let leader = cluster.leaders()[0];
            cluster.nodes[leader]
                .disk
                .stall(Duration::from_millis(STALLED_AFTER_MS / 2));
            let node = if through_gateway { 3 } else { leader };
            let create = cluster.decide(node, vec![write_if("key", Condition::Absent, "late")]);
            timeout(Duration::from_millis(STALLED_AFTER_MS / 4), create)
                .await
                .expect_err("the disk stalls");
            sleep(2 * GAP_MAX).await;
            !cluster
                .values(3, "key")
                .await
                .expect("a quorum is up")
                .is_empty()
        })
    };
    for through_gateway in [false, true] {
        assert!(!is_written(through_gateway));
    }
}

#[test]
fn a_sole_replica_with_a_stalled_disk_takes_a_job_only_for_a_client_that_waits() {
    simulate(1, async |cluster| {
        cluster
            .write(0, "job", Context::empty(), "work")
            .await
            .expect("the disk works");
        cluster.nodes[0].disk.stall(2 * GAP_MAX);
        let stuck = cluster.write(0, "other", Context::empty(), "");
        timeout(Duration::from_millis(LATE_COMMIT_MS + 1), stuck)
            .await
            .expect_err("the disk stalls");
        for node in [0, 1, 0, 1] {
            timeout(
                Duration::from_millis(STALLED_AFTER_MS / 2),
                take(&cluster, node),
            )
            .await
            .expect_err("the disk stalls");
        }
        assert_eq!(take(&cluster, 1).await, Ok(vec!["work".to_owned()]));
    });
}

#[test]
fn a_leader_that_stops_finishes_what_it_has_begun_and_sends_the_rest_to_the_next() {
    simulate(3, async |cluster| {
        let leader = cluster.leaders()[0];
        cluster.nodes[leader]
            .disk
            .stall(Duration::from_millis(STALLED_AFTER_MS / 2));
        let create = |key| cluster.decide(3, vec![write_if(key, Condition::Absent, key)]);
        let stop = async {
            sleep(Duration::from_millis(10)).await;
            cluster.nodes[leader].replicas.drain().await;
            create("after").await.expect("the next replica leads");
            cluster.sever(leader);
        };
        join(create("before"), stop)
            .await
            .0
            .expect("the stop waits for it");
    });
}

/// Regression: the leader and the replica that checked its candidates had a tombstone and no row.
/// The take found nothing, and a read at the replica without a row and at the third one then
/// returned the item.
#[test]
fn an_item_that_a_take_has_reported_as_gone_stays_gone() {
    let comes_back = |deleter: usize, range: KeyRange| {
        simulate(3, async move |cluster| {
            let leaders = cluster.leaders();
            let deleting = &cluster.nodes[leaders[deleter]];
            cluster.sever(leaders[1 - deleter]);
            cluster
                .write(leaders[2], "job", Context::empty(), "work")
                .await
                .expect("a quorum is up");
            cluster.reconnect(leaders[1 - deleter]);
            cluster.sever(leaders[2]);
            let item = cluster.held_of(leaders[deleter], "pk", "job");
            let write = tombstone(&partition("pk"), "job", &item).expect("the key is short");
            let alone = WritePlan::new(held_by(&[deleting.id]));
            deleting
                .shards
                .write(write.partition.shard(), vec![write].into(), alone)
                .await
                .expect("it is up");
            let query = TakeQuery {
                kind: TakeKind::Delete(range),
                items_max: 1,
                will_wait: false,
            };
            let take = transaction(TransactionBody::Take(query)).into();
            assert_eq!(
                cluster.nodes[leaders[0]].replicas.transact(take).await,
                Ok(vec![])
            );
            cluster.reconnect(leaders[2]);
            cluster.sever(leaders[deleter]);
            cluster
                .values(leaders[2], "job")
                .await
                .expect("a quorum is up")
                == ["work"]
        })
    };
    let mut single = KeyRange::prefix("job");
    single.end_at("job");
    for (deleter, range) in [(0, single), (1, KeyRange::all())] {
        assert!(!comes_back(deleter, range));
    }
}
