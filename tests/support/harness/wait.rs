//! Waits for conditions that can only be polled, such as a port, a log, a metric or the state of a
//! cluster.

use crate::Response;
use std::time::{Duration, Instant};

/// The timeout for anything that a node or a cluster does by itself. It only ends a test that has
/// failed, so it is far longer than a correct node needs on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// The longest interval between two checks. The interval grows, so that long waits leave the CPUs
/// to the nodes.
const INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Returns the timeout for something that the documentation guarantees within `time`. Only an
/// otherwise idle machine can meet that guarantee, so this returns [`TIMEOUT`] unless
/// `TROUPE_TEST_TIMED` is set, as in long CI.
pub fn promised(time: Duration) -> Duration {
    if std::env::var_os("TROUPE_TEST_TIMED").is_some() {
        time
    } else {
        TIMEOUT
    }
}

/// Polls `check` until it returns `Ok`. On a timeout, panics with `what` and the last error.
#[track_caller]
pub fn wait_until<T>(what: &str, check: impl FnMut() -> Result<T, String>) -> T {
    wait_within(TIMEOUT, what, check)
}

/// Like [`wait_until`], with its own timeout.
#[track_caller]
pub fn wait_within<T>(
    timeout: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T, String>,
) -> T {
    let mut seen = String::new();
    let found = poll(timeout, Duration::from_millis(20), || {
        check().map_err(|error| seen = error).ok()
    });
    let Some(found) = found else {
        panic!("timed out waiting until: {what}. Last seen: {seen}")
    };
    found
}

/// Repeats a call until its response has this status.
#[track_caller]
pub fn wait_for_status(what: &str, status: u16, mut call: impl FnMut() -> Response) -> Response {
    wait_until(what, || call().with_status(status))
}

/// Reads a text again and again until it contains `part`, and returns it.
#[track_caller]
pub fn wait_for_text(part: &str, mut read: impl FnMut() -> String) -> String {
    wait_until(&format!("{part:?} is shown"), || match read() {
        text if text.contains(part) => Ok(text),
        text => Err(text),
    })
}

/// Calls `check` every `pause`, and returns its first result, or `None` after `timeout`.
pub fn poll<T>(
    timeout: Duration,
    pause: Duration,
    mut check: impl FnMut() -> Option<T>,
) -> Option<T> {
    let begun = Instant::now();
    loop {
        let waited = begun.elapsed();
        let found = check();
        if found.is_some() || waited >= timeout {
            return found;
        }
        std::thread::sleep(pause.max(INTERVAL_MAX.min(waited / 16)));
    }
}
