//! One racer: what it does in a round, and the reads that end the race.

use super::record::{Operation, RECORDS_MARK, Record, Step, now_us};
use crate::arena::TIMEOUT;
use crate::caller::{Caller, Findings, call, values_of};
use crate::history::Outcome;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use troupe_harness::{Credentials, Request, Response};

/// Rounds that share a counter. The checker's memory grows with the square of an item's history.
const ROUNDS_PER_COUNTER: u64 = 10;
const ROUNDS_PER_QUEUE: u64 = 100;
/// Partitions for names, and as many for counters, so that each node leads some of them.
const PARTITIONS: u64 = 16;

/// How long a racer waits for an answer, and how long it then avoids a node that gave none or a 503.
const PATIENCE: Duration = Duration::from_secs(2);

/// How far a session's end may lie from its second: the nodes estimate each other's clocks.
const EARLY_US: u64 = 250_000;
const LATE_US: u64 = 1_000_000;

#[derive(Serialize, Deserialize)]
pub(super) struct RacerSetup {
    pub(super) racer: u64,
    pub(super) seed: u64,
    pub(super) nodes: Vec<IpAddr>,
    pub(super) key_id: String,
    pub(super) secret: String,
}

/// The mode `racer`: plays each round that the input names, and prints its records.
pub(crate) fn run() {
    let setup = crate::set("RACER").expect("the mode `race` starts racers");
    let RacerSetup { racer, seed, nodes, key_id, secret } = serde_json::from_str(&setup).expect("a setup");
    let credentials = Credentials { key_id, secret, region: "garage".to_owned() };
    let caller = Caller::new(nodes, &credentials, &Findings::default(), seed.wrapping_mul(1000) + racer);
    let mut racer = Racer::new(racer, caller);
    for round in std::io::stdin().lines() {
        let records = racer.play(round.expect("the input is readable").parse().expect("a round"));
        println!("{RECORDS_MARK}{}", json!(records));
    }
}

pub(super) struct Racer {
    number: u64,
    caller: Caller,
    /// The node that failed last, and when.
    avoided: Option<(IpAddr, Instant)>,
    /// Makes each value unique.
    writes: u64,
    /// Acknowledged sessions with their time of expiry in Unix seconds, oldest first.
    sessions: VecDeque<(String, u64)>,
    records: Vec<Record>,
}

/// A partition key and a sort key.
type Key = (String, String);

fn name(round: u64) -> Key {
    (format!("names-{}", round % PARTITIONS), round.to_string())
}

fn counter(round: u64) -> Key {
    let number = round / ROUNDS_PER_COUNTER;
    (format!("counters-{}", number % PARTITIONS), number.to_string())
}

fn queue(round: u64) -> String {
    format!("jobs-{}", round / ROUNDS_PER_QUEUE)
}

impl Racer {
    pub(super) fn new(number: u64, caller: Caller) -> Racer {
        Racer { number, caller, avoided: None, writes: 0, sessions: VecDeque::new(), records: Vec::new() }
    }

    /// Reads every name and counter once more, and empties the queues.
    pub(super) fn inspect(mut self, rounds: u64, timeout: Duration) -> Vec<Record> {
        let counters = (0..rounds).step_by(ROUNDS_PER_COUNTER as usize).map(counter);
        for key in (0..rounds).map(name).chain(counters) {
            self.repeat(timeout, |racer| racer.read(&key).is_some());
        }
        for queue in (0..rounds).step_by(ROUNDS_PER_QUEUE as usize).map(queue) {
            self.repeat(timeout, |racer| racer.take(&queue) == Some(0));
        }
        self.records
    }

    fn play(&mut self, round: u64) -> Vec<Record> {
        self.repeat(TIMEOUT, |racer| racer.write(&name(round), None, ("if-none-match", "*"), "owner"));
        if self.caller.rng.random_bool(0.3) {
            self.read(&name(round));
        }
        if let Some((value, etag)) = self.read(&counter(round)) {
            let next = value.as_deref().map_or(0, super::verdict::count_of) + 1;
            self.write(&counter(round), value, ("if-match", &etag), &next.to_string());
        }
        self.add_job(round);
        self.take(&queue(round));
        self.check_session(round);
        let findings = std::mem::take(&mut self.caller.findings).all();
        self.records.drain(..).chain(findings.into_iter().map(Record::Finding)).collect()
    }

    fn repeat(&mut self, timeout: Duration, mut is_done: impl FnMut(&mut Racer) -> bool) {
        let deadline = Instant::now() + timeout;
        while !is_done(self) {
            assert!(Instant::now() < deadline, "the cluster has decided nothing for {timeout:?}");
        }
    }

    /// Sends a request through any node that has not just failed.
    fn call(&mut self, request: Request) -> Option<Response> {
        let avoided = self.avoided.filter(|(_, since)| since.elapsed() < PATIENCE).map(|(node, _)| node);
        let node = std::iter::repeat_with(|| self.caller.pick()).find(|node| Some(*node) != avoided)?;
        let answer = self.caller.call_within(node, request, PATIENCE);
        if answer.as_ref().is_none_or(|answer| answer.status == 503) {
            self.avoided = Some((node, Instant::now()));
            // Without a quorum, every node refuses at once.
            std::thread::sleep(Duration::from_millis(50));
        }
        answer
    }

    /// A 503 that promises to have stored nothing is held to that.
    fn outcome(&mut self, place: &str, answer: Option<&Response>) -> Outcome {
        match answer.and_then(|answer| answer.header("x-troupe-applied")) {
            Some("no") => Outcome::Refused,
            Some(_) | None => self.caller.outcome(place, answer),
        }
    }

    /// The item's value and its ETag. Siblings are joined into a value that nobody wrote.
    fn get(&mut self, (pk, sk): &Key) -> Option<(Option<String>, String)> {
        let answer = self.call(call("GET", pk, &[("sort_key", sk)]))?;
        let values = match answer.status {
            200 => Vec::from_iter(values_of(&answer.json())),
            404 => Vec::new(),
            _ => return self.caller.excuse(&format!("{pk}/{sk}"), &answer),
        };
        Some(((!values.is_empty()).then(|| values.join(" and ")), answer.etag()))
    }

    fn read(&mut self, key: &Key) -> Option<(Option<String>, String)> {
        let began_us = now_us();
        let (value, etag) = self.get(key)?;
        self.record(key, began_us, Step::Read { value: value.clone(), etag: etag.clone() });
        Some((value, etag))
    }

    /// Writes a new value that begins with `text`. Returns whether the condition was decided.
    fn write(
        &mut self,
        key: &Key,
        expected: Option<String>,
        (header, tag): (&str, &str),
        text: &str,
    ) -> bool {
        self.writes += 1;
        let value = format!("{text} by {}.{}", self.number, self.writes);
        let request = call("PUT", &key.0, &[("sort_key", &key.1)]).with(header, tag).with_body(value.clone());
        let began_us = now_us();
        let step = match self.call(request) {
            Some(answer) if answer.status == 204 => Step::Written { expected, value, etag: answer.etag() },
            Some(answer) if answer.status == 412 => Step::Refused { expected, found_etag: answer.etag() },
            answer if self.outcome(&key.0, answer.as_ref()) == Outcome::Refused => return false,
            Some(_) | None => Step::Unknown { expected, value },
        };
        let is_decided = !matches!(step, Step::Unknown { .. });
        self.record(key, began_us, step);
        is_decided
    }

    fn record(&mut self, (pk, sk): &Key, began_us: u64, step: Step) {
        let key = format!("{pk}/{sk}");
        self.records.push(Record::Register(Operation { key, began_us, ended_us: now_us(), step }));
    }

    fn add_job(&mut self, round: u64) {
        let job = format!("{round:08}-{}", self.number);
        let answer = self.call(call("PUT", &queue(round), &[("sort_key", &job)]).with_body(job.clone()));
        match self.outcome(&job, answer.as_ref()) {
            Outcome::Refused => {}
            outcome => self.records.push(Record::Queued { job, is_acknowledged: outcome == Outcome::Done }),
        }
    }

    /// Takes one job. Returns how many it got, if the take succeeded.
    fn take(&mut self, queue: &str) -> Option<usize> {
        let answer = self.call(call("POST", queue, &[("take", "")]).with_body("{}"));
        match self.outcome(queue, answer.as_ref()) {
            Outcome::Done => {
                let page = answer?.json();
                let items = page["items"].as_array().expect("a list of items");
                let jobs = items.iter().flat_map(|item| values_of(&item["v"]));
                self.records.extend(jobs.map(|job| Record::Taken { job }));
                return Some(items.len());
            }
            Outcome::Unknown => self.records.push(Record::TakeUnknown),
            Outcome::Refused => {}
        }
        None
    }

    /// Opens a session now and then, and reads one: the oldest if it has ended, and otherwise any.
    fn check_session(&mut self, round: u64) {
        let pk = format!("sessions-{}", self.number);
        if self.sessions.is_empty() || self.caller.rng.random_bool(0.25) {
            let (sk, expires) = (round.to_string(), now_us() / 1_000_000 + 3);
            let answer = self.call(call("PUT", &pk, &[("expires", &expires.to_string()), ("sort_key", &sk)]));
            if self.outcome(&pk, answer.as_ref()) == Outcome::Done {
                self.sessions.push_back((sk, expires));
            }
        }
        let Some((_, oldest)) = self.sessions.front() else { return };
        let has_ended = now_us() >= oldest * 1_000_000 + LATE_US;
        let at = if has_ended { 0 } else { self.caller.rng.random_range(0..self.sessions.len()) };
        let (sk, expires) = self.sessions[at].clone();
        let key = (pk, sk);
        let Some((value, _)) = self.get(&key) else { return };
        let is_live = now_us() + EARLY_US < expires * 1_000_000;
        if has_ended {
            self.sessions.pop_front();
        }
        match (value.is_some(), is_live, has_ended) {
            (true, _, true) => {
                self.caller.findings.add(format!("{key:?} is shown after its end at {expires}"));
            }
            (false, true, _) => {
                self.caller.findings.add(format!("{key:?} is gone before its end at {expires}"));
            }
            (_, false, false) => {}
            (true, true, false) | (false, false, true) => self.records.push(Record::Session { is_live }),
        }
    }
}
