//! `lock`: runs a command while it holds a lock.

use super::supervisor::{Supervisor, check_program};
use super::{parse_duration, parse_positive};
use crate::failure::Failure;
use crate::output::key;
use crate::session::Session;
use clap::Args;
use std::ffi::OsString;
use std::time::Duration;

/// Run a command while holding a lock
///
/// The lease is renewed while the command runs, and signals are passed on to it. The lock is
/// released when the command and all its descendants have ended, daemons too. The exit code is the
/// command's. If the lock is lost, they are killed, and the exit code is 1. Outside Linux, only its
/// process group counts, or at a terminal only itself.
///
/// If k2v-cli is paused or gets SIGKILL, the command outlasts the lease. K2V_FENCING_TOKEN holds a number
/// that grows with each holder, by which others can refuse it then.
#[derive(Debug, Args)]
pub(crate) struct Lock {
    /// The partition key
    pk: String,
    /// The name of the lock, which is its sort key
    name: String,
    /// How long the lock outlasts a holder that has crashed. Below 10s, the fault of one node can
    /// cost the lock
    #[arg(long, value_name = "TIME", value_parser = parse_positive, default_value = "30s")]
    lease: Duration,
    /// Exit with 8 if the lock is still taken after this time, or 10s later with 6 or 7 if no node
    /// answers [default: wait until it is free]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Lock {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        check_program(&self.command)?;
        let lock = k2v_client::Lock::new(&session.bucket()?.partition(&self.pk), &self.name)
            .lease(self.lease);
        let lock = lock.on_interruption(session.terminal.interruptions());
        let held = lock
            .try_acquire(self.wait.unwrap_or(Duration::MAX))
            .await
            .map_err(Failure::write)?;
        let held = held
            .ok_or_else(|| Failure::Refused(format!("another client holds {}", key(&self.name))))?;
        // Signals are caught only from here on, so they end a waiting program at once.
        let work = async |fencing_token: u64| {
            Supervisor::new()?
                .run(
                    &self.command,
                    &[("K2V_FENCING_TOKEN", fencing_token.to_string())],
                    None,
                )
                .await
        };
        match held.run(work).await?? {
            0 => Ok(()),
            code => Err(Failure::Command(code)),
        }
    }
}
