//! The record of a racer's requests and their responses.

use serde::{Deserialize, Serialize};
use std::time::{SystemTime, UNIX_EPOCH};

/// Precedes the records of a round in a racer's output.
pub(super) const RECORDS_MARK: &str = "records: ";

/// How long before its time a session, a lease or a delay may end: the nodes estimate each other's
/// clocks.
pub(super) const EARLY_US: u64 = 250_000;

/// The sort keys of a bank's accounts.
pub(super) const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];

pub(super) type Balances = [i64; ACCOUNTS.len()];

/// Microseconds of the machine's wall clock, which all racers and nodes share.
pub(super) fn now_us() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("it is after 1970")
        .as_micros() as u64
}

/// A request that certainly had no effect and observed nothing leaves no record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Record {
    /// An operation on a name, a counter or a slot. No value is written twice.
    Register(Operation),
    /// An operation on the accounts of a bank.
    Bank(Operation<BankStep>),
    /// An operation on a job of a queue with leases.
    Job(Operation<JobStep>),
    /// The outcome that one copy of a request received: its status, ETag, token and body.
    Answer {
        id: String,
        delivery: Delivery,
        answer: String,
    },
    /// A job was added to a queue without leases, or may have been.
    Queued { job: String, is_acknowledged: bool },
    /// A take returned this job.
    Taken { job: String },
    /// A session was read while it had to exist, or while it had to be gone, and was as expected.
    Session { is_live: bool },
    /// A promise was broken.
    Violation(String),
}

/// One request to an item, a bank or a job, from its first copy until its answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Operation<S = Step> {
    pub(super) key: String,
    pub(super) began_us: u64,
    pub(super) ended_us: u64,
    pub(super) step: S,
}

impl<S> Operation<S> {
    /// An operation that ends now.
    pub(super) fn ended(key: &str, began_us: u64, step: S) -> Operation<S> {
        Operation {
            key: key.to_owned(),
            began_us,
            ended_us: now_us(),
            step,
        }
    }
}

/// `expected` is the value that the condition's ETag was read with, or that a `set` has replaced.
/// `None` is an absent item.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    Read {
        value: Option<String>,
        etag: String,
    },
    Written {
        expected: Option<String>,
        value: String,
        etag: String,
    },
    Refused {
        expected: Option<String>,
        found_etag: String,
    },
    Unknown {
        expected: Option<String>,
        value: String,
    },
}

/// `from` and `to` are places in [`ACCOUNTS`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) amount: i64,
}

/// `serial` counts the bank's transfers. `sums` are the new balances of `from` and `to`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum BankStep {
    Done {
        transfer: Transfer,
        serial: usize,
        sums: [i64; 2],
    },
    Refused(Transfer),
    Read {
        serial: usize,
        balances: Balances,
    },
}

/// A worker is `Superseded` if the job's key is gone when it acknowledges or requeues the job.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum JobStep {
    Enqueued { delay_ms: u64 },
    Leased { attempt: usize },
    Requeued { attempt: usize, delay_ms: u64 },
    Acknowledged { attempt: usize },
    Superseded { attempt: usize },
}

impl JobStep {
    /// Zero before the first take.
    pub(super) fn attempt(self) -> usize {
        match self {
            JobStep::Enqueued { .. } => 0,
            JobStep::Leased { attempt }
            | JobStep::Requeued { attempt, .. }
            | JobStep::Acknowledged { attempt }
            | JobStep::Superseded { attempt } => attempt,
        }
    }
}

/// How a copy of a request was sent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Delivery {
    /// As any client sends it.
    Awaited,
    /// After a copy whose answer was dropped.
    AfterDrop,
    /// At the same time as another copy.
    Concurrent,
    /// After the racer had received the outcome.
    Late,
}
