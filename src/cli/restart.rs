//! Restarts a node that has found damage in its store.
//!
//! A store is salvaged only while it is opened. The process therefore replaces itself with a new
//! run of the same command, which keeps its process id and needs no service manager.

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

/// The environment variable in which a process tells its successor how many restarts have happened
/// in a row. It is not a setting, and a file would not do, because the disk may reject writes.
const COUNT_VARIABLE: &str = "_TROUPE_DAMAGE_RESTARTS";

/// The number of restarts in a row after which the node gives up.
const RESTARTS_MAX: u32 = 3;

/// A node whose store has been open for this long before it finds damage begins a new count of
/// restarts.
const COUNT_RESET_AFTER: Duration = Duration::from_secs(600);

/// The time that the runtime gets to deliver a signal that has already arrived.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(10);

/// The time since the node has opened its store. A salvage does not count, because the salvage of a
/// large store alone takes longer than [`COUNT_RESET_AFTER`].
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

/// Returns whether this process has replaced one that found damage.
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

    // The next process would not know of the signal.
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
    // After a package upgrade, the running binary no longer has a path, but Linux can still execute
    // it. The path comes first, because it also becomes the name of the process.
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
