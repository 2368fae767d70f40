//! The node's links to other nodes: the port, the secret, the known peers and the services that
//! handle their requests.

use super::NodeError;
use super::disk::Disk;
use super::identity::Identity;
use super::known_peers::{self, SavedPeers};
use super::removed::exclude_removed;
use super::reverted;
use rand::Rng;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use troupe_base::blocking;
use troupe_base::clock::{monotonic_now, wall_now};
use troupe_base::ids::NodeId;
use troupe_base::job;
use troupe_base::whole_file::WholeFile;
use troupe_config::{Config, ListenAddr, RpcConfig, Secret};
use troupe_control::Control;
use troupe_engine::{Engine, EngineTransport};
use troupe_gateway::edge::BoundSocket;
use troupe_gateway::metrics::{CountedPeers, Exposition};
use troupe_membership::{AdvertisedAddr, MemberId, MemberState, Membership};
use troupe_store::journalled::NodeStore;
use troupe_transport::tcp::{KnownPeers, Tcp, TcpOptions};
use troupe_transport::{DiskState, Duplicate, PeerAddr, RpcSecret, Services, Transport};

/// How often the ping counts are saved while the store commits. A crash loses the later ones.
const PING_COUNTS_SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The links and their background tasks.
pub(super) struct Rpc {
    /// Where the port is bound.
    pub(super) addr: SocketAddr,
    /// Where other nodes reach it, if that is known.
    public_addr: Option<String>,
    tcp: Arc<Tcp>,
    /// The same, with request counters.
    pub(super) counted: Arc<CountedPeers>,
    has_secret: bool,
    bootstrap_peers: Vec<PeerAddr>,
    store: Arc<NodeStore>,
    peers_file: PeersFile,
    tasks: Vec<JoinHandle<()>>,
}

impl Rpc {
    /// Binds the port. Connections wait until [`Rpc::start`].
    pub(super) fn bind(
        config: &Config,
        identity: &Identity,
        store: &Arc<NodeStore>,
        disk: Disk,
    ) -> Result<Rpc, NodeError> {
        let BoundTransport {
            tcp,
            addr,
            public_addr,
            peers_file,
        } = BoundTransport::bind(config, identity, Arc::new(move || disk.state()))?;

        Ok(Rpc {
            addr,
            public_addr,
            counted: CountedPeers::new(tcp.clone()),
            tcp,
            has_secret: config.rpc.secret.is_some(),
            bootstrap_peers: config.rpc.bootstrap_peers.clone(),
            store: Arc::clone(store),
            peers_file,
            tasks: Vec::new(),
        })
    }

    /// The number of this start.
    pub(super) fn boot(&self) -> u64 {
        self.peers_file.boot
    }

    pub(super) fn transport(&self, node: NodeId) -> EngineTransport {
        let addr = self
            .public_addr
            .as_deref()
            .and_then(|addr| AdvertisedAddr::new(addr).ok());
        let tcp = Arc::clone(&self.tcp);
        EngineTransport {
            peers: self.counted.clone(),
            own: MemberId::new(node, self.boot(), addr),
            on_cluster: Box::new(move |cluster, format| {
                tcp.raise_format(format);
                tcp.set_cluster(cluster);
            }),
        }
    }

    /// Serves other nodes with `services`. Connects to the known nodes and to those that membership
    /// discovers, unless they were removed from the layout.
    ///
    /// Unless it `may_found_cluster`, a node with an empty store keeps waiting for other nodes, even
    /// if its configuration names none.
    pub(super) fn start(
        &mut self,
        own: NodeId,
        engine: &Engine,
        services: Services,
        may_found_cluster: bool,
    ) -> Result<(), NodeError> {
        // Before the links start, so that no removed node is admitted in between.
        let excluding = exclude_removed(own, engine.control.clone(), Arc::clone(&self.tcp));
        self.tcp.start(services).map_err(NodeError::Thread)?;

        if may_found_cluster {
            self.tasks.push(actix_rt::spawn(report_if_alone(
                self.bootstrap_peers.clone(),
                Arc::clone(&self.tcp),
                engine.control.clone(),
            )));
        }
        self.tasks.extend([
            actix_rt::spawn(excluding),
            actix_rt::spawn(keep_following(
                engine.membership.clone(),
                Arc::clone(&self.tcp),
            )),
            actix_rt::spawn(
                self.peers_file
                    .clone()
                    .keep_saving(Arc::clone(&self.tcp), Arc::clone(&self.store)),
            ),
        ]);
        Ok(())
    }

    /// Stops the node if peers report that an older process runs with its key, or that this one was
    /// reverted.
    pub(super) fn end_if_outlived(
        &self,
        dir: &Path,
        failures: UnboundedSender<NodeError>,
    ) -> JoinHandle<()> {
        let tcp = Arc::clone(&self.tcp);
        let path = dir.to_owned();
        actix_rt::spawn(async move {
            let failure = tokio::select! {
                biased;
                // Blocks this thread, so that no stop can end the process before the file exists.
                () = tcp.reverted() => reverted::mark(&path),
                duplicate = tcp.superseded() => NodeError::Duplicate { duplicate, path },
            };
            // If the receiver is gone, the node is already stopping.
            let _ = failures.send(failure);
        })
    }

    /// For the admin API.
    pub(super) fn peering(&self) -> Peering {
        Peering {
            tcp: Arc::clone(&self.tcp),
            has_secret: self.has_secret,
        }
    }

    /// Sends the pending responses and closes all links.
    pub(super) async fn stop(self) {
        self.tcp.stop().await;
        self.tasks.iter().for_each(JoinHandle::abort);
        self.peers_file.save(self.tcp.known()).await;
    }
}

/// A transport that has its port, but has not started.
pub(super) struct BoundTransport {
    pub(super) tcp: Arc<Tcp>,
    addr: SocketAddr,
    public_addr: Option<String>,
    peers_file: PeersFile,
}

impl BoundTransport {
    /// Binds the port, and records a new start in the file of known peers. `disk` returns the state
    /// that the node reports to its peers.
    pub(super) fn bind(
        config: &Config,
        identity: &Identity,
        disk: Arc<dyn Fn() -> DiskState + Send + Sync>,
    ) -> Result<BoundTransport, NodeError> {
        let (listener, addr) = listen(&config.rpc.bind_addr)?;
        let public_addr = public_addr(&config.rpc, addr);
        let (peers_file, saved_peers) = PeersFile::open(&config.metadata_dir)?;
        let boot = peers_file.boot;

        let options = TcpOptions {
            node: identity.node,
            key: identity.key,
            secret: cluster_secret(&config.rpc),
            cluster: None,
            boot,
            run: rand::rng().next_u64(),
            public_addr: public_addr.clone(),
            timeouts: config.rpc.timeouts,
            disk,
            peers: config.rpc.bootstrap_peers.clone(),
            remembered: saved_peers.addrs,
            removed: saved_peers.removed,
            ping_counts: saved_peers.ping_counts,
        };
        Ok(BoundTransport {
            tcp: Tcp::new(options, listener)?,
            addr,
            public_addr,
            peers_file,
        })
    }
}

/// The admin API's access to the links.
#[derive(Clone)]
pub(super) struct Peering {
    pub(super) tcp: Arc<Tcp>,
    has_secret: bool,
}

impl Peering {
    pub(super) fn write_links(&self, out: &mut Exposition) {
        let links = self.tcp.links();
        let links = || {
            links
                .iter()
                .map(|(node, link)| ([("peer", node.to_string())], link))
        };

        out.gauges(
            "troupe_link_up",
            "Whether there is a link to the peer.",
            links().map(|(peer, link)| (peer, u64::from(link.is_up))),
        );
        out.durations(
            "troupe_link_round_trip_seconds",
            "The smoothed round trip of pings to the peer.",
            links()
                .filter(|(_, link)| link.is_up)
                .filter_map(|(peer, link)| {
                    Some((peer, Duration::from_micros(link.round_trip_us?)))
                }),
        );
        out.counters(
            "troupe_link_sent_bytes_total",
            "Bytes of messages to the peer.",
            links().map(|(peer, link)| (peer, link.sent_bytes)),
        );
        out.counters(
            "troupe_link_received_bytes_total",
            "Bytes of messages of the peer.",
            links().map(|(peer, link)| (peer, link.received_bytes)),
        );
    }

    /// Nodes that were seen running twice in the last minutes, here or at a peer.
    pub(super) fn duplicates(&self) -> Vec<Duplicate> {
        let links = self.tcp.links();
        let reported = links
            .values()
            .filter(|link| link.is_up)
            .flat_map(|link| &link.condition.duplicates);
        let seen: BTreeSet<Duplicate> = reported.cloned().chain(self.tcp.duplicates()).collect();
        seen.into_iter().collect()
    }

    /// Connects to a peer. Returns its id, or the reason why there is no link.
    pub(super) async fn connect(self, peer: PeerAddr) -> Result<NodeId, String> {
        if !self.has_secret {
            return Err("this node has no `rpc_secret`: give all nodes the same one in their configurations"
                .to_owned());
        }
        self.tcp.connect(&peer).await
    }
}

fn listen(addr: &ListenAddr) -> Result<(TcpListener, SocketAddr), NodeError> {
    let ListenAddr::Tcp(name) = addr else {
        return Err(NodeError::RpcAddr);
    };
    let cannot = |source| NodeError::Bind {
        what: "RPC",
        addr: name.clone(),
        source,
    };

    // Of a name with several addresses, the transport serves the first.
    let listener = match BoundSocket::bind(addr).map_err(cannot)? {
        BoundSocket::Tcp(mut listeners) => listeners.swap_remove(0),
        BoundSocket::Unix(_) => return Err(NodeError::RpcAddr),
    };
    let bound = listener.local_addr().map_err(cannot)?;
    Ok((listener, bound))
}

/// The configured public address, or else the bound address unless that is a wildcard.
fn public_addr(config: &RpcConfig, bound: SocketAddr) -> Option<String> {
    let is_one_address = !bound.ip().is_unspecified();
    config
        .public_addr
        .clone()
        .or_else(|| is_one_address.then(|| bound.to_string()))
}

/// Without an `rpc_secret`, the node generates a random one that no other node knows.
fn cluster_secret(config: &RpcConfig) -> RpcSecret {
    let current = config
        .secret
        .as_ref()
        .map_or_else(rand::random, secret_bytes);
    RpcSecret::new(current).with_previous(config.previous_secret.as_ref().map(secret_bytes))
}

/// 64 hex digits are 32 bytes; any other text is hashed.
fn secret_bytes(secret: &Secret) -> [u8; 32] {
    hex::FromHex::from_hex(secret.reveal())
        .unwrap_or_else(|_| Sha256::digest(secret.reveal().as_bytes()).into())
}

/// Notifies the control plane if all `peers` are this node itself. A new node would otherwise wait
/// for them forever.
async fn report_if_alone(peers: Vec<PeerAddr>, tcp: Arc<Tcp>, control: Control) {
    for peer in &peers {
        if !tcp.is_self(peer).await {
            return;
        }
    }
    control.peers_are_self().await;
}

/// Passes the addresses that membership discovers to the transport, so that it connects to every
/// member. The transport asks its peers for the address of a member that advertises none.
async fn keep_following(membership: Membership, tcp: Arc<Tcp>) {
    loop {
        for (node, member) in membership.members().iter() {
            match &member.addr {
                Some(addr) => tcp.learn(node, addr.as_str()),
                None if member.state != MemberState::Down => tcp.ask_for_addr(node),
                None => {}
            }
        }
        job::next_second().await;
    }
}

#[derive(Clone)]
struct PeersFile {
    file: WholeFile,
    boot: u64,
}

impl PeersFile {
    /// Starts a new run, and returns the peers saved by earlier ones.
    fn open(metadata_dir: &Path) -> Result<(PeersFile, KnownPeers), NodeError> {
        let failed = |source| NodeError::MetadataDir {
            path: metadata_dir.to_owned(),
            source,
        };
        let mut saved_peers = known_peers::read(metadata_dir).map_err(failed)?;
        // Derived from the clock, so that the number also increases if the file was lost.
        saved_peers.boot = wall_now().0.max(saved_peers.boot + 1);
        let file = WholeFile::new(metadata_dir, known_peers::FILE);
        file.save(known_peers::text_of(&saved_peers).into_bytes())
            .map_err(failed)?;
        Ok((
            PeersFile {
                file,
                boot: saved_peers.boot,
            },
            saved_peers.peers,
        ))
    }

    /// Saves the file when an address or a link has changed, or the store has committed. Ping
    /// counts alone cause no write: a peer that is reverted in an idle cluster has forgotten
    /// nothing.
    async fn keep_saving(self, tcp: Arc<Tcp>, store: Arc<NodeStore>) {
        let mut changes = tcp.changes();
        let mut saved = None;
        let mut commit = store.last_commit();
        let mut due = monotonic_now() + PING_COUNTS_SAVE_INTERVAL;
        loop {
            let links: Vec<_> = tcp
                .links()
                .values()
                .map(|link| (link.is_up, link.boot))
                .collect();
            let peers = tcp.known();
            let state = Some((peers.addrs.clone(), peers.removed.clone(), links, commit));
            if state != saved && self.save(peers).await {
                saved = state;
            }

            // A change of a link is saved after a second at the earliest. Commits count only once
            // in each interval.
            job::next_second().await;
            let is_due = due <= monotonic_now()
                || tokio::time::timeout_at(due.into(), changes.changed())
                    .await
                    .is_err();
            if is_due {
                commit = store.last_commit();
                due = monotonic_now() + PING_COUNTS_SAVE_INTERVAL;
            }
        }
    }

    /// Returns whether that succeeded.
    async fn save(&self, peers: KnownPeers) -> bool {
        let file = self.file.clone();
        let text = known_peers::text_of(&SavedPeers {
            boot: self.boot,
            peers,
        });
        let saved = blocking::run(move || file.save(text.into_bytes())).await;
        let saved = saved.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        saved
            .inspect_err(|error| {
                log::warn!("the addresses of other nodes cannot be saved: {error}");
            })
            .is_ok()
    }
}
