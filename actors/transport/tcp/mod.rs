//! The transport over TCP and TLS 1.3. It keeps a request connection and a bulk connection to each
//! peer, and runs all established links on one thread.
//!
//! ```text
//! any thread ── request ─▶ outbox of the link ─▶ ┌──────────────────────────┐
//!                                                │ link task: read, serve,  │ ═ TLS ═ peer
//! subsystem  ◀── serve, on_tell, link ─────────  │ write; one per link      │
//!                                                └──────────────────────────┘
//! dial ── TLS, hellos ─────────────────────────────────────────▶ link task
//! accept ── TLS, proof (on the thread `handshakes`) ── hello ──▶ link task
//! ```

mod accept;
mod buffers;
mod handle;
mod handshake;
mod hub;
mod link;
mod network;
mod run;
#[cfg(test)]
mod tests;
mod tls;

pub use hub::Traffic;
pub use network::{PeerSocket, SocketDialer};

use super::frame::Head;
use super::outbox::OutgoingMessage;
use super::{
    AddrSource, DiskState, Duplicate, Goodbye, KnownAddr, Link, LinkState, LinkTimeouts, NotSent,
    OnResult, PingCount, RpcSecret, Services, Subsystem, Transport,
};
use bytes::Bytes;
use handshake::Handshake;
use hub::Hub;
use network::SystemDialer;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};
use tls::Tls;
use tokio::sync::{mpsc, watch};
use troupe_base::clock;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::limits::{CONNECT_MS_MAX, PEER_ADDR_BYTES_MAX, REQUEST_DEADLINE_MS_MAX};
use troupe_base::lock;
use troupe_base::request_context::RequestOrigin;

/// The identity and initial peers of a node's transport.
pub struct TcpOptions {
    pub node: NodeId,
    /// The node's Ed25519 secret key, whose public key is `node`.
    pub key: [u8; 32],
    /// The secret that all nodes of the cluster share.
    pub secret: RpcSecret,
    /// The id of the node's cluster, or `None` if the node has not joined a cluster yet. Nodes of
    /// other clusters are rejected.
    pub cluster: Option<ClusterId>,
    /// The node's boot number, which must be higher than at every earlier start.
    pub boot: u64,
    /// A random id of this process.
    pub run: u64,
    /// The advertised address as `host:port`, if one is configured.
    pub public_addr: Option<String>,
    pub timeouts: LinkTimeouts,
    /// A function that returns the current state of the node's disk. It is called for every ping.
    pub disk: Arc<dyn Fn() -> DiskState + Send + Sync>,
    /// The configured peers to dial. If an entry includes a node id, no other node is accepted at
    /// that address.
    pub peers: Vec<PeerAddr>,
    /// The addresses of the peers that the node knew before its restart.
    pub remembered: Vec<KnownAddr>,
    /// The nodes that were removed from the cluster, whose connections are rejected.
    pub removed: BTreeSet<NodeId>,
    /// The peers' counts of answered pings, as saved from [`KnownPeers::ping_counts`] before the
    /// restart.
    pub ping_counts: Vec<(NodeId, PingCount)>,
}

/// Why the transport cannot start.
#[derive(Debug, thiserror::Error)]
pub enum TcpError {
    #[error("the node's key is not an Ed25519 key")]
    Key,
    #[error("TLS cannot be set up: {0}")]
    Tls(#[from] rustls::Error),
    /// The listening socket cannot be used, or a thread cannot be started.
    #[error("the transport between nodes cannot be started: {0}")]
    Io(#[from] io::Error),
}

/// The peers that a node persists, to find the cluster again after a restart.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KnownPeers {
    pub addrs: Vec<KnownAddr>,
    pub removed: BTreeSet<NodeId>,
    /// The number of this node's pings that the most recent processes of each peer have answered,
    /// oldest process first. Used to detect a peer that was resumed from a memory snapshot.
    pub ping_counts: Vec<(NodeId, PingCount)>,
}

/// The TCP transport of one node, which manages the links to all of its peers.
pub struct Tcp {
    hub: Arc<Hub>,
    tls: Tls,
    /// The listening socket, which is kept here until the transport starts.
    port: Mutex<Option<TcpListener>>,
    stopped: watch::Sender<bool>,
}

impl Tcp {
    /// Creates the transport. It does not accept or dial connections until [`Tcp::start`] is
    /// called.
    ///
    /// # Errors
    /// [`TcpError`] if the key or the listener is unusable.
    pub fn new(options: TcpOptions, listener: TcpListener) -> Result<Arc<Tcp>, TcpError> {
        listener.set_nonblocking(true)?;
        let tcp = Tcp::without_listener(options, listener.local_addr()?.port())?;
        *lock(&tcp.port) = Some(listener);
        Ok(tcp)
    }

    /// Creates a transport without a listening socket, to be started with [`Tcp::start_over`].
    /// `port` is the port that it announces to peers.
    ///
    /// # Errors
    /// [`TcpError`] if the key is unusable.
    pub fn without_listener(options: TcpOptions, port: u16) -> Result<Arc<Tcp>, TcpError> {
        Ok(Arc::new(Tcp {
            tls: Tls::new(options.node, &options.key)?,
            hub: Arc::new(Hub::new(options, port)),
            port: Mutex::default(),
            stopped: watch::Sender::new(true),
        }))
    }

    /// Starts the transport's threads, which connect to peers and pass their messages to
    /// `services`. A second call does nothing.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn start(self: &Arc<Self>, services: Services) -> io::Result<()> {
        let port = lock(&self.port).take();
        let Some(listener) = port else {
            return Ok(());
        };
        let (handshake, stopped) = self.begin(services, Arc::new(SystemDialer));
        let (hand_over, proven) = mpsc::channel(1);
        spawn_thread(
            "handshakes",
            Arc::clone(&stopped),
            accept::accept_links(handshake.clone(), listener, hand_over),
        )?;
        spawn_thread(
            "transport",
            stopped,
            run::run_on_own_thread(handshake, proven),
        )
    }

    /// Starts the transport like [`Tcp::start`], but on the current runtime and with sockets that
    /// the caller provides: `dialer` opens outgoing connections, and `accepted` delivers incoming
    /// connections. Used by the simulator. Call it only once.
    pub fn start_over(
        self: &Arc<Self>,
        services: Services,
        dialer: Arc<dyn SocketDialer>,
        accepted: mpsc::Receiver<Box<dyn PeerSocket>>,
    ) {
        let (handshake, stopped) = self.begin(services, dialer);
        let (hand_over, proven) = mpsc::channel(1);
        tokio::spawn(accept::verify_all(handshake.clone(), accepted, hand_over));
        tokio::spawn(async move {
            run::run(handshake, proven).await;
            drop(stopped);
        });
    }

    /// Marks the transport as running. Returns the state for handshakes, and a guard that marks the
    /// transport as stopped when its last clone is dropped.
    fn begin(
        self: &Arc<Self>,
        services: Services,
        dialer: Arc<dyn SocketDialer>,
    ) -> (Handshake, Arc<Stopped>) {
        self.stopped.send_replace(false);
        let handshake = Handshake::new(Arc::clone(&self.hub), services, self.tls.clone(), dialer);
        (handshake, Arc::new(Stopped(Arc::clone(self))))
    }

    /// Connects to `peer`, keeps the address for reconnecting, and returns the peer's node id. If
    /// `peer` names a removed node, that node is readmitted.
    ///
    /// Waits until the link is up, for at most [`CONNECT_MS_MAX`]. Connecting to the local node
    /// always succeeds.
    ///
    /// # Errors
    /// Returns a message for the operator. If this call added the address, the address is forgotten
    /// again.
    pub async fn connect(&self, peer: &PeerAddr) -> Result<NodeId, String> {
        let hub = &self.hub;
        if let Some(own) = peer.node.filter(|node| *node == hub.own()) {
            return Ok(own);
        }

        let changes = hub.subscribe_changes();
        let (is_new, expected) = {
            let mut roster = hub.roster();
            let now = clock::monotonic_now();
            if let Some(node) = peer.node {
                roster.readmit(node);
            }
            let is_new = roster.learn(now, &peer.addr, peer.node, AddrSource::Operator);
            let expected = peer
                .node
                .and_then(|node| roster.pin(&peer.addr, Some(node)));
            roster.retry_now(now, &peer.addr);
            (is_new, expected)
        };
        hub.changed();
        hub.want_dial();

        let timeout = Duration::from_millis(CONNECT_MS_MAX);
        let result = tokio::time::timeout(timeout, self.result_at(&peer.addr, changes)).await;
        let result = result.unwrap_or_else(|_| {
            Err(format!(
                "no node answers there within {timeout:?}: see this node's log for the reason"
            ))
        });

        let mut roster = hub.roster();
        match &result {
            Ok(node) => {
                roster.supersede(*node, &peer.addr, AddrSource::Operator);
                // Only the configuration reserves an address for a node permanently. This address
                // may be assigned to another node later.
                if peer.node.is_some() && expected.is_none() {
                    roster.pin(&peer.addr, None);
                }
            }
            // A failure undoes what this call has learned or pinned.
            Err(_) if is_new => roster.forget_addr(&peer.addr),
            Err(_) if peer.node.is_some() => _ = roster.pin(&peer.addr, expected),
            Err(_) => {}
        }

        hub.publish(&roster);
        drop(roster);
        hub.changed();
        result
    }

    /// Returns whether `peer`, an entry of [`TcpOptions::peers`], is the local node. If the entry
    /// has no node id, waits until a node responds at its address.
    pub async fn is_self(&self, peer: &PeerAddr) -> bool {
        let node = match peer.node {
            Some(node) => Ok(node),
            None => {
                self.result_at(&peer.addr, self.hub.subscribe_changes())
                    .await
            }
        };
        node == Ok(self.hub.own())
    }

    async fn result_at(
        &self,
        addr: &str,
        mut changes: watch::Receiver<u64>,
    ) -> Result<NodeId, String> {
        loop {
            if let Some(result) = self.hub.roster().result(addr) {
                return result;
            }
            if changes.changed().await.is_err() {
                return Err("this node is stopping".to_owned());
            }
        }
    }

    /// Waits until a peer reports that an older process with this node's key is running. This
    /// process must then exit.
    pub async fn superseded(&self) -> Duplicate {
        let mut superseded = self.hub.subscribe_superseded();
        match superseded
            .wait_for(Option::is_some)
            .await
            .map(|duplicate| duplicate.clone())
        {
            Ok(Some(duplicate)) => duplicate,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Waits until a peer proves that this process was resumed from an older memory snapshot, such
    /// as a VM snapshot. The transport has then stopped, and the process must exit.
    pub async fn reverted(&self) {
        // This cannot fail, because the hub owns the sender.
        let _ = self
            .hub
            .subscribe_reverted()
            .wait_for(|is_reverted| *is_reverted)
            .await;
    }

    /// Returns the duplicate nodes (two processes running with one node key) that this node has
    /// seen in the last few minutes.
    pub fn duplicates(&self) -> Vec<Duplicate> {
        self.hub.duplicates()
    }

    /// Returns the addresses at which a node rejected the local node, each with the reason.
    pub fn rejections(&self) -> Vec<(String, Goodbye)> {
        self.hub.roster().rejections()
    }

    /// Adds `addr`, which another node has reported by gossip, to the addresses at which `node` is
    /// dialed. It replaces the node's previous gossip address. Does nothing while `node` is
    /// connected.
    pub fn learn(&self, node: NodeId, addr: &str) {
        if self
            .hub
            .roster()
            .gossiped(clock::monotonic_now(), node, addr)
        {
            self.hub.changed();
            self.hub.want_dial();
        }
    }

    /// Asks a connected peer for the address at which it sees `node`, and dials the reported
    /// address. Does nothing while `node` is connected.
    ///
    /// Call this repeatedly. Calls are rate-limited to one request every few seconds, and each
    /// request goes to the next peer.
    pub fn ask_for_addr(&self, node: NodeId) {
        let peer = self.hub.roster().peer_to_ask(clock::monotonic_now(), node);
        if let Some(peer) = peer
            && let Ok(link) = self.hub.route(peer, Link::Request)
        {
            // If the request is lost, a later call sends another.
            let _ = link.send(OutgoingMessage::Link(Head::AddrWanted { node }));
        }
    }

    /// Closes the links to `node`, forgets its learned addresses, and rejects its connections from
    /// now on.
    pub fn forget(&self, node: NodeId) {
        self.hub.roster().remove(node);
        self.hub.end_links(node, None);
        self.hub.publish_soon();
        self.hub.changed();
    }

    /// Accepts `node` again after [`Tcp::forget`].
    pub fn readmit(&self, node: NodeId) {
        self.hub.roster().readmit(node);
        self.hub.changed();
        self.hub.want_dial();
    }

    /// Sets the id of this node's cluster. From now on, nodes of other clusters are rejected.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.hub.set_cluster(cluster);
    }

    /// Raises the format version that the transport uses to `version`, on existing links too. Peers
    /// that do not support this version are rejected.
    pub fn raise_format(&self, version: FormatVersion) {
        self.hub.raise_format(version);
    }

    pub fn known(&self) -> KnownPeers {
        let ping_counts = self.hub.ping_counts().records();
        let roster = self.hub.roster();
        KnownPeers {
            addrs: roster.addrs(),
            removed: roster.removed().clone(),
            ping_counts,
        }
    }

    /// Returns the total traffic on all links since the transport started.
    pub fn traffic(&self) -> Traffic {
        *self.hub.traffic()
    }

    /// Subscribes to changes of [`Tcp::known`], except its ping counts. Spurious notifications are
    /// possible.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.hub.subscribe_changes()
    }

    /// Stops the transport and waits for its threads to exit. New requests are rejected, requests
    /// that were already accepted are answered, and then all links are closed.
    pub async fn stop(&self) {
        self.hub.stop();
        // If the transport never started, dropping the listener closes the port.
        drop(lock(&self.port).take());
        let mut stopped = self.stopped.subscribe();
        // An error means that the threads are already gone.
        let _ = stopped.wait_for(|is_stopped| *is_stopped).await;
    }
}

/// Runs `work` on a new thread with its own runtime.
fn spawn_thread(
    name: &str,
    stopped: Arc<Stopped>,
    work: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let (made, is_made) = std::sync::mpsc::channel();
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            // Dropped last, also after a panic.
            let _stopped = stopped;
            // Build the runtime on the new thread. Otherwise a failed spawn would drop the runtime
            // in the caller's async context, which panics.
            let runtime = match tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
            {
                Ok(runtime) => runtime,
                Err(error) => return drop(made.send(Err(error))),
            };
            drop(made.send(Ok(())));

            runtime.block_on(work);
            // Dropping the runtime closes the remaining connections.
            drop(runtime);
        })?;

    is_made
        .recv()
        .unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// A guard that marks the transport as stopped when it is dropped, which happens after the
/// transport's threads have finished.
struct Stopped(Arc<Tcp>);

impl Drop for Stopped {
    fn drop(&mut self) {
        self.0.stopped.send_replace(true);
    }
}

impl Transport for Tcp {
    fn ask(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        recipient: OnResult,
    ) -> Result<(), NotSent> {
        let asked = clock::monotonic_now();
        let deadline = deadline.min(Duration::from_millis(REQUEST_DEADLINE_MS_MAX));
        let subsystem = subsystem as u8;
        let origin = RequestOrigin::current();
        let request = OutgoingMessage::Request {
            subsystem,
            body,
            asked,
            deadline,
            recipient,
            origin,
        };
        self.hub.route(to, link)?.send(request)
    }

    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent> {
        let message = OutgoingMessage::Tell {
            subsystem: subsystem as u8,
            body,
        };
        self.hub.route(to, Link::Request)?.send(message)
    }

    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        self.hub.states()
    }

    fn time_left(&self, waited: Duration, limit: Duration) -> Duration {
        self.hub.time_left(waited, limit)
    }
}

/// A peer's address: `<node id>@<host>:<port>`. Without the id, any node that knows `rpc_secret` is
/// accepted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PeerAddr {
    /// The id that the node at this address must have, or `None` to accept any node.
    pub node: Option<NodeId>,
    /// The host name or IP address and the port, as `host:port`.
    pub addr: String,
}

/// The reason why a string is not a valid peer address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotAPeerAddr {
    /// The part before the `@` is not a node id.
    #[error("`{0}` is not a node id, which has 64 hex digits")]
    NodeId(String),
    /// The part after the `@` has no host or no port.
    #[error("`{0}` is not a host and a port, as `node1.example:3901` or `[2001:db8::1]:3901`")]
    HostAndPort(String),
}

impl FromStr for PeerAddr {
    type Err = NotAPeerAddr;

    fn from_str(text: &str) -> Result<PeerAddr, NotAPeerAddr> {
        let (node, addr) = match text.split_once('@') {
            None => (None, text),
            Some((node, addr)) => {
                let node = node
                    .parse()
                    .map_err(|_| NotAPeerAddr::NodeId(node.to_owned()))?;
                (Some(node), addr)
            }
        };
        let is_addr = addr.len() <= PEER_ADDR_BYTES_MAX
            && addr
                .rsplit_once(':')
                .is_some_and(|(host, port)| is_host(host) && is_port(port));
        if !is_addr {
            return Err(NotAPeerAddr::HostAndPort(addr.to_owned()));
        }
        Ok(PeerAddr {
            node,
            addr: addr.to_owned(),
        })
    }
}

fn is_host(host: &str) -> bool {
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    !host.is_empty() && (is_bracketed || !host.contains(':')) && !host.contains(char::is_whitespace)
}

fn is_port(port: &str) -> bool {
    port.parse::<u16>().is_ok_and(|port| port != 0)
}

impl fmt::Display for PeerAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            None => f.write_str(&self.addr),
            Some(node) => write!(f, "{node}@{}", self.addr),
        }
    }
}
