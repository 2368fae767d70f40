//! Damages the `data.mdb` of one of three nodes at random, while clients write through all nodes.
//!
//! Each run randomly chooses the size of the store, the node, the kind of damage, the LMDB tree and
//! the moment. `TROUPE_TEST_DAMAGE_RUNS` sets the number of runs, and `TROUPE_TEST_SEED` the first
//! seed. A seed reproduces these choices, but not the timing or the positions of the rows.

use crate::writers;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use troupe_harness::damage::{
    check_no_report, salvage_directories, store_file, wait_until_repaired,
};
use troupe_harness::{
    Client, Cluster, Connection, Request, Response, base64, page_items, rounds, wait_until,
};
use troupe_test_fakes::pages::{self, Fault, Injected};
use troupe_test_fakes::random::Random;

/// The end of the sort keys that are written after the damage. Those writes may fail, so reads
/// ignore their items.
const NEIGHBOUR: &str = "+";

/// The state of the victim when its file is damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Moment {
    Stopped,
    Running,
    Killed,
}

struct Run {
    cluster: Cluster,
    victim: usize,
    random: Random,
    /// The values of all items that are not deleted, by partition key and sort key.
    expected: BTreeMap<String, BTreeMap<String, String>>,
}

#[test]
fn random_damage_to_one_node_is_never_read_never_spreads_and_is_repaired() {
    let first = rounds("SEED", rand::random::<u32>() as usize);
    for seed in first..first + rounds("DAMAGE_RUNS", 40) {
        println!("seed {seed}");
        Run::start(seed as u64).run();
    }
}

impl Run {
    fn start(seed: u64) -> Run {
        let mut random = Random::new(seed);
        Run {
            cluster: Cluster::start(3),
            victim: random.below(3),
            random,
            expected: BTreeMap::new(),
        }
    }

    fn run(mut self) {
        // Each clean stop makes a checkpoint, so the file also gets outdated versions of its pages.
        self.insert_items();
        self.restart_victim();
        self.change_items();
        self.restart_victim();

        let load = writers::start(&self.cluster, &[0, 1, 2], self.random.next());
        let moment = *self
            .random
            .pick(&[Moment::Stopped, Moment::Running, Moment::Killed]);
        let injected = self.inject(moment);
        println!("node {}, {moment:?}: {}", self.victim, injected.description);

        // The second round finds damage that a node notices only when it opens its store.
        self.use_until_repaired();
        self.restart_victim();
        self.use_until_repaired();
        let salvages = salvage_directories(&self.meta(self.victim)).len();
        assert!(salvages <= 1, "{}", self.victim_log());
        if moment == Moment::Stopped && injected.rows.contains_key("items") {
            assert_eq!(salvages, 1, "{}", self.victim_log());
        }

        writers::check(&self.cluster, &[0, 1, 2], load);
        self.check_that_all_nodes_store_the_same_number_of_values();
        self.check_healthy_nodes_alone();
    }

    /// Writes between one and several thousand items, which gives trees of one to three levels.
    fn insert_items(&mut self) {
        let partitions = *self.random.pick(&[1, 4, 30]);
        let items_max = *self.random.pick(&[1, 30, 400]);
        for partition in 0..partitions {
            let partition_key = format!("partition-{partition}");
            let count = self.random.between(1, items_max);
            let items: BTreeMap<String, String> = (0..count)
                .map(|_| (format!("{:016x}", self.random.next()), self.draw_value()))
                .collect();

            let batch = items
                .iter()
                .map(|(key, value)| json!({ "pk": partition_key, "sk": key, "v": base64(value) }));
            let client = self.cluster.client(self.random.below(3));
            client.insert_batch(&batch.collect()).expect(204);
            self.expected.insert(partition_key, items);
        }
    }

    /// Overwrites or deletes a fifth of the items.
    fn change_items(&mut self) {
        let client = self.cluster.client(self.random.below(3));
        for partition_key in Vec::from_iter(self.expected.keys().cloned()) {
            let mut batch = Vec::new();
            for (key, item) in client.list(&json!({ "partitionKey": partition_key })) {
                if !self.random.percent(20) {
                    continue;
                }
                let value = self.random.percent(50).then(|| self.draw_value());
                let encoded = value.as_ref().map(base64);
                batch.push(
                    json!({ "pk": partition_key, "sk": key, "ct": item.token, "v": encoded }),
                );

                let items = self.expected.get_mut(&partition_key).unwrap();
                match value {
                    Some(value) => items.insert(key, value),
                    None => items.remove(&key),
                };
            }
            if !batch.is_empty() {
                client.insert_batch(&Value::Array(batch)).expect(204);
            }
        }
    }

    /// Returns a new value. A few values are larger than a page.
    fn draw_value(&mut self) -> String {
        let bytes_max = if self.random.percent(2) { 12_000 } else { 300 };
        let bytes = self.random.below(bytes_max);
        format!("{:.<bytes$x}", self.random.next())
    }

    fn restart_victim(&mut self) {
        self.cluster.stop(self.victim);
        self.cluster.start_node(self.victim);
        let healthcheck = ["healthcheck", "--wait", "2m"];
        self.cluster.command(self.victim, &healthcheck);
    }

    /// Damages the victim's file, and lets the victim run again.
    fn inject(&mut self, moment: Moment) -> Injected {
        // A process that has mapped a file cannot survive its truncation.
        let mut faults = Fault::ALL.to_vec();
        faults.retain(|fault| moment != Moment::Running || *fault != Fault::Truncation);
        let fault = *self.random.pick(&faults);
        let tree = self.random.percent(50).then_some("items");

        match moment {
            Moment::Stopped => self.cluster.stop(self.victim),
            Moment::Running => self.cluster.signal(self.victim, "STOP"),
            Moment::Killed => self.cluster.kill(self.victim),
        }
        let file = store_file(&self.meta(self.victim), "data.mdb");
        let injected = pages::damage(&file, fault, tree, &mut self.random);
        match moment {
            Moment::Running => self.cluster.signal(self.victim, "CONT"),
            Moment::Stopped | Moment::Killed => self.cluster.start_node_unawaited(self.victim),
        }
        injected
    }

    /// Reads and writes through all nodes, until a scrub of the victim has found no damage and the
    /// victim has cleared its alarm.
    fn use_until_repaired(&mut self) {
        wait_until("a scrub of the victim succeeds", || {
            self.cluster.check_running(self.victim);
            self.write_neighbours();
            for at in 0..3 {
                self.check_reads(at);
            }
            let scrub = ["repair", "scrub", "--wait"];
            match self.cluster.try_command(self.victim, &scrub) {
                ran if ran.is_success() => Ok(()),
                ran => Err(format!("{ran:?}\n{}", self.victim_log())),
            }
        });

        let meta = self.meta(self.victim);
        wait_until_repaired(&meta, salvage_directories(&meta).len() as u64);
        self.wait_for_complete_reads(self.victim);
    }

    /// Has the victim write new items next to existing ones, so that its next checkpoint may have to
    /// change the damaged page.
    fn write_neighbours(&mut self) {
        let client = self.cluster.client(self.victim);
        for (partition_key, items) in &self.expected {
            if let Some(key) = items.keys().nth(self.random.below(items.len().max(1))) {
                let key = format!("{key}{NEIGHBOUR}");
                let request = client.put_request(partition_key, &key, None, "new");
                self.try_call(self.victim, &client, request);
            }
        }
    }

    /// Lists all partitions through a node, and checks every successful response. Returns whether
    /// all requests succeeded.
    fn check_reads(&self, at: usize) -> bool {
        let client = self.cluster.client(at);
        let mut is_complete = true;
        for (partition_key, expected) in &self.expected {
            let query = json!([{ "partitionKey": partition_key }]).to_string();
            let request = client.request("SEARCH", None, &[]);
            let response = self.try_call(at, &client, request.with_body(query));
            let Some(response) = response.filter(|response| response.status == 200) else {
                is_complete = false;
                continue;
            };

            let found: Vec<_> = page_items(&response.json()[0])
                .into_iter()
                .filter(|(key, _)| !key.ends_with(NEIGHBOUR))
                .collect();
            let is_right = found.len() == expected.len()
                && found.iter().all(|(key, item)| {
                    let value = expected.get(key);
                    value.is_some_and(|value| item.holds(&[Some(value)]))
                });
            assert!(
                is_right,
                "node {at} has returned wrong items of {partition_key}\n{}",
                self.victim_log()
            );
        }
        is_complete
    }

    fn wait_for_complete_reads(&self, at: usize) {
        wait_until(&format!("node {at} serves all items"), || {
            self.check_reads(at)
                .then_some(())
                .ok_or_else(|| self.victim_log())
        });
    }

    /// A quorum read would hide an item that only the victim lacks.
    fn check_that_all_nodes_store_the_same_number_of_values(&self) {
        wait_until("all nodes store the same number of values", || {
            let counts = [0, 1, 2].map(|at| self.cluster.gauge(at, "values"));
            match counts == [counts[0]; 3] {
                true => Ok(()),
                false => Err(format!("{counts:?}\n{}", self.victim_log())),
            }
        });
    }

    fn check_healthy_nodes_alone(mut self) {
        (0..3).for_each(|at| self.cluster.wait_until_compared(at));
        let log = self.victim_log();
        assert!(!log.contains("panicked"), "{log}");
        self.cluster.stop(self.victim);

        for at in (0..3).filter(|at| *at != self.victim) {
            self.wait_for_complete_reads(at);
            check_no_report(&self.meta(at), &self.cluster.node(at).log()).unwrap();
        }
    }

    /// Sends a request once. Returns `None` if the node is restarting.
    fn try_call(&self, at: usize, client: &Client, request: Request) -> Option<Response> {
        let mut connection = Connection::open(self.cluster.members[at].k2v_addr).ok()?;
        connection.call(&client.sign(request)).ok()
    }

    fn meta(&self, at: usize) -> PathBuf {
        self.cluster.members[at].cli.file.with_file_name("meta")
    }

    fn victim_log(&self) -> String {
        let file = self.meta(self.victim).with_file_name("stderr.log");
        std::fs::read_to_string(file).unwrap()
    }
}
