//! A randomized test of anti-entropy, in which three of four nodes are replicas of a shard.
//! Messages are delayed, lost and duplicated; nodes crash; disks are wiped, rolled back or
//! damaged; the layout changes. The same seed gives the same run.

use super::clients::Clients;
use super::replica::shard;
use super::world::{DELAY_MS, World, limits};
use crate::ShardTask;
use rand::RngExt;
use std::collections::BTreeSet;
use troupe_causality::Dot;
use troupe_test_fakes::effort::tried;

/// The most layout versions that are live at once.
const LIVE_VERSIONS_MAX: usize = 4;

/// One run, with fault rates drawn from its seed.
struct Run {
    world: World,
    clients: Clients,
    /// Per thousand steps.
    faults: u32,
    losses: u32,
    changes: u32,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut world = World::new(seed, 4, limits());
        let mut of = |choices: &[u32]| choices[world.rng.random_range(0..choices.len())];
        let lost = of(&[5, 30, 70]);
        let faults = of(&[0, 10, 30]);
        let losses = of(&[0, 10, 25]);
        let changes = of(&[0, 10, 40]);
        world.lost = lost;
        let items = 1 + world.rng.random_range(0..6);
        Run {
            clients: Clients::new(items),
            world,
            faults,
            losses,
            changes,
        }
    }

    fn step(&mut self) -> Result<(), String> {
        let ms = self.world.rng.random_range(0..40);
        self.world.pass(ms);
        self.world.accept_shared_losses();
        self.clients.process_acks(&mut self.world);
        self.advance_layout();
        match self.world.rng.random_range(0..100) {
            0..30 => self.clients.write(&mut self.world)?,
            30..60 => self.clients.begin_read(&mut self.world),
            60..70 => {
                let node = self.any_node();
                self.world.collect_tombstones(node);
            }
            70..74 => {
                let node = self.any_member();
                self.world.take_image(node);
            }
            _ => {}
        }
        let roll = self.world.rng.random_range(0..1_000);
        if roll < self.faults {
            let node = self.any_node();
            let down_ms = if self.world.chance(40) {
                self.world.rng.random_range(0..4_000)
            } else {
                0
            };
            self.world
                .log(&format!("node {node} crashes for {down_ms} ms"));
            self.world.crash(node, None, down_ms);
        } else if roll < self.faults + self.losses {
            self.lose_data();
        } else if roll < self.faults + self.losses + self.changes {
            self.change_layout();
        }
        Ok(())
    }

    fn any_node(&mut self) -> usize {
        self.world.rng.random_range(0..self.world.nodes.len())
    }

    fn any_member(&mut self) -> usize {
        let members: Vec<usize> = self.world.members().into_iter().collect();
        members[self.world.rng.random_range(0..members.len())]
    }

    /// Only one disk at a time may lose data: a second one could take the last copy.
    fn lose_data(&mut self) {
        let node = self.any_member();
        if self.world.is_receiving(node)
            || self.world.is_any_recovering()
            || !self.world.accepts(node)
        {
            return;
        }
        if self.world.chance(40) {
            return self.damage_two(node);
        }
        let image = self.world.nodes[node].image.take();
        let is_wiped = image.is_none() || self.world.chance(50);
        self.world.log(&format!(
            "node {node} {}",
            if is_wiped {
                "has an empty disk"
            } else {
                "has an old disk"
            }
        ));
        self.clients.invalidate_acks(node);
        let disk = image.filter(|_| !is_wiped).unwrap_or_default();
        self.world.crash(node, Some(disk), 0);
    }

    /// Damages the rows of some items on `first`, and the rows of all other items on a second node.
    fn damage_two(&mut self, first: usize) {
        let second = self.any_member();
        if second == first || !self.world.accepts(second) || self.world.versions.len() > 1 {
            return;
        }

        let choice: u64 = self.world.rng.random();
        for (node, half) in [(first, 0), (second, 1)] {
            self.world.log(&format!("node {node} is damaged"));
            self.world.nodes[node].image = None;
            self.clients.invalidate_acks(node);
            self.world.salvage(node, |key| {
                let number = key.sort_key.as_str().bytes().last().unwrap();
                (choice >> (number % 64)) & 1 == half
            });
        }
    }

    fn change_layout(&mut self) {
        if self.world.versions.len() >= LIVE_VERSIONS_MAX || self.world.is_any_recovering() {
            return;
        }
        let (number, nodes) = self.world.versions.last().unwrap().clone();
        let leaver = *nodes
            .iter()
            .nth(self.world.rng.random_range(0..nodes.len()))
            .unwrap();
        let new_replica = (0..self.world.nodes.len())
            .find(|node| !nodes.contains(node))
            .unwrap();
        let next: BTreeSet<usize> = nodes
            .into_iter()
            .filter(|node| *node != leaver)
            .chain([new_replica])
            .collect();
        self.world
            .log(&format!("layout version {}: {next:?}", number + 1));
        self.world.versions.push((number + 1, next));
        self.world.lay_out();
    }

    /// Imitates the layout's trackers.
    fn advance_layout(&mut self) {
        let newest = self.world.versions.last().unwrap().0;
        if self.world.acked < newest {
            self.clients.give_up(&mut self.world, 10, None);
            let acked = self.clients.all_write_by(&self.world);
            if acked > self.world.acked {
                self.world.acked = acked;
                self.world
                    .log(&format!("everybody writes by version {acked}"));
                self.world.lay_out();
            }
        }
        let has_synced = |node: &usize, of: u64| matches!(self.world.nodes[*node].core.task(shard()), ShardTask::Maintain(version) if version >= of);
        let is_ready = |(number, nodes): &(u64, BTreeSet<usize>)| {
            *number <= self.world.acked && nodes.iter().all(|node| has_synced(node, *number))
        };
        let oldest = self.world.versions.iter().rposition(is_ready).unwrap_or(0);
        if oldest > 0 && !self.world.is_any_recovering() {
            let before = self.world.members();
            self.world.versions.drain(..oldest);
            for leaver in before.difference(&self.world.members()) {
                self.clients.give_up(&mut self.world, 100, Some(*leaver));
            }
            self.world.log("older versions retired");
            self.world.lay_out();
        }
    }

    /// Ends the faults. The replicas must converge and collect all tombstones.
    fn rest(&mut self) -> Result<(), String> {
        self.world.lost = 0;
        for _ in 0..200 {
            self.world.pass(100);
            self.world.accept_shared_losses();
            self.clients.process_acks(&mut self.world);
            self.clients.give_up(&mut self.world, 100, None);
            self.advance_layout();
            if self.world.versions.len() == 1 && !self.world.is_any_recovering() {
                break;
            }
        }
        for _ in 0..14 {
            self.world.pass(DELAY_MS / 3);
            for node in self.world.versions[0].1.clone() {
                self.world.collect_tombstones(node);
            }
        }
        self.world.pass(3_000);
        self.clients.process_acks(&mut self.world);
        self.check_rest()
    }

    fn check_rest(&self) -> Result<(), String> {
        if self.world.versions.len() > 1 || self.world.is_any_recovering() {
            return Err("the cluster does not come to rest".to_owned());
        }
        let members: Vec<usize> = self.world.versions[0].1.iter().copied().collect();
        let first = self.world.nodes[members[0]].replica.live();
        for node in &members {
            let replica = &self.world.nodes[*node].replica;
            if !self.world.status(*node).may_vote() {
                return Err(format!("node {node} does not become complete"));
            }
            if replica.live() != first {
                return Err(format!(
                    "replicas differ at rest: {first:?}, node {node}: {:?}",
                    replica.live()
                ));
            }
            for (key, row) in &replica.disk.rows {
                let mut item = row.item.clone();
                item.strip(&replica.clock.advertised());
                let is_short = item
                    .branches()
                    .iter()
                    .all(|branch| branch.newest_time() == Some(branch.seen));
                if row.item.is_tombstone() || !is_short {
                    let name = key.sort_key.as_str();
                    let clock = replica.clock.advertised();
                    return Err(format!(
                        "node {node} still holds {name}: {:?}, clock {clock:?}",
                        row.item
                    ));
                }
            }
        }
        self.clients.check_rest(&self.world)
    }
}

/// Returns the promise that a run broke, with the end of its log.
fn run(seed: u64, steps: usize) -> Result<(), String> {
    let mut run = Run::new(seed);
    let result = (0..steps)
        .try_for_each(|_| run.step())
        .and_then(|()| run.rest());
    result.map_err(|broken| format!("seed {seed}: {broken}\n{}", run.world.history()))
}

fn trace(seed: u64) -> Vec<Vec<Dot>> {
    let mut run = Run::new(seed);
    for _ in 0..80 {
        run.step().unwrap();
    }
    run.world
        .nodes
        .iter()
        .map(|node| node.replica.live().into_values().flatten().collect())
        .collect()
}

/// How many seeds a test tries.
fn seeds(usually: u64) -> u64 {
    std::env::var("ANTI_ENTROPY_SEEDS")
        .ok()
        .and_then(|seeds| seeds.parse().ok())
        .unwrap_or(usually)
}

#[test]
fn replicas_become_equal_and_invariants_hold() {
    for seed in 0..seeds(tried(40, 10)) {
        run(seed, 120).unwrap_or_else(|broken| panic!("{broken}"));
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(trace(5), trace(5));
}
