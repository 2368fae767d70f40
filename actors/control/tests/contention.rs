//! Three control cores on slow disks under virtual time, with a client at each node that sends one
//! command after another. Nothing fails here, so every command must succeed.

use super::*;
use crate::layout::Incarnation;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use troupe_base::limits::CONTROL_TICK_MS;
use troupe_test_fakes::effort::tried;

const NODES: usize = 3;

/// The time at which the cluster has its first layout, and the clients start.
const CLIENTS_START_MS: u64 = 30_000;
const RUN_MS: u64 = CLIENTS_START_MS + 90_000;

/// The requests up to this number found the cluster. Later requests belong to the clients.
const FOUNDING_REQUESTS: u64 = NODES as u64 + 1;

fn node(index: usize) -> NodeId {
    NodeId([u8::try_from(index).unwrap() + 1; 32])
}

struct TimedCluster {
    random: StdRng,
    cores: [ControlCore; NODES],
    flush_ms: [u64; NODES],
    one_way_ms: u64,
    now_ms: u64,
    /// Future events and their nodes, by time and then in the order in which they were scheduled.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    scheduled: u64,
    requests: u64,
    /// For each node, when its client sent the latest command.
    sent_ms: [u64; NODES],
    /// For each node, how long each successful command of its client took.
    latencies_ms: [Vec<u64>; NODES],
    errors: Vec<ControlError>,
}

impl TimedCluster {
    /// Runs a cluster whose disks need 150 to 300 ms for a flush. With an odd seed, only one disk
    /// is that slow.
    fn run(seed: u64) -> TimedCluster {
        let mut random = StdRng::seed_from_u64(seed);
        let mut flush_ms = [(); NODES].map(|()| random.random_range(150..=300));
        if seed % 2 == 1 {
            flush_ms[1..].fill(1 << random.random_range(0..7));
            flush_ms.rotate_left(random.random_range(0..NODES));
        }

        let load = |index| ControlCore::load(node(index), LayoutParameters::replicated(1), &[]);
        let mut cluster = TimedCluster {
            cores: std::array::from_fn(|index| load(index).unwrap()),
            flush_ms,
            one_way_ms: 1 << random.random_range(0..7),
            random,
            now_ms: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            requests: 0,
            sent_ms: [0; NODES],
            latencies_ms: Default::default(),
            errors: Vec::new(),
        };
        cluster.schedule_start();

        while let Some(((now_ms, _), (index, event))) = cluster.events.pop_first() {
            cluster.now_ms = now_ms;
            cluster.step(index, event);
        }
        cluster
    }

    fn schedule_start(&mut self) {
        for index in 0..NODES {
            let start = Event::Start {
                token_key: node(index).0,
                incarnation: Incarnation(1),
                has_peers: true,
            };
            self.schedule(0, index, start);
            self.schedule(0, index, Event::DataIntact(true));
            for peer in (0..NODES).filter(|peer| *peer != index).map(node) {
                self.schedule(1, index, Event::Link { peer, is_up: true });
            }
            let uptime_ms = self.random.random_range(2..CONTROL_TICK_MS);
            self.schedule(uptime_ms, index, Event::Tick { uptime_ms });
            self.schedule_command(5_000, 0, stage(node(index), "here"));
        }
        self.schedule_command(15_000, 0, Command::ApplyLayout { version: 1 });

        for index in 0..NODES {
            self.schedule_client(CLIENTS_START_MS, index);
        }
    }

    fn schedule(&mut self, at_ms: u64, index: usize, event: Event) {
        self.scheduled += 1;
        if at_ms < RUN_MS {
            self.events.insert((at_ms, self.scheduled), (index, event));
        }
    }

    fn schedule_command(&mut self, at_ms: u64, index: usize, command: Command) {
        self.requests += 1;
        let request = RequestId(self.requests);
        self.schedule(at_ms, index, Event::Command { request, command });
    }

    fn schedule_client(&mut self, at_ms: u64, index: usize) {
        let id = KeyId::from_random(self.random.random());
        self.sent_ms[index] = at_ms;
        self.schedule_command(at_ms, index, create_key(id, "key"));
    }

    fn step(&mut self, index: usize, event: Event) {
        if matches!(event, Event::Tick { .. }) {
            let uptime_ms = self.now_ms + CONTROL_TICK_MS;
            self.schedule(uptime_ms, index, Event::Tick { uptime_ms });
        }

        for effect in self.cores[index].step(WallMs(NOW.0 + self.now_ms), event) {
            match effect {
                Effect::Persist { .. } => {
                    // A write first waits for the rest of the flush that the shards have begun.
                    let flush_ms = self.flush_ms[index];
                    let took_ms = self.random.random_range(flush_ms..=2 * flush_ms);
                    self.schedule(self.now_ms + took_ms, index, Event::Persisted);
                }
                Effect::Send { to, envelope } => {
                    let from = node(index);
                    let to = usize::from(to.0[0] - 1);
                    let received = Event::Received { from, envelope };
                    self.schedule(self.now_ms + self.one_way_ms, to, received);
                }
                Effect::Answer { request, result } if request.0 <= FOUNDING_REQUESTS => {
                    result.unwrap();
                }
                Effect::Answer { result, .. } => {
                    match result {
                        Ok(()) => self.latencies_ms[index].push(self.now_ms - self.sent_ms[index]),
                        Err(error) => self.errors.push(error),
                    }
                    let delay_ms = self.random.random_range(0..200);
                    self.schedule_client(self.now_ms + delay_ms, index);
                }
                Effect::Publish(_) | Effect::Report(_) => {}
            }
        }
    }
}

/// With `--nocapture`, this test prints the number of commands and their latencies.
#[test]
fn concurrent_commands_at_all_nodes_succeed_on_slow_disks() {
    let mut latencies_ms = Vec::new();
    let mut failures = Vec::new();
    for seed in 0..tried(20, 2) {
        let cluster = TimedCluster::run(seed);
        if cluster.latencies_ms.iter().any(Vec::is_empty) {
            failures.push(format!("seed {seed}: a client has completed no command"));
        }
        let describe = |error| format!("seed {seed}, {:?} ms: {error}", cluster.flush_ms);
        failures.extend(cluster.errors.iter().map(describe));
        latencies_ms.extend(cluster.latencies_ms.into_iter().flatten());
    }

    latencies_ms.sort_unstable();
    let percentile = |percent: usize| latencies_ms[(latencies_ms.len() - 1) * percent / 100];
    println!(
        "{} commands succeeded, {} failures; median {} ms, 99th percentile {} ms, longest {} ms",
        latencies_ms.len(),
        failures.len(),
        percentile(50),
        percentile(99),
        percentile(100),
    );
    assert!(failures.is_empty(), "{failures:#?}");
}
