//! Checks the records of all racers for violations.

use super::linearizability::is_linearizable;
use super::record::{BankStep, Delivery, JobStep, Operation, Record, Step};
use super::{bank, leases};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// The kinds of records without which a check would pass for lack of work.
const PROGRESS: [&str; 14] = [
    "reads",
    "names won",
    "increments",
    "slots replaced",
    "writes refused",
    "transfers",
    "transfers refused",
    "isolated reads",
    "jobs taken",
    "jobs leased again",
    "jobs acknowledged",
    "answers dropped",
    "concurrent copies",
    "late copies",
];
const PROGRESS_OF_SESSIONS: [&str; 2] = ["live sessions shown", "expired sessions gone"];

/// The number that a counter's value begins with.
pub(super) fn count_of(value: &str) -> u64 {
    value
        .split(' ')
        .next()
        .and_then(|count| count.parse().ok())
        .expect("a counter holds a number")
}

/// The promises that the records show broken. They end with a read of every item and with empty
/// queues.
pub(super) fn violations(records: &[Record], has_true_clocks: bool) -> Vec<String> {
    let mut found = queue_violations(records);
    let mut registers = Vec::new();
    let mut banks = Vec::new();
    let mut jobs = Vec::new();
    let mut answers = BTreeMap::new();
    for record in records {
        match record {
            Record::Register(operation) => registers.push(operation),
            Record::Bank(operation) => banks.push(operation),
            Record::Job(operation) => jobs.push(operation),
            Record::Answer {
                id,
                delivery,
                answer,
            } => {
                let first = *answers.entry(id).or_insert(answer);
                if first != answer {
                    found.push(format!(
                        "the request {id} got {first}, and a copy ({delivery:?}) got {answer}"
                    ));
                }
            }
            Record::Violation(violation) => found.push(violation.clone()),
            Record::Queued { .. } | Record::Taken { .. } | Record::Session { .. } => {}
        }
    }
    found.extend(check_each(registers, check_register));
    found.extend(check_each(banks, bank::check));
    found.extend(check_each(jobs, |history| {
        leases::check(history, has_true_clocks)
    }));
    found
}

/// A complaint for each kind of work that never succeeded.
pub(super) fn missing_progress(records: &[Record], has_true_clocks: bool) -> Vec<String> {
    let done: BTreeSet<&str> = records.iter().map(kind).collect();
    let expected = PROGRESS
        .iter()
        .chain(PROGRESS_OF_SESSIONS.iter().filter(|_| has_true_clocks));
    expected
        .filter(|what| !done.contains(*what))
        .map(|what| format!("the race had no {what}"))
        .collect()
}

/// What was done, so that a reader can see that the race was one.
pub(super) fn summary(records: &[Record]) -> String {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for record in records {
        *counts.entry(kind(record)).or_default() += 1;
    }
    counts
        .iter()
        .map(|(what, count)| format!("{count} {what}"))
        .collect::<Vec<_>>()
        .join(", ")
}

fn kind(record: &Record) -> &'static str {
    match record {
        Record::Register(Operation { step, key, .. }) => match step {
            Step::Read { .. } => "reads",
            Step::Written { .. } if is_counter(key) => "increments",
            Step::Written { .. } if is_slot(key) => "slots replaced",
            Step::Written { .. } => "names won",
            Step::Refused { .. } => "writes refused",
            Step::Unknown { .. } => "writes without an id and with an unknown outcome",
        },
        Record::Bank(Operation { step, .. }) => match step {
            BankStep::Done { .. } => "transfers",
            BankStep::Refused(_) => "transfers refused",
            BankStep::Read { .. } => "isolated reads",
        },
        Record::Job(Operation { step, .. }) => match step {
            JobStep::Enqueued { .. } => "jobs enqueued",
            JobStep::Leased { attempt: 1 } => "jobs leased",
            JobStep::Leased { .. } => "jobs leased again",
            JobStep::Requeued { .. } => "jobs requeued",
            JobStep::Acknowledged { .. } => "jobs acknowledged",
            JobStep::Superseded { .. } => "workers overtaken",
        },
        Record::Answer { delivery, .. } => match delivery {
            Delivery::Awaited => "answers awaited",
            Delivery::AfterDrop => "answers dropped",
            Delivery::Concurrent => "concurrent copies",
            Delivery::Late => "late copies",
        },
        Record::Queued { .. } => "jobs sent",
        Record::Taken { .. } => "jobs taken",
        Record::Session { is_live: true } => "live sessions shown",
        Record::Session { is_live: false } => "expired sessions gone",
        Record::Violation(_) => "alarms",
    }
}

/// Checks the history of each key, and shows those that fail.
fn check_each<S: Debug>(
    mut operations: Vec<&Operation<S>>,
    check: impl Fn(&[&Operation<S>]) -> Result<(), String>,
) -> Vec<String> {
    operations.sort_by_key(|&operation| (&operation.key, operation.began_us));
    let complaint = |history: &[&Operation<S>]| {
        let complaint = check(history).err()?;
        let lines: Vec<String> = history
            .iter()
            .map(|operation| format!("{operation:?}"))
            .collect();
        Some(format!(
            "{}: {complaint}:\n{}",
            history[0].key,
            lines.join("\n")
        ))
    };
    operations
        .chunk_by(|one, other| one.key == other.key)
        .filter_map(complaint)
        .collect()
}

fn is_slot(key: &str) -> bool {
    key.starts_with("slots")
}

fn is_counter(key: &str) -> bool {
    key.starts_with("counters")
}

/// The history is linearizable, a name has exactly one owner, and a counter has counted each
/// increment that took effect.
fn check_register(history: &[&Operation]) -> Result<(), String> {
    if !is_linearizable(history) {
        return Err("is not linearizable".to_owned());
    }
    let key = &history[0].key;
    let mut last = None;
    let mut stored = BTreeSet::new();
    for operation in history {
        match &operation.step {
            Step::Read { value, .. } => {
                stored.extend(value);
                last = value.as_deref();
            }
            Step::Written { value, .. } => _ = stored.insert(value),
            Step::Refused { .. } | Step::Unknown { .. } => {}
        }
    }
    let writes = stored.len() as u64;
    let counted = if is_counter(key) {
        last.map_or(0, count_of)
    } else {
        1
    };
    if writes == counted || is_slot(key) {
        Ok(())
    } else {
        Err(format!("took {writes} writes instead of {counted}"))
    }
}

/// No job of a queue without leases is taken twice, and none is lost.
fn queue_violations(records: &[Record]) -> Vec<String> {
    let mut found = Vec::new();
    let mut waiting = BTreeMap::new();
    for record in records {
        if let Record::Queued {
            job,
            is_acknowledged,
        } = record
        {
            waiting.insert(job, *is_acknowledged);
        }
    }
    for record in records {
        if let Record::Taken { job } = record
            && waiting.remove(job).is_none()
        {
            found.push(format!(
                "the job {job} was taken twice, or although it had been refused"
            ));
        }
    }
    waiting.retain(|_, is_acknowledged| *is_acknowledged);
    found.extend(waiting.keys().map(|job| format!("the job {job} is lost")));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_is_taken_twice_or_lost_is_found() {
        let queued = || Record::Queued {
            job: "a".to_owned(),
            is_acknowledged: true,
        };
        let taken = || Record::Taken {
            job: "a".to_owned(),
        };
        assert_eq!(violations(&[queued(), taken()], true).len(), 0);
        assert_eq!(violations(&[queued(), taken(), taken()], true).len(), 1);
        assert_eq!(violations(&[queued()], true).len(), 1);
    }

    #[test]
    fn copies_of_a_request_with_different_answers_are_found() {
        let answer = |id: &str, text: &str| Record::Answer {
            id: id.to_owned(),
            delivery: Delivery::Late,
            answer: text.to_owned(),
        };
        assert_eq!(
            violations(
                &[answer("a", "412"), answer("b", "200"), answer("a", "412")],
                true
            )
            .len(),
            0
        );
        assert_eq!(
            violations(
                &[answer("a", "412"), answer("b", "200"), answer("a", "200")],
                true
            )
            .len(),
            1
        );
    }

    #[test]
    fn the_histories_of_slots_banks_and_jobs_are_judged() {
        // A `set` that is carried out twice replaces its own value.
        let twice = Step::Written {
            expected: Some("a".to_owned()),
            value: "a".to_owned(),
            etag: String::new(),
        };
        let records = [
            Record::Register(Operation::ended("slots-0/0", 0, twice)),
            Record::Bank(Operation::ended(
                "bank-0",
                0,
                BankStep::Read {
                    serial: 0,
                    balances: [1, 0, 0, 0],
                },
            )),
            Record::Job(Operation::ended(
                "lost",
                0,
                JobStep::Enqueued { delay_ms: 0 },
            )),
        ];
        assert_eq!(violations(&records, true).len(), 3);
    }

    #[test]
    fn a_workload_without_progress_is_found() {
        let missing = missing_progress(
            &[Record::Taken {
                job: "a".to_owned(),
            }],
            false,
        );
        assert_eq!(missing.len(), PROGRESS.len() - 1);
        assert!(missing.contains(&"the race had no transfers".to_owned()));
    }

    #[test]
    fn a_name_without_an_owner_is_found() {
        let step = Step::Read {
            value: None,
            etag: String::new(),
        };
        let read = Operation {
            key: "names-0/0".to_owned(),
            began_us: 1,
            ended_us: 2,
            step,
        };
        assert_eq!(violations(&[Record::Register(read)], true).len(), 1);
    }
}
