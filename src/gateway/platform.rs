//! The gateway's Linux-only system calls, and their fallbacks in
//! [the portable code](troupe_base::platform).

#![cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "only Linux uses most arguments")
)]

use socket2::Socket;
use std::io;
use std::net::Shutdown;
use std::time::Duration;
use troupe_base::platform::IS_PORTABLE;

/// The value of `OPEN_MAX` on macOS. The hard limit of open files there is usually "unlimited", but
/// macOS rejects or ignores an unlimited soft limit.
const PORTABLE_OPEN_FILES_MAX: u64 = 10_240;

/// Returns the highest usable soft limit of open files, given the hard limit. `None` means
/// unlimited.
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

/// Sets `TCP_USER_TIMEOUT`, so that the kernel closes the connection if the peer accepts none of
/// the sent bytes for `timeout`. Does nothing on other systems than Linux, where only the gateway's
/// own deadlines close such a connection.
pub(crate) fn set_send_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE {
        return socket.set_tcp_user_timeout(Some(timeout));
    }
    Ok(())
}

/// Makes a TCP listener refuse new connection attempts, while TCP handshakes in progress still
/// complete.
///
/// This binds the listener to a network interface that does not exist, which needs no privilege.
/// The kernel then finds no listener for a new attempt. A handshake in progress is looked up by its
/// addresses instead, so its connection still enters the backlog.
///
/// Does nothing in the portable code. There, a client that connects during shutdown is reset when
/// the server exits.
pub(crate) fn refuse_new_clients(listener: &Socket) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE && listener.domain()? != socket2::Domain::UNIX {
        // This is `SO_BINDTOIFINDEX`, which applies to IPv6 too.
        let absent_interface = std::num::NonZeroU32::new(i32::MAX.cast_unsigned());
        return listener.bind_device_by_index_v4(absent_interface);
    }
    Ok(())
}

/// Shuts a listener down, which refuses new clients and resets the connections in its backlog. Does
/// nothing if [`refuse_new_clients`] has already succeeded.
///
/// # Errors
/// Only Linux can shut a listener down. On other systems the listener stays open until the server
/// exits.
pub(crate) fn stop_listening(listener: &Socket) -> io::Result<()> {
    if IS_PORTABLE {
        return Err(io::ErrorKind::Unsupported.into());
    }

    // Avoid the shutdown if possible: it makes `accept` fail, which the server logs as an error.
    // The server's accept thread may not have paused yet, and there is no way to wait for that.
    let refuses_already = matches!(listener.device_index_v4(), Ok(Some(_)));
    if refuses_already {
        return Ok(());
    }
    listener.shutdown(Shutdown::Read)
}
