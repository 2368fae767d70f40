//! Logs slow and refused requests. Sort keys and values are never logged.

use crate::metrics::CallKind;
use crate::metrics::top::partition_digest;
use std::fmt;
use std::time::Duration;
use troupe_actors::control::KeyId;
use troupe_actors::ids::{BucketId, Partition};
use troupe_actors::request_timing::RequestTiming;

/// The caller and the call, as far as they are known.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestInfo {
    pub(super) call: CallKind,
    pub(super) bucket: Option<BucketId>,
    pub(super) key: Option<KeyId>,
}

struct OrDash<T>(Option<T>);

impl<T: fmt::Display> fmt::Display for OrDash<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(known) => known.fmt(f),
            None => f.write_str("-"),
        }
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The log of slow requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowLog {
    /// A request that takes longer is slow.
    pub(super) after: Duration,
    /// Whether a partition is named by its key, which may be personal data, and not by its hash.
    pub(super) shows_partition_keys: bool,
}

impl SlowLog {
    pub(super) fn write(
        self,
        asked: RequestInfo,
        partition: Option<&Partition>,
        status: u16,
        took: Duration,
        timing: &RequestTiming,
    ) {
        let partition = partition.map(|partition| match self.shows_partition_keys {
            // Quoted, so that a key cannot forge a field or a line.
            true => format!("{:?}", partition.key.as_str()),
            false => partition_digest(partition),
        });
        log::warn!(
            target: "troupe::http",
            call = asked.call.name(), bucket:% = OrDash(asked.bucket), key:% = OrDash(asked.key),
            partition:% = OrDash(partition), status, ms = ms(took), queue_ms = ms(timing.queue()),
            journal_ms = ms(timing.journal()), peers_ms = ms(timing.peers()), peer:% = OrDash(timing.slowest_peer());
            "slow request"
        );
    }
}

/// A request was refused, or failed.
pub(super) fn refused(asked: RequestInfo, status: u16, code: &'static str) {
    // A missing item and a lost race are ordinary answers, and a 403 has a line of its own (`denial.rs`).
    if code == "NoSuchKey" || status == 412 || status == 403 {
        return;
    }
    log::warn!(
        target: "troupe::http",
        code, call = asked.call.name(), bucket:% = OrDash(asked.bucket), key:% = OrDash(asked.key), status;
        "a request was refused"
    );
}
