//! Shows the progress of a backup command on standard error. On a terminal, a single line is
//! updated in place. Otherwise, a new line is printed every ten seconds.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;
use tokio::time::timeout;
use troupe_backup::Meter;
use troupe_config::duration;

const TERMINAL_PERIOD: Duration = Duration::from_millis(250);
const LOG_PERIOD: Duration = Duration::from_secs(10);
const CLEAR_LINE: &str = "\r\x1b[K";

pub(super) struct Display {
    pub(super) meter: Meter,
    pub(super) is_quiet: bool,
}

impl Display {
    pub(super) async fn during<T>(&self, mut work: impl Future<Output = T> + Unpin) -> T {
        if self.is_quiet {
            return work.await;
        }
        let (period, before, after) = if io::stderr().is_terminal() {
            (TERMINAL_PERIOD, CLEAR_LINE, "")
        } else {
            (LOG_PERIOD, "", "\n")
        };
        loop {
            let result = timeout(period, &mut work).await;
            // Ignore write errors, so that a closed standard error does not abort the command.
            let _ = write!(io::stderr(), "{before}");
            match result {
                Ok(result) => return result,
                Err(_) => _ = write!(io::stderr(), "{}{after}", self.line()),
            }
        }
    }

    fn line(&self) -> String {
        let Some(reading) = self.meter.read() else {
            return "Waiting for the node and the repository".to_owned();
        };
        match reading.left() {
            Some(left) => {
                let percent = reading.done.saturating_mul(100) / reading.total.max(1);
                format!(
                    "{}: {percent} %, {} left",
                    reading.step,
                    duration(left.as_secs() + 1)
                )
            }
            None => reading.step.to_owned(),
        }
    }
}
