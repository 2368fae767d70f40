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

/// How often the peers' ping counts are saved to the `peers` file while the store is receiving
/// commits. A crash loses the counts since the last save.
const PING_COUNTS_SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The node's transport to other nodes, together with its background tasks.
pub(super) struct Rpc {
    /// The local address to which the RPC port is bound.
    pub(super) addr: SocketAddr,
    /// The address at which other nodes reach the RPC port, if it is known.
    public_addr: Option<String>,
    tcp: Arc<Tcp>,
    /// The transport `tcp`, wrapped so that its requests are counted for metrics.
    pub(super) counted: Arc<CountedPeers>,
    has_secret: bool,
    bootstrap_peers: Vec<PeerAddr>,
    store: Arc<NodeStore>,
    peers_file: PeersFile,
    tasks: Vec<JoinHandle<()>>,
}

impl Rpc {
    /// Binds the RPC port and creates the transport. Incoming connections are not served until
    /// [`Rpc::start`] is called.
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

    /// Returns the node's boot number, which increases with each start.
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

    /// Starts the transport, which serves other nodes with `services`. It connects to the known
    /// nodes and to the nodes that membership discovers, unless they were removed from the layout.
    ///
    /// If `may_found_cluster` is false, a node with an empty store keeps waiting for other nodes,
    /// even if its configuration lists none.
    pub(super) fn start(
        &mut self,
        own: NodeId,
        engine: &Engine,
        services: Services,
        may_found_cluster: bool,
    ) -> Result<(), NodeError> {
        // Do this before the transport starts, so that no removed node can connect in the meantime.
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

    /// Spawns a task that sends a fatal error to `failures` if a peer reports that an older process
    /// runs with this node's key, or that this process was resumed from an older memory snapshot.
    /// In the second case the task first creates the marker file `reverted` in `dir`.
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
                // This blocks the thread on purpose, so that a shutdown cannot end the process
                // before the marker file exists.
                () = tcp.reverted() => reverted::mark(&path),
                duplicate = tcp.superseded() => NodeError::Duplicate { duplicate, path },
            };
            // If the receiver is gone, the node is already stopping.
            let _ = failures.send(failure);
        })
    }

    /// Returns the handle through which the admin API inspects links and connects to peers.
    pub(super) fn peering(&self) -> Peering {
        Peering {
            tcp: Arc::clone(&self.tcp),
            has_secret: self.has_secret,
        }
    }

    /// Sends the pending responses, closes all links, and saves the known peers.
    pub(super) async fn stop(self) {
        self.tcp.stop().await;
        self.tasks.iter().for_each(JoinHandle::abort);
        self.peers_file.save(self.tcp.known()).await;
    }
}

/// A transport whose port is bound, but which has not been started.
pub(super) struct BoundTransport {
    pub(super) tcp: Arc<Tcp>,
    addr: SocketAddr,
    public_addr: Option<String>,
    peers_file: PeersFile,
}

impl BoundTransport {
    /// Binds the RPC port, creates the transport, and saves a new boot number in the `peers` file.
    /// `disk` returns the disk state that the node reports to its peers.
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

/// The handle through which the admin API inspects links and connects to peers.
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
            "Bytes of messages sent to the peer.",
            links().map(|(peer, link)| (peer, link.sent_bytes)),
        );
        out.counters(
            "troupe_link_received_bytes_total",
            "Bytes of messages received from the peer.",
            links().map(|(peer, link)| (peer, link.received_bytes)),
        );
    }

    /// Returns the duplicate nodes (two processes running with one node key) that this node or a
    /// connected peer has seen in the last few minutes.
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

    // If the name resolves to several addresses, the transport listens only on the first.
    let listener = match BoundSocket::bind(addr).map_err(cannot)? {
        BoundSocket::Tcp(mut listeners) => listeners.swap_remove(0),
        BoundSocket::Unix(_) => return Err(NodeError::RpcAddr),
    };
    let bound = listener.local_addr().map_err(cannot)?;
    Ok((listener, bound))
}

/// Returns the address to advertise to peers: the configured `rpc_public_addr`, or else the bound
/// address. Returns `None` if no address is configured and the bound address is a wildcard.
fn public_addr(config: &RpcConfig, bound: SocketAddr) -> Option<String> {
    let is_one_address = !bound.ip().is_unspecified();
    config
        .public_addr
        .clone()
        .or_else(|| is_one_address.then(|| bound.to_string()))
}

/// Returns the secrets with which nodes authenticate each other. If `rpc_secret` is not configured,
/// generates a random secret, so that no other node can connect.
fn cluster_secret(config: &RpcConfig) -> RpcSecret {
    let current = config
        .secret
        .as_ref()
        .map_or_else(rand::random, secret_bytes);
    RpcSecret::new(current).with_previous(config.previous_secret.as_ref().map(secret_bytes))
}

/// Converts a configured RPC secret to 32 bytes. A secret of 64 hex digits is decoded, and any
/// other text is hashed with SHA-256.
fn secret_bytes(secret: &Secret) -> [u8; 32] {
    hex::FromHex::from_hex(secret.reveal())
        .unwrap_or_else(|_| Sha256::digest(secret.reveal().as_bytes()).into())
}

/// Notifies the control plane if every address in `peers` turns out to be the local node. A new
/// node would otherwise wait for those peers forever.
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
    /// Reads the `peers` file and saves it with a higher boot number. Returns the file's handle and
    /// the peers that earlier runs saved.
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

    /// Saves the `peers` file whenever an address or a link has changed, and every
    /// `PING_COUNTS_SAVE_INTERVAL` if the store has had new commits. Never returns.
    ///
    /// A change of the ping counts alone causes no write. The counts detect a peer that was resumed
    /// from a memory snapshot, and in an idle cluster such a peer has lost nothing.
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

            // Save link changes at most once per second, and look for new commits only once per
            // interval.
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

    /// Writes `peers` to the `peers` file, and returns whether that succeeded. A failure is logged.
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
