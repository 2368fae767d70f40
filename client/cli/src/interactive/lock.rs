//! `lock`: runs a command while holding a distributed lock.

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
/// The lease is renewed while the command runs, and signals are forwarded to the command. The lock
/// is released when the command and all its descendants, including daemons, have exited. k2v-cli
/// exits with the command's exit code. If the lock is lost, the command and its descendants are
/// killed, and the exit code is 1. On systems other than Linux, only the command's process group is
/// tracked, or on a terminal only the command itself.
///
/// If k2v-cli is suspended or gets SIGKILL, the command keeps running after the lease expires.
/// K2V_FENCING_TOKEN contains a number that increases with each holder of the lock, so that other
/// services can reject a stale holder.
#[derive(Debug, Args)]
pub(crate) struct Lock {
    /// The partition key
    pk: String,
    /// The name of the lock, which is its sort key
    name: String,
    /// How long the lock stays held after its holder has crashed. Below 10s, the failure of one
    /// node can make a live holder lose the lock
    #[arg(long, value_name = "TIME", value_parser = parse_positive, default_value = "30s")]
    lease: Duration,
    /// Exit with 8 if the lock is still held after this time, or 10s later with 6 or 7 if no node
    /// responds [default: wait until it is free]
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
        // Signal handlers are installed only after the lock is acquired, so a signal terminates a
        // process that is still waiting immediately.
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
