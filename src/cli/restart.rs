//! Restarts a node that has found damage in its store.
//!
//! A damaged store can be salvaged only when it is opened. The process therefore uses `exec` to run
//! the same command again, which keeps the process id and needs no service manager.

use super::error::CliError;
use std::cell::Cell;
use std::env;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use troupe_base::clock::monotonic_now;
use troupe_node::{NodeError, StopSignals};

/// The environment variable that passes the number of consecutive restarts to the restarted
/// process. It is not a configuration setting. A file would not work, because the disk may reject
/// writes.
const COUNT_VARIABLE: &str = "_TROUPE_DAMAGE_RESTARTS";

/// The maximum number of consecutive restarts because of store damage. If the store is damaged
/// again after that, the node exits with a code that tells its service manager not to restart it.
const RESTARTS_MAX: u32 = 3;

/// The count of consecutive restarts is reset if the store was open for at least this long before
/// damage was found. The background check of a large store needs hours to reach a damaged page.
const COUNT_RESET_AFTER: Duration = Duration::from_hours(24);

/// How long to wait before a restart, so that the async runtime can deliver a stop signal that has
/// already arrived.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(10);

/// Measures how long the node's store has been open. Time spent salvaging is excluded, because
/// salvaging a large store can by itself take hours.
#[derive(Debug, Default)]
pub(super) struct Uptime(Cell<Option<Instant>>);

impl Uptime {
    /// Records that the store is open.
    pub(super) fn start(&self) {
        self.0.set(Some(monotonic_now()));
    }

    fn elapsed(&self) -> Duration {
        self.0.get().map_or(Duration::ZERO, |since| since.elapsed())
    }
}

/// Returns whether this process was started by an automatic restart after store damage.
pub(super) fn has_happened() -> bool {
    restart_count() > 0
}

/// Runs a node until it stops. If it stops because of damage, restarts the process and does not
/// return, unless SIGTERM or SIGINT has arrived.
///
/// # Errors
/// The node's error, [`CliError::RepeatedDamage`] or [`CliError::Restart`].
pub(super) async fn after_damage(
    node: impl AsyncFnOnce(&Uptime) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let uptime = Uptime::default();
    let mut signals = StopSignals::listen()?;
    let damage = match node(&uptime).await {
        Err(CliError::Node(NodeError::Damaged(damage))) => damage,
        Err(CliError::Node(interrupted @ NodeError::Interrupted(_))) => {
            log::info!("{interrupted}");
            return Ok(());
        }
        ended => return ended,
    };

    // Check for a pending stop signal, which would be lost in the restart.
    if let Ok(signal) = timeout(SIGNAL_DELIVERY, signals.wait()).await {
        log::error!(
            "the store is damaged: {damage}. The node stays stopped because of {signal}, and \
             salvages the store at its next start"
        );
        return Ok(());
    }

    let restarts = match uptime.elapsed() < COUNT_RESET_AFTER {
        true => restart_count(),
        false => 0,
    };
    if restarts >= RESTARTS_MAX {
        return Err(CliError::RepeatedDamage { damage, restarts });
    }

    log::error!("the store is damaged: {damage}. The node restarts to salvage the store");
    log::logger().flush();
    let source = exec_again(restarts + 1);
    Err(CliError::Restart { damage, source })
}

fn restart_count() -> u32 {
    let count = env::var(COUNT_VARIABLE).ok();
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// Replaces this process with the same command. Returns only if that fails.
fn exec_again(restarts: u32) -> io::Error {
    // Prefer the binary's path, because it also becomes the name of the process. After a package
    // upgrade, the running binary no longer has a path, but Linux can still execute it through
    // `/proc/self/exe`.
    let binary = env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(binary.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    let mut arguments = env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command
        .args(arguments)
        .env(COUNT_VARIABLE, restarts.to_string());

    // LMDB opens `data.mdb` without `O_CLOEXEC`, and a thread that hangs in a read may keep the store
    // open. An inherited descriptor would keep the damaged file's disk space allocated.
    close_fds::set_fds_cloexec_threadsafe(3, &[]);
    command.exec()
}
