//! Changes of the leader on slow disks and long links, in paused time.

use crate::conditional::operation;
use crate::queues::{GAP_MAX, simulate};
use crate::world::Cluster;
use futures_util::future::{join, join_all};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_replication::transact::{ItemAction, RequestOutcome};
use troupe_shard::WriteError;

/// The time of a flush and the delay of a message in milliseconds, and the percentage of a transaction at which the change
/// comes.
const RUNS: [((u64, u64), u32); 3] = [((80, 1), 35), ((250, 1), 70), ((20, 50), 0)];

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
    settled: Duration,
}

async fn add(cluster: &Cluster, node: usize) -> RequestOutcome {
    let add = ItemAction::Add { amount: 1, min: None, max: None, expiry: None };
    cluster.decide(node, vec![operation("n", Some(add))]).await
}

async fn play(cluster: Cluster, (flush_ms, delay_ms): (u64, u64), change: Change, percent: u32) -> Observed {
    let leaders = cluster.leaders();
    let first = leaders[0];
    let slow_down = || {
        for (from, to) in cluster.nodes.iter().flat_map(|from| cluster.nodes.iter().map(move |to| (from, to)))
        {
            cluster.network.delay(from.id, to.id, Duration::from_millis(delay_ms));
        }
    };
    slow_down();
    cluster.nodes.iter().for_each(|node| node.disk.set_flush(Duration::from_millis(flush_ms)));
    if change == Change::Return {
        cluster.sever(first);
    }
    add(&cluster, leaders[2]).await.expect("a majority is up");
    let began = Instant::now();
    add(&cluster, leaders[2]).await.expect("a majority is up");
    let calm = began.elapsed();
    let changed = Instant::now() + 3 * calm + calm * percent / 100;
    let end = changed + 40 * calm;
    let observed = RefCell::new(Observed { calm, ..Observed::default() });
    let client = async |node: usize| {
        let mut succeeded = changed;
        while Instant::now() < end {
            let began = Instant::now();
            let outcome = add(&cluster, node).await;
            {
                let mut observed = observed.borrow_mut();
                observed.gap = observed.gap.max(succeeded.elapsed());
                observed.unknown += usize::from(matches!(outcome, Err(WriteError::Unknown(_))));
                if Instant::now() > end - 5 * calm {
                    observed.settled = observed.settled.max(began.elapsed());
                }
            }
            if outcome.is_ok() {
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
                cluster.network.sever(cluster.nodes[first].id, cluster.nodes[leaders[other]].id);
            }
        }
    };
    let nodes = (0..4).filter(|node| *node != first || matches!(change, Change::Cut(_)));
    join(join_all(nodes.flat_map(|node| [client(node), client(node)])), fault).await;
    observed.take()
}

/// The runs of `change` that break a promise.
fn broken(change: Change) -> Vec<String> {
    let broken = RUNS.into_iter().filter_map(|(condition, percent)| {
        let observed =
            simulate(3, None, async move |cluster| play(cluster, condition, change, percent).await);
        let Observed { calm, gap, unknown, settled } = observed;
        println!("{change:?} {condition:?} {percent}: {observed:?}");
        // A link that is lost leaves the requests on it unknown: those of one node's two clients.
        let unknown_max = if matches!(change, Change::Cut(_)) { 2 } else { 0 };
        let holds = unknown <= unknown_max && gap <= GAP_MAX + 5 * calm && settled <= 4 * calm;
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
    assert_eq!([1, 2].map(|other| broken(Change::Cut(other))).concat(), [""; 0]);
}
