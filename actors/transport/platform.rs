//! The transport's only Linux-specific system call. [The portable code](troupe_base::platform)
//! skips it.

use tokio::net::TcpStream;

/// Limits the unsent bytes in the socket's send buffer (`TCP_NOTSENT_LOWAT`), so that a short
/// message does not wait behind long messages. This is only an optimization, so errors are ignored.
#[cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "only Linux uses the argument")
)]
pub(crate) fn limit_unsent_bytes(stream: &TcpStream) {
    #[cfg(target_os = "linux")]
    if !troupe_base::platform::IS_PORTABLE {
        // Some sandboxes lack the option.
        let _ = socket2::SockRef::from(stream)
            .set_tcp_notsent_lowat(troupe_base::limits::SOCKET_UNSENT_BYTES_MAX);
    }
}
