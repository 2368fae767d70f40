//! What a racer did, and what it was answered.

use serde::{Deserialize, Serialize};
use std::time::{SystemTime, UNIX_EPOCH};

/// Precedes the records of a round in a racer's output.
pub(super) const RECORDS_MARK: &str = "records: ";

/// Microseconds of the machine's wall clock, which all racers and nodes share.
pub(super) fn now_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_micros() as u64
}

/// A request that certainly had no effect and observed nothing leaves no record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Record {
    /// An operation on a name or a counter.
    Register(Operation),
    /// A job was added to a queue, or may have been.
    Queued { job: String, is_acknowledged: bool },
    /// A take returned this job.
    Taken { job: String },
    /// A take may have deleted one job without returning it.
    TakeUnknown,
    /// A session was read while it had to exist, or while it had to be gone, and was as expected.
    Session { is_live: bool },
    /// A promise was broken.
    Finding(String),
}

/// One request to an item that is written only with conditions. No value is written twice.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Operation {
    pub(super) key: String,
    pub(super) began_us: u64,
    pub(super) ended_us: u64,
    pub(super) step: Step,
}

/// `expected` is the value that the condition's ETag was read with. `None` is an absent item.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    Read { value: Option<String>, etag: String },
    Written { expected: Option<String>, value: String, etag: String },
    Refused { expected: Option<String>, found_etag: String },
    Unknown { expected: Option<String>, value: String },
}
