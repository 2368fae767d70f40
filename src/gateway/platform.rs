//! The gateway's calls that only Linux has, and what [the portable code](troupe_base::platform)
//! does instead.

#![cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "only Linux uses most arguments")
)]

use socket2::Socket;
use std::io;
use std::net::Shutdown;
use std::time::Duration;
use troupe_base::platform::IS_PORTABLE;

/// `OPEN_MAX` of macOS. Its hard limit of open files is usually "unlimited", but it refuses or
/// ignores a soft limit that is as high.
const PORTABLE_OPEN_FILES_MAX: u64 = 10_240;

/// The highest soft limit of open files that works under this hard limit. `None` is no limit.
pub(crate) fn open_files_max(hard_limit: Option<u64>) -> Option<u64> {
    if IS_PORTABLE {
        return Some(hard_limit.unwrap_or(u64::MAX).min(PORTABLE_OPEN_FILES_MAX));
    }
    hard_limit
}

/// Makes `top -H` and profilers show the current thread under `name`.
pub(crate) fn name_this_thread(name: &str) {
    if !IS_PORTABLE {
        let _ = std::fs::write("/proc/thread-self/comm", name);
    }
}

/// Makes the kernel close a connection whose other end takes none of the sent bytes for so long.
/// Without it, only the gateway's own deadlines end such a connection.
pub(crate) fn set_send_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        return socket.set_tcp_user_timeout(Some(timeout));
    }
    Ok(())
}

/// Binds a listener to a network interface that does not exist, which needs no privilege.
///
/// The kernel then finds no listener for a new attempt, and refuses it. It looks up a handshake in
/// progress by its addresses, not by the listener, so that one still enters the backlog.
///
/// The portable code has no such means: a client that connects while the node stops is reset when
/// the server ends.
pub(crate) fn refuse_new_clients(listener: &Socket) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE && listener.domain()? != socket2::Domain::UNIX {
        // This is `SO_BINDTOIFINDEX`, which applies to IPv6 too.
        let absent_interface = std::num::NonZeroU32::new(i32::MAX.cast_unsigned());
        return listener.bind_device_by_index_v4(absent_interface);
    }
    Ok(())
}

/// Makes a listener refuse new clients if [`refuse_new_clients`] could not, and resets those in its
/// backlog.
///
/// # Errors
/// Only Linux can shut a listener down. Elsewhere it stays open until the server ends.
pub(crate) fn stop_listening(listener: &Socket) -> io::Result<()> {
    if IS_PORTABLE {
        return Err(io::ErrorKind::Unsupported.into());
    }

    // A socket that is shut down fails `accept`, which the server logs as an error. Its accepting
    // thread may be late to pause, and does not tell when it has.
    let refuses_already = matches!(listener.device_index_v4(), Ok(Some(_)));
    if refuses_already {
        return Ok(());
    }
    listener.shutdown(Shutdown::Read)
}
