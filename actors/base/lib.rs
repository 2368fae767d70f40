//! Types, limits and utilities that all crates of Troupe share.
//!
//! | module | contents |
//! |---|---|
//! | [`ids`] | a type for every key and id |
//! | [`tenant`] | the tenant that a piece of work is charged to, and fair queueing between tenants |
//! | [`limits`] | most limits of the engine, each with its reason |
//! | [`mod@format`] | the version of all on-disk and wire formats |
//! | [`clock`] | this machine's clocks |
//! | [`cluster_time`] | the time that the nodes agree on, which decides when values expire |
//! | [`process`] | process-wide state, such as clocks, which the simulator keeps per simulated node |
//! | [`knob`] | limits that the simulator lowers |
//! | [`request_context`] | the request that a task is serving: its id, its tenant, and its wait times |
//! | [`job`] | the loop, pacing, progress and cancellation of background tasks |
//! | [`change_signal`] | change notifications that wake tasks in a deterministic order |
//! | [`probation`] | how long a disk or a link is considered unreliable after a failure |
//! | [`machine`] | the memory that the process may use |
//! | [`platform`] | the choice between Linux-specific system calls and portable code |
//! | [`blocking`], [`wake`], [`whole_file`] | thread and file utilities for the code that does I/O |

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!(
    "the server needs Linux, or macOS for development: on Windows, build it in WSL, and on other \
     systems, run it in a container (deploy/Dockerfile)"
);

// The store memory-maps its whole file, and parses LMDB's pages assuming their 64-bit layout.
#[cfg(not(target_pointer_width = "64"))]
compile_error!(
    "the server needs a 64-bit system: on a Raspberry Pi, install Raspberry Pi OS (64-bit)"
);

pub mod blocking;
pub mod change_signal;
pub mod clock;
pub mod cluster_time;
pub mod format;
pub mod ids;
pub mod job;
pub mod knob;
pub mod limits;
pub mod machine;
pub mod platform;
pub mod probation;
pub mod process;
pub mod request_context;
pub mod tenant;
pub mod wake;
pub mod whole_file;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/time.md")]
    pub mod time {}
}

/// Locks a mutex, ignoring poisoning (a panic of the thread that last held the lock).
pub fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
