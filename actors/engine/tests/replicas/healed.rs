//! Tests that a healed fault has no lasting effect: the next fault must not stop transactions for
//! longer than it would on its own. Each run has a seed, and time is paused.

use crate::conditional::Leading;
use crate::half_broken::{leader, set};
use crate::queues::{GAP_MAX, simulate};
use futures_util::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use troupe_base::limits::PROBATION_S;
use troupe_in_memory_cluster::{Cluster, partition};
use troupe_test_fakes::effort::{seeds, tried};
use troupe_transactions::HealthRank;

/// Three replicas and a gateway.
const NODES: usize = 4;

/// How long the clients are watched after the fault. The probations last longer.
const WATCHED: Duration = Duration::from_secs(14);

/// What has failed twice and healed. Replicas are named by their places in the shard's order.
#[derive(Clone, Copy, Debug)]
enum Healed {
    LinksOf(usize),
    Link(usize, usize),
    AllLinks,
    Disk(usize),
    AllDisks,
}

/// What then happens to the replica that leads.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Stall,
    SlowDisk,
    Isolation,
    /// It loses its link to the replica that comes this many places after it.
    Cut(usize),
}

struct Scenario {
    cluster: Cluster,
    random: RefCell<StdRng>,
    /// The time of a flush on a sound disk.
    flush: Duration,
}

impl Scenario {
    fn below_ms(&self, bound: u64) -> Duration {
        Duration::from_millis(self.random.borrow_mut().random_range(1..bound))
    }

    async fn fail_and_heal(&self, healed: Healed) {
        let cluster = &self.cluster;
        let order = cluster.leaders();
        match healed {
            Healed::LinksOf(place) => flap(cluster, |ends| ends.contains(&order[place])),
            Healed::Link(one, other) => flap(cluster, |ends| {
                ends.contains(&order[one]) && ends.contains(&order[other])
            }),
            Healed::AllLinks => flap(cluster, |_| true),
            Healed::Disk(place) => self.slow_down_briefly(&order[place..=place]).await,
            Healed::AllDisks => self.slow_down_briefly(&order).await,
        }
    }

    async fn slow_down_briefly(&self, nodes: &[usize]) {
        let disks = || nodes.iter().map(|node| &self.cluster.nodes[*node].disk);
        disks().for_each(|disk| disk.set_flush(Duration::from_millis(1100)));
        set(&self.cluster, 3)
            .await
            .expect("the disks only are slow");
        sleep(Duration::from_millis(1200)).await;
        disks().for_each(|disk| disk.set_flush(self.flush));
    }

    fn strike(&self, fault: Fault, place: usize) {
        let cluster = &self.cluster;
        let order = cluster.leaders();
        let victim = &cluster.nodes[order[place]];
        match fault {
            Fault::Stall => victim.disk.set_flush(2 * WATCHED),
            Fault::SlowDisk => victim.disk.set_flush(Duration::from_millis(900)),
            Fault::Isolation => cluster.sever(order[place]),
            Fault::Cut(after) => {
                let other = &cluster.nodes[order[(place + after) % 3]];
                cluster.network.sever(victim.id, other.id);
            }
        }
    }

    /// Writes through `node` until `end`. Returns when each write began, and how long it took
    /// including retries.
    async fn client(&self, node: usize, end: Instant) -> Vec<(Instant, Duration)> {
        let mut writes = Vec::new();
        while Instant::now() < end {
            sleep(self.below_ms(600)).await;
            let began = Instant::now();
            while set(&self.cluster, node).await.is_err() && began.elapsed() < WATCHED {
                sleep(self.below_ms(50)).await;
            }
            writes.push((began, began.elapsed()));
        }
        writes
    }

    /// Returns the time of a calm transaction afterwards.
    async fn begin_with(&self, healed: Healed) -> Duration {
        let cluster = &self.cluster;
        for node in &cluster.nodes {
            node.disk.set_flush(self.flush);
        }

        // The relapse doubles the probation.
        self.fail_and_heal(healed).await;
        sleep(Duration::from_secs(PROBATION_S[0] + 3)).await;
        self.fail_and_heal(healed).await;

        for from in &cluster.nodes {
            for to in &cluster.nodes {
                cluster.network.delay(from.id, to.id, self.below_ms(20));
            }
        }
        cluster.network.measure_delays();

        sleep(Duration::from_secs(1)).await;
        let mut calm = Duration::MAX;
        for _ in 0..3 {
            let began = Instant::now();
            set(cluster, 3).await.expect("all are sound");
            calm = calm.min(began.elapsed());
        }
        calm
    }

    /// Returns what was observed, if it breaks the promise.
    async fn play(&self, healed: Healed, fault: Fault) -> Option<String> {
        let calm = self.begin_with(healed).await;
        // A first replica that is on probation by itself has left the shard to the second.
        let place = usize::from(matches!(healed, Healed::LinksOf(0) | Healed::Disk(0)));
        let victim = self.cluster.leaders()[place];

        let end = Instant::now() + WATCHED;
        let sound = (0..NODES).filter(|node| *node != victim || matches!(fault, Fault::Cut(_)));
        let clients = join_all(sound.map(|node| self.client(node, end)));
        let strike = async {
            sleep(self.below_ms(1000)).await;
            self.strike(fault, place);
            sleep(WATCHED / 2).await;
            (Instant::now(), round(&self.cluster))
        };
        let (writes, (converged_at, converged_round)) = join(clients, strike).await;

        // Once the takeover is done, one sound leader serves all clients at the usual pace.
        let writes = writes.concat();
        let gap = writes.iter().map(|(_, took)| *took).max()?;
        let late = writes.iter().filter(|(began, _)| *began > converged_at);
        let late_latency = late.map(|(_, took)| *took).max().unwrap_or(gap);
        let ballots = round(&self.cluster) - converged_round;
        let observed = format!(
            "{healed:?}, {fault:?}: gap {gap:?}, calm {calm:?}, then {late_latency:?} and {ballots} ballots"
        );
        println!("{observed}");
        let is_settled = late_latency <= GAP_MAX / 10 + 5 * calm && ballots == 0;
        (gap > GAP_MAX + 5 * calm || !is_settled).then_some(observed)
    }
}

fn flap(cluster: &Cluster, is_lost: impl Fn([usize; 2]) -> bool) {
    let links = (0..NODES).flat_map(|one| (0..one).map(move |other| [one, other]));
    for ends in links.filter(|ends| is_lost(*ends)) {
        let [one, other] = ends.map(|node| cluster.nodes[node].id);
        cluster.network.flap(one, other);
    }
}

/// The highest round that a majority has promised. An isolated replica's ballots disturb no leader.
fn round(cluster: &Cluster) -> u64 {
    let shard = partition("pk").shard();
    let mut rounds = [0, 1, 2].map(|at| cluster.nodes[at].shards.register(shard).promised.round);
    rounds.sort_unstable();
    rounds[1]
}

fn broken(healed: Healed, fault: Fault, seed: u64) -> Option<String> {
    let observed = simulate(3, async move |cluster| {
        let scenario = Scenario {
            cluster,
            random: StdRng::seed_from_u64(seed).into(),
            flush: Duration::from_millis(if seed.is_multiple_of(2) { 80 } else { 2 }),
        };
        scenario.play(healed, fault).await
    });
    observed.map(|observed| format!("seed {seed}, {observed}"))
}

/// Regression: the probation of an earlier fault made nodes disagree about the leader, kept a slow
/// one in place, and ruled out the only relay.
#[test]
fn a_fault_that_has_healed_does_not_prolong_the_next_takeover() {
    let scenarios = [
        (Healed::Link(0, 1), Fault::Cut(2)),
        (Healed::LinksOf(1), Fault::Stall),
        (Healed::Disk(1), Fault::SlowDisk),
    ];
    for (healed, fault) in scenarios.into_iter().take(tried(scenarios.len(), 1)) {
        assert_eq!(broken(healed, fault, 0), None);
    }
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn no_fault_that_has_healed_prolongs_any_takeover() {
    let of_place = |at| {
        [
            Healed::LinksOf(at),
            Healed::Link(at, (at + 1) % 3),
            Healed::Disk(at),
        ]
    };
    let faults = [
        Fault::Stall,
        Fault::SlowDisk,
        Fault::Isolation,
        Fault::Cut(1),
        Fault::Cut(2),
    ];
    let mut found = Vec::new();
    for seed in 0..seeds(2) {
        for healed in (0..3)
            .flat_map(of_place)
            .chain([Healed::AllLinks, Healed::AllDisks])
        {
            found.extend(
                faults
                    .iter()
                    .filter_map(|fault| broken(healed, *fault, seed)),
            );
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

/// Its next dropout then costs the other nodes nothing.
#[test]
fn a_node_that_was_cut_off_leads_again_only_after_its_probation() {
    simulate(3, async |cluster| {
        let first = cluster.leaders()[0];
        set(&cluster, first).await.expect("all are sound");
        let own = leader(&cluster);

        flap(&cluster, |ends| ends.contains(&first));
        for (pause_s, leads) in [(2, false), (PROBATION_S[0], true)] {
            sleep(Duration::from_secs(pause_s)).await;
            for node in 0..NODES {
                set(&cluster, node).await.expect("all are sound");
                assert_eq!(leader(&cluster) == own, leads, "through node {node}");

                let replicas = &cluster.nodes[node].replicas;
                let reason = replicas.demoted_leaders().remove(&cluster.nodes[first].id);
                assert_eq!(reason, (!leads).then_some(HealthRank::WasIsolated));
                assert_eq!(replicas.counts().leader_changes, 1 + u64::from(leads));
            }
        }
    });
}

/// Returns the number of ballots that the shard needs after its first replica has resumed leading.
///
/// The first replica accepts a proposal of the substitute leader `accepted_ms` into its probation,
/// and the link between the two then drops all messages. The proposal stays open on the first
/// replica, whose request to resolve the proposal therefore waits until the link goes down.
fn ballots_after_return(accepted_ms: u64) -> u64 {
    simulate(3, async move |cluster| {
        let order = cluster.leaders();
        let [first, second, third] = [0, 1, 2].map(|place| cluster.nodes[order[place]].id);
        flap(&cluster, |ends| ends.contains(&order[0]));
        let returned_at = Instant::now() + Duration::from_secs(PROBATION_S[0]);

        sleep(Duration::from_millis(accepted_ms)).await;
        cluster.network.cut(second, third);
        set(&cluster, order[1]).await.expect("a majority answers");
        cluster.network.reconnect(second, third);
        cluster.network.cut(first, second);

        sleep_until(returned_at + Duration::from_millis(100)).await;
        set(&cluster, order[0]).await.expect("a majority answers");
        let returned_round = round(&cluster);
        cluster.network.sever(first, second);
        for _ in 0..10 {
            sleep(Duration::from_millis(200)).await;
            set(&cluster, order[0]).await.expect("a majority answers");
        }
        round(&cluster) - returned_round
    })
}

/// Regression: a replica that had become the leader while its request waited passed the request on
/// according to its outdated ranking. The other replicas then preempted the new leader.
#[test]
fn a_request_to_resolve_a_proposal_does_not_preempt_its_sender() {
    let ballots = [2500, 3500, 4500, 5500].map(ballots_after_return);
    assert_eq!(ballots, [0; 4]);
}
