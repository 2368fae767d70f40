//! Restarts a node that has found damage in its store.
//!
//! A damaged store can be salvaged only when it is opened. The process therefore uses `exec` to run
//! the same command again, which keeps the process id and needs no service manager.
//!
//! A disk that keeps failing must not cause an endless loop. The restarts are counted in the
//! environment, which works on a disk that rejects writes. The salvages are counted in a file, which
//! survives the SIGBUS that an unreadable sector raises.

use super::error::CliError;
use std::cell::OnceCell;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, io};
use tokio::time::timeout;
use troupe_admin::Build;
use troupe_base::clock::monotonic_now;
use troupe_base::whole_file;
use troupe_config::Config;
use troupe_node::{Node, NodeError, StopSignals};
use troupe_store::salvage;

/// The environment variable that passes the number of consecutive restarts to the restarted
/// process. It is not a configuration setting.
const COUNT_VARIABLE: &str = "_TROUPE_DAMAGE_RESTARTS";

/// The file in `metadata_dir` with the number of consecutive salvages, as text.
const COUNT_FILE: &str = "salvages-in-a-row";

/// The maximum number of consecutive restarts or salvages. If the store is damaged again after
/// that, the node exits with a code that tells its service manager not to restart it.
const RESTARTS_MAX: u32 = 3;

/// The counts are reset if the store was free of damage for at least this long. The background
/// check of a large store needs hours to reach a damaged page.
const COUNT_RESET_AFTER: Duration = Duration::from_hours(24);

/// How long to wait before a restart, so that the async runtime can deliver a stop signal that has
/// already arrived.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(10);

/// Notices a store that is damaged again and again. Contains the node's `metadata_dir` and the time
/// at which its store was opened. That time is after any salvage, which can itself take hours.
#[derive(Debug, Default)]
pub(super) struct DamageLimit(OnceCell<(PathBuf, Instant)>);

impl DamageLimit {
    /// Calls [`Node::prepare`], and counts the salvage if there was one.
    ///
    /// # Errors
    /// The node's error, or [`CliError::RepeatedDamage`] after one salvage too many.
    pub(super) async fn prepare(&self, config: &Config, build: Build) -> Result<Node, CliError> {
        let home = &config.metadata_dir;
        let earlier = salvage::reports(home).map_or(usize::MAX, |reports| reports.len());
        let node = Node::prepare(config, build).await?;
        let _ = self.0.set((home.clone(), monotonic_now()));

        let reports = salvage::reports(home).unwrap_or_default();
        if let Some(report) = reports.get(earlier)
            && count_salvage(&home.join(COUNT_FILE)) > RESTARTS_MAX
        {
            node.stop().await?;
            return Err(CliError::RepeatedDamage {
                damage: format!("see the report in {}", report.dir.display()),
                restarts: RESTARTS_MAX,
            });
        }
        Ok(node)
    }

    fn uptime(&self) -> Duration {
        self.0
            .get()
            .map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    fn forget_salvages(&self) {
        if let Some((home, _)) = self.0.get() {
            let _ = fs::remove_file(home.join(COUNT_FILE));
        }
    }
}

/// Increments the count in `file`, and returns the new count. Ignores errors, because the node must
/// also start on a full disk.
fn count_salvage(file: &Path) -> u32 {
    let earlier = || {
        let age = file.metadata().ok()?.modified().ok()?.elapsed().ok()?;
        let count: u32 = whole_file::read_text(file).ok()?.parse().ok()?;
        (age < COUNT_RESET_AFTER).then_some(count)
    };
    let count = earlier().unwrap_or(0).saturating_add(1);
    let _ = fs::write(file, count.to_string());
    count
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
    node: impl AsyncFnOnce(&DamageLimit) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let limit = DamageLimit::default();
    let ended = run_or_restart(node, &limit).await;

    // After these endings, only an operator starts the node again.
    if matches!(ended, Ok(()) | Err(CliError::RepeatedDamage { .. })) {
        limit.forget_salvages();
    }
    ended
}

async fn run_or_restart(
    node: impl AsyncFnOnce(&DamageLimit) -> Result<(), CliError>,
    limit: &DamageLimit,
) -> Result<(), CliError> {
    let mut signals = StopSignals::listen()?;
    let damage = match node(limit).await {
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

    let restarts = match limit.uptime() < COUNT_RESET_AFTER {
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
