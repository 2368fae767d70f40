//! What lies under TLS: the system's sockets, or those of the simulator.

use crate::platform;
use futures_util::future::BoxFuture;
use rand::Rng;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Opens connections.
pub trait SocketDialer: Send + Sync {
    /// The future may never end, because the caller has a timeout.
    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn PeerSocket>>>;

    /// A random number, which varies the pause after a failure.
    fn jitter(&self) -> u32;
}

/// One end of a connection.
pub trait PeerSocket: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// The address of the other end.
    fn remote_addr(&self) -> io::Result<SocketAddr>;

    /// Keeps short messages from waiting in the socket, for more bytes or behind long messages.
    fn minimise_delay(&self) -> io::Result<()> {
        Ok(())
    }

    /// Registers the socket with the current runtime. Otherwise the thread that accepted it would
    /// deliver all of its events.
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
    reason = "nodes that fail together must not retry together, and strangers must not predict evictions"
)]
pub(super) fn jitter() -> u32 {
    rand::rng().next_u32()
}
