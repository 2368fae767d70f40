//! Starts the Troupe server to measure: a single durable node, or the first node of a cluster with
//! three replicas.

use crate::cgroup::MemoryLimit;
use crate::server::Server;
use std::path::Path;
use std::time::{Duration, Instant};
use troupe_harness::{Client, Cluster, Credentials, Home, address_of};

pub(crate) struct Node {
    /// With the other nodes of its cluster.
    pub(crate) server: Server,
    pub(crate) credentials: Credentials,
    pub(crate) bucket: String,
    /// From the start of the first process until the bucket and the key can be used.
    pub(crate) ready_after: Duration,
    /// `None` if the benchmark did not start the node.
    pub(crate) started: Option<troupe_harness::Node>,
}

impl Node {
    /// For single calls, outside of a measurement.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.server.address, self.credentials.clone(), &self.bucket)
    }

    /// Stops a node that the benchmark started, and returns its folder.
    pub(crate) fn stop(self) -> Home {
        self.started.expect("the benchmark started it").stop()
    }
}

/// A node that runs already, and that the variables of `k2v-cli` name.
pub(crate) fn running() -> Node {
    let take = |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
    let key_id = take("AWS_ACCESS_KEY_ID");
    let secret = take("AWS_SECRET_ACCESS_KEY");
    let region = take("AWS_REGION");
    Node {
        server: Server::of(address_of(&take("K2V_ENDPOINT")), Vec::new()),
        credentials: Credentials {
            key_id,
            secret,
            region,
        },
        bucket: take("K2V_BUCKET"),
        ready_after: Duration::ZERO,
        started: None,
    }
}

/// Starts `troupe dev`.
pub(crate) fn start(home: Home) -> Node {
    measured(|environment| troupe_harness::Node::dev_in(home, environment))
}

/// Starts `troupe dev` within a limit.
pub(crate) fn start_within(home: Home, limit: &MemoryLimit) -> Node {
    // The shell inherits the other variables.
    measured(|_| {
        troupe_harness::Node::dev_under(home, &format!("export RUST_LOG=error; {}", limit.entry()))
    })
}

pub(crate) fn start_cluster(binary: &Path, nodes: usize) -> Node {
    measured(|environment| Cluster::start_at_once(binary, nodes, "", environment).lend(0))
}

/// Starts a cluster whose called node leads all transactions, as etcd's called member does.
pub(crate) fn start_led_cluster(binary: &Path, nodes: usize) -> Node {
    measured(|environment| {
        let cluster = Cluster::start_at_once(binary, nodes, "", environment);
        let id = cluster.command(0, &["node", "id", "--quiet"]);
        let (id, _address) = id.split_once('@').expect("an id and an address");
        cluster.command(0, &["layout", "assign", id, "--zone", "called"]);
        cluster.command(0, &["layout", "config", "--leader-zones", "called"]);
        cluster.apply();
        cluster.lend(0)
    })
}

/// Nodes log only errors, and take their other settings from the benchmark's `TROUPE_` variables.
pub(crate) fn with_environment<T>(start: impl FnOnce(&[(&str, &str)]) -> T) -> T {
    let settings: Vec<_> = std::env::vars()
        .filter(|(name, _)| name.starts_with("TROUPE_"))
        .collect();
    let settings = settings
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    start(&settings.chain([("RUST_LOG", "error")]).collect::<Vec<_>>())
}

fn measured(start: impl FnOnce(&[(&str, &str)]) -> troupe_harness::Node) -> Node {
    let begun = Instant::now();
    let node = with_environment(start);
    let mut server = Server::of(node.addr, Vec::new());
    server
        .pids
        .extend(node.cluster_nodes().map(troupe_harness::Node::pid));
    Node {
        server,
        credentials: node.credentials.clone(),
        bucket: node.bucket.clone(),
        ready_after: begun.elapsed(),
        started: Some(node),
    }
}
