//! Queues whose workers lease jobs, and then acknowledge the job, extend the lease, abandon the
//! job, or work past the end of the lease.
//!
//! Every request has a known outcome, so the checker knows every attempt at every job.

use super::record::{EARLY_US, JobStep, Operation, Record, now_us};
use super::sender::{Sender, repeat};
use crate::caller::values_of;
use rand::RngExt;
use serde_json::{Value, json};
use troupe_harness::base64;

/// Of leases and of delays.
const TERM_MS: u64 = 750;
const WAIT_MS: u64 = 100;

/// A worker's hold on a job.
pub(super) struct Lease {
    queue: String,
    name: String,
    sk: Value,
    attempt: usize,
}

/// Adds a job whose value is its name, at times with a delay.
pub(super) fn enqueue(sender: &mut Sender, queue: &str, name: &str) {
    let delay_ms = draw_delay_ms(sender);
    let began_us = now_us();
    let ops = json!([{ "sk": name, "enqueue": base64(name), "delay": seconds(delay_ms) }]);
    sender.transact(queue, &ops).expect("it has no condition");
    record(sender, name, began_us, JobStep::Enqueued { delay_ms });
}

/// Takes up to two jobs and works on them. Returns the leases that are to be acknowledged later,
/// perhaps too late.
pub(super) fn work(sender: &mut Sender, queue: &str) -> Vec<Lease> {
    let mut kept = Vec::new();
    for lease in take(sender, queue, 2) {
        match sender.caller.rng.random_range(0..6) {
            // The worker dies.
            0 => {}
            1 => kept.extend(requeue(sender, lease)),
            2 => kept.push(lease),
            _ => acknowledge(sender, &lease),
        }
    }
    kept
}

pub(super) fn acknowledge(
    sender: &mut Sender,
    Lease {
        queue,
        name,
        sk,
        attempt,
    }: &Lease,
) {
    let began_us = now_us();
    let attempt = *attempt;
    let results = sender
        .transact(queue, &json!([{ "sk": sk, "delete": true }]))
        .expect("it has no condition");
    let existed = results[0]["existed"] == true;
    let step = if existed {
        JobStep::Acknowledged { attempt }
    } else {
        JobStep::Superseded { attempt }
    };
    record(sender, name, began_us, step);
}

/// Takes and acknowledges jobs until a listing of the queue is empty.
pub(super) fn drain(sender: &mut Sender, queue: &str) {
    repeat(queue, || {
        for lease in take(sender, queue, 100) {
            acknowledge(sender, &lease);
        }
        let node = sender.caller.pick();
        let mut left = sender.caller.list(node, queue, "")?;
        left.retain(|_, values| values.iter().any(Option::is_some));
        // A lease that began by a wrong clock may last for days.
        if !sender.has_true_clocks {
            for sk in left.keys() {
                sender
                    .transact(queue, &json!([{ "sk": sk, "requeue": true }]))
                    .expect("no other worker is left");
            }
        }
        left.is_empty().then_some(())
    });
}

fn take(sender: &mut Sender, queue: &str, limit: usize) -> Vec<Lease> {
    let mut body = json!({ "lease": seconds(TERM_MS), "limit": limit });
    if sender.caller.rng.random() {
        body["wait"] = json!(seconds(WAIT_MS));
    }
    let began_us = now_us();
    let mut leases = Vec::new();
    for mut item in sender.take(queue, body) {
        let name = item["name"].as_str().expect("a job has a name").to_owned();
        assert_eq!(
            Vec::from_iter(values_of(&item["v"])),
            [name.as_str()],
            "a job keeps its value"
        );
        let attempt = item["attempts"]
            .as_u64()
            .expect("a job counts its attempts") as usize;
        record(sender, &name, began_us, JobStep::Leased { attempt });
        leases.push(Lease {
            queue: queue.to_owned(),
            name,
            sk: item["sk"].take(),
            attempt,
        });
    }
    leases
}

/// Extends a lease, or ends it. `None` if another worker has the job.
fn requeue(sender: &mut Sender, lease: Lease) -> Option<Lease> {
    let delay_ms = draw_delay_ms(sender);
    let began_us = now_us();
    let attempt = lease.attempt;
    let ops = json!([{ "sk": lease.sk, "requeue": true, "delay": seconds(delay_ms) }]);
    let results = sender.transact(&lease.queue, &ops).ok();
    let step = if results.is_some() {
        JobStep::Requeued { attempt, delay_ms }
    } else {
        JobStep::Superseded { attempt }
    };
    record(sender, &lease.name, began_us, step);
    Some(Lease {
        sk: results?[0]["sk"].take(),
        ..lease
    })
}

fn draw_delay_ms(sender: &mut Sender) -> u64 {
    if sender.caller.rng.random_bool(0.3) {
        TERM_MS
    } else {
        0
    }
}

fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1000.0
}

fn record(sender: &mut Sender, name: &str, began_us: u64, step: JobStep) {
    sender
        .records
        .push(Record::Job(Operation::ended(name, began_us, step)));
}

/// Checks the history of one job of a drained queue: its attempts count from one, none begins
/// before the job is due, and exactly the last one is acknowledged.
pub(super) fn check(history: &[&Operation<JobStep>], has_true_clocks: bool) -> Result<(), String> {
    let mut history = history.to_vec();
    // One worker makes all steps of an attempt, one after the other.
    history.sort_by_key(|operation| (operation.step.attempt(), operation.began_us));
    let mut next_attempt = 0;
    let mut due_us = 0;
    let mut is_done = false;
    for Operation {
        began_us,
        ended_us,
        step,
        ..
    } in history
    {
        match *step {
            _ if is_done => return Err("is there after it was acknowledged".to_owned()),
            JobStep::Enqueued { delay_ms } => {
                next_attempt = 1;
                due_us = began_us + delay_ms * 1000;
            }
            JobStep::Leased { attempt } if attempt != next_attempt => {
                return Err(format!(
                    "has attempt {attempt} in the place of {next_attempt}"
                ));
            }
            JobStep::Leased { .. } if has_true_clocks && ended_us + EARLY_US < due_us => {
                return Err("was taken before it was due".to_owned());
            }
            JobStep::Leased { attempt } => {
                next_attempt = attempt + 1;
                due_us = began_us + TERM_MS * 1000;
            }
            JobStep::Requeued { delay_ms, .. } => due_us = began_us + delay_ms * 1000,
            JobStep::Acknowledged { .. } => is_done = true,
            JobStep::Superseded { .. } => {}
        }
    }
    if is_done {
        Ok(())
    } else {
        Err("is lost".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENQUEUED: JobStep = JobStep::Enqueued { delay_ms: 0 };

    fn leased(attempt: usize) -> JobStep {
        JobStep::Leased { attempt }
    }

    fn done(attempt: usize) -> JobStep {
        JobStep::Acknowledged { attempt }
    }

    /// The steps are `apart_ms` from each other.
    fn complaint<const N: usize>(apart_ms: u64, steps: [JobStep; N]) -> String {
        let history: [_; N] = std::array::from_fn(|at| {
            let began_us = at as u64 * apart_ms * 1000;
            Operation {
                key: String::new(),
                began_us,
                ended_us: began_us,
                step: steps[at],
            }
        });
        check(&history.each_ref(), true).err().unwrap_or_default()
    }

    #[test]
    fn a_job_may_come_back_when_its_lease_has_ended_or_was_given_up() {
        assert_eq!(
            complaint(
                TERM_MS,
                [
                    ENQUEUED,
                    leased(1),
                    leased(2),
                    done(2),
                    JobStep::Superseded { attempt: 1 }
                ]
            ),
            ""
        );
        let given_up = JobStep::Requeued {
            attempt: 1,
            delay_ms: 0,
        };
        assert_eq!(
            complaint(1, [ENQUEUED, leased(1), given_up, leased(2), done(2)]),
            ""
        );
    }

    #[test]
    fn a_lost_job_is_found() {
        assert_eq!(complaint(1, [ENQUEUED]), "is lost");
        assert_eq!(complaint(1, [ENQUEUED, leased(1)]), "is lost");
        assert_eq!(
            complaint(1, [ENQUEUED, leased(1), JobStep::Superseded { attempt: 1 }]),
            "is lost"
        );
    }

    #[test]
    fn a_job_that_is_acknowledged_twice_is_found() {
        assert!(
            complaint(TERM_MS, [ENQUEUED, leased(1), leased(2), done(2), done(1)])
                .contains("after it was")
        );
        assert!(
            complaint(TERM_MS, [ENQUEUED, leased(1), done(1), leased(1), done(1)])
                .contains("after it was")
        );
    }

    #[test]
    fn an_attempt_that_went_to_two_workers_or_to_none_is_found() {
        assert!(
            complaint(TERM_MS, [ENQUEUED, leased(1), leased(1), done(1)])
                .contains("in the place of 2")
        );
        assert!(complaint(TERM_MS, [ENQUEUED, leased(2), done(2)]).contains("in the place of 1"));
    }

    #[test]
    fn a_job_that_is_taken_during_its_delay_or_its_lease_is_found() {
        let extended = JobStep::Requeued {
            attempt: 1,
            delay_ms: 2 * TERM_MS,
        };
        assert!(complaint(1, [JobStep::Enqueued { delay_ms: TERM_MS }, leased(1)]).contains("due"));
        assert!(complaint(1, [ENQUEUED, leased(1), leased(2)]).contains("due"));
        assert!(complaint(TERM_MS, [ENQUEUED, leased(1), extended, leased(2)]).contains("due"));
    }
}
