//! Nodes linked over TCP: TLS 1.3, a request and a bulk connection to each peer, all on one thread.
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
    /// The secret key of that id.
    pub key: [u8; 32],
    /// The secret that all nodes of the cluster share.
    pub secret: RpcSecret,
    /// The cluster, once there is one. Nodes of other clusters are rejected.
    pub cluster: Option<ClusterId>,
    /// The boot number: higher than that of every earlier start.
    pub boot: u64,
    /// A random id of this process.
    pub run: u64,
    /// The advertised address as `host:port`, if one is configured.
    pub public_addr: Option<String>,
    pub timeouts: LinkTimeouts,
    /// Returns the current state of the node's disk. Called for every ping.
    pub disk: Arc<dyn Fn() -> DiskState + Send + Sync>,
    /// The peers to dial. If an address has an id, no other node is accepted there.
    pub peers: Vec<PeerAddr>,
    /// The peers that the node was connected to before its restart.
    pub remembered: Vec<KnownAddr>,
    /// The nodes to refuse.
    pub removed: BTreeSet<NodeId>,
    /// The [`KnownPeers::ping_counts`] from before the restart.
    pub ping_counts: Vec<(NodeId, PingCount)>,
}

/// Why the transport cannot start.
#[derive(Debug, thiserror::Error)]
pub enum TcpError {
    #[error("the node's key is not an Ed25519 key")]
    Key,
    #[error("TLS cannot be set up: {0}")]
    Tls(#[from] rustls::Error),
    /// The port or the thread cannot be used.
    #[error("the transport between nodes cannot be started: {0}")]
    Io(#[from] io::Error),
}

/// The peers that a node persists, to find the cluster again after a restart.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KnownPeers {
    pub addrs: Vec<KnownAddr>,
    pub removed: BTreeSet<NodeId>,
    /// How many pings the latest processes of each node have answered, the oldest process first.
    pub ping_counts: Vec<(NodeId, PingCount)>,
}

/// The links of one node.
pub struct Tcp {
    hub: Arc<Hub>,
    tls: Tls,
    /// Held until the transport starts.
    port: Mutex<Option<TcpListener>>,
    stopped: watch::Sender<bool>,
}

impl Tcp {
    /// Creates the transport. It neither accepts nor dials before [`Tcp::start`].
    ///
    /// # Errors
    /// [`TcpError`] if the key or the listener is unusable.
    pub fn new(options: TcpOptions, listener: TcpListener) -> Result<Arc<Tcp>, TcpError> {
        listener.set_nonblocking(true)?;
        let tcp = Tcp::without_listener(options, listener.local_addr()?.port())?;
        *lock(&tcp.port) = Some(listener);
        Ok(tcp)
    }

    /// Creates a transport for [`Tcp::start_over`], which peers reach at `port`.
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

    /// Serves peers with `services` and connects to them, on threads of its own. A second call
    /// changes nothing.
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

    /// Like [`Tcp::start`], but on the current runtime, and over the caller's sockets: those that
    /// `dialer` opens, and those that were `accepted`. The simulator calls it, once.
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

    /// The transport counts as running until the second result is dropped.
    fn begin(
        self: &Arc<Self>,
        services: Services,
        dialer: Arc<dyn SocketDialer>,
    ) -> (Handshake, Arc<Stopped>) {
        self.stopped.send_replace(false);
        let handshake = Handshake::new(Arc::clone(&self.hub), services, self.tls.clone(), dialer);
        (handshake, Arc::new(Stopped(Arc::clone(self))))
    }

    /// Connects to a peer and stays connected, also to one that was removed. Returns once there is
    /// a link, or after [`CONNECT_MS_MAX`]. This node itself is always connected.
    ///
    /// # Errors
    /// A message for the operator. An address that was new is dropped again.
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
                "no node answers there within {timeout:?}: this node's log has the reason"
            ))
        });

        let mut roster = hub.roster();
        match &result {
            Ok(node) => {
                roster.supersede(*node, &peer.addr, AddrSource::Operator);
                // Only the configuration reserves an address for good. Another node may be given
                // this one later.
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

    /// Whether `peer`, one of [`TcpOptions::peers`], is this node itself. Waits until a node
    /// answers there.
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

    /// Returns once a peer reports that an older process with this node's key is running. This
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

    /// Returns once a peer has proven that this process continues from a snapshot of its memory.
    /// The transport has then stopped, and the process must exit.
    pub async fn reverted(&self) {
        // The hub keeps the sender.
        let _ = self
            .hub
            .subscribe_reverted()
            .wait_for(|is_reverted| *is_reverted)
            .await;
    }

    /// The duplicate nodes that this node saw in the last minutes.
    pub fn duplicates(&self) -> Vec<Duplicate> {
        self.hub.duplicates()
    }

    /// The addresses at which a node rejected this one, with the reason.
    pub fn rejections(&self) -> Vec<(String, Goodbye)> {
        self.hub.roster().rejections()
    }

    /// Dials `node` also at `addr`, which another node has passed on, and no longer at the last
    /// such address.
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

    /// Asks a peer where it sees `node`, and dials that address, unless `node` has a link. Call it
    /// repeatedly: every few seconds a call asks the next peer.
    pub fn ask_for_addr(&self, node: NodeId) {
        let peer = self.hub.roster().peer_to_ask(clock::monotonic_now(), node);
        if let Some(peer) = peer
            && let Ok(link) = self.hub.route(peer, Link::Request)
        {
            // A later call makes up for a question that is lost.
            let _ = link.send(OutgoingMessage::Link(Head::AddrWanted { node }));
        }
    }

    /// Ends the links to `node`, drops its learned addresses and rejects it from now on.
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

    /// Rejects nodes of other clusters from now on.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.hub.set_cluster(cluster);
    }

    /// Speaks this format version from now on, also on the links that are up. Peers that do not
    /// support it are rejected.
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

    /// The traffic on all links since the start.
    pub fn traffic(&self) -> Traffic {
        *self.hub.traffic()
    }

    /// Subscribes to changes of [`Tcp::known`], except its ping counts. Spurious notifications are
    /// possible.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.hub.subscribe_changes()
    }

    /// Refuses new requests, answers those already accepted, and ends all links.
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
            // Built on the new thread: if the spawn failed, the caller's async context could not
            // drop a runtime.
            let runtime = match tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
            {
                Ok(runtime) => runtime,
                Err(error) => return drop(made.send(Err(error))),
            };
            drop(made.send(Ok(())));

            runtime.block_on(work);
            // Closes the connections that are left.
            drop(runtime);
        })?;

    is_made
        .recv()
        .unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// Signals on drop that the transport's threads have ended.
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
    /// The node that must answer there.
    pub node: Option<NodeId>,
    /// A name or an address, and a port.
    pub addr: String,
}

/// Why a text is not a peer address.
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
