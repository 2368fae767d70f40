//! Nodes linked over TCP: TLS 1.3, a request and a bulk connection to each peer, all on one thread.
//!
//! ```text
//! any thread ── request ─▶ outbox of the link ─▶ ┌──────────────────────────┐
//!                                                │ link task: read, serve,  │ ═ TLS ═ peer
//! subsystem  ◀── serve, told, link ────────────  │ write; one per link      │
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
mod run;
mod served;
#[cfg(test)]
mod tests;
mod tls;
mod traffic;

pub use traffic::Traffic;

use super::outbox::Outgoing;
use super::{
    Carry, ClusterSecret, DiskState, Duplicate, Environment, Goodbye, Link, LinkState, NotSent, OnOutcome,
    PeerAddr, Services, Subsystem,
};
use crate::clock;
use crate::ids::{ClusterId, NodeId};
use crate::limits::{CONNECT_MS_MAX, REQUEST_DEADLINE_MS_MAX};
use bytes::Bytes;
use handshake::Handshake;
use hub::Hub;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tls::Tls;
use tokio::sync::{mpsc, watch};

/// What a node has to say and to know before it speaks to others.
pub struct TcpOptions {
    /// Its id.
    pub node: NodeId,
    /// The secret key to it.
    pub key: [u8; 32],
    /// What every node of the cluster knows.
    pub secret: ClusterSecret,
    /// The cluster, once there is one. Nodes of other clusters are turned away.
    pub cluster: Option<ClusterId>,
    /// The number of this start: higher than that of every earlier one.
    pub boot: u64,
    /// A random number that tells this process from every other one.
    pub run: u64,
    /// Where other nodes reach it, as `host:port`, if it was told.
    pub public_addr: Option<String>,
    /// Shows its stores, in this moment. Called for every ping.
    pub environments: Arc<dyn Fn() -> Vec<Environment> + Send + Sync>,
    /// Shows its disk, in this moment. Called for every ping.
    pub disk: Arc<dyn Fn() -> DiskState + Send + Sync>,
    /// Whom to connect to. Where an id is given, nobody else is taken there.
    pub peers: Vec<PeerAddr>,
    /// Whom it was connected to earlier.
    pub remembered: Vec<PeerAddr>,
    /// With whom it does not speak.
    pub removed: BTreeSet<NodeId>,
}

/// The transport does not start.
#[derive(Debug, thiserror::Error)]
pub enum TcpError {
    /// The node's key is not an Ed25519 key.
    #[error("the node's key is not an Ed25519 key")]
    Key,
    /// TLS cannot be set up.
    #[error("TLS cannot be set up: {0}")]
    Tls(#[from] rustls::Error),
    /// The port or the thread cannot be used.
    #[error("the transport between nodes cannot be started: {0}")]
    Io(#[from] io::Error),
}

/// Whom a node knows: what it has to remember to find the others again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KnownPeers {
    /// Nodes and where they were found.
    pub addrs: Vec<(NodeId, String)>,
    /// Nodes that were removed.
    pub removed: BTreeSet<NodeId>,
}

/// The links of one node.
pub struct Tcp {
    hub: Arc<Hub>,
    /// Until it is started.
    port: Mutex<Option<(Tls, TcpListener)>>,
    stopped: watch::Sender<bool>,
}

impl Tcp {
    /// Listens, and speaks to nobody until [`Tcp::start`].
    ///
    /// # Errors
    /// [`TcpError`] says what is wrong.
    pub fn new(options: TcpOptions, listener: TcpListener) -> Result<Arc<Tcp>, TcpError> {
        listener.set_nonblocking(true)?;
        let tls = Tls::new(options.node, &options.key)?;
        let port = Mutex::new(Some((tls, listener)));
        Ok(Arc::new(Tcp { hub: Arc::new(Hub::new(options)), port, stopped: watch::Sender::new(true) }))
    }

    /// Serves peers with `services` and connects to them, on threads of its own. A second call changes nothing.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn start(self: &Arc<Self>, services: Services) -> io::Result<()> {
        let port = self.port.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some((tls, listener)) = port else { return Ok(()) };
        let handshake = Handshake { hub: Arc::clone(&self.hub), services, tls };
        self.stopped.send_replace(false);
        let stopped = Arc::new(Stopped(Arc::clone(self)));
        let (hand_over, proven) = mpsc::channel(1);
        spawn_thread(
            "handshakes",
            Arc::clone(&stopped),
            accept::run(handshake.clone(), listener, hand_over),
        )?;
        spawn_thread("transport", stopped, run::run(handshake, proven))
    }

    /// Connects to a peer and stays connected, also to one that was removed. Returns once there is a link, or after
    /// [`CONNECT_MS_MAX`]. This node itself is always connected.
    ///
    /// # Errors
    /// Why there is no link, for a person to read. An address that was not known before is forgotten again.
    pub async fn connect(&self, peer: &PeerAddr) -> Result<NodeId, String> {
        let hub = &self.hub;
        if let Some(own) = peer.node.filter(|node| *node == hub.own) {
            return Ok(own);
        }
        let changes = hub.changes.subscribe();
        let (is_new, expected) = {
            let (mut roster, now) = (hub.roster(), clock::monotonic_now());
            if let Some(node) = peer.node {
                roster.take_in(node);
            }
            let is_new = roster.learn(now, &peer.addr, peer.node);
            let expected = peer.node.and_then(|node| roster.pin(&peer.addr, Some(node)));
            roster.try_again(now, &peer.addr);
            (is_new, expected)
        };
        hub.changed();
        hub.wanted.notify_one();
        let patience = Duration::from_millis(CONNECT_MS_MAX);
        let outcome = tokio::time::timeout(patience, self.outcome_at(&peer.addr, changes)).await;
        let outcome = outcome.unwrap_or_else(|_| {
            Err(format!("no node answers there within {patience:?}: this node's log has the reason"))
        });
        if outcome.is_err() {
            let mut roster = hub.roster();
            if is_new {
                roster.forget_addr(&peer.addr);
            } else if peer.node.is_some() {
                roster.pin(&peer.addr, expected);
            }
            hub.publish(&roster);
            drop(roster);
            hub.changed();
        }
        outcome
    }

    async fn outcome_at(&self, addr: &str, mut changes: watch::Receiver<u64>) -> Result<NodeId, String> {
        loop {
            if let Some(outcome) = self.hub.roster().outcome(addr) {
                return outcome;
            }
            if changes.changed().await.is_err() {
                return Err("this node is stopping".to_owned());
            }
        }
    }

    /// Returns once peers say that an older process with this node's key runs: this one has to end.
    pub async fn outlived(&self) -> Duplicate {
        let mut outlived = self.hub.outlived.subscribe();
        match outlived.wait_for(Option::is_some).await.map(|duplicate| duplicate.clone()) {
            Ok(Some(duplicate)) => duplicate,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Nodes that were seen running twice here in the last minutes.
    pub fn duplicates(&self) -> Vec<Duplicate> {
        self.hub.duplicates()
    }

    /// Addresses at which a node turned this one away, and why.
    pub fn turned_away(&self) -> Vec<(String, Goodbye)> {
        self.hub.roster().turned_away()
    }

    /// Tries to stay connected to `node` at `addr`, where somebody says that it is.
    pub fn learn(&self, node: NodeId, addr: &str) {
        if self.hub.roster().learn(clock::monotonic_now(), addr, Some(node)) {
            self.hub.changed();
            self.hub.wanted.notify_one();
        }
    }

    /// Cuts `node` off: ends its links, forgets its addresses and turns it away from now on.
    pub fn forget(&self, node: NodeId) {
        let serials = self.hub.roster().remove(node);
        self.hub.end(serials, node);
        self.hub.publish_soon();
        self.hub.changed();
    }

    /// Speaks with `node` again, if it was cut off.
    pub fn take_in(&self, node: NodeId) {
        self.hub.roster().take_in(node);
        self.hub.changed();
        self.hub.wanted.notify_one();
    }

    /// Nodes of other clusters are turned away from now on.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.hub.set_cluster(cluster);
    }

    /// What has to be remembered.
    pub fn known(&self) -> KnownPeers {
        let roster = self.hub.roster();
        KnownPeers { addrs: roster.addrs(), removed: roster.removed().clone() }
    }

    /// What went over the links since the start.
    pub fn traffic(&self) -> Traffic {
        self.hub.traffic.so_far()
    }

    /// Is changed whenever [`Tcp::known`] may have, and more often.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.hub.changes.subscribe()
    }

    /// Takes no more requests, sends the answers to those that it took, and ends all links.
    pub async fn stop(&self) {
        self.hub.stop();
        // The port is closed with the listener, if nothing was started.
        drop(self.port.lock().unwrap_or_else(PoisonError::into_inner).take());
        let mut stopped = self.stopped.subscribe();
        // An error means that nobody is left to stop.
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
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        // Last of all, and after a panic, too.
        let _stopped = stopped;
        // Made here: where the system refuses the thread, a runtime could not be dropped.
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return drop(made.send(Err(error))),
        };
        drop(made.send(Ok(())));
        runtime.block_on(work);
        // Closes the connections that are left.
        drop(runtime);
    })?;
    is_made.recv().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// Tells, when it is dropped, that the transport's threads have ended.
struct Stopped(Arc<Tcp>);

impl Drop for Stopped {
    fn drop(&mut self) {
        self.0.stopped.send_replace(true);
    }
}

impl Carry for Tcp {
    fn ask(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        asker: OnOutcome,
    ) -> Result<(), NotSent> {
        let until = clock::monotonic_now() + deadline.min(Duration::from_millis(REQUEST_DEADLINE_MS_MAX));
        let request = Outgoing::Request { subsystem: subsystem as u8, body, until, asker };
        self.hub.route(to, link)?.send(request)
    }

    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent> {
        let message = Outgoing::Tell { subsystem: subsystem as u8, body };
        self.hub.route(to, Link::Request)?.send(message)
    }

    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        self.hub.states()
    }
}
