//! What is particular to Linux, and the choice between it and the portable code.
//!
//! Production needs Linux. The portable code lets a developer run a node on macOS. Each crate that
//! calls something which only Linux has does so in its own module `platform`, in a function of this
//! shape:
//!
//! ```text
//! #[cfg(target_os = "linux")]
//! if !IS_PORTABLE {
//!     return the_call_of_linux();
//! }
//! what_macos_does_instead()
//! ```
//!
//! So a build for Linux compiles both. The feature `portable` selects the portable code there too,
//! so that the tests can run it without a Mac.

use std::process::Command;
use std::sync::OnceLock;

/// Whether this build does without the calls that only Linux has.
pub const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));

/// The memory of a machine that does not tell: that of the smallest Mac.
const ASSUMED_RAM_BYTES: u64 = 8 << 30;

/// The text of `/proc/self/NAME`, in which Linux describes this process. `None` if it is
/// unreadable, and in the portable code.
pub fn process_file(name: &str) -> Option<String> {
    if IS_PORTABLE {
        return None;
    }
    std::fs::read_to_string(format!("/proc/self/{name}")).ok()
}

/// The machine's memory.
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

/// Asks a program, because the system call would need `unsafe`.
fn ram_bytes_of_macos() -> Option<u64> {
    let mut sysctl = Command::new("/usr/sbin/sysctl");
    let printed = sysctl.args(["-n", "hw.memsize"]).output().ok()?.stdout;
    str::from_utf8(&printed).ok()?.trim().parse().ok()
}
