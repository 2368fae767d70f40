//! Judges the records of all racers.

use super::linearizability::is_linearizable;
use super::record::{Operation, Record, Step};
use std::collections::{BTreeMap, BTreeSet};

/// The number that a counter's value begins with.
pub(super) fn count_of(value: &str) -> u64 {
    value.split(' ').next().and_then(|count| count.parse().ok()).expect("a counter holds a number")
}

/// The promises that the records show broken. They end with a read of every item and with empty queues.
pub(super) fn violations(records: &[Record]) -> Vec<String> {
    let mut found = queue_violations(records);
    let mut histories: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for record in records {
        if let Record::Register(operation) = record {
            histories.entry(&operation.key).or_default().push(operation);
        } else if let Record::Finding(finding) = record {
            found.push(finding.clone());
        }
    }
    for (key, mut history) in histories {
        history.sort_by_key(|operation| operation.began_us);
        let complaint = match is_linearizable(&history) {
            true => outcome_violation(key, &history),
            false => Some("is not linearizable".to_owned()),
        };
        found.extend(complaint.map(|complaint| {
            let lines: Vec<String> = history.iter().map(|operation| format!("{operation:?}")).collect();
            format!("{key} {complaint}:\n{}", lines.join("\n"))
        }));
    }
    found
}

/// What was done, so that a reader can see that the race was one.
pub(super) fn summary(records: &[Record]) -> String {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for record in records {
        let what = match record {
            Record::Register(Operation { step: Step::Read { .. }, .. }) => "reads",
            Record::Register(Operation { step: Step::Written { .. }, key, .. }) => {
                if is_counter(key) {
                    "increments"
                } else {
                    "names won"
                }
            }
            Record::Register(Operation { step: Step::Refused { .. }, .. }) => "writes refused",
            Record::Register(Operation { step: Step::Unknown { .. }, .. }) => {
                "writes with an unknown outcome"
            }
            Record::Queued { .. } => "jobs sent",
            Record::Taken { .. } => "jobs taken",
            Record::TakeUnknown => "takes with an unknown outcome",
            Record::Session { is_live: true } => "live sessions shown",
            Record::Session { is_live: false } => "expired sessions gone",
            Record::Finding(_) => "findings",
        };
        *counts.entry(what).or_default() += 1;
    }
    counts.iter().map(|(what, count)| format!("{count} {what}")).collect::<Vec<_>>().join(", ")
}

fn is_counter(key: &str) -> bool {
    key.starts_with("counters")
}

/// A name has exactly one owner, and a counter has counted each increment that took effect.
fn outcome_violation(key: &str, history: &[&Operation]) -> Option<String> {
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
    let (writes, counted) = (stored.len() as u64, if is_counter(key) { last.map_or(0, count_of) } else { 1 });
    (writes != counted).then(|| format!("took {writes} writes instead of {counted}"))
}

/// No job is taken twice, and one is missing only where the answer to a take was lost.
fn queue_violations(records: &[Record]) -> Vec<String> {
    let (mut found, mut waiting, mut unknown_takes) = (Vec::new(), BTreeMap::new(), 0);
    for record in records {
        if let Record::Queued { job, is_acknowledged } = record {
            waiting.insert(job, *is_acknowledged);
        }
    }
    for record in records {
        unknown_takes += usize::from(matches!(record, Record::TakeUnknown));
        if let Record::Taken { job } = record
            && waiting.remove(job).is_none()
        {
            found.push(format!("the job {job} was taken twice, or although it had been refused"));
        }
    }
    waiting.retain(|_, is_acknowledged| *is_acknowledged);
    if waiting.len() > unknown_takes {
        found.push(format!(
            "{unknown_takes} takes had an unknown outcome, but more jobs are lost: {:?}",
            waiting.keys()
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_is_taken_twice_or_lost_is_found() {
        let queued = || Record::Queued { job: "a".to_owned(), is_acknowledged: true };
        let taken = || Record::Taken { job: "a".to_owned() };
        assert_eq!(violations(&[queued(), taken()]).len(), 0);
        assert_eq!(violations(&[queued(), Record::TakeUnknown]).len(), 0);
        assert_eq!(violations(&[queued(), taken(), taken()]).len(), 1);
        assert_eq!(violations(&[queued()]).len(), 1);
    }

    #[test]
    fn a_name_without_an_owner_is_found() {
        let step = Step::Read { value: None, etag: String::new() };
        let read = Operation { key: "names-0/0".to_owned(), began_us: 1, ended_us: 2, step };
        assert_eq!(violations(&[Record::Register(read)]).len(), 1);
    }
}
