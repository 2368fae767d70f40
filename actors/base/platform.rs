//! Linux-specific code, and the switch between that code and the portable code.
//!
//! Production requires Linux. The portable code lets a developer run a node on macOS. Each crate
//! keeps its Linux-only calls in its own `platform` module, in functions of this form:
//!
//! ```text
//! #[cfg(target_os = "linux")]
//! if !IS_PORTABLE {
//!     return linux_implementation();
//! }
//! portable_implementation()
//! ```
//!
//! A Linux build therefore compiles both variants. The `portable` feature selects the portable code
//! on Linux too, so that it can be tested without a Mac.

use std::process::Command;
use std::sync::OnceLock;

/// Whether this build uses the portable code instead of Linux-only system calls.
pub const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));

/// The RAM size to assume if the real size cannot be determined. It matches the smallest Mac.
const ASSUMED_RAM_BYTES: u64 = 8 << 30;

/// Returns the content of the file `name` in `/proc/self`. Returns `None` if the file cannot be
/// read, and always in a portable build.
pub fn process_file(name: &str) -> Option<String> {
    if IS_PORTABLE {
        return None;
    }
    std::fs::read_to_string(format!("/proc/self/{name}")).ok()
}

/// Returns the size of the machine's RAM in bytes.
pub(crate) fn ram_bytes() -> u64 {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        // The systemd unit hides `/proc/meminfo`.
        let system = rustix::system::sysinfo();
        return system.totalram.saturating_mul(system.mem_unit.into());
    }

    static BYTES: OnceLock<u64> = OnceLock::new();
    *BYTES.get_or_init(|| ram_bytes_of_macos().unwrap_or(ASSUMED_RAM_BYTES))
}

/// Returns the time for which the machine has been suspended since it booted, in milliseconds.
/// Always zero in a portable build, where a suspension therefore looks like a step of the clock.
pub(crate) fn suspended_ms() -> u64 {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        use rustix::time::{ClockId, clock_gettime};
        let [awake_ms, total_ms] = [ClockId::Monotonic, ClockId::Boottime]
            .map(clock_gettime)
            .map(|time| time.tv_sec * 1000 + time.tv_nsec / 1_000_000);
        return u64::try_from(total_ms - awake_ms).unwrap_or(0);
    }
    0
}

/// Returns the RAM size on macOS. Runs the `sysctl` command, because the system call would need
/// `unsafe`.
fn ram_bytes_of_macos() -> Option<u64> {
    let mut sysctl = Command::new("/usr/sbin/sysctl");
    let printed = sysctl.args(["-n", "hw.memsize"]).output().ok()?.stdout;
    str::from_utf8(&printed).ok()?.trim().parse().ok()
}
