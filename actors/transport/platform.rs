//! The transport's one call that only Linux has. [The portable code](troupe_base::platform) leaves
//! it out.

use tokio::net::TcpStream;

/// Keeps few unsent bytes in the socket, so that a short message does not wait behind long ones.
/// Links work without it.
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
