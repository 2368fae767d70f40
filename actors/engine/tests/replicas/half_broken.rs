//! Seeded tests, in paused time, of a node that responds to its peers but is too unhealthy to lead.
//! The clients of the other nodes must not wait longer than they would if the node were dead.

use crate::conditional::{Leading, operation};
use crate::queues::{GAP_MAX, simulate};
use futures_util::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use troupe_base::limits::PROBATION_S;
use troupe_causality::Value;
use troupe_in_memory_cluster::{Cluster, partition};
use troupe_quorum::message::transaction::ItemAction;
use troupe_shard::WriteError;
use troupe_test_fakes::effort::seeds;
use troupe_test_fakes::effort::tried;

/// Longer than two probations, if the second one were not prolonged.
const FAULT: Duration = Duration::from_secs(30);

const TUNNEL_BYTES: usize = 1380;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trouble {
    /// The leader's flushes take this many milliseconds.
    SlowLeader(u64),
    /// Those of all nodes do.
    SlowDisks(u64),
    /// All links of the leader drop large packets.
    Tunnel,
    /// Only its link to the next leader does.
    TunnelToOne,
}

/// What the clients of the sound nodes have seen.
#[derive(Default, Debug)]
struct Observed {
    /// The longest time without a success at one client.
    gap: Duration,
    /// The duration, including retries, of the slowest request that began in the second half of the
    /// run.
    late_latency: Duration,
    /// The most unknown outcomes at one client.
    unknown: usize,
    /// Whether the first leader has the shard at the end.
    has_stayed: bool,
}

/// The number in the ballots of the shard's present leader.
pub(crate) fn leader(cluster: &Cluster) -> u64 {
    let promises = cluster
        .nodes
        .iter()
        .map(|node| node.shards.register(partition("pk").shard()).promised);
    promises.max().expect("there are nodes").leader
}

pub(crate) async fn set(cluster: &Cluster, node: usize) -> Result<(), WriteError> {
    let set = ItemAction::Set(Value::Bytes(vec![b'v'; 3000].into()));
    cluster
        .decide(node, vec![operation(&node.to_string(), Some(set))])
        .await
        .map(drop)
}

fn strike(cluster: &Cluster, trouble: Trouble) {
    let leaders = cluster.leaders();
    let first = &cluster.nodes[leaders[0]];
    let tunnel = |to| cluster.network.drop_above(first.id, to, TUNNEL_BYTES);
    match trouble {
        Trouble::SlowLeader(ms) => first.disk.set_flush(Duration::from_millis(ms)),
        Trouble::SlowDisks(ms) => {
            cluster
                .nodes
                .iter()
                .for_each(|node| node.disk.set_flush(Duration::from_millis(ms)));
        }
        Trouble::Tunnel => cluster.nodes.iter().for_each(|node| tunnel(node.id)),
        Trouble::TunnelToOne => tunnel(cluster.nodes[leaders[1]].id),
    }
}

async fn play(cluster: &Cluster, trouble: Trouble, seed: u64) -> Observed {
    let random = RefCell::new(StdRng::seed_from_u64(seed));
    let draw = |bound_ms| Duration::from_millis(random.borrow_mut().random_range(1..bound_ms));
    for (from, to) in (0..4).flat_map(|from| (0..4).map(move |to| (from, to))) {
        cluster
            .network
            .delay(cluster.nodes[from].id, cluster.nodes[to].id, draw(10));
    }
    cluster.network.measure_delays();
    let first = cluster.leaders()[0];
    set(cluster, first).await.expect("all are sound");
    let before = leader(cluster);
    let struck = Instant::now() + draw(1000);
    let observed = RefCell::new(Observed::default());
    let client = async |node: usize| {
        let mut unknown = 0;
        while Instant::now() < struck + FAULT {
            sleep(draw(1000)).await;
            let began = Instant::now();
            while let Err(error) = set(cluster, node).await {
                unknown += usize::from(matches!(error, WriteError::Unknown(_)));
                if began.elapsed() > FAULT {
                    break;
                }
                sleep(draw(20)).await;
            }
            let mut observed = observed.borrow_mut();
            observed.gap = observed.gap.max(began.elapsed());
            observed.unknown = observed.unknown.max(unknown);
            if began > struck + FAULT / 2 {
                observed.late_latency = observed.late_latency.max(began.elapsed());
            }
        }
    };
    let fault = async {
        sleep_until(struck).await;
        strike(cluster, trouble);
    };
    join(
        join_all((0..4).filter(|node| *node != first).map(client)),
        fault,
    )
    .await;
    Observed {
        has_stayed: leader(cluster) == before,
        ..observed.take()
    }
}

fn run(trouble: Trouble, seed: u64) -> Observed {
    let observed = simulate(3, async move |cluster| play(&cluster, trouble, seed).await);
    println!("{trouble:?}, seed {seed}: {observed:?}");
    observed
}

/// A lost link leaves the request on it unknown. The gap includes five transactions of 50 ms.
fn is_kept(trouble: Trouble, seed: u64) -> bool {
    let Observed {
        gap,
        late_latency,
        unknown,
        ..
    } = run(trouble, seed);
    let unknown_max = usize::from(matches!(trouble, Trouble::Tunnel | Trouble::TunnelToOne));
    gap <= GAP_MAX + Duration::from_millis(250)
        && late_latency <= GAP_MAX / 10
        && unknown <= unknown_max
}

fn check(troubles: &[Trouble]) {
    let runs = troubles
        .iter()
        .flat_map(|trouble| (0..seeds(3)).map(|seed| (*trouble, seed)));
    let broken: Vec<_> = runs
        .filter(|(trouble, seed)| !is_kept(*trouble, *seed))
        .collect();
    assert_eq!(broken, []);
}

#[test]
fn a_leader_whose_disk_alone_is_slow_leads_last() {
    check(
        &tried(vec![800, 300, 950, 1500], vec![800])
            .into_iter()
            .map(Trouble::SlowLeader)
            .collect::<Vec<_>>(),
    );
}

#[test]
fn a_leader_behind_a_tunnel_that_drops_large_packets_leads_last() {
    check(&tried(
        vec![Trouble::Tunnel, Trouble::TunnelToOne],
        vec![Trouble::Tunnel],
    ));
}

#[test]
fn a_leader_behind_a_tunnel_leads_last_even_if_all_links_are_on_probation() {
    let is_kept = |seed| {
        let observed = simulate(3, async move |cluster| {
            let [one, other] = [1, 2].map(|place| cluster.nodes[cluster.leaders()[place]].id);
            // Two relapses make the probation between the sound replicas outlast the run, and it
            // counts three losses.
            for pause_s in [0, PROBATION_S[0] + 1, 2 * PROBATION_S[0] + 1, 1, 1] {
                sleep(Duration::from_secs(pause_s)).await;
                cluster.network.flap(one, other);
            }
            play(&cluster, Trouble::Tunnel, seed).await
        });
        println!("seed {seed}: {observed:?}");
        observed.late_latency <= GAP_MAX / 10 && observed.unknown <= 1
    };
    assert!((0..seeds(3)).all(is_kept));
}

#[test]
fn a_node_whose_links_have_all_just_returned_keeps_the_order_of_the_leaders() {
    simulate(3, async move |cluster| {
        let leaders = cluster.leaders();
        let [first, second, last] = [0, 1, 2].map(|place| &cluster.nodes[leaders[place]]);
        for peer in [last, first] {
            cluster.network.flap(second.id, peer.id);
            sleep(Duration::from_secs(1)).await;
        }
        set(&cluster, leaders[0]).await.expect("all are sound");
        let before = leader(&cluster);
        set(&cluster, leaders[1]).await.expect("all are sound");
        assert_eq!(leader(&cluster), before);
    });
}

#[test]
fn disks_that_are_all_slow_move_no_leader_for_good() {
    for (ms, seed) in [300, 800]
        .into_iter()
        .flat_map(|ms| (0..seeds(3)).map(move |seed| (ms, seed)))
    {
        let observed = run(Trouble::SlowDisks(ms), seed);
        assert!(observed.has_stayed && observed.unknown == 0, "{observed:?}");
    }
}

#[test]
fn a_disk_that_has_recovered_leads_again_and_later_after_a_relapse() {
    simulate(3, async |cluster| {
        let first = cluster.leaders()[0];
        set(&cluster, 3).await.expect("all are sound");
        let own = leader(&cluster);
        for term_s in [PROBATION_S[0], 2 * PROBATION_S[0]] {
            strike(&cluster, Trouble::SlowLeader(800));
            while leader(&cluster) == own {
                set(&cluster, 3).await.expect("a majority is sound");
            }
            cluster.nodes[first].disk.set_flush(Duration::ZERO);
            let recovered = Instant::now();
            while leader(&cluster) != own {
                assert!(
                    recovered.elapsed().as_secs() < term_s + 5,
                    "it does not lead again"
                );
                sleep(Duration::from_millis(500)).await;
                set(&cluster, 3).await.expect("all are sound");
            }
            assert!(
                recovered.elapsed().as_secs() + 2 >= term_s,
                "{:?}",
                recovered.elapsed()
            );
        }
    });
}
