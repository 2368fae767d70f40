//! The nodes of a test, over either transport.

use crate::echo::{Call, Echo};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use troupe_base::ids::{ClusterId, NodeId};
use troupe_test_fakes::network::MemoryNetwork;
use troupe_transport::tcp::{Tcp, TcpOptions};
use troupe_transport::{
    DiskState, KnownAddr, Link, LinkTimeouts, PeerAddr, Peers, RequestError, RpcSecret, Services,
    Subsystem, Transport,
};

/// A timeout that no expected event reaches.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

thread_local! {
    /// Each test runs in its own thread, and so has its own secret. All tests use the same node ids,
    /// and a node keeps dialing a peer that has stopped, whose port another test may have got since.
    static SECRET: [u8; 32] = unused_secret();
}

fn unused_secret() -> [u8; 32] {
    static USED: AtomicU64 = AtomicU64::new(0);
    let mut secret = [9; 32];
    secret[..8].copy_from_slice(&USED.fetch_add(1, Ordering::Relaxed).to_be_bytes());
    secret
}

/// A node and the calls that its subsystem receives.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) peers: Peers,
    pub(crate) echo: Arc<Echo>,
    pub(crate) calls: UnboundedReceiver<Call>,
}

pub(crate) type CallResult = Result<Bytes, RequestError>;

impl Node {
    pub(crate) fn ask(
        &self,
        to: NodeId,
        body: &'static str,
    ) -> impl Future<Output = CallResult> + use<> {
        let body = Bytes::from_static(body.as_bytes());
        self.peers
            .request(to, Link::Request, Subsystem::Merge, body, TIMEOUT)
    }

    /// The next request or one-way message.
    pub(crate) async fn next_message(&mut self) -> Call {
        loop {
            match self.next().await {
                Call::Link(..) => {}
                call => return call,
            }
        }
    }

    /// Waits until the link to `peer` has come up or gone down.
    pub(crate) async fn wait_for_link(&mut self, peer: NodeId, is_up: bool) {
        while self.next().await != Call::Link(peer, is_up) {}
    }

    async fn next(&mut self) -> Call {
        let call = tokio::time::timeout(TIMEOUT, self.calls.recv()).await;
        call.expect("the call arrives in time")
            .expect("the node lives")
    }
}

/// A transport under test.
pub(crate) trait World {
    /// Starts node `number` in its run `boot`, linked with all that run.
    async fn start(&mut self, number: u8, boot: u64) -> Node;
    /// Stops the node.
    async fn stop(&mut self, node: &Node);
}

pub(crate) struct InMemory(MemoryNetwork);

impl InMemory {
    pub(crate) fn new() -> InMemory {
        InMemory(MemoryNetwork::new())
    }
}

impl World for InMemory {
    async fn start(&mut self, number: u8, boot: u64) -> Node {
        let id = NodeId([number; 32]);
        let (echo, calls) = Echo::new();
        let peers = self.0.node(id);
        self.0.start(
            id,
            boot,
            Services::default().with(Subsystem::Merge, echo.clone()),
        );
        Node {
            id,
            peers,
            echo,
            calls,
        }
    }

    async fn stop(&mut self, node: &Node) {
        self.0.stop(node.id);
    }
}

/// The configuration of a test node.
pub(crate) struct NodeConfig {
    pub(crate) number: u8,
    pub(crate) boot: u64,
    pub(crate) run: u64,
    pub(crate) secret: [u8; 32],
    pub(crate) cluster: Option<u8>,
    pub(crate) advertises_addr: bool,
    /// Whether it advertises a closed port, so that no link can bypass a test's relay.
    pub(crate) is_hidden: bool,
    pub(crate) trusts_peers: bool,
    pub(crate) timeouts: LinkTimeouts,
    pub(crate) peers: Vec<PeerAddr>,
    pub(crate) remembered: Vec<KnownAddr>,
}

impl NodeConfig {
    pub(crate) fn of(number: u8) -> NodeConfig {
        static RUNS: AtomicU64 = AtomicU64::new(1);
        let advertises_addr = true;
        let run = RUNS.fetch_add(1, Ordering::Relaxed);
        NodeConfig {
            number,
            boot: 1,
            run,
            secret: SECRET.with(|secret| *secret),
            cluster: None,
            advertises_addr,
            is_hidden: false,
            trusts_peers: true,
            timeouts: LinkTimeouts::default(),
            peers: Vec::new(),
            remembered: Vec::new(),
        }
    }
}

/// A node over TCP.
pub(crate) struct TcpNode {
    pub(crate) node: Node,
    pub(crate) tcp: Arc<Tcp>,
    pub(crate) addr: String,
}

/// The id of node `number`: the public key of the secret key `[number; 32]`.
pub(crate) fn id_of(number: u8) -> NodeId {
    NodeId(
        ed25519_dalek::SigningKey::from_bytes(&[number; 32])
            .verifying_key()
            .to_bytes(),
    )
}

impl TcpNode {
    pub(crate) fn start(config: NodeConfig) -> TcpNode {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        TcpNode::start_at(config, listener)
    }

    pub(crate) fn start_at(config: NodeConfig, listener: TcpListener) -> TcpNode {
        let addr = listener.local_addr().expect("it is bound").to_string();
        let number = config.number;
        let options = TcpOptions {
            node: id_of(number),
            key: [number; 32],
            secret: RpcSecret::new(config.secret),
            cluster: config.cluster.map(|cluster| ClusterId([cluster; 32])),
            boot: config.boot,
            run: config.run,
            public_addr: if config.is_hidden {
                Some("127.0.0.1:1".to_owned())
            } else {
                config.advertises_addr.then(|| addr.clone())
            },
            timeouts: config.timeouts,
            disk: Arc::new(DiskState::default),
            peers: config.peers,
            remembered: config.remembered,
            removed: BTreeSet::new(),
            ping_counts: Vec::new(),
        };
        let tcp = Tcp::new(options, listener).expect("the key is one");
        let (echo, calls) = Echo::new();
        let services = Services::default().trusting(move |_| config.trusts_peers);
        tcp.start(services.with(Subsystem::Merge, echo.clone()))
            .expect("a thread is free");
        let node = Node {
            id: id_of(number),
            peers: tcp.clone(),
            echo,
            calls,
        };
        TcpNode { node, tcp, addr }
    }

    pub(crate) fn at(&self) -> PeerAddr {
        PeerAddr {
            node: Some(self.node.id),
            addr: self.addr.clone(),
        }
    }

    /// Waits until a request gets through to `peer`, over either link.
    pub(crate) async fn reaches(&self, peer: NodeId) {
        for link in Link::ALL {
            let mut changes = self.tcp.changes();
            let ask = || {
                self.tcp
                    .request(peer, link, Subsystem::Merge, Bytes::new(), TIMEOUT)
            };
            while matches!(ask().await, Err(RequestError::NotSent(_))) {
                let changed = tokio::time::timeout(TIMEOUT, changes.changed()).await;
                changed
                    .expect("it is linked in time")
                    .expect("the node lives");
            }
        }
    }
}

/// Nodes that know each other's addresses.
#[derive(Default)]
pub(crate) struct OverTcp {
    running: BTreeMap<NodeId, (Arc<Tcp>, PeerAddr)>,
}

impl World for OverTcp {
    async fn start(&mut self, number: u8, boot: u64) -> Node {
        let peers: Vec<PeerAddr> = self.running.values().map(|(_, at)| at.clone()).collect();
        let started = TcpNode::start(NodeConfig {
            boot,
            peers: peers.clone(),
            ..NodeConfig::of(number)
        });
        for peer in peers {
            started.reaches(peer.node.expect("it was given")).await;
        }
        let mut node = started.node;
        while node
            .calls
            .try_recv()
            .is_ok_and(|call| !matches!(call, Call::Link(..)))
        {}
        self.running.insert(
            node.id,
            (
                started.tcp,
                PeerAddr {
                    node: Some(node.id),
                    addr: started.addr,
                },
            ),
        );
        node
    }

    async fn stop(&mut self, node: &Node) {
        let (tcp, _) = self.running.remove(&node.id).expect("it runs");
        tcp.stop().await;
    }
}
