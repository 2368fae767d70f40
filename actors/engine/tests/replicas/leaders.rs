//! Tests of leader changes on slow disks and high-latency links, in paused time.

use crate::conditional::{Leading, operation};
use crate::queues::{GAP_MAX, simulate, take};
use futures_util::future::{join, join_all};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_causality::{Context, Value};
use troupe_in_memory_cluster::{Cluster, TIME_LIMIT, partition};
use troupe_quorum::message::Message;
use troupe_quorum::message::transaction::{ItemAction, RequestResult};
use troupe_shard::{Lineage, ProposalId, RegisterBallot, RegisterRequest, WriteError};
use troupe_test_fakes::effort::tried;
use troupe_transport::{Link, Subsystem, Transport};

/// The time of a flush and the delays of messages in milliseconds. Nodes go to three sites in turn,
/// and the sum of the numbers of two sites selects the delay.
type DisksAndLinks = (u64, [u64; 4]);

/// Each with the percentage of a transaction at which the change comes. A short test run tries the
/// first.
const RUNS: [(DisksAndLinks, u32); 4] = [
    ((80, [1; 4]), 35),
    ((250, [1; 4]), 70),
    ((20, [50; 4]), 0),
    ((1, [1, 5, 50, 55]), 50),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Change {
    /// The first leader stops gracefully.
    Stop,
    /// The first leader comes back while the second one is busy.
    Return,
    /// The link between the first leader and the one at this place is cut.
    Cut(usize),
}

/// What the clients have seen since the change.
#[derive(Default, Debug)]
struct Observed {
    /// The time of a transaction before the change.
    calm: Duration,
    /// The longest time without a success at one node.
    gap: Duration,
    unknown: usize,
    /// The slowest transaction long after the change.
    late_latency: Duration,
}

async fn add(cluster: &Cluster, node: usize) -> RequestResult {
    let add = ItemAction::Add {
        amount: 1,
        min: None,
        max: None,
        expiry: None,
    };
    cluster.decide(node, vec![operation("n", Some(add))]).await
}

async fn play(
    cluster: Cluster,
    (flush_ms, delays_ms): DisksAndLinks,
    change: Change,
    percent: u32,
) -> Observed {
    let leaders = cluster.leaders();
    let first = leaders[0];
    let slow_down = || {
        for (from, to) in (0..4).flat_map(|from| (0..4).map(move |to| (from, to))) {
            let delay_ms = if from % 3 == to % 3 {
                delays_ms[0]
            } else {
                delays_ms[from % 3 + to % 3]
            };
            cluster.network.delay(
                cluster.nodes[from].id,
                cluster.nodes[to].id,
                Duration::from_millis(delay_ms),
            );
        }
    };
    slow_down();
    cluster
        .nodes
        .iter()
        .for_each(|node| node.disk.set_flush(Duration::from_millis(flush_ms)));
    if change == Change::Return {
        cluster.sever(first);
    }
    add(&cluster, leaders[2]).await.expect("a majority is up");
    let began = Instant::now();
    add(&cluster, leaders[2]).await.expect("a majority is up");
    let calm = began.elapsed();
    let changed = Instant::now() + 3 * calm + calm * percent / 100;
    let end = changed + 40 * calm;
    let observed = RefCell::new(Observed {
        calm,
        ..Observed::default()
    });
    let client = async |node: usize| {
        let mut succeeded = changed;
        while Instant::now() < end {
            let began = Instant::now();
            let result = add(&cluster, node).await;
            {
                let mut observed = observed.borrow_mut();
                observed.gap = observed.gap.max(succeeded.elapsed());
                observed.unknown += usize::from(matches!(result, Err(WriteError::Unknown(_))));
                if Instant::now() > end - 5 * calm {
                    observed.late_latency = observed.late_latency.max(began.elapsed());
                }
            }
            if result.is_ok() {
                succeeded = changed.max(Instant::now());
            }
            sleep(Duration::from_millis(1)).await;
        }
    };
    let fault = async {
        sleep(changed - Instant::now()).await;
        match change {
            // It goes on refusing, as the transport does for the requests that cross its goodbye.
            Change::Stop => cluster.nodes[first].replicas.drain().await,
            Change::Return => {
                cluster.reconnect(first);
                slow_down();
            }
            Change::Cut(other) => {
                cluster
                    .network
                    .sever(cluster.nodes[first].id, cluster.nodes[leaders[other]].id);
            }
        }
    };
    let nodes = (0..4).filter(|node| *node != first || matches!(change, Change::Cut(_)));
    join(
        join_all(nodes.flat_map(|node| [client(node), client(node)])),
        fault,
    )
    .await;
    observed.take()
}

/// The runs of `change` that break a promise.
fn broken(change: Change) -> Vec<String> {
    let broken = RUNS
        .into_iter()
        .take(tried(RUNS.len(), 1))
        .filter_map(|(condition, percent)| {
            let observed = simulate(3, async move |cluster| {
                play(cluster, condition, change, percent).await
            });
            let Observed {
                calm,
                gap,
                unknown,
                late_latency,
            } = observed;
            println!("{change:?} {condition:?} {percent}: {observed:?}");
            // A link that is lost leaves the requests on it unknown: those of one node's two
            // clients.
            let unknown_max = if matches!(change, Change::Cut(_)) {
                2
            } else {
                0
            };
            // In a triangle, the next leader may be farther from every client.
            let late_latency_max = 4 * calm.max(Duration::from_millis(4 * condition.1[3]));
            let holds = unknown <= unknown_max
                && gap <= GAP_MAX + 5 * calm
                && late_latency <= late_latency_max;
            (!holds).then(|| format!("{condition:?}, {percent} % into a transaction: {observed:?}"))
        });
    broken.collect()
}

#[test]
fn a_graceful_stop_of_the_leader_leaves_no_outcome_unknown_and_no_long_gap() {
    assert_eq!(broken(Change::Stop), [""; 0]);
}

#[test]
fn a_leader_that_returns_takes_over_without_an_unknown_outcome_or_a_long_gap() {
    assert_eq!(broken(Change::Return), [""; 0]);
}

#[test]
fn a_node_that_is_cut_from_the_leader_goes_through_the_third_one() {
    assert_eq!(
        [1, 2].map(|other| broken(Change::Cut(other))).concat(),
        [""; 0]
    );
}

/// Regression: after a restart, the leader paused for seconds for a substitute that had already
/// given way.
#[test]
fn the_first_leader_does_not_wait_for_a_competitor_that_has_gone() {
    simulate(3, async |cluster| {
        let first = cluster.leaders()[0];
        cluster
            .nodes
            .iter()
            .for_each(|node| node.disk.set_flush(Duration::from_millis(250)));
        let timed = async || {
            let began = Instant::now();
            add(&cluster, first).await.expect("a majority is up");
            began.elapsed()
        };
        timed().await;
        let calm = timed().await;
        let competitor = RegisterRequest::Prepare {
            ballot: RegisterBallot {
                round: 99,
                leader: 9,
            },
            finished: ProposalId::default(),
            lineage: Lineage::default(),
            items: Vec::new(),
            ids: Vec::new(),
            heads: Vec::new(),
            offer: None,
        };
        let shards = &cluster.nodes[first].shards;
        shards
            .ask_register(partition("pk").shard(), competitor, false)
            .await
            .expect("it promises");
        let preempted = timed().await;
        assert!(preempted <= 4 * calm, "{preempted:?} after {calm:?}");
    });
}

/// Regression: the third replica took a ballot of its own for a substitute's proposal, and so three
/// leaders competed.
#[test]
fn a_replica_that_is_asked_to_resolve_does_not_interrupt_the_leader() {
    simulate(3, async |cluster| {
        let [first, second, third] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        let shard = partition("pk").shard();
        add(&cluster, first).await.expect("a majority is up");
        let register = cluster.nodes[first].shards.register(shard);
        let ballot = register.promised;
        let converge = Message::Resolve {
            version: 1,
            shard,
            register: Box::new(register),
        }
        .encode();
        let peers = cluster.network.node(cluster.nodes[second].id);
        let to = cluster.nodes[third].id;
        let converge = || {
            peers.request(
                to,
                Link::Request,
                Subsystem::Replication,
                converge.clone().into(),
                TIME_LIMIT,
            )
        };
        assert_eq!(
            converge().await.as_deref(),
            Ok(&[1, 0][..]),
            "it is finished"
        );

        // A replica with a slow disk asks about a proposal long after the next one.
        add(&cluster, first).await.expect("a majority is up");
        assert_eq!(converge().await.as_deref(), Ok(&[2][..]), "it is forgotten");
        assert_eq!(cluster.nodes[third].shards.register(shard).promised, ballot);
    });
}

/// Regression: takes walked page by page through the jobs that the replica still held, as the
/// leader or as its nearest peer.
#[test]
fn a_replica_that_has_missed_many_takes_does_not_hold_up_the_next() {
    const MISSED: usize = 3_000;
    for away in 0..tried(2, 1) {
        simulate(3, async move |cluster| {
            let leaders = cluster.leaders();
            let key = |number: usize| format!("job {number:05}");
            let set_all = async |value: Value<'static>| {
                for first in (0..MISSED).step_by(500) {
                    let set =
                        |number| operation(&key(number), Some(ItemAction::Set(value.clone())));
                    let operations = (first..first + 500).map(set).collect();
                    cluster
                        .decide(leaders[2], operations)
                        .await
                        .expect("a majority is up");
                }
            };
            set_all(Value::Bytes(b"done"[..].into())).await;
            cluster
                .write(leaders[2], &key(MISSED), Context::empty(), "next")
                .await
                .expect("all are up");
            sleep(Duration::from_secs(1)).await;
            cluster.sever(leaders[away]);
            set_all(Value::Tombstone).await;
            cluster.reconnect(leaders[away]);
            cluster.network.measure_delays();
            for (from, to) in (0..3).flat_map(|from| (0..3).map(move |to| (from, to))) {
                let delay = Duration::from_millis(if from == 2 || to == 2 { 101 } else { 100 });
                cluster.network.delay(
                    cluster.nodes[leaders[from]].id,
                    cluster.nodes[leaders[to]].id,
                    delay,
                );
            }
            let began = Instant::now();
            assert_eq!(
                take(&cluster, leaders[2]).await,
                Ok(vec!["next".to_owned()])
            );
            println!("{away}: {:?}", began.elapsed());
            assert!(began.elapsed() <= GAP_MAX, "{:?}", began.elapsed());
        });
    }
}

#[test]
fn ballots_offers_relays_and_handovers_are_counted() {
    simulate(3, async |cluster| {
        let [first, second, _] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        let counts = |node: usize| cluster.nodes[node].replicas.counts();
        for _ in 0..3 {
            add(&cluster, second).await.expect("all are up");
        }
        assert_eq!((counts(first).ballots, counts(first).offers), (1, 2));
        assert_eq!(counts(second).leader_changes, 0);

        // The first transaction after the cut waits for a relay, so no substitute leads.
        cluster
            .network
            .sever(cluster.nodes[3].id, cluster.nodes[first].id);
        for _ in 0..2 {
            add(&cluster, 3).await.expect("all are up");
            sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(counts(3).relayed_transactions, 2);
        assert_eq!(counts(second).ballots, 0);

        cluster.nodes[first].disk.stall(GAP_MAX);
        add(&cluster, second).await.expect("a majority is sound");
        assert_eq!(counts(first).handovers, 1);
    });
}
