//! Critical threads: a panic on such a thread aborts the process.
//!
//! When an actor panics, its shard or the committer stops working, but the rest of the node would
//! keep running. A panic on an actor's thread therefore aborts the process. All acknowledged writes
//! are on disk, and the next start begins a new epoch, as after any crash. A panic on any other
//! thread does not abort the process.

use super::NodeError;
use actix::Arbiter;
use std::cell::Cell;
use std::sync::Once;
use std::thread::JoinHandle;
use std::{io, thread};
use troupe_gateway::watchdog::Beats;

thread_local! {
    static IS_CRITICAL: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook that reports each panic as usual, and then aborts the process if the panic
/// happened on a critical thread, such as a shard's or the committer's.
pub fn end_with_critical_threads() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report(panic);
            if IS_CRITICAL.get() {
                log::error!(
                    "a shard or committer panicked, the node ends: please report what is printed above"
                );
                std::process::abort();
            }
        }));
    });
}

/// Starts an arbiter on a critical thread, where a panic aborts the process. The thread sends
/// heartbeats to `beats` under `name`.
///
/// # Errors
/// [`NodeError::Thread`] if the thread cannot be started.
pub(super) fn arbiter(beats: &Beats, name: &'static str) -> Result<Arbiter, NodeError> {
    // These threads have no sockets, so omit the I/O driver. With it, every wake-up would cost a
    // system call, even while the thread is running.
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
    };
    let arbiter = Arbiter::try_with_tokio_rt(runtime).map_err(NodeError::Thread)?;
    let beats = beats.clone();
    arbiter.spawn_fn(move || {
        IS_CRITICAL.set(true);
        beats.watch_this_thread(name);
    });
    Ok(arbiter)
}

/// Spawns a critical thread named `name`, on which a panic aborts the process.
///
/// # Errors
/// The thread cannot be started.
pub(super) fn thread(
    name: &str,
    run: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let run = || {
        IS_CRITICAL.set(true);
        run();
    };
    thread::Builder::new().name(name.to_owned()).spawn(run)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, ExitStatus, Stdio};

    const ROLE: &str = "PANICKING_THREAD";

    /// Reruns the test below in a child process, where it panics on `thread`.
    fn panic_on(thread: &str) -> ExitStatus {
        let test =
            "critical::tests::a_panic_ends_the_process_if_the_thread_is_critical_and_only_then";
        let mut process = Command::new(std::env::current_exe().unwrap());
        process
            .args(["--exact", test])
            .env(ROLE, thread)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        process.status().unwrap()
    }

    #[test]
    fn a_panic_ends_the_process_if_the_thread_is_critical_and_only_then() {
        if let Ok(role) = std::env::var(ROLE) {
            end_with_critical_threads();
            actix::System::new().block_on(async {
                let arbiter = if role == "critical" {
                    arbiter(&Beats::default(), "test").unwrap()
                } else {
                    Arbiter::new()
                };
                arbiter.spawn_fn(|| panic!("on purpose"));
                arbiter.spawn_fn(|| actix::Arbiter::current().stop().then_some(()).unwrap());
                arbiter.join().ok();
            });
            return;
        }
        assert!(panic_on("other").success());
        assert_eq!(
            panic_on("critical").code(),
            None,
            "ended by a signal of its own"
        );
    }
}
