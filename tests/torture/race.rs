//! Ten racers, each in a process of its own, compete through all nodes while nodes are killed and links are cut.
//!
//! All racers begin a round together. In it each tries to create the round's name, tries to increment a counter, adds a
//! job to a queue and takes one, and checks a session that expires. Their records are judged after the race.

mod linearizability;
pub(crate) mod racer;
mod record;
mod verdict;

use crate::arena::{Arena, TIMEOUT};
use crate::caller::Caller;
use crate::driver::{self, Options, Pace};
use crate::number;
use racer::{Racer, RacerSetup};
use record::{RECORDS_MARK, Record};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Instant;

const RACERS: u64 = 10;

/// Half of the faults are kills.
const FAULTS: [&str; 6] = ["kill", "cut-node", "kill", "cut-one-way", "kill", "bridge"];

/// `TROUPE_TORTURE_ROUNDS` rounds, 50 unless given.
pub(crate) fn run() {
    // A kill together with a cut mostly leaves no quorum, and no round ends meanwhile.
    let given = Options::given(0, Pace { calm_ms: 2000..4000, at_once: &[1, 1, 1, 1, 1, 2], ..Pace::fast() });
    let faults = if given.faults.is_empty() { FAULTS.map(str::to_owned).to_vec() } else { given.faults };
    let options = Options { faults, ..given };
    let (rounds, begun) = (number("ROUNDS", 50), Instant::now());
    println!("TROUPE_TORTURE_SEED={} draws the same faults", options.seed);
    let (mut arena, mut records) = driver::disturb(&options, |arena| {
        let racers =
            (0..RACERS).map(|racer| RacerProcess::start(&setup(arena, racer, options.seed))).collect();
        std::thread::spawn(move || race(racers, rounds))
    });
    arena.wait_until_whole().unwrap_or_else(|error| arena.findings.add(error));
    arena.say("the race is over");
    let setup = setup(&arena, RACERS, options.seed);
    let caller = Caller::new(setup.nodes.clone(), &arena.credentials, &arena.findings, options.seed);
    records.extend(Racer::new(RACERS, caller).inspect(rounds, TIMEOUT));
    let violations = [arena.findings.all(), verdict::violations(&records)].concat();
    println!("{rounds} rounds in {:.0} s: {}", begun.elapsed().as_secs_f64(), verdict::summary(&records));
    violations.iter().for_each(|violation| println!("BROKEN: {violation}"));
    if !violations.is_empty() {
        driver::keep_logs(&arena);
    }
    assert!(violations.is_empty(), "{} promises were broken", violations.len());
}

fn setup(arena: &Arena, racer: u64, seed: u64) -> RacerSetup {
    let nodes = arena.replicas().into_iter().map(|at| arena.members[at].addr).collect();
    let (key_id, secret) = (arena.credentials.key_id.clone(), arena.credentials.secret.clone());
    RacerSetup { racer, seed, nodes, key_id, secret }
}

/// Starts each round when all racers have finished the one before.
fn race(mut racers: Vec<RacerProcess>, rounds: u64) -> Vec<Record> {
    let mut records = Vec::new();
    for round in 0..rounds {
        racers.iter_mut().for_each(|racer| racer.begin(round));
        records.extend(racers.iter_mut().flat_map(RacerProcess::records));
        if (round + 1).is_multiple_of(500) {
            println!("{} rounds are done", round + 1);
        }
    }
    records
}

/// This test program in the mode `racer`. It ends when its input does.
struct RacerProcess {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl RacerProcess {
    fn start(setup: &RacerSetup) -> RacerProcess {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(["--exact", crate::TEST_NAME, "--nocapture"]).env("TROUPE_TORTURE_MODE", "racer");
        command.env("TROUPE_TORTURE_RACER", serde_json::to_string(setup).expect("plain data"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a racer starts");
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        RacerProcess { child, output }
    }

    fn begin(&mut self, round: u64) {
        let input = self.child.stdin.as_mut().expect("it is piped");
        input.write_all(format!("{round}\n").as_bytes()).expect("the racer runs");
    }

    /// Waits for the end of its round, and skips what the test harness prints.
    fn records(&mut self) -> Vec<Record> {
        let mut lines = (&mut self.output).lines().map_while(Result::ok);
        let records = lines.find_map(|line| Some(serde_json::from_str(line.split_once(RECORDS_MARK)?.1)));
        records.expect("the racer finishes its round").expect("a list of records")
    }
}

impl Drop for RacerProcess {
    fn drop(&mut self) {
        // Waiting closes its input first.
        let _ = self.child.wait();
    }
}
