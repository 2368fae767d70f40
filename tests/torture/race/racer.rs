//! One racer (a competing client process): its operations in each iteration, and the final reads
//! after the race.

use super::leases::{self, Lease};
use super::record::{EARLY_US, Operation, RECORDS_MARK, Record, Step, now_us};
use super::sender::{Sender, repeat};
use super::{bank, decision};
use crate::caller::{Caller, Violations, call, values_of};
use crate::history::Outcome;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::net::IpAddr;
use troupe_harness::{Credentials, base64};

/// Rounds that share a counter and a slot. The checker's memory grows with the square of an item's
/// history.
const ROUNDS_PER_ITEM: u64 = 10;
const ROUNDS_PER_QUEUE: u64 = 100;
/// Partitions for names, and as many for counters and for slots, so that each node leads some of
/// them.
const PARTITIONS: u64 = 16;
/// Banks, and as many queues with leases. They last for the whole race, and the rounds use them in
/// turn.
const BANKS: u64 = 3;

/// The earlier requests that a racer sends again in each round.
const LATE_COPIES: usize = 2;

const SESSION_MS: u64 = 2000;
/// How long after its time a session may still be shown.
const LATE_US: u64 = 1_000_000;

#[derive(Serialize, Deserialize)]
pub(super) struct RacerSetup {
    pub(super) racer: u64,
    pub(super) seed: u64,
    pub(super) nodes: Vec<IpAddr>,
    pub(super) key_id: String,
    pub(super) secret: String,
    pub(super) has_true_clocks: bool,
}

/// The mode `racer`: plays each round that the input names, and prints its records.
pub(crate) fn run() {
    let setup = crate::set("RACER").expect("the mode `race` starts racers");
    let mut racer = Racer::new(serde_json::from_str(&setup).expect("a setup"));
    for round in std::io::stdin().lines() {
        let records = racer.play(
            round
                .expect("the input is readable")
                .parse()
                .expect("a round"),
        );
        println!("{RECORDS_MARK}{}", json!(records));
    }
}

pub(super) struct Racer {
    number: u64,
    sender: Sender,
    /// Makes each value unique.
    writes: u64,
    /// Acknowledged sessions with their time of expiry in Unix milliseconds, oldest first.
    sessions: VecDeque<(String, u64)>,
    /// The jobs that this racer is slow to acknowledge.
    leases: Vec<Lease>,
}

/// The ways to write with a condition. Only the first can leave its outcome unknown.
#[derive(Clone, Copy)]
enum WriteCall {
    Put,
    PutWithId,
    Transact,
}

/// An item's value and its ETag.
type Version = (Option<String>, String);

/// A partition key and a sort key.
type Key = (String, String);

fn key(kind: &str, number: u64) -> Key {
    (
        format!("{kind}-{}", number % PARTITIONS),
        number.to_string(),
    )
}

fn name(round: u64) -> Key {
    key("names", round)
}

fn counter(round: u64) -> Key {
    key("counters", round / ROUNDS_PER_ITEM)
}

/// An item that is also written without a condition, by Transact.
fn slot(round: u64) -> Key {
    key("slots", round / ROUNDS_PER_ITEM)
}

fn queue(round: u64) -> String {
    format!("jobs-{}", round / ROUNDS_PER_QUEUE)
}

fn bank_and_leased_queue(round: u64) -> [String; 2] {
    ["bank", "leases"].map(|kind| format!("{kind}-{}", round % BANKS))
}

/// Siblings are joined into a value that nobody wrote.
fn value_of(list: &Value) -> Option<String> {
    values_of(list)
        .into_iter()
        .reduce(|one, other| format!("{one} and {other}"))
}

fn etag_of(result: &Value) -> String {
    result["etag"].as_str().expect("an ETag").to_owned()
}

impl Racer {
    pub(super) fn new(
        RacerSetup {
            racer,
            seed,
            nodes,
            key_id,
            secret,
            has_true_clocks,
        }: RacerSetup,
    ) -> Racer {
        let credentials = Credentials::new(&key_id, &secret);
        let caller = Caller::new(
            nodes,
            &credentials,
            &Violations::default(),
            seed.wrapping_mul(1000) + racer,
        );
        let sender = Sender::new(caller, has_true_clocks);
        Racer {
            number: racer,
            sender,
            writes: 0,
            sessions: VecDeque::new(),
            leases: Vec::new(),
        }
    }

    /// Reads every item and bank once more, and empties the queues.
    pub(super) fn inspect(mut self, rounds: u64) -> Vec<Record> {
        let shared = (0..rounds)
            .step_by(ROUNDS_PER_ITEM as usize)
            .flat_map(|round| [counter(round), slot(round)]);
        for key in (0..rounds).map(name).chain(shared) {
            repeat(&key.0, || self.read(&key));
        }
        for queue in (0..rounds).step_by(ROUNDS_PER_QUEUE as usize).map(queue) {
            repeat(&queue, || (self.take(&queue) == 0).then_some(()));
        }
        for [bank, queue] in (0..BANKS).map(bank_and_leased_queue) {
            repeat(&bank, || bank::read(&mut self.sender, &bank));
            leases::drain(&mut self.sender, &queue);
        }
        self.take_records()
    }

    fn play(&mut self, round: u64) -> Vec<Record> {
        let how = [WriteCall::Put, WriteCall::PutWithId, WriteCall::Transact]
            [self.sender.caller.rng.random_range(0..3)];
        repeat("a name", || self.write(how, &name(round), None, "owner"));
        if self.sender.caller.rng.random_bool(0.3) {
            self.read(&name(round));
        }
        let [bank, leased_queue] = bank_and_leased_queue(round);
        bank::transfer(&mut self.sender, &bank);
        bank::read(&mut self.sender, &bank);
        if let Some(version) = self.read(&counter(round)) {
            let next = version.0.as_deref().map_or(0, decision::count_of) + 1;
            self.write(how, &counter(round), Some(version), &next.to_string());
        }
        self.replace(&slot(round));
        let job = format!("{round:08}-{}", self.number);
        self.add_job(&queue(round), job.clone());
        self.take(&queue(round));
        // The take comes first, so that it may have to wait for the job of another racer.
        self.leases
            .extend(leases::work(&mut self.sender, &leased_queue));
        leases::enqueue(&mut self.sender, &leased_queue, &job);
        if let Some(lease) = self.leases.pop_if(|_| self.sender.caller.rng.random()) {
            leases::acknowledge(&mut self.sender, &lease);
        }
        if self.sender.has_true_clocks {
            self.check_session(round);
        }
        (0..LATE_COPIES).for_each(|_| self.sender.send_late_copy());
        self.take_records()
    }

    fn take_records(&mut self) -> Vec<Record> {
        let violations = std::mem::take(&mut self.sender.caller.violations).all();
        self.sender
            .records
            .drain(..)
            .chain(violations.into_iter().map(Record::Violation))
            .collect()
    }

    /// Reads an item by Transact or by ReadItem.
    fn get(&mut self, (pk, sk): &Key) -> Option<Version> {
        if self.sender.caller.rng.random() {
            let results = self.sender.read_together(pk, &[sk])?;
            return Some((value_of(&results[0]["v"]), etag_of(&results[0])));
        }
        let answer = self.sender.call(call("GET", pk, &[("sort_key", sk)]))?;
        match answer.status {
            200 => Some((value_of(&answer.json()), answer.etag())),
            404 => Some((None, answer.etag())),
            _ => self.sender.caller.excuse(&format!("{pk}/{sk}"), &answer),
        }
    }

    fn read(&mut self, key: &Key) -> Option<Version> {
        let began_us = now_us();
        let (value, etag) = self.get(key)?;
        self.record(
            key,
            began_us,
            Step::Read {
                value: value.clone(),
                etag: etag.clone(),
            },
        );
        Some((value, etag))
    }

    /// Writes a new value that begins with `text`, if the item is as it was `read`, or else absent.
    /// Returns `None` if the condition was not decided.
    fn write(
        &mut self,
        how: WriteCall,
        key: &Key,
        read: Option<Version>,
        text: &str,
    ) -> Option<()> {
        let (pk, sk) = key;
        let value = self.new_value(text);
        let (expected, etag) = read.map_or((None, None), |(value, etag)| (value, Some(etag)));
        let (header, tag) = etag
            .as_deref()
            .map_or(("if-none-match", "*"), |etag| ("if-match", etag));
        let put = |query: &[(&str, &str)]| {
            call("PUT", pk, query)
                .with(header, tag)
                .with_body(value.clone())
        };
        let began_us = now_us();
        let (is_written, etag) = match how {
            WriteCall::Put => match self.sender.call(put(&[("sort_key", sk)])) {
                Some(answer) if matches!(answer.status, 204 | 412) => {
                    (answer.status == 204, answer.etag())
                }
                answer => {
                    if self.sender.result(pk, answer.as_ref()) != Outcome::Refused {
                        self.record(key, began_us, Step::Unknown { expected, value });
                    }
                    return None;
                }
            },
            WriteCall::PutWithId => {
                let answer = self
                    .sender
                    .decide(|id| put(&[("id", id), ("sort_key", sk)]));
                (answer.status == 204, answer.etag())
            }
            WriteCall::Transact => {
                let ops = json!([{ "sk": sk, "set": base64(&value), "if": etag.as_deref().unwrap_or("absent") }]);
                match self.sender.transact(pk, &ops) {
                    Ok(results) => (true, etag_of(&results[0])),
                    Err(failed) => (false, etag_of(&failed[0])),
                }
            }
        };
        let step = match is_written {
            true => Step::Written {
                expected,
                value,
                etag,
            },
            false => Step::Refused {
                expected,
                found_etag: etag,
            },
        };
        self.record(key, began_us, step);
        Some(())
    }

    /// Replaces a slot's value by a `set` that returns the old one, or tries to by a read and a
    /// conditional PUT.
    fn replace(&mut self, key: &Key) {
        if self.sender.caller.rng.random() {
            let value = self.new_value("set");
            let began_us = now_us();
            let ops = json!([{ "sk": key.1, "set": base64(&value), "get": true }]);
            let results = self
                .sender
                .transact(&key.0, &ops)
                .expect("it has no condition");
            let expected = value_of(&results[0]["v"]);
            let etag = etag_of(&results[0]);
            self.record(
                key,
                began_us,
                Step::Written {
                    expected,
                    value,
                    etag,
                },
            );
        } else if let Some(version) = self.read(key) {
            // The checker needs the ETag of each value, and a `set` does not return the old one. So
            // no outcome may be unknown.
            self.write(WriteCall::PutWithId, key, Some(version), "put");
        }
    }

    fn new_value(&mut self, text: &str) -> String {
        self.writes += 1;
        format!("{text} by {}.{}", self.number, self.writes)
    }

    fn record(&mut self, (pk, sk): &Key, began_us: u64, step: Step) {
        self.sender.records.push(Record::Register(Operation::ended(
            &format!("{pk}/{sk}"),
            began_us,
            step,
        )));
    }

    fn add_job(&mut self, queue: &str, job: String) {
        let answer = self
            .sender
            .call(call("PUT", queue, &[("sort_key", &job)]).with_body(job.clone()));
        let result = self.sender.result(&job, answer.as_ref());
        if result != Outcome::Refused {
            self.sender.records.push(Record::Queued {
                job,
                is_acknowledged: result == Outcome::Done,
            });
        }
    }

    /// Takes one job without a lease. Returns how many it got.
    fn take(&mut self, queue: &str) -> usize {
        let items = self.sender.take(queue, json!({}));
        let jobs = items.iter().flat_map(|item| values_of(&item["v"]));
        self.sender
            .records
            .extend(jobs.map(|job| Record::Taken { job }));
        items.len()
    }

    /// Opens a session now and then, and reads one: the oldest if it has ended, and otherwise any.
    fn check_session(&mut self, round: u64) {
        let pk = format!("sessions-{}", self.number);
        if self.sessions.is_empty() || self.sender.caller.rng.random_bool(0.25) {
            let sk = round.to_string();
            let expires = now_us() / 1000 + SESSION_MS;
            let seconds = format!("{}.{:03}", expires / 1000, expires % 1000);
            let answer = self.sender.call(call(
                "PUT",
                &pk,
                &[("expires", &seconds), ("sort_key", &sk)],
            ));
            if self.sender.result(&pk, answer.as_ref()) == Outcome::Done {
                self.sessions.push_back((sk, expires));
            }
        }
        let Some((_, oldest)) = self.sessions.front() else {
            return;
        };
        let has_ended = now_us() >= oldest * 1000 + LATE_US;
        let at = if has_ended {
            0
        } else {
            self.sender.caller.rng.random_range(0..self.sessions.len())
        };
        let (sk, expires) = self.sessions[at].clone();
        let key = (pk, sk);
        let Some((value, _)) = self.get(&key) else {
            return;
        };
        let is_live = now_us() + EARLY_US < expires * 1000;
        if has_ended {
            self.sessions.pop_front();
        }
        match (value.is_some(), is_live, has_ended) {
            (true, _, true) => {
                self.sender
                    .caller
                    .violations
                    .add(format!("{key:?} is shown after its end at {expires}"));
            }
            (false, true, _) => {
                self.sender
                    .caller
                    .violations
                    .add(format!("{key:?} is gone before its end at {expires}"));
            }
            (_, false, false) => {}
            (true, true, false) | (false, false, true) => {
                self.sender.records.push(Record::Session { is_live });
            }
        }
    }
}
