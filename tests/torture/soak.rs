//! Runs for hours at a low request rate with occasional mild faults, and checks that the nodes'
//! resource use does not grow.

use crate::driver::{self, Options, Pace};
use std::time::Duration;

/// A node that ends, one that is restarted, one that is cut off; never the first one, whose process
/// lives as long as the run.
const FAULTS: [&str; 3] = ["kill", "stop", "cut-node"];

/// Two hours, unless `TROUPE_TORTURE_SECONDS` says otherwise.
pub(crate) fn run() {
    let pace = Pace {
        client_rest: Duration::from_millis(400),
        calm_ms: 30_000..90_000,
        spares_first: true,
        is_watched: true,
        ..Pace::fast()
    };
    let given = Options::given(7200, pace);
    let faults = match given.faults.is_empty() {
        true => FAULTS.map(str::to_owned).to_vec(),
        false => given.faults,
    };
    driver::run_and_judge(&Options { faults, ..given });
}
