//! Listening sockets.

use super::stream::NOT_READ_ANSWER;
use crate::platform;
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use troupe_config::ListenAddr;

/// A bound TCP or Unix domain socket.
pub enum BoundSocket {
    /// One listener for each address of the host name.
    Tcp(Vec<TcpListener>),
    Unix(UnixListener),
}

/// A handle that controls whether a [`BoundSocket`] accepts connections, even after a server has
/// taken ownership of the socket. Closing the gate refuses new clients and keeps existing
/// connections.
#[derive(Debug)]
pub struct AcceptGate {
    sockets: Vec<Socket>,
}

impl AcceptGate {
    /// Starts listening on a socket that was bound without listening.
    ///
    /// # Errors
    /// Another process has started to listen on the address.
    pub fn open(&self) -> io::Result<()> {
        self.sockets
            .iter()
            .try_for_each(|socket| socket.listen(BACKLOG))
    }

    /// Refuses new connection attempts, and lets TCP handshakes in progress complete. Closing the
    /// socket at once would reset those connections, whose clients may already have sent a request
    /// that is not safe to retry.
    pub(crate) fn stop_accepting(&self) {
        for socket in &self.sockets {
            if let Err(error) = platform::refuse_new_clients(socket) {
                log::warn!(
                    "clients that connect while the node stops may be reset: {error}. \
                     Linux 5.7 or later prevents that"
                );
            }
        }
    }

    /// Sends a 408 to every connection that is still in the accept backlog, and stops listening.
    /// Later connection attempts are refused, so clients know that their request was not sent.
    pub(crate) fn close(&self) {
        for socket in &self.sockets {
            let waiting = || {
                socket
                    .set_nonblocking(true)
                    .and_then(|()| socket.accept())
                    .ok()
            };
            for (client, _) in std::iter::from_fn(waiting).take(BACKLOG as usize) {
                // Best effort: the connection closes either way.
                let _ = client.send(NOT_READ_ANSWER);
            }

            if let Err(error) = platform::stop_listening(socket) {
                log::debug!("a listening socket stays open until the server ends: {error}");
            }
        }
    }
}

/// The length of the kernel's queue of connections that wait to be accepted (the `listen` backlog).
const BACKLOG: i32 = 2048;

impl BoundSocket {
    /// Binds an address and listens on it. Replaces a stale Unix socket of an earlier process, but
    /// no other file.
    pub fn bind(addr: &ListenAddr) -> io::Result<BoundSocket> {
        let bound = BoundSocket::reserve(addr)?;
        bound.gate()?.open()?;
        Ok(bound)
    }

    /// Binds an address without listening. TCP clients are refused until [`AcceptGate::open`].
    /// Clients of a Unix socket wait.
    pub(crate) fn reserve(addr: &ListenAddr) -> io::Result<BoundSocket> {
        match addr {
            ListenAddr::Tcp(addr) => bind_tcp(addr).map(BoundSocket::Tcp),
            ListenAddr::Unix(path) => bind_unix(path).map(BoundSocket::Unix),
        }
    }

    /// Returns a handle that can start and stop accepting connections on this socket later.
    ///
    /// # Errors
    /// The process has no file descriptor left.
    pub(crate) fn gate(&self) -> io::Result<AcceptGate> {
        let sockets = match self {
            BoundSocket::Tcp(listeners) => listeners
                .iter()
                .map(|listener| SockRef::from(listener).try_clone())
                .collect::<Result<_, _>>()?,
            BoundSocket::Unix(listener) => vec![SockRef::from(listener).try_clone()?],
        };
        Ok(AcceptGate { sockets })
    }

    /// Returns the local TCP addresses, or an empty list for a Unix socket.
    pub fn addrs(&self) -> Vec<SocketAddr> {
        match self {
            BoundSocket::Tcp(listeners) => listeners
                .iter()
                .filter_map(|listener| listener.local_addr().ok())
                .collect(),
            BoundSocket::Unix(_) => Vec::new(),
        }
    }
}

/// Resolves `addr`, and binds each of the resulting addresses. Fails only if no address can be
/// bound.
fn bind_tcp(addr: &str) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for addr in addr.to_socket_addrs()? {
        match bind_socket(addr, tcp_socket) {
            Ok(listener) => listeners.push(listener),
            Err(error) => failure = error,
        }
    }
    if listeners.is_empty() {
        Err(failure)
    } else {
        Ok(listeners)
    }
}

fn tcp_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM, Some(Protocol::TCP))
}

/// Creates a TCP socket and binds it to `addr`, without listening. `[::]` binds all IPv6 and IPv4
/// addresses, or only the IPv4 addresses if the kernel has no IPv6.
fn bind_socket(
    addr: SocketAddr,
    new_socket: fn(Domain) -> io::Result<Socket>,
) -> io::Result<TcpListener> {
    let is_every_address = addr.is_ipv6() && addr.ip().is_unspecified();
    let lacks_ipv6 = |error: &io::Error| Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT);
    let socket = match new_socket(Domain::for_address(addr)) {
        Err(error) if is_every_address && lacks_ipv6(&error) => {
            return bind_socket((Ipv4Addr::UNSPECIFIED, addr.port()).into(), new_socket);
        }
        socket => socket?,
    };

    if is_every_address {
        socket.set_only_v6(false)?;
    }
    // A restarted node must bind its port while old connections are still closing.
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    match std::fs::symlink_metadata(path) {
        Ok(file) if file.file_type().is_socket() => std::fs::remove_file(path)?,
        Ok(_) => {
            let reason = "a file of this name exists and is not a socket: move it away or choose another path";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    UnixListener::bind(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpStream;

    #[test]
    fn a_client_in_the_backlog_learns_that_its_request_was_not_read() {
        let bound = BoundSocket::bind(&ListenAddr::Tcp("127.0.0.1:0".into())).unwrap();
        let mut waiting = TcpStream::connect(bound.addrs()[0]).unwrap();
        waiting.write_all(b"PUT / HTTP/1.1\r\n\r\n").unwrap();
        bound.gate().unwrap().close();
        let mut answer = [0; NOT_READ_ANSWER.len()];
        waiting.read_exact(&mut answer).unwrap();
        assert_eq!(answer, NOT_READ_ANSWER);
    }

    #[test]
    fn closing_refuses_new_clients_and_keeps_existing_ones() {
        let bound = BoundSocket::bind(&ListenAddr::Tcp("127.0.0.1:0".into())).unwrap();
        let addr = bound.addrs()[0];
        let gate = bound.gate().unwrap();
        let mut early = TcpStream::connect(addr).unwrap();
        let BoundSocket::Tcp(listeners) = &bound else {
            panic!("it is TCP")
        };
        let (mut accepted, _) = listeners[0].accept().unwrap();
        gate.close();
        assert_eq!(
            TcpStream::connect(addr).unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
        accepted.write_all(b"x").unwrap();
        early.read_exact(&mut [0]).unwrap();
    }

    #[test]
    fn a_stopping_listener_refuses_new_clients_and_serves_its_backlog() {
        for listen_at in ["127.0.0.1:0", "[::]:0"] {
            let bound = BoundSocket::bind(&ListenAddr::Tcp(listen_at.into())).unwrap();
            let addr = (Ipv4Addr::LOCALHOST, bound.addrs()[0].port());
            let mut early = TcpStream::connect(addr).unwrap();

            bound.gate().unwrap().stop_accepting();
            let late = TcpStream::connect(addr).unwrap_err();
            assert_eq!(late.kind(), io::ErrorKind::ConnectionRefused);

            let BoundSocket::Tcp(listeners) = &bound else {
                panic!("it is TCP")
            };
            early.write_all(b"x").unwrap();
            let (mut accepted, _) = listeners[0].accept().unwrap();
            accepted.read_exact(&mut [0]).unwrap();
            accepted.write_all(b"x").unwrap();
            early.read_exact(&mut [0]).unwrap();
        }
    }

    #[test]
    fn a_thread_that_accepts_after_the_stop_finds_no_client_and_no_error() {
        let folder = tempfile::tempdir().unwrap();
        for addr in [
            ListenAddr::Tcp("127.0.0.1:0".into()),
            ListenAddr::Tcp("[::]:0".into()),
            ListenAddr::Unix(folder.path().join("k2v.sock")),
        ] {
            let bound = BoundSocket::bind(&addr).unwrap();
            let gate = bound.gate().unwrap();
            gate.stop_accepting();
            gate.close();

            let late = gate.sockets[0].accept().unwrap_err();
            assert_eq!(late.kind(), io::ErrorKind::WouldBlock, "{addr:?}");
        }
    }

    #[test]
    fn without_ipv6_only_its_wildcard_falls_back_to_ipv4() {
        fn without_ipv6(domain: Domain) -> io::Result<Socket> {
            if domain == Domain::IPV6 {
                return Err(Errno::AFNOSUPPORT.into());
            }
            tcp_socket(domain)
        }

        let wildcard = bind_socket("[::]:0".parse().unwrap(), without_ipv6).unwrap();
        assert_eq!(wildcard.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
        assert!(bind_socket("[::1]:0".parse().unwrap(), without_ipv6).is_err());
    }

    #[test]
    fn a_reserved_socket_refuses_clients_until_it_is_opened() {
        let bound = BoundSocket::reserve(&ListenAddr::Tcp("127.0.0.1:0".into())).unwrap();
        let addr = bound.addrs()[0];
        assert_eq!(
            TcpStream::connect(addr).unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
        bound.gate().unwrap().open().unwrap();
        TcpStream::connect(addr).unwrap();
    }

    #[test]
    fn a_stale_socket_is_replaced_but_no_other_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("k2v.sock");
        drop(bind_unix(&path).unwrap());
        bind_unix(&path).unwrap();
        let file = folder.path().join("precious");
        std::fs::write(&file, "data").unwrap();
        assert_eq!(
            bind_unix(&file).unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );
        assert_eq!(std::fs::read(&file).unwrap(), b"data");
    }
}
