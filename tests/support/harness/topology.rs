//! Selects whether the tests run against a single node or a cluster. The results must be the same.
//!
//! `TROUPE_TEST_CLUSTER` is `1`, `2` or `3` to use that node of a three-node cluster, or `spread`
//! to send each request for the shared node to a random node. Tests of a process itself (its files,
//! signals and exit codes) start it with [`Node::dev`] or a variant, and always run against a
//! single node.

use crate::{Cluster, Home, Node, Process, binary};
use rand::seq::IndexedRandom;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, OnceLock};

const NODES: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Topology {
    /// A single node.
    Alone,
    /// One node of a cluster, counted from 0.
    Node(usize),
    /// All nodes of a cluster.
    Spread,
}

fn topology() -> Topology {
    match std::env::var("TROUPE_TEST_CLUSTER").as_deref() {
        Err(_) | Ok("") => Topology::Alone,
        Ok("spread") => Topology::Spread,
        Ok(number) => match number.parse() {
            Ok(number @ 1..=NODES) => Topology::Node(number - 1),
            _ => panic!("TROUPE_TEST_CLUSTER is {number}: 1, 2, 3 and spread are known"),
        },
    }
}

/// The addresses of the shared cluster, if requests are spread over them.
static SPREAD: OnceLock<Vec<SocketAddr>> = OnceLock::new();

/// Where a request to this address goes.
pub(crate) fn one_of(addr: SocketAddr) -> SocketAddr {
    match SPREAD.get() {
        Some(nodes) if nodes.contains(&addr) => {
            *nodes.choose(&mut rand::rng()).expect("there are nodes")
        }
        Some(_) | None => addr,
    }
}

/// Whether requests to this address go to any node of a cluster.
pub(crate) fn is_spread(addr: SocketAddr) -> bool {
    SPREAD.get().is_some_and(|nodes| nodes.contains(&addr))
}

impl Node {
    /// A node that the test may stop, measure and configure through the environment. In a cluster,
    /// it is the node that `TROUPE_TEST_CLUSTER` selects.
    pub fn fresh(environment: &[(&str, &str)]) -> Node {
        let at = match topology() {
            Topology::Alone => return Node::dev_in(Home::new(), environment),
            Topology::Node(at) => at,
            Topology::Spread => 0,
        };
        Cluster::start_at_once(&binary(), NODES, "", environment).lend(at)
    }

    /// Restarts a node from [`Node::fresh`] after its process ended.
    pub fn restart(home: Home, environment: &[(&str, &str)]) -> Node {
        if home.others.is_some() {
            Cluster::start_lent(home, environment)
        } else {
            Node::dev_in(home, environment)
        }
    }

    /// Starts the bare process of [`Node::restart`], without waiting for it.
    pub fn restart_process(home: &Home) -> Process {
        if home.others.is_none() {
            return Node::dev_process(home);
        }
        let mut command = home.cli("troupe.toml").command(&["server"]);
        command.stdout(Stdio::null());
        home.start(command)
    }
}

/// A node that tests share. Each uses its own buckets and partitions: see [`crate::unique`].
pub fn shared_node() -> Arc<Node> {
    static SHARED: OnceLock<(Arc<Node>, Child)> = OnceLock::new();
    let (node, _) = SHARED.get_or_init(|| {
        let node = Node::fresh(&[]);
        let nodes: Vec<&Node> = node.cluster_nodes().collect();
        if topology() == Topology::Spread {
            SPREAD
                .set(nodes.iter().map(|node| node.addr).collect())
                .expect("this is done once");
        }
        let guard = end_with_this_process(&nodes);
        (Arc::new(node), guard)
    });
    Arc::clone(node)
}

/// Starts a shell that kills these nodes and removes their folders when this process ends, because
/// statics are never dropped. The shell waits for the end of its input, a pipe that this process
/// holds.
fn end_with_this_process(nodes: &[&Node]) -> Child {
    let pids: Vec<String> = nodes.iter().map(|node| node.pid().to_string()).collect();
    let script = format!(
        "read -r _; kill -9 {}; sleep 1; rm -rf \"$@\"",
        pids.join(" ")
    );
    Command::new("sh")
        .args(["-c", &script, "sh"])
        .args(nodes.iter().map(|node| node.home.path()))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("there is a shell")
}
