//! The sockets on which TLS runs: either the operating system's TCP sockets or the simulator's
//! sockets.

use crate::platform;
use futures_util::future::BoxFuture;
use rand::Rng;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Opens outgoing connections to peers. Implemented by the operating system's TCP stack and by the
/// simulator.
pub trait SocketDialer: Send + Sync {
    /// Opens a connection to `addr`. The future does not have to complete, because the caller
    /// applies a timeout.
    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn PeerSocket>>>;

    /// Returns a random number, used as jitter for the backoff after a failed dial.
    fn jitter(&self) -> u32;
}

/// The local end of a connection to a peer, before TLS is applied.
pub trait PeerSocket: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Returns the address of the remote end of the connection.
    fn remote_addr(&self) -> io::Result<SocketAddr>;

    /// Configures the socket for low latency, so that a short message waits neither for more data
    /// (Nagle's algorithm) nor behind long messages in the send buffer.
    fn minimise_delay(&self) -> io::Result<()> {
        Ok(())
    }

    /// Registers the socket with the current thread's runtime. Otherwise all of the socket's I/O
    /// events would be delivered by the thread that accepted it.
    fn move_to_this_thread(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct SystemDialer;

impl SocketDialer for SystemDialer {
    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn PeerSocket>>> {
        Box::pin(async move { Ok(Box::new(TcpStream::connect(addr).await?) as _) })
    }

    fn jitter(&self) -> u32 {
        jitter()
    }
}

impl PeerSocket for TcpStream {
    fn remote_addr(&self) -> io::Result<SocketAddr> {
        self.peer_addr()
    }

    fn minimise_delay(&self) -> io::Result<()> {
        platform::limit_unsent_bytes(self);
        self.set_nodelay(true)
    }

    fn move_to_this_thread(&mut self) -> io::Result<()> {
        *self = TcpStream::from_std(self.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "nodes that fail together must not retry together, and attackers must not predict \
         evictions"
)]
pub(super) fn jitter() -> u32 {
    rand::rng().next_u32()
}
