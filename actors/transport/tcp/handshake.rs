//! The handshake that turns a connection into a link: first TLS, then the exchange of hellos.

use super::buffers::{Incoming, Unsent};
use super::handle::LinkHandle;
use super::hub::Hub;
use super::link::{LinkSocket, LinkTask};
use super::network::{PeerSocket, SocketDialer};
use super::tls::Tls;
use crate::frame::{self, Head, Read};
use crate::hello::{ConnectionSide, Goodbye, HANDSHAKE_VERSION, Hello};
use crate::roster::{Dial, PeerProcess};
use crate::{Duplicate, Link, NodeCondition, Services};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsStream;
use troupe_base::blocking;
use troupe_base::clock;
use troupe_base::ids::NodeId;
use troupe_base::limits::{DIAL_HEAD_START_MS, DUPLICATE_ANSWER_MS_MAX, HANDSHAKE_MS_MAX};

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the address names no host")]
    NoHost,
    #[error("the handshake took longer than {HANDSHAKE_MS_MAX} ms")]
    TooSlow,
    #[error("node {0} is there instead")]
    OtherNode(NodeId),
    #[error("the peer does not follow the node protocol")]
    NoNode,
    #[error("the peer rejected this node: {0}")]
    Rejected(Goodbye),
    #[error("{0}")]
    NotAdmitted(Goodbye),
    #[error("{0}")]
    Duplicate(Duplicate),
    #[error("the peer has had answers from this process that the process does not remember")]
    Reverted,
}

impl HandshakeError {
    /// Returns the reason for the rejection if either side rejected the other, and `None` for any
    /// other error.
    pub(super) fn goodbye(&self) -> Option<Goodbye> {
        match self {
            HandshakeError::Rejected(goodbye) | HandshakeError::NotAdmitted(goodbye) => {
                Some(*goodbye)
            }
            HandshakeError::Io(_)
            | HandshakeError::NoHost
            | HandshakeError::TooSlow
            | HandshakeError::OtherNode(_)
            | HandshakeError::NoNode
            | HandshakeError::Duplicate(_)
            | HandshakeError::Reverted => None,
        }
    }
}

/// The state needed to perform handshakes, shared by outgoing and incoming connections.
#[derive(Clone)]
pub(super) struct Handshake {
    hub: Arc<Hub>,
    services: Services,
    tls: Tls,
    dialer: Arc<dyn SocketDialer>,
}

/// An accepted connection whose dialer has proven that it knows the cluster's secret.
pub(super) struct ProvenConnection {
    from: SocketAddr,
    opened: TlsSession,
    peer: NodeId,
    hello: Box<Hello>,
    /// The local node's hello, which has not been sent yet.
    own: Hello,
    version: u8,
}

impl ProvenConnection {
    /// Returns the source address of the connection.
    pub(super) fn remote_addr(&self) -> SocketAddr {
        self.from
    }
}

impl Handshake {
    pub(super) fn new(
        hub: Arc<Hub>,
        services: Services,
        tls: Tls,
        dialer: Arc<dyn SocketDialer>,
    ) -> Handshake {
        Handshake {
            hub,
            services,
            tls,
            dialer,
        }
    }

    pub(super) fn jitter(&self) -> u32 {
        self.dialer.jitter()
    }

    pub(super) fn hub(&self) -> &Arc<Hub> {
        &self.hub
    }

    /// Connects to the address of `dial` and performs the handshake. The host name is resolved on
    /// every call. Returns the task that runs the new link, or `None` if the link turns out to be
    /// unnecessary.
    pub(super) async fn dial(&self, dial: &Dial) -> Result<Option<LinkTask>, HandshakeError> {
        // Name resolution does not count towards the handshake timeout, because a resolver can take
        // that long just to skip one dead name server.
        let mut addrs = resolve(&dial.addr).await?;
        // Start with a different address after each failure, because one of the name's addresses
        // may accept connections without being the peer.
        let first = dial.failures as usize % addrs.len().max(1);
        addrs.rotate_left(first);

        in_time(async {
            let tcp = connect(&*self.dialer, addrs).await?;
            tcp.minimise_delay()?;
            let there = tcp.remote_addr()?;
            let (stream, peer, session) = self.tls.handshake(ConnectionSide::Dialer, tcp).await?;
            if dial.expects.is_some_and(|expected| expected != peer) {
                return Err(HandshakeError::OtherNode(peer));
            }
            // A peer with this node's key is either this process or a clone. Continue with the
            // hellos to find out which.
            if !self.hub.roster().found(dial, peer) && peer != self.hub.own() {
                return Ok(None);
            }

            let mut opened = TlsSession {
                stream,
                incoming: Incoming::default(),
            };
            let own = self
                .hub
                .hello(peer, ConnectionSide::Dialer, &session, dial.link);
            opened.send(&Head::Hello(Box::new(own))).await?;
            let hello = match opened.receive_hello().await? {
                Ok(hello) if hello.link == dial.link => hello,
                Ok(_) => return Err(HandshakeError::NoNode),
                Err(Goodbye::FormatVersionMismatch(theirs)) => {
                    return Err(HandshakeError::Rejected(Goodbye::FormatVersionMismatch(
                        theirs.reversed(),
                    )));
                }
                Err(Goodbye::Oneself) => return Ok(None),
                Err(goodbye) => return Err(HandshakeError::Rejected(goodbye)),
            };

            let version =
                self.hub
                    .hello_check(session)
                    .admit(peer, ConnectionSide::Listener, &hello);
            let version = version.map_err(HandshakeError::NotAdmitted)?;
            self.check_not_reverted(peer, &hello)?;

            if let Some(duplicate) = hello
                .duplicate
                .as_deref()
                .filter(|duplicate| duplicate.node == self.hub.own())
            {
                // A peer without a role must not be able to stop this node.
                if peer == self.hub.own() || self.services.trusts(peer) {
                    self.hub.supersede(duplicate.clone());
                }
                return Err(HandshakeError::Duplicate(duplicate.clone()));
            }

            self.resolve_duplicate(peer, &hello, there).await?;
            let run = PeerProcess::of(clock::monotonic_now(), &hello, there);
            let handle =
                self.hub
                    .link_up(&self.services, peer, ConnectionSide::Dialer, &hello, run);
            let handle = handle.map_err(HandshakeError::NotAdmitted)?;
            Ok(Some(self.link(
                opened,
                peer,
                dial.link,
                version,
                handle,
                Unsent::default(),
            )))
        })
        .await
    }

    /// Authenticates an incoming connection: performs the TLS handshake, receives the client's
    /// hello and checks its proof of `rpc_secret`. This is all the work that an unauthenticated
    /// client can cause.
    pub(super) async fn verify(
        &self,
        tcp: Box<dyn PeerSocket>,
    ) -> Result<ProvenConnection, HandshakeError> {
        tcp.minimise_delay()?;
        let from = tcp.remote_addr()?;
        let (stream, peer, session) = self.tls.handshake(ConnectionSide::Listener, tcp).await?;

        let mut opened = TlsSession {
            stream,
            incoming: Incoming::default(),
        };
        let Head::Hello(hello) = opened.receive().await? else {
            return Err(HandshakeError::NoNode);
        };

        let own = self
            .hub
            .hello(peer, ConnectionSide::Listener, &session, hello.link);
        let version =
            match self
                .hub
                .hello_check(session)
                .admit(peer, ConnectionSide::Dialer, &hello)
            {
                Ok(version) => version,
                Err(goodbye) => return Err(opened.reject(goodbye).await),
            };

        Ok(ProvenConnection {
            from,
            opened,
            peer,
            hello,
            own,
            version,
        })
    }

    /// Completes the handshake of an authenticated incoming connection and registers the link,
    /// unless the peer or this process turns out to be a clone. Returns the task that runs the
    /// link. Must run on the transport's thread.
    pub(super) async fn answer(
        &self,
        proven: ProvenConnection,
    ) -> Result<LinkTask, HandshakeError> {
        let ProvenConnection {
            from,
            mut opened,
            peer,
            hello,
            own,
            version,
        } = proven;
        let there = SocketAddr::new(from.ip().to_canonical(), hello.port);
        self.check_not_reverted(peer, &hello)?;
        opened.stream.get_mut().0.move_to_this_thread()?;

        in_time(async {
            if peer == self.hub.own() || self.hub.competitor(peer, hello.run).is_some() {
                // Check that the sender is still running, because it may have died while its hello
                // was queued.
                opened.probe_peer().await?;
            }

            match self.resolve_duplicate(peer, &hello, there).await {
                Err(HandshakeError::Duplicate(duplicate)) => {
                    let rejection = Hello {
                        duplicate: Some(Box::new(duplicate.clone())),
                        ..own
                    };
                    opened.send(&Head::Hello(Box::new(rejection))).await?;
                    return Err(HandshakeError::Duplicate(duplicate));
                }
                Err(HandshakeError::NotAdmitted(goodbye)) => {
                    return Err(opened.reject(goodbye).await);
                }
                result => result?,
            }

            let run = PeerProcess::of(clock::monotonic_now(), &hello, there);
            match self
                .hub
                .link_up(&self.services, peer, ConnectionSide::Listener, &hello, run)
            {
                Ok(handle) => {
                    // The hello must precede every message queued for the link.
                    let mut unsent = Unsent::default();
                    frame::write(
                        unsent.next(),
                        HANDSHAKE_VERSION,
                        &Head::Hello(Box::new(own)),
                        b"",
                    );
                    Ok(self.link(opened, peer, hello.link, version, handle, unsent))
                }
                Err(goodbye) => Err(opened.reject(goodbye).await),
            }
        })
        .await
    }

    /// Fails if `hello` proves that this process was resumed from an older memory snapshot, and
    /// also stops the transport if `peer` is trusted. Must be called before anything is sent or
    /// served on the link.
    fn check_not_reverted(&self, peer: NodeId, hello: &Hello) -> Result<(), HandshakeError> {
        if !self.hub.ping_counts().is_reverted(peer, &hello.ping_counts) {
            return Ok(());
        }
        // A peer without a role must not be able to stop this node.
        if self.services.trusts(peer) {
            self.hub.stop_as_reverted();
        }
        Err(HandshakeError::Reverted)
    }

    /// Checks whether another running process uses the same node key as the sender of `hello`, and
    /// if so decides which process continues. The sender must be known to be running.
    ///
    /// The older process continues. If that is the sender, the links to the other process are
    /// closed.
    ///
    /// # Errors
    /// [`HandshakeError::Duplicate`] if the sender must exit, or [`HandshakeError::NotAdmitted`] if
    /// the local process must exit.
    async fn resolve_duplicate(
        &self,
        peer: NodeId,
        hello: &Hello,
        there: SocketAddr,
    ) -> Result<(), HandshakeError> {
        let hub = &self.hub;
        let new_connection = PeerProcess::of(clock::monotonic_now(), hello, there);
        let competitor = if peer == hub.own() {
            hub.own_run()
        } else {
            let Some((competitor, handle)) = hub.competitor(peer, hello.run) else {
                return Ok(());
            };
            // If the previously connected process does not respond, assume that it died and that
            // the sender is the restarted node.
            if !handle
                .is_answered_within(Duration::from_millis(DUPLICATE_ANSWER_MS_MAX))
                .await
            {
                hub.end_links(peer, Some(hello.run));
                return Ok(());
            }
            competitor
        };

        let duplicate = new_connection.duplicate_with(peer, &competitor);
        hub.record_duplicate(&duplicate);
        if competitor.is_older_than(&new_connection) {
            return Err(HandshakeError::Duplicate(duplicate));
        }
        if peer == hub.own() {
            hub.supersede(duplicate);
            return Err(HandshakeError::NotAdmitted(Goodbye::Stopping));
        }

        // The displaced process learns the reason when it dials again.
        hub.end_links(peer, Some(hello.run));
        Ok(())
    }

    fn link(
        &self,
        opened: TlsSession,
        peer: NodeId,
        link: Link,
        version: u8,
        handle: Arc<LinkHandle>,
        unsent: Unsent,
    ) -> LinkTask {
        let socket = LinkSocket {
            stream: opened.stream,
            incoming: opened.incoming,
            unsent,
        };
        LinkTask::new(
            Arc::clone(&self.hub),
            self.services.clone(),
            peer,
            link,
            version,
            handle,
            socket,
        )
    }
}

/// A TLS session on which the exchange of hellos is not complete yet.
struct TlsSession {
    stream: TlsStream<Box<dyn PeerSocket>>,
    incoming: Incoming,
}

impl TlsSession {
    async fn send(&mut self, head: &Head) -> io::Result<()> {
        let mut unsent = Unsent::default();
        frame::write(unsent.next(), HANDSHAKE_VERSION, head, b"");
        poll_fn(|cx| unsent.poll_write(&mut self.stream, cx)).await
    }

    /// Sends the peer the reason for its rejection.
    async fn reject(&mut self, goodbye: Goodbye) -> HandshakeError {
        match self.send(&Head::Goodbye(goodbye)).await {
            Ok(()) => HandshakeError::NotAdmitted(goodbye),
            Err(error) => error.into(),
        }
    }

    /// Pings the peer, and returns once it has proven that its process is running.
    async fn probe_peer(&mut self) -> Result<(), HandshakeError> {
        let condition = NodeCondition::default();
        self.send(&Head::Ping {
            sent_us: 0,
            cluster: None,
            condition,
        })
        .await?;
        match self.receive().await? {
            Head::Pong { .. } => Ok(()),
            _ => Err(HandshakeError::NoNode),
        }
    }

    /// Receives the reply to this node's hello: the peer's hello, or its reason for rejecting this
    /// node. While waiting, answers the pings with which the peer checks that this process is
    /// running.
    async fn receive_hello(&mut self) -> Result<Result<Box<Hello>, Goodbye>, HandshakeError> {
        loop {
            match self.receive().await? {
                Head::Hello(hello) => return Ok(Ok(hello)),
                Head::Goodbye(goodbye) => return Ok(Err(goodbye)),
                Head::Ping { sent_us, .. } => self.send(&Head::Pong { sent_us, pings: 0 }).await?,
                _ => return Err(HandshakeError::NoNode),
            }
        }
    }

    async fn receive(&mut self) -> Result<Head, HandshakeError> {
        loop {
            match frame::read(self.incoming.bytes()) {
                Ok(Read::Frame(frame)) => {
                    let bytes = frame.bytes;
                    let head = frame.head;
                    self.incoming.take(bytes);
                    return Ok(head);
                }
                Ok(Read::Incomplete) => {}
                Ok(Read::Unknown { .. }) | Err(_) => return Err(HandshakeError::NoNode),
            }
            let read_bytes = poll_fn(|cx| self.incoming.poll_read(&mut self.stream, cx)).await?;
            if read_bytes == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }
}

pub(super) async fn in_time<T>(
    handshake: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    let result = tokio::time::timeout(Duration::from_millis(HANDSHAKE_MS_MAX), handshake).await;
    result.unwrap_or(Err(HandshakeError::TooSlow))
}

/// Resolves `host:port`. A lookup may take seconds, so it runs on a thread of its own.
async fn resolve(addr: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(addr) = addr.parse() {
        return Ok(vec![addr]);
    }
    let addr = addr.to_owned();
    let found = blocking::run(move || addr.to_socket_addrs().map(Iterator::collect)).await;
    found.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Connects to the first of `addrs` that accepts the connection. The attempts start one after
/// another with a short delay and then run concurrently, as in RFC 8305 (Happy Eyeballs).
async fn connect(
    dialer: &dyn SocketDialer,
    addrs: Vec<SocketAddr>,
) -> Result<Box<dyn PeerSocket>, HandshakeError> {
    // Shorten the delay so that the last address still has time for its handshake.
    let head_start_ms =
        DIAL_HEAD_START_MS.min(HANDSHAKE_MS_MAX.div_ceil(2 * addrs.len().max(1) as u64));
    let mut addrs = addrs.into_iter();
    let mut connecting = FuturesUnordered::new();
    let mut failure = HandshakeError::NoHost;
    loop {
        connecting.extend(addrs.next().map(|addr| dialer.connect(addr)));
        match tokio::time::timeout(Duration::from_millis(head_start_ms), connecting.next()).await {
            Ok(Some(Ok(tcp))) => return Ok(tcp),
            Ok(Some(Err(error))) => failure = error.into(),
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tcp::network::SystemDialer;
    use socket2::{Domain, Socket, Type};
    use tokio::net::TcpStream;

    #[tokio::test]
    async fn a_name_is_reached_although_its_first_addresses_drop_packets() {
        // The system drops the packets to a listener whose backlog is full.
        let full = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        full.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
            .unwrap();
        full.listen(0).unwrap();
        let dead = full.local_addr().unwrap().as_socket().unwrap();
        let _waiting = TcpStream::connect(dead).await.unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let live = listener.local_addr().unwrap();
        let tcp = in_time(connect(&SystemDialer, vec![dead, dead, live]))
            .await
            .unwrap();
        assert_eq!(tcp.remote_addr().unwrap(), live);
        // Nothing listens on port 1, and the system gives it to no other test.
        let closed = SocketAddr::from(([127, 0, 0, 1], 1));
        assert!(matches!(
            connect(&SystemDialer, vec![closed]).await,
            Err(HandshakeError::Io(_))
        ));
        assert!(matches!(
            connect(&SystemDialer, Vec::new()).await,
            Err(HandshakeError::NoHost)
        ));
    }
}
