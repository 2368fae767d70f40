//! Ten client processes (*racers*) compete through all nodes under faults, while responses are
//! dropped and requests are duplicated.
//!
//! All racers begin each iteration together. In an iteration, each racer writes to contended items,
//! transfers money between bank accounts, works on two queues, and checks a session that expires.
//! The racers' records are checked after the race.

mod bank;
mod decision;
mod leases;
mod linearizability;
pub(crate) mod racer;
mod record;
mod sender;

use crate::checker;
use crate::cluster::TestCluster;
use crate::driver::{self, Options, Pace};
use crate::faults::{ALL, needs_fake_clocks};
use crate::hostile_user::HostileUser;
use racer::{Racer, RacerSetup};
use record::{RECORDS_MARK, Record};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

const RACERS: u64 = 10;

/// On a slow machine the race lasts longer than it was asked to, so that every workload has its
/// turns.
const ROUNDS_MIN: u64 = 10;

/// These interrupt a leader, so a mixture has more of them.
const FREQUENT_FAULTS: [&str; 6] = ["kill", "cut-node", "kill", "cut-one-way", "kill", "bridge"];

/// These take long and disturb no replica, so they strike only if they are named.
const LEFT_OUT: [&str; 3] = ["revoke", "intruder", "http2-flood"];

pub(crate) fn run() {
    // A kill together with a cut mostly leaves no quorum, and no round ends meanwhile.
    let mut options = Options::given(
        60,
        Pace {
            calm_ms: 1000..3000,
            at_once: &[1, 1, 1, 1, 1, 2],
            ..Pace::fast()
        },
    );
    if options.faults.is_empty() {
        options.faults = mixture(options.seed);
    }
    println!("TROUPE_TORTURE_SEED={} draws the same faults", options.seed);
    let (mut cluster, ((rounds, mut records), hostile)) = driver::disturb(&options, |cluster| {
        let racers = (0..RACERS)
            .map(|racer| RacerProcess::start(&setup(cluster, racer, options.seed)))
            .collect();
        let end = Instant::now() + Duration::from_secs(options.seconds);
        let hostile = HostileUser::start(cluster, options.seed, options.pace.client_rest);
        std::thread::spawn(move || (race(racers, end), hostile))
    });
    hostile.finish().print();
    cluster
        .wait_until_whole()
        .unwrap_or_else(|error| cluster.violations.add(error));
    cluster.say("the race is over");
    let has_true_clocks = !cluster.fakes_clocks;
    // Progress counts only if the racers made it under the faults.
    let idle = decision::missing_progress(&records, has_true_clocks);
    records.extend(Racer::new(setup(&cluster, RACERS, options.seed)).inspect(rounds));
    checker::check_logs(&cluster);
    let violations = [
        cluster.violations.all(),
        idle,
        decision::violations(&records, has_true_clocks),
    ]
    .concat();
    cluster.say(&format!("{rounds} rounds: {}", decision::summary(&records)));
    violations
        .iter()
        .for_each(|violation| println!("BROKEN: {violation}"));
    if !violations.is_empty() {
        driver::keep_logs(&cluster);
    }
    assert!(
        violations.is_empty(),
        "{} promises were broken",
        violations.len()
    );
}

/// Clocks jump only for every third seed, because the ends of sessions and leases cannot be judged
/// then.
fn mixture(seed: u64) -> Vec<String> {
    let names = ALL
        .iter()
        .filter(|fault| !fault.is_on_request)
        .map(|fault| fault.name);
    let names = names.filter(|name| {
        !LEFT_OUT.contains(name) && (!needs_fake_clocks(name) || seed.is_multiple_of(3))
    });
    names
        .chain(FREQUENT_FAULTS.repeat(2))
        .map(str::to_owned)
        .collect()
}

fn setup(cluster: &TestCluster, racer: u64, seed: u64) -> RacerSetup {
    let key_id = cluster.credentials.key_id.clone();
    let secret = cluster.credentials.secret.clone();
    RacerSetup {
        racer,
        seed,
        nodes: cluster.addrs(),
        key_id,
        secret,
        has_true_clocks: !cluster.fakes_clocks,
    }
}

/// Starts each round when all racers have finished the one before. Returns the number of rounds,
/// and their records.
fn race(mut racers: Vec<RacerProcess>, end: Instant) -> (u64, Vec<Record>) {
    let mut rounds = 0;
    let mut records = Vec::new();
    while rounds < ROUNDS_MIN || Instant::now() < end {
        racers.iter_mut().for_each(|racer| racer.begin(rounds));
        records.extend(racers.iter_mut().flat_map(RacerProcess::records));
        rounds += 1;
    }
    (rounds, records)
}

/// This test program in the mode `racer`. It ends when its input does.
struct RacerProcess {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl RacerProcess {
    fn start(setup: &RacerSetup) -> RacerProcess {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command
            .args(["--exact", crate::TEST_NAME, "--nocapture"])
            .env("TROUPE_TORTURE_MODE", "racer");
        command.env(
            "TROUPE_TORTURE_RACER",
            serde_json::to_string(setup).expect("plain data"),
        );
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a racer starts");
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        RacerProcess { child, output }
    }

    fn begin(&mut self, round: u64) {
        let input = self.child.stdin.as_mut().expect("it is piped");
        input
            .write_all(format!("{round}\n").as_bytes())
            .expect("the racer runs");
    }

    /// Waits for the end of its round, and skips what the test harness prints.
    fn records(&mut self) -> Vec<Record> {
        let mut lines = (&mut self.output).lines().map_while(Result::ok);
        let records =
            lines.find_map(|line| Some(serde_json::from_str(line.split_once(RECORDS_MARK)?.1)));
        records
            .expect("the racer finishes its round")
            .expect("a list of records")
    }
}

impl Drop for RacerProcess {
    fn drop(&mut self) {
        // Waiting closes its input first.
        let _ = self.child.wait();
    }
}
