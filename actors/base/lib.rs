//! What all crates of Troupe share.
//!
//! | module | contents |
//! |---|---|
//! | [`ids`] | a type for every key and id |
//! | [`tenant`] | who causes a piece of work |
//! | [`limits`] | most bounds of the engine, each with its reason |
//! | [`mod@format`] | the version of all stored and sent formats |
//! | [`clock`] | this machine's clocks |
//! | [`cluster_time`] | the time that the nodes agree on, by which values expire |
//! | [`process`] | what a process has only once, such as its clocks; each simulated node has its own |
//! | [`knob`] | limits that the simulator lowers |
//! | [`request_context`] | the request that a task works for: its id, its account, and where it has waited for how long |
//! | [`job`] | the loop, pacing, progress and cancellation of background jobs |
//! | [`probation`] | how long a disk or a link that has failed is distrusted |
//! | [`machine`] | the memory that the process may use |
//! | [`platform`] | the choice between Linux's own calls and the portable code |
//! | [`blocking`], [`wake`], [`whole_file`] | threads and files, for shells |

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!(
    "the server needs Linux, or macOS for development: on Windows, build it in WSL, and on other \
     systems, run it in a container (deploy/Dockerfile)"
);

// The store maps its whole file into the address space, and reads LMDB's pages in their 64-bit
// layout.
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

/// Locks a mutex, also after a panic of its last holder.
pub fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
